"""Failed jobs are sorted into symptoms, bugs and variants, and a mute covers only what its author saw."""

from itertools import combinations, permutations, product
from typing import Any

import pytest
from campaign_scenes import (
    DIVERGED,
    LOST,
    MUTED,
    PANIC,
    STALE,
    day,
    green,
    having,
    job,
    red,
    small,
    summarize,
    trace,
)
from failures import make_failure
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.entries import list_jobs
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import AnyRecord, Closed, Commit, Recheck
from sunder.harness.campaign.render import text
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce.conditions import Conditions
from sunder.harness.reproduce.confidence import Rate

KILL, CLOCK, WIPE = having("kill"), having("clock"), having("wipe")
CALM = [green()] * 5
COMMIT = Commit(id="1a2b", author="Ann", date="today", subject="Go faster")


def sort(*campaigns: list[AnyRecord], **more: Any) -> dict[str, str]:
    """Returns the runs of each entry, each as one letter. A variant goes by its clue."""
    return {
        e.clue or e.id: "".join(run.job.run for run in e.runs) for e in summarize(*campaigns, **more).unmerged
    }


def mute_all(records: list[AnyRecord]) -> dict[str, Note]:
    return {
        each.id: replace(each.make_note(each.last_seen), muted=True) for each in summarize(records).unmerged
    }


def recheck(passes: bool | None) -> Recheck:
    return Recheck(run="small-a", passes=passes)


def test_a_job_counts_with_its_last_verdict() -> None:
    for verdicts in product((None, Valid.VALID, Valid.INVALID), repeat=3):
        assert [each.verdict for each in list_jobs(map(job, verdicts))] == [None, *filter(None, verdicts)][
            -1:
        ]


@pytest.mark.parametrize(
    ("note", "listed"),
    [
        (Note(), []),
        (Note(owner="Ann"), []),
        (MUTED, [STALE]),
        (Note(muted=True, symptoms=(STALE.symptom,)), [DIVERGED]),
        (Note(muted=True, symptoms=(STALE.symptom, DIVERGED.symptom, PANIC.symptom)), []),
    ],
)
def test_a_job_is_listed_under_each_alarm_and_its_worst_failure_that_nobody_knows(
    note: Note, listed: list[Failure]
) -> None:
    failed = red("a", LOST, make_failure("dynamo", "cart", "lost"), STALE, DIVERGED, PANIC)
    assert sort([failed], notes={"lost": note}) == {each.symptom: "a" for each in (LOST, PANIC, *listed)}


def test_a_pull_request_answers_for_what_its_base_does_not_show() -> None:
    log = [red("a", LOST, STALE, DIVERGED), trace("a", on_base="has it", base_symptoms=(STALE.symptom,))]
    assert [*sort([red("z", PANIC)], log, base="main")] == [DIVERGED.symptom, "lost"]
    assert [*sort([red("z", PANIC)], log)] == [PANIC.symptom, "lost"]
    assert [*sort([*log, trace("a", on_base="lacks it")], base="main")] == ["lost"]
    assert summarize(log, log[:1], base="main").entries[0].trace is None


# Variants


SEEN = [*CALM[1:], green(log=["start"]), red("a")]


@pytest.mark.parametrize(
    ("log", "entries"),
    [
        ([red("b", log=["WARN x"])], {"lost": "a", "WARN x": "b"}),
        ([red("b", log=["WARN x"]), red("c", log=["WARN x"])], {"lost": "a", "WARN x": "bc"}),
        ([red("b", log=["WARN x"]), green(log=["WARN x"]), green()], {"lost": "ab"}),
        ([red("b", log=["WARN x"]), job(Valid.UNKNOWN, log=["WARN x"])], {"lost": "a", "WARN x": "b"}),
        (
            [red("b", log=["WARN x"]), green(log=["WARN x"], settings=Settings(system="txdb"))],
            {"lost": "a", "WARN x": "b"},
        ),
        ([job(Valid.UNKNOWN, "b", LOST, log=["WARN x"])], {"lost": "ab"}),
        ([red("b", PANIC), red("c", PANIC, log=["WARN x"])], {"lost": "a", PANIC.symptom: "bc"}),
        ([red("b", log=["x"]), *CALM], {"lost": "a", "x": "b"}),
        ([red("b", log=["x"]), red("c", log=["x"]), *CALM], {"lost": "abc"}),
        ([red("b", log=["x"]), *CALM, green(log=["new"]), *CALM[1:]], {"lost": "ab"}),
        ([red("b", functions={"f": False, "g": True}), *CALM], {"lost": "a", "g()": "b"}),
        ([red("b", functions={"g": True}), green(functions={"g": True}), *CALM], {"lost": "ab"}),
        ([red("b", log=[*map(str, range(50))]), *CALM], {"lost": "a", "0": "b"}),
        ([red("b", log=[*map(str, range(51))]), *CALM], {"lost": "ab"}),
        ([red("b", log=[*map(str, range(51)), "WARN x"])], {"lost": "a", "WARN x": "b"}),
        (
            [red("b", log=["WARN x", "WARN y"]), red("c", log=["z", "WARN x"]), red("d"), *CALM],
            {"lost": "ad", "WARN y": "b", "WARN x": "c"},
        ),
    ],
)
def test_a_variant_has_a_clue_that_green_jobs_and_the_muted_runs_lack(
    log: list[AnyRecord], entries: dict[str, str]
) -> None:
    assert sort([*SEEN, *log], notes=mute_all(SEEN)) == entries
    assert all(not each.clue for each in summarize([*SEEN, *log]).entries)


