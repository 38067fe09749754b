"""What each release has stored still opens, and data of a later release is refused and left alone.

Each folder here is named after the release or commit that wrote it. record.py writes its `dynamo.tar.xz`, in which a store
that acknowledges before its sync loses a write in a power loss. If a test fails, make the code read the sample.
"""

import json
import re
import sqlite3
import zipfile
import zlib
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest
from commands import command, printed, python, refused
from failures import make_failure
from msgspec.structs import replace
from pages import read_tiles
from stored_samples import STORED, unpack

import sunder
from sunder.checkers.verdict import Valid
from sunder.harness.campaign import log, notes
from sunder.harness.campaign.entries import list_entries, select
from sunder.harness.campaign.records import Outcome, Reported, Started
from sunder.harness.reproduce import inputs, series
from sunder.harness.reproduce.conditions import Conditions
from sunder.harness.results import run_folder
from sunder.history import blocks, capture, versions
from sunder.history.journal import read_journal
from sunder.store.log import VERSION

RELEASES = sorted(each.parent.name for each in STORED.glob("*/dynamo.tar.xz"))
WITH_LOG = [each for each in RELEASES if each != "da7f0f59f"]
TODAY = "unreleased"
BUG = "ack-before-fsync"
NIGHTLY, NOTES = Path(f"runs/nightly-with-{BUG}"), Path("nightly.bugs.json")


@pytest.fixture
def restore(tmp_path, monkeypatch):
    """Unpacks the sample of a release into the working directory. Returns its shrunk run."""

    def restore(release):
        (folder := tmp_path / release).mkdir()
        unpack(f"{release}/dynamo.tar.xz", folder)
        monkeypatch.chdir(folder)
        [schedule] = NIGHTLY.glob("set/*/*/schedule.json")
        return schedule.parent

    return restore


def read_json(file):
    return json.loads(file.read_text())


def read_files():
    """Leaves out the summaries, which a campaign withdraws whenever it cannot start."""
    others = log.LOCK, "index.html", "summary.md", "summary.json", "junit.xml", "metrics.prom"
    return {
        each: each.read_bytes() for each in Path().rglob("*") if each.is_file() and each.name not in others
    }


def change_log(change):
    """Appends a changed copy of the last row."""
    with closing(sqlite3.connect(NIGHTLY / log.FILE)) as connection, connection:
        [(row,)] = connection.execute("SELECT content FROM record ORDER BY rowid DESC LIMIT 1")
        content = msgspec.msgpack.encode(msgspec.msgpack.decode(zlib.decompress(row)) | change)
        connection.execute("INSERT INTO record VALUES (1, 0, ?)", (zlib.compress(content),))


def list_versions(run):
    """Yields the format and the version of all data in a sample."""

    def list_stated(format, items):
        return ((format, each.get("version", 1)) for each in items)

    yield versions.HISTORY, read_journal(run / "history.jsonl.gz").header.version
    yield versions.RUN, read_json(run / "environment.json").get("format_version", 1)
    yield (
        versions.CAPTURE,
        1 if isinstance(capture.read(run / "capture.msgpack.gz"), capture.PartialCapture) else 2,
    )
    yield from list_stated(versions.SCHEDULE, [read_json(run / "schedule.json")])
    yield from list_stated(versions.RESULTS, [read_json(run / "results.json")])
    yield from list_stated(versions.NOTES, read_json(NOTES).values())
    yield from list_stated("store", [read_json(Path("node/identity"))])
    for format, name in ((versions.NEEDS, "needs.json"), (versions.STACKS, "stacks.json")):
        yield from list_stated(format, (each for file in run.glob(name) for each in read_json(file)))
    for file in run.glob(series.FILE):
        yield from list_stated(versions.ATTEMPTS, map(json.loads, file.read_text().splitlines()))
    for file in NIGHTLY.glob(log.FILE):
        with closing(sqlite3.connect(file)) as connection:
            rows = connection.execute("SELECT content FROM record").fetchall()
        yield from list_stated(
            versions.CAMPAIGN_LOG, (msgspec.msgpack.decode(zlib.decompress(row)) for (row,) in rows)
        )


FORMATS = [each for each in vars(versions).values() if isinstance(each, versions.Format)]


def test_each_version_of_each_format_has_a_sample(restore):
    wanted = {(each, number) for each in FORMATS for number in range(each.oldest, each.version + 1)}
    wanted |= {("store", number) for number in range(1, VERSION + 1)}
    assert {each for release in RELEASES for each in list_versions(restore(release))} == wanted


