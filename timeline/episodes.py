"""The timeline of a run: which harm each fault, exit and maintenance operation did to each node or client, and when.

This is the only place that pairs the faults of a history with their heals. A fault ends on each of its nodes separately.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from sunder.history.cluster_state import STARTING
from sunder.history.generator import SECOND
from sunder.history.history import NEVER, History, Operation, Undecidable, get_guarantee_options
from sunder.history.op import BACKUP, FIRST_START, MAINTENANCE, NEMESIS, SETTLE
from sunder.history.values import as_list, as_mapping
from sunder.nemeses.custom import Custom, EndCustom
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import (
    FAULTS,
    INSTANT,
    REPLACED,
    STARTS,
    Disruption,
    Heal,
    Pause,
    ResetClocks,
    Restart,
    RestoreLinks,
    ResumeClients,
    SettleRing,
    list_similar_families,
)
from sunder.nemeses.harm import HARM, Harm, read_harm
from sunder.timeline import maintenance
from sunder.timeline.heals import judge_heal
from sunder.timeline.observations import list_exits, list_majority_writes, select_records
from sunder.timeline.steps import (
    Snapshot,
    Subject,
    description,
    evidence,
    family_of,
    find_injection,
    list_snapshots,
    list_subjects,
    name_of,
    seen_after,
    seen_before,
)

EXIT = "exit"
"""The family of an episode in which a node exited by itself. The checker `crashes` judges the exit."""


class Span(NamedTuple):
    """A time interval of the run. Both ends are inclusive."""

    begin_ns: int
    end_ns: int

    def overlaps(self, other: Span) -> bool:
        return self.begin_ns <= other.end_ns and other.begin_ns <= self.end_ns


@dataclass(frozen=True, kw_only=True, eq=False)
class Episode:
    """The period in which one fault or other cause affects one node or client.

    A fault on network links has one episode for each node at the end of such a link.
    """

    cause: Operation
    """The fault, or the observation that shows another cause."""
    family: str
    subject: Subject
    harm: Harm
    possible: Span
    """From the request to inject the fault until the proof that it was healed. Only this span can excuse an incident."""
    certain: Span | None = None
    """From the proof that the fault took effect until its heal began. Only this span counts as time under the fault."""
    heal: type[Heal] | None = None
    """The kind of heal that it needs. None if it ends by itself."""
    endings: tuple[Operation, ...] = ()
    """The steps that tried to end the episode, up to the first that succeeded.

    Each is a heal, or a fault that replaced this one.
    """
    ended_by: Operation | None = None
    """The last step in `endings`, if it succeeded."""
    remains: str = ""
    """Describes the part of the fault that was still in place after the last heal. Empty if a heal succeeded."""
    heal_began_ns: int = NEVER
    similar_families: frozenset[str] = field(default_factory=frozenset[str])
    """An exit that the user expects under one of these fault families is also expected in this episode.

    Includes `family`.
    """

    def __str__(self) -> str:
        name = name_of(self.cause) if self.cause.process == NEMESIS else self.family
        return f"{name} at {self.possible.begin_ns / 1e9:.1f} s"


class _Ending(NamedTuple):
    """How a fault has ended on one node. `Episode` explains the first three fields."""

    tried: tuple[Operation, ...] = ()
    ended_by: Operation | None = None
    remains: str = ""
    end_ns: int = NEVER


def timeline_of(history: History) -> FaultTimeline:
    """Returns the timeline of a history. It is built only once."""
    return history.once(FaultTimeline)


def is_fault(step: Operation) -> bool:
    """Whether a step of the nemesis is meant to break something. Other tools have names that sunder does not know."""
    return not step.invoke.meta.get("heal") and issubclass(FAULTS.get(step.f, Custom), Disruption)


class FaultTimeline:
    """The episodes of a history, and queries for the events that end an excuse, such as a restart.

    Use `timeline_of` to get it.
    """

    def __init__(self, history: History) -> None:
        self.history = history
        self.steps = [op for op in history.nemesis if op.possible]
        """The nemesis operations that took effect or may have taken effect, in the order of their invocations."""
        self.settles = [op for op in self.steps if op.f == SETTLE]
        self.faults = [*filter(is_fault, self.steps)]
        self.causes = [*(op for op in history.first_crashes if op.possible), *self.faults]
        """The crashes injected while the nodes first started, followed by `faults`.

        Use this list to explain a failure. Use `faults` to prove that the run tested something.
        """
        self._subjects = {op.index: list_subjects(op) for op in (*self.causes, *self.steps)}
        """Maps the index of each step to the nodes or clients that it targets. None stands for all nodes."""
        self._episodes = {op.index: [*self._follow(op)] for op in self.causes}
        self.injected = [each for own in self._episodes.values() for each in own]
        """The episodes of all causes, in order."""

    @cached_property
    def episodes(self) -> list[Episode]:
        """The episodes of faults, exits, maintenance, and the pauses that test the members."""
        return [*self.injected, *self._list_exits(), *self._list_maintenance(), *self._list_last_pauses()]

    def episodes_of(self, fault: Operation) -> list[Episode]:
        """Returns one episode for each node or client of a fault. Heals and refused faults have none."""
        return self._episodes.get(fault.index, [])

    def harm_of(self, fault: Operation) -> Harm:
        return next((each.harm for each in self.episodes_of(fault)), Harm(0))

    def select(self, harm: Harm) -> list[Episode]:
        """Returns the episodes of the faults that have at least one of the flags in `harm`."""
        return [each for each in self.injected if each.harm & harm]

    def find_heal(self, fault: Operation) -> Operation | None:
        """Returns the last step that ended the fault on one of its nodes, or tried to.

        None if some node got no such step.
        """
        own = self.episodes_of(fault)
        if not all(each.endings for each in own):
            return None
        return max((each.endings[-1] for each in own), key=lambda op: op.index, default=None)

    def list_later(self, step: Operation) -> Iterator[Operation]:
        """Yields the steps that were requested after this one."""
        first = bisect_right(self.steps, step.index, key=lambda op: op.index)
        return map(self.steps.__getitem__, range(first, len(self.steps)))

    def find_settle(self, fault: Operation) -> Operation | None:
        """Returns the step that ends the round of a fault."""
        at = bisect_right(self.settles, fault.index, key=lambda op: op.end)
        return self.settles[at] if at < len(self.settles) else None

    def find_start(self, node: Subject, since_ns: int) -> Span:
        """Returns the span of sunder's first start of a process on the node since `since_ns`.

        Both ends are NEVER if there was none.
        """
        starts = self._starts.get(node, [])
        for start in starts[bisect_left(starts, since_ns, key=_completed_ns) :][:1]:
            if (place := (start.index, node)) not in self._start_spans:
                self._start_spans[place] = Span(start.invoke.time, self._find_healed_ns(start, node))
            return self._start_spans[place]
        return Span(NEVER, NEVER)

    @cached_property
    def _start_spans(self) -> dict[tuple[int, Subject], Span]:
        """The results of `find_start`, which some checkers call for each look at a replica."""
        return {}

    def find_wipe_ns(self, episode: Episode) -> int:
        """Returns when the node of an episode next got an empty disk."""
        own = (each.cause for each in self._wipes if each.subject == episode.subject)
        return next((wipe.end_ns for wipe in own if wipe.index > episode.cause.index), NEVER)

    def find_return_ns(self, node: Subject, since_ns: int) -> int:
        """Returns when a node was next seen to serve."""
        later = self._list_states(since_ns)
        return next(
            (op.end_ns for op, state in later if node not in (*state.processes, *state.silent)), NEVER
        )

    # Building the episodes

    def _follow(self, fault: Operation) -> Iterator[Episode]:
        """Yields the episodes of one fault."""
        harm, heal, settle = self._find_harm(fault), _choose_heal(fault), self.find_settle(fault)
        similar = list_similar_families(FAULTS.get(fault.f, Custom), family_of(fault), harm)
        is_under_load = _has_succeeded(fault) and family_of(fault) != FIRST_START
        effect = find_injection(self.history, fault) if is_under_load else None
        named = self._subjects[fault.index]
        for subject in (self.history.header.nodes or [""]) if named is None else named:
            endings, ended_by, remains, end_ns = self._find_ending(fault, heal, subject)
            began_ns = endings[0].invoke.time if endings else NEVER
            if settle:
                # A round settles only when all is healed, unless a heal is known to have failed.
                if _has_succeeded(settle) and (heal in STARTS or not endings):
                    end_ns = min(end_ns, settle.end_ns)
                began_ns = min(began_ns, max(settle.invoke.time, fault.end_ns))
            yield Episode(
                cause=fault,
                family=family_of(fault),
                subject=subject,
                harm=harm,
                possible=Span(fault.invoke.time, end_ns),
                certain=Span(effect[1], max(effect[1], min(began_ns, end_ns))) if effect else None,
                heal=heal,
                endings=endings,
                ended_by=ended_by,
                remains=remains,
                heal_began_ns=began_ns,
                similar_families=similar,
            )

    def _find_harm(self, fault: Operation) -> Harm:
        kind, about = FAULTS.get(fault.f, Custom), description(fault)
        if kind is Custom:
            return self._find_declared_harm(fault)
        is_missed = evidence(fault).get("verified") is False and not seen_after(fault).get("reached")
        if (
            issubclass(kind, AtFailpoint) and is_missed
        ):  # sunder has only traced the node, perhaps after a kill
            return Harm.DOWN if about.get("starting") else Harm.SLOW
        return kind.find_harm(about)

    def _find_declared_harm(self, fault: Operation) -> Harm:
        harm = read_harm(map(str, as_list(fault.invoke.meta.get(HARM)))) or Harm.UNDECLARED
        stopping = as_list(get_guarantee_options(self.history, "crashes").get("stopping_faults"))
        if Harm.DOWN in harm or family_of(fault) in stopping:
            harm |= Harm.SHUTDOWN
        return harm | Harm.RESTORED if family_of(fault) == BACKUP else harm

    def _find_ending(self, fault: Operation, heal: type[Heal] | None, subject: Subject) -> _Ending:
        if heal is None:
            return _Ending(end_ns=_find_own_end_ns(fault))
        tried, remains = list[Operation](), ""
        for step in self.list_later(fault):
            if self._replaces(step, heal, subject):
                return _Ending((*tried, step), step, "", self._find_healed_ns(step, subject))
            if self._repeats(step, fault, subject):
                fault = step  # a heal must bring back the state from before the latest injection
            elif self._heals(step, fault, heal, subject):
                tried.append(step)
                # A second `restore-links` measures nothing, because no impairment is left that it could compare with.
                if step.type == "ok" and not (remains and heal is RestoreLinks):
                    remains, seen_ns = judge_heal(self.history, fault, step, str(subject))
                    if not remains:
                        return _Ending(tuple(tried), step, "", seen_ns or self._find_healed_ns(step, subject))
        return _Ending(tuple(tried), None, remains)

    def _repeats(self, step: Operation, fault: Operation, subject: Subject) -> bool:
        is_alike = (step.f, family_of(step)) == (fault.f, family_of(fault))
        return is_alike and subject in (self._subjects[step.index] or ())

    def _heals(self, step: Operation, fault: Operation, heal: type[Heal], subject: Subject) -> bool:
        if FAULTS.get(step.f) is not heal:
            return heal is Restart and subject in _list_started(step)
        if heal is EndCustom and family_of(step) != family_of(fault):
            return False
        named = self._subjects[step.index]
        is_restore = family_of(fault) == BACKUP  # any node restores the whole cluster
        return named is None or subject in named or is_restore

    def _replaces(self, step: Operation, heal: type[Heal], subject: Subject) -> bool:
        """Whether a step is a fault that ends the earlier ones with this heal, as a new partition does."""
        if _choose_heal(step) is not heal:
            return False
        if heal is SettleRing:
            return _finds_ring_settled(step)
        if heal in (ResetClocks, ResumeClients):
            return subject in (self._subjects[step.index] or ())
        return heal in REPLACED

    def _find_healed_ns(self, heal: Operation, node: Subject) -> int:
        """Returns when a step had ended a fault. If it starts the node, that is when the start has succeeded or failed."""
        if seen_after(heal).get(str(node)) == STARTING:
            later = self._list_states(heal.end_ns)
            return next((op.end_ns for op, state in later if node not in state.silent), NEVER)
        if _finds_ring_settled(heal):
            return heal.invoke.time
        moment = find_injection(self.history, heal)
        if moment is None or FAULTS[heal.f] in (*STARTS, SettleRing, EndCustom):
            return _completed_ns(heal)
        return moment[1]

    def _list_states(self, since_ns: int) -> Iterator[Snapshot]:
        snapshots = self.history.once(list_snapshots)
        first = bisect_left(snapshots, since_ns, key=lambda each: each.op.invoke.time)
        return map(snapshots.__getitem__, range(first, len(snapshots)))

    @cached_property
    def _starts(self) -> dict[Subject, list[Operation]]:
        found: dict[Subject, list[Operation]] = {}
        for step in self.steps:
            for node in _list_started(step):
                found.setdefault(node, []).append(step)
        return found

    @cached_property
    def _wipes(self) -> list[Episode]:
        return [each for each in self.select(Harm.WIPED) if each.certain]

    def _list_exits(self) -> Iterator[Episode]:
        """Yields an episode for each exit that sunder did not cause.

        It ends when sunder restarts the node, or the node serves again.
        """
        for ended in (each for each in list_exits(self.history) if not each.cause):
            start = self.find_start(ended.node, ended.at_ns + 1)
            end_ns = min(start.end_ns, self.find_return_ns(ended.node, ended.at_ns))
            yield Episode(
                cause=select_records(self.history, "processes")[-1],
                family=EXIT,
                subject=ended.node,
                harm=Harm.EXITED,
                possible=Span(
                    ended.running_ns, end_ns if ended.node in self.history.header.nodes else ended.at_ns
                ),
            )

    def _list_maintenance(self) -> Iterator[Episode]:
        with suppress(Undecidable):  # the checker `faults` reports a malformed attempt
            for op, attempt in maintenance.list_attempts(self.history):
                span = Span(attempt.began_ns, op.end_ns)
                for node in self.history.header.nodes:
                    yield Episode(cause=op, family=MAINTENANCE, subject=node, harm=Harm.BUSY, possible=span)

    def _list_last_pauses(self) -> Iterator[Episode]:
        with suppress(Undecidable):  # the checker `availability` reports a malformed one
            for op, write in list_majority_writes(self.history):
                span = Span(op.invoke.time - round(write.seconds * SECOND), op.end_ns)
                for node in write.paused:
                    yield Episode(cause=op, family=Pause.family, subject=node, harm=Pause.harm, possible=span)


def _choose_heal(step: Operation) -> type[Heal] | None:
    kind = FAULTS.get(step.f)
    return None if kind in INSTANT or description(step).get("instant") else getattr(kind, "heal", None)


def _find_own_end_ns(fault: Operation) -> int:
    """Returns the end of a fault that needs no heal. A thread may still be held when its step has completed."""
    match description(fault):
        case {"lasting": True, "hold_ns": int(hold_ns)}:
            return _completed_ns(fault) + hold_ns
        case _:
            return _completed_ns(fault)


def _completed_ns(step: Operation) -> int:
    return step.end_ns if step.complete else NEVER


def _has_succeeded(step: Operation) -> bool:
    return step.type == "ok" and evidence(step).get("verified") is not False


def _list_started(step: Operation) -> list[str]:
    """Returns the nodes on which a step has started a new process."""
    states = seen_before(step) if FAULTS.get(step.f) in STARTS else {}
    return [node for node, state in states.items() if state == "dead"]


def _finds_ring_settled(change: Operation) -> bool:
    """Whether all nodes had completed the earlier membership changes when this change began."""
    return {str(as_mapping(ring).get("phase")) for ring in seen_before(change).values()} == {"settled"}
