"""One SQLite file with the outcomes of all campaigns in a folder. Each outcome is committed immediately."""

from __future__ import annotations

import sqlite3
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from datetime import date, datetime
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from sunder.checkers.verdict import PRECEDENCE, Valid, and_more
from sunder.harness.campaign.avoidance import FREE_EVERY
from sunder.harness.campaign.jobs import (
    NOT_IDENTITY,
    FinishedJob,
    Job,
    anonymous,
    is_older_release,
    run_name,
    without_release,
)
from sunder.harness.campaign.outcomes import causes, schema
from sunder.harness.campaign.reach import AVOIDED
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config import configuration
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce.conditions import Conditions
from sunder.history.limits import printable, short

MISSED = "missed/"
"""The prefix of ids for planted bugs that a campaign did not find."""


class NotWritten(MachineProblem):
    """An outcome could not be stored. The message says what to do."""


def not_written(path: Path, problem: sqlite3.DatabaseError) -> NotWritten:
    held = problem.sqlite_errorcode & 0xFF in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)
    remedy = "close the program that uses this file" if held else "free some disk space"
    return NotWritten(f"cannot write {path} ({problem}): {remedy}")


class Campaign(msgspec.Struct, frozen=True):
    """One pass over the jobs of a plan."""

    id: int
    started: str
    finished: str | None
    revision: str | None
    jobs: int


class Count(NamedTuple):
    """How many jobs of a configuration had the same verdict, and how long they took together."""

    system: str
    label: str
    planted_bug: str | None
    verdict: Valid
    jobs: int
    seconds: float
    repeated: int = 0
    """The number of jobs that ran twice and gave the same history."""


class Unfinished(NamedTuple):
    """A job that was stopped before it had shown a failure."""

    job: str
    seed: int
    reason: str
    run: str | None
    """Its folder, relative to that of the campaign."""


class LongestOutage(NamedTuple):
    """The longest time without service after one type of fault, and the job in which it was measured."""

    system: str
    fault: str
    seconds: float
    job: str
    seed: int


class LongestConvergence(NamedTuple):
    """The longest time until the replicas of a system agreed after the last heal, and the job in which it was measured."""

    system: str
    agreed: bool
    """If this is False, the replicas never agreed, and `seconds` is the time for which they were watched."""
    seconds: float
    job: str
    seed: int


class Commit(msgspec.Struct, frozen=True, kw_only=True):
    """The commit or the database version that introduced a bug. A database version has only an `id`."""

    id: str
    author: str = ""
    date: str = ""
    subject: str = ""

    def __str__(self) -> str:
        return f"{self.id} by {self.author} ({self.date}): {self.subject}" if self.author else self.id


class Bug(msgspec.Struct, frozen=True, kw_only=True):
    """A bug or a symptom, which keeps its id from one campaign to the next (harness/campaign/grouping.py).

    The id of a symptom is its fingerprint. That of a bug is its guilty commit, or else its fingerprint and its needs.
    """

    id: str
    message: str
    failure: str = ""
    """The fingerprint of the failure that `message` describes."""
    system: str = ""
    commit: Commit | None = None
    between: str = ""
    """The range of commits that introduced the bug, such as `1a2b3c4d..5e6f7a8b`, if no single commit can be proved to cause it."""
    inherited: bool = False
    """Whether the branch with which the campaign was compared already has the bug."""
    undecided: bool = False
    """Whether the campaign should have been compared with a branch, but could not tell whether that branch has the bug."""
    run: str | None = None
    """The folder of the smallest run that shows the bug, relative to the campaign's folder."""
    events: str = ""
    """The operations and faults of this run in words, such as `3 puts, 1 partition`."""
    conditions: Conditions | None = None
    """What the bug needs, if it `is_final`. Otherwise, what all its runs had."""
    passes: dict[str, bool] = {}
    """Whether its smallest run passes each checker that has judged it."""
    is_final: bool = False
    """Whether shrinking has found out what the bug needs, and has told it from the others."""
    fingerprints: tuple[str, ...] = ()
    """All kinds of failures that a final bug has shown."""
    unconfirmed: bool = False
    """Whether the bug did not appear in the latest campaign, which ended before it could confirm the fix."""

    @property
    def checker(self) -> str:
        return self.failure.partition("/")[0]

    @property
    def excused(self) -> int:
        """How far the comparison with a branch excuses the bug: 0 not at all, 1 perhaps, 2 fully."""
        return 2 if self.inherited else int(self.undecided)


