"""The result of a checker: a verdict and the anomalies that support it."""

import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from functools import cache, partial
from operator import attrgetter
from typing import Any, ClassVar, Literal

import msgspec

from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.history import plural
from sunder.history.errors import GARBLED
from sunder.history.history import NEVER, History, Operation, Undecidable
from sunder.history.limits import printable
from sunder.history.op import Header
from sunder.history.own_keys import is_own_key


class Valid(StrEnum):
    """The result in one word."""

    VALID = "valid"
    INVALID = "invalid"
    """A guarantee was broken."""
    UNKNOWN = "unknown"
    """The history proves nothing."""
    HARNESS_ERROR = "harness-error"
    """sunder itself failed."""


PRECEDENCE = (Valid.INVALID, Valid.HARNESS_ERROR, Valid.UNKNOWN, Valid.VALID)
"""All verdicts, the most important first. Several histories get the most important of their verdicts, so 'unknown' never
hides a failure."""


class Edge(msgspec.Struct, frozen=True):
    """A relation between two operations of a witness. `source` and `destination` are the events at which they began.

    `name` is one of these:

    - `session`: the same process executed both operations, the source first.
    - `read-from`: the destination returned the value that the source wrote.
    - `superseded`: the source replaced the value that the destination wrote.
    - `real-time`: the source ended before the destination began.
    - `observed`: the destination examined a node, which held the value that the source wrote.
    - `missed`: the destination should show the value that the source wrote, or a newer one, but does not.
    - `ww`, `wr`, `rw`: dependencies of transactions (checkers/transactions/dependencies.py).
    """

    source: int
    destination: int
    name: str


class Anomaly(msgspec.Struct, frozen=True, kw_only=True):
    """One violation of a guarantee. `kind` names the type of violation. Its witness consists of the 1 to 8 operations that prove it.

    `witness` holds the indexes of these operations in the history, in order. `why[i]` says what operation i shows. The operations
    in `context` are not part of the proof, but help to understand it. `without[i]` says what would change without
    operation i, if this is known (checkers/witness/minimal_witness.py). `unproven` says why the witness may contain
    unnecessary operations.
    """

    checker: str = ""
    kind: str
    category: Category = Category.WRONG_ANSWER
    """What sort of failure its checker declares this kind to be. `conclude` sets this, and `checker`."""
    key: Any = None
    message: str
    witness: tuple[int, ...] = ()
    why: tuple[str, ...] = ()
    edges: tuple[Edge, ...] = ()
    context: tuple[int, ...] = ()
    without: tuple[str, ...] = ()
    unproven: str = ""
    obligation: str = ""
    """The obligation that this anomaly breaks, such as `node:n1`. Empty for the obligation with the checker's name."""
    trace: tuple[str, ...] = ()
    """The lines of a node's log that show the anomaly, such as a stack trace."""
    table: tuple[tuple[str, ...], ...] = ()
    """Rows of text that explain the anomaly better than its operations do. The first row has the titles."""
    origin: str = ""
    """The cause, if the run identifies it. For an alarm: the kind of alarm, and the top frames of the database's code."""
    error: str = ""
    """The type of the error at these frames, such as `KeyError`. It tells two bugs in one function apart."""
    quote: str = ""
    """The line of a node's log that `message` quotes."""
    node: str = ""
    """The node that has crashed, raised an alarm, hung, or differs from the others. Empty if no single node has."""
    at_ns: int | None = None
    """The latest possible time of a crash or an alarm, or the time by which a node should have stopped."""
    newer_value: str = ""
    """Set if a register returned an outdated value.

    `missed` means that the read missed the newer value. `gone` means that the final reads lack it too.
    """
    suspects: tuple[int, ...] = ()
    """The operations of the witness whose answers are most likely wrong.

    It is set only if answers conflict, and an earlier answer is at least as likely to be wrong as the last one.
    """

    @property
    def proof(self) -> tuple[int, ...]:
        """The witness without its context."""
        return tuple(i for i in self.witness if i not in self.context)

    @property
    def is_loss(self) -> bool:
        """Whether it means lost data."""
        return self.category is Category.LOSS