def test_the_docs_have_the_version_of_each_format():
    page = (STORED.parents[1] / "docs/reference/stored-formats.md").read_text()
    rows = {name: int(number) for name, number in re.findall(r"(?m)^\| ([\w' ]+) \|[^|]+\| (\d+) \|", page)}
    assert rows == {each.name: each.version for each in FORMATS} | {"store's log": VERSION}


# Runs


@pytest.mark.parametrize("release", RELEASES)
def test_runs_and_capsules_keep_their_verdicts_and_their_planted_bug(restore, release):
    small = restore(release)
    alone = Path("history.jsonl.gz")
    alone.write_bytes((small / alone).read_bytes())
    assert sunder.check(next(Path("runs/register").iterdir())).verdict is Valid.VALID
    for path in (small, small.parent, alone, Path("small.sunder")):
        assert sunder.check(path).verdict is Valid.INVALID
    assert [inputs.read(each).settings.planted_bug for each in (small, Path("small.sunder"))] == [BUG, BUG]


@pytest.mark.parametrize("release", RELEASES)
def test_a_report_never_calls_the_lost_write_synced(restore, release):
    small = restore(release)
    for run in (small, small.parent):
        (why := run / "why.txt").unlink(missing_ok=True)
        printed(["report", str(run)])
        assert re.match(
            r"[1-9]\d* of \d+ judged", read_tiles((run / "report.html").read_text())["Lost writes"]
        )
        assert re.search("power", why.read_text())
        assert not re.search(r"had synced it|\(synced at", why.read_text())


def test_a_true_explanation_outlives_a_capture_that_cannot_give_it_again(tmp_path):
    """In this run, a server in lockstep that never syncs has lost `put 21 to k4` in a power loss."""
    unpack("02dbbeb03/lockstep.tar.xz", tmp_path)
    saved = (tmp_path / "why.txt").read_text()
    printed(["report", str(tmp_path)])
    page = (tmp_path / "report.html").read_text()
    assert ("without a completed sync" in page, "had synced it" in page) == (True, False)
    assert (tmp_path / "why.txt").read_text() == saved


@pytest.mark.parametrize("release", RELEASES)
def test_no_attempt_or_experiment_or_stack_is_left_out(restore, release):
    run = run_folder.read_run(restore(release))
    for file in run.folder.glob(series.FILE):  # attempts count only in the very folder that has made them
        stamp = series._make_stamp(run.folder, "")
        lines = [json.loads(each) | {"stamp": stamp} for each in file.read_text().splitlines()]
        file.write_text("\n".join(map(json.dumps, lines)))
        read = [a for each in series.read_series(run.folder, "").values() for a in each.attempts.values()]
        assert {each.outcome for each in read} == {each["attempt"]["outcome"] for each in lines}
    for file in run.folder.glob("needs.json"):
        assert len(run_folder.read_needs(run.folder, "dynamo", run.result.anomalies)) == len(read_json(file))
    for file in run.folder.glob("stacks.json"):
        assert len(run_folder.read_stacks(run.folder)) == len(read_json(file))


# Campaigns


@pytest.mark.parametrize("release", WITH_LOG)
def test_a_mute_covers_its_failure_in_the_next_night_and_no_other(restore, release):
    restore(release)
    with log.open_log(NIGHTLY) as opened:
        old = opened.records
    started, job = select(old, Started)[-1], select(old, Outcome)[-1]

    def is_green(**changes):
        night = replace(started, at=started.at + timedelta(days=1)), replace(job, run="new/1", **changes)
        records = [*old, *(replace(each, campaign=2, is_migrated=False) for each in night)]
        return all(each.is_accepted for each in list_entries(records, notes.read(NOTES)) if each.is_seen)

    assert is_green()
    assert not is_green(conditions=Conditions(faults=("partition",)))
    assert not is_green(failures=(*job.failures, (make_failure("dynamo", "logs", "panic", "main"), "")))
    assert "assigned to storage, muted" in " ".join(printed(["bugs", str(NIGHTLY)]).out.split())


