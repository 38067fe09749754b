"""Checks that a restarted node still has the acknowledged writes that it had before.

The other replicas soon repair such a node, so the final reads cannot see the loss. sunder therefore reads single nodes,
while they run and right after each restart (harness/core/replicas/looks.py).

A node may show a value before it has synced it. So a value counts only if the node then ran undisturbed for SYNC_NS. A
node is not judged once a fault may have destroyed its synced data, or moved its keys to other nodes.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from sunder.checkers.kinds import Category, Kind
from sunder.checkers.registers.version_graph import version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Step, Verdict, anomaly, conclude
from sunder.history.generator import SECOND
from sunder.history.history import History, Operation
from sunder.nemeses.harm import TO_CLIENTS, TO_FILES, Harm
from sunder.timeline.episodes import Episode, Span, timeline_of
from sunder.timeline.observations import read_observations

OBSERVATION, RESTART = "stored", "restart"
"""The observation with the ids that a node stores for some keys, and its stage if the node has just restarted."""

SYNC_NS = SECOND

SPARES_SYNCS = Harm.CUT | Harm.LOSSY | Harm.CLOCK | TO_CLIENTS
DESTROYS_OWN_DATA = TO_FILES & ~Harm.UNSYNCED_LOST
MOVES_ALL_DATA = Harm.MEMBERS | Harm.RESTORED | Harm.UNDECLARED


class _Stored(NamedTuple):
    """What an observation shows of one key."""

    probe: Operation
    ids: Sequence[Any]


class Restarts(Checker):
    name = "restarts"
    claim = "a restarted node has the acknowledged writes that it had before"
    subject = "replicas"
    guarantee = Any
    only_if_guaranteed = True
    also_reads = ("lost_writes",)
    rank = (Kind("forgotten-write", "Forgotten write", Category.DIVERGENCE),)

    @classmethod
    def notices(cls, history: History) -> bool:
        return bool(history.select_observations(OBSERVATION, RESTART))

    def check(self, history: History) -> Verdict:
        graphs, episodes = version_graphs(history), timeline_of(history).episodes
        keeps_siblings = history.header.guarantees.get("lost_writes") == "causal"
        found, judged, nodes = list[Anomaly](), 0, set[str]()
        for key, earlier, after in _list_restarts(history, episodes):
            if (graph := graphs.get(key)) is None or graph.expiring:
                continue
            before = earlier[-1]
            owed = [id for id in before.ids if id in graph.acknowledged]
            judged += len(owed)
            nodes.add(str(after.probe.node))
            left = [] if keeps_siblings else [each for each in earlier if each.ids == after.ids][-1:]
            if keeps_siblings:
                gone = [id for id in owed if id not in graph.shown_by(after.ids) and id not in graph.deleted]
            else:
                # Any other value may have the later timestamp. And after a delete, the tombstone may have been removed.
                has_gone_back = after.ids != before.ids and (left or not after.ids) and not graph.deletes
                gone = owed if has_gone_back else []
            found += (_explain(graph.puts[id], left, before, after, episodes) for id in gone[:1])
        undecided = "" if judged else "no node was read before and after a restart"
        scope = Scope.of_run(history, judged, "copies", sorted(nodes))
        return conclude(history, self, found, undecided, judged=judged > 0 or None, scope=scope)


def _list_restarts(
    history: History, episodes: Sequence[Episode]
) -> Iterator[tuple[Any, list[_Stored], _Stored]]:
    """Yields each key that a node has shown after a restart: what it must have synced before that, and what it shows."""
    synced = defaultdict[tuple[str | None, Any], list[_Stored]](list)
    for probe, held in read_observations(history, OBSERVATION, dict[str, list[int | str]]):
        own = [each for each in episodes if each.subject == probe.node]
        risks = [each for each in episodes if each.harm & MOVES_ALL_DATA]
        risks += [each for each in own if each.harm & DESTROYS_OWN_DATA]
        if any(each.possible.begin_ns <= probe.end_ns for each in risks):
            continue
        calm = Span(probe.end_ns, probe.end_ns + SYNC_NS)
        is_synced = not any(each.harm not in SPARES_SYNCS and each.possible.overlaps(calm) for each in own)
        for key, ids in held.items():
            earlier, stored = synced[probe.node, key], _Stored(probe, ids)
            if earlier and probe.meta.get("stage") == RESTART:
                yield key, earlier[:], stored
            if is_synced:
                earlier.append(stored)


def _explain(
    put: Operation, left: Sequence[_Stored], before: _Stored, after: _Stored, episodes: Sequence[Episode]
) -> Anomaly:
    """`left` has the earlier state to which the node has returned, if there is one."""
    node, id, since = after.probe.node, put.invoke.value, Span(before.probe.end_ns, after.probe.end_ns)
    crashes = (each for each in episodes if each.subject == node and each.harm & Harm.DOWN)
    context: list[Step] = [
        (each.cause, f"ended the process of {node}") for each in crashes if each.possible.overlaps(since)
    ]
    steps: list[Step] = [
        *((each.probe, f"{node} has the state to which it will return") for each in left),
        (put, "acknowledged"),
        (before.probe, f"{node} stores {id}, and then has time to sync it"),
        (after.probe, f"{node} has restarted, and stores neither {id} nor a value that replaced it"),
    ]
    message = f"Forgotten write: {node} had stored `put {id}` to {put.key} (event {put.index}), but lacks it after a restart"
    return anomaly("forgotten-write", put.key, message, steps, context=context[-1:])
