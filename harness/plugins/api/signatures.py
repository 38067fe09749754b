"""Reads the methods that a client has marked with `sunder.operation`, and builds the arguments of their calls."""

import inspect
import re
from annotationlib import Format, get_annotations
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache, partial
from random import Random
from types import SimpleNamespace
from typing import Any, get_args, get_origin, get_type_hints

import msgspec

from sunder.harness.common.errors import UsageError
from sunder.harness.core.spec.client import read_parameters
from sunder.harness.plugins.api import arguments
from sunder.harness.plugins.api.case_draws import Choices, Signature
from sunder.workloads.marks import KEY, MARK, NAMESPACE, VALUE, Source, is_operation

BY_NAME = {"key": KEY, "value": VALUE, "namespace": NAMESPACE}
"""What parameters with these names get, unless they have a hint other than `str`."""

CONDITION_WORDS = frozenset(
    {"create", "cas", "compare", "if", "unless", "nx", "setnx", "expected", "overwrite", "condition"}
)
"""A write has a condition if its name, or that of a parameter, has one of these words."""


@lru_cache(64)
def find_signatures(client: type) -> tuple[Signature, ...]:
    """Returns the marked methods of a client. Raises UsageError if sunder cannot choose an argument."""
    return tuple(
        _read_signature(name, getattr(client, name)) for name in dir(client) if is_operation(client, name)
    )


def _read_signature(name: str, method: Any) -> Signature:
    parameters = _list_parameters(method)
    found = Signature(
        name=name,
        reads=getattr(method, MARK).reads,
        concurrent=getattr(method, MARK).concurrent,
        required=frozenset(each.name for each in parameters.values() if _is_required(each)),
        conditions=() if getattr(method, MARK).reads else _list_conditions(name, method),
        draw=partial(_draw_arguments, name, parameters),
        reads_all=all(each.annotation == NAMESPACE for each in parameters.values() if _is_required(each)),
    )
    for each in parameters.values():  # a mistake shows now, and not when the nodes have started
        _draw_arguments(name, {each.name: each.replace(default=each.empty)}, Choices(Random(0)))
    return found


def _list_conditions(name: str, method: Any) -> tuple[str, ...]:
    found = [
        name if _is_required(each) else f"{name}({each.name})"
        for each in _list_parameters(method).values()
        if _names_condition(each.name) or _is_earlier(each.annotation)
    ]
    return tuple(
        dict.fromkeys(
            [name, *found] if getattr(method, MARK).conditional or _names_condition(name) else found
        )
    )


def _names_condition(name: str) -> bool:
    """
    >>> [_names_condition(each) for each in ("CAS", "setNX", "put_if_absent", "CAST")]
    [True, True, True, False]
    """
    return any(word.lower() in CONDITION_WORDS for word in re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+", name))


def _is_earlier(hint: Any) -> bool:
    return hint.kind == "earlier" if isinstance(hint, Source) else any(map(_is_earlier, get_args(hint)))


@lru_cache(1024)
def _list_parameters(method: Any) -> dict[str, inspect.Parameter]:
    """Returns the parameters of a marked method. The annotation of each one says where its arguments come from."""
    overrides: Mapping[str, Any] = getattr(method, MARK).hints
    written = get_annotations(method, format=Format.FORWARDREF)
    needed = {name: written[name] for name in written.keys() - {"return", *overrides}}
    try:
        scope = getattr(inspect.unwrap(method), "__globals__", {})
        hints = get_type_hints(SimpleNamespace(__annotations__=needed), scope, include_extras=True)
    except NameError as problem:
        raise UsageError(f"the type hints of `{method.__name__}` cannot be read: {problem}") from None
    found: dict[str, inspect.Parameter] = {}
    for each in [*read_parameters(method).values()][1:]:
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            continue
        hint = overrides.get(each.name, hints.get(each.name, each.annotation))
        if each.name not in overrides and each.name in BY_NAME and hint in (each.empty, str):
            hint = BY_NAME[each.name]
        if hint is each.empty and _is_required(each):
            raise UsageError(
                f"sunder cannot choose `{each.name}` for `{method.__name__}`: add a type hint, such as `{each.name}: int`"
            )
        if hint is not each.empty:
            found[each.name] = each.replace(annotation=hint)
    if unknown := sorted(overrides.keys() - found.keys()):
        raise UsageError(f"`{method.__name__}` has no parameter `{unknown[0]}`: correct `@sunder.operation`")
    return found


def _is_required(parameter: inspect.Parameter) -> bool:
    return parameter.default is parameter.empty


def _draw_arguments(
    name: str, parameters: Mapping[str, inspect.Parameter], choices: Choices
) -> dict[str, Any]:
    # Most calls get few optional arguments, because each one may make the database refuse the call.
    share = min(0.5, 1.5 / max(1, sum(not _is_required(each) for each in parameters.values())))
    found: dict[str, Any] = {}
    for each in parameters.values():
        if _is_required(each) or choices.random.random() < share:
            try:
                found[each.name] = arguments.draw_argument(each.annotation, choices)
            except (ValueError, IndexError, TypeError) as problem:
                raise UsageError(
                    f"sunder cannot choose `{each.name}` for `{name}`: {problem}. Give a list of values, or a Hypothesis strategy"
                ) from None
    return found


def build_arguments(
    method: Any, stored: Mapping[str, Any], namespace: str, answers: list[tuple[str, Any]]
) -> dict[str, Any]:
    """Returns the arguments for one call. Raises NoEarlierAnswer if a required one does not exist.

    Raises UsageError if the method has other parameters, as it may after a change of the client.
    """
    parameters, found = _list_parameters(method), dict[str, Any]()
    required = {name for name, each in parameters.items() if _is_required(each)}
    if odd := sorted((stored.keys() - parameters.keys()) | (required - stored.keys())):
        raise UsageError(
            f"the recorded call of `{method.__name__}` does not fit its parameter `{odd[0]}`: use the client of that run"
        )
    for name, value in stored.items():
        try:
            found[name] = arguments.decode(value, namespace, answers)
        except arguments.NoEarlierAnswer:
            if name in required:
                raise
            continue
        with suppress(
            msgspec.ValidationError, TypeError
        ):  # enums, dataclasses and dates were stored as plain data
            hint = parameters[name].annotation
            if get_origin(hint) or (isinstance(hint, type) and hint not in arguments.USUAL):
                found[name] = msgspec.convert(found[name], hint, str_keys=True, builtin_types=(bytes,))
    return found
