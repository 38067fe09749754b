"""Checks that every key can be read after the heal, and that the run tested enough.

The obligation `load` is met only if enough operations of each kind succeeded during the faults and after them.
An operation that consists of several requests counts as one.
"""

import re
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property
from itertools import accumulate, pairwise
from operator import attrgetter
from typing import Any

from sunder.checkers.guarantees import LoadGuarantee, guarantee_of
from sunder.checkers.health import errors, failover, members, recovery, sentinels
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.faults import explain_lateness
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Proof,
    Step,
    Verdict,
    anomaly,
    cap_list,
    conclude,
    mark_met,
    mark_unmet,
    mark_untested,
)
from sunder.history import plural
from sunder.history.cluster_state import EXITED
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import ENDED_EARLY, NEMESIS, READER, SAME_KEYS, SHORT_VALUES, Header, is_auditor
from sunder.history.ranges import merge_ranges
from sunder.nemeses.harm import LOSES_DATA, Harm
from sunder.nemeses.schedule import read_value_limit
from sunder.timeline.episodes import is_fault, timeline_of
from sunder.timeline.formation import list_standbys
from sunder.timeline.operations import PLAIN_READS, kind_of
from sunder.timeline.steps import description, find_injection, seen_after

NO_PHASE = "run"
"""The phase of all events that come before the first named phase."""

OK_SHARE_MIN = 0.1
"""The minimum share of operations that must succeed during the faults. With a smaller share, the run proves nothing."""

OK_MIN = 5
"""If at least this many operations of one kind succeed, the share of successful operations does not matter."""

ASKED_MIN = 20
KIND_SHARE_MIN = 0.1
"""A kind of operation is judged only if clients requested it at least ASKED_MIN times, or if it makes up at least the
share KIND_SHARE_MIN of all operations."""


IDLE_SHARE_MAX = 0.9
"""While faults are active, each kind of operation may be idle (see IDLE_GAP) for at most this share of the time. With a
larger share, the run tested too little."""

IDLE_GAP = 20
IDLE_NS_MIN = 250_000_000
"""The time between two successes counts as idle if it is at least IDLE_NS_MIN, and at least IDLE_GAP times the usual
time. The usual time is the average time between two successes while no fault was active."""


STOPPED_NS = 60_000_000_000
"""In a long run, a kind of operation has stopped working if it did not succeed for this time at the end."""

KINDS = ("ok", "fail", "info")

Shares = dict[str, dict[str, Any]]
"""Maps each group of operations, such as a phase, to its number of operations with each outcome, and to its success rate."""


class Availability(Checker):
    name = "availability"
    claim = "what worked before the faults works again after them"
    subject = "run"
    guarantee = bool | LoadGuarantee
    kinds = {
        "availability": claim,
        "load": "enough operations succeed, during the faults and after them",
        errors.OBLIGATION: "each failed operation is left to a checker, or has a cause such as a fault",
        members.OBLIGATION: "each member still takes part in writes after the faults",
    }
    needs_recovery = True
    early_kinds = (recovery.HUNG_NODE, failover.NO_FAILOVER)
    rank = (
        Kind("unavailable-after-heal", "Unavailable key", Category.OUTAGE),
        Kind("never-recovered", category=Category.OUTAGE),
        Kind(recovery.HUNG_NODE, category=Category.OUTAGE),
        Kind(failover.NO_FAILOVER, category=Category.OUTAGE),
        Kind("broken-member", category=Category.OUTAGE),
    )
    sorts_anomalies = True

    @classmethod
    def list_obligations(cls, header: Header) -> list[str]:
        return [cls.name, errors.OBLIGATION] if header.keeps_books else [cls.name]

    def check(self, history: History) -> Verdict:
        load = _Load(history)
        absent = {
            node: reason
            for probe in history.select_observations("absent")
            for node, reason in probe.value.items()
        }
        silent = {node: error for node, error in _silent(load.final).items() if load.nodes[node]["ok"]}
        late, why = _list_late(absent, silent), _explain_failed_start(history, absent)
        scope = Scope.of_answers(history).counting(load.ok, "operations")
        readable = _prove_readable(load, late, why)
        proofs = [_prove_load(history, load, scope), readable]
        anomalies, figures = load.find_unavailable(why), load.summarize(absent)
        not_judged = [
            *_list_unjudged(history, absent, [node for node in silent if node not in late]),
            *failover.list_untested_states(history),
            *members.list_untested(history),
        ]
        if history.header.keeps_books:
            excuses = Excuses(history)
            ledger = errors.Ledger(history, excuses)
            proofs.append(ledger.prove(scope))
            figures |= {"failed": ledger.sum_accounts(), "errors": ledger.list_frequent()}
            findings: list[Anomaly | Proof | None] = [*recovery.judge_silences(history, excuses)]
            findings += [] if anomalies else [recovery.judge_recovery(history, excuses)]
            anomalies[:0] = [each for each in findings if isinstance(each, Anomaly)][:1]
            if readable.is_met:
                proofs[proofs.index(readable)] = next(
                    (each for each in findings if isinstance(each, Proof)), readable
                )
            anomalies = anomalies or [*failover.find_missed_failovers(history, excuses)]
            if isinstance(of_members := members.judge_members(history, excuses), Anomaly):
                anomalies.append(of_members)
            elif of_members:
                proofs.append(of_members)
            figures |= excuses.summarize()
        return conclude(history, self, anomalies, evidence=figures, not_judged=not_judged, proofs=proofs)


