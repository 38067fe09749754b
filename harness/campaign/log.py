"""The log of all campaigns in a folder: one small SQLite file with all that the next campaign must know.

A campaign only appends records, so the log survives `kill -9`. At its end, it compacts the log in one transaction.
"""

import fcntl
import glob
import os
import sqlite3
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import groupby
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import notes, renames
from sunder.harness.campaign.job import Job
from sunder.harness.campaign.migrations import migrate_job, migrate_record
from sunder.harness.campaign.records import AnyRecord, Outcome, Record, Sabotaged, Started
from sunder.harness.common import masking, run_locks
from sunder.harness.common.errors import MachineProblem, UsageError, advise_on_access
from sunder.history.stored import without_gc
from sunder.history.versions import CAMPAIGN_LOG, Stamp

FILE, LOCK = "log.sqlite", ".lock"

PACK_RECORDS = 1000
"""Compaction puts up to this many records into one row, because similar records compress well together."""

SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA wal_autocheckpoint = 100;
-- Later campaigns do not read routine records: those of valid jobs that have shown nothing new, and the self-test.
CREATE TABLE IF NOT EXISTS record (campaign INTEGER NOT NULL, is_routine INTEGER NOT NULL, content BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS record_of_campaign ON record (is_routine, campaign);
-- The jobs that have begun, and have no outcome yet.
CREATE TABLE IF NOT EXISTS begun (run TEXT PRIMARY KEY, job BLOB NOT NULL);
"""

_COPIES = "CREATE TABLE IF NOT EXISTS copy (run TEXT PRIMARY KEY, files BLOB NOT NULL)"
"""The files of the small runs of open failures (evidence.py). Only a command that writes them adds this table."""

_READ = """
SELECT is_routine, content FROM record WHERE rowid IN (
    SELECT rowid FROM record WHERE is_routine = 0
    UNION ALL SELECT rowid FROM record WHERE is_routine = 1 AND campaign = (SELECT max(campaign) FROM record WHERE is_routine = 0)
) ORDER BY rowid
"""

_RECORD, _JOB = msgspec.msgpack.Decoder(AnyRecord), msgspec.msgpack.Decoder(Job)
_FILES = msgspec.msgpack.Decoder(dict[str, bytes])


_Row = tuple[bool, bytes]
"""Whether a record is routine, and its content."""


class NotWritten(MachineProblem):
    """The log could not be written. The message says what to do."""


class Running(UsageError):
    """Another campaign is running in the folder."""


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
            rows = self._read_rows()
            self.records = renames.follow_records([_decode(row, _RECORD, migrate_record) for _, row in rows])
            self.find_gone_runs()
        self.campaign = max((each.campaign for each in self.records), default=0)
        """The number of the last campaign, or 0."""
        self._known = set[tuple[object, ...]]()
        self._unwritten = set[str]()
        """The folders of the jobs whose outcomes are only in `records`."""

    def _read_rows(self) -> Iterator[_Row]:
        for is_routine, row in self._connection.execute(_READ):
            content = zlib.decompress(row)
            CAMPAIGN_LOG.check(msgspec.msgpack.decode(content, type=Stamp).version, NewerLog)
            for each in msgspec.msgpack.decode(content, type=_Pack).packed or [content]:
                yield is_routine, bytes(each)

    def find_gone_runs(self) -> None:
        """Sets `is_gone` in the outcomes, by looking at their folders."""
        self.records = _mark_gone(self.records, self.folder)

    def find_notes(self) -> Path | None:
        """Returns the file with the notes of the last campaign.

        If the folder was copied away from its campaign file, that file may be in the working directory.
        """
        names = [each.notes_file for each in self.select(Started) if each.notes_file.endswith(notes.SUFFIX)]
        if not names:
            return None
        file = Path(os.path.normpath(self.folder / names[-1]))
        beside = f"{glob.escape(file.name.removesuffix(notes.SUFFIX))}.*"
        is_copied = not any(file.parent.glob(beside)) and any(Path().glob(beside))
        return Path(file.name) if is_copied else file

    def select[R: Record](self, kind: type[R]) -> list[R]:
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
        if not is_routine:
            self._checkpoint("PASSIVE")

    def _checkpoint(self, mode: str) -> None:
        """Moves the records from SQLite's write-ahead file into FILE, because CI may keep only that, also after a kill."""
        with suppress(sqlite3.OperationalError):
            self._connection.execute(f"PRAGMA wal_checkpoint({mode})")

    def compact(self, count_kept: Callable[[Sequence[AnyRecord]], Sequence[int]]) -> None:
        """Rewrites the file without what later campaigns do not need. `records` stays as it is. Raises NotWritten.

        `count_kept` returns the new `times` of each outcome, or 0 to leave it out. Records keep the version of their form.
        """
        with _explaining(self.folder / FILE), without_gc():
            with self._connection:
                self._connection.execute("BEGIN IMMEDIATE")  # `sunder fixed` may have appended meanwhile
                rows = [*self._read_rows()]
                stored = [_decode(row, _RECORD, migrate_record) for _, row in rows]
                records = _mark_gone(renames.follow_records(stored), self.folder)
                kept = [*_select_rows(rows, stored, count_kept(records) if records else ())]
                self._connection.execute("DELETE FROM record")
                self._connection.executemany("INSERT INTO record VALUES (?, ?, ?)", _pack(kept))
            self._connection.execute("VACUUM")
        self._checkpoint("TRUNCATE")

    def read_copies(self) -> dict[str, dict[str, bytes]]:
        """Returns the content of the copied files, by their run and their name."""
        with _explaining(self.folder / FILE):
            has_table = self._connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'copy'").fetchall()
            rows = self._connection.execute("SELECT run, files FROM copy") if has_table else ()
            return {run: _FILES.decode(zlib.decompress(files)) for run, files in rows}

    def replace_copies(self, copies: Mapping[str, Mapping[str, bytes]]) -> None:
        """Raises NotWritten."""
        rows = [(run, zlib.compress(msgspec.msgpack.encode(files))) for run, files in copies.items()]
        with _explaining(self.folder / FILE), self._connection:
            self._connection.execute(_COPIES)
            self._connection.execute("DELETE FROM copy")
            self._connection.executemany("INSERT INTO copy VALUES (?, ?)", rows)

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


def _mark_gone(records: Iterable[AnyRecord], folder: Path) -> list[AnyRecord]:
    def mark(job: Outcome) -> Outcome:
        is_gone = not os.path.isdir(f"{folder}/{job.run}")
        return job if job.is_gone == is_gone else replace(job, is_gone=is_gone)

    return [mark(each) if isinstance(each, Outcome) and each.run else each for each in records]


class _Pack(msgspec.Struct):
    """A row has either one record, or several in this field."""

    packed: list[msgspec.Raw] = []


def _select_rows(
    rows: Sequence[_Row], records: Sequence[AnyRecord], counts: Iterable[int]
) -> Iterator[tuple[int, bool, bytes]]:
    """Yields the campaign and the row of each record that stays. `counts` has a number for each outcome."""
    last, left = max((each.campaign for each in records), default=0), iter(counts)
    for (is_routine, row), record in zip(rows, records, strict=True):
        if not isinstance(record, Outcome):
            if record.campaign == last or not isinstance(record, Sabotaged):
                yield record.campaign, is_routine, row
        elif (times := next(left)) == record.times:
            yield record.campaign, is_routine, row
        elif times:
            counted = msgspec.msgpack.decode(row) | {"times": times}
            yield record.campaign, is_routine, msgspec.msgpack.encode(counted)


def _pack(rows: Iterable[tuple[int, bool, bytes]]) -> Iterator[tuple[int, bool, bytes]]:
    for columns, own in groupby(rows, key=lambda each: each[:2]):
        contents = [msgspec.Raw(content) for *_, content in own]
        for at in range(0, len(contents), PACK_RECORDS):
            yield *columns, zlib.compress(_encode_pack(contents[at : at + PACK_RECORDS]))


def _encode_pack(contents: Sequence[msgspec.Raw]) -> bytes:
    return msgspec.msgpack.encode({"version": CAMPAIGN_LOG.version, "packed": contents})


def _encode(value: AnyRecord | Job) -> bytes:
    """Each record and each job has its own version, because any later release may append to a log."""
    return msgspec.msgpack.encode(masking.mask_data(CAMPAIGN_LOG.stamp(value)))


def _decode(
    content: bytes, decoder: msgspec.msgpack.Decoder[Any], migrate: Callable[[dict[str, Any]], dict[str, Any]]
) -> Any:
    version = msgspec.msgpack.decode(content, type=Stamp).version
    CAMPAIGN_LOG.check(version, NewerLog)
    if version == CAMPAIGN_LOG.version:
        return decoder.decode(content)
    try:
        return msgspec.convert(migrate(msgspec.msgpack.decode(content, type=dict[str, Any])), decoder.type)
    except (TypeError, ValueError, LookupError, AttributeError) as problem:
        raise msgspec.ValidationError(
            f"a record of version {version} cannot be converted: {problem}"
        ) from None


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


def describe_unread(folder: Path) -> str:
    """Returns a sentence if the folder has only the database that preceded the log, and otherwise ""."""
    if (folder / FILE).exists() or not (file := folder / "campaign.sqlite").exists():
        return ""
    return (
        f"{file} is from a release whose campaigns cannot be continued: "
        "its runs and your notes still open, but a new campaign must find its bugs again"
    )


@contextmanager
def open_log(folder: Path) -> Generator[Log]:
    """Reads the log in a folder, or creates it. Raises UsageError if it is damaged, and NotWritten if the disk is full."""
    with _explaining(file := folder / FILE):
        if file.is_file() and not file.stat().st_size and any(folder.glob("*/")):
            raise sqlite3.DatabaseError("it is empty, but the folder has runs")  # SQLite would begin anew
        connection = sqlite3.connect(file)
    with closing(connection):
        yield Log(connection, folder)


@contextmanager
def lock(folder: Path, *, is_brief: bool = False) -> Generator[None]:
    """Creates the folder of a campaign, and keeps other campaigns out. Raises UsageError if either is impossible.

    If the holder `is_brief`, as when it deletes old runs, the others wait for it. They queue on the folder itself.
    """
    try:
        folder.mkdir(parents=True, exist_ok=True)
        file = (folder / LOCK).open("wb")
    except OSError as problem:
        advice = advise_on_access(folder, "choose another folder with --runs")
        raise UsageError(f"cannot write {folder}: {problem.strerror}: {advice}") from None
    with ExitStack() as turn, file:
        turn.enter_context(run_locks.waiting_for(folder))
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Running(
                f"another campaign is running in {folder}: wait until it has ended, or choose another folder with --runs"
            ) from None
        if not is_brief:
            turn.close()
        yield
