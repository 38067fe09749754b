"""Checks that a node's process exits only if sunder ends it, and that every node serves clients after the faults.

Clients of a cluster with a quorum do not notice if one node crashes. So the harness records every exit, together with
what it did to cause it.
"""

import re
from typing import NamedTuple

import msgspec

from sunder.checkers.guarantees import CrashGuarantee
from sunder.checkers.health import deviations, logs, stops
from sunder.checkers.health.excuses import Cover, Excuses
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.health.origins import FATAL_SIGNALS, is_provoked
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Proof,
    Verdict,
    anomaly,
    conclude,
    how_often,
    mark_met,
    mark_unmet,
    mark_untested,
)
from sunder.history.alarms import (
    EARLY,
    ENDLESS_LOOP,
    LOOPED,
    MANAGED,
    PEERS_READY,
    REPLACED,
    RESTARTED,
    STARTING_CLUSTER,
    VANISHED,
    Child,
    Exit,
    Match,
    Processes,
)
from sunder.history.cluster_state import (
    EXITED,
    OUT_OF_MEMORY,
    POD_DELETED,
    STOPPED,
    UNSEEN,
)
from sunder.history.history import NEVER, History, Operation, Undecidable
from sunder.history.op import FIRST_START, Header
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import Span, timeline_of
from sunder.timeline.observations import is_partial, list_exits, read_observation, select_records
from sunder.timeline.steps import INJECTION, list_nodes, seen_after

FINISHED, KILLED, TERMINATED = "exit status 0", "exit status 137", "exit status 143"

UNCAUGHT_EXITS = ("exit status 1", TERMINATED)
"""How Python exits after an uncaught exception, and how a shell around it exits if both got SIGTERM."""

FROM_OUTSIDE = {
    "": "it is unknown why",
    KILLED: "perhaps the machine had too little memory",
    TERMINATED: "another program has stopped it",
    OUT_OF_MEMORY: "give it more memory",
    STOPPED: "nothing else may stop nodes during a run",
    POD_DELETED: "nothing else may delete pods during a run",
}
"""Exits that the kernel or another program causes. Maps each of them to a hint for the user."""

NEAR_NS = 10_000_000_000
"""The maximum time from an alarm in the log until the exit that it explains."""


HELPER_NS = 2_000_000_000
"""A child process that ends within this time is a helper, such as `grep`. One that lives longer is a worker."""


class Seen(NamedTuple):
    """An exit, and the observation that shows it."""

    exit: Exit
    probe: Operation


class Crashes(Checker):
    name = "crashes"
    claim = "no node exits unless sunder stops it, and every node comes back"
    subject = "run"
    guarantee = bool | CrashGuarantee
    kinds = {"node": "{} never crashes, exits in time when stopped, and returns after every fault"}
    early_kinds = (stops.HUNG_STOP,)
    rank = (
        Kind("crash", category=Category.CRASH),
        Kind("endless-loop", category=Category.CRASH),
        Kind("no-start", category=Category.CRASH),
        Kind(stops.HUNG_STOP, category=Category.CRASH),
    )
    sorts_anomalies = True

    @classmethod
    def list_obligations(cls, header: Header) -> list[str]:
        return [f"node:{node}" for node in header.watched] or [cls.name]

    def check(self, history: History) -> Verdict:
        exits, last = _read_exits(history)
        down = last.down
        for probe in history.select_observations("absent"):
            down = read_observation(probe, dict[str, str]) | down
        try:
            said = logs.read_scan(history).matches
        except Undecidable:  # an exit is a crash without its stack trace too
            said = {}
        excuses = Excuses(history)
        found: list[Anomaly] = []
        proofs: list[Proof] = []
        excepted: list[str] = []
        unjudged = [*dict.fromkeys(each.deviation.text for each in deviations.list_doubts(history))]
        for node in history.header.watched:
            own = [each for each in exits if each.exit.node == node]
            judged = _Node(
                history,
                excuses,
                node,
                said.get(node, []),
                None if last.up is msgspec.UNSET else last.up.get(node, ""),
            )
            judged.add_all(own, stays_dead=down.get(node) == EXITED)
            found += judged.crashes.values()
            excepted += judged.excepted
            unjudged += judged.unjudged[:1]
            proofs += (
                [] if judged.crashes else [judged.proof(down.get(node), (last.children or {}).get(node))]
            )
        found = _explain_failed_start(history, found)
        late = [*stops.judge_stops(history, excuses)]
        hung = [each for each in late if isinstance(each, Anomaly)]
        doubts = {
            each.obligation: each
            for each in (*_list_missed_crashes(history), *late)
            if isinstance(each, Proof)
        }
        proofs = [doubts.get(each.obligation, each) if each.is_met else each for each in proofs]
        unjudged[:0] = [] if hung else [stops.describe_kills(history)]
        if history.first_crashes and not any(op.type == "ok" for op in history.first_crashes):
            unjudged.append(f"a crash in the first start, because {history.first_crashes[0].error}")
        if last.children is not msgspec.UNSET and (
            unwatched := [each for each in history.header.nodes if each not in last.children]
        ):
            unjudged.append(f"child processes that end silently on {', '.join(unwatched)}")
        if any(map(is_partial, select_records(history, "processes"))):
            proofs = [mark_unmet(p.obligation, logs.ENDED_EARLY) if p.is_met else p for p in proofs]
        counts = {"exits": len(exits), **({"expected": [*dict.fromkeys(excepted)]} if excepted else {})}
        return conclude(
            history,
            self,
            [*found, *hung],
            evidence=counts | excuses.summarize(),
            proofs=proofs,
            not_judged=[*excepted, *unjudged],
        )


