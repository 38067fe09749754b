"""Turns the verdicts of checkers into the verdict of a run: a run is valid only if each of its obligations is proved.

A test yields its obligations before it starts: one for each guarantee, node, log, fault, heal, restore and property.
Afterwards each one is met (with evidence), broken (with a witness) or open (with a reason). An obligation that no checker
proves stays open, so a new feature cannot be valid before it says what proves it. Checkers may add obligations. Only the
user can take one away, with a waiver.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from sunder.checkers.guarantees import ResourceGuarantee
from sunder.checkers.registry import GUARANTEES, OF_EVERY_SYSTEM
from sunder.checkers.verdict import Anomaly, Valid, Verdict, with_anomalies
from sunder.history.op import BACKUP, Header


class Status(StrEnum):
    """What became of an obligation."""

    MET = "met"
    BROKEN = "broken"
    OPEN = "open"
    """The history neither proves nor breaks it."""
    WAIVED = "waived"
    """The user has said that it does not count."""


class Obligation(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a run must prove, such as `linearizability` or `node:n1`, and what became of it."""

    name: str
    checker: str
    status: Status
    text: str
    """The evidence if it is met, the first anomaly if it is broken, and the reason if it is open or waived."""

    @property
    def claim(self) -> str:
        """What must be true, in words."""
        kind, _, subject = self.name.partition(":")
        return KINDS[kind][1].format(subject) if kind in KINDS else GUARANTEES.get(kind, "")


class Decision(msgspec.Struct, frozen=True, kw_only=True):
    """The verdict on one history."""

    verdict: Valid
    """The result in one word. Compare it with a string, such as `result.verdict == "valid"`."""
    message: str
    """The result in one sentence."""
    checks: tuple[Verdict, ...] = ()
    """The verdict of each checker, the most important first."""
    obligations: tuple[Obligation, ...] = ()
    """All that the run had to prove, and whether each one is met, broken, open or waived."""


KINDS = {
    "node": ("crashes", "{} never crashes, and returns after every fault"),
    "log": ("logs", "{} raises no alarm in its log"),
    "fault": ("faults", "faults of the family {} hit the database, and last until they are healed"),
    "heal": ("faults", "faults of the family {} end when they are healed"),
    "property": ("properties", "the property {} holds whenever it is evaluated"),
    "effects": ("api", "the answers that are compared show the effects of writes"),
    "pairs": ("api", "every operation answers, and every pair of them runs at once"),
    "difference": ("api", "the reference answers the same, but {}"),
    "limit": ("resources", "no node exceeds the limit for {}"),
    "load": ("availability", "enough operations succeed, during the faults and after them"),
}
"""The obligations that are not named after a checker, each with the checker that proves it and with its claim."""

NEED_RECOVERY = ("availability", "outages", "convergence", "digests")
"""The guarantees that hold only if all faults end. A fault that sunder could not heal may break them."""

ALARMS = ("crashes", "logs")
"""The checkers whose anomalies come first, because other anomalies are often their consequences."""

LOSSES = frozenset({"lost_writes", "set_full", "cart", "durability"})
"""The checkers that look for lost data. Their anomalies come next."""

HARNESS = "harness"
"""The verdict for a failure of sunder has this name in place of a checker's name."""


def obligations(header: Header, checkers: Iterable[str], *, is_run: bool = True) -> tuple[str, ...]:
    """Returns the names of a test's obligations.

    `checkers` are those that judge the answers of the workload. Each counts if the header declares its guarantee, or if
    it comes from a plugin. `is_run` is False for a history that has only operations, such as one from another tool.

    >>> guaranteed = {"linearizability": True, "crashes": True}
    >>> obligations(Header(nodes=("n1",), guarantees=guaranteed, families=("kill",)), ["linearizability", "sessions"])
    ('linearizability', 'node:n1', 'load', 'fault:kill', 'heal:kill')
    """
    counted = [name for name in checkers if header.guarantees.get(name) or name not in GUARANTEES]
    counted += [name for name in OF_EVERY_SYSTEM if header.guarantees.get(name)]
    found = [each for name in counted for each in proved_by(name, header)]
    has_clients = is_run and "commands" not in found  # a test template proves its own load
    return tuple(dict.fromkeys([*found, *["load"] * has_clients, *_of_faults(header)]))


