"""What the shrinker calls simpler, how often its oracle asks, and what each pass offers."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import combinations, product
from math import inf
from typing import Any

import pytest
from failures import make_anomaly, make_failure
from msgspec.structs import replace

from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.config.configuration import encode_settings
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.core.spec.parameters import HARDSHIPS
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.resource_limits import TimeIsUp
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import shrinking
from sunder.harness.reproduce.conditions import find_conditions
from sunder.harness.reproduce.inputs import Input, Replay
from sunder.harness.reproduce.shrinking import SIMULATOR_SEEDS, Shrunk, passes, shrink
from sunder.harness.reproduce.shrinking.budget import Budget
from sunder.harness.reproduce.shrinking.oracle import GONE, Failing, Oracle, Question
from sunder.harness.reproduce.shrinking.pinning import Pinner
from sunder.harness.reproduce.shrinking.shrinker import Shrinker, rank
from sunder.harness.reproduce.shrinking.witness import Witness
from sunder.history.generator import MS, SECOND
from sunder.history.op import Header
from sunder.history.text import parse
from sunder.nemeses.fault import Action, Impair, Kill, Partition, Pause, PowerLoss, Restart, Settle
from sunder.nemeses.pins import CLIENTS, Choice, Pins
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp
from sunder.nemeses.target import nodes_in
from sunder.workloads import find_workload

SETTINGS = Settings(world="sim", workload="register", nodes=3, seed=1)
N1 = ("n1",)
LOST, STALE = ("lost_writes", "vanished", "x"), ("linearizability", "stale-read", "x")
HISTORY = """
0 invoke put 0 key=x
0 ok     put 0 key=x
0 invoke put 1 key=x
0 info   put 1 key=x
0 invoke put 2 key=x
0 ok     put 2 key=x
nemesis info phase heal
reader invoke get key=x final=true
reader ok     get [] key=x
"""


def make(puts: int, *faults: Action, **more: Any) -> Schedule:
    ops = tuple(TimedOp(2 * n * MS, 0, "put", "x", n, order=n) for n in range(puts))
    steps = tuple(TimedFault(2 * n * MS, each, n) for n, each in enumerate(faults, puts))
    return Schedule(workload="register", nodes=("n1", "n2", "n3"), ops=ops, faults=steps, **more)


def showing(*keys: tuple[str, str, str], judged: bool = True, **more: Any) -> Result:
    checks = (
        Verdict(
            checker=c,
            valid=Valid.INVALID,
            judged=judged,
            anomalies=(make_anomaly(c, kind=kind, key=key, message="", **more),),
        )
        for c, kind, key in keys
    )
    return Result(
        verdict=Valid.INVALID,
        message="",
        checks=(*checks,),
        history=parse(HISTORY, Header(nodes=N1)),
        repeated=make(3),
    )


ASKED = Question(LOST[0], make_failure("dynamo", *LOST[:2]))


def make_oracle(world: str = "sim") -> Oracle:
    return Oracle(find_world(world), Budget(inf), lambda _: None)


def start(
    best: Schedule,
    fails: Callable[[Schedule], object],
    world: str = "sim",
    key: tuple[str, str, str] = LOST,
    **more: Any,
) -> tuple[Shrinker, list[Schedule]]:
    """Returns a shrinker whose runs fail if `fails` says so, and a list that gets each candidate."""
    oracle, tried, result = make_oracle(world), list[Schedule](), showing(key, **more)

    def once(
        question: Question, settings: Settings, schedule: Schedule, doing: str, number: int = 0
    ) -> Failing | None:
        tried.append(schedule)
        return Failing(settings, schedule, result, result.anomalies[0]) if fails(schedule) else None

    oracle.once = once
    found, question = (
        Failing(SETTINGS, best, result, result.anomalies[0]),
        Question(key[0], make_failure("dynamo", *key[:2])),
    )
    witness = Witness.of(found.anomaly, result.history, None)
    return Shrinker(oracle, question, witness, found.anomaly, SETTINGS, best, best.length_ns, found), tried


def test_a_small_run_reads_each_key_that_it_still_writes() -> None:
    three = make(3)
    both = replace(three, ops=(*three.ops[:2], replace(three.ops[2], key="y")))
    shrinker, _ = start(both, lambda _: True)
    assert shrinker.consider(replace(both, ops=both.ops[1:], keys=("x",)), "fewer final reads")
    assert shrinker.best.keys == ("x", "y")


def test_each_kind_of_simplicity_outweighs_all_later_ones() -> None:
    two, best = (Kill(N1), Kill(N1)), dict[str, Any](fails_fast=True, keys=("x",))
    simplest_first = [
        (SETTINGS, make(0, *two, **best)),
        (SETTINGS, make(0, *two, **best, end=9 * MS)),
        (SETTINGS, make(0, *two, fails_fast=True)),
        (SETTINGS, make(0, *two, keys=("x",))),
        (SETTINGS, make(0, Kill(N1), Kill(("n1", "n2")), **best)),
        (replace(SETTINGS, nodes=5), make(0, *two)),
        (replace(SETTINGS, synced_start=False), make(0, *two)),
        (SETTINGS, make(1, PowerLoss(N1))),
        (SETTINGS, make(0, Kill(N1), Pause(N1))),
        (SETTINGS, make(3)),
    ]
    assert all(rank(*a) < rank(*b) for a, b in combinations(simplest_first, 2))


def test_a_candidate_must_be_simpler_and_no_longer_than_the_original() -> None:
    s, _ = start(make(3), bool)
    assert [s.consider(each, "") for each in (make(3), make(2, end=4 * MS + 1), make(2, end=4 * MS))] == [
        False,
        False,
        True,
    ]
    s.found = None
    assert s.consider(make(3), ""), "any failure is better than none"


def reduce(count: int, needed: set[int], weights: Sequence[float] = ()) -> tuple[set[int], list[set[int]]]:
    left, tried = {*range(count)}, list[set[int]]()

    def drop(gone: Sequence[int]) -> bool:
        assert {*gone} <= left and len(tried) < 99
        tried.append({*gone})
        left.difference_update(gone if needed.isdisjoint(gone) else ())
        return needed.isdisjoint(gone)

    passes.remove_most(range(count), drop, weights)
    return left, tried


def test_delta_debugging_leaves_exactly_what_is_needed_and_begins_with_late_and_unlikely_units() -> None:
    for needed in ({*each} for size in range(9) for each in combinations(range(8), size)):
        assert reduce(8, needed)[0] == needed
    tried = reduce(100, {17, 60})[1]
    assert tried[0] == {*range(67, 100)} and len(tried) < 30
    assert reduce(8, set(), [0.1] * 4 + [1] * 4)[1][0] == {0, 1, 2, 3}


# The oracle


@pytest.mark.parametrize(
    ("world", "options", "is_guess", "counts", "recalled"),
    [
        ("sim", {}, False, [1, 1], GONE),
        ("sim", {"is_thorough": True}, False, [3, 3], f"{GONE} (0 of 3)"),
        ("lockstep", {"tries_other_seeds": True}, False, [3, 3], f"{GONE} (0 of 3)"),
        ("docker", {}, False, [3, 3], f"{GONE} (0 of 3)"),
        ("docker", {}, True, [1, 2], ""),
    ],
)
def test_a_candidate_passes_after_enough_attempts_and_is_remembered(
    monkeypatch: pytest.MonkeyPatch,
    world: str,
    options: dict[str, Any],
    is_guess: bool,
    counts: list[int],
    recalled: str,
) -> None:
    monkeypatch.setattr(execution, "run", lambda _: showing())
    oracle, asked = make_oracle(world), replace(ASKED, **options)
    made = [
        oracle.repeat(asked, SETTINGS, make(1), "", is_guess=is_guess) or oracle.budget.attempts
        for _ in counts
    ]
    assert made == counts
    assert (oracle.recall(asked, make(1)), oracle.recall(asked, make(2))) == (recalled, "")


@pytest.mark.parametrize(
    ("change", "attempts"),
    [({"tries_other_seeds": True}, 3), ({"has_short_waits": True}, 2), ({"abridges": False}, 2), ({}, 1)],
)
def test_an_answer_counts_only_for_the_kind_of_run_that_gave_it(
    monkeypatch: pytest.MonkeyPatch, change: dict[str, bool], attempts: int
) -> None:
    monkeypatch.setattr(execution, "run", lambda _: showing())
    oracle = make_oracle("lockstep")
    for asked in (ASKED, replace(ASKED, **change)):
        oracle.repeat(asked, SETTINGS, make(1), "")
    assert oracle.budget.attempts == attempts


def test_a_failure_in_the_third_attempt_keeps_its_seed_and_makes_the_oracle_more_patient(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    oracle, asked = make_oracle(), replace(ASKED, is_thorough=True)
    monkeypatch.setattr(
        execution, "run", lambda _: showing(LOST) if oracle.budget.attempts == 3 else showing(STALE)
    )
    found = oracle.repeat(asked, SETTINGS, make(2), "")
    assert found and (found.schedule, found.is_abridged) == (make(2, seed=2), False)
    oracle.repeat(asked, SETTINGS, make(1), "")
    assert oracle.recall(asked, make(1)) == "it fails in another way: stale-read (0 of 5)"


@pytest.mark.parametrize(
    ("result", "options", "counts"),
    [
        (showing(STALE, LOST), {}, True),
        (showing(LOST, judged=False), {}, False),
        (showing(("lost_writes", "clobbered", "x")), {}, False),
        (showing(("lost_writes", "clobbered", "x")), {"is_thorough": True}, True),
        (showing(("lost_writes", "phantom", "x"), ("cart", "lost", "x")), {"is_thorough": True}, False),
        (showing(LOST), {"key": "x"}, True),
        (showing(LOST), {"key": "y"}, False),
        (showing(LOST), {"key": "n1"}, True),
        (showing(LOST), {"wanted": make_failure("dynamo", *LOST[:2], log_lines=("WARN x",))}, False),
    ],
)
def test_only_the_wanted_failure_counts(
    monkeypatch: pytest.MonkeyPatch, result: Result, options: dict[str, Any], counts: bool
) -> None:
    monkeypatch.setattr(execution, "run", lambda _: result)
    assert bool(make_oracle().once(replace(ASKED, **options), SETTINGS, make(1), "")) is counts


def test_only_the_first_attempt_of_a_candidate_may_outlast_its_step(monkeypatch: pytest.MonkeyPatch) -> None:
    budget = Budget(110)
    monkeypatch.setattr(time, "monotonic", lambda: 100)
    for share, seconds, is_repeat, count in product((-0.1, 0, 0.5), (5, 6, 10, 11), (False, True), (0, 1)):
        budget.last_attempt_seconds, budget.attempts, has_time = seconds, count, False
        with budget.within(share):
            budget.check(is_repeat=is_repeat)
            has_time = True
        assert has_time is (not count or (share >= 0 and seconds <= (10 * share if is_repeat else 10)))
        assert budget.step_end == 110


def test_the_proof_is_the_witness_without_its_context_and_is_never_removed() -> None:
    s, _ = start(make(3), bool, witness=(0, 2, 4, 7), context=(2,), without=("all is well",))
    assert s.found and (s.found.proof, s.found.list_refused()) == ({0: "all is well", 2: GONE}, {1})
    assert not replace(s.found, has_witness=False).proof
    assert not replace(s.found, anomaly=replace(s.anomaly, unproven="too long")).proof
    assert s.explain_events() == []
    assert s.remove(s.best.ops, "all") and s.explain_events() == ["all is well", GONE]


# Passes


@pytest.mark.parametrize(
    ("world", "key", "witness", "expected"),
    [
        ("sim", STALE, (0, 2), [make(2, end=3 * MS)]),
        ("lockstep", STALE, (0, 2), [make(2, end=3 * MS, fails_fast=True)]),
        ("lockstep", ("linearizability", "lost", "x"), (0, 2), [make(2, end=3 * MS)]),
        ("lockstep", ("convergence", "diverged", "x"), (0, 2), [make(2, end=3 * MS)]),
        ("lockstep", LOST, (0, 7), [make(3, end=6 * MS, keys=("x",))]),
        ("lockstep", (*LOST[:2], "n1"), (0, 7), [make(3, end=6 * MS)]),
        ("lockstep", LOST, (), []),
        ("docker", STALE, (0, 2), []),
    ],
)
def test_an_exact_run_ends_with_its_witness(
    world: str, key: Any, witness: tuple[int, ...], expected: list[Schedule]
) -> None:
    s, tried = start(make(3, Settle(), end=9 * MS), bool, world, key, witness=witness)
    passes.cut_after_witness(s)
    assert tried == expected


@pytest.mark.parametrize(
    ("world", "key", "needed", "sizes"),
    [
        ("sim", STALE, 0, [23, 13, 8]),
        ("sim", STALE, 20, [23, 13]),
        ("lockstep", LOST, 0, [23, 13, 8]),
        ("lockstep", STALE, 0, []),
    ],
)
def test_the_events_after_the_proof_are_halved_while_ten_are_left(
    world: str, key: Any, needed: int, sizes: list[int]
) -> None:
    s, tried = start(make(43), lambda each: len(each.ops) >= needed, world, key, witness=(4,))
    passes.cut_by_halves(s)
    assert tried == [*map(make, sizes)]


def test_a_guess_must_remove_ten_events_and_is_tried_once() -> None:
    for puts, sizes in ((10, []), (11, [1])):
        s, tried = start(make(puts), lambda _: False, "docker", witness=(0,))
        passes.guess_witness(s)
        assert [len(each.ops) for each in tried] == sizes


@pytest.mark.parametrize(
    ("end_ms", "is_late", "ends_ms"), [(26, False, [18, 20, 22]), (20, False, []), (20, True, [18, 18.5, 19])]
)
def test_an_earlier_end_must_gain_a_tenth_until_nothing_else_helps(
    end_ms: int, is_late: bool, ends_ms: list[float]
) -> None:
    s, tried = start(make(10, end=end_ms * MS), lambda _: False)
    passes.end_sooner(s.asking(tries_other_seeds=is_late))
    assert [*dict.fromkeys(each.end / MS for each in tried)] == ends_ms


def test_other_keys_lose_their_operations_and_their_final_reads() -> None:
    for fails_fast, keys in ((False, ("x",)), (True, ())):
        s, _ = start(
            replace(make(1), ops=(*make(1).ops, TimedOp(0, 0, "get", "y", order=1)), fails_fast=fails_fast),
            bool,
        )
        passes.remove_other_keys(s)
        assert s.best == make(1, keys=keys, fails_fast=fails_fast)


@pytest.mark.parametrize("is_needed", [True, False])
@pytest.mark.parametrize("field", [field for field, each in HARDSHIPS.items() if each.one_in])
def test_a_drawn_setting_stays_only_if_the_failure_needs_it(field: str, is_needed: bool) -> None:
    places = [replace(SETTINGS, world=world) for world in ("lockstep", "sim")]
    affected = [each for each in places if HARDSHIPS[field].applies(make_test(each, make(1, PowerLoss(N1))))]
    usual = (affected or places)[0]
    drawn = replace(usual, **{field: HARDSHIPS[field].value})
    whole = make(1, PowerLoss(N1), config=encode_settings(drawn))
    s, _ = start(whole, lambda each: each.faults == whole.faults and (each == whole or not is_needed))
    s.settings = drawn
    passes.simplify_conditions(s)
    expected = drawn if is_needed else usual
    assert getattr(s.settings, field) == getattr(expected, field)
    assert s.best.config == encode_settings(expected)
    assert bool(s.needed_settings) == is_needed
    needs = s.needed_settings if affected else ()  # a schedule has a crashed start among its faults
    assert find_conditions(s.settings, s.best).words == ("power-loss", *needs)


@pytest.mark.parametrize(
    ("outcomes", "pins", "is_rare"),
    [("FF.F", None, False), ("FF..FFF", Pins(end_ns=0), False), ("..FF.", None, True)],
)
def test_a_failure_is_frequent_after_three_hits_and_may_miss_once_only_without_pins(
    outcomes: str, pins: Pins | None, is_rare: bool
) -> None:
    left = iter(outcomes)
    s, tried = start(make(1), lambda _: next(left, ".") == "F")
    (pinner := Pinner(s)).run()
    assert (s.best.pins, pinner.is_rare) == (pins, is_rare)
    assert is_rare or len(tried) == len(outcomes)


@pytest.mark.parametrize("needed", [("disk", "n2"), ("random", CLIENTS)])
def test_pins_keep_only_the_choice_and_the_gap_that_the_failure_needs(needed: Choice) -> None:
    steps = tuple(TimedFault(n * 100 * SECOND, Kill(N1), n) for n in (1, 2, 3))
    s, _ = start(
        replace(make(1), faults=steps, end=400 * SECOND),
        lambda each: each.pins and replace(each.pins, attempt=1).holds(*needed, 250 * SECOND),
    )
    Pinner(s).run()
    assert s.best.pins == Pins(200 * SECOND + s.test.election_ns // 4, 300 * SECOND, (needed,))


def test_a_fault_keeps_only_the_nodes_and_links_that_it_needs_but_at_least_one() -> None:
    nodes, links = ("n1", "n2", "n3"), (("n1", "n2"), ("n2", "n3"))
    s, _ = start(
        make(0, Kill(nodes), Partition("", links), Impair("", links), Pause(nodes)),
        lambda each: "n2" in nodes_in(each.faults[0].fault) and "n3" in nodes_in(each.faults[1].fault),
    )
    passes.simplify_events(s)
    assert s.best == make(0, Kill(("n2",)), Partition("", links[1:]), Impair("", links[:1]), Pause(N1))


def test_each_operation_gets_the_smallest_value_that_still_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    def with_values(*values: str) -> Schedule:
        return replace(
            make(0), ops=tuple(TimedOp(n, 0, "put", "x", v, order=n) for n, v in enumerate(values))
        )

    workload = type(find_workload("register"))
    monkeypatch.setattr(workload, "simplify", lambda _, f, value: [value[1:], value[:-1]] if value else [])
    s, _ = start(with_values("ab", "abc", "cab"), lambda each: all("b" in op.value for op in each.ops))
    passes.simplify_events(s)
    assert s.best == with_values("b", "b", "b")


@pytest.mark.parametrize(
    ("run", "steps", "left"),
    [
        (passes.remove_steps, [Kill(N1), Restart(N1), Pause(N1)], [Kill(N1)]),
        (passes.remove_faults, [Kill(N1), Restart(N1), Pause(N1)], [Kill(N1), Restart(N1)]),
        (passes.end_sooner, [Kill(N1), Settle()], [Kill(N1)]),
        (passes.simplify_conditions, [PowerLoss(N1), Pause(N1)], [Kill(N1)]),
    ],
)
def test_each_pass_leaves_the_mildest_steps_that_take_a_node_down(
    run: passes.Pass, steps: list[Action], left: list[Action]
) -> None:
    s, _ = start(
        make(1, *steps), lambda each: any(isinstance(e.fault, Kill | PowerLoss) for e in each.faults)
    )
    run(s)
    assert [each.fault for each in s.best.faults] == left


def test_the_inner_ones_of_similar_operations_are_removed_first() -> None:
    s, tried = start(make(12), lambda _: False)
    passes.remove_operations(s)
    assert {0, 11} <= {op.order for op in tried[0].ops} and len(tried[0].ops) < 6


def test_rounds_are_tried_only_until_a_schedule_has_failed_again() -> None:
    whole = replace(make(3), faults=(TimedFault(MS, Settle(), 9),))
    for has_failed in (True, False):
        s, tried = start(whole, lambda _: False, witness=(0,))
        s.found = s.found if has_failed else None
        passes.keep_rounds(s)
        assert bool(tried) is not has_failed


# The whole search


def search(
    monkeypatch: pytest.MonkeyPatch,
    whole: Schedule,
    fails: Callable[[Schedule], object],
    world: str,
    budget_seconds: float = 1e6,
    **more: Any,
) -> tuple[Shrunk, list[Schedule]]:
    """Each run takes a second. Returns the result, and the schedule of each run."""
    tried = list[Schedule]()

    def run(test: Any) -> Result:
        tried.append(test.schedule)
        return replace(
            showing(LOST) if fails(test.schedule) else showing(), repeated=test.schedule, history=parse("")
        )

    monkeypatch.setattr(execution, "run", run)
    monkeypatch.setattr(time, "monotonic", lambda: 1_000 + len(tried))
    source = Input(
        name="run",
        settings=replace(SETTINGS, world=world),
        schedule=whole,
        result=showing(LOST),
        environment={"scheduled": True},
    )
    return shrink(source, {}, [make_failure("dynamo", *LOST[:2])], budget_seconds, world, **more)[1], tried


@pytest.mark.parametrize(
    ("world", "budget", "attempts", "pinned"),
    [("docker", 50, 50, 0), ("lockstep", 50, 50, 10), ("lockstep", 20, 20, 0)],
)
def test_a_search_keeps_a_fifth_of_its_time_for_pins_if_five_attempts_fit(
    monkeypatch: pytest.MonkeyPatch, world: str, budget: int, attempts: int, pinned: int
) -> None:
    found, tried = search(
        monkeypatch, make(60, Kill(N1)), lambda each: len(each.events) == 61 and not each.seed, world, budget
    )
    assert attempts <= found.attempts <= attempts + 1, "a complete run may follow"
    assert sum(bool(each.pins) for each in tried) == pytest.approx(pinned, abs=1)
    assert found.result and not (found.minimal or found.knows_conditions)


def test_a_campaign_gives_single_operations_only_the_time_that_it_has_named(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    short, long = (
        search(
            monkeypatch,
            make(60, Kill(N1)),
            lambda each: len(each.events) == 61,
            "docker",
            operations_seconds=each,
        )[0]
        for each in (10, 30)
    )
    assert short.knows_conditions and long.attempts - short.attempts == pytest.approx(20, abs=1)


@pytest.mark.parametrize("world", ["lockstep", "docker"])
def test_a_failure_that_never_returns_has_no_needs_and_is_not_rare(
    monkeypatch: pytest.MonkeyPatch, world: str
) -> None:
    found, _ = search(monkeypatch, make(1, Kill(N1)), lambda _: False, world, operations_seconds=0)
    assert (found.result, found.knows_conditions, found.minimal, found.is_rare) == (None, False, False, False)
    assert found.why == "it did not fail again in 6 attempts (6 s)"


def test_a_search_says_that_its_budget_has_cut_an_attempt_off(monkeypatch: pytest.MonkeyPatch) -> None:
    @contextmanager
    def cut_off(seconds: float | None) -> Iterator[None]:
        yield
        if seconds is not None:
            raise TimeIsUp

    monkeypatch.setattr("sunder.harness.reproduce.shrinking.budget.at_most", cut_off)
    found, _ = search(monkeypatch, make(1, Kill(N1)), lambda _: False, "lockstep", operations_seconds=0)
    assert found.why.endswith("but the budget cut the last one off: raise --budget")


def test_a_run_keeps_its_pins_only_if_it_has_drawn_its_other_choices_anew(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for pins, kept in ((Pins(), None), (Pins(attempt=4), Pins(attempt=4))):
        found, tried = search(monkeypatch, make(1, pins=pins), bool, "lockstep")
        assert tried[0].pins == found.schedule.pins == kept and found.knows_conditions


def test_polishing_waits_for_a_sweep_that_gains_little_and_a_useless_guess_loses_its_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each letter is a pass: `o` opens, `g` guesses, `r` reduces and `p` polishes. A digit is the sweep."""
    sizes, calls = [10, 9], list[str]()

    def opening(s: Shrinker) -> None:
        calls.append(f" {s.sweep}o")
        passes.keep_all(s)

    def reducing(s: Shrinker) -> None:
        calls.append("R" if s.question.tries_other_seeds else "r")
        s.consider(make(sizes.pop(0) if sizes else 8), "")

    def guess(_: Shrinker) -> None:
        calls.append("g")

    monkeypatch.setattr(passes, "GUESSES", (guess,))
    monkeypatch.setattr(passes, "OPENING", {opening: 1, guess: 1})
    monkeypatch.setattr(passes, "REDUCING", {reducing: 1})
    monkeypatch.setattr(passes, "POLISHING", {lambda _: calls.append("p"): 1})
    found, _ = search(monkeypatch, make(20), lambda each: len(each.ops) > 8, "sim")
    assert "".join(calls) == " 0ogr 1orp 2orp 2oRp"
    assert (found.schedule.ops, found.minimal, found.is_rare) == (make(9).ops, False, False)


