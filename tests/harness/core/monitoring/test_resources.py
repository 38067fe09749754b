"""Memory, disk space, open files and latency of nodes: how they are measured, what counts as growth, and limits.

tests/fooling has a database in containers that leaks, and one that does not.
"""

import asyncio
import math
import os
import random
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from commands import printed
from local_shell import LocalShell
from msgspec.structs import replace
from timed_histories import NODES, call, ending, phase, probe, step, tell

import sunder
from sunder.checkers.health.resources import Point, Resources, Usage, find_growth
from sunder.checkers.running import run_checker
from sunder.checkers.verdict import Verdict
from sunder.harness.judging.verdicts import judge
from sunder.harness.worlds.nodes import usage
from sunder.harness.worlds.nodes.node import connection_problem
from sunder.harness.worlds.nodes.program import Program
from sunder.harness.worlds.nodes.shell_node import ShellNode
from sunder.history.history import History
from sunder.history.op import NEMESIS, PROBE, Header, Op

MB, MINUTE_NS = 10**6, 60 * 10**9

LEAKING = """
import os, sys
kept = []
while print(flush=True) or (order := sys.stdin.readline().strip()):
    if order == "leak":
        kept += [b"x" * 40_000_000, *(open(os.devnull) for _ in range(50))]
        with open("data", "wb") as file:
            file.write(os.urandom(3_000_000))
            file.flush()
            os.fsync(file)
    elif order == "fork" and not os.fork():
        sys.stdin.read()
        os._exit(0)
"""


def test_a_leaking_process_is_measured_also_while_it_is_paused_and_shared_pages_count_once(tmp_path: Path):
    program = Program(port=0, ready=connection_problem, directory=str(tmp_path))
    node = ShellNode("n1", "127.0.0.1", LocalShell(), program)

    async def scene() -> list[Usage]:
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-Sc", LEAKING, stdin=pipe, stdout=pipe, cwd=tmp_path
        )
        assert process.stdin
        assert process.stdout
        node.pid, node._has_ended = process.pid, False
        await process.stdout.readline()
        found = []
        try:
            for order in (b"nothing\n", b"nothing\n", b"leak\n", b"fork\n"):
                process.stdin.write(order)
                await process.stdout.readline()
                os.kill(process.pid, signal.SIGSTOP)
                found.append(await usage.measure(node))
                os.kill(process.pid, signal.SIGCONT)
        finally:
            process.stdin.close()
            await process.wait()
        found.append(await usage.measure(node))
        node.remote.close()
        return found

    first, same, leaked, forked, dead = asyncio.run(scene())
    assert (same.files, same.disk) == (first.files, 0)
    assert abs(same.memory - first.memory) < MB
    assert 39 * MB < leaked.memory - first.memory < 45 * MB
    assert (leaked.files - first.files, round((leaked.disk - first.disk) / MB)) == (50, 3)
    assert leaked.memory - MB < forked.memory < leaked.memory + 10 * MB
    assert forked.files == 2 * leaked.files
    assert leaked.ran_ns > first.ran_ns and leaked.waited_ns >= first.waited_ns
    assert dead == Usage(disk=leaked.disk)


Shape = Callable[[float], float]
"""The megabytes at each minute of an hour."""

