"""Turns the verdicts of checkers into the verdict of a run: a run is valid only if each of its obligations is proved.

A test yields its obligations before it starts: one for each guarantee, node, log, fault, heal, restore and property.
Afterwards each one is met (by a proof that says what it covers), broken (with a witness) or open (with a reason). An
obligation that no checker proves stays open, so a new feature cannot be valid before it says what proves it. Checkers may
add obligations. Only the user can take one away, with a waiver.

A figure never contradicts a valid verdict. Each lost write and each unresolved sibling that it counts makes the run
invalid, unless the user has declared its cause or waived its checker. The verdict then says so.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import StrEnum

import msgspec
from msgspec.structs import replace

from sunder.checkers.figures.counts import NOTHING_MEASURED, CountedWrite, Figures
from sunder.checkers.health.deviations import Doubt
from sunder.checkers.health.formation import has_never_formed
from sunder.checkers.health.gaps import GapDoubt
from sunder.checkers.health.overload import Overload
from sunder.checkers.kinds import Category
from sunder.checkers.registry import CHECKERS, find_checker
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import ANOMALIES_MAX, Anomaly, Valid, Verdict, value_text, with_anomalies
from sunder.history import plural
from sunder.history.op import Header
from sunder.history.own_keys import is_own_key


class Status(StrEnum):
    """The outcome of an obligation."""

    MET = "met"
    BROKEN = "broken"
    OPEN = "open"
    """The history neither proves nor breaks it."""
    WAIVED = "waived"
    """The user has said that it does not count."""


class Obligation(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a run must prove, such as `linearizability` or `node:n1`, with its outcome."""

    name: str
    checker: str
    status: Status
    text: str
    """The evidence if it is met, the first anomaly if it is broken, and the reason if it is open or waived."""
    scope: Scope | None = None
    """What its proof covers, if it is met."""

    @property
    def claim(self) -> str:
        """What must be true, in words."""
        if self.name == PROGRESS:
            return "the nodes let the simulated time pass"
        kind, _, subject = self.name.partition(":")
        checker = find_checker(checker_of(self.name))
        return checker.kinds[kind].format(subject) if kind in checker.kinds else checker.claim


class Decision(msgspec.Struct, frozen=True, kw_only=True):
    """The verdict on one history."""

    verdict: Valid
    """The result in one word. Compare it with a string, such as `result.verdict == "valid"`."""
    message: str
    """The result in one sentence."""
    checks: tuple[Verdict, ...] = ()
    """The verdict of each checker, the most important first."""
    obligations: tuple[Obligation, ...] = ()
    """Everything that the run had to prove, each with its status: met, broken, open or waived."""

    @property
    def reason(self) -> str:
        """`message` without the verdict, with which it begins."""
        return self.message.removeprefix(f"{self.verdict}: ")

    @property
    def subject(self) -> str:
        """The checker or the open obligation that `message` is about. Empty if the run is valid, or nothing was judged."""
        return _conclude(self.checks, self.obligations)[1]


HARNESS = "harness"
"""The verdict for a failure of sunder has this name in place of a checker's name."""

FAILED = "sunder failed"

PROGRESS = "progress"
"""The obligation that is open if sunder stopped a run because its simulated time hardly advanced."""

MayExplain = Callable[[Anomaly], bool]
"""Says whether an error of sunder may have caused an anomaly."""


def obligations(header: Header, checkers: Iterable[str], *, is_run: bool = True) -> tuple[str, ...]:
    """Returns the names of a test's obligations.

    `checkers` are those that judge the answers of the workload. Each counts if the header declares its guarantee, or if
    it needs none. `is_run` is False for a history that has only operations, such as one from another tool.

    >>> guaranteed = {"linearizability": True, "crashes": True}
    >>> obligations(Header(nodes=("n1",), guarantees=guaranteed, families=("kill",)), ["linearizability", "sessions"])
    ('linearizability', 'node:n1', 'load', 'fault:kill', 'heal:kill')
    """
    counted = [
        each
        for each in map(find_checker, checkers)
        if each.guarantee is None or header.guarantees.get(each.name)
    ]
    declared = (CHECKERS[name] for name in CHECKERS if header.guarantees.get(name))
    counted += [each for each in declared if each.subject == "run"]
    found = [name for each in counted for name in each.list_obligations(header)]
    if is_run:
        found.append("load")
    found += CHECKERS["faults"].list_obligations(header) if header.families else []
    return tuple(dict.fromkeys(found))


