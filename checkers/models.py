"""Sequential models that users write: how an object behaves if only one client uses it at a time."""

from collections.abc import Callable, Hashable, Iterable, Sequence
from copy import deepcopy
from dataclasses import fields, is_dataclass
from typing import Any, Final, cast

import msgspec

from sunder.checkers.search import Call, Object, Result, find_last_states
from sunder.checkers.verdict import Anomaly, Step, anomaly
from sunder.history.history import NEVER, Operation, Undecidable

STATES_MAX = 10_000
"""The maximum number of states to visit when the description of an anomaly needs an object's state after a call."""

RESULTS_SHOWN_MAX = 3
"""The maximum number of correct results to list in the description of an anomaly."""


class Model(msgspec.Struct, frozen=True):
    """How an object behaves if only one client uses it at a time.

    `step(state, f, value)` receives the state, and the name and the argument of an operation. It returns the new state and the
    operation's result. If several results are correct, it returns a list of such pairs. This is the model of a stack:

        def step(stack, f, value):
            if f == "push":
                return [*stack, value], None
            return stack[:-1], stack[-1] if stack else None

        stack = sunder.Model([], step)

    The function need not handle concurrency, failures or keys. Each key has a separate object. The checker assumes that
    a failed operation had no effect, and that an unanswered one may take effect at any later time, or never.
    """

    initial: Any
    step: Callable[[Any, str, Any], Any]


MODELS: dict[str, Model] = {}
"""The models that users have loaded, by name."""

UNKNOWN: Final = object()
"""The result of an operation without an answer."""


class Modelled(Object):
    """An object that must follow a user's model.

    States, arguments and results are replaced by hashable keys. `states` and `values` map the keys to the user's values.
    A list and a tuple with equal items have the same key, because files contain only lists. The user's function still
    receives the original value.
    """

    def __init__(self, name: str, key: Any, ops: Iterable[Operation]) -> None:
        if name not in MODELS:
            raise Undecidable(f"the model {name} is not loaded: add --plugin with the file that defines it")
        self.key = key
        self._name = name
        self._step = MODELS[name].step
        self.states: dict[Hashable, Any] = {}
        self.values: dict[Hashable, Any] = {}
        self.initial = self._key(MODELS[name].initial, "the initial state", self.states)
        self.calls = [
            Call(
                op,
                op.index,
                op.end,
                (op.f, self._key(op.invoke.value, "the argument", self.values), self._result(op)),
            )
            for op in ops
            if op.possible
        ]

    def _result(self, op: Operation) -> Hashable:
        is_known = op.type == "ok" and op.value is not UNKNOWN
        return self._key(op.value, "the result", self.values) if is_known else UNKNOWN

    def forget(self, call: Call) -> Call:
        f, argument, _ = call.what
        return msgspec.structs.replace(call, what=(f, argument, UNKNOWN), optional=True)

    def step(self, state: Hashable, what: tuple[str, Hashable, Hashable]) -> Sequence[Hashable]:
        f, argument, result = what
        # If an operation returns nothing, many clients record its argument as the result. So accept the argument too.
        return tuple(
            dict.fromkeys(
                new
                for new, correct in self.outcomes(state, f, argument)
                if result in (UNKNOWN, correct)
                or (correct is None and result == argument)
                or _lists(result, correct)
            )
        )

    def outcomes(self, state: Hashable, f: str, argument: Hashable) -> list[tuple[Hashable, Hashable]]:
        """Asks the user's function for the possible new states, each with the result that the operation should return."""
        inputs = self.states[state], f, self.values[argument]
        asked = f"step({', '.join(map(repr, inputs))})"
        try:
            answer = self._step(*deepcopy(inputs))  # the function may change its arguments
        except Undecidable, MemoryError:
            raise  # a limit of the checker, not a mistake in the user's function
        except Exception as problem:
            raise self._wrong(f"{asked} raised {type(problem).__name__}: {problem}") from problem
        pairs = cast("list[Any]", answer if isinstance(answer, list) else [answer])
        if not pairs or any(
            not isinstance(pair, tuple) or len(cast("tuple[Any]", pair)) != 2 for pair in pairs
        ):
            raise self._wrong(
                f"{asked} returned {answer!r}; return the new state and the result, such as `return state, None`"
            )
        return [
            (
                self._key(new, f"the state after {asked}", self.states),
                self._key(result, f"the result of {asked}", self.values),
            )
            for new, result in pairs
        ]

    def _wrong(self, what: str) -> Undecidable:
        return Undecidable(f"the model {self._name} is wrong: {what}")

    def _key(self, value: Any, what: str, known: dict[Hashable, Any]) -> Hashable:
        try:
            key = _comparable(value)
            known.setdefault(key, value)
        except TypeError:
            raise self._wrong(
                f"{what} is {value!r}, which cannot be compared; use numbers, strings, lists, dicts, sets or frozen dataclasses"
            ) from None
        return key


