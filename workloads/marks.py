"""`sunder.operation`: marks a method of a client as an operation of its own, and says where its arguments come from.

Such a method is not one of the standard operations, even if it is called `read`. A workload may call it with any arguments
that its hints allow.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Literal, NamedTuple

MARK = "_sunder_operation"


class Mark(NamedTuple):
    hints: Mapping[str, Any]
    reads: bool
    concurrent: bool
    conditional: bool


def operation(
    method: Any = None,
    /,
    *,
    reads: bool = False,
    concurrent: bool = True,
    conditional: bool = False,
    **hints: Any,
) -> Any:
    """Marks a method of a client as an operation of the workload `api` (`sunder docs api-workload`).

    Each argument comes from the parameter's type hint, or from a keyword of this decorator: a hint such as `sunder.KEY` or
    `sunder.earlier("ETag")`, a list of values, or a Hypothesis strategy. Parameters with a default often keep it.

    Set `reads` if the method changes nothing. Each case ends with such methods. Set `concurrent=False` if the database
    does not execute the method as one step, for example because it sends several requests. Set `conditional` if the
    database must refuse the write for some data. The run must then show both outcomes.

    What the method returns is compared, so return errors such as "not found" too. An exception means that the call had no
    effect if `definite` lists it. After any other exception, the call may have had one. An exception that
    neither a serial run nor a fault explains makes the verdict unknown.
    """

    def mark(method: Callable[..., Any]) -> Callable[..., Any]:
        setattr(method, MARK, Mark(hints, reads, concurrent, conditional))
        return method

    return mark if method is None else mark(method)


def is_operation(client: type, name: str) -> bool:
    """Whether a client has a marked method with this name."""
    return isinstance(getattr(getattr(client, name, None), MARK, None), Mark)


class Source(NamedTuple):
    """Says in a type hint where an argument comes from."""

    kind: Literal["key", "value", "namespace", "earlier"]
    name: str = ""
    of: tuple[str, ...] = ()
    """The names of the keys, or the methods that give an earlier answer."""


KEY = Annotated[str, Source("key", of=("k0", "k1", "k2"))]
"""One of the few keys of a case. Most calls of a case get the same one."""

VALUE = Annotated[str, Source("value")]
"""A short text that no other call of the case gets, such as `v3`."""

NAMESPACE = Annotated[str, Source("namespace")]
"""The text with which all keys of a case begin. It has only lower-case letters and digits."""


def keys(usual: str, second: str, third: str) -> Any:
    """Returns a hint like `sunder.KEY`, whose three keys have these names after the namespace.

    Use it if names have a structure in your database, such as `sunder.keys("a", "a/b", "a/")` for paths.
    """
    return Annotated[str, Source("key", of=(usual, second, third))]


def earlier(name: str, *, of: str | Sequence[str] = ()) -> Any:
    """Returns a hint for an argument that comes from an earlier answer, such as `sunder.earlier("ETag")`.

    `name` is a key of a dict in any answer before the burst, or the name of a method, which stands for its whole answer.
    `of` names a method that returns it, or several that lead to it. sunder calls these first, and then a few other writes
    and reads until an answer has it. If none does, the parameter keeps its default, or the call is left out.
    """
    return Annotated[Any, Source("earlier", name, (of,) if isinstance(of, str) else tuple(of))]
