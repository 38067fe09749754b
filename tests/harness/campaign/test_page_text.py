"""What the page of a campaign says without a browser, for logs that are built in memory."""

import html
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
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
    never,
    red,
    small,
    summarize,
    timed,
    trace,
)
from msgspec.structs import replace as change

from sunder.checkers.figures.counts import WriteCounts
from sunder.checkers.verdict import Valid
from sunder.harness.campaign import config, render
from sunder.harness.campaign.records import AnyRecord, Closed, Commit, Outcome, Reported
from sunder.harness.campaign.render import page, text
from sunder.harness.campaign.triage import Night, Summary
from sunder.harness.config.settings import Settings

HOSTILE = "<img src=x onerror=alert(1)>"


def summarize_all(*campaigns: Sequence[AnyRecord], **more: Any) -> Summary:
    """Each earlier campaign has saved its report."""
    ended: list[Sequence[AnyRecord]] = []
    for records in campaigns[:-1]:
        ended.append([*records, summarize(*ended, records).report])
    return summarize(*ended, campaigns[-1], **more)


def find(s: Summary, section: str) -> str:
    """Returns the HTML of a section, or "" if the page lacks it."""
    found = re.search(f'<section id="{section}".*?</section>', page.render(s), re.DOTALL)
    return found[0] if found else ""


def read(markup: str) -> str:
    spaced = re.sub("</(dt|dd|h.|p|text|title|li)>", " ", markup)
    return " ".join(html.unescape(re.sub("<[^>]*>", "", spaced)).split())


def measured(seconds: float = 1.0, lost: int = 0) -> dict[str, Any]:
    writes = WriteCounts(kept=2000 - lost, lost=lost)
    return timed(seconds, 2 * seconds, seconds) | {"writes": writes}


def calm(seconds: float = 1.0) -> list[Outcome]:
    return [green(**measured(seconds)) for _ in range(5)]


def test_the_top_names_what_is_new_and_what_is_still_open_and_gives_one_command() -> None:
    s = summarize_all([green(), red("a", STALE)], [green(), red("b", STALE), red("c", LOST)])
    top = read(find(s, "verdict"))
    assert "Campaign 1 (2027-01-01) was invalid too. New: Lost write. Still open: Stale read." in top
    assert "sunder replay runs/c" in top


def test_a_green_campaign_that_is_slower_says_so_and_offers_its_slowest_job() -> None:
    s = summarize_all(calm(), [*calm(4), green(**measured(5))])
    top = read(find(s, "verdict"))
    assert s.worse and text.state(s) in top
    assert re.search("Run a job that shows it.* --seed 6", top)
    assert "Median convergence 4 s after 18 heals with something to repair last campaign 1 s" in read(
        find(s, "figures")
    )
    assert "worse than before" in find(s, "trend")
    assert "up from 1.33 s" in read(find(s, "regressions"))


def test_the_top_says_that_a_campaign_in_between_has_tested_nothing() -> None:
    top = read(find(summarize_all(calm(), calm(4), [], calm(4)), "verdict"))
    assert "already worse than earlier ones. 1 later campaign stopped before any job had ended." in top


def test_lost_writes_do_not_look_like_none() -> None:
    assert "tone-" not in find(summarize(calm()), "figures")
    figures = find(summarize_all(calm(), [red("a", **measured(lost=1546))]), "figures")
    assert re.search('"tile tone-invalid"><dt><a[^>]*>Lost writes', figures)
    assert "Lost writes 1,546 of 2,000 judged last campaign 0" in read(figures)


def test_a_round_without_agreement_in_a_green_job_is_counted_but_is_no_alarm() -> None:
    figures = find(summarize([green(**timed(1, never(2), 2))]), "figures")
    assert "never the replicas never agreed after 1 heal" in read(figures) and "tone-" not in figures


def test_each_system_shows_only_the_figures_that_it_has() -> None:
    etcd = green(settings=Settings(system="etcd"), outages={"kill": 3.0})
    assert read(find(summarize([*calm(), etcd]), "figures")).endswith("etcd Longest outage 3 s after kill")


