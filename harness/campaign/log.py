"""The log of all campaigns in a folder: an SQLite file to which records are only appended. It survives `kill -9`."""

from __future__ import annotations

import fcntl
import os
import sqlite3
import zlib
from collections.abc import Callable, Generator, Iterable
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import notes, renames
from sunder.harness.campaign.job import Job
from sunder.harness.campaign.migrations import migrate_job, migrate_record
from sunder.harness.campaign.records import AnyRecord, Outcome, Record, Sabotaged, Started
from sunder.harness.common.errors import MachineProblem, UsageError, advise_on_access
from sunder.history.stored import without_gc
from sunder.history.versions import CAMPAIGN_LOG, Stamp

FILE = "log.sqlite"

SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
-- Later campaigns do not read routine records: those of valid jobs that have shown nothing new, and the self-test.
CREATE TABLE IF NOT EXISTS record (campaign INTEGER NOT NULL, is_routine INTEGER NOT NULL, content BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS record_of_campaign ON record (is_routine, campaign);
-- The jobs that have begun, and have no outcome yet.
CREATE TABLE IF NOT EXISTS begun (run TEXT PRIMARY KEY, job BLOB NOT NULL);
"""

_READ = """
SELECT content FROM record WHERE rowid IN (
    SELECT rowid FROM record WHERE is_routine = 0
    UNION ALL SELECT rowid FROM record WHERE is_routine = 1 AND campaign = (SELECT max(campaign) FROM record WHERE is_routine = 0)
) ORDER BY rowid
"""

_RECORD, _JOB = msgspec.msgpack.Decoder(AnyRecord), msgspec.msgpack.Decoder(Job)

R = TypeVar("R", bound=Record)


class NotWritten(MachineProblem):
    """The log could not be written. The message says what to do."""


class NewerLog(UsageError):
    """A newer release has written to the log. Unlike a damaged one, it must never be skipped or replaced."""


class Log:
    """An open log.

    `records` has all records of the last campaign, and those of earlier campaigns that are not routine (see SCHEMA).
    """

    def __init__(self, connection: sqlite3.Connection, folder: Path) -> None:
        self._connection, self.folder = connection, folder
        with _explaining(folder / FILE), without_gc():
            connection.executescript(SCHEMA)
            rows = (zlib.decompress(row) for (row,) in connection.execute(_READ))
            self.records = renames.follow_records([_decode(row, _RECORD, migrate_record) for row in rows])
        self.campaign = max((each.campaign for each in self.records), default=0)
        """The number of the last campaign, or 0."""
        self._known = set[tuple[object, ...]]()
        self._unwritten = set[str]()
        """The folders of the jobs whose outcomes are only in `records`."""

    def find_notes(self) -> Path | None:
        """Returns the file with the notes of the last campaign."""
        names = [each.notes_file for each in self.select(Started) if each.notes_file.endswith(notes.SUFFIX)]
        return Path(os.path.normpath(self.folder / names[-1])) if names else None

    def select(self, kind: type[R]) -> list[R]:
        """Returns the records of one kind from the last campaign."""
        return [each for each in self.records if type(each) is kind and each.campaign == self.campaign]

    def append(self, record: AnyRecord, *, begins_campaign: bool = False, job: Job | None = None) -> None:
        """Appends a record, such as the outcome of a begun `job`. Raises NotWritten, but keeps it in `records` even then."""
        self.campaign += begins_campaign
        record = replace(record, campaign=self.campaign, is_migrated=False)
        is_routine = isinstance(record, Sabotaged)
        if isinstance(record, Outcome):
            record = self._drop_known(record)
            is_routine = record.verdict is Valid.VALID and not (record.lines or record.functions)
        self.records.append(record)
        row = record.campaign, is_routine, zlib.compress(_encode(record), 1)
        folders = {job.folder} if job else set[str]()
        self._unwritten |= folders
        with _explaining(self.folder / FILE), self._connection:
            self._connection.execute("INSERT INTO record VALUES (?, ?, ?)", row)
            self._connection.execute("DELETE FROM begun WHERE run = ?", (job and job.folder,))
        self._unwritten -= folders

    def begin(self, job: Job) -> None:
        """Remembers a job until its outcome is appended. Raises NotWritten."""
        with _explaining(self.folder / FILE), self._connection:
            self._connection.execute("REPLACE INTO begun VALUES (?, ?)", (job.folder, _encode(job)))

    def list_begun(self) -> list[Job]:
        with _explaining(self.folder / FILE):
            rows = self._connection.execute("SELECT run, job FROM begun")
            return [_decode(job, _JOB, migrate_job) for run, job in rows if run not in self._unwritten]

    def _drop_known(self, outcome: Outcome) -> Outcome:
        """Returns the outcome without the log lines, proofs and zero counts that this command has already logged for a valid job.

        That keeps most outcomes small.
        """
        scope, is_valid = (outcome.campaign, outcome.settings.system), outcome.verdict is Valid.VALID

        def select_new(kind: object, names: Iterable[str]) -> list[str]:
            new = [name for name in names if (scope, kind, name) not in self._known]
            if is_valid:
                self._known.update((scope, kind, name) for name in new)
            return new

        def drop_zeros(kind: str, counts: dict[str, int] | dict[str, bool]) -> dict[str, int]:
            zeros = {*select_new(("zero", kind), (name for name in counts if not counts[name]))}
            return {name: count for name, count in counts.items() if count or name in zeros}

        return replace(
            outcome,
            lines={each: outcome.lines[each] for each in select_new("line", outcome.lines)},
            proved=tuple(select_new("proof", outcome.proved)),
            inputs=(),
            coverage={kind: drop_zeros(kind, counts) for kind, counts in outcome.coverage.items()},
            functions=outcome.functions and drop_zeros("function", outcome.functions),
        )


def _encode(value: AnyRecord | Job) -> bytes:
    """Each record and each job has its own version, because any later release may append to a log."""
    return msgspec.msgpack.encode(CAMPAIGN_LOG.stamp(value))


def _decode(
    content: bytes, decoder: msgspec.msgpack.Decoder[Any], migrate: Callable[[dict[str, Any]], dict[str, Any]]
) -> Any:
    version = msgspec.msgpack.decode(content, type=Stamp).version
    CAMPAIGN_LOG.check(version, NewerLog)
    if version == CAMPAIGN_LOG.version:
        return decoder.decode(content)
    return msgspec.convert(migrate(msgspec.msgpack.decode(content, type=dict[str, Any])), decoder.type)


@contextmanager
def _explaining(path: Path) -> Generator[None]:
    try:
        yield
    except NewerLog as problem:
        raise NewerLog(f"{path}: {problem}") from None
    except sqlite3.OperationalError as problem:
        is_held = problem.sqlite_errorcode & 0xFF in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)
        remedy = (
            "close the program that uses this file"
            if is_held
            else advise_on_access(path, "free some disk space")
        )
        raise NotWritten(f"cannot write {path} ({problem}): {remedy}") from None
    except (sqlite3.DatabaseError, zlib.error, msgspec.MsgspecError) as problem:
        raise UsageError(f"{path} is damaged ({problem}): move it away") from None


@contextmanager
def open_log(folder: Path) -> Generator[Log]:
    """Reads the log in a folder, or creates it. Raises UsageError if it is damaged, and NotWritten if the disk is full."""
    with _explaining(folder / FILE):
        connection = sqlite3.connect(folder / FILE)
    with closing(connection):
        yield Log(connection, folder)


@contextmanager
def lock(folder: Path) -> Generator[None]:
    """Creates the folder of a campaign, and keeps other campaigns out. Raises UsageError if either is impossible."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        file = (folder / ".lock").open("wb")
    except OSError as problem:
        advice = advise_on_access(folder, "choose another folder with --runs")
        raise UsageError(f"cannot write {folder}: {problem.strerror}: {advice}") from None
    with file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise UsageError(
                f"another campaign is running in {folder}: wait until it has ended, or choose another folder with --runs"
            ) from None
        yield
