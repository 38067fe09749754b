"""The loop of every run. Start reading here: it shows everything that happens, and which file does it.

A `Test` has the database, the world, the workload, the faults and the checkers. A `Session` has what one run of the test
needs: the running nodes, the nemesis, the keys, and the recorder of the history. `execution.py` opens it, and has the
history judged.
"""

from contextlib import aclosing

from sunder.harness.core.ending.final_reads import read_final_state
from sunder.harness.core.ending.late_operations import perform_every_kind
from sunder.harness.core.ending.recovery import recover
from sunder.harness.core.monitoring.observation import Observation
from sunder.harness.core.participant import Participants
from sunder.harness.core.participants import list_participants
from sunder.harness.core.replicas.comparisons import Comparisons
from sunder.harness.core.replicas.watcher import Watcher
from sunder.harness.core.rounds.load import Load
from sunder.harness.core.rounds.settle import Examiner, start_exited_nodes
from sunder.harness.core.session import Session


async def run_rounds(session: Session) -> None:
    """Runs all rounds of a test, and reads what is left. An error ends the run, but the history is kept."""
    load = Load(session)
    watcher = Watcher(session, lambda: load.round.number)  # polls the replicas, and times their convergence
    comparisons = Comparisons(session, watcher)
    examiner = Examiner(session, load, watcher, comparisons)
    observation = Observation(session, load)  # records the state of the nodes in the background
    async with aclosing(load), session.running_nodes(), aclosing(watcher):
        participants = Participants(session, list_participants(session.workload))
        await participants.set_up()
        # The run may already be over: a crash during the first start may have been fatal. Runs that only test the
        # start, or only try large values, also end here.
        if session.stopping.is_set():
            return

        # In each round, clients work while faults are injected. Then the cluster must recover, and sunder examines it.
        session.recorder.begin("safety")
        observation.start()
        async with participants.running():
            await load.start()
            while await load.run_round():
                await session.unless_stopped(examiner.settle(participants))
            await load.finish()

        # If a failure is proved, the user may want to examine the cluster as it is.
        if session.stopping.is_set():
            await observation.stop(wait=False)
            session.world.keep()
            return
        if session.test.ends_with_clients:  # a quick replay judges only these operations
            await session.nemesis.administrator.finish()
            await observation.stop(wait=False)
            return

        # Heal all faults that are still active. In a classic test, which has only one round, most faults are healed
        # here.
        session.recorder.begin("heal")
        await session.nemesis.heal_all()
        await start_exited_nodes(session)
        await session.nemesis.administrator.finish()

        # The nodes repair their data, and serve clients again. Every kind of operation must succeed.
        session.recorder.begin("recovery")
        await participants.wind_down()
        late_keys = await recover(session, watcher, comparisons, watcher.find_rest(load.stopped_ns))
        await observation.stop()

        # Clients read every key.
        session.recorder.begin("final")
        await comparisons.compare_members_at_end()
        await participants.before_final_reads()
        for part in session.parts():
            await read_final_state(part, watcher, late_keys.get(part.workload.name, ()))
            if part.workload.has_model:
                await perform_every_kind(part)
        await participants.finish()
