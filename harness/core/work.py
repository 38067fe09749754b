"""Chooses what a run does with its cluster. Every cluster is a run, so every cluster has a history to judge."""

from sunder.harness.core.assembly import Assembly
from sunder.harness.core.runner import run_rounds
from sunder.harness.judging.result import Recorded


def record_work(run: Assembly) -> Recorded:
    """Runs the rounds, or the steps of `sunder try`, and returns what was recorded."""
    if not run.test.trial:
        return run.lifespan.record(run_rounds(run))
    from sunder.harness.core.trials.smoke_test import try_database

    return run.lifespan.record(try_database(run.session, run.lifespan))
