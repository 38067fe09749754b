"""Tracks what the faults of a run have done so far: which are active, which nodes they have hit, and when they ended."""

from sunder.history.op import MAINTENANCE
from sunder.nemeses import fault as faults
from sunder.nemeses.custom import Custom, EndCustom
from sunder.nemeses.disk import MendDisk, SlowFsync
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import Action, Disruption, Evidence, Heal, Partition, Pause
from sunder.nemeses.membership import SettleRing
from sunder.nemeses.process import Restart
from sunder.nemeses.target import find_victim, list_victims, nodes_in

NEED_TIME = (Restart, MendDisk, SettleRing, EndCustom)
"""The heals that end their fault only when they have completed.

All other heals take effect as soon as they are injected.
"""


class Effects:
    """The nemesis calls `note_attempt` before each fault or heal, and `note_evidence` after it. Others only read."""

    def __init__(self, nodes: tuple[str, ...]) -> None:
        """`nodes` are those that serve clients."""
        self.standing: dict[str, type[Action]] = {}
        """Maps the name of each active fault to the class of its heal. The oldest fault comes first. The user's own
        faults appear under the name of their family."""
        self.victims: list[str] = []
        """The nodes that the faults of this round have hit. The latest one comes last."""
        self.last_victims: dict[str | None, str] = {}
        """The main victim of the latest fault of each family. The key None stands for any family."""
        self.last_message: tuple[str, str] = "", ""
        """The sender and the receiver of the message that a dense round has last waited for."""
        self.hit_order: list[str] = []
        """The nodes that any fault has hit, each once. The latest one comes last."""
        self.absences: list[tuple[str, Disruption]] = []
        """The nodes that are *away*, each with its fault: dead, paused, stuck on their disks, or on the minority side of a partition."""
        self.ended_ns = self.completed_ns = 0
        """When a fault last ended, and when the latest fault or heal completed."""
        self.all_dead_ns = 0
        """When a fault has last left no node running."""
        self.failover_ns = 0
        """The longest failover so far: a time after a fault in which no client was served, and which ended before any heal."""
        self._nodes = nodes
        self._broken: dict[Heal, set[str]] = {}
        """Maps each heal that is still needed to the nodes that need it. The keys are heals with an empty list of nodes."""
        self._is_failing_over = False
        """Whether the latest step was a fault, and not a heal."""

    @property
    def is_whole(self) -> bool:
        """Whether no fault needs a heal."""
        return not self._broken

    def list_active_families(self) -> set[str]:
        """Returns the families of the faults that have not been healed."""
        return {faults.FAMILY_OF.get(name, name) for name in self.standing}

    def find_broken(self, heal: Heal) -> set[str] | None:
        """Returns the nodes that need a heal of this kind.

        Returns None if no such heal is needed, and an empty set if the heal is needed but names no nodes, because it
        applies to all.
        """
        return self._broken.get(for_nodes(heal, ()))

    def list_away(self) -> list[str]:
        return [*dict.fromkeys(node for node, _ in self.absences)]

    def is_dead(self, node: str) -> bool:
        return any(each == node and fault.heal is Restart for each, fault in self.absences)

    def list_separated(self) -> list[str]:
        """Returns the nodes that are away, but alive. They may not know what they have missed."""
        return [node for node in self.list_away() if not self.is_dead(node)]

    def note_attempt(self, fault: Action, silence_ns: int) -> None:
        """Notes that a fault or heal is about to be injected.

        `silence_ns` is the longest time without a served client since the previous one.
        """
        if self._is_failing_over:
            self.failover_ns = max(self.failover_ns, silence_ns)
        self._is_failing_over = isinstance(fault, Disruption)
        hit = list_victims(fault)
        self._note_return(fault)
        if not isinstance(fault, Disruption):
            return
        self.hit_order = [*(node for node in self.hit_order if node not in hit), *hit]
        self.victims += [node for node in nodes_in(fault) if node in self._nodes]
        if (victim := find_victim(fault)) in self._nodes:
            self.last_victims[None] = self.last_victims[fault.family] = victim
        if not faults.is_instant(fault):  # even an injection that fails may break something
            heal = faults.undo(fault)
            self._broken.setdefault(for_nodes(heal, ()), set()).update(nodes_in(heal))

    def note_evidence(self, fault: Action, evidence: Evidence) -> None:
        if isinstance(fault, Heal):
            self._note_heal(fault, evidence)
        elif faults.is_instant(fault) and fault.family != MAINTENANCE:
            self.ended_ns = max(self.ended_ns, evidence.verified_ns)
        if isinstance(fault, Disruption):
            self._note_absence(fault, evidence)
            if evidence.verified and not faults.is_instant(fault):
                name = fault.family if isinstance(fault, Custom) else faults.tag_of(fault)
                self.standing[name] = fault.heal
        elif not isinstance(fault, EndCustom):
            left = {faults.tag_of(each) for _, each in self.absences}  # the heal may name only some nodes
            self.standing = {
                f: heal for f, heal in self.standing.items() if heal is not type(fault) or f in left
            }
        elif evidence.verified:
            self.standing.pop(fault.family, None)

    def end_round(self) -> None:
        self.victims.clear()
        self.absences.clear()
        self._is_failing_over = False

    def _note_absence(self, fault: Disruption, evidence: Evidence) -> None:
        hit = [node for node in list_victims(fault) if node in self._nodes]
        if isinstance(fault, Partition):
            is_away = 2 * len(hit) < len(self._nodes)
        elif isinstance(fault, AtFailpoint):
            is_away = fault.ends_process and evidence.verified
        elif isinstance(fault, SlowFsync):
            is_away = fault.hangs
        else:
            is_away = isinstance(fault, Pause) or fault.heal is Restart
        if is_away:
            self.absences += [(node, fault) for node in hit]
            if all(map(self.is_dead, self._nodes)):
                self.all_dead_ns = evidence.verified_ns

    def _note_return(self, step: Action) -> None:
        def ends(node: str, fault: Disruption) -> bool:
            if isinstance(fault, Partition):  # a new partition replaces the old one
                return step.family == fault.family
            return fault.heal is type(step) and node in nodes_in(step)

        self.absences = [each for each in self.absences if not ends(*each)]

    def _note_heal(self, heal: Heal, evidence: Evidence) -> None:
        broken = self.find_broken(heal)
        if broken is None or (nodes_in(heal) and broken.isdisjoint(nodes_in(heal))):
            return
        ended_ns = evidence.verified_ns if isinstance(heal, NEED_TIME) else evidence.injected_ns
        self.ended_ns = max(self.ended_ns, ended_ns)
        if evidence.verified:
            broken -= {*nodes_in(heal)}
            if not broken:
                del self._broken[for_nodes(heal, ())]


def for_nodes(heal: Heal, nodes: tuple[str, ...]) -> Heal:
    """Returns the same heal for other nodes. Some heals always affect all nodes."""
    return (
        EndCustom(nodes, heal.family) if isinstance(heal, EndCustom) else faults.make_heal(type(heal), nodes)
    )