def test_what_did_not_run_is_said_at_the_top() -> None:
    s = summarize([green()], planned=300, skipped={"dynamo in docker": "no engine answers"})
    assert "299 did not run. Skipped: dynamo in docker." in read(find(s, "verdict"))
    assert "dynamo in docker: no engine answers" in read(find(s, "details"))


def test_an_unknown_campaign_lists_its_gaps_and_a_remedy() -> None:
    top = read(
        find(summarize([green()], configurations=dict.fromkeys("abc", Settings()), planned=1), "verdict")
    )
    assert "no job has ended for b" in top and "No job has ended for c" in top and "--budget" in top


def test_the_top_says_what_was_left_out_fixed_and_deleted() -> None:
    jobs = [green(coverage={"fault": {"rot": 0}}), Closed(entry="lost", at=day(2), proof="0 of 10")]
    top = read(find(summarize([red("a")], jobs, deleted="1 page (20 kB)"), "verdict"))
    assert (
        "Left out Faults (rot) Fixed lost (0 of 10). Deleted 1 page (20 kB), to keep the disk budget" in top
    )


def test_bugs_are_grouped_by_their_state_and_each_has_its_own_next_command() -> None:
    first, second = [red("a", STALE), red("b", DIVERGED)], [red("c", STALE), red("d", LOST), red("e", PANIC)]
    s = summarize_all(first, second, notes={PANIC.symptom: MUTED})
    expected = (
        "New .*replay runs/d.*Still open .*replay runs/c.*Not seen .*diverged\\S* --close.*Muted.* --clear"
    )
    assert re.search(expected, read(find(s, "bugs")))


def test_a_bug_lists_the_other_failures_of_its_runs_and_links_its_commit() -> None:
    commit = Commit(
        id="1a2b3c", author="Ada", date="2027-01-01", subject="Cache", url="https://example.org/c"
    )
    bugs = find(summarize([red("a", LOST, DIVERGED), trace("a", commit=commit)]), "bugs")
    assert DIVERGED.fingerprint in bugs and '<a href="https://example.org/c">commit 1a2b3c</a>' in bugs


def test_a_pull_request_is_compared_with_its_base_and_has_no_trend() -> None:
    s = summarize_all(calm(), [green(), red("a"), trace("a", on_base="lacks it")], base="0f9e8d")
    assert "Not in the base: Lost write." in read(find(s, "verdict"))
    assert not find(s, "trend")


@pytest.mark.parametrize("builds_commits", [True, False])
def test_only_a_commit_of_the_database_is_called_the_same(builds_commits: bool) -> None:
    s = summarize_all(calm(), calm(), revision="1a2b3c4d5e6f", builds_commits=builds_commits)
    s = replace(s, earlier=[Night(change(s.started, campaign=1), s.earlier[0].report)])
    assert ("same commit" in read(find(s, "verdict"))) == builds_commits


def test_the_trend_has_dates_and_commits_and_shows_killed_campaigns_and_missing_figures() -> None:
    s = summarize_all(calm(), calm(), revision="1a2b3c4d5e6f")
    killed = Night(change(s.earlier[0].started, state="killed"), Reported(at=day(1), verdict=Valid.UNKNOWN))
    trend = find(replace(s, earlier=[killed]), "trend")
    assert (
        '<a href="campaign-1.html"><title>Campaign 1 (2027-01-01 00:00 UTC, 1a2b3c4, killed): not recorded'
        in trend
    )
    assert 'class="partial"' in trend and "Jan 2 1a2b3c4" in read(trend)


def test_a_year_of_campaigns_is_folded_behind_the_last_month() -> None:
    s = summarize_all(calm(), calm())
    started, report = s.earlier[0]
    year = [Night(change(started, campaign=number), report) for number in range(3, 367)]
    month, _, folded = find(replace(s, earlier=year), "trend").partition("<details")
    assert [len({*re.findall(r"campaign-\d+", each)}) for each in (month, folded)] == [30, 365]


