"""Runs single phases at the end of a run."""


async def recover(run):
    await run.recovery.recover(run.watcher.find_rest(0))


async def read_final_state(run):
    await run.recovery.read_keys(run.session)
