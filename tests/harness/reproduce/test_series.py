"""The statistics of `sunder fixed` against their definitions, and each decision of a series at its limits."""

import json
from collections.abc import Generator, Sequence
from itertools import combinations, product
from pathlib import Path
from typing import Any

import pytest
from failures import make_failure

from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
    AttemptId,
    Branch,
    NewSeed,
    Variation,
    list_new_seeds,
    list_variations,
)
from sunder.harness.reproduce.attempts import Attempt, Outcome
from sunder.harness.reproduce.comparison import Comparison
from sunder.harness.reproduce.confidence import Rate, attempts_needed
from sunder.harness.reproduce.old_failures import Others
from sunder.harness.reproduce.series import (
    Series,
    align,
    count_test_attempts,
    find_baseline,
    is_rarer,
    read_series,
)

MS = 10**6
LOST, STALE, SLOW = (make_failure("dynamo", "cart", each) for each in ("lost", "stale", "slow"))
LETTERS: dict[str, tuple[Outcome, tuple[Failure, ...]]] = {
    ".": ("passed", ()),
    "?": ("unknown", ()),
    "E": ("error", ()),
    "F": ("failed", (LOST,)),
    "D": ("failed differently", (STALE,)),
    "2": ("failed differently", (STALE, SLOW)),
    "B": ("failed", (STALE, LOST)),
    "d": ("failed differently", (STALE,)),  # and it has ended early
}
SAVED = Attempt(ORIGINAL, "failed", failures=(LOST,), operations=100)


def build(seeds: str, varied: str = ".", original: str = ".", **fields: Any) -> Series:
    """Each letter is the outcome of an attempt, and the letters repeat. At `|`, the time is up."""

    def make(numbers: Sequence[AttemptId]) -> Generator[Attempt]:
        for one in numbers:
            number = getattr(one, "number", 0)
            letters = varied if isinstance(one, Variation) else seeds if number else original
            if "|" in letters[: number or 1]:
                return
            outcome, failures = LETTERS[letter := letters[(number - 1) % len(letters)]]
            messages, operations = tuple(each.kind for each in failures), 10 if letter == "d" else 100
            yield Attempt(one, outcome, "", failures, messages=messages, operations=operations, **fields)

    return Series("build", make)


def compare(old: Series, new: Series, variations: int, **known: Any) -> Comparison:
    return Comparison(Others(LOST, old, new, SAVED, **known), variations)


def test_the_certainty_counts_all_ways_to_spread_the_failures_over_two_builds() -> None:
    for own, other in product(range(6), range(8)):
        ways = [sum(at < 5 for at in each) for each in combinations(range(12), own + other)]
        expected = max(0, 1 - 6 * sum(each <= own for each in ways) / len(ways))
        assert Rate(own, 5).certainty_below(Rate(other, 7)) == pytest.approx(expected)
        assert Rate(own, 5).is_lower_than(Rate(other, 7)) is (expected >= 0.95)
        # Attempts without a verdict help neither side to prove a fix.
        assert Rate(0, 5, own).certainty_below(Rate(other, 7)) == pytest.approx(expected)
        assert Rate(own, 5).certainty_below(Rate(other, 7, 7 - other)) == pytest.approx(expected)


def test_rates_and_their_intervals_leave_out_the_attempts_without_a_verdict() -> None:
    for own, other, void in product(range(6), range(11), (0, 3)):
        rate = Rate(own, 5 + void, void)
        assert rate.accounts_for(Rate(other, 12, 2)) is (own > 0 and 4 * own >= other)
        assert rate.interval[0] < rate.interval[1]
        for p in rate.interval:  # the observed rate is 1.96 standard deviations from each end
            assert (own / 5 - p) ** 2 == pytest.approx(1.96**2 * p * (1 - p) / 5, abs=1e-4)
    assert (Rate(0, 3, 3).interval, Rate(2, 8).likely) == ((0, 1), 0.3)


def test_enough_attempts_overlook_a_failure_in_one_case_of_twenty() -> None:
    for rate in (each / 50 for each in range(51)):
        assert attempts_needed(rate) == next((n for n in range(1, 10) if (1 - rate) ** n <= 0.05), 10)
    assert [*map(count_test_attempts, (Rate(5, 5), Rate(7, 10), Rate(6, 20), Rate()))] == [5, 10, 20, 10]


