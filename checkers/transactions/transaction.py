"""Reads the transactions of a history. Each is a list of reads, appends and writes."""

from collections import defaultdict
from collections.abc import Collection
from typing import Any, Literal, cast

import msgspec

from sunder.checkers.isolation_levels import Guarantee
from sunder.history import plural
from sunder.history.history import History, Malformed, Operation

F = "txn"
"""The name of operations that are transactions."""

SHOWN_MAX = 5
"""The maximum number of list elements in a brief description."""

ELEMENTS_MAX = 500
"""The maximum number of list elements in any description."""

Status = Literal["ok", "fail", "info"]


class Step(msgspec.Struct, frozen=True, gc=False):
    """One read or write in a transaction. `f` is `append` (adds to a list), `w` (writes a register) or `r` (reads).

    If a read had no answer, `known` is False.
    """

    f: str
    key: Any
    value: Any
    known: bool = True

    def __str__(self) -> str:
        if self.f == "r":
            return f"read {self.key}" + (f" = {value_or_nothing(self.value)}" if self.known else "")
        return f"{'append' if self.f == 'append' else 'write'} {value_or_nothing(self.value)} to {self.key}"

    @property
    def brief(self) -> str:
        """Describes the step, but shows only the end of a long list that it has read."""
        if self.f == "r" and type(self.value) is tuple and len(read := cast("Any", self).value) > SHOWN_MAX:
            return f"read {self.key} = [..., {', '.join(map(str, read[-SHOWN_MAX:]))}]"
        return str(self)

    @property
    def past(self) -> str:
        """Describes the step in the past tense, such as `appended 1 to x`."""
        return str(self).replace("append ", "appended ", 1).replace("write ", "wrote ", 1)


def value_or_nothing(value: Any) -> str:
    """Returns a value as text for a sentence. Leaves out the middle of a very long list.

    >>> value_or_nothing((1, 2)), value_or_nothing((*range(1000),))
    ('[1, 2]', '[0, 1, 2, 3, 4, ... 990 more ..., 995, 996, 997, 998, 999]')
    """
    if isinstance(value, tuple):
        if len(elements := cast("tuple[Any, ...]", value)) <= ELEMENTS_MAX:
            return str([*elements])
        first, last = str([*elements[:SHOWN_MAX]]), str([*elements[-SHOWN_MAX:]])
        return f"{first[:-1]}, ... {len(elements) - 2 * SHOWN_MAX:,} more ..., {last[1:]}"
    return "nothing" if value is None else str(value)


class Transaction(msgspec.Struct, frozen=True, gc=False):
    """A transaction. It began at the event `invoked` and ended at the event `completed`."""

    index: int
    process: int | str
    status: Status
    invoked: int
    completed: int
    steps: tuple[Step, ...]
    final: bool = False
    """Whether this is a final read. Clients make these reads after all faults have ended."""

    def __str__(self) -> str:
        return ", ".join(map(str, self.steps)) or "nothing"

    def about(self, keys: Collection[Any]) -> str:
        """Describes the steps on these keys, and counts all other steps. Shows only the end of a long list."""
        steps = [step for step in self.steps if step.key in keys]
        others = len(self.steps) - len(steps)
        more = [plural.count(others, "other step")] if others else []
        return ", ".join([*(step.brief for step in steps), *more])


def transactions(history: History) -> list[Transaction]:
    """Returns every transaction, in the order in which they began. Raises Malformed if a value is not a transaction."""
    return [read_transaction(op) for op in history.operations if op.f == F and op.parent is None]


