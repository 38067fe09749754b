"""Chooses the parts of a run, and gives each the other parts that it needs.

Each part is built once, when it is first needed, and asks no further what kind of run it is in. A kind of round (kinds/)
derives from `Assembly`, and replaces the parts that differ.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import cached_property
from pathlib import Path
from typing import ClassVar

from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.cluster.formation import FormationProof
from sunder.harness.core.cluster.majorities import MemberProof, needs_member_proof
from sunder.harness.core.ending.recovery import Recovery
from sunder.harness.core.header import make_header
from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.keys.new_keys import NewKeyProof
from sunder.harness.core.keys.preload import Preload
from sunder.harness.core.lifespan import Lifespan
from sunder.harness.core.live.fail_fast import FailFastAtEnd, FailFastOnPrefix
from sunder.harness.core.logs.watch import AlarmWatch
from sunder.harness.core.monitoring import samples
from sunder.harness.core.monitoring.observation import Observation
from sunder.harness.core.monitoring.polling import ConstantPolling, Polling
from sunder.harness.core.nemesis.backup import Restores
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.participant import Participant, Participants
from sunder.harness.core.replicas import open_inspector
from sunder.harness.core.replicas.comparisons import Comparisons
from sunder.harness.core.replicas.instruments import Instruments, StaleCopyProof
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.replicas.looks import Looks, SampledLooks
from sunder.harness.core.replicas.promise import Promise
from sunder.harness.core.replicas.reader import has_unique_puts
from sunder.harness.core.replicas.watcher import Watcher
from sunder.harness.core.rounds.clients import Clients
from sunder.harness.core.rounds.load import Load
from sunder.harness.core.rounds.replay import ReplayRound
from sunder.harness.core.rounds.round import Round
from sunder.harness.core.rounds.settle import Examiner
from sunder.harness.core.session import Session
from sunder.harness.core.spec import planning
from sunder.harness.core.spec.client import takes
from sunder.harness.core.spec.parts import Replication
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.test import Test
from sunder.harness.core.trials.value_limit import ValueLimit
from sunder.harness.judging import run_files
from sunder.harness.judging.live import LiveJudge
from sunder.history.generator import NEVER
from sunder.history.history import History
from sunder.history.journal import Journal, Mask, MemoryJournal, read_journal
from sunder.history.op import BACKUP, Header, Op
from sunder.history.recorder import Recorder
from sunder.machine.draws import Draws
from sunder.nemeses.schedule import TimedFault
from sunder.workloads.several import parts_of


class Assembly(ABC):
    """The parts of one run. Creating it opens the history, but starts no node."""

    keys_class: ClassVar[type[Keys]] = Keys
    nemesis_class: ClassVar[type[Nemesis]] = Nemesis
    comparisons_class: ClassVar[type[Comparisons]] = Comparisons
    watcher_class: ClassVar[type[Watcher]] = Watcher
    examiner_class: ClassVar[type[Examiner]] = Examiner
    looks_class: ClassVar[type[Looks]] = SampledLooks
    served_max: ClassVar[int] = 100
    """The upper limit for the number of operations that must succeed before and after the faults of a round."""
    timed_keys_max: ClassVar[int] = NEVER
    """The most keys that are compared at the end, if that only measures the convergence time."""

    @classmethod
    @abstractmethod
    def fits(cls, test: Test, *, has_judge: bool) -> bool:
        """Whether a test has rounds of this kind. `has_judge` says that its run is judged while it lasts."""

    @abstractmethod
    def open_round(self, clients: Clients) -> Round:
        """Returns the first half of the rounds. A replay takes it from its schedule instead, and keeps all other parts."""

    @classmethod
    def plan_faults(cls, test: Test, seed: int | None = None, begin_ns: int = 0) -> list[TimedFault]:
        return planning.plan_faults(test, seed, begin_ns)

    def __init__(
        self,
        cluster: RunningCluster,
        folder: Path | None = None,
        progress: Callable[[Progress], None] | None = None,
        seeds: planning.Seeds | None = None,
        judge: LiveJudge | None = None,
        mask: Mask = bytes,
    ) -> None:
        """Raises UsageError if the world cannot inject one of the faults."""
        self.cluster, self.test = cluster, cluster.test
        test, world, draw = self.test, cluster.world, Draws(self.test.seed)
        self._seeds = seeds or planning.list_seeds(test)
        planned, header = self.plan_faults(test), self.make_header()
        journal = (
            MemoryJournal(header, mask)
            if folder is None
            else Journal(folder / run_files.HISTORY, header, mask)
        )
        recorder = Recorder(journal, world.now_ns)
        recorder.serving = cluster.served
        self.session = Session(
            test,
            cluster,
            test.workload,
            draw,
            header,
            journal,
            recorder,
            progress,
            self._report_progress,
            judge,
        )
        self.keys = self.keys_class(test)
        self.ledger = Ledger(keeps_siblings=takes(cluster.client, "write", "context"))
        """The latest writes of each key. It stays empty unless the run must tell which of them a node lacks."""
        promise = Promise.of(cluster, header)
        self.inspector = open_inspector(
            cluster, recorder, promise, self.ledger, uses_digests=self.uses_digests(promise)
        )
        is_following = self.awaits_writes or self.inspector.follows_writes or self.inspector.reads_replicas
        journal.listener = self._note if is_following else self.keys.note
        world.report_to(recorder)
        self.nemesis = self.nemesis_class(
            cluster, self.inspector, recorder, draw, planned, self.keys.name_now
        )
        self.looks = self.looks_class(self.session, self.nemesis, self.inspector)
        self.alarms = AlarmWatch(cluster, test.possible_families, recorder)
        polling = ConstantPolling if test.world.pacing.polls_nodes else Polling
        self.polling = polling(self.session, self.alarms, self.nemesis.probes)
        metrics = samples.Writer(folder / samples.FILE, mask) if folder is not None else None
        self.lifespan = Lifespan(
            self.session, self.inspector, self.nemesis.probes, self.alarms, self.polling, metrics
        )

    def make_header(self) -> Header:
        return make_header(self.cluster)

    def uses_digests(self, promise: Promise) -> bool:
        """Whether digests time the convergence, if the client has them."""
        return "digests" not in self.session.header.waived

    @property
    def awaits_writes(self) -> bool:
        """Whether a round waits for an acknowledged write that no answer shows."""
        header = self.session.header
        return bool(header.guarantees.get("lost_writes")) and not header.has_quorums

    # The parts of the rounds

    @cached_property
    def load(self) -> Load:
        clients = Clients(self.session, self.nemesis, self.served_max)
        if self.test.schedule is None:
            return Load(self.open_round(clients), self._seeds)
        return Load(ReplayRound(self.session, self.nemesis, self.keys, clients), self._seeds)

    @cached_property
    def watcher(self) -> Watcher:
        return self.watcher_class(
            self.session, self.nemesis, self.inspector, self.ledger, lambda: self.load.round.number
        )

    @cached_property
    def comparisons(self) -> Comparisons:
        return self.comparisons_class(self.session, self.keys, self.inspector, self.ledger, self.watcher)

    @cached_property
    def examiner(self) -> Examiner:
        return self.examiner_class(
            self.session, self.load, self.ledger, self.watcher, self.comparisons, self.participants
        )

    @cached_property
    def recovery(self) -> Recovery:
        parts = self.session, self.keys, self.inspector, self.ledger, self.watcher, self.comparisons
        return Recovery(*parts, self.read_recent_history, self.timed_keys_max)

    async def read_recent_history(self) -> History:
        return read_journal(self.session.journal.bytes())

    async def settle(self) -> None:
        """Runs the second half of a round. A judge may stop the run meanwhile."""
        settling = self.examiner.settle()
        await (self.session.unless_stopped(settling) if self.session.judge else settling)

    def start_observation(self) -> Observation:
        observation = Observation(self.session, self.polling)
        observation.start()
        if self.test.observes:
            self.watcher.follow_heals()
            observation.watch_cluster(self.inspector, self.nemesis.probes, self.load.continue_with_next_seed)
        return observation

    # The optional parts

    @cached_property
    def participants(self) -> Participants:
        """Those that this run needs, in the order in which they act. Ask for them when the nodes have started."""
        session, test = self.session, self.test
        of_workloads = (kind for part in parts_of(test.workload) for kind in part.list_participants())
        # A database with an inspector would find the keys of this proof, and the history would not explain them.
        proves_keys = self.keys.lifetime is not None and Replication.of(test.database).read_every_node
        candidates: list[tuple[object, Participant]] = [
            (test.large_values, ValueLimit(session)),
            (test.preload_mb, Preload(session)),
            (proves_keys, NewKeyProof(session, self.keys)),
            *((True, kind(session)) for kind in of_workloads if kind.is_needed(session)),
            *((True, each) for each in self.list_followers()),
            (BACKUP in test.families, Restores(session)),
            (self.cluster.formation.first, FormationProof(session)),
            (needs_member_proof(test), MemberProof(session)),
            (True, Instruments(session, self.inspector)),
            (not test.lean, StaleCopyProof(session, self.inspector)),
        ]
        return Participants(session, (each for is_needed, each in candidates if is_needed))

    def list_followers(self) -> list[Participant]:
        """Returns the participants that read or judge while the rounds go on."""
        session, test, followers = self.session, self.test, list[Participant]()
        if self.inspector.reads_replicas and has_unique_puts(test.workload):
            followers.append(self.looks)
        if session.judge and test.schedule is not None and test.schedule.fails_fast:
            followers.append(FailFastAtEnd(session, self.alarms))
        if session.judge:
            followers.append(
                FailFastOnPrefix(session, self.alarms, self.polling, self.nemesis.plan, self.keys)
            )
        return followers

    # Callbacks

    def _note(self, events: Sequence[Op]) -> None:
        self.keys.note(events)
        self.ledger.note(events)
        self.looks.note(events)

    def _report_progress(self) -> None:
        session, plan, counts = self.session, self.nemesis.plan, self.session.recorder.counts
        if session.progress is not None:
            progress = Progress(
                phase=session.recorder.phase,
                seconds=plan.now_ns / 1e9,
                total_seconds=self.test.time_seconds,
                round=plan.settled_rounds + 1,
                faults=tuple(self.nemesis.effects.standing),
                anomaly=session.judge.poll() if session.judge else "",
                alarm=self.alarms.first,
                ok=counts["ok"],
                fail=counts["fail"],
                info=counts["info"],
            )
            session.progress(progress)
