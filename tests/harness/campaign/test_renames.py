"""The mutes and open failures of 204e5984b keep their meaning, although their ids stand for several failures of today.

That release wrote the frozen logs and notes: one campaign of a small server, whose only entry was then muted. In `watch`,
watches miss changes. In `panic`, an assertion in the function `answer` fails.
"""

import lzma
from datetime import timedelta

import msgspec
import pytest
from commands import printed
from failures import make_failure
from msgspec.structs import replace
from stored_samples import STORED

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import log, notes
from sunder.harness.campaign.entries import list_entries, select
from sunder.harness.campaign.migrations import migrate_record
from sunder.harness.campaign.records import Closed, Outcome, Reported, Started, Trace
from sunder.harness.campaign.renames import follow_records
from sunder.harness.judging.failure import Failure

FROZEN = STORED / "204e5984b"

MISSED, LOST = make_failure("tiny", "watch", "lost"), make_failure("tiny", "linearizability", "lost")
SEEN, UNSEEN = (
    make_failure("tiny", "logs", "assertion", "answer", error=f"Assertion {each} != failed")
    for each in ("count", "loaded")
)


def read_log(folder, name):
    (folder / log.FILE).write_bytes(lzma.decompress((FROZEN / f"{name}.sqlite.xz").read_bytes()))
    with log.open_log(folder) as opened:
        return opened.records


def add_night(records, *failures):
    """Returns the records of a second campaign, with one job for each failure."""
    started = select(records, Started)[-1]
    job = next(each for each in select(records, Outcome) if each.verdict is Valid.INVALID)
    night = [replace(started, at=started.at + timedelta(days=1))]
    for seed, each in enumerate(failures):
        settings = replace(job.settings, seed=seed)
        night.append(replace(job, run=f"new/{seed}", settings=settings, failures=((each, ""),), lines={}))
    return [replace(each, campaign=2, is_migrated=False) for each in night]


def list_accepted(records, name):
    muted = notes.read(FROZEN / f"{name}.bugs.json")
    return {each.failure: each.is_accepted for each in list_entries(records, muted)}


@pytest.mark.parametrize(("name", "seen", "unseen"), [("watch", MISSED, LOST), ("panic", SEEN, UNSEEN)])
def test_an_old_mute_covers_what_its_author_saw_and_no_more(tmp_path, name, seen, unseen):
    old = read_log(tmp_path, name)
    assert list_accepted([*old, *add_night(old, seen, unseen)], name) == {seen: True, unseen: False}


def test_without_its_log_an_old_mute_covers_only_what_the_note_proves(tmp_path):
    old = read_log(tmp_path, "panic")
    assert list_accepted(add_night(old, SEEN, UNSEEN), "panic") == {SEEN: True, UNSEEN: False}
    assert list_accepted(add_night(old, MISSED, LOST), "watch") == {MISSED: False, LOST: False}
    started, job = add_night(old, LOST)
    assert list_accepted([started, replace(job, proved=())], "watch") == {LOST: False}
    without_watch = [replace(started, configurations={}), replace(job, proved=())]
    assert list_accepted(without_watch, "watch") == {LOST: True}


def test_an_old_open_failure_and_its_records_get_todays_name(tmp_path):
    old = read_log(tmp_path, "panic")
    [entry] = list_entries([*old, *add_night(old, SEEN)], {})
    assert (entry.id, entry.status, select(old, Reported)[-1].entries) == (
        SEEN.symptom,
        "still open",
        (entry.id,),
    )

    trace = Trace(job=entry.all_runs[0].job.run, failure=replace(SEEN, error=""), is_migrated=True)
    closed = Closed(entry="logs/assertion/answer/tiny", at=entry.since.at, is_migrated=True)
    *_, trace, closed = follow_records([*old, trace, closed])
    assert (trace.failure, closed.entry) == (SEEN, entry.id)


def test_an_old_mute_can_be_cleared_by_todays_name(tmp_path):
    read_log(tmp_path, "watch")
    with log.open_log(tmp_path) as opened:
        opened.append(replace(opened.select(Started)[-1], notes_file="tiny.bugs.json"))
    (file := tmp_path / "tiny.bugs.json").write_bytes((FROZEN / "watch.bugs.json").read_bytes())
    printed(["bugs", str(tmp_path), MISSED.symptom, "--assign", "storage"])
    assert {name: str(each) for name, each in notes.read(file).items()} == {
        MISSED.symptom: "assigned to storage, muted"
    }
    printed(["bugs", str(tmp_path), MISSED.symptom, "--clear"])
    assert not notes.read(file)


def test_a_deaf_leader_was_stored_as_an_alarm():
    record = migrate_record({"failure": {"system": "db", "checker": "logs", "kind": "deaf"}})
    assert Failure(**record["failure"]) == make_failure("db", "availability", "no-failover", "deaf")


def test_an_old_mute_of_a_panic_with_a_line_number_covers_only_that_panic(tmp_path):
    def migrate(line, column):
        failure = {"system": "tiny", "checker": "logs", "kind": "thread", "origin": f"a.rs:{line}"}
        message = f"Dead thread: n1 logged at 1 s: thread 'a' panicked at src/a.rs:{line}:{column}: no term"
        return msgspec.convert(migrate_record({"failure": failure, "message": message})["failure"], Failure)

    old = read_log(tmp_path, "panic")
    started, *jobs = (
        replace(each, is_migrated=True) for each in add_night(old, migrate(3, 56), migrate(9, 17))
    )
    muted = {"logs/thread/a.rs:3/tiny": notes.Note(muted=True, version=1)}
    assert {each.id: each.is_accepted for each in list_entries([started, *jobs], muted)} == {
        "logs/thread/a.rs, column 56/no term/tiny": True,
        "logs/thread/a.rs, column 17/no term/tiny": False,
    }