def checker_of(obligation: str) -> str:
    """Returns the name of the checker that proves an obligation."""
    kind = obligation.partition(":")[0]
    return (
        kind if kind in CHECKERS else next((name for name in CHECKERS if kind in CHECKERS[name].kinds), kind)
    )


def waiver_of(obligation: str, waived: Mapping[str, str]) -> str | None:
    """Returns why the user has waived an obligation, or None. A waiver names the obligation, or its kind, such as `log`."""
    return waived.get(obligation, waived.get(obligation.partition(":")[0]))


def decide(
    names: Iterable[str],
    verdicts: Sequence[Verdict],
    waived: Mapping[str, str] = {},
    *,
    failure: MayExplain | None = None,
    doubts: Sequence[Doubt | GapDoubt | Overload] = (),
    figures: Figures = NOTHING_MEASURED,
) -> Decision:
    """Returns the verdict of a run: invalid if an obligation is broken, valid if all are met, else unknown.

    `waived` maps names of obligations to the user's reasons. `failure` says which anomalies an error of sunder may have
    caused, so that they prove nothing. If a checker's verdict is a harness error, the run's verdict is too, unless it
    is invalid. `doubts` list where sunder has deviated from the user's description of the database, where lockstep
    lacks a feature of Linux, or where real nodes lacked processors. An anomaly that one of them explains proves nothing.
    If the cluster never formed, no anomaly proves anything. `figures` name the losses that a valid run must explain.
    """
    by_checker = {verdict.checker: verdict for verdict in verdicts if verdict.checker != HARNESS}
    names = [*names]
    names += [name for v in by_checker.values() if v.judged for name in _added_by(v, names)]
    found = [_outcome(name, by_checker.get(checker_of(name)), waived) for name in dict.fromkeys(names)]

    is_split = any(o.status is Status.OPEN and has_never_formed(by_checker.get(o.name)) for o in found)

    def find_cause(anomaly: Anomaly) -> str:
        if is_split:
            return "the cluster never formed"
        # An error of sunder never excuses a stack trace.
        if failure and not anomaly.trace and failure(anomaly):
            return FAILED
        return next((d.text for d in doubts if d.explains(anomaly)), "")

    causes = {v.checker: [(each, find_cause(each)) for each in v.anomalies] for v in verdicts}
    found = [_apply_causes(each, causes.get(each.checker, ()), failed=bool(failure)) for each in found]
    verdicts = [
        with_anomalies(v, [each for each, cause in causes[v.checker] if not cause] or v.anomalies)
        for v in verdicts
    ]
    if unhealed := next((o for o in found if o.name.startswith("heal:") and o.status is Status.OPEN), None):
        cause = f"{unhealed.name} is open"
        found = [
            _reopen_obligation(each, cause) if find_checker(each.name).needs_recovery else each
            for each in found
        ]
    checks = sorted(
        (_mark_if_judged(each, found, failed=bool(failure)) for each in verdicts), key=_importance
    )
    verdict, subject, text = _conclude(checks, found)
    if verdict is Valid.VALID:
        counted = (*figures.lost, *figures.unresolved)
        if wrong := [each for each in counted if not _find_allowance(each, waived)]:
            names += (each.checker for each in wrong)
            verdicts = [_with_counted_writes(each, wrong) for each in verdicts]
            return decide(names, verdicts, waived, failure=failure, doubts=doubts)
        text += describe_allowed(figures, waived)
    message = ": ".join(filter(None, (verdict, subject, text)))
    return Decision(verdict=verdict, message=message, checks=tuple(checks), obligations=tuple(found))


