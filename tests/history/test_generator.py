"""Generators under a simulated clock, and properties that all of them have."""

from collections import Counter
from typing import Any

import pytest
from generators import count, imperfect, simulate
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sunder.history.generator import (
    MS,
    SECOND,
    Ask,
    Context,
    Generator,
    any_of,
    draws,
    fn,
    stagger,
    time_limit,
)
from sunder.history.history import History
from sunder.nemeses.fault import Kill
from sunder.nemeses.schedule import Schedule, TimedFault, follow_schedule

law = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
"""No deadline: slow machines must not fail tests."""


def at(history: History) -> list[int]:
    return [o.invoke.time for o in history.operations]


def test_a_function_that_returns_anything_else_is_rejected() -> None:
    gen = fn("write", lambda ctx, i: "write")  # pyright: ignore[reportArgumentType]  the mistake under test
    with pytest.raises(AssertionError, match="the function of 'write' returned 'write': return an Ask"):
        simulate(gen)


def test_stagger_keeps_its_rate_over_all_threads() -> None:
    h = simulate(stagger(MS, count(most=2000)), concurrency=10)
    assert h.operations[-1].invoke.time == pytest.approx(2000 * MS, rel=0.05)
    gaps = [b - a for a, b in zip(at(h), at(h)[1:], strict=False)]
    assert max(gaps) < 2 * MS
    assert min(gaps) < MS / 10


def test_stagger_makes_no_burst_after_a_long_wait() -> None:
    h = simulate(
        stagger(MS, count(most=20)),
        concurrency=1,
        answer=lambda op: (100 * MS if op.value == 0 else 0, op.complete_as("ok")),
    )
    times = at(h)
    assert times[1] >= 100 * MS
    assert times[-1] >= times[1] + 10 * MS


def test_a_busy_generator_does_not_starve_another() -> None:
    faults = tuple(TimedFault(i * 100 * MS, Kill(("n1",)), i) for i in range(10))
    load = stagger(MS // 10, count())
    h = simulate(
        time_limit(SECOND, any_of(load, follow_schedule(Schedule(concurrency=3, faults=faults)))),
        concurrency=3,
    )
    assert len(h.nemesis) == 10


def test_a_time_limit_holds_even_if_every_client_hangs() -> None:
    h = simulate(
        any_of(time_limit(5 * MS, count()), stagger(20 * MS, count("later", most=1))),
        concurrency=2,
        answer=lambda op: (60 * SECOND, op.complete_as("info")),
    )
    assert [o.f for o in h.operations] == ["put", "put", "later"]


def test_any_of_alternates_and_continues_when_one_is_finished() -> None:
    h = simulate(any_of(count("a", 2), count("b", 4)), concurrency=1)
    assert [o.f for o in h.operations] == ["a", "b", "a", "b", "b", "b"]


def test_threads_do_not_fall_in_step_with_a_pattern_of_operations() -> None:
    h = simulate(fn("ab", lambda ctx, i: Ask("ab"[i % 2]) if i < 1000 else None), concurrency=10)
    pairs = Counter((o.process, o.f) for o in h.operations)
    assert len(pairs) == 20


def test_after_info_a_thread_continues_as_a_new_process() -> None:
    h = simulate(count(most=4), concurrency=1, answer=lambda op: (5, op.complete_as("info")))
    assert [o.process for o in h.operations] == [0, 1, 2, 3]


def test_draws_depend_only_on_seed_and_identity() -> None:
    draw = draws(7)
    first = draw("gap", 1)
    draw("gap", 2)
    assert draw("gap", 1) == first == draws(7)("gap", 1)
    assert len({first, draw("gap", 2), draw("other", 1), draws(8)("gap", 1)}) == 4


# Properties


def trees() -> st.SearchStrategy[Generator]:
    leaf = st.builds(count, st.sampled_from(["a", "b"]), st.integers(0, 4))

    def grow(inner: st.SearchStrategy[Generator]) -> st.SearchStrategy[Generator]:
        return st.one_of(
            st.lists(inner, min_size=1, max_size=3).map(lambda gens: any_of(*gens)),
            st.builds(stagger, st.integers(0, 30), inner),
            st.builds(time_limit, st.integers(0, 100), inner),
        )

    return st.recursive(leaf, grow, max_leaves=8)


@law
@given(trees(), st.integers(2, 4))
def test_every_preset_ends_and_gives_each_process_one_operation_at_a_time(
    gen: Generator, concurrency: int
) -> None:
    h = simulate(gen, concurrency=concurrency, answer=imperfect)
    open_of: set[Any] = set()
    for e in h.events:
        if e.type == "invoke":
            assert e.process not in open_of
            open_of.add(e.process)
        else:
            open_of.remove(e.process)
    assert not open_of
    assert [e.time for e in h.events] == sorted(e.time for e in h.events)


@law
@given(trees())
def test_calling_op_twice_has_no_effect(gen: Generator) -> None:
    """`op` is a pure function of the generator and the context."""

    class Twice:
        def __init__(self, gen: Generator) -> None:
            self.gen = gen

        def op(self, ctx: Context) -> Any:
            self.gen.op(ctx)
            step = self.gen.op(ctx)
            return step and (step[0], Twice(step[1]))

    assert simulate(Twice(gen), answer=imperfect).events == simulate(gen, answer=imperfect).events
