"""What each attempt to repeat a failure runs, and what its result says about the failure."""

from collections.abc import Iterator
from itertools import product
from typing import Any

import msgspec
import pytest
from failures import make_anomaly, make_failure
from msgspec.structs import replace

from sunder.checkers.kinds import Category
from sunder.checkers.obligations import Obligation, Status, checker_of
from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import attempts, refusals, replaying, variations
from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
    AttemptId,
    Branch,
    NewSeed,
    Variation,
    list_new_runs,
)
from sunder.harness.reproduce.attempts import START_ATTEMPTS, Attempt, Maker, Original, Repeat, decode_attempt
from sunder.harness.reproduce.inputs import Input, Replay
from sunder.history.op import Header
from sunder.history.text import parse
from sunder.nemeses.failpoint import SEND_UNSYNCED, KillAtFailpoint, PowerLossAtFailpoint
from sunder.nemeses.fault import Kill
from sunder.nemeses.pins import Pins
from sunder.nemeses.process import PowerLoss
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp

LOST, STALE = (make_failure("dynamo", "cart", each) for each in ("lost", "stale"))
SETTINGS = Settings(world="sim", workload="cart", nemesis=("kill", "pause"), seed=1, time_seconds=1)
SCHEDULE = Schedule(
    workload="cart", seed=50, ops=(TimedOp(0, 0, "get"),), faults=(TimedFault(1_000, Kill(("n1",)), 1),)
)
IDLE_KILL = """
nemesis invoke kill {"fault":"kill","nodes":["n1"]} family=kill
nemesis ok     kill {"verified":false} family=kill
"""


def result(*unproved: str, shows: Failure | None = None, history: str = "") -> Result:
    statuses = {"cart": Status.BROKEN if shows else Status.MET} | dict.fromkeys(unproved, Status.OPEN)
    checks = (
        [
            Verdict(
                checker="cart",
                valid=Valid.INVALID,
                anomalies=(make_anomaly("cart", kind=shows.kind, message=""),),
            )
        ]
        if shows
        else []
    )
    return Result(
        verdict=Valid.INVALID if shows else Valid.UNKNOWN if unproved else Valid.VALID,
        message="said",
        checks=tuple(checks),
        obligations=tuple(
            Obligation(name=n, checker=checker_of(n), status=s, text="") for n, s in statuses.items()
        ),
        history=parse(history, Header(guarantees={"cart": True})),
    )


def test_an_attempt_may_leave_open_what_the_failure_left_open_unless_that_is_about_health() -> None:
    health = "node:n1", "formation", "heal:kill", "progress", "errors"
    for name in ("load", "fault:kill", *health):
        outcomes = [
            Original((), before, None).judge(NewSeed(1), result(name)).outcome
            for before in ((), (name,), None)
        ]
        assert outcomes == (["unknown"] * 3 if name in health else ["unknown", "passed", "passed"]), name


def test_each_fault_of_a_small_run_must_have_an_effect_if_it_had_one_before() -> None:
    messages = [
        Original((), (), before).judge(NewSeed(1), result(history=IDLE_KILL)).message
        for before in ((), (1,), None)
    ]
    assert messages == ["fault 1, a kill, had no effect", "", ""]


def test_the_original_notes_what_its_run_has_broken_and_left_open() -> None:
    for steps, is_shrunk in product((20, 21), (False, True)):
        failed = result("load", shows=LOST, history=IDLE_KILL * steps)
        idle = tuple(range(1, 21)) if is_shrunk and steps == 20 else None
        assert Original.of(failed, [LOST], is_shrunk=is_shrunk) == Original(
            [LOST], ("load",), idle, ("cart",)
        )
    passed = replace(result(), checks=(Verdict(checker="cart", valid=Valid.VALID),))
    assert not Original.of(passed, (), is_shrunk=False).broken
    assert not Original.of(replace(result(shows=LOST), history=parse("")), (), is_shrunk=False).broken


def test_an_attempt_fails_in_the_same_way_if_it_shows_any_failure_of_the_original() -> None:
    for wanted in ([], [LOST], [STALE, LOST], [STALE]):
        outcome = "failed differently" if wanted == [STALE] else "failed"
        assert Original(wanted, (), (), ["cart"]).judge(NewSeed(1), result(shows=LOST)) == Attempt(
            NewSeed(1), outcome, "said", (LOST,), ("cart",), messages=("",)
        )
    original = Original([], (), (), ["cart"])
    assert original.judge(NewSeed(1), result()) == Attempt(NewSeed(1), "passed", tested=("cart",))
    assert original.judge(NewSeed(1), replace(result(), verdict=Valid.HARNESS_ERROR)) == Attempt(
        NewSeed(1), "error", "said"
    )