class _Load:
    """The clients' operations, counted by their outcomes."""

    def __init__(self, history: History) -> None:
        self.windows = fault_windows(history)
        self.nodes, self._phases, self._under_faults, self._after_heal = (
            defaultdict[str, Counter[str]](Counter) for _ in range(4)
        )
        self.final = defaultdict[Any, list[Operation]](list)
        """The attempts to read each key at the end."""
        self.served = defaultdict[str, list[Operation]](list)
        """The operations of each kind that succeeded before the heal."""
        own = [op for op in history.client if op.parent is None and not is_auditor(op.process)]
        self._first_success = next((op for op in own if op.type == "ok"), None)
        self._count(history, own)
        self.by_phase, self.during, self.after = map(
            _shares, (self._phases, self._under_faults, self._after_heal)
        )
        for f, seen in self.during.items():
            seen["idle_share"] = round(_idle_share(history, self.windows, self.served[f]), 4)

    def _count(self, history: History, operations: Iterable[Operation]) -> None:
        opened = sorted((index, name) for name, index in history.phases.items())
        starts, names = [index for index, _ in opened], [NO_PHASE, *(name for _, name in opened)]
        heal = history.phases.get("heal", NEVER)
        for op in operations:
            count = history.weigh(op)
            self._phases[names[bisect_right(starts, op.index)]][op.type] += count
            self.nodes[op.node or "any"][op.type] += count
            if op.type == "ok" and op.end < heal:
                self.served[op.f].append(op)
            if op.index > heal:
                self._after_heal[kind_of(op)][op.type] += count
            elif self._is_under_fault(op):
                self._under_faults[op.f][op.type] += count
            if op.invoke.meta.get("final"):
                self.final[op.key].append(op)

    def _is_under_fault(self, op: Operation) -> bool:
        """A success counts only if it came before the fault had ended."""
        begun = bisect_left(self.windows, (op.index,))
        return begun > 0 and (op.end if op.type == "ok" else op.index) < self.windows[begun - 1][1]

    @property
    def ok(self) -> int:
        return sum(each["ok"] for each in self._phases.values())

    @cached_property
    def _unread(self) -> list[list[Operation]]:
        return [tries for tries in self.final.values() if all(op.type != "ok" for op in tries)]

    @cached_property
    def _unreadable(self) -> list[list[Operation]]:
        """Leaves out the keys whose last read was still running at the end, because it might have succeeded."""
        return [tries for tries in self._unread if tries[-1].complete is not None]

    def find_unavailable(self, why: str) -> list[Anomaly]:
        if self._first_success is None:  # the cluster has never worked, so failed reads prove nothing
            return []
        return [_unavailable(tries[0].key, tries, self._first_success, why) for tries in self._unreadable]

    def explain_untested(self) -> str:
        """Says why the run proves nothing at all, or returns ""."""
        if self._first_success is None:
            return "no operation succeeded, so nothing was tested"
        if not self.final:
            return "no key was read after the heal"
        return "" if self._unread == self._unreadable else "the history ends during the final reads"

    def summarize(self, absent: Mapping[str, str]) -> dict[str, Any]:
        return {
            "ok": self.ok,
            "sent": self._phases["safety"].total(),
            "phases": self.by_phase,
            "nodes": _shares(dict(sorted(self.nodes.items()))),
            "final_keys": len(self.final),
            **({"absent": absent} if absent else {}),
            "under_faults": self.during,
            "after_heal": self.after,
            **cap_list("unavailable", [str(tries[0].key) for tries in self._unreadable]),
        }


