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
from typing import Any, cast

from sunder.checkers.guarantees import LoadGuarantee, guarantee_of
from sunder.checkers.health import errors, failover, recovery
from sunder.checkers.health.faults import evidence, explain_lateness, family_of, find_injection, seen_after
from sunder.checkers.health.formation import list_standbys
from sunder.checkers.health.outages import kind_of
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
from sunder.history.cluster_state import EXITED
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import ENDED_EARLY, NEMESIS, READER, SAME_KEYS, SETTLE, Header, is_auditor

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

AFTER_FAULT = 40
READ_SHARE_MIN = 0.1
"""Clients read rarely if less than this share of the AFTER_FAULT successful operations after each fault are reads."""

STOPPED_NS = 60_000_000_000
"""In a long run, a kind of operation has stopped working if it did not succeed for this time at the end."""

KINDS = ("ok", "fail", "info")

Shares = dict[str, dict[str, Any]]
"""Maps each group of operations, such as a phase, to the number of operations with each outcome, and to the share that
succeeded."""


class Availability(Checker):
    name = "availability"
    claim = "what worked before the faults works again after them"
    subject = "run"
    guarantee = bool | LoadGuarantee
    kinds = {
        "availability": claim,
        "load": "enough operations succeed, during the faults and after them",
        errors.OBLIGATION: "every failed operation is judged, or explained by a fault",
    }
    finds = "outage"
    needs_recovery = True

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
        proofs = [_prove_load(history, load, scope), _prove_readable(load, late, why)]
        anomalies, figures = load.find_unavailable(why), load.summarize(absent)
        not_judged = [
            *_list_unjudged(history, absent, [node for node in silent if node not in late]),
            *failover.list_untested_states(history),
        ]
        if history.header.keeps_books:
            ledger = errors.Ledger(history)
            proofs.append(ledger.prove(scope))
            figures |= {"failed": ledger.sum_accounts(), "errors": ledger.list_frequent()}
            anomalies = (
                anomalies
                or recovery.find_lasting_failures(history)
                or [*failover.find_missed_failovers(history)]
            )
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
    return mark_met(Availability.name, f"all {len(load.final):,} keys were read after the heal", reads)


def _prove_load(history: History, load: _Load, scope: Scope) -> Proof:
    if untested := load.explain_untested():
        return mark_unmet("load", untested)
    succeeded = f"{load.ok:,} operations succeeded"
    if load.windows:
        succeeded += (
            f", {sum(each['ok'] for each in load.during.values()):,} of them while a fault was active"
        )
    return _explain_little_load(history, load) or mark_met("load", succeeded, scope)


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
        or _read_too_late(history)
    )
    if (early := _ended_early(history)) or suspicious:
        return mark_unmet("load", early or by_chance or suspicious)
    by_chance = by_chance or _overwrote_losses(history)
    return mark_untested("load", by_chance) if by_chance else None


def lacks_more_than_successes(history: History) -> bool:
    """Whether faults have left `load` open for a reason that a run without them cannot make up for."""
    return bool(_ended_early(history) or _stopped_working(history) or _read_too_late(history))