class _Node:
    """Judges the exits of one node, in order of time."""

    def __init__(
        self, history: History, excuses: Excuses, node: str, matches: list[Match], up: str | None
    ) -> None:
        """`up` describes the evidence that the node was running at the end.

        It is "" if there is no such evidence, and None if the history does not record it.
        """
        self._up = up
        self._history = history
        self._node = node
        self._matches = matches
        self._excuses = excuses
        self._previous: dict[str, Exit] = {}
        """The latest exit of each program."""
        self._doubts: list[str] = []
        self._caused = 0
        self.crashes: dict[tuple[str, str, bool], Anomaly] = {}
        """The first crash for each origin and error. An exit that has a `gap` is kept separately from one that has none."""
        self.excepted: list[str] = []
        self.unjudged: list[str] = []

    def add_all(self, exits: list[Seen], *, stays_dead: bool) -> None:
        for seen in exits:  # no fault and no rule of the user excuses a loop
            if seen.exit.how == ENDLESS_LOOP:
                loop = _describe_loop(self._history, seen)
                self.crashes.setdefault((loop.origin, loop.error, False), loop)
        exits = [each for each in exits if each.exit.how != ENDLESS_LOOP]
        own = [each for each in exits if not each.exit.child]
        for seen in own:
            self._add(seen, is_final=stays_dead and seen is own[-1])
        for seen in exits:
            if seen.exit.child and not any(_is_part_of(seen.exit, each.exit) for each in own):
                self._add_child(seen, seen.exit.child)

    def _add(self, seen: Seen, *, is_final: bool) -> None:
        ended, previous = seen.exit, self._previous.get(seen.exit.program)
        self._previous[ended.program] = ended
        began_ns = previous.running_ns if previous else 0
        began_ns = -NEVER if ended.cause in EARLY else began_ns
        said = [each for each in self._matches if _may_be_between(each, began_ns, ended.at_ns)]
        alarm = _alarm_before(ended, said)
        if (
            ended.how in (RESTARTED, VANISHED)
            and alarm
            and alarm.kind == "last"
            and (how := _signal_in(alarm))
        ):
            ended = msgspec.structs.replace(ended, how=how)
        if ended.cause in EARLY:
            self._add_early(seen, said, is_final=is_final)
        elif _is_caused(self._excuses, ended, alarm):
            self._caused += 1
            if "SIGTERM" in ended.cause and ended.how not in ("exit status 0", UNSEEN, *FROM_OUTSIDE):
                self.unjudged.append(
                    f"{self._node} answered SIGTERM with {ended.how}{logs.when(ended.at_ns)}"
                )
        elif cover := _excuse_exit(self._excuses, ended, said):
            self.excepted.append(f"an exit of {self._node}, {cover}")
        elif ended.how in (REPLACED, MANAGED, LOOPED):  # if it has crashed, `logs` reports the alarm
            self._add_managed(ended)
        elif self._node not in self._history.header.nodes and self._may_end(ended, alarm):
            if not (ended.is_job and ended.how == FINISHED):
                self._doubts.append(
                    f"{self._node} exited{logs.when(ended.at_ns)} ({ended.how}), and sunder cannot tell whether it "
                    f"may: read its log, and if it may, waive node:{self._node}"
                )
        elif ended.how in FROM_OUTSIDE and (alarm is None or alarm.kind == "last"):
            how, hint = ended.how or "no exit status", FROM_OUTSIDE[ended.how]
            self._doubts.append(f"{self._node} exited{logs.when(ended.at_ns)} ({how}): {hint}")
        else:
            self._add_crash(seen, alarm)

    def _add_crash(self, seen: Seen, alarm: Match | None) -> None:
        crash = _crash(self._history, seen, alarm)
        self.crashes.setdefault((crash.origin, crash.error, bool(seen.exit.gap)), crash)

    def _add_early(self, seen: Seen, said: list[Match], *, is_final: bool) -> None:
        """Judges an exit before the run began.

        A program may exit then because a peer is not up yet, but it must be running again afterwards. If the exit has a
        stack trace, or if all nodes had already answered, the log must name the missing peer as the cause.
        """
        ended = seen.exit
        if ended.how in (REPLACED, MANAGED) or (ended.is_job and ended.how == FINISHED):
            return
        panic = next((each for each in said if each.kind == "crash" and not logs.lacks_peer(each)), None)
        alarm = panic or _alarm_before(ended, said)
        what = f"{self._node} exited before the run ({ended.how or 'no exit status'})"
        is_node = self._node in self._history.header.nodes
        if panic or ended.how in FATAL_SIGNALS or (is_final and is_node and ended.how not in FROM_OUTSIDE):
            self._add_crash(seen, alarm)
        elif is_final and not is_node:
            self._doubts.append(f"{what}, so the set-up may be incomplete: read its log")
        elif alarm and logs.lacks_peer(alarm):
            self.unjudged.append(f"{what} for lack of a peer: {alarm.text}")
        elif ended.cause == PEERS_READY or (alarm and alarm.where):
            self._doubts.append(f"{what}, and nothing shows that it lacked a peer: read its log")
        else:
            self.unjudged.append(f"{what}, while {ended.cause}")

    def _add_child(self, seen: Seen, child: Child) -> None:
        ended = seen.exit
        said = [e for e in self._matches if _may_be_between(e, ended.running_ns - child.age_ns, ended.at_ns)]
        what = (
            f"the child process {ended.program} on {self._node} failed{logs.when(ended.at_ns)} ({ended.how})"
        )
        if cover := _excuse_exit(self._excuses, ended, said):
            self.excepted.append(f"an exit of {self._node}, {cover}")
        elif FATAL_SIGNALS.get(ended.how) == "SIGILL" and child.age_ns < 1e9:
            self._doubts.append(f"{what}: if it only tries out the processor, waive node:{self._node}")
        elif ended.how in FATAL_SIGNALS:
            self._add_crash(seen, _alarm_before(ended, [each for each in said if each.is_alarm]))
        elif not child.is_server and _may_give_up(self._excuses, ended, child):
            self.unjudged.append(f"{what}, when a peer may have been away")
        else:
            self._doubts.append(
                f"{what}, and no fault explains it: read the log, and if it may, waive node:{self._node}"
            )

    def _add_managed(self, ended: Exit) -> None:
        """Judges the exit of a server whose parent process manages it.

        A manager may stop its server because of a fault on any node, for example to follow a new leader. The parent
        counts as a manager only if some server of this run was started again.
        """
        has_manager = any(each.how == REPLACED for each in list_exits(self._history))
        what = "exited" if ended.how == MANAGED else "was replaced"
        what = f"the server on {self._node} {what}{logs.when(ended.at_ns)}"
        if (ended.how == REPLACED and self._up is None) or (
            has_manager and ended.how != LOOPED and _follows_fault(self._excuses, ended)
        ):
            self.unjudged.append(f"{what}, perhaps on purpose")
        else:
            self._doubts.append(f"{what}, and only its parent knows why: read its log")

    def _may_end(self, ended: Exit, alarm: Match | None) -> bool:
        """Whether the exit of a service that gets no faults may be harmless.

        It may be harmless if its status is 0, or if the service is a job that gave up during or soon after a fault, and
        did not crash.
        """
        is_quiet = ended.how not in FATAL_SIGNALS and (alarm is None or alarm.kind == "last")
        return ended.how == FINISHED or (ended.is_job and is_quiet and _follows_fault(self._excuses, ended))

    def proof(self, down: str | None, children: int | None) -> Proof:
        name = f"node:{self._node}"
        if self._doubts:
            return mark_unmet(name, self._doubts[0])
        if down is not None:
            return mark_unmet(name, f"{self._node} did not serve clients again after the last fault ({down})")
        if replaced := _find_replacement(self._history, self._node):
            when = logs.when(replaced.invoke.time)
            return mark_unmet(name, f"{self._node} did not start again, so sunder replaced it{when}")
        if self._up == "":
            return mark_unmet(name, f"nothing shows that {self._node} was back after the last fault")
        caused = f"; sunder ended its process {how_often(self._caused)}" if self._caused else ""
        caused += f"; at the end, {self._up}" if self._up else ""
        caused += f"; child processes ended in an ordinary way {how_often(children)}" if children else ""
        never = "showed no crash" if self.unjudged else "never crashed"
        return mark_met(
            name,
            "; ".join([f"{self._node} {never}{caused}", *dict.fromkeys(self.excepted)]),
            Scope.of_run(self._history, self._caused + 1, "processes", [self._node]),
        )