def _list_late(absent: Mapping[str, str], silent: Mapping[str, str]) -> dict[str, str]:
    """Returns the nodes that did not serve clients again, with the reasons. The checker `crashes` judges those that exited."""
    running = {node: reason for node, reason in absent.items() if reason != EXITED}
    return running | {node: error for node, error in silent.items() if error}


def _prove_readable(load: _Load, late: Mapping[str, str], why: str) -> Proof:
    if untested := load.explain_untested():
        return mark_unmet(Availability.name, untested)
    if late:
        nodes, reason = ", ".join(late), next(iter(late.values()))
        return mark_unmet(
            Availability.name, f"{nodes} did not serve clients again after the last fault ({reason}){why}"
        )
    reads = Scope.of((op for tries in load.final.values() for op in tries if op.type == "ok"), "reads")
    return mark_met(
        Availability.name,
        f"every key was read after the heal ({plural.count(len(load.final), 'key')})",
        reads,
    )


def _prove_load(history: History, load: _Load, scope: Scope) -> Proof:
    if untested := load.explain_untested():
        return mark_unmet("load", untested)
    succeeded = f"{plural.count(load.ok, 'operation')} succeeded"
    if load.windows:
        succeeded += f", {_count_under_faults(history, load):,} of them while a fault was active"
    return _explain_little_load(history, load) or mark_met("load", succeeded, scope)


def _count_under_faults(history: History, load: _Load) -> int:
    """Counts the operations that began and succeeded while some fault was certainly active."""
    spans = merge_ranges(each.certain for each in timeline_of(history).injected if each.certain)
    begins, ends = [begin for begin, _ in spans], [-NEVER, *(end for _, end in spans)]
    served = (op for own in load.served.values() for op in own)
    return sum(history.weigh(op) for op in served if op.end_ns <= ends[bisect_right(begins, op.invoke.time)])


def _explain_little_load(history: History, load: _Load) -> Proof | None:
    """Says why the run has tested too little, or returns None."""
    is_in_rounds = _is_proved_by_rounds(history, load.windows)
    by_chance = _explain_late_injection(history) or _too_little(
        load.by_phase, {} if is_in_rounds else load.during, faults=bool(load.windows) and not is_in_rounds
    )
    late = "after the heal" if history.header.families or load.windows else "at the end"
    suspicious = (
        next((f"{_of(seen, f)} succeeded {late}" for f, seen in load.after.items() if not seen["ok"]), "")
        or (_never_works(history) if is_in_rounds else "")
        or _stopped_working(history)
        or _unread(history, load.served)
        or _unchosen(history)
    )
    if (early := _ended_early(history)) or suspicious:
        return mark_unmet("load", (early or by_chance or suspicious) + recovery.advise_restart(history))
    by_chance = by_chance or sentinels.explain_missing_sentinel(history)
    return mark_untested("load", by_chance) if by_chance else None


def lacks_more_than_successes(history: History) -> bool:
    """Whether the run ended early, or a kind of operation stopped working.

    The obligation `load` is then unmet for a reason that another run without faults cannot make up for.
    """
    return bool(_ended_early(history) or _stopped_working(history))


def _list_unjudged(history: History, absent: Iterable[str], silent: Iterable[str]) -> list[str]:
    standbys = list_standbys(history)  # the checker `formation` names these
    large = "larger" if read_value_limit(history) else "large"
    return [
        *(f"the data of {node}, which did not serve clients again after the last fault" for node in absent),
        *(
            f"the data of {node}, which answered clients before, but none of the final reads"
            for node in silent
            if node not in standbys
        ),
        *_name_refusing_nodes(history, standbys),
        *(f"keys that retire, because {op.value}" for op in history.select_observations(SAME_KEYS)),
        *(f"{large} values, because {op.value}" for op in history.select_observations(SHORT_VALUES)),
    ]


