"""`sunder.always` and `sunder.sometimes`: properties of the database that users define (docs/guides/properties.md)."""

import inspect
from collections.abc import Callable
from typing import Any, cast

import msgspec

from sunder.harness.common.errors import UsageError

MARK = "_sunder_property"


class Violated(Exception):
    """A node's answer shows that a property does not hold. The message says why, or is empty."""


class Property(msgspec.Struct, frozen=True):
    """A property that sunder checks during a run. `kind` is `always`, `grows` or `sometimes`."""

    kind: str
    description: str

    def read(self, name: str, answer: Any) -> Any:
        """Returns what the user's method said, as the history records it. Returns None if it said nothing.

        Raises Violated if the property does not hold, and UsageError for an answer of a wrong type.
        """
        if answer is False and self.kind == "always":
            raise Violated
        match self.kind, answer:
            case "sometimes", _:
                return bool(answer)
            case "always", None | True:
                return True
            case "always", dict():
                facts = {str(key): value for key, value in cast("dict[Any, Any]", answer).items()}
                return msgspec.to_builtins(facts, str_keys=True, enc_hook=str, order="deterministic")
            case "grows", None | int() | float() if not isinstance(answer, bool) and answer == answer:  # noqa: PLR0124  NaN is never smaller
                return answer
            case _:
                wanted = "a number" if self.kind == "grows" else "True, False or a dict of facts"
                raise UsageError(f"`{name}` returned {answer!r}, but it must return {wanted}")


def always(method: Callable[..., Any] | None = None, *, grows: bool = False) -> Any:
    """Marks a method of the client that checks something that must be true at every moment of a run.

    sunder calls the method on every node, several times a second. It fails the run if the method returns `False` or if
    an `assert` in it fails. The method may also return a dict of facts, such as `{revision: value}`. The run then fails
    if a fact ever changes, or if two nodes return different values for the same key. Good keys are terms, revisions or
    positions in a log. With `grows=True`, the method returns a number that must never become smaller on a node.
    """
    return _mark_method("grows" if grows else "always", method)


def sometimes(method: Callable[..., Any]) -> Any:
    """Marks a method of the client that returns whether something has happened, such as the installation of a snapshot.

    The reports of runs and campaigns list what never happened, because such cases were not tested.
    """
    return _mark_method("sometimes", method)


def _mark_method(kind: str, method: Any) -> Any:
    def mark(method: Any) -> Any:
        said = inspect.getdoc(method) or method.__name__.replace("_", " ")
        setattr(method, MARK, Property(kind, said.partition("\n")[0].rstrip(".")))
        return method

    return mark if method is None else mark(method)


def properties_of(client: type) -> dict[str, Property]:
    """Returns the properties that a client defines, by the names of their methods."""
    methods = inspect.getmembers(client, callable)
    return {name: found for name, method in methods if (found := getattr(method, MARK, None)) is not None}
