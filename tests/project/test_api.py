"""The examples on the first page of the documentation work with `import sunder`."""

import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import msgspec
import pytest

import sunder
from sunder.databases import Dynamo, Etcd, Txdb
from sunder.harness.config.registry import DATABASES, WORLDS
from sunder.nemeses import KILL, PARTITION
from sunder.workloads import REGISTER


def operations(read: int) -> list[dict[str, object]]:
    """One client writes 1, then reads."""
    asked = [("invoke", "write", 1), ("ok", "write", 1), ("invoke", "read", None), ("ok", "read", read)]
    return [{"process": 0, "type": kind, "f": f, "value": value} for kind, f, value in asked]


@pytest.mark.slow
def test_a_run_returns_its_verdict_and_can_be_replayed() -> None:
    result = sunder.run(seed=1, time="5s", nemesis="kill", nemesis_interval="1s", rate=20)
    assert result.verdict == "valid", result
    assert sunder.replay(result.schedule).history.events == result.history.events


@pytest.mark.slow
def test_a_replay_keeps_the_recorded_options_that_the_caller_does_not_change() -> None:
    result = sunder.run(
        seed=1, time="1s", nemesis="none", nodes=5, rate=20, options={"n": 4, "r": 1, "w": 3}, keys=1
    )
    again = sunder.replay(result.schedule, options={"w": 2}).history.header.config["options"]
    assert {name: again[name] for name in ("n", "r")} == {"n": 4, "r": 1}
    assert again.get("w", 2) == 2


def test_a_list_of_operations_is_judged() -> None:
    assert sunder.check(operations(read=1)).verdict == "valid"
    impossible = sunder.check(operations(read=2))
    assert impossible.verdict == "invalid"
    assert len(impossible.anomalies) == 1 and "shows 2" in str(impossible)


def test_the_caller_can_say_what_registers_held_at_first() -> None:
    events = [*operations(read=7)[2:], *operations(read=1)]
    assert sunder.check(events).verdict == "unknown"
    assert sunder.check(events, initial=7).verdict == "valid"
    assert sunder.check(events, initial=None).verdict == "invalid"


@pytest.mark.slow
def test_judging_loads_no_world_no_runner_no_command_line_and_no_yaml() -> None:
    judge = f"import sys, sunder; sunder.check({operations(read=1)}); print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", judge], capture_output=True, text=True, check=True)
    modules = set(loaded.stdout.split())
    assert "sunder.harness.judging.histories" in modules
    needless = ("cli", "config.settings", "core.runner", "config.plugins", "databases", "worlds")
    assert modules.isdisjoint({"asyncio", "click", "numpy", "yaml", "sunder.store"})
    assert modules.isdisjoint(f"sunder.harness.{name}" for name in needless)


class Frame:
    """A substitute for the data frames of pandas, with only the necessary methods."""

    def __init__(self, rows: list[dict[str, object]]) -> None:
        self._rows = rows

    def to_dict(self, orient: str) -> list[dict[str, object]]:
        assert orient == "records"
        return self._rows


def test_a_data_frame_is_judged_and_missing_values_become_none() -> None:
    rows = [{**row, "value": float("nan") if row["value"] is None else row["value"]} for row in operations(2)]
    assert sunder.check(Frame(rows), model="register").verdict == "invalid"


def test_an_invalid_history_is_refused_with_one_sentence() -> None:
    with pytest.raises(sunder.UsageError, match="completes :read, which it has not invoked"):
        sunder.check(operations(1)[3:])


def test_importing_the_package_loads_nothing_heavy() -> None:
    script = "import sys, sunder; print(sorted({'msgspec', 'numpy', 'docker', 'asyncio'} & set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["read-repair-only", "append", "set"])