STEADY: dict[str, Shape] = {
    "flat": lambda t: 200,
    "warm-up": lambda t: 500 * (1 - math.exp(-t / 12)),
    "a cache that fills": lambda t: min(100 + 10 * t, 480),
    "logarithmic": lambda t: 100 * math.log(1 + t),
    "one step": lambda t: 200 + 300 * (t > 40),
    "a step at the end": lambda t: 200 + 300 * (t > 55),
    "less than 5 %": lambda t: 2_000 + t,
    **{
        f"saw-teeth of {p} minutes": lambda t, p=p: 200 + 300 * (t % p) / p
        for p in (0.7, 3, 6.2, 6.7, 8, 13, 21, 35, 50)
    },
}
GROWING: dict[str, Shape] = {
    "linear": lambda t: 200 + 2 * t,
    "under saw-teeth": lambda t: 200 + 2 * t + 300 * (t % 1.3) / 1.3,
    "after a warm-up": lambda t: 500 * (1 - math.exp(-t / 3)) + 2 * t,
    "in steps": lambda t: 200 + 16 * (t // 8),
}


def points(shape: Shape, minutes: float = 60, seed: int = 0) -> list[Point]:
    noise = random.Random(seed)
    times = (minutes * i / 720 for i in range(720))
    return [Point(int(t * MINUTE_NS), int((shape(t) + noise.gauss(0, 2)) * MB)) for t in times]


@pytest.mark.parametrize("name", STEADY)
def test_what_levels_off_is_no_growth(name: str):
    assert not any(find_growth(points(STEADY[name], seed=seed), "memory", "n1") for seed in range(10))


@pytest.mark.parametrize("name", GROWING)
def test_growth_is_found_with_its_rate(name: str):
    for seed in range(10):
        growth = find_growth(points(GROWING[name], seed=seed), "memory", "n1")
        assert growth is not None
        assert 90 * MB < growth.per_hour < 150 * MB


def test_a_short_run_shows_no_growth():
    assert find_growth(points(lambda t: 200 + 100 * t, minutes=4), "memory", "n1") is None


@pytest.mark.parametrize(
    ("floors", "grows"),
    [
        ((0, 10, 20, 30, 40, 50, 60), True),
        ((0, 26, 20, 30, 40, 50, 60), True),
        ((0, 27, 20, 30, 40, 50, 60), False),
        ((0, 3, 6, 20, 40, 50, 60), True),
        ((0, 3, 5, 20, 40, 50, 60), False),
        ((0, 15, 30, 40, 45, 50, 60), True),
        ((0, 15, 30, 40, 46, 50, 60), False),
        ((0, 2, 3, 5, 7, 8, 10), True),
        ((0, 2, 3, 5, 6, 8, 9), False),
    ],
)
def test_growth_rises_enough_in_each_third_and_hardly_falls_or_slows(floors: tuple[int, ...], grows: bool):
    amounts = [0] * 9 + [each for each in floors for _ in range(4)]
    samples = [Point(at * MINUTE_NS, amount) for at, amount in enumerate(amounts)]
    assert (find_growth(samples, "files", "n1") is not None) is grows


def test_samples_of_one_moment_show_no_growth():
    samples = [Point(0, 0), *(Point(60 * MINUTE_NS, amount) for amount in range(40))]
    assert find_growth(samples, "files", "n1") is None


def soak(use: Callable[[float, str], dict], took_ms: Shape = lambda t: 2, **limits: float) -> History:
    """Returns an hour of two nodes. `use` returns the sample of a node at a minute."""
    events = [Op(NEMESIS, "info", "phase", value="safety")]
    for i in range(240):
        t, at = i / 4, i * MINUTE_NS // 4
        for node in ("n1", "n2"):
            events += [Op(PROBE, "invoke", "resources", node=node, time=at)]
            events += [Op(PROBE, "ok", "resources", value=use(t, node), node=node, time=at)]
            took_ns = int((took_ms(t) if node == "n2" else 2) * 1e6)
            events += [Op(0, "invoke", "get", "x", node=node, time=at)]
            events += [Op(0, "ok", "get", "x", [], node=node, time=at + took_ns)]
    guarantees = {"resources": limits} if limits else {}
    return History(Header(world="docker", system="db", nodes=("n1", "n2"), guarantees=guarantees), events)


def leak_with_a_restart(t: float, node: str) -> dict:
    return {"memory": 50 * MB, "files": int(20 + (node == "n1") * 5 * (t % 40)), "exits": int(t // 40)}


def test_growth_is_reported_in_spite_of_a_restart_and_breaks_no_obligation():
    decision = judge(soak(leak_with_a_restart, took_ms=lambda t: 2 + t / 2))
    [found] = [each for each in decision.checks if each.checker == "resources"]
    assert (found.valid, found.judged) == ("valid", False)
    assert [(each["resource"], each["node"]) for each in found.evidence["growth"]] == [
        ("files", "n1"),
        ("latency", "n2"),
    ]
    assert found.evidence["summary"].startswith("still growing at the end: open files of n1 by 299 an hour")


def test_a_limit_is_broken_by_the_first_sample_above_it():
    history = soak(leak_with_a_restart, files_max=100, memory_bytes_max=60 * MB)
    decision = judge(history)
    assert decision.message == (
        "invalid: resources: Limit exceeded: n1 used 101 open files at 975.0 s; the limit is 100"
    )
    assert {each.name: each.status for each in decision.obligations if each.checker == "resources"} == {
        "limit:memory": "met",
        "limit:files": "broken",
    }


@pytest.mark.parametrize(("slow_minutes", "status"), [(0.25, "met"), (1, "broken")])
def test_the_limit_for_latency_concerns_the_99th_percentile_of_each_node(slow_minutes: float, status: str):
    history = soak(lambda *_: {}, lambda t: 300 if t < slow_minutes else 2, latency_seconds_max=0.2)
    assert next(each.status for each in judge(history).obligations if each.name == "limit:latency") == status


def test_growth_that_outlasts_many_restarts_is_found():
    samples = [
        probe(60 * at, "resources", {"disk": at * MB, "exits": at // 5}, node="n1") for at in range(40)
    ]
    [growth] = run_checker("resources", tell(*samples)).evidence["growth"]
    assert growth == {
        "resource": "disk",
        "node": "n1",
        "first": 10 * MB,
        "last": 35 * MB,
        "per_hour": 60 * MB,
    }


@pytest.mark.parametrize(("first", "heal", "grows"), [(30, 300, True), (31, 300, False), (0, 299, False)])
def test_growth_needs_five_minutes_of_load_and_samples_from_nine_tenths_of_that(
    first: int, heal: int, grows: bool
):
    samples = [probe(at, "resources", {"files": at}, node="n1") for at in (*range(first, 300, 5), 300)]
    assert bool(run_checker("resources", tell(*samples, phase(heal, "heal"))).evidence["growth"]) is grows


@pytest.mark.parametrize(("seconds", "is_noticed"), [(299, False), (300, True)])
def test_samples_are_examined_without_a_limit_after_five_minutes(seconds: int, is_noticed: bool):
    assert Resources.notices(tell(probe(seconds, "resources", {}, node="n1"))) is is_noticed


@pytest.mark.parametrize(
    ("name", "amount", "text"),
    [
        ("disk", 0, "the data directories stayed empty"),
        ("disk", 1, "the highest of 3 samples is 1 B, on n1"),
        ("memory", 0, "the highest of 3 samples is 0 B, on n1"),
    ],
)
def test_empty_data_directories_prove_no_limit(name: str, amount: int, text: str):
    samples = [probe(1, "resources", {name: amount}, node=node) for node in NODES]
    history = tell(*samples, guarantees={"resources": {f"{name}_bytes_max": MB}})
    [proof] = run_checker("resources", history).proofs
    assert proof.text.partition(":")[0] == text


def limit_latency(*steps: list[Op], fast: int = 100) -> Verdict:
    """Judges these steps with a limit of one second, after some operations through n1 have succeeded at once."""
    history = tell(*[call(0)] * fast, *steps, guarantees={"resources": {"latency_seconds_max": 1}})
    return run_checker("resources", history)


def twice(error: str, **more: Any) -> list[list[Op]]:
    return [call(at, error=error, **more) for at in (10, 20)]


def nested(inner: list[Op]) -> list[Op]:
    """Puts an operation into a `read` that fails without an answer in time."""
    return [replace(inner[0], f="read"), *inner, replace(inner[1], f="read", type="fail", error="timeout")]


TIMEOUTS = "2 of 102 operations through n1 got no answer in time, while no fault was active"

LATENCIES = {
    "a rare node is fast": ("", [call(1, client=1)]),
    "a rare node is slow": (
        "only 1 operation succeeded through n2, and one took 2.1 s",
        [call(1, client=1, takes=2.1)],
    ),
    "a rare node never answers": (
        "only 0 operations succeeded through n2, and 1 got no answer",
        [step(0, "kill", "n2"), ending(call(1, client=1), type="info")],
    ),
    "a rare node answers once": (
        "",
        [step(0, "kill", "n2"), ending(call(1, client=1), type="info"), call(2, client=4)],
    ),
    "a rare node refuses": ("", [call(1, error="standby", client=1)]),
    "one call times out": ("", [call(10, error="timeout")]),
    "two calls time out": (TIMEOUTS, twice("timeout")),
    "one call times out, and one fails late": (
        TIMEOUTS,
        [call(10, error="timeout"), call(20, error="busy", takes=1.1)],
    ),
    "two calls fail at the limit": ("", twice("busy", takes=1)),
    "two calls fail late": (
        "Limit exceeded: 2 of 102 operations through n1 failed after 1.1 s or more, while no fault was active; the limit is 1 s",
        twice("busy", takes=1.1),
    ),
    "two calls time out under a fault": ("", [step(1, "kill", "n2"), *twice("timeout")]),
    "two calls of sunder time out": (
        "",
        [[replace(op, process="reader") for op in each] for each in twice("timeout")],
    ),
    "one call times out together with its part": ("", [nested(call(10, error="timeout"))]),
}


@pytest.mark.parametrize("name", LATENCIES)
def test_the_limit_for_latency_is_met_only_if_few_calls_are_slow_or_unanswered(name: str):
    reason, steps = LATENCIES[name]
    assert limit_latency(*steps).reason.partition(": raise")[0] == reason


def test_the_limit_for_latency_needs_a_hundred_operations():
    assert limit_latency(fast=99).reason == "no node has served 100 operations: raise --time or --rate"


@pytest.mark.parametrize(("fast", "valid"), [(97, "unknown"), (98, "invalid"), (198, "valid")])
def test_two_slow_calls_break_the_limit_only_as_more_than_one_percent_of_a_hundred(fast: int, valid: str):
    assert limit_latency(call(10, takes=2), call(20, takes=2), fast=fast).valid == valid


@pytest.mark.parametrize(("slow", "valid"), [(4, "unknown"), (5, "invalid")])
def test_five_slow_calls_break_the_limit_on_a_rare_node(slow: int, valid: str):
    assert limit_latency(*(call(10 * at, client=1, takes=2) for at in range(slow))).valid == valid


def test_the_witness_of_a_slow_node_is_its_slowest_whole_success():
    slower = call(30, error="busy", takes=5), nested(call(40, takes=5)), call(50, client=1, takes=5)
    [found] = limit_latency(step(1, "kill", "n2"), call(10, takes=2), call(20, takes=3), *slower).anomalies
    assert found.why == ("one of them, which took 3 s",)


@pytest.mark.nightly
def test_limits_decide_a_simulated_run_and_its_saved_history(alone: Path):
    words = [
        "run",
        "--time",
        "2s",
        "--seed",
        "3",
        "--nemesis",
        "none",
        "--rate",
        "400",
        "--set",
        "disk_max=1MB",
        "--set",
    ]
    assert "all checks passed" in printed([*words, "latency_max=1s"]).out
    out = printed([*words, "latency_max=1ms"], 1).out
    assert "resources: Limit exceeded: the slowest 1 % of the operations through n" in " ".join(out.split())
    checked = sunder.check(alone / "runs/latest")
    limits = {each.name: each.status for each in checked.obligations if each.checker == "resources"}
    assert limits == {"limit:disk": "met", "limit:latency": "broken"}


def test_the_simulator_samples_nothing_without_a_limit_and_refuses_one_that_it_cannot_measure(alone: Path):
    assert not sunder.run(time="6s", rate=10, nemesis="none").history.select_observations("resources")
    with pytest.raises(sunder.UsageError, match="the memory of a node in the simulator cannot be measured"):
        sunder.run(memory_max="1GB")
