"""Judges a history with both engines: plain code and kernels."""

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from sunder.checkers.running import run_checker
from sunder.checkers.verdict import Checker, Valid, Verdict
from sunder.history import compiled
from sunder.history.history import History


@contextmanager
def kernels_judge_every_history() -> Iterator[None]:
    before, compiled.worthwhile = compiled.worthwhile, lambda events: True
    try:
        yield
    finally:
        compiled.worthwhile = before


def agree(checker: Checker, history: History) -> Verdict:
    """Checks that kernels and plain code give the same verdict, and returns it."""
    assert not history.suits_kernels, len(history)
    plain = run_checker(checker.name, history)
    with kernels_judge_every_history():
        assert history.run_kernels(lambda history: history.columns) is not None
        fast = run_checker(checker.name, history)
    assert plain.valid is not Valid.HARNESS_ERROR, plain
    assert fast == plain
    assert msgspec.json.encode(fast) == msgspec.json.encode(plain)
    return plain