def test_a_build_is_free_of_a_failure_only_if_most_attempts_have_a_verdict() -> None:
    for letters in map("".join, product(".?EFD|", repeat=4)):
        made, series = letters.partition("|")[0], build(letters)
        is_judged = made == letters and made.count("?") + made.count("E") < 2
        assert series.shows(4) is (True if "F" in made else False if is_judged else None), letters
        assert len(series.attempts) == (made.find("F") + 1 or len(made))


def test_a_build_survives_if_no_variation_fails_and_half_of_the_new_runs_pass() -> None:
    for letters in map("".join, product(".?EFD|", repeat=4)):
        is_red, is_void = {*letters.partition("|")[0]} & {*"FD"}, {*letters} & {*"E|"} or letters[1:3] == "??"
        assert build(".", letters).survives(4) is (False if is_red else None if is_void else True), letters


@pytest.mark.parametrize(
    ("letters", "times_max", "rate", "made"),
    [
        ("F", 5, Rate(5, 5), 5),
        ("F.", 20, Rate(10, 20), 20),
        ("F.", 19, None, 10),
        (".", 160, None, 20),
        ("F....", 160, Rate(8, 40), 40),
        ("FF|", 160, None, 2),
        ("E", 160, None, 5),
        ("EEEE?", 160, None, 10),
        ("?", 160, None, 10),
    ],
)
def test_measuring_ends_once_it_has_enough_or_is_hopeless(
    letters: str, times_max: int, rate: Rate | None, made: int
) -> None:
    series = build(letters)
    assert (series.measure(times_max), len(series.attempts)) == (rate, made)


@pytest.mark.parametrize(
    ("letters", "before", "passes", "made"),
    [
        (".", Rate(5, 5), True, 5),
        (".", Rate(), True, 10),
        ("....?", Rate(5, 5), True, 10),
        ("..?", Rate(1, 20), True, 20),
        (".?", Rate(1, 20), None, 20),
        ("..?", Rate(10, 20), None, 20),
        ("....?D", Rate(5, 5), False, 6),
        ("..|", Rate(), None, 2),
    ],
)
def test_a_regression_test_makes_up_for_attempts_without_a_verdict(
    letters: str, before: Rate, passes: bool | None, made: int
) -> None:
    series = build(letters)
    assert (series.passes(before), series.rate().times) == (passes, made)


def test_a_regression_test_also_tries_twenty_seeds_without_its_pins() -> None:
    def fail_in(red: Branch) -> Series:
        return Series(
            "",
            lambda ids: (Attempt(each, "failed" if each == red else "passed", pinned_ns=1) for each in ids),
        )

    assert [fail_in(Branch(n, 0)).passes(Rate(5, 5)) for n in (20, 21)] == [False, True]


@pytest.mark.parametrize(
    ("one", "other", "answer", "made"),
    [
        (".", "F", True, 5),
        ("FFF..", "F", False, 5),
        ("FF...", "FFFF.", False, 10),
        ("F" + "." * 19, "F" + "." * 9, False, 20),
        (".", ".", None, 20),
        ("?", "F", None, 20),
        (".", "FF|", None, 5),
        ("..|", "F", None, 2),
    ],
)
def test_a_comparison_ends_at_the_first_checkpoint_that_decides(
    one: str, other: str, answer: bool | None, made: int
) -> None:
    (series := build(one)).extend([ORIGINAL])
    assert (is_rarer(series, build(other)), series.rate().times) == (answer, made)


@pytest.mark.parametrize(
    ("seeds", "varied", "prefers", "made"),
    [
        ("FFFF.", "F", False, 5),
        ("FF...", "F", False, 10),
        (".", "F", True, 5),
        ("FFF.......", ".FF.F..........", True, 10),
        ("FFF.......", "FFFF...........", False, 10),
        ("|", "F", False, 0),
        ("F....|", "F", False, 5),
        (".", "|", False, 5),
    ],
)
def test_new_runs_are_the_measure_if_the_schedule_fails_rarely_and_they_no_less(
    seeds: str, varied: str, prefers: bool, made: int
) -> None:
    series = build(seeds, varied)
    assert (series.prefers_new_runs(), series.rate().times) == (prefers, made)


@pytest.mark.parametrize(
    ("seeds", "pinned_ms", "common_ms", "first"),
    [
        ("F", 5, 5, NewSeed(1)),
        ("F", 5, 4, Branch(1, 4)),
        ("F", 5, 0, Branch(1, 0)),
        ("FFF..", 0, 4, NewSeed(1)),
        ("FF...", 0, 4, Branch(1, 4)),
        ("FF...", 0, 0, NewSeed(1)),
        ("|", 0, 4, NewSeed(1)),
    ],
)
def test_two_builds_branch_off_where_they_part(
    seeds: str, pinned_ms: int, common_ms: int, first: AttemptId
) -> None:
    new, old = build(".", common_ns=common_ms * MS), build(seeds, pinned_ns=pinned_ms * MS)
    for each in align(new, old):
        each.extend([NewSeed(1)])
    last = [*new.attempts][-1]
    assert last == first and (last == NewSeed(1) or last in old.attempts)


