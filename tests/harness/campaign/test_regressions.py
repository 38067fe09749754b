"""A figure that has become worse is an entry, until it recovers or is accepted. The logs are built in memory."""

import lzma
import random
from datetime import timedelta
from pathlib import Path

import pytest
from campaign_scenes import day, green, never, red, summarize, timed
from msgspec.structs import replace
from stored_samples import STORED

from sunder.checkers.figures.counts import ReadCounts, SiblingCounts
from sunder.harness.campaign import log
from sunder.harness.campaign.config import label
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import Commit, Comparison, Convergence, Reported, Started
from sunder.harness.campaign.render import exports, junit, page, text
from sunder.harness.campaign.triage import triage
from sunder.harness.config.settings import Settings

SIMULATED, REAL = Settings(), Settings(world="docker")
GUILTY = Commit(id="1a2b3c4", author="Bea", date="2027-01-02", subject="Sync <b>less</b> often")


def measure(seed, factor=1.0, jobs=20, name="a"):
    """Returns jobs whose seeds make them up to four times as slow as others."""
    draw = random.Random(seed)
    levels = (factor * 2 ** draw.uniform(-1, 1) for _ in range(jobs))
    return [
        green(configuration=name, **timed(*(each * draw.expovariate(1) for _ in range(5)))) for each in levels
    ]


class Nights:
    """A log that keeps of each earlier campaign only its beginning and its report."""

    def __init__(self, settings=SIMULATED, builds_commits=False):
        self.log, self.notes, self.number = [], {}, 0
        self.settings, self.builds_commits = settings, builds_commits

    def run(self, jobs, answer=None, **started):
        """`answer` has the fields of the comparison that each suspicion and each open regression gets."""
        self.number += 1
        at = day(1) + timedelta(self.number)
        started = {"configurations": {"a": self.settings}, "revision": f"{self.number:07x}"} | started
        self.log = [each for each in self.log if isinstance(each, Started | Reported)]
        self._add(Started(name="a", at=at, first_seed=1, builds_commits=self.builds_commits, **started))
        self._add(*(replace(job, settings=replace(self.settings, seed=n)) for n, job in enumerate(jobs)))
        s = triage(Path("runs"), self.log, self.notes, at)
        if answer:
            self._add(*(Comparison(regression=e.id, **answer) for e in (*s.suspicions, *s.open_regressions)))
            s = triage(Path("runs"), self.log, self.notes, at)
        self._add(s.report)
        return s

    def follow(self, *factors, **more):
        """Runs a campaign for each factor, and returns the statuses of its regressions."""
        summaries = [self.run(measure(self.number, each), **more) for each in factors]
        return [", ".join(each.status for each in s.regressions) for s in summaries]

    def _add(self, *records):
        self.log += [replace(each, campaign=self.number) for each in records]


# Finding one


def test_slower_convergence_is_in_the_headline_but_not_red():
    summary = summarize([green(**timed(0.5, 0.9))] * 4, [green(**timed(2, 6.2))] * 4, reports=True)
    assert (
        text.state(summary)
        == "a found no bug. Replicas are seen to differ for 4.1 s on average, up from 700 ms."
    )
    assert summary.verdict == "valid"
    assert 'sunder_campaign_worse{campaign="a"} 1' in exports.metrics(summary)


@pytest.mark.parametrize(
    ("field", "before", "after", "words"),
    [
        ("outages", {"kill": 0.5}, {"kill": 3}, "the outage after kill takes 3 s on average, up from 500 ms"),
        ("hints_max", 20, 90, "the hint queue reaches 90 on average, up from 20"),
        (
            "siblings",
            SiblingCounts(most=2),
            SiblingCounts(most=6),
            "the most siblings in a job are 6 on average, up from 2",
        ),
        (
            "reads",
            ReadCounts(measured=100, stale=2),
            ReadCounts(measured=100, stale=30),
            "30 % of a job's reads are stale on average, up from 2 %",
        ),
    ],
)
def test_each_measure_can_become_worse(field, before, after, words):
    nights = ([green(**{field: each})] * 9 for each in (before, after))
    assert [each.words for each in summarize(*nights, reports=True).worse] == [words]


