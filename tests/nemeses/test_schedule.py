"""Schedules: how they are made from finished runs, and how they are run again."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from generators import imperfect, simulate
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sunder.history.generator import MS, Ask, Generator, any_of, fn, stagger, time_limit
from sunder.history.history import History, Malformed
from sunder.history.op import Header, Op
from sunder.history.text import parse
from sunder.nemeses.fault import HealPartition, Kill, Partition, Restart, Skew
from sunder.nemeses.schedule import (
    Schedule,
    TimedFault,
    TimedOp,
    aimed_at_leader,
    encode_schedule,
    follow_schedule,
    load_schedule,
)

law = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
"""No deadline: slow machines must not fail tests."""

KILL = Kill(("n1",))


def run_under_faults() -> History:
    """A run with all its phases."""

    def load(ctx: Any, i: int) -> Ask:
        return Ask("put", "y", i) if i % 2 else Ask("get", "x")

    kills = tuple(TimedFault(t * MS, KILL, t) for t in range(5, 200, 20))
    final: Generator = fn("read", lambda c, i: Ask("get", "x", meta={"final": True}) if i < 2 else None)
    return simulate(
        "safety",
        time_limit(
            200 * MS,
            any_of(
                stagger(MS // 4, fn("load", load)), follow_schedule(Schedule(concurrency=3, faults=kills))
            ),
        ),
        "heal",
        follow_schedule(Schedule(concurrency=3, faults=(TimedFault(0, Restart(("n1",))),))),
        final,
        concurrency=3,
        answer=imperfect,
    )


def invocations(history: History, until: int | None = None) -> list[tuple[Any, ...]]:
    return [
        (o.invoke.time, o.process, o.f, o.key, o.invoke.value)
        for o in history.operations
        if until is None or o.index < until
    ]


def recovered(history: History, concurrency: int) -> Schedule:
    header = msgspec.structs.replace(history.header, config={"concurrency": concurrency})
    return Schedule.from_history(History(header, history.events))


def test_a_schedule_holds_client_operations_and_faults_up_to_the_heal() -> None:
    history = run_under_faults()
    schedule = recovered(history, 3)
    assert 500 < len(schedule.ops) < 1100
    assert 4 < len(schedule.faults) < 20
    assert schedule.end == history.events[history.phases["heal"]].time
    assert not any(o.meta.get("final") for o in schedule.ops)
    assert all(f.fault == KILL for f in schedule.faults)


def test_a_schedule_omits_nested_requests_observations_and_final_reads() -> None:
    history = parse("""
        0       invoke add  1 key=x
        0       invoke get    key=x
        0       ok     get  [] key=x
        0       ok     add  1 key=x
        probe   invoke hints  node=n1
        probe   ok     hints []
        1       invoke read   key=x final=true
        1       ok     read [1] key=x
    """)
    schedule = recovered(history, 2)
    assert schedule.ops == (TimedOp(0, 0, "add", "x", 1),)
    assert schedule.end == 0


def test_running_a_schedule_repeats_the_run() -> None:
    history = run_under_faults()
    schedule = load_schedule(encode_schedule(recovered(history, 3)))
    again = simulate("safety", follow_schedule(schedule), "heal", concurrency=3, answer=imperfect)
    healed = history.phases["heal"]
    assert any(isinstance(o.process, int) and o.process > 100 for o in history.operations), (
        "processes were renewed"
    )
    assert [e for e in again.events if e.index <= healed] == [e for e in history.events if e.index <= healed]


def test_a_busy_thread_delays_its_next_operations() -> None:
    ops = (*(TimedOp(t, 0, "put", "x", t) for t in (0, 10, 20)), TimedOp(15, 1, "get", "x"))
    h = simulate(
        follow_schedule(Schedule(concurrency=2, ops=ops)),
        answer=lambda op: (100 if op.value == 0 else 1, op.complete_as("ok")),
    )
    assert invocations(h) == [
        (0, 0, "put", "x", 0),
        (15, 1, "get", "x", None),
        (100, 0, "put", "x", 10),
        (101, 0, "put", "x", 20),
    ]


def test_equal_times_keep_their_order() -> None:
    ops = (TimedOp(5, 1, "b", order=1), TimedOp(5, 0, "c", order=2), TimedOp(5, 2, "a", order=0))
    faults = (TimedFault(5, KILL, order=3),)
    h = simulate(follow_schedule(Schedule(concurrency=3, ops=ops, faults=faults)), concurrency=3)
    assert [o.f for o in h.operations] == ["a", "b", "c", "kill"]
    assert h.nemesis[0].invoke.value == KILL


def test_nothing_more_happens_before_the_end() -> None:
    h = simulate(follow_schedule(Schedule(ops=(TimedOp(5, 0, "get"),), end=50)), "heal", concurrency=1)
    assert h.events[-1].time == 50


def test_the_number_of_clients_comes_from_the_header() -> None:
    events = [Op(7, "invoke", "get", "x")]
    schedule = Schedule.from_history(
        History(Header(config={"concurrency": 5}, seed=3, workload="register"), events)
    )
    assert (schedule.concurrency, schedule.ops[0].thread) == (5, 2)
    assert (schedule.seed, schedule.workload, schedule.config) == (3, "register", {"concurrency": 5})
    with pytest.raises(Malformed, match="does not say how many clients"):
        Schedule.from_history(History(Header(), events))


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"", "this is not a schedule"),
        (b"\x00\xff", "line 1: this is not valid UTF-8"),
        (b"[1]", "this is not a schedule"),
        (b"[" * 50_000, "this is not a schedule"),
        (b"{}", "this is not a schedule"),
        (b'{"format":"sunder-history"}', "this is not a schedule"),
        (b'{"format":"sunder-schedule","version":9}', "has format version 9"),
        (b'{"format":"sunder-schedule","version":1,"seeed":1}', "seeed"),
        (b'{"format":"sunder-schedule","version":1,"seed":"x"}', "this is not a schedule (Expected"),
        (b'{"format":"sunder-schedule","version":1,"concurrency":0}', "choose 1 to 10000 clients"),
        (
            b'{"format":"sunder-schedule","version":1,"ops":[{"time":1,"thread":1,"f":"get"}]}',
            "operation 0 is for thread 1, but the schedule has 1 thread",
        ),
        (
            b'{"format":"sunder-schedule","version":1,"ops":[{"time":-1,"thread":0,"f":"get"}]}',
            "Expected `int` >= 0 - at `$.ops[0].time`",
        ),
        (
            b'{"format":"sunder-schedule","version":1,"ops":[{"time":1,"thread":0,"f":"get","key":[1]}]}',
            "this is not a schedule (Expected",
        ),
        (
            b'{"format":"sunder-schedule","version":1,"faults":[{"time":1,"fault":"kill"}]}',
            "(Expected `object`, got `str` - at `$.faults[0].fault`)",
        ),
        (
            b'{"format":"sunder-schedule","version":1,"faults":[{"time":-1,"fault":{"fault":"kill","nodes":[]}}]}',
            "Expected `int` >= 0 - at `$.faults[0].time`",
        ),
    ],
)
def test_invalid_schedules_are_explained_in_one_line(tmp_path: Path, content: bytes, said: str) -> None:
    path = tmp_path / "schedule.json"
    path.write_bytes(content)
    for source in (path, content):
        with pytest.raises(Malformed) as problem:
            load_schedule(source)
        assert said in str(problem.value)
        assert "\n" not in str(problem.value)


def test_a_missing_schedule_is_reported(tmp_path: Path) -> None:
    with pytest.raises(Malformed, match="No such file"):
        load_schedule(tmp_path / "schedule.json")
    with pytest.raises(Malformed, match="Is a directory"):
        load_schedule(tmp_path)


timed_ops = st.builds(
    TimedOp,
    st.integers(0, 300),
    st.integers(0, 2),
    st.sampled_from(["get", "put"]),
    st.sampled_from(["x", "y"]),
    st.integers() | st.none(),
    st.dictionaries(st.text(max_size=3), st.integers(), max_size=1),
    st.integers(0, 1000),
)
schedules = st.builds(
    Schedule,
    seed=st.integers(0, 2**63 - 1),
    concurrency=st.just(3),
    ops=st.lists(timed_ops, max_size=12).map(tuple),
    faults=st.lists(
        st.builds(TimedFault, st.integers(0, 300), st.just(KILL), st.integers(0, 1000)), max_size=3
    ).map(tuple),
    end=st.integers(0, 500),
)


@pytest.mark.slow
@law
@given(schedules)
def test_every_event_runs_once_in_order_and_never_early(schedule: Schedule) -> None:
    h = simulate(follow_schedule(schedule), concurrency=3, answer=imperfect)
    assert len(h.operations) == len(schedule.ops) + len(schedule.faults)
    for thread in range(3):
        mine = sorted((o for o in schedule.ops if o.thread == thread), key=lambda o: (o.time, o.order))
        done = [o for o in h.client if isinstance(o.process, int) and o.process % 3 == thread]
        assert [(o.f, o.key, o.invoke.value) for o in done] == [(o.f, o.key, o.value) for o in mine]
        assert all(o.invoke.time >= planned.time for o, planned in zip(done, mine, strict=True))


@pytest.mark.slow
@law
@given(schedules)
def test_the_schedule_of_a_run_gives_the_same_run(schedule: Schedule) -> None:
    first = simulate(follow_schedule(schedule), concurrency=3, answer=imperfect)
    second = simulate(follow_schedule(recovered(first, 3)), concurrency=3, answer=imperfect)
    assert second.events == first.events


def test_faults_that_hit_the_leader_are_aimed_at_it_again() -> None:
    cut = Partition("isolate", (("n3", "n1"), ("n2", "n3")))
    found = (
        TimedFault(1, cut, aim="leader"),
        TimedFault(2, Kill(("n3",)), aim="leader"),
        TimedFault(3, Kill(("n1",))),
        TimedFault(3, Skew({"n1": 5})),
        TimedFault(4, Restart(("n3",))),
        TimedFault(5, Restart(("n1",))),
        TimedFault(6, HealPartition()),
    )
    assert [each.fault for each in aimed_at_leader(Schedule(faults=found)).faults] == [
        Partition("isolate", (("leader", "n1"), ("n2", "leader"))),
        Kill(("leader",)),
        Kill(("n1",)),
        Skew({"n1": 5}),
        Restart(("leader",)),
        Restart(("n1",)),
        HealPartition(),
    ]


def test_a_schedule_may_be_saved_on_windows() -> None:
    schedule = Schedule(ops=(TimedOp(0, 0, "get", "x"),))
    assert load_schedule(b"\xef\xbb\xbf" + encode_schedule(schedule).replace(b"\n", b"\r\n")) == schedule