def _name_refusing_nodes(history: History, standbys: tuple[str, ...]) -> list[str]:
    """Names the nodes through which one kind of operation never succeeded, such as `put` through read-only replicas."""
    if history.header.simulated:
        return []
    asked = Counter[tuple[str, str]]()
    for op in history.client:
        if op.parent is None and op.node and not is_auditor(op.process):
            asked[op.f, op.node] += history.weigh(op)
    served = {(op.f, op.node) for op in history.client if op.type == "ok"}
    nodes: dict[str, list[str]] = {}
    for (f, node), count in sorted(asked.items()):
        if count >= ASKED_MIN and (f, node) not in served and not (node in standbys and f in PLAIN_READS):
            nodes.setdefault(f, []).append(str(node))
    return [f"{f} through {', '.join(each)}, because it never succeeded there" for f, each in nodes.items()]


def _is_proved_by_rounds(history: History, windows: list[tuple[int, int]]) -> bool:
    """Whether the seed planned the run in rounds, and clients sent at least one request while a fault was active.

    A fault may make every operation fail. In such a run, the successes before and after the faults prove the load.
    """
    config = history.header.config
    if config.get("rounds") != 0 or config.get("faults") or not timeline_of(history).settles:
        return False
    during = (event for begin, end in windows for event in history.between(begin, min(end, len(history) - 1)))
    return any(isinstance(event.process, int) and event.type == "invoke" for event in during)


def _never_works(history: History) -> str:
    """Names a kind of operation that hardly succeeded in all rounds together."""
    kinds = defaultdict[str, Counter[str]](Counter)
    for op in history.client:
        if op.parent is None and isinstance(op.process, int):
            kinds[op.f][op.type] += history.weigh(op)
    asked = sum(each.total() for each in kinds.values())
    for f, seen in _shares(kinds).items():
        if _is_often(seen, asked) and _is_hardly_served(seen):
            return f"{_of(seen, f)} succeeded, so too little was tested: see their errors in the report"
    return ""


def _is_often(seen: dict[str, Any], asked: int) -> bool:
    return _total(seen) >= min(ASKED_MIN, asked * KIND_SHARE_MIN)


def _is_hardly_served(seen: dict[str, Any]) -> bool:
    return seen["ok"] < min(OK_MIN, _total(seen) * OK_SHARE_MIN)


def _ended_early(history: History) -> str:
    """Says why the run had fewer rounds than planned."""
    ended = (e for e in history.harness_events if e.process == NEMESIS and e.f == ENDED_EARLY)
    return next((f"the run ended early: {each.error}" for each in ended), "")


def _explain_late_injection(history: History) -> str:
    """Returns an explanation if every fault took effect after the clients had stopped, or else "".

    The cause is then a slow test machine, and not the database.
    """
    faults = [op for op in timeline_of(history).faults if op.type == "ok"]
    reasons = [explain_lateness(history, op) for op in faults]
    if not (reasons and all(reasons)):
        return ""
    _, injected_ns = find_injection(history, faults[0]) or (0, faults[0].invoke.time)
    seconds = (injected_ns - faults[0].invoke.time) / 1e9
    return f"nothing was tested, because the first fault took {seconds:.1f} s to inject, and {reasons[0]}"


def _stopped_working(history: History) -> str:
    """Names a kind of operation that stopped succeeding during a run in windows, as writes do in a full database.

    Success rates cannot show this, because a long run has many earlier successes, and failing clients slow down.
    """
    heal = history.phases.get("heal")
    if heal is None or not history.header.windows:
        return ""
    # A fault that lasts until the end explains the time since it began.
    end_ns = history.event(heal).time
    standing = (each.possible for each in timeline_of(history).injected if each.possible.end_ns >= end_ns)
    end_ns = min([end_ns, *(each.begin_ns for each in standing)])
    served_ns, refused_ns, counts = dict[str, int](), dict[str, int](), Counter[str]()
    for op in history.client:
        if op.parent is None and isinstance(op.process, int):
            times, kind = served_ns if op.type == "ok" else refused_ns, kind_of(op)
            times[kind] = max(times.get(kind, 0), op.end_ns)
            if op.type == "ok":
                counts[kind] += history.weigh(op)
    for kind, since_ns in served_ns.items():
        usual_ns = since_ns / max(1, counts[kind])
        if min(end_ns, refused_ns.get(kind, 0)) - since_ns >= max(STOPPED_NS, IDLE_GAP * usual_ns):
            return (
                f"no {kind} succeeded after {since_ns / 1e9:,.0f} s, so the rest of the run tested too little: "
                "see the errors of these operations in the report"
            )
    return ""


