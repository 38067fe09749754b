"""Schedules keep the order of their events in a slower world."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from generators import simulate

from sunder.history.generator import MS, Generator
from sunder.history.history import History, Malformed
from sunder.history.op import NEMESIS, Op
from sunder.history.text import parse
from sunder.nemeses import pacing
from sunder.nemeses.fault import Kill, Restart
from sunder.nemeses.schedule import (
    Schedule,
    TimedFault,
    TimedOp,
    encode_schedule,
    follow_schedule,
    load_schedule,
)

KILL = Kill(("n1",))
RESTART = Restart(("n1",))


def schedule() -> Schedule:
    """Three puts: right after a kill, during the node's restart, and after the restart. The last one uses another key."""
    return Schedule(
        concurrency=3,
        ops=(
            TimedOp(100 * MS, 0, "put", "x", 1, order=20),
            TimedOp(200 * MS, 1, "put", "x", 2, order=40),
            TimedOp(260 * MS, 2, "put", "y", 3, order=50),
        ),
        faults=(TimedFault(100 * MS, KILL, 10), TimedFault(200 * MS, RESTART, 30)),
        end=300 * MS,
    )


def where_faults_take(fault_ms: int, op_ms: int, gen: Generator) -> History:
    def answer(op: Op) -> tuple[int, Op]:
        return (fault_ms if op.process == NEMESIS else op_ms) * MS, op.complete_as("ok", op.value)

    return simulate(gen, concurrency=3, answer=answer)


def began(history: History) -> dict[Any, float]:
    return {o.invoke.value if o.f == "put" else o.f: o.invoke.time / MS for o in history.operations}


def ended(history: History) -> dict[Any, float]:
    return {
        o.invoke.value if o.f == "put" else o.f: o.complete.time / MS
        for o in history.operations
        if o.complete is not None
    }


def test_events_keep_their_order_in_a_slower_world() -> None:
    simulated = where_faults_take(0, 5, follow_schedule(schedule()))
    overtaken = where_faults_take(150, 5, follow_schedule(schedule()))
    assert (
        began(overtaken)[1] < ended(overtaken)["kill"]
    )  # if events do not wait for one another, the put starts before the kill is complete
    kept = where_faults_take(150, 5, follow_schedule(pacing.order_schedule(schedule(), simulated)))
    assert ended(kept)["kill"] <= began(kept)[1] < ended(kept)[1] < began(kept)["restart"]
    assert ended(kept)["restart"] <= began(kept)[2]


def test_a_late_event_delays_all_later_ones() -> None:
    simulated = where_faults_take(0, 5, follow_schedule(schedule()))
    kept = began(where_faults_take(150, 5, follow_schedule(pacing.order_schedule(schedule(), simulated))))
    assert (kept[2], kept[3]) == (500, 560)


def test_concurrent_events_do_not_wait_for_one_another() -> None:
    slow = where_faults_take(80, 5, follow_schedule(schedule()))
    # The second put waits for the first and for the kill, but not for the restart, which was concurrent.
    assert pacing.order_schedule(schedule(), slow).ops[1].after == (10, 20)


def test_a_fault_counts_from_its_injection_and_not_from_its_proof() -> None:
    history = parse(
        """
        nemesis invoke kill {"fault":"kill","nodes":["n1"]}
        0 invoke put 1 key=x
        0 ok put 1 key=x
        nemesis ok kill {"verified":true,"injected_ns":500000,"verified_ns":3000000}
        """
    )
    two = Schedule(
        ops=(TimedOp(100 * MS, 0, "put", "x", 1, order=2),), faults=(TimedFault(100 * MS, KILL, 1),)
    )
    assert pacing.order_schedule(two, history).ops[0].after == (1,)


def test_the_history_of_another_schedule_changes_nothing() -> None:
    other = where_faults_take(0, 5, follow_schedule(msgspec.structs.replace(schedule(), faults=())))
    assert pacing.order_schedule(schedule(), other) == schedule()


def test_the_order_is_saved_with_the_schedule(tmp_path: Path) -> None:
    paced = pacing.order_schedule(schedule(), where_faults_take(0, 5, follow_schedule(schedule())))
    assert paced != schedule()
    assert load_schedule(encode_schedule(paced)) == paced


def test_removed_events_are_not_waited_for() -> None:
    paced = pacing.order_schedule(schedule(), where_faults_take(0, 5, follow_schedule(schedule())))
    alone = msgspec.structs.replace(paced, faults=())
    assert began(where_faults_take(150, 5, follow_schedule(alone))) == {1: 100, 2: 200, 3: 260}
    assert pacing.reconnect_events(alone, paced).ops[0].after == ()


def test_an_event_waits_for_the_predecessor_of_a_removed_one() -> None:
    """A power loss waits for the second put of a client. If that put is removed, it waits for the first."""
    puts = tuple(TimedOp(i * 100 * MS, 0, "put", f"k{i}", i, order=i) for i in range(3))
    whole = Schedule(ops=puts, faults=(TimedFault(250 * MS, KILL, 9, (2,)),))
    for left, waits in (((0, 1), (1,)), ((0,), (0,)), ((), ())):
        part = msgspec.structs.replace(whole, ops=tuple(puts[i] for i in left))
        assert pacing.reconnect_events(part, whole).faults[0].after == waits


def test_an_event_cannot_wait_for_a_later_one() -> None:
    wrong = msgspec.structs.replace(schedule(), ops=(TimedOp(0, 0, "put", "x", 1, order=20, after=(30,)),))
    with pytest.raises(Malformed, match="event 20 waits for event 30, which is not scheduled before it"):
        load_schedule(encode_schedule(wrong))
