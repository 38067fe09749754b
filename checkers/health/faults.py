"""Proves that the faults of each family hit the database and lasted until their heal, and that the heals ended them.

A run whose faults changed nothing proves nothing, and neither does a run whose faults never ended.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import Any, NamedTuple

from sunder.checkers.health import maintenance, partition_leaks, stops
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Checker,
    Proof,
    Verdict,
    and_more,
    cap_list,
    conclude,
    mark_met,
    mark_unmet,
    mark_untested,
)
from sunder.history import plural
from sunder.history.cluster_state import SLOW_NS, ClusterState
from sunder.history.history import History, Operation, get_guarantee_options
from sunder.history.op import BACKUP, LEFT_OUT, MAINTENANCE, NEMESIS, Header, Op
from sunder.nemeses.fault import (
    FAULTS,
    Custom,
    EndCustom,
    HealPartition,
    Restart,
    SettleRing,
    spares_processes,
)
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import Episode, Span, timeline_of
from sunder.timeline.heals import is_sound
from sunder.timeline.maintenance import group_attempts, list_failed
from sunder.timeline.observations import list_exits
from sunder.timeline.steps import (
    PRINTED,
    UNCONFIRMED,
    Snapshot,
    Subject,
    describe_failpoint,
    description,
    evidence,
    family_of,
    find_injection,
    list_links,
    list_nodes,
    list_snapshots,
    name_of,
    seen_after,
    seen_before,
    select_snapshots,
)

UNCHANGED = "nothing changed"
UNAIMED = "which was unknown"
UNSEEN = "its probes showed no effect"
ONLY_KILLED = "the nodes died, but their files lost nothing, as after a kill"
NO_PACKETS = "it hit no packet of the database"
BYPASSED = f"{NO_PACKETS}, so these nodes talk by another path, such as a proxy, or not at all"


QUIET_NS = 2_000_000_000
"""A database may send nothing over a link for this long, although it uses the link."""


class Faults(Checker):
    """Proves the obligations `fault:<family>` and `heal:<family>`.

    One fault of each family must have an effect. In a schedule that the user wrote, every fault must have one. No fault
    may end before its heal, and every fault must have ended after its heal.
    """

    name = "faults"
    claim = "every requested fault has an effect, and ends when it is healed"
    subject = "run"
    guarantee = Any
    kinds = {
        "fault": "faults of the family {} hit the database, and last until they are healed",
        "heal": "faults of the family {} end when they are healed",
    }

    @classmethod
    def list_obligations(cls, header: Header) -> list[str]:
        named = (["restore"] if f == BACKUP else [f"fault:{f}", f"heal:{f}"] for f in header.families)
        return [name for each in named for name in each] or [cls.name]

    def check(self, history: History) -> Verdict:
        families: dict[str, dict[str, Any]] = {
            family: {"requested": 0, "verified": 0} for family in history.header.families
        }
        idle = faults_without_effect(history)
        named: list[tuple[str, dict[str, Any]]] = []
        repeated = _find_repeated_cuts(history)
        for op in history.nemesis:
            seen = families.get(family_of(op))
            if seen is None:
                continue
            if (fired := evidence(op).get("fired")) is not None:  # a kill has no hits to count
                seen["fired"] = seen.get("fired", 0) + (fired or 0)
            if op.invoke.meta.get("heal") or op.parent is not None:
                continue  # part of the recovery, not a fault that the user requested
            seen["requested"] += 1
            why = idle.get(op.index)
            if why is None and _packets(history, op) != 0:
                seen["verified"] += 1
                if describe_failpoint(op):
                    seen.setdefault("failpoints", []).append(str(seen_after(op).get("failpoint")))
                continue
            if why not in (UNCHANGED, UNSEEN, ONLY_KILLED):
                seen.setdefault("error", why or NO_PACKETS)
            if why is None or op.index in repeated:
                continue  # the database had no chance to use these links, or they were already cut
            about = {"event": op.index, "fault": name_of(op), "at_seconds": op.invoke.time / 1e9, "why": why}
            named.append((family_of(op), about))
        for late in _left_out(history):
            why = "the run ended before this fault was injected; make the run longer"
            # A fault of an unknown family must not vanish, so it counts for all families.
            own = [each for each in families if each == late.meta.get("family")] or families
            named += [(family, {**_describe_planned_fault(late), "why": why}) for family in own]
        proofs = [
            proof
            for family, seen in families.items()
            if family != BACKUP
            for proof in (
                maintenance.prove_maintenance(history)
                if family == MAINTENANCE
                else _effect(history, family, seen, [each for own, each in named if own == family]),
                _prove_heals(history, family),
            )
        ]
        if MAINTENANCE in families:
            attempts = [each for own in group_attempts(history).values() for each in own]
            families[MAINTENANCE] |= {
                "requested": len(attempts),
                "verified": sum(a.has_worked for a in attempts),
            }
        inert = [family for family, seen in families.items() if not seen["verified"]]
        missed = cap_list("did_not_bite", [each for _, each in named]) if named else {}
        return conclude(
            history,
            self,
            undecided="" if families else "the run requested no faults",
            judged=bool(proofs),
            evidence={"families": families, "inert": inert, **missed},
            proofs=proofs,
            not_judged=[f"{name}, because it never worked" for name in list_failed(history)],
        )


def _effect(history: History, family: str, seen: dict[str, Any], missed: Sequence[dict[str, Any]]) -> Proof:
    """Proves that the faults of a family had an effect until they were healed. `missed` are those that had none."""
    name = f"fault:{family}"
    if early := next(_early_ends(history, family), ""):
        return mark_unmet(name, early)
    if flaw := next(_flaws(history, family), ""):
        return mark_unmet(name, flaw)
    if not seen["verified"]:
        return mark_untested(name, f"not tested: {family} ({_summary(seen)})")
    if family == "stop" and history.header.keeps_books and (killed := _list_never_stopped(history)):
        return mark_untested(
            name,
            f"no orderly stop of {', '.join(killed)} was tested, because sunder had to kill it each time: let the "
            "stop signal reach the server, or raise `stop_grace_period` or `stop_seconds`",
        )
    if missed and history.header.config.get("faults"):
        # The user asked for each of these faults. So report it if even one of them had no effect.
        first = f"{missed[0]['fault']} at {missed[0]['at_seconds']:.3f} s ({missed[0]['why']})"
        more = and_more(len(missed) - 1)
        return mark_untested(
            name, f"{plural.count(len(missed), 'fault')} of the schedule had no effect: {first}{more}"
        )
    stopped = (
        f", and stopped {plural.count(seen.get('fired', 0), 'packet')} of the database"
        if family == "partition"
        else ""
    )
    failpoints = [*dict.fromkeys(seen.get("failpoints", ()))]
    where = f", at `{failpoints[0]}`{and_more(len(failpoints) - 1)}" if failpoints else ""
    return mark_met(
        name,
        f"{seen['verified']} of {plural.count(seen['requested'], 'fault')} took effect{stopped}{where}",
        _cover(history, family, heals=False).counting(seen["verified"], "faults"),
    )


def _list_never_stopped(history: History) -> list[str]:
    """Returns the nodes that sunder had to kill at every stop, because they never shut down in time.

    If the seed chose the faults, one orderly stop of any node is enough, and the result is then empty.
    """
    requests = [*stops.list_requests(history)]
    orderly = {each.node for each in requests if not each.was_killed}
    if orderly and not history.header.config.get("faults"):
        return []
    return sorted({each.node for each in requests} - orderly)


def _cover(history: History, family: str, *, heals: bool) -> Scope:
    """Returns the scope of a family's faults, or of their heals if `heals` is set."""
    own = [op for op in history.nemesis if family_of(op) == family and op.type == "ok"]
    steps = [op for op in own if bool(op.invoke.meta.get("heal")) == heals]
    nodes = [node for op in own for node in list_nodes(op)] or history.header.nodes
    return Scope.of(steps, "heals" if heals else "faults", nodes)