def _find_allowance(write: CountedWrite, waived: Mapping[str, str]) -> str:
    """Says why a run may be valid although a figure counts this write. Returns "" if it may not."""
    return write.cause or ("" if waiver_of(write.checker, waived) is None else f"{write.checker} is waived")


def describe_allowed(figures: Figures, waived: Mapping[str, str]) -> str:
    """Returns the end of a valid verdict, which names the causes that allow its lost writes and unresolved siblings."""
    kinds = {"lost write": figures.lost, "unresolved sibling": figures.unresolved}
    found = Counter((kind, _find_allowance(each, waived)) for kind, own in kinds.items() for each in own)
    return "".join(
        f"; {plural.count(n, f'{kind} is', f'{kind}s are')} allowed, because {why}"
        for (kind, why), n in found.items()
    )


def _with_counted_writes(verdict: Verdict, writes: Sequence[CountedWrite]) -> Verdict:
    """Makes a verdict invalid if a figure counts writes that its checker has not reported."""
    own = [each for each in writes if each.checker == verdict.checker]
    if not own or verdict.anomalies:
        return verdict
    kind, title = (
        ("unresolved", "Unresolved sibling") if verdict.checker == "siblings" else ("lost", "Lost write")
    )
    anomalies = [
        Anomaly(
            checker=each.checker,
            kind=kind,
            category=find_checker(each.checker).find_kind(kind).category,
            key=each.key,
            message=f"{title}: `{each.f} {value_text(each.value)}` to {each.key} (event {each.event})",
            witness=(each.event,),
            why=("the figure counts this write",),
        )
        for each in own[:ANOMALIES_MAX]
    ]
    return replace(verdict, valid=Valid.INVALID, more=len(own) - len(anomalies)).reword(anomalies)


def _added_by(verdict: Verdict, names: Sequence[str]) -> list[str]:
    """Returns the obligations that a checker names in its verdict.

    If it names none, and the test has no obligation for this checker, returns one with the checker's name.
    """
    named = [each.obligation for each in (*verdict.proofs, *verdict.anomalies) if each.obligation]
    return named or ([verdict.checker] if verdict.checker not in map(checker_of, names) else [])


def _outcome(name: str, verdict: Verdict | None, waived: Mapping[str, str]) -> Obligation:
    checker = checker_of(name)
    status, text, scope = Status.OPEN, f"the checker {checker} is not loaded: add --plugin FILE", None
    if verdict is not None:
        status, text, scope = _status(name, verdict)
    if (reason := waiver_of(name, waived)) is not None:
        hidden = f"; it would be {status}: {text}" if verdict and status is not Status.MET else ""
        status, text, scope = Status.WAIVED, reason + hidden, None
    return Obligation(name=name, checker=checker, status=status, text=text, scope=scope)


def _status(name: str, verdict: Verdict) -> tuple[Status, str, Scope | None]:
    if against := next((each for each in verdict.anomalies if _breaks(each, name)), None):
        return Status.BROKEN, against.message, None
    if verdict.valid is Valid.INVALID and not verdict.anomalies:
        return Status.BROKEN, verdict.reason, None
    proofs = [each for each in verdict.proofs if each.obligation == name]
    if unmet := next((each for each in proofs if not each.is_met), None):
        return Status.OPEN, unmet.text, None
    if verdict.valid in (Valid.UNKNOWN, Valid.HARNESS_ERROR) and not verdict.obligation:
        return Status.OPEN, verdict.reason, None
    if proofs:
        return Status.MET, proofs[0].text, proofs[0].scope
    return Status.OPEN, f"the checker {verdict.checker} found no evidence for it", None


def _breaks(anomaly: Anomaly, obligation: str) -> bool:
    return anomaly.obligation in ("", obligation)


