"""The figures of simulated runs are those of the nodes' own state. tests/benchmarks/bench_true_figures.py makes more runs."""

import pytest
from other_process import run_each
from true_figures import Compare, draw_settings


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "figure"), [(None, "heals"), ("client-actor", "lost"), ("no-dots", "siblings")]
)
def test_the_figures_are_true(bug, figure):
    found = [*run_each([draw_settings(bug, seed, seconds=4) for seed in range(1, 5)], Compare)]
    assert [text for each in found for text in each.differences] == []
    assert any(getattr(each, figure) for each in found)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [178, 225], ids=["replaced by an unacknowledged write", "truncated clock"])
def test_a_write_is_followed_although_no_vector_clock_shows_that_a_replica_lacks_it(seed):
    found = Compare(settings=draw_settings(None, seed)).run()
    assert found.heals and not found.differences