def _silent(final: Mapping[Any, list[Operation]]) -> dict[str, str]:
    """Returns the nodes that answered none of the final reads, although every key was read through them.

    Maps each node to its last error. The error is "" if the node refused the read in a way that its client expects, as
    a standby does.
    """
    reads = [op for tries in final.values() for op in tries]
    last = {op.node: op.complete for op in reads if op.node and str(op.process).startswith(f"{READER}-")}
    answered = {op.node for op in reads if op.type == "ok"}
    return {
        node: (done.error or "no answer") if done and done.type == "info" else ""
        for node, done in sorted(last.items())
        if node not in answered
    }


def _unread(history: History, served: Mapping[str, list[Operation]]) -> str:
    """Returns an explanation if clients only overwrote their keys, or else "". The final reads then check only the last writes."""
    guarantees = history.header.guarantees
    is_overwritten = guarantees.get("linearizability") and not guarantees.get("lost_writes")
    if history.header.simulated or not is_overwritten or [f for f in served if served[f]] != ["put"]:
        return ""
    return (
        "clients only wrote, so each write could hide the loss of the one before: let `load` choose reads too"
    )


def _unchosen(history: History) -> str:
    """Names the operations that clients have never sent, although the guarantee depends on them."""
    needed = guarantee_of(history, Availability.name, LoadGuarantee).operations
    heal = history.phases.get("heal", NEVER)
    asked = {op.f for op in history.client if op.index < heal} if needed else ()
    missing = ", ".join(f for f in needed if f not in asked)
    if missing == "delete":
        return "no delete was sent, because clients found no value to delete: make the run longer, or use fewer keys"
    return (
        missing
        and f"`load` never chose {missing}, so this part of the guarantee was not tested: let it choose them too"
    )


def _shares(counts: dict[str, Counter[str]]) -> Shares:
    return {
        name: {**{kind: seen[kind] for kind in KINDS}, "ok_share": round(seen["ok"] / seen.total(), 4)}
        for name, seen in counts.items()
        if seen.total()
    }


_LITTLE = "so too little was tested: give the database more time between faults, for example with --nemesis-interval"


def _too_little(phases: Shares, under_faults: Shares, *, faults: bool) -> str:
    """Says why the run tested too little, or returns an empty string.

    `under_faults` has an entry for each kind of operation. It describes the operations
    that began during a fault, except those that succeeded only after the fault had ended. Its field `idle_share` is the
    result of `_idle_share`.
    """
    if (during := phases.get("safety")) and during["ok_share"] < OK_SHARE_MIN:
        return f"{_of(during)} succeeded while there were faults, {_LITTLE}"
    asked = sum(map(_total, under_faults.values()))
    if faults and not asked:
        return "no operation both began and succeeded while a fault was active, so nothing was tested"
    for f, seen in under_faults.items():
        often = _is_often(seen, asked)
        if often and _is_hardly_served(seen):
            return f"{_of(seen, f)} both began and succeeded while a fault was active, {_LITTLE}"
        if often and seen["idle_share"] > IDLE_SHARE_MAX:
            idle = f"{seen['idle_share']:.0%} of the time with active faults"
            return f"hardly any {f} operation succeeded during {idle}, {_LITTLE}"
    return ""