def _flaws(history: History, family: str) -> Iterator[str]:
    """Yields the reasons why the faults of a family prove nothing, even if some of them seem to have had an effect."""
    timeline = timeline_of(history)
    # A restart may have been meant to give the node a new version or a new address, and may have failed to do so.
    starts = (
        step
        for each in timeline.injected
        if each.family == family
        for step in each.endings
        if each.heal is Restart
    )
    yield from (str(seen_after(step)[UNCONFIRMED]) for step in starts if UNCONFIRMED in seen_after(step))
    for op in timeline.faults:
        about, seen = description(op), seen_after(op)
        if family_of(op) != family or evidence(op).get("verified") is not True:
            continue
        if op.f == "custom" and not seen_before(op) and (PRINTED in seen or not about.get("instant")):
            what = "had an effect" if about.get("instant") else "lasted, and that `heal` ended it"
            yield f"nothing shows that the fault {family} {what}: give it an `observe` that returns what it changes"
        elif op.f == "partition" and (leak := _describe_leak(history, op)):
            yield leak


def _describe_leak(history: History, fault: Operation) -> str:
    """Returns a message if data crossed a partition, or else "".

    Only the time until the next fault or heal counts, because a node that restarts has no firewall rules for a moment.
    """
    end = next(timeline_of(history).list_later(fault), None)
    if end is None or not (found := partition_leaks.find(history, list_links(fault), fault.end, end.index)):
        return ""
    during = Span(fault.invoke.time, end.end_ns)
    if any(during.overlaps(Span(each.running_ns, each.at_ns)) for each in list_exits(history)):
        return ""
    write, read = found
    return (
        f"the partition at {fault.invoke.time / 1e9:.0f} s did not stop the data: a write through {write.node} (event "
        f"{write.index}) was read through {read.node} (event {read.index}) while they were cut off from each other. "
        "Let the nodes talk directly, or make the proxy or the shared storage a node too"
    )


