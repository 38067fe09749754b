"""Runs a test. Start reading here: `run` and `run_phases` show everything that happens, and which file does it.

A `Test` has the database, the world, the workload, the faults and the checkers. A `Session` has what one run of the test
needs: the running nodes, the nemesis, and the recorder of the history.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from time import perf_counter

from sunder.checkers.verdict import Valid
from sunder.harness.core.cluster.cluster import Cluster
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
from sunder.harness.judging.result import Recorded, Result, build_result
from sunder.harness.judging.verdicts import Failure, judge
from sunder.history.journal import read_journal


def run(
    test: Test, *, folder: Path | None = None, progress: Callable[[Progress], None] | None = None
) -> Result:
    """Runs a test and judges its history. If a folder is given, the history is written there during the run."""
    began = perf_counter()

    def record_here() -> Recorded:
        cluster = Cluster.open(
            replace(test), folder
        )  # with a new copy of the database, whose hooks may keep state
        return open_session(cluster, folder, progress).record(run_phases)

    recorded = test.world.record(test, folder, progress, record_here)
    history = read_journal(recorded.journal)
    # The history lacks an error if the error kept sunder from writing it.
    failure = Failure(recorded.errors[0], recorded.is_partial) if recorded.errors else None
    decision = judge(history, failure=failure, witnesses=test.observes)
    if folder is not None and decision.verdict is not Valid.INVALID:
        test.world.discard_evidence(folder)
    seconds = perf_counter() - began
    return build_result(decision, history, recorded=recorded, repeated=test.schedule, seconds=seconds)


async def run_phases(session: Session) -> None:
    """Runs all phases of a test. An error in one of them ends the run, but the history is kept."""
    template = Template(session)  # the commands of the workload `template`
    load = Load(session, template)
    observation = Observation(session, load)  # records the state of the nodes in the background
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
        async with template.driving():
            await load.run()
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
        new_key = await recover(session)
        await observation.stop()

        # The members report digests of their data, and clients read every key.
        session.recorder.begin("final")
        await compare_digests(session)
        for part in session.parts():
            await read_final_state(part, new_key)
        await serial_runs.explain_cases()
        await template.run_last()
        await read_restored_markers(session)
        await read_preloaded(session)
        await record_formation_again(session)