def fake_runs(monkeypatch: pytest.MonkeyPatch, *results: Result) -> list[tuple[Schedule, int]]:
    """Lets the next runs have these results. Returns a list that gets the schedule and the number of each replay."""
    played, left = list[tuple[Schedule, int]](), iter(results)

    monkeypatch.setattr(replaying.Runner, "play", lambda _, *attempt: played.append(attempt) or next(left))
    monkeypatch.setattr(attempts, "run_settings", lambda _, stops_at: next(left))
    return played


def attempt(original: Original, attempt_id: AttemptId, pins: Pins | None = None) -> Attempt:
    source = Input(
        name="run", settings=SETTINGS, schedule=replace(SCHEDULE, pins=pins), environment={"scheduled": True}
    )
    return Maker(original, replaying.Runner(Replay(source, SETTINGS))).make(attempt_id)[0]


@pytest.mark.parametrize(
    ("attempt_id", "name", "pins", "turn"),
    [
        (ORIGINAL, "the run with the original seed", Pins(end_ns=0), 0),
        (NewSeed(3), "attempt 3", Pins(end_ns=0), 3),
        (Branch(3, 0), "branch 3", None, 3),
        (Branch(3, 1), "branch 3", Pins(end_ns=10**6), 3),
        (Variation(1), "variation 1 (other pauses)", None, -1),
    ],
)
def test_the_id_of_an_attempt_chooses_its_pins_and_its_seed(
    monkeypatch: pytest.MonkeyPatch, attempt_id: AttemptId, name: str, pins: Pins | None, turn: int
) -> None:
    played = fake_runs(monkeypatch, result())
    made = attempt(Original((), (), ()), attempt_id, Pins(end_ns=0))
    assert [(schedule.pins, each) for schedule, each in played] == [(pins, turn)]
    assert (str(made.id), made.pinned_ns) == (name, attempt_id in (ORIGINAL, NewSeed(3)))


def test_a_new_run_must_carry_its_load_but_may_have_faults_without_an_effect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fake_runs(monkeypatch, *[result("load")] * 2, *[result(history=IDLE_KILL)] * 2)
    outcomes = [attempt(Original((), ["load"], ()), Variation(n)).outcome for n in (1, 2, 1, 2)]
    assert outcomes == ["passed", "unknown", "unknown", "passed"]


@pytest.mark.parametrize(
    ("control", "said"),
    [
        (
            replace(result(), obligations=(replace(result("load").obligations[1], status=Status.MET),)),
            "passed",
        ),
        (result("load"), "unknown: load:"),
        (result(shows=LOST), "failed: without the faults: said"),
        (replace(result(), verdict=Valid.HARNESS_ERROR), "error: without the faults: said"),
        (result(history="0 invoke get key=x"), "unknown: the run and its control"),
    ],
)
def test_a_run_without_faults_decides_about_a_small_run_with_refusals(
    monkeypatch: pytest.MonkeyPatch, control: Result, said: str
) -> None:
    monkeypatch.setattr(refusals, "find_refusal", lambda _: "a put")
    played = fake_runs(monkeypatch, result("load"), control, result("load"), result())
    assert str(attempt(Original((), (), ()), NewSeed(3), Pins())).startswith(f"attempt 3: {said}")
    assert played[1] == (replace(SCHEDULE, faults=()), 3)
    assert [attempt(Original((), (), idle), NewSeed(3)).outcome for idle in (None, ())] == [
        "unknown",
        "passed",
    ]


def test_the_control_of_a_branch_has_the_seed_of_the_branch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(refusals, "find_refusal", lambda _: "a put")
    played = fake_runs(monkeypatch, result("load"), result())
    attempt(Original((), (), ()), Branch(3, 0))
    assert [step for _, step in played] == [3, 3]


def test_variations_take_turns_with_other_pauses_the_needed_faults_and_all_faults() -> None:
    varied = [variations.vary(SETTINGS, SCHEDULE, Variation(n)) for n in range(1, 7)]
    assert [bool(schedule) or (s.nemesis, s.seed) for s, schedule in varied] == [
        True,
        (("kill",), 48),
        (SETTINGS.nemesis, 47),
        True,
        (("kill",), 45),
        (SETTINGS.nemesis, 44),
    ]
    assert [each.number for each in list_new_runs(5)] == [2, 3, 5]
    gaps: Iterator[Any] = (variations.vary(SETTINGS, SCHEDULE, Variation(n))[1] for n in range(1, 200, 3))
    assert {each.length_ns for each in gaps} == {1, 10, 100, 500, 1_000, 2_000, 4_000}


@pytest.mark.parametrize(
    ("fault", "families"),
    [
        (PowerLossAtFailpoint(("n1",)), ("failpoint", "power")),
        (KillAtFailpoint(("n1",)), ("failpoint",)),
        (PowerLoss(("n1",)), ("power",)),
    ],
)
def test_a_new_run_has_the_families_that_can_repeat_the_needed_faults(
    fault: Any, families: tuple[str, ...]
) -> None:
    schedule = replace(SCHEDULE, faults=(TimedFault(0, fault),))
    assert variations.vary(replace(SETTINGS, world="lockstep"), schedule, Variation(2))[0].nemesis == families