@pytest.mark.parametrize("release", WITH_LOG)
def test_a_night_keeps_its_longest_times(restore, release):
    restore(release)
    with log.open_log(NIGHTLY) as opened:
        [job], [(system, totals)] = opened.select(Outcome), opened.select(Reported)[-1].figures.items()
    assert (system, totals.outage_seconds) == ("dynamo", max(job.outages.values()))
    assert totals.convergence.longest_seconds == job.convergence.seconds


def test_the_database_that_preceded_the_log_is_not_called_free_of_bugs(restore):
    restore("da7f0f59f")
    NIGHTLY.rename("runs/nightly")
    assert "must find its bugs again" in " ".join(printed(["bugs", "nightly.yaml"]).err.split())


def test_prune_takes_no_file_of_an_old_run_for_the_users(restore):
    job = restore("da7f0f59f").parent
    (job / "report.html").touch()
    printed(["prune", "--keep", "0", "--yes"])
    assert not job.exists()


@pytest.mark.slow
def test_the_oldest_run_can_be_replayed(restore):
    done = python(
        "-m", "sunder", "replay", restore("da7f0f59f"), at=Path.cwd()
    )  # a planted bug needs its own process
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.nightly
@pytest.mark.parametrize("release", RELEASES)
def test_the_work_goes_on_after_an_upgrade(restore, release):
    small = restore(release)

    def run(*words, code=0):
        done = python("-m", "sunder", *words, at=Path.cwd())
        assert done.returncode == code, done.stdout + done.stderr
        return " ".join(done.stdout.split())

    run("replay", small)
    run("shrink", "small.sunder")
    # The only job fails again. It is muted, so the night is not red, but proves nothing.
    assert "known or muted" in run("campaign", "nightly.yaml", "--plant", BUG, "--workers", "1", code=2)
    run("prune", "--keep", "0", "--yes")
    assert "muted" in run("bugs", NIGHTLY)


# What cannot be read


def raise_version(file, key="version"):
    content = read_json(file)
    items = content.values() if file == NOTES else content if isinstance(content, list) else [content]
    for each in items:
        each[key] = 99
    file.write_text(json.dumps(content))


@pytest.mark.parametrize(
    "name",
    ["schedule.json", "results.json", "needs.json", "stacks.json", "capture.msgpack.gz", "environment.json"],
)
def test_a_run_of_a_later_release_is_refused_and_left_alone(restore, name):
    file = (run := restore(TODAY)) / name
    if name.endswith(".gz"):
        file.write_bytes(file.read_bytes() + blocks.make_comment(b"99"))
    else:
        raise_version(file, "format_version" if name == "environment.json" else "version")
    before = read_files()
    said = refused(["replay" if name == "schedule.json" else "report", str(run)])
    assert re.search(rf"{name}: the [\w ]+ has format version 99, .*: upgrade sunder", said)
    assert read_files() == before


def test_a_capsule_of_a_later_release_is_refused(restore):
    raise_version((run := restore(TODAY)) / "environment.json", "format_version")
    with zipfile.ZipFile("later.sunder", "w", strict_timestamps=False) as archive:
        for file in filter(Path.is_file, run.iterdir()):
            archive.write(file, file.name)
    assert "upgrade sunder" in refused(["report", "later.sunder"])


def test_attempts_of_a_later_release_are_refused(restore):
    (file := restore(TODAY) / series.FILE).write_text('{"version": 99}\n')
    with pytest.raises(sunder.UsageError, match="upgrade sunder"):
        series.read_series(file.parent, "")


@pytest.mark.parametrize(
    ("release", "damage", "words"),
    [
        (TODAY, lambda: change_log({"version": 99}), "upgrade sunder"),
        (TODAY, lambda: raise_version(NOTES), "upgrade sunder"),
        ("02dbbeb03", lambda: change_log({"verdict": 7}), "is damaged"),
        ("02dbbeb03", lambda: change_log({"failures": 7}), "is damaged"),
        ("204e5984b", lambda: NOTES.write_text('{"cart/lost": {"options": 7}}'), "is not valid"),
    ],
)
def test_a_campaign_that_cannot_be_migrated_stays_as_it_was(restore, release, damage, words):
    restore(release)
    damage()
    before = read_files()
    NIGHTLY.with_name("nightly").symlink_to(NIGHTLY.name)  # so that the campaign needs no planted bug
    assert words in refused(["bugs", str(NIGHTLY), "lost", "--mute"])
    assert words in refused(["campaign", "nightly.yaml"])
    command(["prune", str(NIGHTLY), "--keep", "0", "--yes"])
    assert read_files() == before