class Proof(msgspec.Struct, frozen=True):
    """What a history shows about one obligation (checkers/obligations.py). Make it with `mark_met` or `mark_unmet`."""

    obligation: str
    is_met: bool
    text: str
    """What proves the obligation, or why it is still open."""
    scope: Scope | None = None
    """What the proof covers. Only a proof that covers something is met."""
    is_untested: bool = False
    """Whether it is open only because this seed happened not to test it. Other seeds of a campaign can then prove it."""
    not_judged: str = ""
    """What it leaves out, although it is met. `conclude` adds this to the verdict."""

    def __post_init__(self) -> None:
        if self.is_met and not (self.scope and self.scope.count > 0):
            unit = self.scope.unit if self.scope else "evidence"
            msgspec.structs.force_setattr(self, "is_met", False)
            msgspec.structs.force_setattr(self, "text", f"the history has no {unit} that could prove it")


def mark_met(obligation: str, evidence: str, scope: Scope, not_judged: str = "") -> Proof:
    """Says that the history proves an obligation. `evidence` says what was seen. With an empty scope, it stays open."""
    return Proof(obligation, True, evidence, scope, not_judged=not_judged)


def mark_unmet(obligation: str, reason: str) -> Proof:
    """Says that the history neither proves nor breaks an obligation. `reason` says what is missing."""
    return Proof(obligation, False, readable(reason))