def test_a_rare_line_is_no_evidence_without_five_green_jobs() -> None:
    for greens in range(7):
        [entry] = summarize([*[green()] * greens, red("a"), red("b", log=["WARN x"])]).entries
        assert [line for line, _ in text.list_rare_lines(entry)] == (["WARN x"] if greens >= 5 else [])


def test_only_a_log_line_marks_the_failure_of_a_variant() -> None:
    log = [*SEEN, *CALM, red("b", log=["x"]), red("c", functions={"f": True})]
    assert [each.failure.log_lines for each in summarize(log, notes=mute_all(SEEN)).entries] == [
        ("x",),
        (),
        (),
    ]


def test_a_variant_stays_muted_or_closed_without_the_mute_of_its_symptom() -> None:
    log = [*SEEN, red("b", log=["WARN x"])]
    [variant] = summarize(log, notes=mute_all(SEEN)).red
    muted = {variant.id: replace(variant.make_note(variant.last_seen), muted=True)}
    assert [each.id for each in summarize(log, notes=muted).red] == ["lost"]
    assert sort(log, notes=muted) == {"lost": "a", "WARN x": "b"}
    closed = [Closed(entry=each, at=day(1)) for each in ("lost", variant.id)]
    assert summarize([*log[:-2], log[-1], *closed], []).entries == []


def test_a_mute_covers_the_same_jobs_again_but_nothing_new() -> None:
    jobs = [
        red("a", *failures, log=lines, conditions=KILL)
        for failures in ([LOST], [LOST, STALE])
        for lines in ([], ["WARN x"], ["WARN x", "WARN y"])
    ]
    for one, other in product(jobs, repeat=2):
        notes = mute_all(seen := [green(), one, other])
        if one.failures == other.failures:
            assert summarize(seen, seen, notes=notes).verdict == "valid", seen
        for change in (
            {"lines": one.lines | {"WARN new": "WARN new"}},
            {"failures": (*one.failures, (DIVERGED, ""))},
            {"conditions": having()},
            {"conditions": having("kill", options={"w": "3"})},
            {"conditions": having("kill", protections={"fsync": ("kill",)})},
        ):
            assert summarize(seen, [replace(one, **change)] * 5, notes=notes).verdict == "invalid", (
                seen,
                change,
            )


def test_a_usual_line_is_no_variant_of_a_muted_symptom_if_it_is_harmless_or_the_author_saw_no_log() -> None:
    assert sort([*CALM, red("a", log=["x"])], notes=mute_all([red("a")])) == {"lost": "a"}
    assert sort([red("a", log=["WARN x"])], notes={"lost": MUTED}) == {"lost": "a"}


def test_a_note_keeps_all_that_the_runs_showed_and_the_faults_that_they_share() -> None:
    old, new = (
        red("a", LOST, STALE, log=["x"], conditions=having("clock", "kill")),
        red("b", LOST, DIVERGED, conditions=KILL),
    )
    [entry] = summarize([old], [new], notes={"lost": Note(owner="Ann", clues=("y",))}).entries
    assert entry.make_note(entry.last_seen) == Note(
        owner="Ann",
        symptoms=(DIVERGED.symptom, STALE.symptom, "lost"),
        clues=("x", "y"),
        options=({},),
        conditions=KILL,
        rate=Rate(1, 1),
        seen_until=day(2),
    )
    assert [*entry.also] == [STALE, DIVERGED]
    assert mute_all([old, small("a", CLOCK)])["lost+clock"].conditions == CLOCK
    assert mute_all([job(Valid.UNKNOWN, "a", LOST)])["lost"].options is None


# Bugs


