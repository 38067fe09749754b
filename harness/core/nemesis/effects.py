"""Tracks what the faults of a run have done so far: which are active, which nodes they have hit, and when they ended."""

from sunder.history.op import MAINTENANCE
from sunder.nemeses import fault as faults
from sunder.nemeses.custom import Custom, EndCustom
from sunder.nemeses.disk import SlowFsync
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import Action, Disruption, Evidence, Heal, Partition, find_harm
from sunder.nemeses.harm import TO_CLIENTS, Harm
from sunder.nemeses.process import Restart
from sunder.nemeses.target import find_victim, list_victims, nodes_in

SPARES_REPLICATION = Harm.CLOCK | TO_CLIENTS
"""The harms under which nodes can still exchange and store data at full speed."""


def hinders_replication(harm: Harm) -> bool:
    """Whether a fault with this harm may keep replicas from converging. A fault that declares no harm may."""
    return not harm or harm not in SPARES_REPLICATION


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
        self.unhindered_ns = 0
        """When a fault that hinders replication last ended."""
        self.all_dead_ns = 0
        """When a fault has last left no node running."""
        self.failover_ns = 0
        """The longest failover so far: a time after a fault in which no client was served, and which ended before any heal."""
        self._nodes = nodes
        self._broken: dict[Heal, set[str]] = {}
        """Maps each heal that is still needed to the nodes that need it. The keys are heals with an empty list of nodes."""
        self._sparing: dict[Heal, Harm] = {}
        """The heals of the faults that hinder no replication, each with the harm of its fault."""
        self._is_failing_over = False
        """Whether the latest step was a fault, and not a heal."""

    @property
    def is_unhindered(self) -> bool:
        """Whether no fault that hinders replication needs a heal."""
        return self._broken.keys() <= self._sparing.keys()

    @property
    def cuts_off_clients(self) -> bool:
        """Whether a fault keeps clients, and so sunder too, from reaching some nodes."""
        return any(Harm.CLIENT_CUT in harm and heal in self._broken for heal, harm in self._sparing.items())

    def concerns_replication(self, step: Action) -> bool:
        """Whether a step is a fault that hinders replication, or may be the heal of such a fault."""
        if isinstance(step, Heal):
            return for_nodes(step, ()) not in self._sparing
        return hinders_replication(find_harm(step))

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
        own = (fault for each, fault in self.absences if each == node)
        return any(fault.heal is Restart or Harm.DOWN in find_harm(fault) for fault in own)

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
        if not fault.instant:  # even an injection that fails may break something
            heal = faults.undo(fault)
            self._broken.setdefault(for_nodes(heal, ()), set()).update(nodes_in(heal))
            if not self.concerns_replication(fault):
                self._sparing[for_nodes(heal, ())] = find_harm(fault)

    def note_evidence(self, fault: Action, evidence: Evidence) -> None:
        if isinstance(fault, Heal):
            self._note_heal(fault, evidence)
        elif fault.instant and fault.family != MAINTENANCE:
            self.note_end(fault, evidence.verified_ns)
        if isinstance(fault, Disruption):
            self._note_absence(fault, evidence)
            if evidence.verified and not fault.instant:
                name = fault.family if isinstance(fault, Custom) else faults.tag_of(fault)
                self.standing[name] = fault.heal
        elif not isinstance(fault, EndCustom):
            left = {faults.tag_of(each) for _, each in self.absences}  # the heal may name only some nodes
            self.standing = {
                f: heal for f, heal in self.standing.items() if heal is not type(fault) or f in left
            }
        elif evidence.verified:
            self.standing.pop(fault.family, None)

    def note_end(self, step: Action, ended_ns: int) -> None:
        """Notes that a step has ended a fault at this time."""
        self.ended_ns = max(self.ended_ns, ended_ns)
        if self.concerns_replication(step):
            self.unhindered_ns = max(self.unhindered_ns, ended_ns)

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
        elif isinstance(fault, Custom):
            is_away = evidence.verified and faults.keeps_away(fault)
        else:
            is_away = faults.keeps_away(fault) or fault.heal is Restart
        if is_away:
            self.absences += [(node, fault) for node in hit]
            if all(map(self.is_dead, self._nodes)):
                self.all_dead_ns = evidence.verified_ns

    def _note_return(self, step: Action) -> None:
        def ends(node: str, fault: Disruption) -> bool:
            if isinstance(fault, Partition):  # a new partition replaces the old one
                return step.family == fault.family
            is_own = fault.heal is type(step) and (fault.heal is not EndCustom or step.family == fault.family)
            return is_own and node in nodes_in(step)

        self.absences = [each for each in self.absences if not ends(*each)]

    def _note_heal(self, heal: Heal, evidence: Evidence) -> None:
        broken = self.find_broken(heal)
        if broken is None or (nodes_in(heal) and broken.isdisjoint(nodes_in(heal))):
            return
        self.note_end(heal, evidence.verified_ns if heal.takes_time else evidence.injected_ns)
        if evidence.verified:
            broken -= {*nodes_in(heal)}
            if not broken:
                del self._broken[for_nodes(heal, ())]


def for_nodes(heal: Heal, nodes: tuple[str, ...]) -> Heal:
    """Returns the same heal for other nodes. Some heals always affect all nodes."""
    return (
        EndCustom(nodes, heal.family) if isinstance(heal, EndCustom) else faults.make_heal(type(heal), nodes)
    )