def mark_untested(obligation: str, reason: str) -> Proof:
    """Like `mark_unmet`, for a test that missed something by chance, while the database did nothing suspicious."""
    return Proof(obligation, False, readable(reason), is_untested=True)


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one checker. `judged` is False if it decides no obligation of the run. The result
    is then only a measurement and never fails a run. `reason` is one sentence. It is empty if the verdict is 'valid'.
    `anomalies` holds at most `ANOMALIES_MAX`, worst first. `evidence` holds counts and short lists that can be
    written as JSON."""

    checker: str
    valid: Valid
    judged: bool = True
    reason: str = ""
    anomalies: tuple[Anomaly, ...] = ()
    more: int = 0
    """The number of anomalies that were found but are not in `anomalies`."""
    evidence: dict[str, Any] = {}
    not_judged: str = ""
    """What a valid verdict does not exclude, such as stale reads of a set. Empty if the checker judged everything."""
    proofs: tuple[Proof, ...] = ()
    """One for each obligation of the checker. An obligation without a proof is never met."""
    obligation: str = ""
    """The one obligation that `reason` leaves open. Empty if an unknown verdict leaves all of them open."""
    overview: str = ""
    """A summary of all anomalies, with which `reason` begins."""

    @property
    def fails(self) -> bool:
        """Whether this result makes the run invalid."""
        return self.judged and self.valid is Valid.INVALID

    def reword(self, anomalies: Sequence[Anomaly]) -> Verdict:
        """Returns an invalid verdict with the same anomalies in another order or in other words."""
        reason = ": ".join(filter(None, (self.overview, reason_of(anomalies, self.more))))
        return msgspec.structs.replace(self, anomalies=tuple(anomalies), reason=reason)

    def by_kind(self) -> list[tuple[Anomaly, int]]:
        """Returns one example of each kind of anomaly, worst first, and how often this kind occurs."""
        counts: dict[str, int] = self.evidence.get("kinds") or Counter(a.kind for a in self.anomalies)
        first = {a.kind: a for a in reversed(self.anomalies)}
        return [(a, counts.get(a.kind, 1)) for a in self.anomalies if a is first[a.kind]]


ANOMALIES_MAX = 20


class OverBudget(Undecidable):
    """Judging would take too much memory or time. The message says how to allow more."""


class Checker:
    """Judges whether a history has one property. A new checker needs `name` and `check`.

    The other attributes are its traits. They tell sunder when the checker counts, and what it may do with the results.
    """

    name: ClassVar[str]
    """The name for `--checkers`."""
    claim: ClassVar[str] = ""
    """What holds if it finds no anomaly, such as "no id is generated twice"."""
    rank: ClassVar[tuple[Kind | str, ...]] = ()
    """Its kinds of anomaly, worst first. A `Kind` also declares a title and a category. A plain name has the defaults."""
    sorts_anomalies: ClassVar[bool] = False
    """Whether `check` puts its anomalies in order itself. Otherwise, `conclude` sorts them by `rank`."""
    subject: ClassVar[Literal["answers", "replicas", "run"]] = "answers"
    """What it judges: the answers that clients got, the replicas after the heal, or the nodes and faults of any run."""

    # When it counts
    guarantee: ClassVar[Any] = None
    """The type of its entry in `Header.guarantees`. The checker then counts only if the database declares this guarantee.
    With None, it counts in every run whose workload lists it."""
    levels: ClassVar[tuple[str, ...]] = ()
    """The consistency levels at which it can judge. If there are several, the guarantee's `consistency` chooses one."""
    usual_level: ClassVar[str | bool | None] = True
    """The level for a database that declares none.

    True means the defaults of the guarantee. None means that the database must declare a level.
    """
    other_levels: ClassVar[Mapping[str, Any]] = {}
    """Further names of levels, each with the guarantee that it stands for."""
    also_reads: ClassVar[tuple[str, ...]] = ()
    """Other checkers whose guarantees it needs to know."""
    only_if_guaranteed: ClassVar[bool] = False
    """Whether it runs only if it counts for the verdict, for example because it is expensive.

    Otherwise, it may also run as a measurement.
    """
    kinds: ClassVar[Mapping[str, str]] = {}
    """The kinds of obligations that it proves, each with its claim. By default, it proves one, which has its own name."""
    needs_recovery: ClassVar[bool] = False
    """Whether its claim holds only if all faults end. A fault that sunder could not heal may then explain an anomaly."""

    # In a run that is judged while it lasts (harness/judging/windows.py)
    judges_windows: ClassVar[bool] = False
    """Whether it can judge the operations on a few keys without the rest of the history."""
    needs_final_reads: ClassVar[bool] = True
    """Whether it needs the final reads after the heal.

    If False, sunder may run it on an unfinished history. It must then never find an anomaly in a prefix of a valid
    history, even while some operations have not completed.
    """
    keeps_anomalies: ClassVar[bool] = False
    """Whether an anomaly in a prefix of a history is final, although the checker needs the final reads.

    This is true if the final reads can only reveal further anomalies.
    """
    early_kinds: ClassVar[tuple[str, ...]] = ()
    """The kinds of anomaly that are final in a prefix of a history, if the checker does not prove all of them early.

    Only a run without windows looks for them early. So they may rest on the settled reads after a round.
    """
    spans_keys: ClassVar[bool] = False
    """Whether it also judges the order in which a client uses different keys."""
    watches: ClassVar[str] = ""
    """The name of an observation that can break its claim during the run. sunder reruns the checker as these arrive."""

    # For witnesses (checkers/witness/)
    key_holds: ClassVar[Literal["values", "object", "counter", "other"]] = "other"
    """What a key holds: values such as siblings or elements of a set, a linearizable object, a counter, or something else."""
    first_anomaly: ClassVar[Literal["by-prefix", "by-write", ""]] = ""
    """How to find the anomaly that happened first. If this is set, sunder also looks for the node and the fault behind it.

    `by-prefix` judges ever shorter prefixes of the history. It requires that no later operation can make an invalid
    prefix valid. `by-write` compares the times of the lost writes.
    """

    def check(self, history: History) -> Verdict:
        """Judges a history. May raise `Undecidable`."""
        raise NotImplementedError

    @classmethod
    def list_kinds(cls) -> list[str]:
        """Returns the names of the kinds in `rank`."""
        return [each.name if isinstance(each, Kind) else each for each in cls.rank]

    @classmethod
    def find_kind(cls, name: str) -> Kind:
        """Returns a kind as `rank` declares it. By default, `lost` means lost data, and any other name a wrong answer."""
        default = Kind(name, category=Category.LOSS if name == "lost" else Category.WRONG_ANSWER)
        return next((each for each in cls.rank if isinstance(each, Kind) and each.name == name), default)

    @classmethod
    def reports(cls, *categories: Category) -> bool:
        """Whether it declares a kind with one of these categories."""
        return any(cls.find_kind(name).category in categories for name in cls.list_kinds())

    @classmethod
    def categorize(cls, anomaly: Anomaly) -> Category:
        """Returns the category of one of its anomalies. Override this if the kind alone does not decide it."""
        return cls.find_kind(anomaly.kind).category

    @classmethod
    def proves_early(cls) -> bool:
        """Whether no later operation can refute an anomaly, so that `--fail-fast` may end a run at it."""
        return cls.keeps_anomalies or not cls.needs_final_reads

    @classmethod
    def is_final(cls, history: History, anomaly: Anomaly) -> bool:
        """Whether a run may stop at this anomaly, if its kind allows that. Override this if later events may excuse some."""
        return True

    @classmethod
    def list_obligations(cls, header: Header) -> list[str]:
        """Returns the obligations that it must prove for this run, such as one for each node."""
        return [cls.name]

    @classmethod
    def notices(cls, history: History) -> bool:
        """Whether it should run on this history, although neither the workload nor a guarantee asks for it."""
        return False

    @classmethod
    def list_linked_nodes(cls, history: History) -> Iterable[str]:
        """Returns the nodes that demonstrably share data, for `formation`.

        Override this if only this checker can interpret the answers that show it.
        """
        return ()

    @classmethod
    def describe(cls, verdict: Verdict) -> Mapping[str, str]:
        """Returns its own sections of the report, by title. Plain text is escaped."""
        return {}

    @classmethod
    def list_files(cls, verdict: Verdict) -> Mapping[str, str]:
        """Returns the content of its own files for the run folder, by name."""
        return {}