@pytest.mark.parametrize(
    ("fails", "expected"),
    [
        (
            True,
            [
                "keep_rounds",
                "cut_after_witness",
                "simplify_conditions",
                "remove_other_failures",
                "remove_nodes",
            ],
        ),
        (False, ["keep_rounds", "cut_after_witness"]),
    ],
)
def test_a_campaign_first_finds_what_the_bug_needs_and_is_thorough_only_in_that(
    monkeypatch: pytest.MonkeyPatch, fails: bool, expected: list[str]
) -> None:
    calls = list[tuple[str, bool]]()

    def note(name: str) -> passes.Pass:
        return lambda s: calls.append((name, s.question.is_thorough))

    for name in (
        "keep_rounds",
        "cut_after_witness",
        "simplify_conditions",
        "remove_other_failures",
        "remove_nodes",
    ):
        monkeypatch.setattr(passes, name, note(name))
    monkeypatch.setattr(passes, "OPENING", {note("later"): 1, passes.keep_rounds: 1})
    search(monkeypatch, make(1), lambda _: fails, "sim", operations_seconds=50 if fails else -1)
    assert calls[: len(expected) + 1] == [*((name, True) for name in expected), ("later", False)]


@pytest.mark.parametrize(
    ("world", "failing_seed", "shrunk_in"),
    [
        (None, 0, "sim"),
        (None, SIMULATOR_SEEDS - 1, "sim"),
        (None, SIMULATOR_SEEDS, "docker"),
        ("sim", 0, "sim"),
        ("sim", SIMULATOR_SEEDS, ""),
        ("docker", 0, "docker"),
    ],
)
def test_a_run_moves_to_the_simulator_if_it_fails_there_unless_the_user_names_a_world(
    monkeypatch: pytest.MonkeyPatch, world: str | None, failing_seed: int, shrunk_in: str
) -> None:
    searches = list[tuple[str, float, float | None]]()

    def note(replay: Replay, wanted: Failure, budget: Budget, seconds: float | None, *_, **__) -> Any:
        searches.append((replay.settings.world, budget.end, seconds))
        return replay.settings, Shrunk(schedule=replay.schedule, attempts=0)

    monkeypatch.setattr(time, "monotonic", lambda: 100)
    monkeypatch.setattr(shrinking, "_search", note)
    monkeypatch.setattr(
        shrinking, "run_settings", lambda _, each: showing(LOST if each.seed == failing_seed else STALE)
    )
    source = Input(
        name="run", settings=replace(SETTINGS, world="docker"), schedule=make(1), result=showing(LOST)
    )
    shrink(source, {}, [make_failure("dynamo", *LOST[:2])], 30, world, operations_seconds=7)
    assert searches == ([(shrunk_in, 130, 7)] if shrunk_in else [])


