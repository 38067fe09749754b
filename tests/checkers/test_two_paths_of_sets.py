"""Plain code and kernels give equal verdicts for sets."""

import pytest
from hypothesis import HealthCheck, given, settings
from tiny_histories import element_histories
from two_paths import agree

from examples import MANY
from sunder.checkers.collections.set_full import SetFull
from sunder.history.history import History


@pytest.mark.slow
@settings(max_examples=MANY, suppress_health_check=list(HealthCheck))
@given(element_histories())
def test_many_sets(history: History) -> None:
    agree(SetFull(), history)
