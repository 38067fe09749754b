"""Tests the steps of shrinking, in every world. Simple conditions for a failure take the place of runs."""

import runpy
import sys
from collections.abc import Callable, Iterator
from itertools import cycle
from pathlib import Path
from typing import Any
from unittest import SkipTest

import msgspec
import pytest
from commands import printed, refused
from containers import needs_compose
from failures import make_anomaly, make_failure

from sunder import Docker, Lockstep, option
from sunder.checkers.verdict import Anomaly, Valid, Verdict
from sunder.databases import Etcd
from sunder.harness.config import configuration, plugins
from sunder.harness.config.configuration import resolve
from sunder.harness.config.objects import make_settings, make_test, read_tuning
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.core.spec.test import Test
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import emitting, inputs, races, shrinking
from sunder.harness.reproduce.attempts import STEPS_MAX, Attempt, Original
from sunder.harness.reproduce.conditions import find_conditions, list_faults
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.reproduce.inputs import Input
from sunder.harness.reproduce.regression import replay_in_test
from sunder.harness.reproduce.shrinking import Shrunk, excerpts, passes
from sunder.harness.reproduce.shrinking.edits import list_tuning
from sunder.harness.reproduce.shrinking.guesses import Guesses
from sunder.harness.reproduce.shrinking.oracle import GONE
from sunder.harness.reproduce.shrinking.witness import Witness
from sunder.history.history import NEVER, History
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.history.text import parse
from sunder.nemeses.fault import Kill, Partition, Pause, PowerLoss, Restart, Settle
from sunder.nemeses.first_start import KillInFirstStart, PowerLossInFirstStart
from sunder.nemeses.pins import Pins
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp

SECOND = 1_000_000_000
WANTED = ("durability", "too-few-copies", "k4")
FAILURE = make_failure("dynamo", *WANTED[:2])
KILL = Kill(("n1",))
RESTART = Restart(("n1",))


def schedule() -> Schedule:
    return Schedule(
        workload="register",
        world="docker",
        nodes=("n1", "n2", "n3"),
        concurrency=4,
        ops=tuple(TimedOp(i * 10_000_000, i % 4, "put", f"k{i % 10}", i, order=i) for i in range(100)),
        faults=(TimedFault(30_000_000, KILL, 200), TimedFault(900_000_000, RESTART, 201)),
        end=20_000_000_000,
    )


def saved(world: str = "docker", whole: Schedule | None = None) -> Input:
    """A run that lost put 4 to k4."""
    anomaly = make_anomaly(
        WANTED[0], kind=WANTED[1], key="k4", message="put 4 of key k4 is lost", witness=(4, 300)
    )
    verdict = Verdict(checker="durability", valid=Valid.INVALID, anomalies=(anomaly,))
    return Input(
        name="runs/x",
        settings=Settings(world=world, workload="register", seed=1),
        schedule=whole or schedule(),
        result=Result(verdict=Valid.INVALID, message="put 4 of key k4 is lost", seed=1, checks=(verdict,)),
        history=read_journal(MemoryJournal(Header()).bytes()),
    )


def set_witness(monkeypatch: pytest.MonkeyPatch, *orders: int) -> None:
    """Lets the saved run prove its failure with these events."""
    anomaly = Anomaly(kind="lost", message="", witness=orders)
    monkeypatch.setattr(Witness, "of", lambda _, history, __: Witness(anomaly, history, 0, NEVER))


def replace_runs(monkeypatch: pytest.MonkeyPatch, fake: Callable[..., Result]) -> None:
    """Replaces each run with a call of `fake`, which gets the settings, the schedule, and `lean`."""

    def run(test: Test, **_: Any) -> Result:
        return fake(make_settings(test), test.schedule, lean=test.lean)

    monkeypatch.setattr(execution, "run", run)