def _idle_share(history: History, windows: list[tuple[int, int]], served: list[Operation]) -> float:
    """Returns how much of the time with active faults was idle (see IDLE_GAP), as a share from 0 to 1.

    `served` has all successes. Returns 0 if too few operations succeeded while no fault was
    active, because there is then nothing to compare with.
    """
    if not served:
        return 0.0
    served = sorted(served, key=attrgetter("end_ns"))
    times, counts = [op.end_ns for op in served], [0, *accumulate(map(history.weigh, served))]
    spans = [
        (history.event(begin).time, history.event(min(end, len(history) - 1)).time) for begin, end in windows
    ]
    inside = [(bisect_left(times, begin), bisect_left(times, end)) for begin, end in spans]
    faulty_ns = sum(end - begin for begin, end in spans)
    calm = counts[-1] - sum(counts[last] - counts[first] for first, last in inside)
    if calm < ASKED_MIN or not faulty_ns:
        return 0.0
    calm_ns = max(times[-1], spans[-1][1]) - min(times[0], spans[0][0]) - faulty_ns
    gap_ns = max(IDLE_NS_MIN, IDLE_GAP * calm_ns / calm)
    kind = "" if served[0].f == "txn" else served[0].f
    gaps = (
        later - earlier
        for (begin, end), (first, last) in zip(spans, inside, strict=True)
        for at, (earlier, later) in enumerate(pairwise((begin, *times[first:last], end)), first - 1)
        if later - earlier >= gap_ns and (at < 0 or history.may_precede_gap(served[at], kind))
    )
    return sum(gaps) / faulty_ns


def _total(seen: dict[str, Any]) -> int:
    return sum(seen[kind] for kind in KINDS)


def _of(seen: dict[str, Any], f: str = "") -> str:
    """
    >>> _of({"ok": 6, "fail": 1_026, "info": 0}), _of({"ok": 0, "fail": 3, "info": 1}, "put")
    ('only 6 of 1,032 operations', 'none of 4 put operations')
    """
    few = f"only {seen['ok']:,}" if seen["ok"] else "none"
    return " ".join(filter(None, (few, "of", f"{_total(seen):,}", f, "operations")))


TESTED_AFTERWARDS = Harm.DOWN | LOSES_DATA | Harm.REFUSING | Harm.UNDECLARED
"""These harms may make every operation fail while they last. So the operations after the heal also count as their test."""


def fault_windows(history: History) -> list[tuple[int, int]]:
    """Returns the ranges of events in which operations have tested some fault. The ranges do not overlap."""
    timeline, spans = timeline_of(history), list[tuple[int, int]]()
    end = history.phases.get("heal", len(history))
    for fault in (op for op in timeline.faults if op.type == "ok"):
        begun, settle = find_injection(history, fault), timeline.find_settle(fault)
        assert begun is not None, fault
        for each in (each for each in timeline.episodes_of(fault) if each.certain):
            ends = [settle] if each.harm & TESTED_AFTERWARDS else [settle, *each.endings[:1]]
            # A fault that replaces this one leaves no gap.
            spans.append(
                (begun[0] - 1, min([end, *(op.end if is_fault(op) else op.index for op in ends if op)]))
            )
    return merge_ranges(span for span in spans if span[0] < span[1])


def _explain_failed_start(history: History, absent: Iterable[str]) -> str:
    """Names a node that was absent at the end, its upgrade, and what its log said when it failed to start.

    Returns a clause that begins with a semicolon, or "" if no start has failed.
    """
    restarts = [op for op in timeline_of(history).steps if op.f == "restart"]
    for node in absent:
        upgrade, log = "", ""
        for op in restarts:
            if (said := seen_after(op).get(node)) is None:
                continue
            if description(op).get("upgraded"):
                version = description(op).get("version")
                upgrade = (
                    f" after its upgrade{f' to {version}' if version else ''} at {op.invoke.time / 1e9:.1f} s"
                )
            if str(said).startswith("answers"):
                upgrade, log = "", ""
            elif found := re.search(r"its log .*?(?=, version \S*$|$)", str(said)):
                log = f", and {found[0]}"
        if upgrade or log:
            return f"; {node} did not start{upgrade}{log}"
    return ""


def _unavailable(key: Any, tries: list[Operation], worked: Operation, why: str) -> Anomaly:
    which = f"the last of {len(tries)} attempts" if len(tries) > 1 else "the only attempt"
    steps: list[Step] = [
        (tries[-1], f"{which} after the heal; none succeeded"),
        (worked, "succeeded, so the cluster was working"),
    ]
    error = next((op.complete.error for op in reversed(tries) if op.complete and op.complete.error), None)
    said = f" ({error})" if error else ""
    attempts = f"all {len(tries)} attempts" if len(tries) > 1 else "the only attempt"
    message = f"Unavailable key: {key} could not be read after the heal; {attempts} failed{said}{why}"
    context: list[Step] = [(op, "the first attempt") for op in tries[:-1][:1]]
    return anomaly(
        "unavailable-after-heal", key, message, steps, context=context, obligation=Availability.name
    )
