"""Runs a test. Start reading here: `run` and `live` show everything that happens, and which file does it.

A `Test` names the database, the workload, the faults and the checkers. A `Session` contains what a run of the test
needs: the nodes, the connections to them, and the recorder of the history.
"""

from collections.abc import Callable
from pathlib import Path
from time import perf_counter

from sunder.harness.config.settings import Settings
from sunder.harness.run.final_reads import read_final_state, read_restored_markers
from sunder.harness.run.load import Load
from sunder.harness.run.observation import Observation, record_formation, record_formation_again
from sunder.harness.run.outcomes import judged
from sunder.harness.run.plans import plan
from sunder.harness.run.preload import preload, read_preloaded
from sunder.harness.run.recovery import recover
from sunder.harness.run.session import Session, record
from sunder.harness.run.test import Outcome, Progress
from sunder.nemeses.schedule import Schedule


def run(
    settings: Settings,
    schedule: Schedule | None = None,
    *,
    folder: Path | None = None,
    progress: Callable[[Progress], None] | None = None,
    lean: bool = False,
) -> Outcome:
    """Runs a test and judges its history. If a folder is given, the history is written there during the run.

    A schedule contains the operations and faults of an earlier run, which this run then repeats. `lean` skips everything
    that the verdict on these operations does not need.
    """
    began = perf_counter()
    test = plan(settings, schedule, lean=lean)
    if test.settings.world == "vm":
        from sunder.harness.run.emulated import record_in_emulated_machine

        recorded = record_in_emulated_machine(test, folder, progress)  # runs `live` there
    else:
        recorded = record(test, live, folder, progress)  # opens a `Session`, and runs `live` in it
    return judged(test, recorded, folder, seconds=perf_counter() - began)


async def live(session: Session) -> None:
    """Runs all phases of a test. An error in one of them ends the run, but the history is kept."""
    load = Load(session)
    observation = Observation(session, load)  # records the state of the nodes in the background
    async with session.running_nodes():
        await preload(session)

        # Clients send operations, and the nemesis injects the planned faults. Even now, the database must keep its guarantees.
        session.recorder.begin("safety")
        record_formation(session)
        observation.start()
        await load.run()
        if session.test.ends_with_clients:  # a quick replay judges only these operations
            await observation.stop(wait=False)
            return

        # All faults end.
        session.recorder.begin("heal")
        await session.nemesis.heal_all()

        # The nodes repair their data, and serve clients again. Clients test this with a new key.
        session.recorder.begin("recovery")
        new_key = await recover(session)
        await observation.stop()

        # Each node says what it stores, and then clients read every key. This order matters, because reads repair replicas
        # and would hide differences.
        session.recorder.begin("final")
        for part in session.parts():
            await read_final_state(part, new_key)
        await read_restored_markers(session)
        await read_preloaded(session)
        await record_formation_again(session)