def _list_unjudged(history: History, absent: Iterable[str], silent: Iterable[str]) -> list[str]:
    standbys = list_standbys(history)  # the checker `formation` names these
    return [
        *(f"the data of {node}, which did not serve clients again after the last fault" for node in absent),
        *(
            f"the data of {node}, which answered clients before, but none of the final reads"
            for node in silent
            if node not in standbys
        ),
        *_name_refusing_nodes(history, standbys),
        *(f"keys that retire, because {op.value}" for op in history.select_observations(SAME_KEYS)),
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
        if (
            count >= ASKED_MIN
            and (f, node) not in served
            and not (node in standbys and f in errors.PLAIN_READS)
        ):
            nodes.setdefault(f, []).append(str(node))
    return [f"{f} through {', '.join(each)}, because it never succeeded there" for f, each in nodes.items()]


def _is_proved_by_rounds(history: History, windows: list[tuple[int, int]]) -> bool:
    """Whether clients were served before each round, and have tried during the faults.

    Faults may leave no chance to any operation. Those before and after the faults then prove the load.
    """
    config = history.header.config
    if config.get("rounds") != 0 or config.get("faults") or all(op.f != SETTLE for op in history.nemesis):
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
    """Says that every fault came after the clients had stopped. The machine is then to blame, and not the database."""
    faults = [op for op in history.nemesis if op.type == "ok" and not op.invoke.meta.get("heal")]
    reasons = [explain_lateness(history, op) for op in faults]
    if not (reasons and all(reasons)):
        return ""
    _, injected_ns = find_injection(history, faults[0]) or (0, faults[0].invoke.time)
    seconds = (injected_ns - faults[0].invoke.time) / 1e9
    return f"nothing was tested, because the first fault took {seconds:.1f} s to inject, and {reasons[0]}"


def _stopped_working(history: History) -> str:
    """Names a kind of operation that stopped succeeding during a run in windows, as writes do in a full database.

    Shares cannot show this, because a long run has many earlier successes, and failing clients slow down.
    """
    heal = history.phases.get("heal")
    if heal is None or not history.header.windows:
        return ""
    # A fault that lasts until the end explains the time since it began.
    last = [op for op in history.nemesis if op.index < heal and op.type == "ok"][-1:]
    end_ns = next((op.invoke.time for op in last if not op.invoke.meta.get("heal")), history.event(heal).time)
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

    Each has its last error, or "" if it refused the read in the way that its client expects, as a standby does.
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
    """Says that clients only overwrote their keys. The final reads then show nothing but the last writes."""
    guarantees = history.header.guarantees
    is_overwritten = guarantees.get("linearizability") and not guarantees.get("lost_writes")
    if history.header.simulated or not is_overwritten or [f for f in served if served[f]] != ["put"]:
        return ""
    return (
        "clients only wrote, so each write could hide the loss of the one before: let `load` choose reads too"
    )


def _unchosen(history: History) -> str:
    """Names the operations that the client's own `load` has never chosen, although the guarantee depends on them."""
    needed = guarantee_of(history, Availability.name, LoadGuarantee).operations
    heal = history.phases.get("heal", NEVER)
    asked = {op.f for op in history.client if op.index < heal} if needed else ()
    missing = ", ".join(f for f in needed if f not in asked)
    return (
        missing
        and f"`load` never chose {missing}, so this part of the guarantee was not tested: let it choose them too"
    )


def _read_too_late(history: History) -> str:
    """Says that the client's own `load` reads so rarely that it hides what the faults of one family have lost."""
    if "put" not in guarantee_of(history, Availability.name, LoadGuarantee).operations:
        return ""
    for family, soon in _find_overwritten(history, history.nemesis).items():
        if len(soon) >= ASKED_MIN and soon.count("get") + soon.count("cas") < len(soon) * READ_SHARE_MIN:
            return f"{_OVERWRITTEN.format(family)}: let `load` choose more reads"
    return ""


def _overwrote_losses(history: History) -> str:
    """Says that faults have destroyed what was not on disk, but that by chance no client has looked at the result."""
    losses = [] if history.is_excerpt else [op for op in history.nemesis if _tests_durability(history, op)]
    families = _find_overwritten(history, losses)
    return next((f"{_OVERWRITTEN.format(family)}: use more --keys or more faults" for family in families), "")


_OVERWRITTEN = "around the faults of the family {}, clients overwrote or deleted the keys before they read them, which hides lost writes"


def _tests_durability(history: History, fault: Operation) -> bool:
    """Whether a fault has dropped unsynced data, or has ended all nodes that clients use."""
    if fault.f == "power-loss" and evidence(fault).get("fired"):
        return True
    if history.header.simulated and history.header.has_quorums:
        return False  # checkers inspect the replicas of this store, so they do not depend on reads
    serving = set(history.header.serving)
    ends_nodes = fault.f in ("kill", "stop", "power-loss", "new-address")
    return ends_nodes and bool(serving) and serving <= seen_after(fault).keys()


def _find_overwritten(history: History, faults: Iterable[Operation]) -> dict[str, list[str]]:
    """Returns the families in which no fault was followed by a read of what a register held before that fault.

    Each has the kinds of the operations that succeeded soon after its faults (see AFTER_FAULT).
    """
    injected = [op for op in faults if op.type == "ok" and not op.invoke.meta.get("heal")]
    done = _list_register_operations(history) if injected else []
    first_write = next((op.index for op in done if _is_unconditional_write(history, op)), NEVER)
    heal, ends = history.phases.get("heal", NEVER), defaultdict[str, list[int]](list)
    for fault in injected:
        if fault.index > first_write:
            ends[family_of(fault)].append(fault.end)

    def list_next(end: int) -> list[Operation]:
        at = bisect_left(done, end, key=attrgetter("end"))
        return done[at : at + AFTER_FAULT]

    return {
        family: [op.f for end in own for op in list_next(end) if op.index < heal]
        for family, own in ends.items()
        if not any(_reads_back(history, done, end) for end in own)
    }


def _is_unconditional_write(history: History, op: Operation) -> bool:
    """A `put` inside a larger operation, such as an `add`, is a compare-and-set, unless the database keeps siblings."""
    return op.f == "put" and (op.parent is None or bool(history.header.guarantees.get("siblings")))


def _list_register_operations(history: History) -> list[Operation]:
    """Returns those that succeeded, or none if the workload has no registers.

    They are in the order of their answers, because a driver may retry a read until others have overwritten its key.
    """
    done = [op for op in history.client if op.type == "ok" and op.f in ("get", "cas", "put", "delete")]
    return sorted(done, key=attrgetter("end")) if any(op.f == "get" for op in done) else []


def _reads_back(history: History, done: list[Operation], since: int) -> bool:
    """Whether the first success on some key after the event `since` shows what that key held before.

    The value must not come from a later write. Such a write may have timed out, or have been answered after the read.
    An empty register shows nothing if a delete can explain it, even an earlier one: a lost key looks the same.
    """
    written = {op.key: op.index for op in done if op.end < since and op.f in ("put", "cas")}
    # A read that began earlier may have got its value before the fault, however late its answer came.
    later = [op for op in done if (op.index if op.f in ("get", "cas") else op.end) > since]
    # An operation that has read before the fault writes back whatever the fault has lost.
    restored = {op.key for op in later if op.f == "put" and op.parent is not None and op.parent < since}
    first = {op.key: op for op in reversed(later) if op.key in written and op.key not in restored}
    hiding = defaultdict[Any, list[Any]](list)
    for write in history.select("put", "delete", where=lambda op: op.possible and op.key in first):
        if write.index > first[write.key].end:
            continue
        if write.f == "put" and (write.complete is None or write.complete.index > since):
            hiding[write.key].append(write.invoke.value)
        elif write.f == "delete" and write.end > written[write.key]:
            hiding[write.key].append(None)
    return any(value not in hiding[key] for key, op in first.items() for value in _list_seen(op))


def _list_seen(op: Operation) -> list[Any]:
    """Returns the values that an operation has found in its register. An empty register has the value None."""
    value = op.value if op.f == "get" else op.invoke.value
    values = [*value] if type(value) in (list, tuple) else [value]
    return {"get": values or [None], "cas": values[:1]}.get(op.f, [])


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
    if not (windows and served):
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


LASTING = frozenset(
    {"partition", "pause", "clock", "network", "disk-full", "slow-disk", "membership", "client"}
)
"""The types of faults that end when they are healed. All other faults, such as lost data, count as active until
their round ends.
"""


def fault_windows(history: History) -> list[tuple[int, int]]:
    """Returns the ranges of events during which at least one fault was active. The ranges do not overlap."""
    end = history.phases.get("heal", len(history))
    since: dict[str, int] = {}
    spans: list[tuple[int, int]] = []
    for op in history.nemesis:
        family = str(op.invoke.meta.get("family"))
        begun = find_injection(history, op)
        if op.index >= end or begun is None or op.type != "ok":
            continue
        if op.f == SETTLE:
            spans += [(begin, op.index) for begin in since.values()]
            since.clear()
        elif not op.invoke.meta.get("heal"):
            since.setdefault(family, begun[0] - 1)
        elif family in LASTING and family in since:
            spans.append((since.pop(family), op.index))
    spans += [(begin, end) for begin in since.values()]
    windows: list[tuple[int, int]] = []
    for begin, stop in sorted(spans):
        if windows and begin <= windows[-1][1]:
            windows[-1] = windows[-1][0], max(windows[-1][1], stop)
        else:
            windows.append((begin, stop))
    return windows


def _explain_failed_start(history: History, absent: Iterable[str]) -> str:
    """Names a node that was absent at the end, its upgrade, and what its log said when it failed to start.

    Returns a clause that begins with a semicolon, or "" if no start has failed.
    """
    restarts = [op for op in history.harness_operations if op.f == "restart" and op.complete is not None]
    for node in absent:
        upgrade, log = "", ""
        for op in restarts:
            after = _field(op.complete and op.complete.value, "after")
            if (said := _field(after, node)) is None:
                continue
            if _field(op.invoke.value, "upgraded"):
                version = _field(op.invoke.value, "version")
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


def _field(value: Any, name: str) -> Any:
    return cast("Mapping[str, Any]", value).get(name) if isinstance(value, Mapping) else None


def _unavailable(key: Any, tries: list[Operation], worked: Operation, why: str) -> Anomaly:
    steps: list[Step] = [
        (tries[-1], f"the last of {len(tries)} attempts after the heal; none succeeded"),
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