@pytest.mark.parametrize(
    ("first", "second", "ids"),
    [
        (KILL, having("partition"), "lost+kill"),
        (KILL, having("kill", "wipe"), "lost+kill"),
        (KILL, having("kill", tuning={"cache": "1"}), "lost+kill"),
        (having(), KILL, "lost+no-fault"),
        (KILL, having(), "lost+kill lost+no-fault"),
        (KILL, CLOCK, "lost+kill lost+clock"),
        (KILL, having("kill", options={"w": "1"}), "lost+kill lost+kill+w=1"),
        (
            KILL,
            having("kill", tuning={"fsync": "on"}, protections={"fsync": ("kill",)}),
            "lost+kill lost+kill+fsync",
        ),
    ],
)
def test_a_later_small_run_is_another_bug_if_it_needs_less_or_something_else(
    first: Conditions, second: Conditions, ids: str
) -> None:
    later = small("b", second, make_failure("dynamo", "cart", "lost"), passes={LOST.checker: False})
    assert [*sort([small("a", first)], [red("a"), red("b"), later])] == ids.split()


@pytest.mark.parametrize(
    ("first", "second", "passes", "is_bug"),
    [
        (KILL, CLOCK, None, True),
        (KILL, CLOCK, False, False),
        (KILL, KILL, True, False),
        (KILL, having("kill", "wipe"), True, True),
        (KILL, having("kill", "wipe"), None, False),
        (WIPE, having("kill", "wipe"), True, False),
        (KILL, having(), None, False),
        (KILL, having(), True, True),
        (having(), KILL, True, True),
        (KILL, having("kill", tuning={"cache": "1"}), True, True),
        (KILL, having("kill", tuning={"log.KNOB": "1"}), True, False),
    ],
)
def test_another_symptom_is_another_bug_only_with_evidence(
    first: Conditions, second: Conditions, passes: bool | None, is_bug: bool
) -> None:
    """`passes` says whether one small run passes the checker of the other. That one passes both."""
    for ours, theirs in permutations((passes, True)):
        later = small("b", second, STALE, passes={LOST.checker: theirs})
        [entry] = summarize(
            [small("a", first, passes={STALE.checker: ours})], [red("b", STALE), later]
        ).entries
        assert entry.is_bug is is_bug


def test_neither_a_common_checker_nor_common_needs_join_the_bugs_of_other_causes_or_systems() -> None:
    for failure, needs in ((replace(LOST, kind="phantom"), CLOCK), (replace(LOST, system="txdb"), KILL)):
        log = [red("b", failure), small("b", needs, failure, passes={LOST.checker: False})]
        assert summarize([small("a", KILL)], log).entries[0].needs == needs


def test_the_simplest_small_run_of_a_campaign_names_its_bug() -> None:
    simplest_first = [
        small("a", KILL, size=8),
        small("b", having("pause"), size=9),
        small("c", having("kill", tuning={"cache": "1"})),
        small("d", having("network"), replace(LOST, log_lines=("x",))),
        small("e", having("kill", "network", "pause")),
        small("f", having("kill", "wipe")),
    ]
    for simple, other in combinations(simplest_first, 2):
        [entry] = summarize([red(other.job), red(simple.job), other, simple]).entries
        assert (entry.needs, entry.failure) == (simple.needs, simple.failure)


@pytest.mark.parametrize(
    ("log", "name"),
    [
        ([red("a", conditions=WIPE, log=["x"])], "lost+wipe"),
        ([red("a", conditions=WIPE, log=["x"]), small("a", None)], "lost+wipe"),
        ([red("a", conditions=WIPE), green(log=["x"])], "lost+wipe"),
        ([red("a", conditions=WIPE)], "lost"),
        ([red("a", conditions=KILL, log=["x"])], "lost"),
        ([red("a", STALE, conditions=WIPE, log=["x"])], STALE.symptom),
        ([red("a", PANIC), small("y", CLOCK, PANIC)], PANIC.symptom),
        ([red("a"), replace(small("a", CLOCK), run="")], "lost"),
    ],
)
def test_a_job_joins_a_bug_if_it_has_its_symptom_its_needs_and_its_marks(
    log: list[AnyRecord], name: str
) -> None:
    assert sort([small("z", WIPE, replace(LOST, log_lines=("x",))), *log]) == {name: "a"}


def test_a_job_that_fits_two_bugs_joins_the_one_with_its_clues_or_else_the_known_one() -> None:
    bugs, both = [red("a"), small("a", KILL), red("b", log=["x"]), small("b", CLOCK)], having("clock", "kill")
    assert (
        sort([*bugs, red("c", conditions=both, log=["x"])], notes={"lost+kill": MUTED})["lost+clock"] == "bc"
    )
    for known in ("lost+kill", "lost+clock"):
        assert "c" in sort([*bugs, red("c", conditions=both)], notes={known: MUTED})[known]


# The life of an entry