@cache
def make_plain_checker(name: str) -> type[Checker]:
    """Returns a checker with this name whose traits are all the defaults."""
    return type("Plain", (Checker,), {"name": name})


def is_guaranteed(history: History, checker: str) -> bool:
    """Whether the header declares the guarantee that this checker judges."""
    return bool(history.header.guarantees.get(checker))


WORD_MAX = 100
"""The maximum length of a word in a sentence. Longer words are cut, since they are generated ids or keys."""

MESSAGE_MAX = 2_000

_LONG = re.compile(rf"\S{{{WORD_MAX + 1},}}")


def readable(message: str) -> str:
    """Cuts very long words and sentences, and escapes control characters, because they may come from a database.

    >>> readable("put " + "x" * 1000 + " is lost")
    'put xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx...(1000 characters) is lost'
    """
    message = printable(message, keep="\n")
    if len(message) <= WORD_MAX:
        return message
    message = _LONG.sub(lambda word: f"{word[0][:40]}...({len(word[0])} characters)", message)
    if len(message) > MESSAGE_MAX:
        kept = MESSAGE_MAX // 4
        return f"{message[:kept]}...({len(message) - 2 * kept} more characters)...{message[-kept:]}"
    return message


def explain_untested(*, read: object, changed: object) -> str:
    """Says why a history tested nothing, or returns "" if it tested something.

    `changed` must be true if a write succeeded on an object that clients read, or if a read shows the effect of a
    write.
    """
    if not read:
        return "no read succeeded"
    if not changed:
        return "no write succeeded on the keys that clients read, so nothing was tested"
    return ""


def and_more(count: int) -> str:
    return f" (and {count:,} more)" if count > 0 else ""


def how_often(count: int) -> str:
    return {1: "once", 2: "twice"}.get(count, f"{count} times")


