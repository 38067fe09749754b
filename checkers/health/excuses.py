"""The table of excuses: which harm can cause which incident, on which node, and for how long.

In dense rounds, some fault is nearly always active. So a fault must not excuse everything that happens meanwhile.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate
from typing import Any, Literal, NamedTuple

import msgspec

from sunder.checkers.guarantees import CrashGuarantee, ExpectedExit, guarantee_of
from sunder.checkers.health import ends
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.verdict import Verdict
from sunder.history.history import NEVER, History
from sunder.nemeses.harm import ANY_HARM, LOSES_DATA, TO_CLIENTS, TO_FILES, TO_NODES, Harm
from sunder.timeline.episodes import Episode, Span, timeline_of

EXCUSED = "excuses"
"""The entry in the evidence of a checker that lists what it has excused."""


@dataclass(frozen=True, eq=False)
class Excuse:
    """A row of the table."""

    name: str
    incidents: tuple[IncidentKind, ...]
    needs: Harm
    """The row applies to episodes that have at least one of these harms."""
    reach: Literal["own", "majority", "any"]
    """Where the harm must be.

    "own": on the incident's node or client. "majority": there, or on at least half of the nodes. "any": anywhere.
    """
    lasts: ends.End
    reason: str
    declared: ExpectedExit | None = None
    """The user's declaration of an expected exit, if this row comes from one.

    Such a row also requires a certain family of faults, and certain words in the node's log.
    """


_DEAD = Harm.DOWN | Harm.EXITED
_UNPREDICTABLE = Harm.MEMBERS | Harm.BUSY | Harm.UNDECLARED

# fmt: off
TABLE = (
    # Failed operations
    Excuse("transient", (IncidentKind.TRANSIENT_ERROR,), TO_NODES, "any", ends.AFTERMATH,
           "Nodes may need to start, connect again, take over from others or catch up."),
    Excuse("closed-port", (IncidentKind.CLOSED_PORT,), TO_NODES, "majority", ends.AFTERMATH,
           "A node may close its port only if a fault hits it, or if it has lost its majority."),
    Excuse("active-fault", (IncidentKind.OTHER_ERROR,), TO_NODES, "any", ends.START_OF_HEAL,
           "A node may pass on any error of a peer."),
    Excuse("repair", (IncidentKind.OTHER_ERROR, IncidentKind.DAMAGE_ERROR), TO_FILES | _UNPREDICTABLE, "any", ends.AFTERMATH,
           "Nodes may report errors of their disks, or lack data until they have repaired it."),
    Excuse("hidden-damage", (IncidentKind.DAMAGE_ERROR, IncidentKind.NO_FAILOVER), Harm.DAMAGED | Harm.DISK_ERROR, "any", ends.WIPE,
           "A node finds damage only when it reads that part of the file."),
    Excuse("torn-answer", (IncidentKind.UNREADABLE_ANSWER,), Harm.DOWN, "own", ends.START_OF_HEAL,
           "A parser may stumble over the end of its connection."),
    Excuse("disturbed", (IncidentKind.SLOW_FAILURE,), ANY_HARM, "any", ends.START_OF_HEAL,
           "A request may wait in vain during any fault."),
    Excuse("change-of-role", (IncidentKind.REFUSALS, IncidentKind.INTERRUPTED_THREAD, IncidentKind.UNREADABLE_PROPERTY),
           ANY_HARM, "any", ends.AFTERMATH,
           "After any fault, a node may lose its role, and a client may lose its session."),

    # Faults on clients
    Excuse("killed-client", (IncidentKind.KILLED_CLIENT,), Harm.CLIENT_DOWN, "own", ends.HEAL,
           "The client learns of its kill at the next call on each connection that was open then."),
    Excuse("hindered-client", (IncidentKind.TRANSIENT_ERROR, IncidentKind.CLOSED_PORT), TO_CLIENTS, "own", ends.AFTERMATH,
           "The client has missed its answers, or has lost its connection."),
    Excuse("confused-client", (IncidentKind.OTHER_ERROR,), TO_CLIENTS, "own", ends.START_OF_HEAL,
           "Its driver may report that in any way."),
    Excuse("held-lock", (IncidentKind.BLOCKED_ERROR,), TO_CLIENTS, "any", ends.AFTERMATH,
           "The locks and open transactions of a client hold up the others."),
    Excuse("paused-client", (IncidentKind.OUTAGE,), Harm.CLIENT_FROZEN, "own", ends.HEAL,
           "The database cannot serve this client. Only this part of the outage is excused."),
    Excuse("cut-off-client", (IncidentKind.OUTAGE,), Harm.CLIENT_CUT, "own", ends.BACKOFF,
           "The client cannot reach its node until TCP sends again. Only this part of the outage is excused."),
    Excuse("paused-holder", (IncidentKind.BLOCKED_OUTAGE,), Harm.CLIENT_FROZEN, "any", ends.HEAL,
           "A paused client may hold a lock. Only this part of the outage is excused."),
    Excuse("cut-off-holder", (IncidentKind.BLOCKED_OUTAGE,), Harm.CLIENT_CUT, "any", ends.BACKOFF,
           "A client that is cut off may hold a lock. Only this part of the outage is excused."),

    # Exits and alarms
    Excuse("gives-up-at-once", (IncidentKind.PANIC,), Harm.FILE_ERROR, "own", ends.CARRYING_ON,
           "A node may give up at a file error in any way."),
    Excuse("gives-up-with-the-error", (IncidentKind.QUOTED_FILE_ERROR,), Harm.FILE_ERROR, "own", ends.PROCESS,
           "A node may give up later, if it names the file error."),
    Excuse("shuts-down", (IncidentKind.PLAIN_EXIT,), Harm.FILE_ERROR, "own", ends.SHUTDOWN,
           "A node may take time to shut down after a file error."),
    Excuse("signalled", (IncidentKind.SIGNALLED_EXIT,), Harm.SHUTDOWN | Harm.UNDECLARED, "own", ends.COMMANDS,
           "A user's fault may send SIGKILL or SIGTERM."),
    Excuse("told-to-exit", (IncidentKind.CLEAN_EXIT,), Harm.SHUTDOWN, "own", ends.COMMANDS,
           "A user's fault has asked the node to shut down."),
    Excuse("reaction", (IncidentKind.MANAGED_EXIT,), ~(Harm.EXITED | Harm.BUSY), "any", ends.REACTION,
           "A manager may stop its server, and a helper may lose its peer."),
    Excuse("full-disk", (IncidentKind.NO_SPACE_ALARM,), Harm.DISK_FULL, "own", ends.HEAL,
           "The node reports what sunder has done to its disk."),
    Excuse("failing-disk", (IncidentKind.DISK_ALARM,), TO_FILES, "own", ends.HEAL,
           "The node reports what sunder has done to its files."),
    Excuse("bad-sectors", (IncidentKind.DISK_ALARM,), Harm.DAMAGED, "own", ends.WIPE,
           "A heal repairs no sector."),
    Excuse("damaged-file", (IncidentKind.DAMAGE_ALARM,), LOSES_DATA & ~Harm.WIPED, "own", ends.WIPE,
           "The node finds the same damage at each start."),

    # Progress
    Excuse("held-node", (IncidentKind.SLOW_STOP,), Harm.FROZEN | _DEAD, "own", ends.HEAL,
           "A node cannot stop while it is paused, or is still starting. If that covers only a part of the stop, the run is unknown."),
    Excuse("hindered-stop", (IncidentKind.BLOCKED_STOP,), Harm.SLOW | Harm.DISK_FULL | Harm.DISK_ERROR | Harm.UNDECLARED, "own", ends.HEAL,
           "A node may be slow, or unable to save its data. The run is then unknown."),
    Excuse("no-handover", (IncidentKind.BLOCKED_STOP,), Harm.CUT | Harm.LOSSY | Harm.FROZEN | _DEAD, "majority", ends.HEAL,
           "A node may wait for its peers to take over. The run is then unknown."),
    Excuse("absent-peers", (IncidentKind.SILENT_NODE,), TO_NODES & ~Harm.FILE_ERROR, "any", ends.HEAL,
           "The node may only wait for others. The run is then unknown."),
    Excuse("second-absence", (IncidentKind.NO_FAILOVER, IncidentKind.SECOND_ABSENCE), Harm.EXITED | Harm.MEMBERS, "any", ends.HEAL,
           "The remaining nodes may be no majority."),
    Excuse("needs-operator", (IncidentKind.LASTING_FAILURE,), Harm.WIPED | Harm.ROLLED_BACK | Harm.MEMBERS | Harm.RESTORED,
           "own", ends.AFTERMATH,
           "A correct node may wait until someone repairs it. The run is then unknown."),
    Excuse("damaged-node", (IncidentKind.LASTING_FAILURE,), Harm.DAMAGED | Harm.DISK_ERROR, "own", ends.WIPE,
           "A correct node may stop working when it finds damage. The run is then unknown."),
    Excuse("read-only", (IncidentKind.LAST_REFUSAL,), Harm.FILE_ERROR, "own", ends.PROCESS,
           "A correct node may refuse writes after a file error. The run is then unknown."),
    Excuse("out-of-space", (IncidentKind.LAST_REFUSAL, IncidentKind.LAST_TIMEOUT), Harm.DISK_FULL, "own", ends.PROCESS,
           "A correct node may stop writing after a full disk. The run is then unknown."),
    Excuse("older-data", (IncidentKind.STEP_BACK,), LOSES_DATA | Harm.MEMBERS, "any", ends.HEAL,
           "A node may continue with older data, or with none."),
)
# fmt: on


def _list_declared(history: History) -> Iterator[Excuse]:
    """Yields a row for each exit that the user expects."""
    for each in guarantee_of(history, "crashes", CrashGuarantee).expected:
        reason, lasts = f'expected under {each.fault} with "{each.log}"', ends.after_heal(each.after_seconds)
        reach = "any" if each.any_node else "own"
        yield Excuse("expected-exit", (IncidentKind.ALARM,), ANY_HARM, reach, lasts, reason, declared=each)


class Cover(NamedTuple):
    """A time span in which one row of the table excuses its incidents, because of one episode."""

    span: Span
    excuse: Excuse
    episode: Episode

    def __str__(self) -> str:
        row = self.excuse
        return row.reason if row.declared else f"excused as `{row.name}` by the {self.episode}"


class Excused(msgspec.Struct, frozen=True):
    """What one row has excused in the verdict of one checker."""

    excuse: str
    count: int
    reason: str
    first: str
    """The first incident, with its cause."""


def list_excused(verdicts: Iterable[Verdict]) -> Iterator[tuple[str, Excused]]:
    """Yields the excused incidents that the verdicts list, each with the name of its checker."""
    for verdict in verdicts:
        with suppress(msgspec.ValidationError):  # a user's checker may use this name for something else
            for each in msgspec.convert(verdict.evidence.get(EXCUSED, ()), list[Excused]):
                yield verdict.checker, each


class Excuses:
    """Applies the table to the timeline of one history, and counts what it has excused. Each checker has its own."""

    def __init__(self, history: History) -> None:
        self._history, self._timeline = history, timeline_of(history)
        self._indexes: dict[tuple[tuple[IncidentKind, ...], str | None], _Index] = {}
        self._counts = Counter[Excuse]()
        self._examples: dict[Excuse, str] = {}

    def excuse(self, incident: Incident, count: int = 1) -> Cover | None:
        """Returns the cover that excuses an incident, or None. Counts an excused incident `count` times for the report."""
        covers = self.list_covers(incident)
        if (cover := next(covers, None)) is not None:
            if cover.episode.harm == Harm.CLOCK:  # any other fault is the likelier cause
                cover = next((each for each in covers if each.episode.harm != Harm.CLOCK), cover)
            self._counts[cover.excuse] += count
            if cover.excuse not in self._examples:
                self._examples[cover.excuse] = f"{incident}, after the {cover.episode}"
        return cover

    def find_unexplained_ns(self, incident: Incident) -> int:
        """Returns how much of an incident's time no row excuses."""
        (reached_ns, end_ns), unexplained_ns = incident.span, 0
        for span in sorted(each.span for each in self.list_covers(incident)):
            unexplained_ns += max(0, span.begin_ns - reached_ns)
            reached_ns = max(reached_ns, span.end_ns)
        return unexplained_ns + max(0, end_ns - reached_ns)

    def list_covers(self, incident: Incident) -> Iterator[Cover]:
        """Yields every cover that excuses the incident, the latest first."""
        hit = set[object]()
        for cover in self._get_index(incident).list_overlapping(incident.span):
            row, episode = cover.excuse, cover.episode
            if episode.cause is incident.test:
                continue
            if row.declared and not incident.quotes(row.declared.log, since_ns=cover.span.begin_ns):
                continue
            if row.reach == "any" or incident.may_be_on(episode.subject):
                yield cover
            elif row.reach == "majority":
                hit.add(episode.subject)
                if 2 * len(hit) >= len(self._history.header.serving):
                    yield cover

    def summarize(self) -> dict[str, Any]:
        """Returns the verdict's evidence entry that lists the excused incidents, or {} if there are none."""
        rows = [
            Excused(row.name, count, row.reason, self._examples[row])
            for row, count in self._counts.most_common()
        ]
        return {EXCUSED: msgspec.to_builtins(rows)} if rows else {}

    @cached_property
    def _declared(self) -> list[Excuse]:
        return [*_list_declared(self._history)]

    def _get_index(self, incident: Incident) -> _Index:
        # A declared exit is also expected during the next start of the incident's node, so alarms need one index per
        # node.
        key = incident.kinds, incident.node if IncidentKind.ALARM in incident.kinds else None
        if key not in self._indexes:
            self._indexes[key] = _Index(self._make_covers(*key))
        return self._indexes[key]

    def _make_covers(self, kinds: tuple[IncidentKind, ...], node: str | None) -> Iterator[Cover]:
        timeline = self._timeline
        for row in (each for each in TABLE if not {*kinds}.isdisjoint(each.incidents)):
            for episode in (each for each in timeline.episodes if each.harm & row.needs):
                yield from (Cover(span, row, episode) for span in row.lasts.list_spans(timeline, episode))
        for row in self._declared if node else ():
            assert row.declared
            for episode in timeline.injected:
                if row.declared.fault in episode.similar_families:
                    start = timeline.find_start(str(node), episode.cause.end_ns + 1)
                    yield from (
                        Cover(span, row, episode)
                        for span in (*row.lasts.list_spans(timeline, episode), start)
                    )


class _Index:
    """An interval index of covers. It avoids a linear scan, because a long run has thousands of covers and of errors."""

    def __init__(self, covers: Iterator[Cover]) -> None:
        self._covers = sorted(
            (each for each in covers if each.span.begin_ns < NEVER), key=lambda each: each.span.begin_ns
        )
        self._begins = [each.span.begin_ns for each in self._covers]
        self._latest_ends = [*accumulate((each.span.end_ns for each in self._covers), max)]

    def list_overlapping(self, span: Span) -> Iterator[Cover]:
        at = bisect_right(self._begins, span.end_ns) - 1
        while at >= 0 and self._latest_ends[at] >= span.begin_ns:
            if self._covers[at].span.end_ns >= span.begin_ns:
                yield self._covers[at]
            at -= 1