def test_chance_seldom_looks_slower_and_three_times_as_slow_nearly_always():
    def count_alarms(factor):
        return sum(bool(summarize(measure(n), measure(-n, factor), reports=True).worse) for n in range(1, 41))

    assert (count_alarms(1), count_alarms(0.3), count_alarms(3)) == (0, 0, 40)


def test_only_like_jobs_are_compared():
    before = [*measure(1), *measure(2, 10, jobs=3, name="b")]
    after = [*measure(3, jobs=3), *measure(4, 10, name="b"), *measure(5, 50, name="c")]
    labels = {name: Settings(nodes=n) for n, name in enumerate("abc", 1)}
    assert not summarize(before, after, reports=True, configurations=labels).worse


def test_a_round_without_agreement_counts_as_the_slowest():
    summary = summarize([green(**timed(1, 1))] * 4, [green(**timed(1, never(30)))] * 4, reports=True)
    assert summary.figures["dynamo"].convergence == Convergence(
        4, 1, 30, never=4, p99_seconds=1, outcome="never"
    )
    assert [each.measure for each in summary.regressions] == ["convergence"]


def test_a_few_jobs_prove_no_longer_outage():
    before, after = ([green(outages={"partition": each})] * 4 for each in (0.3, 3))
    assert not summarize(before, after, reports=True).worse


def test_a_rise_that_one_small_campaign_cannot_prove_does_not_join_the_baseline():
    nights = Nights()
    said = [bool(nights.run(measure(n, 1 if n < 7 else 2, jobs=5)).worse) for n in range(14)]
    assert not any(said[:8]) and said[-1]


def test_a_pull_request_has_no_regression_and_is_in_no_baseline():
    nights = Nights()
    assert [*nights.follow(1), *nights.follow(4, base="main"), *nights.follow(4)] == ["", "", "new"]


def test_a_log_of_204e5984b_is_a_baseline(tmp_path):
    frozen = STORED / "204e5984b/counts.sqlite.xz"
    (tmp_path / log.FILE).write_bytes(lzma.decompress(frozen.read_bytes()))
    with log.open_log(tmp_path) as opened:
        records = opened.records
    started = next(each for each in records if isinstance(each, Started))
    ((name, settings),) = started.configurations.items()

    def list_worse(seconds):
        jobs = (
            green(configuration=name, settings=replace(settings, seed=n), **timed(seconds)) for n in range(9)
        )
        night = [replace(each, campaign=2) for each in (started, *jobs)]
        return [each.words for each in triage(tmp_path, [*records, *night], {}, day(9)).worse]

    assert (list_worse(0.5), list_worse(5)) == (
        [],
        ["replicas are seen to differ for 5 s on average, up from 470 ms"],
    )


def fail(number):
    return [green(), *(red(f"{n}", anomalies={"lost": number + n % 2}) for n in range(9))]


@pytest.mark.parametrize(
    ("after", "answer", "verdict"),
    [(6, True, "valid"), (20, None, "valid"), (20, False, "valid"), (20, True, "invalid")],
)
def test_a_mute_ends_if_a_commit_has_made_its_failure_worse(after, answer, verdict):
    nights = Nights(builds_commits=True)
    first = nights.run(fail(6))
    nights.notes["lost"] = replace(first.entries[0].make_note(first.started), muted=True)
    s = nights.run(fail(after), answer={"is_confirmed": answer, "commit": GUILTY})
    assert s.verdict == verdict
    if verdict == "invalid":
        [worse] = s.regressions
        assert "has 20.4 anomalies of lost on average, up from 6.4, since commit 1a2b3c4" in text.state(s)
        assert "muted, but a later commit has made it worse" in text.text(s)
        assert nights.run(fail(after)).verdict == "invalid"
        nights.notes[worse.id] = Note(muted=True)
        assert [nights.run(fail(after)).verdict for _ in range(2)] == ["valid", "valid"]


def test_a_failure_that_is_red_anyway_gets_no_second_entry():
    nights = Nights(builds_commits=True)
    assert [nights.run(fail(each), answer={"is_confirmed": True}).regressions for each in (6, 20)] == [[], []]


