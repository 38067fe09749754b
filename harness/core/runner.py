"""The loop of every run. Start reading here: it shows everything that happens, and which file does it.

A `Test` has the database, the world, the workload, the faults and the checkers. An `Assembly` has the parts that one run
of the test needs, such as the nemesis and the watcher of the replicas. `execution.py` has the history judged.
"""

from contextlib import aclosing

from sunder.harness.core.assembly import Assembly
from sunder.harness.core.ending.late_operations import perform_every_kind


async def run_rounds(run: Assembly) -> None:
    """Runs all rounds of a test, and reads what is left. An error ends the run, but the history is kept."""
    session, nemesis, load, watcher = run.session, run.nemesis, run.load, run.watcher
    async with aclosing(load), run.lifespan.running_nodes(), aclosing(watcher):
        participants = run.participants
        await participants.set_up()
        # The run may already be over: a crash during the first start may have been fatal. Runs that only test the
        # start, or only try large values, also end here.
        if session.stopping.is_set():
            return

        # In each round, clients work while faults are injected. Then the cluster must recover, and sunder examines it.
        session.recorder.begin("safety")
        observation = run.start_observation()  # records the state of the nodes in the background
        async with participants.running():
            await load.start()
            while await load.run_round():
                await run.settle()
            await load.finish()

        # If a failure is proved, the user may want to examine the cluster as it is.
        if session.stopping.is_set():
            await observation.stop(wait=False)
            session.world.keep()
            return
        if session.test.ends_with_clients:  # a quick replay judges only these operations
            await nemesis.administrator.finish()
            await observation.stop(wait=False)
            return

        # Heal all faults that are still active. In a classic test, which has only one round, most faults are healed
        # here.
        session.recorder.begin("heal")
        await nemesis.heal_all()
        await nemesis.start_exited_nodes()
        await nemesis.administrator.finish()

        # The nodes repair their data, and serve clients again. Every kind of operation must succeed.
        session.recorder.begin("recovery")
        await participants.wind_down()
        await run.recovery.recover(watcher.find_rest(load.stopped_ns))
        await observation.stop()

        # Clients read every key.
        session.recorder.begin("final")
        await run.comparisons.compare_members_at_end()
        await participants.before_final_reads()
        for part in session.parts():
            await run.recovery.read_keys(part)
            await run.polling.look_for_exits()
            if part.workload.has_model:
                await perform_every_kind(part, run.keys)
        await participants.finish()
