"""Tests the database of a campaign: its size, and the progress."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.grouping import group
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes.database import Count, Outcomes
from sunder.harness.campaign.progress import Tally
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result


def job(seed: int, **flags: object) -> Job:
    return Job(resolve({**flags, "seed": seed}))


@pytest.mark.slow
def test_settings_are_written_once_for_all_seeds_and_a_row_stays_small(tmp_path: Path) -> None:
    with closing(Outcomes(tmp_path / "c.sqlite")) as outcomes:
        campaign = outcomes.begin("2024-01-01", None, 1_000)
        for seed in range(1_000):
            answer = Result(verdict=Valid.VALID, message="valid: everything is there")
            outcomes.record(campaign, FinishedJob(job(seed), answer, trace="0" * 16))
        assert outcomes.connection.execute("SELECT count(*) FROM configuration").fetchone() == (1,)
        outcomes.connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    assert (tmp_path / "c.sqlite").stat().st_size < 1_000 * 150


def test_the_result_of_a_second_run_is_stored(tmp_path: Path) -> None:
    with closing(Outcomes(tmp_path / "c.sqlite")) as outcomes:
        campaign = outcomes.begin("2024-01-01", None, 1)
        answer = Result(verdict=Valid.VALID, message="valid", again="event 3 differs")
        outcomes.record(campaign, FinishedJob(job(1), answer))
        assert [row.again for row in outcomes.rows(campaign)] == ["event 3 differs"]


def test_new_settings_with_default_values_do_not_rename_jobs() -> None:
    # A job's key identifies it in the database. It must not change if a setting is given with its default value.
    assert job(1, options={"w": 2}).key == job(1).key != job(1, options={"w": 3}).key


def test_a_bug_without_a_shrunk_run_stays_open_while_chance_explains_its_absence(tmp_path: Path) -> None:
    red = Result(verdict=Valid.INVALID, message="invalid: cart: Lost item", fingerprints=("cart/lost",))
    green, open_bugs = Result(verdict=Valid.VALID, message="valid"), list[int]()
    with closing(Outcomes(tmp_path / "c.sqlite")) as outcomes:
        for day in range(5):
            campaign = outcomes.begin(f"2024-01-0{day + 1}", None, 4)
            for seed in range(4 * day, 4 * day + 4):
                outcomes.record(campaign, FinishedJob(job(seed), green if seed else red))
            group(outcomes, campaign, tmp_path)
            open_bugs.append(len(outcomes.bugs(campaign)))
    assert open_bugs == [1, 1, 1, 1, 0]  # 12 jobs miss it with a chance of 7 %, and 16 with 3 %


@pytest.mark.parametrize("release", ["old", "new"])
def test_one_pass_on_real_nodes_closes_no_bug_but_many_do(tmp_path: Path, release: str) -> None:
    red = Result(verdict=Valid.INVALID, message="invalid: cart: Lost item", fingerprints=("cart/lost",))
    green, open_bugs = Result(verdict=Valid.VALID, message="valid"), list[int]()
    with closing(Outcomes(tmp_path / "c.sqlite")) as outcomes:
        for day, jobs in enumerate((1, 1, 4)):
            campaign = outcomes.begin(f"2024-01-0{day + 1}", None, jobs)
            options = (("release", release if day else "old"),)
            for seed in range(jobs):
                settings = Settings(system="etcd", world="docker", seed=seed, options=options)
                outcomes.record(campaign, FinishedJob(Job(settings), green if day else red))
            group(outcomes, campaign, tmp_path)
            open_bugs.append(len(outcomes.bugs(campaign)))
    assert open_bugs == [1, 1, 0]


# Progress


def stored(jobs: int) -> Count:
    """Returns the stored count of valid jobs from an earlier part of the campaign."""
    return Count(system="dynamo", label="", planted_bug=None, verdict=Valid.VALID, jobs=jobs, seconds=1.0)


def test_the_progress_line_has_the_count_the_rate_and_running_jobs() -> None:
    tally = Tally(total=1_200, counts=[stored(900)], now=0.0)
    running = job(3, world="docker"), job(9, preset="strict")
    assert tally.describe(running[:1], 0.0) == ("900 of 1,200 jobs; 900 valid; running cart seed 3")
    tally.add(Valid.VALID, None, 199)
    tally.add(Valid.INVALID, "no-dots")
    assert tally.describe(running, 100.0) == (
        "1,100 of 1,200 jobs; 1,099 valid, 1 with a planted bug; 2.0 a second; 50s left;"
        " running cart seed 3 and 1 more"
    )
    tally.add(Valid.VALID, None, 100)
    assert tally.describe([], 100.0, shrinking=running[:1]) == (
        "1,200 of 1,200 jobs; 1,199 valid, 1 with a planted bug; 3.0 a second; shrinking cart seed 3"
    )