def test_the_oracle_knows_how_long_its_last_attempt_took(monkeypatch: pytest.MonkeyPatch) -> None:
    oracle, runs = make_oracle(), list[object]()
    monkeypatch.setattr(execution, "run", lambda test: runs.append(test) or showing())
    monkeypatch.setattr(time, "monotonic", lambda: 100 + 7 * len(runs))
    oracle.once(ASKED, SETTINGS, make(1), "")
    assert oracle.budget.last_attempt_seconds == 7


@pytest.mark.parametrize(("world", "pinned"), [("lockstep", 10), ("docker", 0)])
def test_a_campaign_gives_pins_a_fifth_of_its_budget_and_only_in_a_world_that_has_them(
    monkeypatch: pytest.MonkeyPatch, world: str, pinned: int
) -> None:
    spans = list[float]()
    monkeypatch.setattr(
        Pinner, "run", lambda pinner: spans.append(pinner.s.budget.step_end - time.monotonic())
    )
    found, _ = search(monkeypatch, make(1), bool, world, 50, operations_seconds=3)
    assert (sum(spans), found.is_rare) == (pinned, False)


def test_a_schedule_is_known_to_pass_in_real_time_only_after_three_attempts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(execution, "run", lambda _: showing())
    oracle = make_oracle("docker")
    known = [
        oracle.once(ASKED, SETTINGS, make(1), "", number) or oracle.recall(ASKED, make(1))
        for number in range(3)
    ]
    assert known == ["", "", f"{GONE} (0 of 3)"]