def _explain_failed_start(history: History, crashes: list[Anomaly]) -> list[Anomaly]:
    """Handles a run that never began because sunder crashed a node during its first start.

    Adds this fault and some advice to the message of each crash. If there is no crash, reports each node that hangs as
    `no-start`. For all other runs, returns `crashes` unchanged.
    """
    faults = [op for op in history.first_crashes if op.type == "ok"]
    if history.phases or not faults:
        return crashes
    fault, found = faults[-1], [*crashes]
    for probe in () if crashes else history.select_observations("absent"):
        for node, why in read_observation(probe, dict[str, str]).items():
            if why != EXITED:
                what, context = why.rstrip("."), [(fault, "the last fault before it")]
                found.append(
                    anomaly(
                        "no-start",
                        None,
                        f"No start: {what}",
                        [(probe, what), (select_records(history, "processes")[-1], "no node had crashed")],
                        context=context,
                        obligation=f"node:{node}",
                        node=node,
                        at_ns=probe.end_ns,
                    )
                )
    advice = (
        f". The last fault was on {', '.join(list_nodes(fault))}: {seen_after(fault).get(INJECTION)}. If a node then needs an "
        f"operator by design, declare `tolerance: {{excluded_faults: {{{FIRST_START}: REASON}}}}`"
    )
    return [msgspec.structs.replace(each, message=each.message + advice) for each in found]