def test_the_text_of_a_running_campaign_stays_true_if_it_is_killed() -> None:
    top = read(find(summarize([green()], state="running"), "verdict"))
    assert "had not ended at 2027-01-01 00:00 UTC" in top and "Running" not in top


def test_a_campaign_that_is_preparing_links_to_the_last_page(tmp_path: Path) -> None:
    assert "campaign-" not in page.render_preparing(tmp_path, day(1))
    for number in (9, 10):
        (tmp_path / page.file_of(number)).touch()
    assert 'href="campaign-10.html"' in page.render_preparing(tmp_path, day(1))


def test_text_from_the_database_or_from_git_is_escaped() -> None:
    failure = change(PANIC, origin=HOSTILE)
    commit = Commit(id=HOSTILE, author=HOSTILE, date=HOSTILE, subject=HOSTILE)
    more = measured() | {"came_last": HOSTILE, "outages": {HOSTILE: 1.0}, "coverage": {"goal": {HOSTILE: 1}}}
    job = change(red(HOSTILE, **more), failures=((failure, HOSTILE), (LOST, HOSTILE)))
    records = [job, trace(HOSTILE, commit=commit, builds=(HOSTILE,))]
    s = summarize_all(records, records, revision=HOSTILE, skipped={HOSTILE: HOSTILE})
    written = page.render(s, HOSTILE)
    assert "<img" not in written and "&lt;img" in written


def test_the_page_explains_the_terms_that_it_uses() -> None:
    failed = read(find(summarize_all([red("a", LOST), *calm()]), "terms"))
    assert "symptom What a failure looks like" in failed and "job One run of a campaign." in failed
    assert "symptom" not in read(find(summarize_all(calm()), "terms"))


def test_the_page_names_a_planted_bug_and_explains_the_term() -> None:
    s = summarize([red("a")], configurations={"a": Settings(planted_bug="lww-wall-clock")})
    assert "planted bug lww-wall-clock" in read(find(s, "verdict"))
    assert "planted bug A known bug" in read(find(s, "terms"))
    assert "planted" not in read(find(summarize([red("a")]), "terms"))


def test_a_campaign_with_a_planted_bug_is_compared_with_the_one_without(tmp_path: Path) -> None:
    planted = summarize(
        [red("a", LOST), red("b", PANIC)], configurations={"a": Settings(planted_bug="no-dots")}
    )
    planted = replace(planted, folder=tmp_path / "night-with-no-dots")
    assert "without --plant" in read(find(planted, "verdict"))
    (usual := tmp_path / "night").mkdir()
    plan = config.plan({"workloads": "cart"}, name="night", source="night")
    render.write_progress(plan, replace(summarize([red("c", PANIC)]), folder=usual), "")
    top = find(planted, "verdict")
    assert (planted.folder / re.findall(r'href="(\.\./.*?)"', top)[0]).resolve().is_file()
    only, also = (text.title(e) for symptom in (LOST, PANIC) for e in planted.red if e.failure == symptom)
    assert f"was invalid. Only with the planted bug: {only}. Also without it: {also}." in read(top)


@pytest.mark.parametrize(
    ("more", "said"),
    [
        ({"is_cut": True}, "209 gets so far. Shrinking is unfinished: run the same command with --resume"),
        ({"size": 209}, "209 gets; sunder shrink on this run may remove more"),
    ],
)
def test_a_bug_says_if_its_run_is_not_small_yet(more: dict[str, Any], said: str) -> None:
    assert said in read(find(summarize([red("a"), small("a", None, events="209 gets", **more)]), "bugs"))


def test_a_failure_that_was_not_shrunk_says_how_to_go_on() -> None:
    said = "Not shrunk yet. If the budget ended first, run the same command with --resume."
    assert said in read(find(summarize([red("a")]), "bugs"))
    assert said not in read(find(summarize([red("a"), small("a", None, events="2 gets")]), "bugs"))