def proved_by(checker: str, header: Header) -> list[str]:
    """Returns the obligations that a guarantee yields. Most guarantees yield one, which has the checker's name."""
    match checker:
        case "crashes" if header.nodes:
            return [f"node:{node}" for node in header.nodes]
        case "logs" if header.nodes:
            return [f"log:{node}" for node in header.nodes]
        case "properties":
            return [f"property:{name}" for name in _properties(header.guarantees.get(checker))] or [checker]
        case "resources":
            return [f"limit:{name}" for name in _limits(header.guarantees.get(checker))] or [checker]
        case "api":
            return ["api", "effects", "pairs"]
        case "faults":
            return [*_of_faults(header)] or [checker]
        case "outages" if not header.families:
            return []  # only the time after a fault is limited
        case _:
            return [checker]


def _of_faults(header: Header) -> Iterator[str]:
    for family in header.families:
        yield from ["restore"] if family == BACKUP else [f"fault:{family}", f"heal:{family}"]


def _properties(declared: Any) -> list[str]:
    kinds = cast("dict[str, Any]", declared) if isinstance(declared, dict) else {}
    named = [kinds.get("always"), kinds.get("grows")]
    return [name for each in named if isinstance(each, dict) for name in cast("dict[str, Any]", each)]


def _limits(declared: Any) -> list[str]:
    try:
        return [*msgspec.convert(declared, ResourceGuarantee).by_resource()]
    except msgspec.ValidationError:  # the checker says what is wrong
        return []


def checker_of(obligation: str) -> str:
    """Returns the name of the checker that proves an obligation."""
    kind = obligation.partition(":")[0]
    return KINDS[kind][0] if kind in KINDS else kind


def waiver_of(obligation: str, waived: Mapping[str, str]) -> str | None:
    """Returns why the user has waived an obligation, or None. A waiver names the obligation, or its kind, such as `log`."""
    return waived.get(obligation, waived.get(obligation.partition(":")[0]))


def decide(
    names: Iterable[str], verdicts: Sequence[Verdict], waived: Mapping[str, str] = {}, *, failure: str = ""
) -> Decision:
    """Returns the verdict of a run: invalid if an obligation is broken, valid if all are met, and otherwise unknown.

    `waived` maps names of obligations to the user's reasons. `failure` is an error of sunder that may have caused
    anomalies, so that they prove nothing. If a verdict is a harness error, so is the run's, unless it is invalid.
    """
    by_checker = {verdict.checker: verdict for verdict in verdicts if verdict.checker != HARNESS}
    names = [*names]
    names += [name for v in by_checker.values() if v.judged for name in _added_by(v, names)]
    found = [_outcome(name, by_checker.get(checker_of(name)), waived) for name in dict.fromkeys(names)]
    if failure:
        found = [
            each if _is_own_alarm(each, by_checker) else _reopen_obligation(each, failure) for each in found
        ]
    if unhealed := next((o for o in found if o.name.startswith("heal:") and o.status is Status.OPEN), None):
        cause = f"{unhealed.name} is open"
        found = [_reopen_obligation(each, cause) if each.name in NEED_RECOVERY else each for each in found]
    checks = sorted(
        (_mark_if_judged(each, found, failed=bool(failure)) for each in verdicts), key=_importance
    )
    verdict, message = _conclusion(checks, found)
    return Decision(
        verdict=verdict, message=f"{verdict}: {message}", checks=tuple(checks), obligations=tuple(found)
    )


def _added_by(verdict: Verdict, names: Sequence[str]) -> list[str]:
    """Returns the obligations that a checker names in its verdict. If the test has none for it, it gets one."""
    named = [each.obligation for each in (*verdict.proofs, *verdict.anomalies) if each.obligation]
    return named or [verdict.checker] * (verdict.checker not in map(checker_of, names))