def _list_missed_crashes(history: History) -> list[Proof]:
    """Marks a node as untested if the user listed a crash during its first start, and this crash was not injected.

    Crashes that the seed chose are not required, because their time may lie after the end of the start.
    """
    written = history.first_crashes if history.header.config.get("faults") else ()
    return [
        mark_untested(f"node:{node}", f"{op.f} was not injected, because {op.error}")
        for op in written
        if op.type != "ok"
        for node in list_nodes(op)
    ]


def _find_replacement(history: History, node: str) -> Operation | None:
    """Returns the first step in which sunder replaced the node because it was broken.

    Unlike a planned fault, such a step is a child of the step that ends a round.
    """
    own = (
        each.cause for each in timeline_of(history).select(Harm.MEMBERS | Harm.WIPED) if each.subject == node
    )
    return next((op for op in own if op.parent is not None), None)


def _is_part_of(child: Exit, ended: Exit) -> bool:
    """Whether a child process ended together with a program of its node. Only the program's exit is then judged."""
    is_near = child.running_ns <= ended.at_ns and ended.running_ns <= child.at_ns
    is_own = not ended.cause and ended.how not in (REPLACED, MANAGED, LOOPED)
    return is_near and (child.how == ended.how or (is_own and child.how not in FATAL_SIGNALS))


