"""Runs single phases at the end of a run."""

from sunder.harness.core.ending import final_reads, recovery
from sunder.harness.core.replicas.comparisons import Comparisons
from sunder.harness.core.replicas.watcher import Watcher


def open_watcher(session):
    return Watcher(session, lambda: 1)


async def recover(session):
    watcher = open_watcher(session)
    return await recovery.recover(session, watcher, Comparisons(session, watcher), watcher.find_rest(0))


async def read_final_state(session):
    await final_reads.read_final_state(session, open_watcher(session), ())
