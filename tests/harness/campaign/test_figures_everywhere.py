"""Every output shows the figures that judging has made, and a campaign shows the sum of its jobs' figures."""

import json
import lzma
from functools import partial
from pathlib import Path

import msgspec
import pytest
from campaign_scenes import day, green, red, summarize
from commands import printed
from hypothesis import given, settings
from hypothesis import strategies as st
from pages import read_tiles
from stored_samples import STORED

import sunder
from sunder.checkers.figures.counts import Fate, Figures, SiblingCounts, WriteCounts
from sunder.harness.campaign import log
from sunder.harness.campaign.migrations import migrate_record
from sunder.harness.campaign.records import Outcome, Reported
from sunder.harness.campaign.render import exports, page, text
from sunder.harness.campaign.triage import triage
from sunder.harness.results.figures import describe_figures

COUNT = st.integers(0, 2_000)
JOBS = st.lists(
    st.builds(
        green,
        writes=st.builds(WriteCounts, kept=st.integers(1, 2_000), lost=COUNT, not_judged=COUNT),
        siblings=st.builds(SiblingCounts, unresolved=COUNT, excused=COUNT, answers=st.just(1), most=COUNT),
    ),
    min_size=1,
    max_size=4,
)


def test_the_console_the_report_and_json_show_the_same_figures(workdir):
    out = printed(["run", "--preset", "lww", "--time", "2s", "--nemesis", "partition", "--seed", "1"]).out
    saved = json.loads(Path("runs/latest/results.json").read_text())["figures"]
    figures = msgspec.convert(saved, Figures)
    assert figures == sunder.check("runs/latest").figures
    assert figures.writes.lost > 0
    said = describe_figures(figures)
    assert [*said] == ["lost writes", "unresolved siblings", "convergence"]
    for name, value in said.items():
        assert f"{name}: {value}" in " ".join(out.split())
    tiles = read_tiles(Path("runs/latest/report.html").read_text())
    assert tiles["Lost writes"] == said["lost writes"]
    assert tiles["Unresolved siblings"].split()[0] == said["unresolved siblings"]
    assert f"within {tiles['Convergence'].partition(' at most')[0]}" in said["convergence"]


def test_a_run_shows_its_stale_reads_its_most_siblings_and_its_hint_queue(workdir):
    words = "run --workload sessions --nemesis partition --time 3s --seed 1 --verbose"
    out = " ".join(printed(words.split()).out.split())
    result = sunder.check("runs/latest")
    reads, queues = result.figures.reads, result.history.select_observations("hints")
    assert 0 < reads.stale < reads.measured
    assert result.figures.hints_max == max(len(each.value) for each in queues) > 0
    assert f"% of {reads.measured}; most siblings: {result.figures.siblings.most}; hint queue: " in out


@pytest.mark.parametrize(("plant", "code", "status"), [([], 0, "met"), (["--plant", "no-dots"], 1, "broken")])
def test_a_preset_that_truncates_on_purpose_still_judges_siblings(workdir, plant, code, status):
    printed(["run", "--preset", "pruned-clocks", "--seed", "427199313209", *plant], code)
    found = {each.name: each.status for each in sunder.check("runs/latest").obligations}
    assert found["siblings"] == status and "excuse:truncation" not in found


@pytest.mark.parametrize("damage", [{"curve": []}, {"seconds": 1e308}, {"watched_seconds": -1}])
def test_a_damaged_convergence_time_is_refused(damage):
    time = {"seconds": 1, "differed_seconds": 0, "watched_seconds": 1, "unit": "keys", "curve": [[0, 0]]}
    time |= {"source": "answers", "outcome": "agreed"}
    assert msgspec.convert({"convergence": time}, Figures).convergence.seconds == 1
    with pytest.raises(msgspec.ValidationError, match=next(iter(damage))):
        msgspec.convert({"convergence": time | damage}, Figures)


@settings(max_examples=10, deadline=None)
@given(JOBS)
def test_every_summary_of_a_campaign_shows_the_sum_of_its_jobs(jobs):
    summary = summarize(jobs)
    lost, judged = sum(job.writes.lost for job in jobs), sum(job.writes.judged for job in jobs)
    unresolved = sum(job.siblings.unresolved for job in jobs)
    exported = exports.body(summary, "", ())["figures"]["dynamo"]
    assert [exported["writes"][fate] for fate in Fate] == [
        sum(getattr(job.writes, fate) for job in jobs) for fate in Fate
    ]
    assert (exported["siblings"]["unresolved"], exported["siblings"]["most"]) == (
        unresolved,
        max(job.siblings.most for job in jobs),
    )
    metrics = exports.metrics(summary)
    assert f'system="dynamo",fate="lost"}} {lost}\n' in metrics
    assert f'system="dynamo",state="unresolved"}} {unresolved}\n' in metrics
    assert f"Lost writes: {lost:,} of {judged:,} judged" in text.markdown(summary)
    assert f"unresolved siblings: {unresolved:,}" in text.markdown(summary)
    tiles = read_tiles(page.render(summary))
    assert tiles["Lost writes"].startswith(f"{lost:,} of {judged:,} judged")
    assert tiles["Unresolved siblings"].startswith(f"{unresolved:,} in ")


@pytest.mark.parametrize("job", [partial(red, "a"), green])
def test_a_campaign_that_has_judged_nothing_shows_no_zero(job):
    shown = page.render(summarize([job(writes=WriteCounts(not_judged=944), siblings=SiblingCounts())]))
    assert read_tiles(shown) == {
        "Lost writes": "— unknown, because none of 944 could be judged",
        "Unresolved siblings": "— unknown, because no answer could be judged",
    }


def test_an_old_log_keeps_its_counts(tmp_path):
    """204e5984b wrote this log, for two jobs with the planted bug `client-actor`."""
    packed = STORED / "204e5984b/counts.sqlite.xz"
    (tmp_path / log.FILE).write_bytes(lzma.decompress(packed.read_bytes()))
    with log.open_log(tmp_path) as opened:
        [report], summary = opened.select(Reported), triage(tmp_path, opened.records, {}, day(9))
    for totals in (report.figures["dynamo"], summary.figures["dynamo"]):
        assert (totals.writes.lost, totals.writes.acknowledged, totals.siblings.keys) == (7, 79, 9)
    assert read_tiles(page.render(summary))["Lost writes"].startswith("7 ")


def test_an_old_job_keeps_the_times_of_its_members():
    old = msgspec.to_builtins(green()) | {
        "tally": {"members within 0.5 s": 2, "members without agreement": 1}
    }
    assert msgspec.convert(migrate_record(old), Outcome).catchups == (0.5, 0.5, None)


@pytest.mark.parametrize(("system", "expected"), [("dynamo", False), ("redis", True)])
def test_an_old_convergence_time_comes_from_answers_unless_it_is_of_the_built_in_store(system, expected):
    tally = {"acknowledged writes": 9}
    job = migrate_record({"settings": {"system": system}, "convergence": [True, 0.5], "tally": tally})
    report = migrate_record({"figures": {system: {"convergence": {"rounds": 1}, "tally": tally}}})
    assert ("advice" in job) is ("advice" in report["figures"][system]) is expected