def _find_repeated_cuts(history: History) -> set[int]:
    """Returns the event indexes of the partitions that replaced an earlier partition of the same links."""
    pairs = ((each.cause, each.ended_by) for each in timeline_of(history).select(Harm.CUT) if each.ended_by)
    return {new.index for old, new in pairs if list_links(old) == list_links(new) != []}


def faults_not_injected(history: History) -> list[dict[str, Any]]:
    """Returns the planned faults that were never injected because the run ended first."""
    return [_describe_planned_fault(each) for each in _left_out(history)]


def _left_out(history: History) -> list[Op]:
    return [e for e in history.harness_events if e.process == NEMESIS and e.f == LEFT_OUT]


def _describe_planned_fault(left_out: Op) -> dict[str, Any]:
    return {"fault": left_out.value.get("fault"), "at_seconds": (left_out.value.get("at_ns") or 0) / 1e9}


def faults_without_effect(history: History) -> dict[int, str]:
    """Returns the faults that had no effect, with the reason for each."""
    is_written = bool(history.header.config.get("faults"))
    after = {
        snapshot.op.meta["fault"]: snapshot.state
        for snapshot in history.once(list_snapshots)
        if snapshot.op.meta.get("when") == "after" and isinstance(snapshot.op.meta.get("fault"), int)
    }
    return {
        op.index: why
        for op in history.nemesis
        if not op.invoke.meta.get("heal")
        and (
            why := _why_no_effect(op, evidence(op), after.get(op.index), is_written=is_written)
            or _explain_bypass(history, op)
            or _without_clients(history, op)
            or explain_lateness(history, op)
        )
    }