def test_the_best_example_is_saved_small_and_recent_and_shows_nothing_else() -> None:
    def find(*campaigns: list[AnyRecord], **more: Any) -> str:
        [entry] = summarize([small("z", having())], *campaigns, **more).entries
        return entry.example.folder

    assert find([red("a")], [red("")]) == "a"
    assert find([red("a")], [red("b", LOST, STALE)]) == "b"
    assert find([red("a", LOST, STALE), red("b")]) == "b"
    assert find([red("a"), small("a", None)], [red("b")]) == "small-a"
    assert find([red("a"), small("a", KILL)], [red("b"), small("b", None)]) == "small-a"
    assert (
        find([red("a"), small("a", None), trace("a", commit=COMMIT), red("b"), small("b", KILL)]) == "small-a"
    )
    assert find([red("a"), small("a", KILL, size=2), red("b"), small("b", KILL, size=1)]) == "small-b"
    assert (
        find(
            [red("a", conditions=KILL), red("b")], notes={"lost+no-fault": Note(muted=True, conditions=KILL)}
        )
        == "b"
    )


def test_an_open_bug_keeps_later_campaigns_from_passing_although_its_small_run_passes() -> None:
    nights: dict[str, list[AnyRecord]] = {
        "job": [red("b")],
        "fails": [recheck(False)],
        "passes": [recheck(True)],
        "void": [recheck(None)],
        "": [Recheck(run="other", passes=True)],
    }
    for events in product(nights, repeat=3):
        summary = summarize([red("a"), small("a", None)], *([green(), *nights[each]] for each in events))
        [entry] = summary.entries
        seen_on = max([1, *(number for number, each in enumerate(events, 2) if each in ("job", "fails"))])
        assert summary.verdict == ("invalid" if seen_on == 4 else "unknown"), events
        assert (entry.since.at, entry.last_seen.at, entry.is_new) == (day(1), day(seen_on), False)
        assert entry.needs_recheck is (summary.verdict == "unknown")


def test_a_closed_entry_is_new_if_it_comes_back() -> None:
    for closing, notes in (([Closed(entry="lost", at=day(1))], {}), ([], {"lost": Note(closed=day(1))})):
        first = [red("a"), *closing]
        assert [each.is_closed for each in summarize(first, notes=notes).entries] == [True]
        assert summarize(first, [], notes=notes).entries == []
        [entry] = summarize(first, [red("b")], notes=notes).entries
        assert (entry.is_new, entry.is_closed, len(entry.all_runs)) == (True, False, 1)
    log = [red("a"), Closed(entry="lost", at=day(1))], [red("b")]
    [entry] = summarize(*log, notes={"lost": Note(closed=day(2))}).entries
    assert (entry.is_closed, entry.since.at) == (True, day(2))


def test_a_commit_stays_guilty_unless_the_bug_went_away_and_came_back() -> None:
    def find(*later: list[AnyRecord]) -> Any:
        [entry] = summarize([red("a"), small("a", None), trace("a", commit=COMMIT)], *later).entries
        return entry.is_bug, entry.trace and (entry.trace.commit or entry.trace.between)

    assert find([recheck(True)]) == find([recheck(False)], [red("b"), trace("b")]) == (True, COMMIT)
    assert find([recheck(True)], [red("b")]) == (False, None)
    again = [recheck(True), red("b"), trace("b", is_complete=False), red("c"), trace("c", between="1..2")]
    assert find(again) == (False, "1..2")
    assert find(again, [red("d"), trace("d", between="3..4", is_complete=False)]) == (False, "3..4")


def test_an_entry_without_a_job_is_listed_if_it_is_a_failure() -> None:
    first = [
        red("a"),
        small("a", KILL),
        job(Valid.UNKNOWN, "b", STALE),
        job(Valid.HARNESS_ERROR, "c", DIVERGED),
    ]
    assert sort(first, []) == {"lost+kill": ""}
    assert sort(first, [red("d")]) == {"lost": "d", "lost+kill": ""}
    assert sort(first, [red("d")], notes={"lost": MUTED}) == {"lost": "d", "lost+kill": ""}


def test_the_most_urgent_entry_comes_first() -> None:
    gone, muted, error, old, bug = (make_failure("dynamo", "cart", each) for each in "abcde")
    log = [red("a", muted), job(Valid.HARNESS_ERROR, "b", error), red("c", old), red("d", STALE)]
    log += [red("g")]
    found = sort(
        [red("x", gone), red("y", old), red("z", bug)],
        [*log, red("h", bug), small("h", having(), bug)],
        notes={muted.symptom: MUTED},
    )
    assert [*found.values()] == ["h", "g", "d", "c", "b", "", "a"]


def test_a_mute_of_a_crash_does_not_cover_one_with_other_last_words() -> None:
    crash = make_failure("dynamo", "crashes", "crash")
    first, second = (red(each, crash, log=[each], last_words=(each,)) for each in ("not sorted", "bad term"))
    before = summarize([first])
    notes = {crash.symptom: replace(before.entries[0].make_note(before.started), muted=True)}
    assert [each.clue for each in summarize([first], [first, second], notes=notes).red] == ["bad term"]