def nodes_that_fail(
    monkeypatch: pytest.MonkeyPatch, turns: Iterator[bool], needs: Callable[[Schedule], bool]
) -> list[int]:
    """Replaces runs with fake ones. A fake run fails if its schedule fulfils `needs` and `turns` yields True. Returns a list
    to which each run adds its number of events."""
    tried: list[int] = []

    def run(settings: Settings, candidate: Schedule, **_: Any) -> Any:
        tried.append(len(candidate.events))
        return outcome(candidate, WANTED if needs(candidate) and next(turns) else None)

    replace_runs(monkeypatch, run)
    return tried


def outcome(candidate: Schedule, shows: tuple[str, str, str] | None) -> Result:
    bad: list[Verdict] = []
    if shows is not None:
        anomaly = make_anomaly(shows[0], kind=shows[1], key=shows[2], message="lost")
        bad = [Verdict(checker=shows[0], valid=Valid.INVALID, anomalies=(anomaly,))]
    return Result(
        verdict=Valid.INVALID if bad else Valid.VALID,
        message="lost" if bad else "valid",
        checks=tuple(bad),
        repeated=candidate,
        seed=1,
    )


def four_and_a_kill(candidate: Schedule) -> bool:
    return 4 in {o.value for o in candidate.ops} and KILL in [f.fault for f in candidate.faults]


def minimised(budget_s: float = 1e6, world: str = "docker", whole: Schedule | None = None) -> Shrunk:
    return shrinking.shrink(saved(world, whole), {}, [FAILURE], budget_s, world)[1]


def shrink_while(
    monkeypatch: pytest.MonkeyPatch, needs: Callable[[Schedule], bool], world: str = "sim", **changes: Any
) -> Shrunk:
    """Shrinks `schedule()` with these changes. Each run fails if its schedule fulfils `needs`."""
    nodes_that_fail(monkeypatch, cycle([True]), needs)
    return minimised(world=world, whole=msgspec.structs.replace(schedule(), **changes))


def has_puts(*values: int) -> Callable[[Schedule], bool]:
    return lambda candidate: {o.value for o in candidate.ops} >= {*values}


@pytest.mark.parametrize("world", ["sim", "lockstep", "docker"])
def test_every_world_removes_all_that_is_not_needed(monkeypatch: pytest.MonkeyPatch, world: str) -> None:
    cut = TimedFault(1, Partition("halves", (("n1", "n2"), ("n1", "n3"), ("n1", "n3"))), 199)

    def needs(candidate: Schedule) -> bool:
        blocked = [link for each in candidate.faults for link in getattr(each.fault, "blocked", ())]
        return has_puts(17, 83)(candidate) and ("n1", "n3") in blocked

    found = shrink_while(monkeypatch, needs, world, faults=(cut, *schedule().faults))
    assert [o.value for o in found.schedule.ops] == [17, 83]
    assert [each.fault for each in found.schedule.faults] == [Partition("halves", (("n1", "n3"),))]
    assert found.schedule.end == found.schedule.ops[-1].time, "nothing happens after the last event"
    assert found.minimal and len(found.instead) == 3 and all(found.instead)
    assert found.schedule.pins is None and not found.is_rare


def test_the_simulator_runs_no_candidate_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[Schedule] = []
    found = shrink_while(monkeypatch, lambda each: seen.append(each) or has_puts(17, 18)(each))
    *candidates, confirmed = seen
    assert confirmed == found.schedule
    assert all(each not in candidates[:place] for place, each in enumerate(candidates))
    assert found.attempts <= 80


@pytest.mark.parametrize("needed", [{}, {"hints.WINDOW": 1}, {"hints.WINDOW": 1, "merkle.DEPTH_MIN": 1}])
def test_unnecessary_constants_get_their_defaults(
    monkeypatch: pytest.MonkeyPatch, needed: dict[str, int]
) -> None:
    changed = {"epochs.EPOCH_BITS": 3, "exchange.SLICE": 4, "hints.WINDOW": 1, "merkle.DEPTH_MIN": 1}
    found = shrink_while(
        monkeypatch, lambda each: read_tuning(each).items() >= needed.items(), config={"options": changed}
    )
    assert read_tuning(found.schedule) == needed