def test_an_attempt_with_only_ignored_bugs_has_no_verdict_unless_it_shows_the_failure() -> None:
    series = build("FD2.", "F", "F")
    series.ignored = LOST.symptom, STALE.fingerprint
    series.extend([Variation(1), ORIGINAL, *list_new_seeds(4)])
    assert [each.outcome for each in series.attempts.values()] == [
        "unknown",
        "failed",
        "failed",
        "unknown",
        "failed differently",
        "passed",
    ]
    series.count_only(LOST)
    assert series.attempts[Variation(1)].outcome == "failed"
    series.count_only(STALE)
    assert series.rate() == Rate(2, 4, void=1)


def test_a_series_names_its_first_attempt_without_a_verdict() -> None:
    series = build(".F", "?.")
    series.required = frozenset(["sync"])
    for numbers, said in [
        (list_variations(2), "no attempt with a new seed has ended"),
        (
            [NewSeed(1)],
            "no attempt gave a verdict; attempt 1: unknown: unlike all failures, it did not test sync",
        ),
        ([NewSeed(2)], "failed in 1 of 2 attempts, 1 without a verdict (rate 21% to 100%)"),
    ]:
        series.extend(numbers)
        assert str(series) == f"build: {said}"


IDS = {0: ORIGINAL, 2: NewSeed(2), -2: Variation(2), 501_002: Branch(2, 500)}
"""By the integers that 204e5984b has for them."""


def test_saved_attempts_keep_their_ids(tmp_path: Path) -> None:
    ids = [*IDS.values(), NewSeed(1_001), Branch(1_001, 0)]
    Series("", build(".").make, tmp_path).extend(ids)
    assert [*read_series(tmp_path, "")[""].attempts] == ids


def test_the_attempts_of_an_earlier_release_are_read(tmp_path: Path) -> None:
    failures = [{"system": "dynamo", "checker": "cart", "kind": "lost"}]
    old = ({"number": n, "outcome": "failed", "message": "gone", "failures": failures} for n in IDS)
    lines = (json.dumps({"build": "old", "key": "", "attempt": each, "stamp": ""}) for each in old)
    (tmp_path / "attempts.jsonl").write_text("\n".join(lines))
    expected = {each: Attempt(each, "failed", "gone", (LOST,), messages=("gone",)) for each in IDS.values()}
    assert read_series(tmp_path, "")[""].attempts == expected


def test_a_series_continues_its_own_attempts_and_the_oldest_failing_one_is_the_baseline(
    tmp_path: Path,
) -> None:
    for letters in (".", "F.", "F"):
        Series(letters, build(letters).make, tmp_path, key=letters).extend(
            [*list_variations(2), ORIGINAL, *list_new_seeds(2)]
        )
    (later := Series("later", None, tmp_path, key="F.")).extend([Variation(1)])
    assert ([*later.attempts], later.rate()) == ([Variation(1), ORIGINAL, *list_new_seeds(2)], Rate(1, 2))
    assert (baseline := find_baseline(tmp_path)) and baseline.name == "F."


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        (["F"], ["."], "fixed: no attempt shows"),
        (["F"], [".", ".?"], "fixed: no attempt shows"),
        (["F"], [".", ".??"], "undecided: too many runs gave no verdict, such as variation 2"),
        (["F"], ["?"], "undecided: too many runs gave no verdict, such as attempt 1"),
        (["."], [".?"], "undecided: the failure is too rare"),
        (["."], [".E"], "undecided: too many runs gave no verdict, such as attempt 2"),
        (["..E"], ["."], "undecided: too many runs gave no verdict, such as attempt 3"),
        ([".", "F"], ["?", ".??"], "undecided: too many runs gave no verdict"),
        ([".", "F"], ["."], "fixed: no attempt shows"),
        (["F", "D.."], [".", "D.."], "fixed"),
        (["F", "." * 13 + "D"], [".", ".D...."], "fixed"),
        (["F", "." * 16 + "D"], [".", ".D...."], "fails differently: stale"),
        (["F", "D"], [".", "2"], "fails differently: slow"),
        (["F", "D"], [".", "D"], "undecided: too many runs gave no verdict, such as variation 2"),
        (["F", "D"], ["D"], "fails differently: another failure has become more frequent"),
        (["F", "D"], ["D....."], "fails differently: another failure has become more frequent"),
        (["F", "D"], ["D" + 19 * "."], "fixed"),
        (["FFFFD"], ["..D.."], "fixed"),
        (["B"], ["D"], "fixed"),
        (["B"], ["d"], "undecided: too many runs gave no verdict, such as attempt 1: unknown: it shows only"),
        (["F", "D"], [".", "D.F"], "not fixed: lost"),
        (["B"], ["B"], "not fixed: lost"),
    ],
)
def test_the_answer_names_its_reason(old: list[str], new: list[str], said: str) -> None:
    word, reason, step = compare(build(*old), build(*new), 6).decide(5, lambda: True)
    assert f"{word}: {reason}".startswith(said)
    assert ("--ignore=cart/" in step) is (word == "fails differently")