def _apply_causes(
    obligation: Obligation, causes: Sequence[tuple[Anomaly, str]], *, failed: bool
) -> Obligation:
    """Changes a broken obligation to open if sunder may have caused all of its anomalies.

    `causes` pairs each anomaly with a text that says how sunder may have caused it, or with "".
    """
    own = [(each, cause) for each, cause in causes if _breaks(each, obligation.name)]
    if obligation.status is not Status.BROKEN or not (own or failed):
        return obligation
    if firm := next((each for each, cause in own if not cause), None):
        return replace(obligation, text=firm.message)
    return _reopen_obligation(obligation, own[0][1] if own else FAILED)


def _reopen_obligation(obligation: Obligation, cause: str) -> Obligation:
    """Changes a broken obligation to open, because sunder may have broken it, and not the database."""
    if obligation.status is not Status.BROKEN:
        return obligation
    return replace(obligation, status=Status.OPEN, text=f"{cause}, which may explain this: {obligation.text}")


def _mark_if_judged(verdict: Verdict, found: Sequence[Obligation], *, failed: bool) -> Verdict:
    """Marks a checker's verdict as judged if it counts, and as a measurement if it does not."""
    own = [each for each in found if each.checker == verdict.checker and each.status is not Status.WAIVED]
    if verdict.valid is not Valid.INVALID:
        return replace(verdict, judged=verdict.valid is Valid.HARNESS_ERROR or (bool(own) and not failed))
    broken = [each.name for each in own if each.status is Status.BROKEN]
    if not broken:
        return replace(verdict, judged=False)
    kept = [each for each in verdict.anomalies if any(_breaks(each, name) for name in broken)]
    return replace(with_anomalies(verdict, kept), judged=True)


def _importance(verdict: Verdict) -> tuple[bool, ...]:
    """The sort key for verdicts: crashes and alarms come first, because other anomalies are often their consequences.

    Lost data comes next, and then lost copies and members that differ, because these last longer than a wrong answer.
    `convergence` is no such cause: most bugs of a store without a leader fail it too. Among the rest, anomalies on the
    workload's keys come before those on keys that sunder added.
    """
    worst = verdict.anomalies[0] if verdict.fails and verdict.anomalies else None
    category = worst and worst.category
    return (
        verdict.checker != HARNESS,
        *(category is not each for each in (Category.CRASH, Category.ALARM, Category.LOSS)),
        category is not Category.DIVERGENCE or verdict.checker == "convergence",
        worst is not None and is_own_key(worst.key),
    )


def _conclude(checks: Sequence[Verdict], found: Sequence[Obligation]) -> tuple[Valid, str, str]:
    """Returns the verdict, the checker or obligation that decides it, and the reason."""
    if broken := [verdict for verdict in checks if verdict.fails]:
        also = f"; also invalid: {', '.join(v.checker for v in broken[1:])}" if broken[1:] else ""
        return Valid.INVALID, broken[0].checker, broken[0].reason + also
    if error := next((verdict for verdict in checks if verdict.valid is Valid.HARNESS_ERROR), None):
        return Valid.HARNESS_ERROR, error.checker, error.reason
    if unproved := sort_open(found):
        return Valid.UNKNOWN, unproved[0].name, unproved[0].text
    passed = dict.fromkeys(each.checker for each in found if each.status is Status.MET)
    if not passed:
        return Valid.UNKNOWN, "", "nothing was judged"
    waived = [each.name for each in found if each.status is Status.WAIVED]
    without = f", but the user has waived {', '.join(waived)}" if waived else ""
    return Valid.VALID, "", f"all checks passed ({', '.join(passed)}){without}"


def sort_open(found: Iterable[Obligation]) -> list[Obligation]:
    """Returns the open obligations. The first is the headline of an unknown run."""
    unproved = (each for each in found if each.status is Status.OPEN)
    return sorted(unproved, key=lambda each: (each.name != PROGRESS, _cause_first(each.name)))


def _cause_first(name: str) -> bool:
    """A sort key that puts `formation`, `heal` and `restore` first, because they are often the reason why others are open."""
    return name.partition(":")[0] not in ("formation", "heal", "restore")