def _lists(result: Hashable, correct: Hashable) -> bool:
    """Whether the result is a list with exactly the items of the correct set. Such a result is correct, because files
    store sets as lists."""
    if not isinstance(result, tuple) or not isinstance(correct, frozenset):
        return False
    items, expected = cast("tuple[Hashable, ...]", result), cast("frozenset[Hashable]", correct)
    return len(items) == len(expected) and expected.issuperset(items)


def _comparable(value: Any) -> Hashable:
    """Returns a hashable key. Equal values have equal keys. Raises TypeError if the value cannot be compared."""
    match value:
        case list() | tuple():
            return tuple(_comparable(v) for v in cast("list[Any]", value))
        case set() | frozenset():
            return frozenset(_comparable(v) for v in cast("set[Any]", value))
        case dict():
            items = cast("dict[Any, Any]", value).items()
            # JSON turns numbers into strings if they are keys of a dictionary.
            return dict, frozenset((str(k) if type(k) is int else k, _comparable(v)) for k, v in items)
        case None:
            return None
        case _ if is_dataclass(value) and not isinstance(value, type):
            return type(value), *(
                _comparable(getattr(value, field.name)) for field in fields(value) if field.compare
            )
        case _ if type(value).__hash__ in (None, object.__hash__):
            raise TypeError
        case _:
            return value


def explain_model(of: Modelled, found: Result, calls: Sequence[Call]) -> Anomaly:
    """Describes calls that have no valid order. `found` is the result of the search, and says which call is impossible."""
    assert found.impossible is not None
    last = found.impossible.op
    f, argument, _ = found.impossible.what
    correct = {result: None for state in found.states for _, result in of.outcomes(state, f, argument)}
    shown = [repr(of.values[result]) for result in list(correct)[:RESULTS_SHOWN_MAX]]
    more = ["another correct result"] if len(correct) > RESULTS_SHOWN_MAX else []
    argument_text = "" if last.invoke.value is None else f" {last.invoke.value!r}"
    possible = " or ".join([*shown, *more])
    why = f"but only {possible} was possible" if possible else "which no order of the operations explains"
    message = (
        f"Not linearizable: {f}{argument_text}{'' if of.key is None else f' on {of.key}'} (event {last.index}) returned "
        f"{last.value!r}, {why}"
    )
    steps: list[Step] = [(last, f"returned {last.value!r}{possible and f' instead of {possible}'}")]
    steps += [(c.op, _effect(of, c)) for c in reversed(calls) if c.op is not last]
    return anomaly("impossible-result", of.key, message, steps)


def _effect(of: Modelled, call: Call) -> str:
    """Names the object's state after a call, if there is only one possible state."""
    before = [
        c if c.end <= call.end else msgspec.structs.replace(c, end=NEVER)
        for c in of.calls
        if c.start < call.end
    ]
    states = find_last_states(of.only(before), STATES_MAX) if call.end != NEVER else ()
    return (
        f"the state is then {of.states[next(iter(states))]!r}"
        if len(states) == 1
        else "limits the possible results"
    )
