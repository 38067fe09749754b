"""What the workload `api` records: cases, their answers, and serial runs of the same calls.

A case has three parts, and its own keys. A prefix runs call by call, a burst runs at once through different nodes, and
reads follow. Calls are numbered through all three parts. A serial run repeats some of them in one order, on new keys.
"""

import re
from collections.abc import Iterator
from itertools import chain, combinations, permutations
from typing import Annotated, Any, Literal, cast

import msgspec

from sunder.history.errors import ErrorClass

CASE, REREAD, SERIAL = "case", "reread", "serial"
"""The operation that runs a case, the one that repeats its reads after the heal, and the observation of serial runs."""

STEP = "step"
"""The observation of one write between reads."""

REREADS_MIN = 10
"""A read has failed for good after this many attempts in a recovered cluster."""

NAMESPACE = "<ns>"
"""Stands for the text with which all keys of one run of a case begin."""

BURST_MAX = 4
CALLS_MAX = 64


class Call(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A call of a client's method. arguments.py describes the arguments."""

    method: str
    arguments: dict[str, Any] = {}
    seeks: str = ""
    """The name of a value that a later call needs. If an earlier answer has it, this call is left out."""

    def __str__(self) -> str:
        return f"{self.method}({', '.join(f'{name}={show(each)}' for name, each in self.arguments.items())})"

    @property
    def needs_earlier_answer(self) -> bool:
        return b'{"$earlier":' in msgspec.json.encode(self.arguments, order="sorted")


class Answer(msgspec.Struct, frozen=True, omit_defaults=True):
    """How a call ended. `fail` and `info` mean the same as for operations."""

    type: Literal["ok", "fail", "info"] = "ok"
    value: Any = None
    """What the method returned, or else its error."""
    node: str = ""
    began: int = 0
    ended: int = 0
    """The positions of the call's beginning and end, among those of all calls of the same run."""
    is_sent: bool = True
    """False if the call was left out, or got no connection."""
    error_class: ErrorClass | None = None

    def __post_init__(self) -> None:
        if self.ended < self.began:
            raise ValueError("a call ends before it begins")


_VARIABLE = re.compile(
    r"((?:^|status|code|http|error)\W{1,3}\d+\b|sqlstate\W{1,3}\w{5}\b|(?-i:\b[A-Z]{3,5}-\d{4,5}\b))|\S*(?:<ns>|\d)\S*",
    re.IGNORECASE,
)


def name_error(error: Any) -> str:
    """Returns the first words of an error, without its keys, its punctuation, and numbers other than a code.

    >>> name_error("HTTPError: 409, <ns>k0 has revision 17")
    'HTTPError 409 N has revision N'
    >>> name_error("ORA-00600 (SQLSTATE XX001): the call has ended badly, with the status DATA_LOSS")
    'ORA-00600 SQLSTATE XX001 the call has ended badly DATA_LOSS'
    """
    text = _VARIABLE.sub(lambda found: found[1] or "N", f" {error}"[:300])
    words = re.findall(r"[\w<>-]+", text)
    codes = [each for each in words[8:] if len(each) > 3 and each.isupper()]
    return " ".join(words[:8] + codes[:1])


Answers = dict[int, Answer]
"""The answer of each call that was made, by its number."""


Pace = Literal["quiet", "disturbed", "spread", "slow"]
"""How a serial run is made. All but the first way serve to learn which fields vary. In a disturbed run, others write other
keys between the calls. A spread run uses the nodes that the case has used. In a slow run, a second passes between calls.
"""


class SerialRun(msgspec.Struct, frozen=True, omit_defaults=True):
    """Calls of a case, one after another, usually through one node. `answers` has them in this order."""

    answers: Answers
    pace: Pace = "quiet"

    @property
    def order(self) -> tuple[int, ...]:
        return tuple(self.answers)


Calls = Annotated[tuple[Call, ...], msgspec.Meta(max_length=CALLS_MAX)]


class Case(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    prefix: Calls = ()
    burst: Annotated[tuple[Call, ...], msgspec.Meta(max_length=BURST_MAX)] = ()
    reads: Calls = ()
    reference: tuple[SerialRun, ...] = ()
    """Serial runs of these calls on another database, if the case compares two of them."""

    def __post_init__(self) -> None:
        self.check_numbers(*(run.answers for run in self.reference))

    def check_numbers(self, *runs: Answers) -> None:
        """Raises ValidationError if a run has an answer for a call that does not exist."""
        if any(i not in range(len(self.calls)) for each in runs for i in each):
            raise msgspec.ValidationError("it answers a call that its case does not have")

    def __str__(self) -> str:
        burst = [" | ".join(map(str, self.burst))] if self.burst else []
        return "; ".join(
            [
                *(f"if needed: {each}" if each.seeks else str(each) for each in self.prefix),
                *(f"at once: {each}" for each in burst),
                *map(str, self.reads),
            ]
        )

    @property
    def calls(self) -> tuple[Call, ...]:
        return (*self.prefix, *self.burst, *self.reads)

    @property
    def in_burst(self) -> range:
        return range(len(self.prefix), len(self.prefix) + len(self.burst))

    @property
    def in_reads(self) -> range:
        return range(self.in_burst.stop, self.in_burst.stop + len(self.reads))

    @property
    def identity(self) -> bytes:
        """Equal for cases with equal calls, which share their serial runs."""
        return msgspec.json.encode((self.prefix, self.burst, self.reads))


class Serial(msgspec.Struct, frozen=True):
    """The value of an observation `serial`."""

    case: Case
    runs: tuple[SerialRun, ...]


class Step(msgspec.Struct, frozen=True):
    """The value of an observation `step`: one write, with the same reads twice before it and once after it."""

    call: Call
    answer: Answer
    reads: Calls
    empty: Answers
    """The answers of the reads before the first write to these keys."""
    before: Answers
    again: Answers
    after: Answers

    def __post_init__(self) -> None:
        Case(reads=self.reads).check_numbers(self.empty, self.before, self.again, self.after)


def list_orders(case: Case, answers: Answers) -> Iterator[tuple[int, ...]]:
    """Yields the orders of calls that may explain these answers, the most likely first.

    A call that has failed is absent. A call without an answer is absent, or anywhere after its beginning.

    >>> case, late = Case(burst=(Call("a"), Call("b"))), Answer("info", began=1, ended=2)
    >>> [*list_orders(case, {0: Answer(began=0, ended=3), 1: late})]
    [(0,), (1, 0), (0, 1)]
    """
    prefix = tuple(i for i in range(len(case.prefix)) if i in answers and answers[i].type == "ok")
    made = sorted((i for i in case.in_burst if i in answers), key=lambda i: answers[i].ended)
    unanswered = [i for i in made if answers[i].type == "info"]
    for present in chain.from_iterable(combinations(unanswered, n) for n in range(len(unanswered) + 1)):
        for order in permutations(i for i in made if answers[i].type == "ok" or i in present):
            if not any(_precedes(answers[later], answers[first]) for first, later in combinations(order, 2)):
                yield (*prefix, *order, *case.in_reads)


def _precedes(first: Answer, second: Answer) -> bool:
    return first.type == "ok" and first.ended < second.began


def list_smaller_cases(case: Case) -> Iterator[Case]:
    """Yields the case without its prefix, its reads, or one of its calls. A burst keeps two calls."""
    if case.reference:  # its answers belong to exactly these calls
        return
    if any(each.seeks for each in case.prefix):
        yield msgspec.structs.replace(case, prefix=tuple(each for each in case.prefix if not each.seeks))
    for part in ("reads", "prefix", "burst"):
        calls: tuple[Call, ...] = getattr(case, part)
        if part != "burst" and len(calls) > 1:
            yield msgspec.structs.replace(case, **{part: ()})
        for i in range(len(calls) if part != "burst" or len(calls) > 2 else 0):
            yield msgspec.structs.replace(case, **{part: calls[:i] + calls[i + 1 :]})


def is_unique(value: Any) -> bool:
    """Whether this is a value that only one call of its case writes, such as `v3`."""
    return isinstance(value, str) and value[:1] == "v" and value[1:].isdecimal()


SHOWN_MAX = 120


def show(value: Any, limit: int = SHOWN_MAX) -> str:
    """Returns an argument or an answer as short text.

    >>> show({"keys": ["<ns>k0", None], "lease": {"$earlier": "ID", "back": 0}})
    '{keys: ["k0", null], lease: earlier ID}'
    """
    match value:
        case {"$earlier": name}:
            text = f"earlier {name}"
        case {"$bytes": content}:
            text = f"b{show(content, limit)}"
        case dict():
            text = f"{{{', '.join(f'{name}: {show(each, limit)}' for name, each in cast('dict[Any, Any]', value).items())}}}"
        case list():
            text = f"[{', '.join(show(each, limit) for each in cast('list[Any]', value))}]"
        case _:
            text = msgspec.json.encode(value).decode().replace(NAMESPACE, "")
    return text if len(text) <= limit else f"{text[: limit - 3]}..."


class ApiGuarantee(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The operations of the workload `api`."""

    methods: tuple[str, ...] = ()
    reads: tuple[str, ...] = ()
    sequential: tuple[str, ...] = ()
    """Those that are never part of a burst."""
    one_node: bool = False
    """Whether all calls of a case go through one node, because the nodes together are not linearizable."""
    conditions: tuple[str, ...] = ()
    """The writes that the database may refuse, such as `create`, or `put(etag)` if they need this argument for it."""
    accepted: tuple[str, ...] | None = None
    """The statements of accepted.py. If a history has None, all learned rules count as accepted, and it has no steps."""