def _bug(about: str) -> Bug:
    """Reads a bug. Leaves out the bug's run if it is not in the campaign's folder, because a stranger may have written
    the database.
    """
    bug = msgspec.json.decode(about, type=Bug)
    inside = bug.run is None or not (bug.run.startswith("/") or ".." in bug.run.split("/"))
    return bug if inside else msgspec.structs.replace(bug, run=None)


class Finding(NamedTuple):
    """A failure of a job. `run` is the job's run folder, and `bug` the id of the bug that caused it, if it is known."""

    fingerprint: str
    configuration: int
    seed: int
    message: str
    run: str | None
    bug: str | None

    @property
    def job(self) -> tuple[int, int]:
        return self.configuration, self.seed


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """The stored outcome of a job. The fields are in the order of `_COLUMNS`."""

    job: str
    system: str
    label: str
    world: str
    planted_bug: str | None
    seed: int
    verdict: Valid
    message: str
    seconds: float
    events: int
    attempts: int
    folder: str | None
    error: str
    again: str | None
    cause: str | None
    settings: dict[str, Any]
    bugs: tuple[str, ...]
    """The ids of the bugs that the job shows. If a failure was not assigned to a bug, its fingerprint is listed instead."""


_COLUMNS = """digest || '-' || seed, system, label, world, planted_bug, seed, verdict, message, seconds, events, attempts, folder, error,
    again, cause, settings, (SELECT group_concat(coalesce(bug, fingerprint), char(10)) FROM finding f
        WHERE verdict != 'valid' AND f.campaign = job.campaign AND f.configuration = job.configuration AND f.seed = job.seed)"""

_CAMPAIGN = "SELECT id, started, finished, revision, jobs FROM campaign"


def _campaign(row: tuple[Any, ...]) -> Campaign:
    """Reads a campaign from a row. Checks the types, because SQLite stores values of any type in any column."""
    return msgspec.convert(dict(zip(Campaign.__struct_fields__, row, strict=True)), Campaign)


DAMAGES = (sqlite3.DatabaseError, msgspec.MsgspecError, ArithmeticError, LookupError, TypeError, ValueError)
"""The errors that wrong content of a database can cause."""

_OF_THE_MACHINE = (
    *(sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR),
    *(sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY, sqlite3.SQLITE_PERM, sqlite3.SQLITE_NOMEM),
)
"""The errors of SQLite that say nothing about the content of the file."""


@contextmanager
def open_outcomes(path: Path) -> Generator[Outcomes]:
    """Opens the database of a campaign that somebody else may have written. Raises UsageError if its content is not valid."""
    with closing(Outcomes(path)) as outcomes:
        try:
            yield outcomes
        except UsageError:
            raise
        except DAMAGES as problem:
            raise _build_damage_error(path, problem) from None


def _build_damage_error(path: Path, problem: Exception) -> UsageError:
    what = short(printable(str(problem)), 200)
    return UsageError(f"{path} is damaged, or has content that sunder did not write ({what}): move it away")