@pytest.mark.parametrize(
    ("changes", "is_dense", "has_jitter"),
    [
        ({"rounds": 2, "fail_fast": True}, True, True),
        ({"world": "docker"}, True, False),
        ({"nemesis": ()}, False, False),
        ({"outage_max_seconds": 5}, False, False),
        ({"latency_max_seconds": 5, "jitter": True}, False, True),
    ],
)
def test_a_new_run_is_dense_if_it_has_faults_and_measures_no_times(
    changes: dict[str, Any], is_dense: bool, has_jitter: bool
) -> None:
    run, schedule = variations.vary(
        settings := replace(SETTINGS, **changes), replace(SCHEDULE, faults=()), Variation(3)
    )
    assert (schedule, run.dense, run.jitter, run.rounds, run.fail_fast) == (
        None,
        is_dense,
        has_jitter,
        0,
        False,
    )
    assert run.time_seconds == (20 * make_test(settings).election_ns / 1e9 if settings.nemesis else 1)


def test_an_attempt_lists_the_failpoints_that_it_hit_and_the_maintenance_that_worked() -> None:
    history = """
    nemesis invoke hold-at-failpoint {"fault":"hold-at-failpoint","nodes":["n1"]} family=failpoint
    nemesis ok     hold-at-failpoint {"verified":true,"after":{"failpoint":"sync","injection":"held"}}
    nemesis invoke hold-at-failpoint {"fault":"hold-at-failpoint","nodes":["n1"]} family=failpoint
    nemesis ok     hold-at-failpoint {"verified":true,"after":{"failpoint":"UNSYNCED","injection":"held"}}
    probe invoke maintenance
    probe ok     maintenance {"operation":"compact","began_ns":0}
    probe invoke maintenance
    probe ok     maintenance {"operation":"move","began_ns":0,"error":"refused"}
    """
    history = history.replace(
        "UNSYNCED", SEND_UNSYNCED.replace(" ", r"\u0020")
    )  # a space would end the value
    made = Original((), (), None).judge(NewSeed(1), result(history=history))
    assert made.tested == ("the failpoint `sync`", "the operation `compact`")


def test_a_power_loss_that_found_all_data_synced_proves_its_fault_but_not_its_heal() -> None:
    history = """
    nemesis invoke power-loss {"fault":"power-loss","nodes":["n1"]} family=power
    nemesis ok     power-loss {"verified":false,"before":{"n1":{"process":"running","unsynced":0}},"after":{}}
    """
    made = [
        Original((), (), ()).judge(NewSeed(1), result(each, history=history))
        for each in ("fault:power", "heal:power")
    ]
    assert [each.outcome for each in made] == ["passed", "unknown"]


def test_an_attempt_says_until_when_its_choices_were_pinned(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_runs(monkeypatch, *[result()] * 3)
    made = [attempt(Original((), (), ()), NewSeed(3), pins) for pins in (None, Pins(end_ns=0), Pins(2, 70))]
    assert [(each.pinned_ns, each.common_ns) for each in made] == [(0, 0), (1, 0), (70, 0)]


def test_a_new_run_passes_if_nothing_is_known_of_what_the_failure_left_open(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fake_runs(monkeypatch, result("load"))
    assert attempt(Original((), None, None), Variation(2)).outcome == "passed"


def test_an_attempt_proves_nothing_about_a_broken_guarantee_that_it_has_not_judged() -> None:
    made = Original((), (), None, ("causality",)).judge(NewSeed(1), result())
    assert (made.outcome, made.message) == ("unknown", "causality was not judged")


def test_an_attempt_has_time_for_its_run_and_a_control_with_their_recovery() -> None:
    def allow(seconds: float, recovery_seconds: float) -> float:
        settings = Settings(world="docker", time_seconds=seconds, recovery_time_seconds=recovery_seconds)
        return Repeat(
            settings=settings, folder="", failure=Failure("", "", ""), id=NewSeed(1), own={}
        ).seconds_max

    assert allow(10, 3) == 26 + START_ATTEMPTS * find_world("docker").attempt_seconds


@pytest.mark.parametrize("name", [{"number": 0}, {"id": msgspec.to_builtins(ORIGINAL)}])
def test_the_failure_that_an_earlier_release_has_saved_gets_its_category(name: dict[str, object]) -> None:
    failure = {"system": "dynamo", "checker": "lost_writes", "kind": "clobbered"}
    attempt = decode_attempt({**name, "outcome": "failed", "failures": [failure]})
    assert [each.category for each in attempt.failures] == [Category.LOSS]