def _without_clients(history: History, fault: Operation) -> str:
    """Returns a message if a fault cut clients off from nodes that no client used, or else "".

    This happens, for example, if all clients follow the leader.
    """
    if fault.f != "cut-off-clients" or history.header.simulated:
        return ""
    end = _find_first_ending(history, fault)
    during = history.between(fault.index, end.end if end and end.type == "ok" else len(history))
    is_used = any(isinstance(event.process, int) and event.node in list_nodes(fault) for event in during)
    return "" if is_used else f"no client used {', '.join(list_nodes(fault))} during this time"


def explain_lateness(history: History, fault: Operation) -> str:
    """Returns a message if a fault took effect only after the clients had stopped, or else "".

    Only real nodes can delay a fault that much.
    """
    end, planned = history.phases.get("heal"), str(history.header.config.get("time")).removesuffix("s")
    if history.header.simulated or end is None or not planned.replace(".", "", 1).isdecimal():
        return ""
    begun = find_injection(history, fault) or (fault.index, fault.invoke.time)
    later = history.between(begun[0], end)
    if begun[1] < float(planned) * 1e9 or any(isinstance(event.process, int) for event in later):
        return ""
    return "it was injected only after the clients had stopped: make the run longer, or the machine less busy"


def _why_no_effect(
    op: Operation, proof: dict[str, Any], after: ClusterState | None, *, is_written: bool
) -> str:
    """Says why a fault had no effect. Returns an empty string if it had one."""
    if str(op.invoke.meta.get("aim")).endswith(UNAIMED) and is_written:
        return f"it was meant for the {op.invoke.meta['aim']}, so it hit another node"
    if proof.get("verified") is True and UNCONFIRMED in seen_after(op):
        return str(seen_after(op)[UNCONFIRMED])
    if proof.get("verified") is True:
        cut = list_links(op) if op.f == "partition" else []
        carries = [f"{a}>{b}" for a, b in cut if after is not None and after.carries(a, b)]
        return f"traffic still passed on {', '.join(carries)}" if carries else ""
    if op.complete is None:
        return "the injection never finished"
    if op.complete.error:
        return op.complete.error
    seen = seen_after(op)
    if problem := seen.get("problem"):  # of a fault that the user has defined
        return str(problem)
    if refused := seen.get("refused") or seen.get("failed"):
        return f"refused: {refused}"
    if proof.get("before") == proof.get("after"):
        return UNCHANGED
    are_dead = seen and all(each == {"process": "dead", "unsynced": 0} for each in seen.values())
    return ONLY_KILLED if op.f == "power-loss" and are_dead else UNSEEN


def _find_first_ending(history: History, fault: Operation) -> Operation | None:
    """Returns the first step that has tried to end a fault on links: its heal, or the next fault of its kind."""
    return next((step for each in timeline_of(history).episodes_of(fault) for step in each.endings), None)


def _packets(history: History, fault: Operation) -> int | None:
    """Returns how many of the database's packets a fault on real links has hit. Returns None if they were not counted.

    Simulated nodes have no other paths, so their packets need no proof.
    """
    if history.header.simulated or not FAULTS.get(fault.f, Custom).harm & (Harm.CUT | Harm.LOSSY):
        return None
    end = _find_first_ending(history, fault)
    return evidence(end).get("fired") if end else None


def _explain_bypass(history: History, fault: Operation) -> str:
    """Returns a message if a fault on links hit no packet, although the nodes ran long enough to send some.

    Otherwise, "".
    """
    if _packets(history, fault) != 0:
        return ""
    end = _find_first_ending(history, fault)
    assert end is not None
    ends = {node for link in list_links(fault) for node in link}
    snapshots = select_snapshots(history, fault.index, end.end)
    disturbed = any(ends & {*snapshot.state.processes} for snapshot in snapshots)
    return "" if disturbed or end.invoke.time - fault.end_ns < QUIET_NS else BYPASSED


# Faults that ended before their heal


class _Sign(NamedTuple):
    """A visible effect of a fault. Every observation of the cluster must show it until the step `end`."""

    is_gone: Callable[[ClusterState], bool]
    text: str
    """The words for the message if an observation no longer shows the effect."""
    end: Operation | None