def cap_list(name: str, items: Sequence[Any]) -> dict[str, Any]:
    """Returns a list for the evidence, with at most ANOMALIES_MAX entries. If the list is cut, also returns its full length.

    >>> cap_list("lost", [7, 8]), cap_list("lost", range(30))["lost_count"]
    ({'lost': [7, 8]}, 30)
    """
    shown = {name: list(items[:ANOMALIES_MAX])}
    return {**shown, f"{name}_count": len(items)} if len(items) > ANOMALIES_MAX else shown


def _keep_anomaly(anomaly: Anomaly) -> Anomaly:
    return anomaly


def select_shown[T](anomalies: Sequence[T], kind: Callable[[T], Hashable]) -> list[T]:
    """Returns the first ANOMALIES_MAX anomalies, with at least one of each kind.

    >>> select_shown([*["lost"] * 30, "phantom"], str)[-2:]
    ['lost', 'phantom']
    """
    first = {kind(each): i for i, each in reversed([*enumerate(anomalies)])}
    more = [i for i in range(len(anomalies)) if i not in first.values()]
    return [anomalies[i] for i in sorted([*first.values(), *more[: max(0, ANOMALIES_MAX - len(first))]])]


class Findings:
    """Collects anomalies. Counts all of them, but describes only the worst, because a large history may have millions."""

    def __init__(self, checker: Checker) -> None:
        self._rank = checker.list_kinds()
        self._losses = {name for name in self._rank if checker.find_kind(name).category is Category.LOSS}
        self.kinds = Counter[str]()
        self._kept: list[tuple[tuple[bool, int, bool, list[int]], Callable[[], Anomaly]]] = []
        self._last: tuple[bool, int, bool, list[int]] | None = None
        """The place of the last one that is shown so far. Only the first of a kind can be shown after it."""

    def add(
        self, kind: str, witness: Iterable[int], explain: Callable[..., Anomaly], *of: Any, key: Any = None
    ) -> None:
        """Adds an anomaly. `explain(*of)` describes it, but is called only if the verdict shows the anomaly.

        If `key` is one of sunder's own keys, the anomaly ranks below those on the workload's keys.
        """
        self.kinds[kind] += 1
        place = kind not in self._losses, self._rank.index(kind), is_own_key(key), sorted({*witness})
        if self._last is not None and place > self._last and self.kinds[kind] > 1:
            return
        self._kept.append((place, partial(explain, *of)))
        if len(self._kept) > 50 * ANOMALIES_MAX:
            self._drop()
            self._last = self._kept[-1][0]

    def count(self, kind: str, number: int) -> None:
        """Counts anomalies that cannot be shown, because ANOMALIES_MAX worse ones of their kind have been added."""
        self.kinds[kind] += number

    def include(self, anomalies: Iterable[Anomaly]) -> None:
        for each in anomalies:
            self.add(each.kind, each.witness, _keep_anomaly, each, key=each.key)

    def _drop(self) -> None:
        in_order = sorted(self._kept, key=lambda each: each[0])
        self._kept = select_shown(in_order, lambda each: each[0][1])

    def worst(self) -> list[Anomaly]:
        self._drop()
        return [explain() for _, explain in self._kept]


def is_about_own_operations(history: History, anomaly: Anomaly) -> bool:
    """Whether an anomaly concerns only what sunder adds to the workload: its own keys, or its writes after the heal."""
    return is_own_key(anomaly.key) or min(anomaly.witness, default=0) > history.phases.get("heal", NEVER)


def label(checker: type[Checker], anomalies: Iterable[Anomaly]) -> list[Anomaly]:
    """Returns the anomalies with the name of their checker, and with the categories that it declares."""
    return [
        msgspec.structs.replace(each, checker=checker.name, category=checker.categorize(each))
        for each in anomalies
    ]