def _outcome(name: str, verdict: Verdict | None, waived: Mapping[str, str]) -> Obligation:
    checker = checker_of(name)
    status, text = (Status.OPEN, f"the checker {checker} is not loaded: add --plugin FILE")
    if verdict is not None:
        status, text = _status(name, verdict)
    if (reason := waiver_of(name, waived)) is not None:
        hidden = f"; it would be {status}: {text}" if verdict and status is not Status.MET else ""
        status, text = Status.WAIVED, reason + hidden
    return Obligation(name=name, checker=checker, status=status, text=text)


def _status(name: str, verdict: Verdict) -> tuple[Status, str]:
    if against := next((each for each in verdict.anomalies if _breaks(each, name)), None):
        return Status.BROKEN, against.message
    if verdict.valid is Valid.INVALID and not verdict.anomalies:
        return Status.BROKEN, verdict.reason
    proofs = [each for each in verdict.proofs if each.obligation == name]
    if unmet := next((each for each in proofs if not each.is_met), None):
        return Status.OPEN, unmet.text
    of_another = verdict.reason in (each.text for each in verdict.proofs)
    if verdict.valid in (Valid.UNKNOWN, Valid.HARNESS_ERROR) and not of_another:
        return Status.OPEN, verdict.reason
    if proofs:
        return Status.MET, proofs[0].text
    if verdict.proofs:
        return Status.OPEN, f"the checker {verdict.checker} found no evidence for it"
    return Status.MET, _counts(verdict)


def _breaks(anomaly: Anomaly, obligation: str) -> bool:
    return anomaly.obligation in ("", obligation)


COUNTS_MAX = 5


def _counts(verdict: Verdict) -> str:
    """Describes what a checker has examined without finding an anomaly."""
    numbers = [
        f"{name.replace('_', ' ')}: {n:,}" for name, n in verdict.evidence.items() if type(n) is int and n
    ]
    counted = f" ({', '.join(numbers[:COUNTS_MAX])})" if numbers else ""
    return str(verdict.evidence.get("summary") or f"no anomaly{counted}")


def _is_own_alarm(obligation: Obligation, verdicts: Mapping[str, Verdict]) -> bool:
    """Whether the database has reported a bug with a stack trace. No error of sunder explains that."""
    anomalies = verdicts[obligation.checker].anomalies if obligation.checker in verdicts else ()
    return any(each.obligation == obligation.name and each.trace for each in anomalies)


def _reopen_obligation(obligation: Obligation, cause: str) -> Obligation:
    """Opens a broken obligation again, because sunder may have broken it, and not the database."""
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


def _importance(verdict: Verdict) -> tuple[bool, int, bool, bool]:
    alarm = ALARMS.index(verdict.checker) if verdict.fails and verdict.checker in ALARMS else len(ALARMS)
    return (
        verdict.checker != HARNESS,
        alarm,
        not (verdict.fails and verdict.loses),
        not (verdict.fails and verdict.checker in LOSSES),
    )


def _conclusion(checks: Sequence[Verdict], found: Sequence[Obligation]) -> tuple[Valid, str]:
    if broken := [verdict for verdict in checks if verdict.fails]:
        also = f"; also invalid: {', '.join(v.checker for v in broken[1:])}" if broken[1:] else ""
        return Valid.INVALID, f"{broken[0].checker}: {broken[0].reason}{also}"
    if error := next((verdict for verdict in checks if verdict.valid is Valid.HARNESS_ERROR), None):
        return Valid.HARNESS_ERROR, f"{error.checker}: {error.reason}"
    if unproved := [each for each in found if each.status is Status.OPEN]:
        first = min(unproved, key=lambda each: _cause_first(each.name))
        return Valid.UNKNOWN, f"{first.name}: {first.text}"
    passed = dict.fromkeys(each.checker for each in found if each.status is Status.MET)
    if not passed:
        return Valid.UNKNOWN, "nothing was judged"
    waived = [each.name for each in found if each.status is Status.WAIVED]
    without = f", but the user has waived {', '.join(waived)}" if waived else ""
    return Valid.VALID, f"all checks passed ({', '.join(passed)}){without}"


def _cause_first(name: str) -> bool:
    """Sorts the open obligations first that often keep others open."""
    return name.partition(":")[0] not in ("formation", "heal", "restore")