def _may_give_up(excuses: Excuses, ended: Exit, child: Child) -> bool:
    """Whether the start of the cluster or a fault explains that a child has failed.

    A child that began during a fault, such as a data transfer, may fail in any way. A worker that is older than the
    fault may only exit as after an uncaught exception, for example because it lost its peer.
    """
    began = msgspec.structs.replace(
        ended, running_ns=ended.running_ns - child.age_ns, at_ns=ended.at_ns - child.age_ns + HELPER_NS
    )
    is_task = began.running_ns >= 0 and _follows_fault(excuses, began)
    return ended.at_ns < 0 or ((is_task or ended.how in UNCAUGHT_EXITS) and _follows_fault(excuses, ended))


def _follows_fault(excuses: Excuses, ended: Exit) -> bool:
    """Whether a process has ended during a fault, or soon after its heal."""
    return bool(
        excuses.excuse(
            Incident((IncidentKind.MANAGED_EXIT,), Span(ended.running_ns, ended.at_ns), ended.node)
        )
    )


def _signal_in(last: Match) -> str:
    """Returns the exit status if a wrapper says that its child died of SIGKILL or SIGTERM. Otherwise, returns ""."""
    for how, word, name in ((KILLED, "Killed", "SIGKILL"), (TERMINATED, "Terminated", "SIGTERM")):
        said = rf"(^|\d ){word}($|  )|terminated by {name}"
        if any(re.search(said, line) for line in (last.text, *last.trace)):
            return how
    return ""


def _may_be_between(match: Match, begin_ns: int, end_ns: int) -> bool:
    earliest_ns, latest_ns = match.between_ns or (begin_ns, end_ns)
    return earliest_ns <= end_ns and min(begin_ns, end_ns - 1) <= latest_ns


def _excuse_exit(excuses: Excuses, ended: Exit, said: list[Match]) -> Cover | None:
    """Returns the cover that excuses an exit, or None. `said` has the matching log lines of this process."""
    alarm, signal = _alarm_before(ended, said), FATAL_SIGNALS.get(ended.how)
    kinds = [*logs.classify_alarm(alarm)] if alarm else [IncidentKind.PANIC]
    has_panicked = alarm is not None and (alarm.is_alarm or bool(alarm.where))
    if not (signal or has_panicked):
        kinds[0] = IncidentKind.PLAIN_EXIT
    if signal in (None, "SIGABRT"):
        kinds.append(IncidentKind.ALARM)
    else:  # a segmentation fault is never a deliberate exit, whatever the log said before
        kinds = [IncidentKind.PANIC] if IncidentKind.PANIC in kinds else []
    # A node gives up when it begins its report, however long it then takes to exit.
    began_ns = (
        min(ended.running_ns, logs.span_of(alarm).end_ns) if alarm and has_panicked else ended.running_ns
    )
    lines = [(each.text, logs.span_of(each).end_ns) for each in said]
    return excuses.excuse(Incident(tuple(kinds), Span(began_ns, ended.at_ns), ended.node, lines=lines))


def _alarm_before(ended: Exit, said: list[Match]) -> Match | None:
    """Returns the alarm that explains an exit. If there is none, returns the last lines of the log."""
    near = [each for each in said if _may_be_between(each, ended.running_ns - NEAR_NS, ended.at_ns)]
    for kinds in (("assertion", "crash", "sanitizer", "uncaught"), ("thread",), ("last",)):
        if found := [each for each in near if each.kind in kinds and each.line]:
            return max(found, key=lambda each: (each.between_ns or (0, 0))[1])
    return None