def _sort_anomalies(
    history: History, checker: type[Checker], anomalies: list[Anomaly], kinds: Counter[str]
) -> list[Anomaly]:
    """Puts lost data first, and then the workload's operations before sunder's own. The first anomaly is the headline.

    All kinds of lost data count as one symptom (harness/judging/failure.py), so the most common one comes first. Other
    kinds keep the order of the checker's `rank`, because the first of them names the failure.
    """
    if checker.sorts_anomalies or not (rank := checker.list_kinds()):
        return sorted(anomalies, key=lambda a: (not a.is_loss, is_own_key(a.key)))

    def place(a: Anomaly) -> tuple[Any, ...]:
        is_own = is_about_own_operations(history, a) if checker.subject == "answers" else is_own_key(a.key)
        common = kinds[a.kind] if a.is_loss else 0
        return not a.is_loss, is_own, -common, rank.index(a.kind), a.witness

    return sorted(anomalies, key=place)


def conclude(
    history: History,
    checker: Checker | str,
    anomalies: Iterable[Anomaly] | Findings = (),
    undecided: str | Sequence[str] = "",
    *,
    kinds: Counter[str] | None = None,
    counts: msgspec.Struct | None = None,
    evidence: dict[str, Any] | None = None,
    judged: bool | None = None,
    not_judged: Iterable[str] = (),
    scope: Scope | None = None,
    proofs: Iterable[Proof] = (),
) -> Verdict:
    """Makes a verdict: 'invalid' if there are anomalies, 'valid' if it is proved, and otherwise 'unknown'.

    `checker` is the checker or its name. `undecided` gives a reason why the history proves nothing. `scope` says what
    the checker has examined, and proves the obligation with its name. A checker with several obligations passes `proofs`.
    The verdict's evidence combines `counts`, `evidence` and `undecided` with the number of anomalies of each
    kind. By default, the verdict affects the run's verdict only if the header declares the guarantee. `judged`
    overrides this. If one of the `proofs` is not met, the verdict cannot be 'valid'. `kinds` counts all anomalies, if
    `anomalies` has only the worst of each kind.
    """
    declared = make_plain_checker(checker) if isinstance(checker, str) else type(checker)
    name = declared.name
    if isinstance(anomalies, Findings):
        kinds, anomalies = anomalies.kinds, anomalies.worst()
    anomalies = label(declared, anomalies)
    kinds = kinds or Counter(a.kind for a in anomalies)
    anomalies = _sort_anomalies(history, declared, anomalies, kinds)
    described = tuple(select_shown(anomalies, attrgetter("kind", "obligation")))
    more = kinds.total() - len(described)
    found: dict[str, Any] = {**(msgspec.to_builtins(counts) if counts else {}), **(evidence or {})}
    if declared.rank and not declared.sorts_anomalies:
        found["kinds"] = {kind: kinds[kind] for kind in declared.list_kinds() if kinds[kind]}
    elif kinds:
        found["kinds"] = dict(kinds)
    if not isinstance(undecided, str):
        found |= cap_list("undecided", undecided)
        undecided = "".join(undecided[:1]) + and_more(len(undecided) - 1)
    proofs = tuple(proofs)
    if scope is not None and not (described or undecided):
        proofs += (mark_met(name, _summarize(found), scope),)
    unproved = "" if proofs else f"the checker {name} {NO_SCOPE}"
    unmet = None if described or undecided else next((each for each in proofs if not each.is_met), None)
    undecided = undecided or (unmet.text if unmet else unproved)
    if described:
        valid, reason = Valid.INVALID, reason_of(described, more)
    else:
        valid, reason = (Valid.UNKNOWN, readable(undecided)) if undecided else (Valid.VALID, "")
    return Verdict(
        checker=name,
        valid=valid,
        judged=is_guaranteed(history, name) if judged is None else judged,
        reason=reason,
        anomalies=described,
        more=more,
        evidence=found,
        not_judged="; ".join(
            dict.fromkeys(filter(None, (*(each.not_judged for each in proofs), *not_judged)))
        ),
        proofs=proofs,
        obligation=unmet.obligation if unmet else "",
    )


NO_SCOPE = "does not say what it has examined: pass `scope=sunder.Scope.of(operations)` to `conclude`"

COUNTS_MAX = 5


