"""`sunder.botocore_operations`: makes the operations of a client from botocore's description of an AWS API."""

import inspect
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from importlib import import_module
from typing import Any, Literal, NotRequired, TypedDict, cast

from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.packages import make_install_command
from sunder.workloads.marks import NAMESPACE, operation

SCALARS = {"boolean": bool, "integer": int, "long": int, "float": float, "double": float, "blob": bytes}
READS = ("Get", "Head", "List", "Describe", "Query", "Scan")
DEPTH_MAX = 4


def botocore_operations[Kind: type](
    service: str,
    names: Iterable[str],
    *,
    arguments: Mapping[str, Any],
    leave_out: str = "",
    sequential: Iterable[str] = (),
) -> Callable[[Kind], Kind]:
    """Returns a class decorator that gives a client an operation for each of these names, such as `PutObject`.

    Each operation calls `self.send_request(name, arguments)`, with the name as boto3 spells it, such as `put_object`.
    Numbers, flags, enums, lists and structures are drawn as the description says. `arguments` has a hint for other
    members, by their name or as `PutObject.Key`. Optional text without a hint is left out, and so are members that match the
    regular expression `leave_out`. A member with the hint `sunder.NAMESPACE` is always sent. Operations in `sequential` are
    never part of a burst. Raises UsageError if botocore is missing, or if it does not know a name.
    """
    try:
        session, spell = import_module("botocore.session").get_session(), import_module("botocore").xform_name
    except ModuleNotFoundError:
        raise UsageError(
            f"operations from a description need botocore: run `{make_install_command(extra='s3')}`"
        ) from None
    if service not in session.get_available_services():
        raise refuse_unknown("service of botocore", service, session.get_available_services())
    model = session.get_service_model(service)

    def add_operations(client: Kind) -> Kind:
        for name in names:
            if name not in model.operation_names:
                raise refuse_unknown(f"operation of {service}", name, model.operation_names)
            members = _Hints(name, arguments, leave_out).list_members(
                model.operation_model(name).input_shape, 0
            )
            mark = operation(reads=name.startswith(READS), concurrent=name not in sequential)
            setattr(client, spell(name), mark(_make_method(spell(name), members)))
        return client

    return add_operations


def _make_method(name: str, members: Iterable[tuple[str, Any, bool]]) -> Callable[..., Any]:
    def method(self: Any, **arguments: Any) -> Any:
        return self.send_request(name, arguments)

    parameter = inspect.Parameter
    parameters = [
        parameter(
            member, parameter.KEYWORD_ONLY, annotation=hint, default=parameter.empty if is_required else None
        )
        for member, hint, is_required in members
    ]
    method.__name__, method.__annotations__ = name, {}
    cast("Any", method).__signature__ = inspect.Signature(
        [parameter("self", parameter.POSITIONAL_ONLY), *parameters]
    )
    return method


class _Hints:
    """Turns the shapes of one operation into type hints."""

    def __init__(self, name: str, hints: Mapping[str, Any], leave_out: str) -> None:
        self._name = name
        self._hints = hints
        self._leave_out = leave_out

    def list_members(self, shape: Any, depth: int) -> Iterator[tuple[str, Any, bool]]:
        """Yields the name and the hint of each member of a structure, and whether it is required."""
        if shape is None:  # the operation takes nothing
            return
        for member, inner in shape.members.items():
            hint = self._hints.get(f"{self._name}.{member}", self._hints.get(member))
            if hint is None and self._leave_out and re.fullmatch(self._leave_out, member):
                continue
            is_required = member in shape.required_members or hint == NAMESPACE
            if (hint := self._convert(inner, is_required, depth) if hint is None else hint) is not None:
                yield member, hint, is_required

    def _convert(self, shape: Any, is_required: bool, depth: int) -> Any:
        """Returns the hint of a shape, or None if sunder has no useful values for it."""
        make: Any
        match shape.type_name:
            case "string":
                make = Literal
                return make[tuple(shape.enum)] if shape.enum else str if is_required else None
            case "list" if depth < DEPTH_MAX:
                make, item = list, self._convert(shape.member, is_required, depth + 1)
                return item and make[item]
            case "structure" if depth < DEPTH_MAX:
                make, optional = TypedDict, cast("Any", NotRequired)
                fields = {
                    n: h if needed else optional[h] for n, h, needed in self.list_members(shape, depth + 1)
                }
                return make(shape.name, fields) if fields else None
            case _:
                return SCALARS.get(shape.type_name)