def _early_ends(history: History, family: str) -> Iterator[str]:
    """Describes the faults of a family that ended without a heal."""
    for episode in timeline_of(history).injected:
        fault = episode.cause
        if episode.family != family or episode.certain is None:
            continue
        if episode.heal is EndCustom:
            yield from _observed_end(history, episode)
        for sign in _signs(history, episode):
            if gone := _first_without(history, fault, sign):
                yield (
                    f"the {fault.f} ended at {gone.op.end_ns / 1e9:.0f} s without a heal: {sign.text}. "
                    "Nothing else may change the nodes or their network during a run"
                )


def _signs(history: History, episode: Episode) -> Iterator[_Sign]:
    fault, node, end = episode.cause, str(episode.subject), next(iter(episode.endings), None)
    about = description(fault)
    links = [link for link in list_links(fault) if link[0] == node]
    is_dead = episode.heal is Restart and Harm.DOWN in episode.harm and not _restarts_nodes(history)
    if episode.heal is HealPartition:
        yield from (
            _Sign(partial(_carries, link), f"{'>'.join(link)} carried packets again", end) for link in links
        )
    elif about.get("delay_ms", 0) * 1e6 > 2 * SLOW_NS or about.get("loss_percent") == 100:
        yield from (
            _Sign(partial(is_sound, link), f"{'>'.join(link)} was healthy again", end) for link in links
        )
    elif fault.f == "skew" and (fault.index, node) not in history.once(_find_moving_clocks):
        yield _Sign(partial(_is_on_time, node), f"the clock of {node} was right again", end)
    elif fault.f == "pause" or is_dead:
        yield _Sign(partial(_runs, node), f"{node} ran again", _find_next_on_process(history, episode))


def _carries(link: tuple[str, str], state: ClusterState) -> bool:
    return state.carries(*link)


def _runs(node: str, state: ClusterState) -> bool:
    return node not in state.processes


def _is_on_time(node: str, state: ClusterState) -> bool:
    return node not in (*state.clocks, *state.processes, *state.silent)


def _find_moving_clocks(history: History) -> set[tuple[int, Subject]]:
    """Returns (event index, node) for each clock fault that directly follows a drifting clock on that node.

    The clock may still drift during such a fault, so it may show the right time for a moment.
    """
    moving = set[tuple[int, Subject]]()
    for each in timeline_of(history).select(Harm.CLOCK):
        if each.ended_by and (each.cause.f != "skew" or (each.cause.index, each.subject) in moving):
            moving.add((each.ended_by.index, each.subject))
    return moving


def _restarts_nodes(history: History) -> bool:
    """Whether killed nodes start without a heal: Kubernetes starts them, and so do membership changes."""
    return history.header.restarts_nodes or "membership" in history.header.families


def _find_next_on_process(history: History, episode: Episode) -> Operation | None:
    """Returns the next step that may stop or start the process of a node. The user's own code can do this to any node."""
    for step in timeline_of(history).list_later(episode.cause):
        if FAULTS.get(step.f) in (Custom, EndCustom) or family_of(step) == "membership":
            return step
        if not spares_processes(family_of(step)) and episode.subject in list_nodes(step):
            return step
    return None


def _first_without(history: History, fault: Operation, sign: _Sign) -> Snapshot | None:
    """Returns the first observation that no longer shows the effect `sign` of a fault, or None.

    One observation is not enough if the next one shows the sign again, because sunder needs a moment to inject
    the fault into a new process or container.
    """
    last = sign.end.end if sign.end else len(history)
    snapshots = [
        snapshot
        for snapshot in select_snapshots(history, fault.index, last)
        if snapshot.op.index > fault.end or snapshot.op.meta == {"when": "after", "fault": fault.index}
        if sign.end is None or snapshot.op.index < sign.end.index or _precedes(snapshot, sign.end)
    ]
    if not snapshots or sign.is_gone(snapshots[0].state):
        return None  # observations cannot show this fault
    for snapshot, following in pairwise([*snapshots[1:], None]):
        assert snapshot is not None
        if sign.is_gone(snapshot.state) and (following is None or sign.is_gone(following.state)):
            return snapshot
    return None