def without_first_values(found: list[Transaction], guarantee: Guarantee) -> list[Transaction]:
    """Replaces reads of a register's initial value by reads of None, and removes the initial elements of lists.

    Registers begin with `guarantee.initial`. With `guarantee.preloaded`, a register may begin with another value. If
    clients read exactly one value that they never wrote, this is the initial value. Lists may also begin with elements
    that no client appended. These elements are removed only if every read of a list begins with such elements, and all
    reads of the same list begin with the same ones.
    """
    preloaded = guarantee.preloaded
    if guarantee.initial is None and not preloaded:
        return found
    written = {(s.key, s.value) for t in found for s in t.steps if s.f != "r"}
    shown: defaultdict[Any, set[Any]] = defaultdict(set)
    heads: defaultdict[Any, set[tuple[Any, ...]]] = defaultdict(set)
    """For each list, the elements that its reads showed before the first element that a client appended."""
    for step in (s for t in found for s in t.steps if s.f == "r" and s.known):
        if isinstance(step.value, tuple):
            value: tuple[Any, ...] = cast("Any", step).value
            end = next((i for i, v in enumerate(value) if (step.key, v) in written), len(value))
            heads[step.key].add(value[:end])
        elif (step.key, step.value) not in written:
            shown[step.key].add(step.value)
    prefilled = preloaded and all(len(several) == 1 and () not in several for several in heads.values())
    initial_elements = {key: len(min(several)) for key, several in heads.items() if prefilled}
    first = {key: held for key, values in shown.items() if (held := guarantee.first(key)) in values}
    if preloaded:
        first |= {key: value for key, (value, *others) in shown.items() if not others}

    lists = any(s.f == "append" or isinstance(s.value, tuple) for t in found for s in t.steps)

    def translate_step(step: Step) -> Step:
        if step.f != "r" or not step.known:
            return step
        if isinstance(step.value, tuple):
            skipped = initial_elements.get(step.key)
            return msgspec.structs.replace(step, value=cast("Any", step).value[skipped:]) if skipped else step
        if step.value is None:
            empty = lists or guarantee.first(step.key) is None
            return step if empty else msgspec.structs.replace(step, value="nil")
        return msgspec.structs.replace(step, value=None) if first.get(step.key) == step.value else step

    return [msgspec.structs.replace(t, steps=tuple(map(translate_step, t.steps))) for t in found]


def read_transaction(operation: Operation) -> Transaction:
    """Reads the transaction of an operation. Raises Malformed if its value is not a transaction."""
    steps = _read_steps(operation.value, operation.type == "ok", operation.index)
    final = bool(operation.meta.get("final"))
    begin, end = operation.index, operation.end
    return Transaction(begin, operation.process, operation.type, begin, end, steps, final)


_SEQUENCE = (list, tuple)
_SCALARS = frozenset({int, str, float, bool, type(None)})


def _read_steps(value: Any, answered: bool, index: int) -> tuple[Step, ...]:
    if not isinstance(value, _SEQUENCE):
        raise Malformed(f"event {index}: a transaction is a list of [f, key, value], not {value!r}")
    steps: list[Step] = []
    for step in cast("list[Any]", value):
        match step:
            case ["r", key, _] if not answered:
                steps.append(Step("r", _scalar(key, index), None, known=False))
            case ["r" | "w" | "append" as f, key, content]:
                steps.append(Step(f, _scalar(key, index), _version(content, index)))
            case [f, _, _]:
                raise Malformed(f"event {index}: {f!r} is not a step of a transaction: use r, w or append")
            case _:
                raise Malformed(f"event {index}: a step of a transaction is [f, key, value], not {step!r}")
    return tuple(steps)


def _version(value: Any, index: int) -> Any:
    """Returns the content of a key. Converts lists to tuples, so that they can be compared and hashed."""
    if not isinstance(value, _SEQUENCE):
        return _scalar(value, index)
    elements = tuple(cast("list[Any]", value))
    return (
        elements if _SCALARS.issuperset(map(type, elements)) else tuple(_scalar(v, index) for v in elements)
    )


def _scalar(value: Any, index: int) -> Any:
    if type(value) not in _SCALARS and isinstance(value, list | dict | tuple | set):
        raise Malformed(f"event {index}: keys and values of transactions are numbers or text, not {value!r}")
    return value
