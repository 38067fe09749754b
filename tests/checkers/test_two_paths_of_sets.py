"""Plain code and kernels give equal verdicts for sets."""

import pytest
from hypothesis import HealthCheck, given, settings
from tiny_histories import element_histories
from two_paths import agree

from examples import MANY
from sunder.checkers.collections.set_full import SetFull
from sunder.history.history import History

some = settings(max_examples=200, deadline=None, suppress_health_check=list(HealthCheck))
many = settings(parent=some, max_examples=MANY)


@pytest.mark.slow
@some
@given(element_histories())
def test_sets(history: History) -> None:
    agree(SetFull(), history)


@pytest.mark.slow
@many
@given(element_histories())
def test_many_sets(history: History) -> None:
    agree(SetFull(), history)
