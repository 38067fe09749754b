"""With `--set large_values=true`, the database gets long text, and the history keeps only numbers."""

from collections.abc import Callable
from typing import Any, ClassVar

import pytest
from building import open_cluster, open_run, problems_of, run_load
from virtual_world import VirtualWorld

import sunder
from sunder.checkers.running import check_all
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.variation import draw_settings
from sunder.history.history import History
from sunder.history.journal import read_journal

LIMIT = 70_000


class Memory(sunder.Client):
    """A database in this process. Reads return what `damage` makes of a text."""

    timeout_seconds = 0
    written: ClassVar[list[Any]] = []
    lists: ClassVar[dict[str, list[Any]]] = {}
    damage: ClassVar[Callable[[str], Any]]

    async def open(self, node: sunder.Node) -> None: ...

    async def write(self, key: str, value: Any) -> None:
        self.written.append(value)
        self.lists.setdefault(key, []).append(value)

    async def read(self, key: str) -> Any:
        value = self.lists.get(key, [None])[-1]
        return Memory.damage(value) if isinstance(value, str) else value

    async def cas(self, key: str, old: Any, new: Any) -> bool:
        if is_equal := self.lists.get(key, [None])[-1] == old:
            await self.write(key, new)
        return is_equal

    async def watch(self, key: str, position: int) -> list[Any]:
        return [*enumerate(self.lists.get(key, ()), 1)][position:]

    async def enqueue(self, key: str, message: Any) -> None:
        await self.write(key, message)

    async def dequeue(self, key: str) -> Any:
        return self.lists[key].pop(0) if self.lists.get(key) else None

    async def send(self, partition: str, record: Any) -> int:
        await self.write(partition, record)
        return len(self.lists[partition]) - 1

    async def poll(self, offsets: dict[str, int]) -> list[Any]:
        every = ((name, at, each) for name in offsets for at, each in enumerate(self.lists.get(name, ())))
        return [(name, at, each) for name, at, each in every if at >= offsets[name]]


class Undeclared(sunder.Database):
    client, port = Memory, 1

    def command(self, node: sunder.Node, nodes: Any) -> str:
        return "true"


class Declared(Undeclared):
    tolerance = sunder.Tolerance(value_bytes_max=LIMIT)


class Short(Undeclared):
    tolerance = sunder.Tolerance(value_bytes_max=0)


def run(workload: str, damage: Callable[[str], Any] = str.encode, *, large_values: bool = True) -> History:
    Memory.written.clear()
    Memory.lists.clear()
    Memory.damage = damage
    world = VirtualWorld()
    more = {"large_values": large_values, "time_seconds": 3, "rounds": 1, "keys": 2}
    parts: Any = open_run(open_cluster(Declared(), world, workload, **more))
    world.run(run_load(parts))
    return read_journal(parts.session.journal.bytes())


@pytest.mark.parametrize("workload", ["register", "cas-register", "watch", "queue", "log"])
def test_the_history_is_the_same_as_with_short_values(workload: str) -> None:
    short = run(workload, large_values=False)
    assert {type(each) for each in Memory.written} == {int}
    assert run(workload).events == short.events
    assert {type(each) for each in Memory.written} == {int, str}


def test_the_sizes_lie_around_the_usual_boundaries_and_within_the_limit() -> None:
    run("register")
    sizes = [len(each.encode()) for each in Memory.written if isinstance(each, str)]
    assert max(sizes) == LIMIT
    for boundary in (512, 4_096, 32_768):
        assert {size > boundary for size in sizes if abs(size - boundary) <= 64} == {True, False}


@pytest.mark.parametrize("workload", ["register", "cas-register"])
@pytest.mark.parametrize(
    ("damage", "words"),
    [
        (lambda text: text[:300], "cut to 300 of its"),
        (lambda text: text[:300].encode() + b"\xff" + text[301:].encode(), "changed after 300 of its"),
        (lambda text: text + "a", "changed after"),
        (lambda text: text[20:], "bytes, CRC"),
    ],
    ids=["cut", "changed", "longer", "without its number"],
)
def test_a_damaged_value_is_an_anomaly_in_few_words(workload: str, damage: Any, words: str) -> None:
    history = run(workload, damage)
    [verdict] = check_all(history, ["linearizability"])
    assert verdict.anomalies[0].kind == "phantom"
    assert words in verdict.anomalies[0].message
    assert max(len(str(each.value)) for each in history.events) < 200


def test_a_test_that_cannot_have_large_values_says_why() -> None:
    class Shared(Undeclared):
        deployment = sunder.Deployment(isolated=False)

    class Tiny(Undeclared):
        tolerance = sunder.Tolerance(value_bytes_max=10)

    assert problems_of(Declared(), large_values=True) == []
    assert "declare it" in problems_of(Shared(), large_values=True)[0]
    assert "leave out the setting large_values" in problems_of(Short(), large_values=True)[0]
    assert "no effect in the workload set" in problems_of(Declared(), "set", large_values=True)[0]
    assert "choose from 512 to" in problems_of(Tiny())[0]


@pytest.mark.parametrize(
    ("database", "chosen", "count"),
    [
        (Declared, {}, 1),
        (Declared, {"large_values": False}, 0),
        (Declared, {"workload": "set"}, 0),
        (Undeclared, {}, 1),
        (Short, {}, 0),
    ],
)
def test_one_job_in_five_has_large_values_unless_they_are_turned_off(
    database: type[sunder.Database], chosen: dict[str, Any], count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(DATABASES, database.name, database)
    asked = {
        "system": database.name,
        "world": "lockstep",
        "dense": True,
        "vary": "all",
        "nemesis": "kill",
        **chosen,
    }
    assert (
        sum(bool(draw_settings(resolve({**asked, "seed": seed})).large_values) for seed in range(5)) == count
    )
