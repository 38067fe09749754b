"""A campaign forgets no failure."""

from typing import Any

import pytest
from campaign_scenes import (
    DIVERGED,
    LOST,
    MUTED,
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
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import (
    AnyRecord,
    Closed,
    Hashes,
    Outcome,
    Recheck,
    Sighting,
    Started,
)
from sunder.harness.campaign.render import exports, junit, text
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce.confidence import Rate


def build(server: str, **more: str) -> Hashes:
    return Hashes(hashes={"server": server, **more})


def sighting(run: str, failure: Failure, **more: Any) -> Sighting:
    failures = ((failure, failure.kind),)
    return Sighting(
        configuration="a", settings=Settings(), verdict=Valid.INVALID, run=run, failures=failures, **more
    )


def mute(*campaigns: list[AnyRecord]) -> dict[str, Note]:
    summary = summarize(*campaigns, reports=True)
    return {each.id: replace(each.make_note(summary.started), muted=True) for each in summary.entries}


def unknown(error_class: str, kind: str = "errors") -> Outcome:
    return job(Valid.UNKNOWN, "u", Failure("dynamo", "unknown", kind, origin=error_class))


# Open failures


@pytest.mark.parametrize(
    ("later", "verdict", "headline"),
    [
        ([build("1")], "invalid", "a still has 1 old failure."),
        ([build("2"), Recheck(run="a", passes=False)], "invalid", "a shows 1 old failure."),
        (
            [build("2"), Recheck(run="a", passes=True)],
            "unknown",
            "a proves too little: lost is not proved fixed",
        ),
        (
            [build("1", plugin="1"), Recheck(run="a", passes=True)],
            "unknown",
            "a proves too little: lost is not",
        ),
        ([build("2")], "unknown", "a proves too little: lost is not proved fixed"),
        ([build("2"), Closed(entry="lost", at=day(3), proof="0 of 10")], "valid", "a found no bug."),
    ],
)
def test_a_failure_that_was_not_shrunk_stays_open(
    later: list[AnyRecord], verdict: str, headline: str
) -> None:
    summary = summarize([build("1"), red("a")], [*later, green()])
    assert summary.verdict == verdict
    assert text.state(summary).startswith(headline)


def test_the_files_that_runs_have_read_belong_to_the_build() -> None:
    def judge(then: str, now: str) -> Valid:
        read = [Hashes(hashes={"library": each}) for each in (then, now)]
        return summarize([build("1"), read[0], red("a")], [build("1"), read[1], green()]).verdict

    assert (judge("1", "1"), judge("1", "2"), judge("several", "several")) == (
        "invalid",
        "unknown",
        "unknown",
    )


def test_only_a_decision_ends_a_failure_of_the_same_build() -> None:
    nights: list[list[AnyRecord]] = [[build("1"), red("a")], [build("1"), green()], [build("1"), green()]]
    for note, verdict in ((Note(owner="Ann"), "invalid"), (MUTED, "valid"), (Note(closed=day(2)), "valid")):
        assert summarize(*nights, notes={"lost": note}).verdict == verdict


def test_a_build_stays_red_after_another_build_or_a_pull_request() -> None:
    log = [build("1"), red("a")], [build("2"), red("b")], [build("1"), green(), Recheck(run="b", passes=True)]
    assert summarize(*log).verdict == "invalid"
    pull_request = Started(name="a", at=day(2), first_seed=1, base="main")
    summary = summarize(log[0], [pull_request, *log[1]], [build("3"), green()])
    assert ([each.example.job.run for each in summary.unproved], summary.previous) == (["a"], None)


def test_a_run_that_a_mute_does_not_cover_is_not_forgotten() -> None:
    first, worse = [red("a", conditions=having("kill"))], [build("1"), red("b", conditions=having())]
    assert summarize(first, worse, [build("1"), green()], notes=mute(first)).verdict == "invalid"


def test_a_fix_does_not_make_the_build_with_the_bug_green() -> None:
    first: list[AnyRecord] = [build("1"), red("a"), Closed(entry="lost", at=day(1))]
    assert [summarize(first, [build(each), green()]).verdict for each in "12"] == ["invalid", "valid"]


def test_the_proof_of_a_campaign_does_not_close_the_jobs_that_fail_after_it() -> None:
    proof = Closed(entry="lost", at=day(2).replace(hour=1), proof="0 of 10")
    nights = [build("1"), red("a")], [build("2"), proof, red("b")], [build("3"), green()]
    assert [run.job.run for each in summarize(*nights).unproved for run in each.all_runs] == ["b"]


def test_a_fix_closes_only_the_failures_of_the_compared_run() -> None:
    def list_open(*symptoms: str) -> list[str]:
        fix = Closed(entry="lost", at=day(1), symptoms=symptoms)
        return [each.id for each in summarize([red("a", LOST, STALE), fix], [green()]).entries]

    assert (list_open("lost"), list_open("lost", STALE.symptom)) == ([STALE.symptom], [])


def test_a_crash_or_an_outage_has_an_entry_and_a_mute_of_its_own() -> None:
    for other in (make_failure("dynamo", "crashes", "crash"), make_failure("dynamo", "outages", "outage")):
        log: list[AnyRecord] = [green(), red("a", LOST, other, STALE)]
        assert [each.id for each in summarize(log).entries] == ["lost", other.symptom]
        assert [each.id for each in summarize(log, notes={"lost": mute(log)["lost"]}).red] == [other.symptom]


def test_a_failure_that_only_an_attempt_has_shown_is_an_entry_but_no_job() -> None:
    summary = summarize([red("a"), sighting("b", STALE), sighting("c", DIVERGED, build="commit 1a2b")])
    assert [(each.id, each.status) for each in summary.entries] == [
        ("lost", "new"),
        (STALE.symptom, "new"),
        (DIVERGED.symptom, "not seen"),
    ]
    assert summary.counts == {"invalid": 1}
    assert "Seen only on commit 1a2b" in text.markdown(summary)
    assert text.describe(summary.entries[1], summary).startswith("In 1 run (1 outside the jobs, ")


# Mutes and unknown jobs


@pytest.mark.parametrize(("failed", "verdict"), [(0, "valid"), (3, "valid"), (8, "valid"), (13, "invalid")])
def test_a_mute_covers_its_rate(failed: int, verdict: str) -> None:
    first: list[AnyRecord] = [*[red("a")] * 3, *[green()] * 17]
    summary = summarize(first, [*[red("b")] * failed, *[green()] * (20 - failed)], notes=mute(first))
    assert summary.verdict == verdict
    assert ("muted, but for 3 of 20 jobs, and now it is in 13 of 20" in text.text(summary)) is (failed == 13)


def test_a_rate_belongs_to_a_build_and_not_to_one_campaign() -> None:
    def night(server: str, failed: int, jobs: int) -> list[AnyRecord]:
        return [build(server), *[red("a")] * failed, *[green()] * (jobs - failed)]

    for meanwhile in (night("2", 0, 0), night("2", 0, 30)):
        notes = mute(*(before := (night("1", 10, 100), meanwhile)))
        assert notes["lost"].rate == Rate(10, 100)
        later = night("3", 50, 100), night("3", 1, 3)
        assert summarize(*before, *later, notes=notes, reports=True).verdict == "invalid"


def test_jobs_that_avoid_a_failure_do_not_lower_its_rate() -> None:
    plain: list[AnyRecord] = [*[red("a")] * 10, green()]
    first = [*plain, *[green(coverage={"avoided": {"kill": 1}})] * 100]
    assert summarize(first, plain, notes=mute(first)).verdict == "valid"


@pytest.mark.parametrize(
    ("reason", "verdict"),
    [
        (unknown("timeout"), "valid"),
        (unknown("", "heal"), "valid"),
        (unknown("damage"), "unknown"),
        (unknown("bug"), "unknown"),
        (unknown("", "hang"), "unknown"),
    ],
)
def test_only_chance_may_leave_a_job_unknown(reason: Outcome, verdict: str) -> None:
    log: list[AnyRecord] = [*[green()] * 19, reason]
    assert summarize(log).verdict == verdict
    assert summarize(log, notes=mute(log)).verdict == "valid"


def test_a_new_reason_is_worse() -> None:
    before = [*[green()] * 9, unknown("timeout")]
    after = [*before, unknown("", "heal")]
    assert [each.words for each in summarize(before, after, reports=True).worse] == [
        "a job stayed unknown for a new reason: heal"
    ]
    assert not summarize(after).worse
    assert not summarize(before, after, reports=True, base="main").worse


# What did not run


def test_all_outputs_say_what_did_not_run() -> None:
    summary = summarize([green()] * 4, planned=300, skipped={"containers": "no Docker engine answers"})
    for output in (text.markdown(summary), junit.xml(summary)):
        assert "4 of 300 jobs passed, and 296 did not run" in output
        assert "no Docker engine answers" in output
    assert 'sunder_campaign_jobs_not_run{campaign="a"} 296' in exports.metrics(summary)


@pytest.mark.parametrize(("state", "code"), [("killed", 2), ("interrupted", 130), ("failed", 255)])
def test_a_campaign_that_did_not_end_is_never_green(state: str, code: int) -> None:
    early = {"state": state, "doubt": "" if state == "killed" else "it has ended early"}
    for jobs, expected in (([green()], code), ([green(), red("a")], 1)):
        summary = summarize(jobs, reports=False, **early)
        assert exports.body(summary, "", ())["exit_code"] == expected
        assert f'sunder_campaign_exit_code{{campaign="a"}} {expected}' in exports.metrics(summary)
        assert "<error" in junit.xml(summary)


# Pull requests


def test_a_pull_request_says_that_its_base_was_not_tried() -> None:
    summary = summarize([green(), red("a")], base="main")
    assert (summary.verdict, "(the base was not tried)" in text.text(summary)) == ("unknown", True)


def test_one_run_that_the_base_does_not_repeat_puts_an_old_bug_in_doubt() -> None:
    log = [green(), red("a"), red("b"), red("c"), trace("a", on_base="has it", is_one_run=True)]
    assert summarize(log, base="main").verdict == "valid"
    log.append(trace("b", on_base="may have it", is_one_run=True, is_complete=False))
    [entry] = summarize(log, base="main").entries
    assert (entry.verdict, entry.example.job.run) == ("unknown", "b")
    log += [small("b", having()), trace("b", on_base="lacks it")]
    assert summarize(log, base="main").verdict == "invalid"