def _is_caused(excuses: Excuses, ended: Exit, alarm: Match | None) -> bool:
    """Whether sunder has ended a process. One that panics while it shuts down or leaves the cluster has crashed."""
    if is_provoked(ended.cause):  # its handler may exit with any status, but must not crash
        return ended.how not in FATAL_SIGNALS or ended.cause.endswith(FATAL_SIGNALS[ended.how])
    if not ended.cause and not _is_by_own_fault(excuses, ended):
        return False
    if alarm is not None and alarm.kind == "uncaught":
        return ended.how not in (*UNCAUGHT_EXITS, *FATAL_SIGNALS)
    panicked = alarm is not None and alarm.kind == "crash" and alarm.between_ns is not None
    is_orderly = ended.how in ("exit status 0", *FROM_OUTSIDE) or ended.cause == STARTING_CLUSTER
    return ended.how not in FATAL_SIGNALS and (is_orderly or not panicked)


def _is_by_own_fault(excuses: Excuses, ended: Exit) -> bool:
    """Whether a command of a user's fault has ended the process."""
    if ended.how in (KILLED, TERMINATED, STOPPED, POD_DELETED):
        kind = IncidentKind.SIGNALLED_EXIT
    elif ended.how in (FINISHED, "", UNSEEN, RESTARTED, VANISHED, MANAGED, LOOPED):
        kind = IncidentKind.CLEAN_EXIT
    else:
        return False
    return bool(excuses.excuse(Incident((kind,), Span(ended.running_ns, ended.at_ns), ended.node)))


def _crash(history: History, seen: Seen, alarm: Match | None) -> Anomaly:
    ended = seen.exit
    who = f"{ended.program} on {ended.node}" if ended.program else ended.node
    how = ", ".join(filter(None, (ended.how, FATAL_SIGNALS.get(ended.how))))
    what = f"{who} exited{logs.when(ended.at_ns)}{f' ({how})' if how else ''}"
    is_silent = alarm is None or (alarm.kind == "last" and not alarm.where)
    if ended.stack and is_silent:
        alarm = logs.with_stack(Match(0, "crash", "its log names no cause"), ended)
    elif alarm:
        alarm = logs.name_notice(history, ended.node, alarm)
    if alarm is None:
        message = f"Crash: {what}, although sunder did not stop it"
    elif not alarm.line:
        message = f"Crash: {what} in {alarm.where}, although sunder did not stop it"
    elif alarm.kind == "last" and not alarm.where:
        message = f"Crash: {what}, although sunder did not stop it; its log says: {alarm.text}"
    else:
        message = f"Crash: {what}: {logs.quote_alarm(alarm)}"
    found = _at_exit(history, seen, "crash", message, what)
    return logs.with_trace(found, alarm) if alarm else found


def _describe_loop(history: History, seen: Seen) -> Anomaly:
    ended = seen.exit
    who = f"{ended.program} on {ended.node}" if ended.program else ended.node
    where = f" in {ended.stack[0].function}" if ended.stack else ""
    what = f"{who} looped forever{where}, so sunder killed it{logs.when(ended.at_ns)}"
    found = _at_exit(history, seen, "endless-loop", f"Endless loop: {what}", what)
    named = logs.with_stack(Match(0, "crash", what), ended)
    return msgspec.structs.replace(found, trace=named.trace, origin=f"{found.kind}/{named.origin}")


def _at_exit(history: History, seen: Seen, kind: str, message: str, what: str) -> Anomaly:
    node, at_ns = seen.exit.node, seen.exit.at_ns
    steps, context = [(seen.probe, what)], logs.last_fault(history, at_ns)
    return anomaly(
        kind, None, message, steps, context=context, obligation=f"node:{node}", node=node, at_ns=at_ns
    )


def _read_exits(history: History) -> tuple[list[Seen], Processes]:
    """Returns the exits that the harness has recorded, and its last probe of the processes."""
    records = [(probe, read_observation(probe, Processes)) for probe in select_records(history, "processes")]
    if not records:
        raise Undecidable("the nodes' processes were not observed")
    # The witness is the first record of the exit. A later record could lie after an error of sunder, which would cast
    # doubt on the crash.
    probes = reversed(history.select_observations("processes"))
    first = {(e.node, e.at_ns): probe for probe in probes for e in read_observation(probe, Processes).exits}
    return [Seen(each, first[each.node, each.at_ns]) for _, seen in records for each in seen.exits], records[
        -1
    ][1]