def _summarize(evidence: Mapping[str, Any]) -> str:
    """Describes what a checker has examined without finding an anomaly."""
    numbers = [f"{name.replace('_', ' ')}: {n:,}" for name, n in evidence.items() if type(n) is int and n]
    counted = f" ({', '.join(numbers[:COUNTS_MAX])})" if numbers else ""
    return str(evidence.get("summary") or f"no anomaly{counted}")


def with_anomalies(verdict: Verdict, kept: Sequence[Anomaly]) -> Verdict:
    """Returns an invalid verdict with only some of its anomalies, such as those that the user has not waived."""
    if len(kept) == len(verdict.anomalies):
        return verdict
    evidence = verdict.evidence | {"kinds": dict(Counter(each.kind for each in kept))}
    return msgspec.structs.replace(
        verdict, anomalies=tuple(kept), more=0, overview="", reason=reason_of(kept, 0), evidence=evidence
    )


def reason_of(anomalies: Sequence[Anomaly], more: int) -> str:
    """Returns the reason of an invalid verdict. `more` is the number of anomalies that are not described."""
    others = len(anomalies) - 1 + more
    rest = f" (and {plural.count(others, 'more anomaly', 'more anomalies')})" if others else ""
    return anomalies[0].message + rest


OPERATIONS_MAX = 8
CONTEXT_MAX = 2
IDS_SHOWN_MAX = 6
VALUE_MAX = 400

Step = tuple[Operation, str]
"""An operation, and a short description of what it shows."""


def anomaly(
    kind: str,
    key: Any,
    message: str,
    steps: Iterable[Step],
    *,
    context: Iterable[Step] = (),
    context_max: int = CONTEXT_MAX,
    obligation: str = "",
    node: str | None = None,
    at_ns: int | None = None,
) -> Anomaly:
    """Makes an anomaly with its witness. Only the first OPERATIONS_MAX `steps` are kept, so the most important ones must come first.

    The steps must prove the anomaly by themselves (checkers/witness/minimal_witness.py checks this). The operations in `context`
    only help to understand it.
    """
    steps, extra = list(steps), list(context)[:context_max]
    needed = {op.index for op, _ in steps}
    why: dict[int, str] = {}
    for op, reason in steps + [step for step in extra if step[0].index not in needed]:
        if op.index in why:
            why[op.index] = why[op.index] if reason in why[op.index] else f"{why[op.index]}; {reason}"
        elif len(why) < OPERATIONS_MAX:
            why[op.index] = reason
    order = sorted(why)
    return Anomaly(
        kind=kind,
        key=key,
        message=readable(message),
        witness=tuple(order),
        why=tuple(readable(why[index]) for index in order),
        context=tuple(index for index in order if index not in needed),
        obligation=obligation,
        node=node or "",
        at_ns=at_ns,
    )


def value_text(value: Any) -> str:
    r"""Returns a value as part of a sentence. Text from a database may contain anything, so it is escaped and cut.

    >>> print(value_text(7), value_text("a\tb"), value_text("long " * 100)[-30:])
    7 'a\tb' ong long '... (500 characters)
    """
    if isinstance(value, str) and (len(value) > VALUE_MAX or not value.isprintable()):
        return repr(value[:VALUE_MAX]) + (
            f"... ({len(value):,} characters)" if len(value) > VALUE_MAX else ""
        )
    return "nothing" if value is None else str(value) or "an empty text"


