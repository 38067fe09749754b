"""Chooses what a session does with its cluster. Every cluster has a session, so every cluster has a history to judge."""

from collections.abc import Callable, Coroutine
from typing import Any

from sunder.harness.core.runner import run_rounds
from sunder.harness.core.session import Session
from sunder.harness.core.spec.test import Test


def choose_work(test: Test) -> Callable[[Session], Coroutine[Any, Any, None]]:
    """Returns the argument for `Session.record`: the rounds of a run, or the steps of `sunder try`."""
    if not test.trial:
        return run_rounds
    from sunder.harness.core.trials.smoke_test import try_database

    return try_database
