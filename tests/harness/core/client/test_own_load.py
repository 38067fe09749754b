"""Clients can choose the order, the shares and the arguments of their operations, and hold locks for a time."""

import asyncio
from collections import Counter
from itertools import islice
from typing import Any

import pytest
import simulated_time

import sunder
from sunder.harness.common.errors import UsageError
from sunder.harness.config.modelled import workload
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.client.own_load import shape_load
from sunder.history.generator import SECOND, draws, sequence, stagger
from sunder.history.op import HOLD, Op
from sunder.workloads import WORKLOADS
from sunder.workloads.workload import Options


def asked(load: Any, workload: str = "queue", count: int = 400, faults: tuple[str, ...] = ()) -> list[Any]:
    """Returns the first operations of a workload for a client with this `load`."""
    client = type("Client", (sunder.Client,), {"load": load})()
    generator = shape_load(WORKLOADS[workload], Options(), client, lambda: faults)
    return [*islice(sequence(generator, draws(1)), count)]


def test_a_dict_sets_the_share_of_each_operation() -> None:
    operations = asked({"enqueue": 3, "dequeue": 1})
    assert Counter(each.f for each in operations) == {"enqueue": 306, "dequeue": 94}
    sent = [each.value for each in operations if each.f == "enqueue"]
    assert len({*sent}) == len(sent)  # every message is still unique


def test_a_compare_and_set_expects_the_latest_write() -> None:
    values: dict[str, int] = {}
    for each in asked({"write": 1, "cas": 3}, "cas-register"):
        expected, new = each.value if each.f == "cas" else (None, each.value)
        assert each.f == "put" or expected == values.get(each.key, expected)
        values[each.key] = new


def test_a_method_decides_what_comes_next() -> None:
    def load(_client: sunder.Client, now: sunder.Now) -> Any:
        if now.number < 2:
            return "enqueue"
        return ("enqueue", "urgent", now.number) if "partition" in now.faults else {"dequeue": 1}

    calm, split = asked(load, count=4), asked(load, count=4, faults=("partition",))
    assert [each.f for each in calm] == ["enqueue", "enqueue", "dequeue", "dequeue"]
    assert [(each.key, each.value) for each in split[2:]] == [("urgent", 2), ("urgent", 3)]


def test_a_method_can_wait() -> None:
    def load(_client: sunder.Client, now: sunder.Now) -> str | None:
        times.append(now.seconds)
        return "enqueue" if now.seconds >= 2 else None

    times: list[float] = []
    assert asked(load, count=1)[0].f == "enqueue"
    assert 2 <= times[-1] < 2.1


@pytest.mark.parametrize(
    ("load", "problem"),
    [
        ({"enqeue": 1}, "unknown operation of queue in `load` 'enqeue'.*enqueue"),
        ({"enqueue": "often"}, "`load` cannot work: TypeError"),
        (("enqueue",), r"`load` returned \('enqueue',\), but should return the name of an operation"),
    ],
)
def test_a_wrong_load_is_refused(load: Any, problem: str) -> None:
    with pytest.raises(UsageError, match=problem):
        asked(load)


@pytest.mark.slow
def test_clients_hold_locks_for_up_to_the_chosen_time() -> None:
    result = sunder.run(workload="lock", hold="5s", time="60s", seed=1, nemesis="none")
    held = [
        (release.invoke.time - acquired.complete.time) / SECOND
        for acquired in result.history.operations
        if acquired.f == "acquire" and acquired.type == "ok" and acquired.complete
        for release in result.history.operations
        if (release.f, release.key, release.invoke.value) == ("release", acquired.key, acquired.value)
    ]
    assert result.verdict == "valid"
    assert len(held) > 20
    assert 3 < max(held) < 6
    assert sunder.replay(result.schedule).history.events == result.history.events


def test_own_objects_can_be_held_too() -> None:
    generator = WORKLOADS["append"].generator(Options(hold_seconds=2))
    held = [ask.meta[HOLD] for ask in islice(sequence(stagger(0, generator), draws(1)), 100)]
    assert SECOND < max(held) < 2 * SECOND


def test_a_transaction_may_stay_open_for_longer_than_the_time_limit() -> None:
    class Slow(sunder.Client):
        timeout_seconds = 0.1

        async def open(self, node: sunder.Node) -> None: ...

        async def txn(self, steps: Any) -> Any:
            await asyncio.sleep(self.hold_seconds)
            return steps

    async def main() -> str:
        connection = DriverConnection(Slow, lambda _: sunder.Node("n1", "here", 1), workload="append")
        client = WORKLOADS["append"].invoker(connection, 0, Options())
        steps = [["append", "k0", 1]]
        asked = client.prepare(Op(0, "invoke", "txn", None, steps, meta={HOLD: SECOND // 5}))
        recorder: Any = None  # this client does not use it
        return (await client.invoke(asked, recorder)).type

    assert simulated_time.run(main()) == "ok"


def test_an_operation_cas_of_a_model_has_any_value() -> None:
    class Modelled(sunder.Client):
        load = {"cas": 1, "read": 1}  # noqa: RUF012

        def read(self, key: str) -> None: ...

        def cas(self, key: str, value: int) -> None: ...

    generator = shape_load(workload("mine", Modelled), Options(), Modelled(), lambda: ())
    asks = [*islice(sequence(generator, draws(0)), 20)]
    assert {type(each.value) for each in asks if each.f == "cas"} == {int}
