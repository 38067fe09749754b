"""Runs a test. Start reading here: `run` and `run_phases` show everything that happens, and which file does it.

A `Test` has the database, the world, the workload, the faults and the checkers. A `Session` has what one run of the test
needs: the running nodes, the nemesis, and the recorder of the history.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import closing, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from time import perf_counter
from typing import TYPE_CHECKING

from sunder.checkers.verdict import Valid
from sunder.harness.common import scratch
from sunder.harness.core.cluster.cluster import Cluster
from sunder.harness.core.phases.audits import Audits
from sunder.harness.core.phases.comparison import compare_digests, record_first_digest
from sunder.harness.core.phases.final_reads import read_final_state, read_restored_markers
from sunder.harness.core.phases.load import Load
from sunder.harness.core.phases.observation import Observation, record_formation, record_formation_again
from sunder.harness.core.phases.preload import preload, read_preloaded
from sunder.harness.core.phases.recovery import recover
from sunder.harness.core.phases.serial_runs import SerialRuns
from sunder.harness.core.phases.template import Template
from sunder.harness.core.progress import Progress
from sunder.harness.core.session import Session, open_session
from sunder.harness.core.test import Test
from sunder.harness.core.windows import uses_windows
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Recorded, Result, build_result
from sunder.harness.judging.verdicts import Failure, Judged, judge
from sunder.history.journal import read_journal

if TYPE_CHECKING:
    from sunder.harness.judging.follower import Follower


class Stopped(KeyboardInterrupt):
    """The user has interrupted a run in windows. `judged` is the verdict on the history so far."""

    def __init__(self, judged: Judged) -> None:
        super().__init__()
        self.judged = judged


def run(
    test: Test, *, folder: Path | None = None, progress: Callable[[Progress], None] | None = None
) -> Result:
    """Runs a test and judges its history. If a folder is given, the history is written there during the run."""
    if folder is None and uses_windows(test):  # the judge reads the history from a file
        with scratch.folder("run") as temporary:
            return run(test, folder=temporary, progress=progress)
    began = perf_counter()
    followed: list[Judged] = []

    def record_here() -> Recorded:
        with following(test, folder) as follower:
            recorded = record(test, folder, progress, follower)
            if follower is not None:
                followed.append(follower.conclude(_find_failure(recorded)))
            return recorded

    recorded = test.world.record(test, folder, progress, record_here)
    decision, history = followed[0] if followed else _judge(test, recorded, folder)
    if folder is not None and decision.verdict is not Valid.INVALID:
        test.world.discard_evidence(folder)
    seconds = perf_counter() - began
    return build_result(decision, history, recorded=recorded, repeated=test.schedule, seconds=seconds)


@contextmanager
def following(test: Test, folder: Path | None) -> Generator[Follower | None]:
    """If the run has windows, starts the process that judges them. Raises Stopped after Ctrl-C."""
    if folder is None or not uses_windows(test):
        yield None
        return
    from sunder.harness.judging.follower import Follower

    with closing(Follower(folder / run_files.HISTORY)) as follower:
        follower.start()
        try:
            yield follower
        except KeyboardInterrupt:
            if not follower.events:
                raise
            raise Stopped(follower.conclude()) from None


def record(
    test: Test, folder: Path | None, progress: Callable[[Progress], None] | None, follower: Follower | None
) -> Recorded:
    """Runs a test in this process."""
    cluster = Cluster.open(
        replace(test), folder
    )  # with a new copy of the database, whose hooks may keep state
    return open_session(cluster, folder, progress, follower=follower).record(run_phases)


def _judge(test: Test, recorded: Recorded, folder: Path | None) -> Judged:
    if folder is not None and uses_windows(test):  # another machine has recorded the run
        from sunder.harness.judging.windows import judge_windows

        return judge_windows(folder / run_files.HISTORY, failure=_find_failure(recorded))
    history = read_journal(recorded.journal)
    return Judged(judge(history, failure=_find_failure(recorded), witnesses=test.observes), history)


def _find_failure(recorded: Recorded) -> Failure | None:
    """Returns the first error of sunder. The history lacks it if the error kept sunder from writing it."""
    return Failure(recorded.errors[0], recorded.is_partial) if recorded.errors else None


async def run_phases(session: Session) -> None:
    """Runs all phases of a test. An error in one of them ends the run, but the history is kept."""
    template = Template(session)  # the commands of the workload `template`
    load = Load(session, template)
    observation = Observation(session, load)  # records the state of the nodes in the background
    audits = session.windows and Audits(session, session.windows, load.stop)  # read the keys of ended windows
    serial_runs = SerialRuns(session)  # the specification for the workload `api`
    async with load.preparing_clients(), session.running_nodes():
        await preload(session)
        await record_first_digest(session)
        await serial_runs.run_samples()
        await template.run_first()

        # Clients send operations, and the nemesis injects the planned faults. Even now, the guarantees must hold.
        session.recorder.begin("safety")
        record_formation(session)
        observation.start()
        async with template.driving(), audits.running() if audits else nullcontext():
            await load.run()
        if audits and audits.has_stopped_run:  # the user wants to examine the cluster as it is
            await observation.stop(wait=False)
            session.world.keep()
            return
        if session.test.ends_with_clients:  # a quick replay judges only these operations
            await session.nemesis.administrator.finish()
            await observation.stop(wait=False)
            return

        # All faults end.
        session.recorder.begin("heal")
        await session.nemesis.heal_all()
        await session.nemesis.administrator.finish()

        # The nodes repair their data, and serve clients again. Clients test this with a new key.
        session.recorder.begin("recovery")
        await template.finish_drivers()
        if audits:
            await audits.choose_compared_keys()
        new_key = await recover(session)
        await observation.stop()

        # The members report digests of their data, and clients read every key.
        session.recorder.begin("final")
        await compare_digests(session)
        if audits:
            await audits.read_old_keys()
        for part in session.parts():
            await read_final_state(part, new_key)
        await serial_runs.explain_cases()
        await template.run_last()
        await read_restored_markers(session)
        await read_preloaded(session)
        await record_formation_again(session)