class Outcomes:
    """The database of a folder of campaigns, opened for writing."""

    def __init__(self, path: Path, planted: str | None = None) -> None:
        """Opens the file, or creates it if there is none. The failures of the bug `planted` count like real ones.

        Raises UsageError if the file is damaged or not a campaign's database. Raises NotWritten if it is locked or
        the disk is full.
        """
        if path.is_symlink():
            raise UsageError(f"{path} is a symbolic link, which could lead to any of your files: remove it")
        self.path = path
        self.planted = planted
        self._configurations: dict[Settings, int] = {}
        try:
            self.connection = sqlite3.connect(path, isolation_level=None)
            # With a write-ahead log, no row is lost if the process is killed.
            self.connection.execute("PRAGMA journal_mode = WAL")
            self.connection.execute("PRAGMA synchronous = NORMAL")
            schema.prepare(self.connection, path)
            self._verify()
        except UsageError:
            self.close()
            raise
        except DAMAGES as problem:
            with suppress(AttributeError):  # the file could not even be opened
                self.close()
            code = getattr(problem, "sqlite_errorcode", 0) & 0xFF
            if code == sqlite3.SQLITE_NOTADB:
                raise UsageError(
                    f"{path} is not a campaign's database ({problem}): move it away, or choose another name"
                ) from None
            if isinstance(problem, sqlite3.DatabaseError) and code in _OF_THE_MACHINE:
                raise not_written(path, problem) from None
            raise _build_damage_error(path, problem) from None

    def _verify(self) -> None:
        """Reads everything once, so that damage shows now and not at the end of a campaign. Raises one of DAMAGES."""
        schema.verify(self.connection)
        for campaign in self.campaigns():
            for time in filter(None, (campaign.started, campaign.finished)):
                datetime.strptime(time, "%Y-%m-%dT%H:%M:%S%z")
            date.fromisoformat(campaign.started[:10])
        for (verdict,) in self._ask("SELECT DISTINCT verdict FROM result"):
            Valid(verdict)
        for (settings,) in self._ask("SELECT settings FROM configuration"):
            msgspec.json.decode(settings, type=dict[str, Any])
        for name, about in self._ask("SELECT id, about FROM bug"):
            if _bug(about).id != name:
                raise ValueError(f"the bug {name} has two ids")
        if self._ask(
            "SELECT 1 FROM finding LEFT JOIN result r USING (campaign, configuration, seed) WHERE r.campaign IS NULL"
        ).fetchone():
            raise ValueError("a failure belongs to no job")

    def close(self) -> None:
        self.connection.close()

    def _transaction(self) -> sqlite3.Connection:
        """Begins a transaction. `with` commits it, or rolls it back after an exception."""
        self.connection.execute("BEGIN IMMEDIATE")
        return self.connection

    def _ask(self, query: str, *values: object) -> sqlite3.Cursor:
        return self.connection.execute(query, values)

    def begin(self, started: str, revision: str | None, jobs: int) -> Campaign:
        cursor = self.connection.execute(
            "INSERT INTO campaign (started, revision, jobs) VALUES (?, ?, ?)", (started, revision, jobs)
        )
        assert cursor.lastrowid is not None
        return Campaign(cursor.lastrowid, started, None, revision, jobs)

    def finish(self, campaign: Campaign, finished: str) -> None:
        self.connection.execute("UPDATE campaign SET finished = ? WHERE id = ?", (finished, campaign.id))

    def set_untested(self, campaign: Campaign, reasons: Mapping[str, str]) -> None:
        """Stores the systems with jobs that could not run in this campaign, each with the reason."""
        with self._transaction():
            self.connection.execute("DELETE FROM untested WHERE campaign = ?", (campaign.id,))
            self.connection.executemany(
                "INSERT INTO untested VALUES (?, ?, ?)", [(campaign.id, *item) for item in reasons.items()]
            )

    def campaigns(self, most: int | None = None) -> list[Campaign]:
        """Returns the campaigns, oldest first. With `most`, returns at most this many of the latest campaigns."""
        rows = self._ask(f"{_CAMPAIGN} ORDER BY id DESC LIMIT ?", -1 if most is None else most)
        return [_campaign(row) for row in rows][::-1]

    def find_untested_systems(self, campaign: Campaign) -> dict[str, str]:
        """Returns the systems with jobs that could not run in this campaign, each with the reason."""
        found = self._ask(
            "SELECT system, reason FROM untested WHERE campaign = ? ORDER BY system", campaign.id
        )
        return dict(found.fetchall())

    def select(self, where: str, *values: object) -> list[Row]:
        """Returns the outcomes that match an SQL condition. ORDER BY and LIMIT may follow."""
        found: list[Row] = []
        for columns in self._ask(f"SELECT {_COLUMNS} FROM job WHERE {where}", *values):
            row: dict[str, Any] = dict(zip(Row.__struct_fields__, columns, strict=True))
            row["settings"] = {**msgspec.json.decode(row["settings"]), "seed": row["seed"]}
            row["bugs"] = tuple(sorted({*filter(None, (row["bugs"] or "").split("\n"))}))
            # Check the types, because SQLite stores values of any type in any column.
            found.append(msgspec.convert(row, Row))
        return found

    def last(self) -> Campaign | None:
        """Returns the latest campaign."""
        return next(iter(self.campaigns(1)), None)

    def record(self, campaign: Campaign, done: FinishedJob) -> None:
        """Stores the outcome of a job. Replaces an earlier outcome of the same campaign."""
        job, result = done.job, done.result
        with self._transaction():
            number = self._configuration(job)
            for table in ("result", "finding", "gap"):
                self.connection.execute(
                    f"DELETE FROM {table} WHERE campaign = ? AND seed = ? AND configuration IN"
                    " (SELECT id FROM configuration WHERE digest = ?)",
                    (campaign.id, job.settings.seed, job.digest),
                )
            self.connection.execute(
                "INSERT OR REPLACE INTO result VALUES (:campaign, :configuration, :seed, :verdict, :message, :seconds, :events,"
                " :attempts, :trace, :folder, :error, :again, :cause)",
                {
                    **{name: getattr(result, name) for name in ("message", "seconds", "error", "again")},
                    "events": done.events,
                    "trace": done.trace,
                    "folder": result.path,
                    "campaign": campaign.id,
                    "configuration": number,
                    "seed": job.settings.seed,
                    "verdict": str(result.verdict),
                    "attempts": done.attempts,
                    "cause": schema.UNFINISHED if done.is_unfinished else causes.cause(result),
                },
            )
            self.connection.executemany(
                "INSERT OR REPLACE INTO finding VALUES (?, ?, ?, ?, NULL)",
                [(f, campaign.id, number, job.settings.seed) for f in causes.fingerprints(result)],
            )
            self.connection.executemany(
                "INSERT INTO outage VALUES (?, ?, ?, ?, ?) ON CONFLICT DO UPDATE"
                " SET seconds = excluded.seconds, seed = excluded.seed WHERE excluded.seconds > seconds",
                [(campaign.id, number, *outage, job.settings.seed) for outage in done.outages.items()],
            )
            self.connection.executemany(
                "INSERT INTO proof VALUES (?, ?, ?, 1) ON CONFLICT DO UPDATE SET jobs = jobs + 1",
                [(campaign.id, number, name) for name in done.proved],
            )
            self.connection.executemany(
                "INSERT INTO gap VALUES (?, ?, ?, ?)",
                [(campaign.id, number, job.settings.seed, name) for name in done.gaps],
            )
            if done.convergence is not None:
                self.connection.execute(
                    "INSERT INTO convergence VALUES (?, ?, ?, ?, ?) ON CONFLICT DO UPDATE"
                    " SET seconds = excluded.seconds, seed = excluded.seed WHERE excluded.seconds > seconds",
                    (campaign.id, number, *done.convergence, job.settings.seed),
                )
            if job.settings.planted_bug in (None, self.planted):
                self.connection.executemany(
                    "INSERT INTO tally VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE SET count = count + excluded.count",
                    [(campaign.id, job.settings.system, *each) for each in done.tally.items()],
                )
                self.connection.executemany(
                    "INSERT INTO coverage VALUES (?, ?, ?) ON CONFLICT DO UPDATE"
                    " SET reached = reached + excluded.reached",
                    [(campaign.id, *goal) for goal in done.coverage.items()],
                )

    def _configuration(self, job: Job) -> int:
        """Returns the id of the job's configuration. Stores the configuration if it is new."""
        s = anonymous(job.settings)
        if s not in self._configurations:
            kept = {k: v for k, v in configuration.encode_settings(s).items() if k not in NOT_IDENTITY}
            planted_bug = None if s.planted_bug == self.planted else s.planted_bug
            row = (job.digest, job.label, s.system, s.world, planted_bug, msgspec.json.encode(kept).decode())
            [self._configurations[s]] = self.connection.execute(
                "INSERT INTO configuration (digest, label, system, world, planted_bug, settings) VALUES (?, ?, ?, ?, ?, ?)"
                " ON CONFLICT DO UPDATE SET label = excluded.label RETURNING id",
                row,
            ).fetchone()
        return self._configurations[s]

    def list_done_jobs(self, campaign: Campaign) -> Iterator[str]:
        """Yields the keys of the jobs that have an outcome in this campaign.

        Leaves out unfinished jobs, and those that failed because of the machine, so that they run again.
        """
        for digest, seed in self._ask(
            "SELECT digest, seed FROM job WHERE campaign = ? AND cause IS NULL", campaign.id
        ):
            yield f"{digest}-{seed}"

    def list_unfinished(self, campaign: Campaign) -> list[Unfinished]:
        rows = self._ask(
            "SELECT label, seed, message, folder FROM result JOIN configuration ON id = configuration WHERE campaign = ? AND cause = ?",
            *(campaign.id, schema.UNFINISHED),
        )
        return [Unfinished(job, seed, why, run and run_name(run)) for job, seed, why, run in rows]

    def counts(self, campaign: Campaign, *, final: bool = False) -> list[Count]:
        """Returns the results of each configuration, sorted by system and label.

        If `final`, leaves out jobs that failed because of the machine, since `--resume` runs them again.
        """
        rows = self._ask(
            "SELECT system, label, planted_bug, verdict, count(*), sum(seconds), total(again = 'same') FROM job"
            " WHERE campaign = ? AND (cause IS NULL OR NOT ?) GROUP BY 1, 2, 3, 4 ORDER BY 1, 2, 3, 4",
            *(campaign.id, final),
        )
        return [Count(*row)._replace(verdict=Valid(row[3])) for row in rows]

    def outages(self, campaign: Campaign) -> list[LongestOutage]:
        """Returns the longest outage for each system and type of fault. Leaves out jobs with a planted bug."""
        # With max(), SQLite takes the other columns from the row with the maximum.
        rows = self._ask(
            "SELECT system, fault, max(seconds), label, seed FROM outage o JOIN configuration c ON c.id = o.configuration"
            " WHERE campaign = ? AND planted_bug IS NULL GROUP BY 1, 2 ORDER BY 1, 3 DESC, 2",
            campaign.id,
        )
        return [LongestOutage(*row) for row in rows]

    def convergence(self, campaign: Campaign) -> list[LongestConvergence]:
        """Returns the longest convergence time of each system, and a job in which its replicas never agreed, if there is
        one. Leaves out jobs with a planted bug."""
        rows = self._ask(
            "SELECT system, agreed, max(seconds), label, seed FROM convergence t JOIN configuration c ON c.id = t.configuration"
            " WHERE campaign = ? AND planted_bug IS NULL GROUP BY 1, 2 ORDER BY 1, 2",
            campaign.id,
        )
        return [LongestConvergence(*row)._replace(agreed=bool(row[1])) for row in rows]

    def tallies(self, campaign: Campaign) -> dict[str, dict[str, int]]:
        """Returns for each system what its jobs did to the data (harness/results/tally.py)."""
        found: dict[str, dict[str, int]] = {}
        for system, name, number in self._ask(
            "SELECT system, name, count FROM tally WHERE campaign = ?", campaign.id
        ):
            found.setdefault(system, {})[name] = number
        return found

    def get_coverage(self, campaign: Campaign) -> dict[str, int]:
        """Returns the coverage goals of a campaign, and how often jobs without a planted bug reached each."""
        found = self._ask(
            "SELECT name, CAST(reached AS INTEGER) FROM coverage WHERE campaign = ? ORDER BY rowid",
            campaign.id,
        )
        return {str(name): int(reached or 0) for name, reached in found}

    def rows(self, campaign: Campaign, most: int = -1) -> list[Row]:
        """Returns the outcomes of a campaign: failures first, and jobs with a planted bug last. Jobs with the same
        verdict are sorted by label and seed.

        With `most`, returns only the first ones.
        """
        order = " ".join(f"WHEN '{verdict}' THEN {place}" for place, verdict in enumerate(PRECEDENCE))
        where = (
            f"campaign = ? ORDER BY planted_bug IS NOT NULL, CASE verdict {order} END, label, seed LIMIT ?"
        )
        return self.select(where, campaign.id, most)

    # Bugs

    def findings(self, campaign: Campaign) -> list[Finding]:
        """Returns the failures of the campaign. Leaves out planted bugs that were found, and jobs of untested systems."""
        found = self._ask(
            "SELECT fingerprint, configuration, seed, message, folder, bug"
            " FROM finding f JOIN job USING (campaign, configuration, seed)"
            " WHERE f.campaign = ? AND (planted_bug IS NULL OR verdict = 'harness-error')"
            " AND NOT (cause IS NOT NULL AND system IN (SELECT u.system FROM untested u WHERE u.campaign = f.campaign))"
            " ORDER BY 1, 2, 3",
            campaign.id,
        )
        return [Finding(*row) for row in found]

    def find_unknown_jobs(self, campaign: Campaign) -> set[tuple[int, int]]:
        """Returns the configurations and seeds of the jobs without a verdict. Leaves out planted bugs."""
        where = "campaign = ? AND verdict = 'unknown' AND planted_bug IS NULL"
        return set(self._ask(f"SELECT configuration, seed FROM job WHERE {where}", campaign.id))

    def explain_open_jobs(self, campaign: Campaign) -> dict[str, str]:
        """Maps the labels of configurations to the seed and the message of an unknown job that no others make up for.

        Others make up for a job if it has only gaps, and each of them is proved by as many jobs as have missed it.
        An invalid job counts too if no job proves one of its gaps. Otherwise, a known bug would hide them.
        The gaps of a valid job are families that its seed has chosen. Any job of the system may prove these.
        """
        # With min(), SQLite takes the other columns from the row with the minimum.
        rows = self._ask(
            "WITH missed AS (SELECT *, count(*) OVER (PARTITION BY configuration, obligation) AS times"
            "   FROM gap JOIN job USING (campaign, configuration, seed) WHERE campaign = ? AND verdict = 'unknown'),"
            " closed AS (SELECT configuration, seed FROM missed LEFT JOIN proof USING (campaign, configuration, obligation)"
            "   GROUP BY 1, 2 HAVING min(coalesce(jobs, 0) >= times))"
            " SELECT label, message, min(seed), count(*) FROM job WHERE campaign = ? AND verdict = 'unknown'"
            " AND planted_bug IS NULL AND (configuration, seed) NOT IN closed GROUP BY 1",
            *(campaign.id, campaign.id),
        )
        hidden = self._ask(
            "SELECT label, obligation, min(seed) FROM gap JOIN job USING (campaign, configuration, seed)"
            " WHERE campaign = ? AND verdict IN ('valid', 'invalid') AND planted_bug IS NULL AND NOT EXISTS ("
            "   SELECT 1 FROM proof p JOIN configuration c ON c.id = p.configuration"
            "   WHERE p.campaign = gap.campaign AND p.obligation = gap.obligation"
            "   AND (c.id = gap.configuration OR verdict = 'valid' AND c.system = job.system)) GROUP BY 1",
            campaign.id,
        )
        return {
            label: f"seed {seed}: {name} is open, and no job proves it" for label, name, seed in hidden
        } | {
            label: f"seed {seed}{and_more(jobs - 1)}: {message.removeprefix('unknown: ')}"
            for label, message, seed, jobs in rows
        }

    def find_judged_jobs(self, campaign: Campaign) -> set[tuple[int, int]]:
        """Returns the configurations and seeds of the jobs that were judged. Leaves out planted bugs."""
        where = "campaign = ? AND verdict != 'harness-error' AND planted_bug IS NULL"
        return set(self._ask(f"SELECT configuration, seed FROM job WHERE {where}", campaign.id))

    def find_missed_jobs(self, campaign: Campaign) -> list[Finding]:
        """Returns all jobs of the planted bugs that the campaign did not find."""
        found = self._ask(
            "WITH planted AS (SELECT * FROM job WHERE campaign = ? AND planted_bug IS NOT NULL)"
            f" SELECT '{MISSED}' || planted_bug, configuration, seed,"
            " 'Planted bug missed: no job found ' || planted_bug || ', so real bugs may stay hidden too', NULL, NULL"
            " FROM planted WHERE planted_bug NOT IN (SELECT planted_bug FROM planted WHERE verdict IN ('invalid', 'harness-error'))",
            campaign.id,
        )
        return [Finding(*row) for row in found]

    def assign(self, campaign: Campaign, bug: Bug, findings: Iterable[Finding]) -> None:
        """Records that these failures come from this bug. If the bug was marked as fixed, it is now open again."""
        with self._transaction():
            self.connection.execute(
                "INSERT INTO bug VALUES (?, ?, NULL) ON CONFLICT DO UPDATE SET about = excluded.about, fixed = NULL",
                (bug.id, msgspec.json.encode(bug).decode()),
            )
            self.connection.executemany(
                "INSERT OR REPLACE INTO finding VALUES (?, ?, ?, ?, ?)",
                [(f.fingerprint, campaign.id, f.configuration, f.seed, bug.id) for f in findings],
            )

    def merge(self, old: Bug, new: Bug, campaign: Campaign) -> None:
        """Gives the failures that a bug had before this campaign to another bug."""
        self.connection.execute(
            "UPDATE finding SET bug = ? WHERE bug = ? AND campaign < ?", (new.id, old.id, campaign.id)
        )

    def list_runs(self, bug: Bug, campaign: Campaign) -> set[tuple[int, int, int]]:
        """Returns the campaign, the configuration and the seed of each job that has shown a bug, up to this campaign."""
        where = "bug = ? AND campaign <= ?"
        return {
            *self._ask(
                f"SELECT campaign, configuration, seed FROM finding WHERE {where}", bug.id, campaign.id
            )
        }

    def bugs(self, campaign: Campaign) -> dict[str, Bug]:
        """Returns the bugs that are open in this campaign, by id."""
        found = self._ask(
            "SELECT about FROM bug WHERE (fixed IS NULL OR fixed > ?)"
            " AND id IN (SELECT bug FROM finding WHERE campaign <= ?) ORDER BY id",
            *(campaign.id, campaign.id),
        )
        return {bug.id: bug for bug in (_bug(about) for (about,) in found)}

    def bugs_by_campaign(self) -> dict[int, list[str]]:
        """Returns the ids of the bugs that each campaign showed."""
        found: dict[int, list[str]] = {}
        for campaign, bug in self._ask(
            "SELECT DISTINCT campaign, bug FROM finding WHERE bug IS NOT NULL ORDER BY 1, 2"
        ):
            found.setdefault(campaign, []).append(bug)
        return found

    def find_fixed_bugs(self, campaign: Campaign) -> list[Bug]:
        """Returns the bugs that were marked as fixed during this campaign."""
        found = self._ask("SELECT about FROM bug WHERE fixed = ? ORDER BY id", campaign.id)
        return [_bug(about) for (about,) in found]

    def fixed_runs(self) -> list[str]:
        """Returns the run folders of failures whose bugs are all gone."""
        rows = self._ask(
            "SELECT r.folder FROM result r JOIN finding f USING (campaign, configuration, seed) LEFT JOIN bug b ON b.id = f.bug"
            " WHERE r.folder IS NOT NULL GROUP BY r.folder HAVING count(b.fixed) = count(*)"
        )
        return [run_name(folder) for (folder,) in rows]

    def mark_fixed(self, bug: Bug, campaign: Campaign) -> None:
        self.connection.execute("UPDATE bug SET fixed = ? WHERE id = ?", (campaign.id, bug.id))

    def frequency(self, bug: Bug, campaign: Campaign) -> tuple[dict[str, int], int]:
        """Returns how many jobs of each configuration show the bug in this campaign, and how many jobs with the affected
        configurations ran."""
        shown = self._ask(
            "SELECT label, count(DISTINCT configuration || '-' || seed) FROM finding f"
            " JOIN configuration c ON c.id = f.configuration WHERE bug = ? AND campaign = ? GROUP BY label ORDER BY 2 DESC, 1",
            bug.id,
            campaign.id,
        )
        (ran,) = self._ask(
            f"SELECT count(*) FROM job WHERE campaign = ? AND configuration IN ({self._list_affected(bug)})",
            campaign.id,
        ).fetchone()
        return dict(shown), ran

    def _list_affected(self, bug: Bug) -> str:
        """Returns the ids of the configurations that have shown the bug, also with later releases, as a list for SQL."""
        known = self._ask("SELECT id, label FROM configuration")
        labels: dict[int, str] = dict(known.fetchall())
        failed = self._ask("SELECT DISTINCT configuration FROM finding WHERE bug = ?", bug.id)
        affected = {labels.get(number, "") for (number,) in failed}
        return ", ".join(
            f"{number:d}"
            for number, label in labels.items()
            if any(
                without_release(label) == without_release(each) and not is_older_release(label, each)
                for each in affected
            )
        )

    def estimate_chance_of_missing(self, bug: Bug, unfixed: Iterable[int]) -> float:
        """Returns the chance that all jobs since the bug's last campaign would miss it, if it were as frequent as before.

        It is 0 if one of its failed jobs has run again in the simulator, or if it has made no job invalid.
        If a campaign has avoided some faults or settings, only the share of its jobs counts that avoids nothing.
        The campaigns with the ids in `unfixed` do not count, because their code is known to have the bug.
        """
        failed, before, after, repeated = self._ask(
            "WITH failed AS (SELECT DISTINCT campaign, digest, seed FROM finding JOIN job USING (campaign, configuration, seed)"
            "   WHERE bug = ? AND verdict = 'invalid'),"
            " seen AS (SELECT count(*) AS jobs, min(campaign) AS earliest, max(campaign) AS latest FROM failed),"
            f" avoiding AS (SELECT campaign FROM coverage WHERE name LIKE '{AVOIDED}: %')"
            " SELECT jobs, total(campaign BETWEEN earliest AND latest),"
            f"   total((campaign > latest) * iif(campaign IN avoiding, {1 / FREE_EVERY}, 1)),"
            "   total(campaign > latest AND world = 'sim' AND (digest, seed) IN (SELECT digest, seed FROM failed))"
            f" FROM job, seen WHERE configuration IN ({self._list_affected(bug)}) AND verdict IN ('valid', 'invalid')"
            f" AND campaign NOT IN ({', '.join(map(str, unfixed))})",
            bug.id,
        ).fetchone()
        return (1 - failed / (before + 1)) ** after if failed and not repeated else 0.0

    def since(self, bug: Bug) -> Campaign:
        """Returns the first campaign that showed the bug."""
        found = self._ask(f"{_CAMPAIGN} WHERE id = (SELECT min(campaign) FROM finding WHERE bug = ?)", bug.id)
        return _campaign(found.fetchone())

    def example(self, bug: Bug) -> Row:
        """Returns the latest job that showed the bug."""
        (row,) = self.select(
            "(campaign, configuration, seed) = (SELECT campaign, configuration, seed FROM finding"
            " WHERE bug = ? ORDER BY campaign DESC, configuration, seed LIMIT 1)",
            bug.id,
        )
        return row