def test_events_that_only_let_time_pass_are_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    def needs(candidate: Schedule) -> bool:
        over_ns = max(candidate.end, *(e.time for e in candidate.events), 0)
        return has_puts(17, 33)(candidate) and over_ns >= 800_000_000

    found = shrink_while(monkeypatch, needs)
    assert ([o.value for o in found.schedule.events], found.minimal) == ([17, 33], True)


def test_events_are_removed_although_they_wait_for_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    waiting = tuple(msgspec.structs.replace(o, after=(o.order - 1,)) for o in schedule().ops)
    alone, found = (shrink_while(monkeypatch, has_puts(3, 5), ops=ops) for ops in (schedule().ops, waiting))
    assert ([o.value for o in found.schedule.ops], found.attempts) == ([3, 5], alone.attempts)


def test_a_kill_is_not_needed_if_another_power_loss_can_take_its_place(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    found = shrink_while(
        monkeypatch,
        lambda each: len(each.faults) == 2 and "power-loss" in list_faults(each),
        faults=(TimedFault(1, KILL, 200), TimedFault(2, PowerLoss(("n2",)), 201)),
    )
    assert list_faults(found.schedule) == ["power-loss"]


@pytest.mark.parametrize(("needed", "kept"), [((3,), [3]), ((1, 3), [1, 3])])
def test_a_campaign_tries_the_round_of_a_lost_write_alone_and_then_with_the_earlier_ones(
    monkeypatch: pytest.MonkeyPatch, needed: tuple[int, ...], kept: list[int]
) -> None:
    ops = tuple(TimedOp(time, 0, "put", "k", time, order=time) for time in (1, 3, 5))
    ends = tuple(TimedFault(time, Settle(), time) for time in (2, 4, 6))
    source = saved("sim", msgspec.structs.replace(schedule(), ops=ops, faults=ends, end=6))
    nodes_that_fail(monkeypatch, cycle([True]), has_puts(*needed))
    set_witness(monkeypatch, 3, 99)
    _, found = shrinking.shrink(source, {}, [FAILURE], 1e6, operations_seconds=0)
    assert [o.value for o in found.schedule.ops] == kept


def test_a_constant_failure_needs_few_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = nodes_that_fail(monkeypatch, cycle([True]), four_and_a_kill)
    found = minimised()
    assert found.result is not None
    assert ([o.value for o in found.schedule.ops], len(found.schedule.faults)) == ([4], 1)
    assert len(tried) == found.attempts <= 40
    assert tried[0] == 2, "the first guess is the put that is lost, and the kill before it"


def test_transactions_of_a_race_first_run_at_the_same_time() -> None:
    ops = tuple(
        TimedOp(i * SECOND, i, "txn", None, [["append", "k", i]], order=i, after=(i - 1,) if i else ())
        for i in range(4)
    )
    witness = Anomaly(kind="write-skew", message="", witness=(1, 2, 3))
    first, second, *_ = Guesses(Schedule(ops=ops, concurrency=4), witness).of_witness()
    assert [(o.time, o.after) for o in first.ops] == [(0, ())] * 3
    assert [o.time for o in second.ops] == [SECOND, 2 * SECOND, 3 * SECOND]


def test_a_failure_in_half_of_the_attempts_is_shrunk_as_far(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes_that_fail(monkeypatch, cycle([True, False]), four_and_a_kill)
    found = minimised()
    assert found.result is not None
    assert len(found.schedule.events) == 2


def test_a_failure_that_never_appears_again_is_not_shrunk(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = nodes_that_fail(monkeypatch, cycle([False]), four_and_a_kill)
    found = minimised()
    assert found.result is None
    assert len(tried) == found.attempts <= 30


def test_the_time_limit_keeps_the_smallest_schedule(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes_that_fail(monkeypatch, cycle([True]), four_and_a_kill)
    found = minimised(budget_s=0.0)
    assert found.result is not None
    assert (len(found.schedule.events), found.minimal) == (2, False)


def test_an_interrupt_keeps_the_smallest_so_far(monkeypatch: pytest.MonkeyPatch) -> None:
    def turns() -> Iterator[bool]:
        yield True
        raise KeyboardInterrupt

    nodes_that_fail(monkeypatch, turns(), four_and_a_kill)
    found = minimised()
    assert found.interrupted
    assert found.result is not None
    assert len(found.schedule.events) == 2
    assert found.result is not None


class Tuned(Etcd):
    client = Etcd.client
    history = option("values that it keeps for each key", 1, varies=(2,))
    replicas_min = option("fewest replicas", 5, varies=(3,))
    sync_interval = option(
        "how often it syncs",
        "2m",
        "always",
        varies=("always",),
        protects_from=("power-loss",),
    )


@pytest.mark.parametrize(
    ("fault", "tuning"),
    [(PowerLossInFirstStart(("n1",)), []), (KillInFirstStart(("n1",)), ["sync_interval"])],
)
def test_an_option_protects_from_a_fault_at_any_moment(
    monkeypatch: pytest.MonkeyPatch, fault: Any, tuning: list[str]
) -> None:
    monkeypatch.setitem(DATABASES.data, "tuned", Tuned)
    config = {"options": {"sync_interval": "always"}}
    assert (
        list_tuning(Settings(), Schedule(system="tuned", config=config, faults=(TimedFault(0, fault),)))
        == tuning
    )


@pytest.mark.parametrize(
    ("crashes", "needs"),
    [((Kill, PowerLoss), ("kill", "history")), ((PowerLoss,), ("power-loss", "history", "sync_interval"))],
)
def test_lockstep_finds_the_round_the_fault_and_the_settings_with_several_seeds(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, crashes: tuple[type, ...], needs: tuple[str, ...]
) -> None:
    """No seed fails twice. `sync_interval` stays with a power loss, which its default is known not to survive."""
    used: set[int] = set()

    def run(settings: Settings, candidate: Schedule, **_: Any) -> Result:
        fails = "history" in dict(settings.options) and any(
            isinstance(f.fault, crashes) for f in candidate.faults
        )
        fails &= candidate.seed not in used
        if fails:
            used.add(candidate.seed)
        return outcome(candidate, WANTED if fails else None)

    replace_runs(monkeypatch, run)
    set_witness(monkeypatch, 11, 13)
    monkeypatch.setitem(DATABASES.data, "tuned", Tuned)
    options = {"history": 2, "replicas_min": 3, "sync_interval": "always", "release": str(tmp_path)}
    settings = resolve(
        {"system": "tuned", "world": "lockstep", "options": options, "jitter": True, "crashed_start": True}
    )
    steps = [Pause(("n1",)), PowerLoss(("n1",)), RESTART, Settle()]
    whole = Schedule(
        system="tuned",
        world="lockstep",
        workload="register",
        nodes=("n1", "n2", "n3", "n4", "n5"),
        config=configuration.record_settings(settings, {}),
        ops=tuple(TimedOp(i * SECOND, 0, "put", "k4", i, order=i) for i in range(1, 24, 2)),
        faults=tuple(TimedFault(2 * i * SECOND, step, 2 * i) for i, step in enumerate(steps * 3, 1)),
    )
    source = msgspec.structs.replace(saved(), settings=settings, schedule=whole)
    small, found = shrinking.shrink(source, {}, source.list_failures(), 1e6, operations_seconds=0)
    assert found.knows_conditions and find_conditions(small, found.schedule).words == needs
    assert found.needed_settings == {"history": "2"}
    assert [(o.value, o.time / SECOND) for o in found.schedule.ops] == [(9, 1), (11, 3), (13, 5), (15, 7)]
    assert small.nodes < 5
    assert dict(small.options).keys() == {"release", *needs[1:]}
    assert not (
        small.jitter or small.crashed_start or {"jitter", "crashed_start"} & found.schedule.config.keys()
    )


def test_a_campaign_separates_a_failure_from_a_frequent_bug_without_time_for_single_operations(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def run(_: Settings, candidate: Schedule, **__: Any) -> Result:
        reads = any(each.f == "get" for each in candidate.ops)
        stale = outcome(candidate, ("linearizability", "stale-read", "k1") if reads else None)
        own = outcome(candidate, WANTED if four_and_a_kill(candidate) else None)
        return msgspec.structs.replace(own, checks=own.checks + stale.checks)

    replace_runs(monkeypatch, run)
    ops = tuple(msgspec.structs.replace(o, f="get") if o.order % 2 else o for o in schedule().ops)
    source = saved("lockstep", msgspec.structs.replace(schedule(), ops=ops))
    _, found = shrinking.shrink(source, {}, [FAILURE], 1e6, "lockstep", operations_seconds=0)
    assert found.result and found.result.failures == {WANTED}


def needs_a_late_message(candidate: Schedule) -> bool:
    """Only the original seed delays the message that n2 sends at 35 ms."""
    pins = candidate.pins or Pins()
    return four_and_a_kill(candidate) and candidate.seed == 0 and pins.holds("messages", "n2", 35_000_000)


def test_a_rare_failure_gets_the_pins_that_it_needs_and_keeps_them_in_its_test(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    nodes_that_fail(monkeypatch, cycle([True]), needs_a_late_message)
    found = minimised(world="lockstep")
    assert found.schedule.pins == Pins(30_000_000, 40_000_000, (("messages", "n2"),))
    assert len(found.schedule.events) == 2 and not found.is_rare
    assert found.result and found.result.schedule == found.schedule
    emitting.write_test(saved(), saved().settings, found, tmp_path / "test_it.py")
    written = runpy.run_path(str(tmp_path / "test_it.py"))["SCHEDULE"] | {"world": "lockstep"}
    written["config"] = {"workload": "register"}
    assert (
        inputs.plan_replay(inputs.of_schedule(written), {}, "lockstep").schedule.pins == found.schedule.pins
    )


def test_sunder_says_if_a_failure_stays_rare(monkeypatch: pytest.MonkeyPatch) -> None:
    def needs(candidate: Schedule) -> bool:
        pins = candidate.pins
        return four_and_a_kill(candidate) and candidate.seed == 0 and not (pins and pins.attempt)

    found = shrink_while(monkeypatch, needs, "lockstep")
    assert found.is_rare and found.schedule.pins is None


def test_lockstep_drops_the_earlier_faults_and_lets_the_first_leader_take_over(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each pause makes the next node the leader, and the bug needs put 95 after the pause of a leader."""
    leaders = [f"n{1 + second % 3}" for second in range(20)]
    faults = [TimedFault(s * SECOND, Pause((name,)), 200 + s, leader=name) for s, name in enumerate(leaders)]
    ops = [TimedOp(i * SECOND // 5 + 1, 0, "put", "k4", i, order=i) for i in range(100)]

    def needs(candidate: Schedule) -> bool:
        hit = [each.fault for each in candidate.faults]
        return has_puts(95)(candidate) and hit != [] and hit == [Pause((n,)) for n in leaders[: len(hit)]]

    monkeypatch.setattr(passes, "REDUCING", {})
    monkeypatch.setattr(passes, "POLISHING", {})
    set_witness(monkeypatch)
    monkeypatch.setattr(inputs.Replay, "schedule", property(lambda replay: replay.source.schedule))
    monkeypatch.setattr(excerpts, "_can_swap_roles", lambda _: True)
    found = shrink_while(monkeypatch, needs, "lockstep", ops=tuple(ops), faults=tuple(faults))
    assert [each.fault for each in found.schedule.faults] == [Pause(("n1",))]
    assert found.schedule.roles["n1"] == "n2" and found.schedule.skipped_ticks > 0


def stale(client: int) -> Schedule:
    """Returns a schedule with a write, and a read that may miss this write."""
    return Schedule(
        workload="register",
        concurrency=3,
        ops=(
            TimedOp(5_000_000_000, client, "put", "x", 1, order=7),
            TimedOp(9_000_000_000, 1, "get", "x", order=9, after=(7,)),
        ),
        keys=("x",),
    )


def test_a_race_is_repeated_on_new_keys_and_by_other_clients() -> None:
    many = races.multiply(stale(0), Docker)
    assert [(o.time / 1e6, o.thread, o.key, o.order, o.after) for o in many.ops[:4]] == [
        (0, 0, "x-0", 7, ()),
        (0, 1, "x-0", 9, (7,)),
        (2, 1, "x-1", 17, ()),
        (2, 2, "x-1", 19, (17,)),
    ]
    assert len(many.ops) == 1_000
    assert many.keys[:2] == ("x-0", "x-1")


@pytest.mark.parametrize("changes", [{"faults": (TimedFault(1, KILL),)}, {"workload": "queue"}])
def test_faults_and_workloads_with_fixed_keys_are_not_repeated(changes: dict[str, Any]) -> None:
    once = msgspec.structs.replace(stale(0), **changes)
    assert races.multiply(once, Docker) is once


def test_a_witness_of_single_requests_stands_for_the_whole_operations() -> None:
    history = parse("""
        0 invoke add key=x value=1
        0 invoke get key=x
        0 ok get value=[]
        0 ok add
        """)
    assert Witness.of(Anomaly(kind="lost", message="", witness=(1,)), history, None).anomaly.witness == (0,)


def test_operations_that_prove_the_failure_are_not_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = nodes_that_fail(monkeypatch, cycle([True]), lambda s: True)
    ran = execution.run

    def run(settings: Settings, candidate: Schedule, **_: Any) -> Result:
        """Returns an outcome whose witness consists of the first put and the first get."""
        found = ran(make_test(settings, candidate))
        text = "0 invoke put key=x value=1\n0 ok put\n1 invoke get key=x\n1 ok get value=[]"
        bad = make_anomaly(
            WANTED[0], kind=WANTED[1], key="x", message="", witness=(0, 2), without=("", "all is well")
        )
        verdict = msgspec.structs.replace(found.checks[0], anomalies=(bad,))
        return msgspec.structs.replace(found, history=parse(text), checks=(verdict,))

    replace_runs(monkeypatch, run)
    monkeypatch.setattr(races, "OPERATIONS_MAX", 0)
    source = msgspec.structs.replace(saved(), schedule=stale(0))
    _, found = shrinking.shrink(source, {}, [FAILURE], 1e6, "docker")
    assert found.result is not None and found.minimal
    assert found.instead == [GONE, "all is well"]
    assert set(tried) == {2}


def test_the_simulator_may_show_a_less_serious_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    diverged = make_anomaly("convergence", kind="diverged", key="k4", message="replicas differ")
    also = Verdict(checker="convergence", valid=Valid.INVALID, anomalies=(diverged,))
    source = saved()
    assert source.result is not None
    both = msgspec.structs.replace(source.result, checks=(*source.result.checks, also))
    source = msgspec.structs.replace(source, result=both)
    elsewhere = ("convergence", "diverged", "k9")

    def run(_settings: Settings, candidate: Schedule, **__: Any) -> Result:
        return outcome(candidate, elsewhere)

    replace_runs(monkeypatch, run)
    settings, found = shrinking.shrink(source, {}, source.list_failures(), 1e6)
    assert settings.world == "sim"
    assert (
        found.result
        and found.anomaly
        and (found.anomaly.checker, found.anomaly.kind, found.anomaly.key) == elsewhere
    )
    assert shrinking.shrink(source, {}, [FAILURE], 1e6, "sim")[1].result is None


@pytest.mark.parametrize("steps", [STEPS_MAX, STEPS_MAX + 1])
def test_only_the_test_of_a_small_run_needs_an_effect_of_each_fault(tmp_path: Path, steps: int) -> None:
    history = parse('nemesis invoke settle {"fault":"settle"} heal=true\nnemesis ok settle\n' * steps)
    found = msgspec.structs.replace(outcome(schedule(), WANTED), history=history)
    shrunk = Shrunk(schedule=schedule(), attempts=9, result=found, anomaly=found.anomalies[0])
    emitting.write_test(saved(), saved().settings, shrunk, file := tmp_path / "test_it.py", Rate(1, 5))
    assert "failed=1, times=5" in file.read_text()
    assert ("ineffective=None" in file.read_text()) == (steps > STEPS_MAX)


@pytest.mark.parametrize(
    ("shown", "counts"), [((*WANTED[:2], "k9"), True), ((WANTED[0], "phantom", "k4"), False)]
)
def test_another_key_is_the_same_failure_but_another_kind_is_not(
    monkeypatch: pytest.MonkeyPatch, shown: tuple[str, str, str], counts: bool
) -> None:
    replace_runs(monkeypatch, lambda _, candidate, **__: outcome(candidate, shown))
    assert (minimised(world="sim").result is not None) == counts


def test_a_failure_that_fast_tests_miss_is_shrunk_in_complete_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    def run(_: Settings, candidate: Schedule, *, lean: bool) -> Result:
        return outcome(candidate, WANTED if four_and_a_kill(candidate) and not lean else None)

    replace_runs(monkeypatch, run)
    assert len(minimised(world="sim").schedule.events) == 2


def test_a_schedule_that_fails_only_in_fast_tests_is_shrunk_again(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes_that_fail(monkeypatch, cycle([True]), four_and_a_kill)
    fails = execution.run

    def run(settings: Settings, candidate: Schedule, *, lean: bool = False) -> Result:
        outcome = fails(make_test(settings, candidate))
        enough = lean or 7 in {o.value for o in candidate.ops}
        return outcome if enough else msgspec.structs.replace(outcome, checks=())

    replace_runs(monkeypatch, run)
    found = minimised(world="sim")
    assert found.result is not None and len(found.schedule.events) == 3


def test_a_run_of_a_system_that_cannot_be_simulated_is_shrunk_where_it_ran(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = Settings(system="redis", world="docker", workload="set")
    redis = msgspec.structs.replace(saved(), settings=settings, schedule=Schedule())

    def read(path: Path, allowed: object = None) -> Input:
        return redis

    monkeypatch.setattr(inputs, "read", read)
    nodes_that_fail(monkeypatch, cycle([True]), lambda s: False)
    assert "in containers: it did not fail again in" in printed(["shrink", str(tmp_path)], 2).out
    assert "redis" in refused(["shrink", str(tmp_path), "--world", "sim"])


CLIENT = """
import sunder

class Client(sunder.Client):
    port = 1
    def read(self, key): ...
    def write(self, key, value): ...
"""


@needs_compose
def test_an_emitted_test_loads_the_client_and_the_compose_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(plugins.VARIABLE, "")
    Path("lists_client.py").write_text(CLIENT)
    Path("compose.yaml").write_text("services: {a: {image: lists}, b: {image: lists}}")
    system = plugins.system_in("lists_client.py")
    settings = resolve({"system": system, "compose": "compose.yaml", "nemesis": "kill", "seed": 1})
    kept = Schedule(
        world="docker",
        system=system,
        workload="register",
        nodes=("a", "b"),
        config=configuration.record_settings(settings, {}),
        faults=(TimedFault(5, Kill(("b",))),),
    )
    source = Input(name="it", settings=settings, schedule=kept)
    found = outcome(kept, WANTED)
    shrunk = Shrunk(schedule=kept, attempts=9, result=found, anomaly=found.anomalies[0])
    emitting.write_test(source, settings, shrunk, Path("test_it.py"), Rate(5, 5))

    del DATABASES[system], sys.modules["lists_client"]  # unload the plugin, as in a new process
    monkeypatch.setenv(plugins.VARIABLE, "")
    replayed: list[Settings] = []

    def run(settings: Settings, _: Schedule, **__: Any) -> Result:
        replayed.append(settings)
        return found

    replace_runs(monkeypatch, run)
    monkeypatch.setenv("SUNDER_REQUIRE_DOCKER", "1")
    [test] = [each for name, each in runpy.run_path("test_it.py").items() if name.startswith("test_")]
    with pytest.raises(AssertionError):
        test()
    assert replayed[0].compose == "compose.yaml"


def test_a_test_stops_at_the_first_attempt_that_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = nodes_that_fail(monkeypatch, cycle([False, True]), four_and_a_kill)
    monkeypatch.setenv("SUNDER_REQUIRE_DOCKER", "1")
    config = {"workload": "register", "world": "docker", "nodes": 3}
    content = msgspec.to_builtins(msgspec.structs.replace(schedule(), config=config))
    found = replay_in_test(content, world="docker", times=5)
    assert found.failures
    assert len(tried) == 2


def test_a_test_from_an_older_scheduling_does_not_pass_in_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Original, "judge", lambda _, number, __: Attempt(number, "passed"))
    monkeypatch.setattr(Lockstep, "why_unavailable", lambda: "")
    nodes_that_fail(monkeypatch, cycle([False]), four_and_a_kill)
    content = msgspec.to_builtins(msgspec.structs.replace(schedule(), config={"workload": "register"}))
    with pytest.warns(UserWarning, match="the scheduling in lockstep has changed"):
        replay_in_test(content, world="lockstep", variations=0)


def test_an_emitted_test_is_skipped_without_its_world(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUNDER_NO_DOCKER", "1")
    with pytest.raises(SkipTest, match="SUNDER_NO_DOCKER=1"):
        replay_in_test({}, world="docker")


# Hangs


def shrink_hang(monkeypatch: pytest.MonkeyPatch, *, is_also_slow: bool) -> tuple[Shrunk, list[Test]]:
    """After put 4, a kill stops the cluster for good. Without it, a slow cluster needs 20 s. Also returns all runs."""
    tests: list[Test] = []

    def run(test: Test, **_: Any) -> Result:
        tests.append(test)
        candidate = test.schedule
        assert candidate is not None
        kills = [each.time for each in candidate.faults if each.fault == KILL]
        is_stuck = has_puts(4)(candidate) or (is_also_slow and test.recovery_time_seconds < 20)
        has_waited = any(candidate.length_ns > ns + test.recovery_ns for ns in kills)
        return outcome(candidate, WANTED if is_stuck and has_waited else None)

    monkeypatch.setattr(execution, "run", run)
    whole = msgspec.structs.replace(
        schedule(), world="lockstep", faults=schedule().faults[:1], end=40 * SECOND
    )
    history = History(Header(), [Op("runner", "info", "end", time=40 * SECOND)])
    source = msgspec.structs.replace(saved("lockstep", whole), history=history)
    return shrinking.shrink(source, {}, [FAILURE], 1e6, "lockstep")[1], tests


def test_a_hang_shrinks_with_short_waits_and_its_result_has_the_full_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shrunk, tests = shrink_hang(monkeypatch, is_also_slow=False)
    assert [op.value for op in shrunk.schedule.ops] == [4] and shrunk.schedule.length_ns > 30 * SECOND
    large = [test for test in tests if test.schedule and len(test.schedule.ops) > 1]
    assert {test.recovery_time_seconds for test in large} == {5}


def test_a_slow_recovery_is_not_taken_for_the_hang(monkeypatch: pytest.MonkeyPatch) -> None:
    shrunk, tests = shrink_hang(monkeypatch, is_also_slow=True)
    assert any(test.is_impatient and test.schedule and not test.schedule.ops for test in tests)
    assert [op.value for op in shrunk.schedule.ops] == [4]
