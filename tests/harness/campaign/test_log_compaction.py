"""A compacted log is small, and gives the same entries, ages, rates, notes and trend as the whole one."""

import lzma
import os
import random
import shutil
import signal
from datetime import timedelta
from pathlib import Path

import pytest
from campaign_scenes import DIVERGED, LOST, PANIC, STALE, day, green, having, red, small
from msgspec.structs import replace
from stored_samples import STORED

from sunder.harness.campaign import log, notes, retention
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import Closed, Hashes, Outcome, Started
from sunder.harness.campaign.triage import Summary, triage
from sunder.harness.config.settings import Settings

FAULTS = "kill", "partition", "pause", "power-loss"


def begin_night(opened: log.Log, build: object) -> None:
    at = day(1) + timedelta(days=opened.campaign)
    opened.append(
        Started(name="a", at=at, first_seed=1, configurations={"a": Settings()}), begins_campaign=True
    )
    opened.append(Hashes(hashes={"server": str(build)}))


def add_night(opened: log.Log, decided: dict[str, Note], seed: int, jobs: int) -> Summary:
    draw = random.Random(seed)
    begin_night(opened, draw.randrange(3))
    for number in range(jobs):
        run, had = f"job/{opened.campaign}-{number}", having(*sorted(draw.sample(FAULTS, draw.randint(1, 3))))
        more = {
            "settings": Settings(seed=number),
            "coverage": {"avoided": {"kill": 1}} if number % 7 == 0 else {},
        }
        failures = draw.choices([(), (LOST,), (LOST, STALE), (PANIC,), (DIVERGED,)], [30, 50, 5, 2, 1])[0]
        opened.append(
            red(run, *failures, conditions=had, log=["up"], **more) if failures else green(log=["up"], **more)
        )
        if draw.random() < 0.1:
            (opened.folder / run).mkdir(parents=True)
        if failures == (LOST,) and draw.random() < 0.02:
            opened.append(small(run, having(had.faults[0])))
    opened.find_gone_runs()
    summary = triage(opened.folder, opened.records, decided, day(1))
    opened.append(summary.report)
    return summary


def describe(folder: Path, decided: dict[str, Note]) -> object:
    with log.open_log(folder) as opened:
        s = triage(folder, opened.records, decided, day(1))
    entries = {
        e.id: (
            e.since,
            e.last_seen,
            e.status,
            e.rate,
            e.last_rate,
            e.example.folder,
            {*e.also},
            e.make_note(s.started),
        )
        for e in s.entries
    }
    return s.verdict, s.nights, [each.key for each in s.jobs], entries


def compact(folder: Path, decided: dict[str, Note]) -> None:
    with log.open_log(folder) as opened:
        retention.compact(retention.OpenCampaign(opened, decided))


@pytest.mark.parametrize("seed", range(3))
def test_compacting_each_night_changes_no_entry_status_or_verdict(tmp_path: Path, seed: int) -> None:
    (whole := tmp_path / "whole").mkdir()
    (compacted := tmp_path / "compacted").mkdir()
    decided = dict[str, Note]()
    for night in range(6):
        for folder in (whole, compacted):
            with log.open_log(folder) as opened:
                summary = add_night(opened, decided, 10 * seed + night, 0 if night == 4 else 40)
                if night == 2:
                    opened.append(Closed(entry=PANIC.symptom, at=day(3)))
        if night == 1:
            decided = {e.id: replace(e.make_note(summary.started), muted=True) for e in summary.entries[:2]}
        compact(compacted, decided)
        assert describe(compacted, decided) == describe(whole, decided)
    assert describe(compacted, {}) == describe(whole, {})


def test_a_night_with_a_frequent_bug_leaves_a_few_records_and_no_other_file(tmp_path: Path) -> None:
    with log.open_log(tmp_path) as opened:
        for _ in range(5):
            begin_night(opened, 1)
            for seed in range(100):
                opened.append(red("", settings=Settings(seed=seed)))
        begin_night(opened, 1)
        retention.compact(retention.OpenCampaign(opened, {}))
        assert sum(each.stat().st_size for each in tmp_path.glob("*-wal")) == 0
    with log.open_log(tmp_path) as opened:
        jobs = [each for each in opened.records if isinstance(each, Outcome)]
    assert (len(jobs) <= 10, sum(each.times for each in jobs)) == (True, 500)
    assert (tmp_path / log.FILE).stat().st_size < 40_000


def test_the_next_night_does_not_read_the_valid_jobs_of_a_compacted_one(tmp_path: Path) -> None:
    with log.open_log(tmp_path) as opened:
        begin_night(opened, 1)
        for seed in range(50):
            opened.append(green(settings=Settings(seed=seed)))
    compact(tmp_path, {})
    with log.open_log(tmp_path) as opened:
        assert len(opened.select(Outcome)) == 50
        begin_night(opened, 1)
    with log.open_log(tmp_path) as opened:
        assert not any(isinstance(each, Outcome) for each in opened.records)


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
@pytest.mark.parametrize("step", ["DELETE FROM copy", "INSERT INTO record", "VACUUM"])
def test_a_kill_during_a_compaction_changes_no_result(tmp_path: Path, step: str) -> None:
    with log.open_log(tmp_path) as opened:
        for night in range(3):
            add_night(opened, {}, night, 20)
    before = describe(tmp_path, {})
    if not (child := os.fork()):
        try:
            with log.open_log(tmp_path) as opened:
                opened._connection.set_trace_callback(
                    lambda sql: sql.startswith(step) and os.kill(os.getpid(), signal.SIGKILL)
                )
                retention.compact(retention.OpenCampaign(opened, {}))
        finally:
            os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL
    assert describe(tmp_path, {}) == before


def test_the_file_alone_has_each_failure_of_a_running_campaign(tmp_path: Path) -> None:
    (copy := tmp_path / "copy").mkdir()
    with log.open_log(tmp_path) as opened:
        begin_night(opened, 1)
        opened.append(red("a"))
        shutil.copy(tmp_path / log.FILE, copy)
    with log.open_log(copy) as opened:
        assert [each.run for each in opened.select(Outcome)] == ["a"]


@pytest.mark.parametrize("name", ["panic", "watch"])
def test_the_log_and_the_notes_of_an_earlier_release_mean_the_same_afterwards(
    tmp_path: Path, name: str
) -> None:
    frozen = STORED / "204e5984b"
    (tmp_path / log.FILE).write_bytes(lzma.decompress((frozen / f"{name}.sqlite.xz").read_bytes()))
    decided = notes.read(frozen / f"{name}.bugs.json")
    with log.open_log(tmp_path) as opened:
        begin_night(opened, 1)
    before = describe(tmp_path, decided)
    compact(tmp_path, decided)
    assert describe(tmp_path, decided) == before