def test_an_old_failure_that_replaces_the_asked_one_in_the_variations_is_no_fix() -> None:
    answer = compare(build("F", ".D" + 28 * "F"), build(".", "D."), 30).decide(5, lambda: True)
    assert answer.reason.startswith("another failure has become more frequent")


def test_a_small_run_that_still_fails_is_fixed_only_if_that_is_known_as_another_bug() -> None:
    known: list[dict[str, Any]] = [{}, {"entries": {"cart/stale": "id"}}, {"ignored": ["cart/stale"]}]
    answers = [
        compare(build("B"), build("D"), 0, is_shrunk=True, **each).decide(5, lambda: True) for each in known
    ]
    assert [each.word for each in answers] == ["undecided", "fixed", "fixed"]


def test_a_failure_of_the_campaign_need_not_show_on_the_old_build() -> None:
    comparison = compare(build("F"), build(".", ".D...."), 6, entries={"cart/stale": "id"})
    assert comparison.decide(5, lambda: True).word == "fixed"
    assert [(each.entry, each.before, each.after) for each in comparison.others.list_all()] == [
        ("id", False, True)
    ]


def test_a_rare_other_failure_is_looked_for_with_its_own_schedule(tmp_path: Path) -> None:
    (new := build(".", ".D....", folder="varied")).run = tmp_path
    comparison = compare(
        build("F"), new, 6, open_old=lambda run, _: build("..D" if run.name == "varied" else ".")
    )
    assert comparison.decide(5, lambda: True).word == "fixed"
    assert [(each.before, each.path) for each in comparison.others.list_all()] == [
        (True, f"{tmp_path}/varied/report.html")
    ]


def test_a_failure_that_has_only_lost_its_log_line_is_no_other_bug() -> None:
    old = Series("old", lambda numbers: (Attempt(n, "failed", failures=(marked,)) for n in numbers))
    others = Others(
        marked := make_failure("dynamo", "cart", "lost", log_lines=("line",)),
        old,
        build(".", "F....."),
        SAVED,
    )
    assert Comparison(others, 6).decide(5, lambda: True).word == "fails differently"


def test_a_comparison_keeps_to_its_budget_and_to_its_number_of_variations() -> None:
    assert compare(build("F"), build(".", "..|"), 3).decide(5, lambda: False).reason == "the budget is spent"
    assert compare(build("F"), build(".", "..F"), 2).decide(5, lambda: False).word == "fixed"
    assert compare(build(".", "F"), build("."), 0).decide(5, lambda: True).word == "undecided"


def test_a_failed_variation_points_to_its_report_and_measures_the_build_for_the_next_command(
    tmp_path: Path,
) -> None:
    (new := build(".", "F", folder="varied")).run = tmp_path
    assert (
        compare(Series("gone"), new, 1).decide(5, lambda: True).step == f"read {tmp_path}/varied/report.html"
    )
    assert new.rate() == Rate(0, 5)


def test_a_regression_test_makes_all_its_attempts_before_it_leaves_its_pins() -> None:
    series = build("....F", pinned_ns=1)
    assert (series.passes(Rate(5, 5)), [*series.attempts]) == (False, [ORIGINAL, *list_new_seeds(5)])


def test_counting_only_one_failure_changes_no_attempt_without_failures() -> None:
    (series := build(".?EFD")).extend(list_new_seeds(5))
    series.count_only(STALE)
    outcomes = [each.outcome for each in series.attempts.values()]
    assert outcomes == ["passed", "unknown", "error", "failed differently", "failed"]