def test_a_run_that_was_interrupted_at_any_moment_accuses_nobody(preset: str) -> None:
    history = sunder.run(preset=preset, time="3s", seed=11).history
    for end in range(2, len(history.events), len(history.events) // 40):
        begun = sunder.History(history.header, history.events[:end])
        assert sunder.check(begun).verdict != "invalid", end


# Tests of objects

SHORT: dict[str, Any] = {"time_seconds": 4, "nemesis_interval_seconds": 1, "rate": 30, "seed": 1}


@pytest.mark.slow
def test_objects_and_options_describe_the_same_test() -> None:
    test = sunder.Test(
        database=Dynamo(w=3),
        world=sunder.Simulator(nodes=4),
        workload=REGISTER,
        faults=[KILL, PARTITION],
        **SHORT,
    )
    result = sunder.run(test)
    said = {"nodes": 4, "workload": "register", "nemesis": "kill,partition", "options": "w=3"}
    written = sunder.run(**said, time="4s", nemesis_interval="1s", rate=30, seed=1)
    assert result.verdict == "valid", result
    assert (result.history.header, result.history.events) == (written.history.header, written.history.events)
    assert sunder.run(test).history.events == result.history.events, "a test can be run again"
    assert sunder.replay(result.schedule).history.events == result.history.events


@pytest.mark.slow
def test_a_test_can_have_faults_at_fixed_times() -> None:
    script = sunder.FaultScript([{"at": "1s", "fault": "kill", "nodes": "n2", "for": "1s"}])
    test = sunder.Test(database=Dynamo(), world=sunder.Simulator(), workload=REGISTER, script=script, **SHORT)
    [kill] = [op for op in sunder.run(test).history.nemesis if op.f == "kill"]
    assert (kill.invoke.time, kill.invoke.value["nodes"]) == (1_000_000_000, ["n2"])


@pytest.mark.parametrize(
    ("changed", "problem"),
    [
        ({"database": Etcd()}, "etcd runs on real nodes only"),
        ({"world": sunder.Simulator(nodes=2)}, "n=3 replicas need at least 3 nodes"),
        ({"world": sunder.Ssh()}, "the ssh world needs hosts"),
        ({"script": sunder.FaultScript("- {at: 1s, fault: kill, nodes: n9}")}, "unknown node 'n9'"),
        ({"faults": [str]}, "str is no extension"),
        ({"faults": ["kill"]}, "faults has the text 'kill', but needs an object"),
        ({"world": sunder.Simulator}, "world has the class Simulator, but needs an object"),
        ({"rate": 0}, "rate cannot be 0"),
    ],
)
def test_an_impossible_test_is_refused(changed: dict[str, Any], problem: str) -> None:
    usual = {"database": Dynamo(), "world": sunder.Simulator(), "workload": REGISTER, **SHORT}
    with pytest.raises(sunder.UsageError, match=problem):
        sunder.run(sunder.Test(**{**usual, **changed}))


class UnguardedChecks(sunder.Checks):
    def guarantees_by_checker(self, workload: Any) -> dict[str, Any]:
        return {}


class Unguarded(Txdb):
    checks = UnguardedChecks()


class Unheard(Txdb):
    guarantees: ClassVar = {"append": "serializable"}


class Constructed(Txdb):
    def __init__(self, level: str) -> None:
        super().__init__(isolation=level)


@pytest.mark.parametrize(
    ("changed", "problem"),
    [
        ({"database": Unguarded()}, "guarantees nothing about the data"),
        (
            {"database": Txdb(isolation="snapshot"), "workload": sunder.workloads.QUEUE},
            "guarantees nothing about",
        ),
        ({"database": Unheard()}, "Txdb does not read them"),
        ({"database": Constructed("snapshot")}, "a replay could not create Constructed again"),
        (
            {"database": Dynamo(), "workload": msgspec.structs.replace(REGISTER, description="mine")},
            "exists already",
        ),
        ({"waive": "availability"}, "waive needs a list"),
    ],
)
def test_a_test_that_would_not_mean_what_it_says_is_refused(
    changed: dict[str, Any], problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DATABASES, "data", dict(DATABASES.data))
    usual = {"database": Txdb(), "world": sunder.Simulator(), "workload": sunder.workloads.APPEND}
    with pytest.raises(sunder.UsageError, match=problem):
        sunder.run(sunder.Test(**usual | changed, time_seconds=1))


@pytest.mark.slow
def test_a_test_can_choose_among_the_built_in_checkers() -> None:
    checkers = [sunder.CHECKERS["causal"]]
    test = sunder.Test(
        database=Dynamo(), world=sunder.Simulator(), workload=REGISTER, checkers=checkers, time_seconds=1
    )
    judged = {each.checker for each in sunder.run(test).obligations}
    assert "causal" in judged


class Forgetful:
    """A node that keeps one register for each key in memory, and tells no other node."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    async def start(self) -> None: ...

    async def http(self, request: bytes) -> bytes:
        method, key, _ = request.split(b" ", 2)
        if method == b"PUT":
            self.values[key] = request.partition(b"\r\n\r\n")[2]
        return b"HTTP/1.1 200 OK\r\n\r\n" + self.values.get(key, b"")


class Memory(sunder.Database, sunder.Simulated):
    replication = sunder.Replication(read_every_node=False)
    checks = sunder.Checks(waived={"formation": "it has one node"})

    class client(sunder.Client):
        timeout_seconds = 0

        async def open(self, node: sunder.Node) -> None: ...

        async def read(self, key: str) -> bytes | None:
            return await self.ask(f"GET /{key} HTTP/1.1\r\n\r\n") or None

        async def write(self, key: str, value: int) -> None:
            await self.ask(f"PUT /{key} HTTP/1.1\r\n\r\n{value}")

        async def ask(self, request: str) -> bytes:
            return (await self.transport.request(request.encode(), 1_000_000_000)).partition(b"\r\n\r\n")[2]

    class Counter(sunder.Inspector):
        async def before_final_reads(self, keys: Sequence[str]) -> None:
            self.recorder.observe("keys", len(keys))

    diagnostics = sunder.Diagnostics(inspector=Counter)

    def simulate(self, node: str, nodes: tuple[str, ...], runtime: Any) -> Any:
        return Forgetful()


@dataclass(frozen=True, kw_only=True)
class Renamed(sunder.Simulator):
    name = "renamed"


@pytest.mark.slow
@pytest.mark.parametrize(("faults", "verdict"), [((), "valid"), ((KILL,), "invalid")])
def test_a_new_database_and_a_new_world_need_only_public_classes(
    faults: Any, verdict: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DATABASES, "data", {**DATABASES.data})
    monkeypatch.setitem(WORLDS, Renamed.name, Renamed)
    result = sunder.run(
        sunder.Test(database=Memory(), world=Renamed(nodes=1), workload=REGISTER, faults=faults, **SHORT)
    )
    assert result.verdict == verdict, result
    [seen] = result.history.select_observations("keys")
    assert seen.value >= 11, "ten keys, and one that is new after the heal"
    assert (seen.value > 11) == bool(faults), "only a crash needs sentinels"
    assert sunder.replay(result.schedule).history.events == result.history.events


@pytest.mark.slow
def test_a_simulated_run_loads_no_code_for_real_nodes() -> None:
    run = "import sys, sunder; sunder.run(time='1s', nemesis='none', seed=1); print(*sys.modules)"
    loaded = subprocess.run(
        [sys.executable, "-c", run], capture_output=True, text=True, check=True
    ).stdout.split()
    assert [
        name
        for name in loaded
        if name.endswith((".compose", ".provider", ".nodes.running", "docker", "paramiko"))
    ] == []