# False alarms


def test_a_busy_machine_for_two_nights_makes_no_entry():
    assert Nights(REAL).follow(1, 1, 1, 5, 5, 1, 1) == [""] * 7


def test_in_real_time_an_unconfirmed_rise_must_last():
    assert Nights(REAL).follow(1, 1, 1, 5, 5, 5) == [*[""] * 5, "new"]


def test_a_checkout_that_has_not_changed_has_no_regression():
    assert Nights(REAL, builds_commits=True).follow(1, 5, 5, 5, 5, revision="1a2b3c4") == [""] * 5


@pytest.mark.parametrize(("answer", "status"), [(None, ""), (False, ""), (True, "new")])
def test_after_a_change_of_settings_only_an_earlier_commit_can_confirm_a_rise(answer, status):
    nights = Nights(builds_commits=True)
    nights.follow(1, 1)
    nights.settings = Settings(nodes=9)
    assert nights.follow(5, answer={"is_confirmed": answer}) == [status]


def test_the_paths_of_another_runner_are_no_change_of_settings():
    nights = Nights()
    for runner, factor in enumerate((1, 4, 4)):
        own = Settings(world="lockstep", compose=f"/{runner}/compose.yaml", runs=f"/{runner}/runs")
        s = nights.run(measure(runner, factor, name=label(own)), configurations={label(own): own})
    assert [(each.status, each.measured_in) for each in s.regressions] == [("still open", 3)]


def test_a_rise_that_an_earlier_commit_has_too_is_dropped():
    at_once, later, refuted = (
        Nights(builds_commits=True),
        Nights(builds_commits=True),
        {"is_confirmed": False},
    )
    assert at_once.follow(1, 4, answer=refuted) == ["", ""]
    assert [*later.follow(1, 4), *later.follow(4, 4, answer=refuted)] == ["", "new", "refuted", ""]


# Following it


def test_it_stays_open_with_its_baseline_until_it_recovers():
    nights = Nights()
    assert nights.follow(1, 1, *[3] * 19) == ["", "", "new", *["still open"] * 18]
    (first,), (last,) = (nights.log[n].regressions for n in (5, -1))
    assert (last.id, last.before) == (first.id, pytest.approx(first.before))
    assert nights.follow(1, 1, 1, 3) == ["recovered", "", "", "new"]


def test_a_campaign_without_jobs_or_with_other_settings_does_not_end_it():
    nights = Nights()
    nights.follow(1, 4)
    assert "has measured it since campaign 2" in text.markdown(nights.run([]))
    nights.settings = Settings(nodes=3)
    assert nights.follow(*[1] * 8) == ["still open"] * 8


def test_a_second_rise_is_a_second_entry():
    assert Nights().follow(1, 3, 3, 9)[-1] == "still open, new"


def test_an_accepted_level_is_the_new_baseline():
    nights = Nights()
    nights.follow(1)
    nights.notes[nights.run(measure(1, 3)).regressions[0].id] = Note(muted=True)
    assert nights.follow(3, 3, 3, 9) == ["accepted", "", "", "new"]
    assert nights.run([*measure(9, 9), red("lost")]).verdict == "invalid"


def test_one_that_is_known_until_a_day_comes_back():
    nights = Nights()
    nights.follow(1)
    nights.notes[nights.run(measure(1, 3)).regressions[0].id] = Note(known_until=day(4).date())
    assert nights.follow(3, 3) == ["accepted", "still open"]


def test_all_outputs_name_its_commit_in_later_campaigns_too():
    nights = Nights(builds_commits=True)
    nights.follow(1, 3, answer={"is_confirmed": True, "commit": GUILTY})
    s = nights.run(measure(2, 3))
    for output in (text.text(s), text.markdown(s), junit.xml(s), page.render(s)):
        assert "commit 1a2b3c4" in output
    assert "<b>less" not in page.render(s)
    assert 'failures="0"' in junit.xml(s)
    (entry,) = exports.body(s, "", ())["bugs"]
    assert (entry["kind"], entry["commit"], entry["new"]) == ("regression", GUILTY, False)