def _precedes(snapshot: Snapshot, heal: Operation) -> bool:
    """Whether an observation was made before a heal took effect, although it was recorded after the heal's invocation.

    This happens because a heal waits for an observation that is in progress.
    """
    injected_ns = evidence(heal).get("injected_ns")
    return snapshot.op.meta.get("when") == "before" or (
        isinstance(injected_ns, int) and snapshot.op.end_ns < injected_ns
    )


def _observed_end(history: History, episode: Episode) -> Iterator[str]:
    """Yields a message if a user's fault ended before its heal: `observe` returned its value from before the fault again.

    Yields nothing if sunder restarted the node in between, because the restart explains the early end.
    """
    fault, node = episode.cause, str(episode.subject)
    usual = seen_before(fault)
    for end in episode.endings[:1]:
        is_gone = node in usual.keys() & seen_before(end) and seen_before(end)[node] == usual[node]
        if is_gone and end is _find_next_on_process(history, episode):
            yield (
                f"the fault {name_of(fault)} ended on {node} before its heal at {end.invoke.time / 1e9:.0f} s: "
                f"`observe` returned {usual[node]!r} again. Let the fault last until `heal` ends it"
            )


# Heals


def _prove_heals(history: History, family: str) -> Proof:
    """Proves that the last fault of each kind, and on each node, has ended."""
    name = f"heal:{family}"
    last = {
        (each.heal, each.subject): each for each in timeline_of(history).injected if each.family == family
    }
    for episode in last.values():
        if problem := _explain_unhealed(history, episode):
            return mark_unmet(name, problem)
    kinds = [*dict.fromkeys(heal.proof for heal, _ in last if heal)]
    scope = _cover(history, family, heals=True)
    if not scope.count:  # it takes the whole history to show that no heal is missing
        scope = Scope.of_run(history, len(history), "events")
    if kinds == [EndCustom.proof] and not any(map(seen_before, heals_of(history, family))):
        return mark_met(
            name,
            "`heal` ran without an error; no `observe` shows its effect",
            scope,
            not_judged=f"whether {name} had an effect, because no `observe` shows the end of the fault",
        )
    return mark_met(name, "; ".join(kinds) or "no fault of this family needed a heal", scope)


def _explain_unhealed(history: History, episode: Episode) -> str:
    """Says why a fault may still be active, or returns "". A fault that another one replaced needs no heal of its own."""
    if episode.heal is None or episode.ended_by:
        return ""
    if not episode.remains:
        # A quick replay ends with its clients, so it has no recovery that the fault could spoil.
        is_quick = "safety" in history.phases and "heal" not in history.phases
        fault = episode.cause
        return "" if is_quick else f"the {name_of(fault)} at {fault.invoke.time / 1e9:.0f} s was never healed"
    if episode.heal is SettleRing and get_guarantee_options(history, "convergence").get("one_ring"):
        return ""  # the store has guaranteed to settle its ring, so `convergence` judges this
    return episode.remains


def find_unhealed_families(history: History) -> list[str]:
    """Returns the families whose faults may still be active at the end of the run."""
    return [
        each for each in history.header.families if each != BACKUP and not _prove_heals(history, each).is_met
    ]


def heals_of(history: History, family: str) -> list[Operation]:
    """Returns the attempts to end a fault that the user has defined."""
    return [op for op in history.nemesis if op.f == "end-custom" and family_of(op) == family]


def _summary(seen: dict[str, Any]) -> str:
    if not seen["requested"]:
        return "no such fault was injected: make the run longer, or the interval between faults shorter"
    return f"{plural.count(seen['requested'], 'fault')} injected, but no effect was observed" + (
        f": {seen['error']}" if "error" in seen else ""
    )