def ids(values: Iterable[Any]) -> str:
    """Returns a short list of ids.

    >>> ids([3, 1]), ids([]), ids([""]), ids(range(9))
    ('3, 1', 'nothing', 'an empty text', '0, 1, 2, 3, 4, 5 and 3 more')
    """
    known = [value_text(v) for v in values]
    if not known:
        return "nothing"
    more = len(known) - IDS_SHOWN_MAX
    return ", ".join(known[:IDS_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


def impossible_value(
    op: Operation, key: Any, value: Any, write: Operation | None, *, kind: str = "", what: str = "value"
) -> Anomaly:
    """Returns the anomaly for an operation that shows an impossible value.

    `write` is the operation that tried to write this value. Either it failed, or it began only after `op` had ended. If
    `write` is None, no client had written the value. `kind` is the name of the anomaly if the write failed.
    """
    shown = value_text(value)
    where = f"{op.f} of {key} (event {op.index}) shows {shown}"
    steps: list[Step] = [(op, f"shows {shown}")]
    if write is not None and write.type == "fail":
        message = f"Failed {write.f} is visible: {where}, but its {write.f} (event {write.index}) had failed"
        steps.append((write, "failed, so it must have no effect"))
        return anomaly(kind or "failed-but-visible", key, message, steps)
    if write is None:
        why = "although no client had written it"
    else:
        why = f"before it was written (event {write.index})"
        steps.append((write, f"wrote {shown} only later"))
    return anomaly("phantom", key, f"Phantom {what}: {where} {why}", steps)


def unwritten(
    op: Operation, key: Any, value: Any, write: Operation | None, *, kind: str = "", what: str = "value"
) -> Iterator[Anomaly]:
    """Yields an anomaly if the value cannot be there: no client wrote it, its write failed, or the write began after the read."""
    if write is None or write.index > op.end:
        yield impossible_value(op, key, value, None, what=what)
    elif write.type == "fail":
        yield impossible_value(op, key, value, write, kind=kind, what=what)


def add_unwritten(
    found: Findings, op: Operation, key: Any, value: Any, write: Operation | None, *, kind: str, what: str
) -> None:
    """Adds what `unwritten` yields, without describing it yet."""
    if write is None or write.index > op.end:
        found.add("phantom", [op.index], partial(impossible_value, op, key, value, None, what=what), key=key)
    elif write.type == "fail":
        explain = partial(impossible_value, op, key, value, write, kind=kind, what=what)
        found.add(kind, [op.index, write.index], explain, key=key)


def garbled_answers(history: History, f: str) -> Iterator[Anomaly]:
    """Finds reads with this name that returned text in place of a number."""
    for op in history.select(f):
        if op.type != "ok" and op.error_class == "garbled":
            shown = op.error.removeprefix(GARBLED)
            read = f if op.key is None else f"{f} of {op.key}"
            message = (
                f"Phantom value: {read} (event {op.index}) shows {shown}, although clients wrote only numbers"
            )
            yield anomaly("phantom", op.key, message, [(op, f"shows {shown}")])


def several_values(get: Operation) -> Anomaly:
    """Returns the anomaly for a get that returned several values of a register."""
    message = (
        f"Several values: get of {get.key} (event {get.index}) returned {ids(get.value)}, "
        "but a register holds only one"
    )
    return anomaly("siblings", get.key, message, [(get, "returned several values at once")])


def duplicates(
    replies: Iterable[tuple[Operation, Sequence[Any]]], writes: Mapping[Any, Operation], what: str
) -> list[Anomaly]:
    """Returns an anomaly for each value that appears several times in one reply. Reports each value only once."""
    return [explain_duplicate(*each, writes.get(each[1]), what) for each in find_duplicates(replies)]


def find_duplicates(
    replies: Iterable[tuple[Operation, Sequence[Any]]],
) -> Iterator[tuple[Operation, Any, int]]:
    """Yields the first reply in which each value appears several times, with the value and the number of its copies."""
    found = set[Any]()
    for op, values in replies:
        if len(distinct := set(values)) < len(values) and not distinct <= found:
            for value, times in Counter(values).items():
                if times > 1 and value not in found:
                    found.add(value)
                    yield op, value, times


def explain_duplicate(op: Operation, value: Any, times: int, write: Operation | None, what: str) -> Anomaly:
    steps: list[Step] = [(op, f"shows {times} copies of {value}")]
    if write is not None:
        steps.append((write, f"wrote {value} once"))
    message = (
        f"Duplicate {what}: {op.f} of {op.key} (event {op.index}) shows {times} copies of {value}, "
        "which was written once"
    )
    return anomaly("duplicate", op.key, message, steps)
