"""The tables of a campaign's database."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Annotated, Any

import msgspec

from sunder.harness.campaign.outcomes.upgrades import EARLIER_VERSIONS, link_pages, upgrade
from sunder.harness.common.errors import UsageError
from sunder.history.limits import describe_other_version

VERSION = 10

SCHEMA = f"""
BEGIN IMMEDIATE;
CREATE TABLE campaign (
    id INTEGER PRIMARY KEY,
    started TEXT NOT NULL,
    finished TEXT,
    revision TEXT,
    jobs INTEGER NOT NULL
);
CREATE TABLE configuration (
    id INTEGER PRIMARY KEY,
    digest TEXT NOT NULL,
    label TEXT NOT NULL,
    world TEXT NOT NULL,
    planted_bug TEXT,
    settings TEXT NOT NULL,
    system TEXT NOT NULL,
    UNIQUE (digest, settings)
);
CREATE TABLE result (
    campaign INTEGER NOT NULL REFERENCES campaign(id),
    configuration INTEGER NOT NULL REFERENCES configuration(id),
    seed INTEGER NOT NULL,
    verdict TEXT NOT NULL,
    message TEXT NOT NULL,
    seconds REAL NOT NULL,
    events INTEGER NOT NULL,
    attempts INTEGER NOT NULL,
    trace TEXT,
    folder TEXT,
    error TEXT NOT NULL,
    again TEXT,
    cause TEXT,
    PRIMARY KEY (campaign, configuration, seed)
) WITHOUT ROWID;

-- The failures of each job. `bug` is empty until the campaign's failures have been grouped.
CREATE TABLE finding (
    fingerprint TEXT NOT NULL,
    campaign INTEGER NOT NULL,
    configuration INTEGER NOT NULL,
    seed INTEGER NOT NULL,
    bug TEXT REFERENCES bug(id),
    PRIMARY KEY (fingerprint, campaign, configuration, seed)
) WITHOUT ROWID;
CREATE INDEX finding_of_job ON finding (campaign, configuration, seed);
CREATE INDEX finding_of_bug ON finding (bug, campaign);

-- `fixed` is the campaign in which the bug was gone.
CREATE TABLE bug (
    id TEXT PRIMARY KEY,
    about TEXT NOT NULL,
    fixed INTEGER REFERENCES campaign(id)
) WITHOUT ROWID;

-- The systems with jobs that could not run, for example because a driver was missing.
CREATE TABLE untested (
    campaign INTEGER NOT NULL REFERENCES campaign(id),
    system TEXT NOT NULL,
    reason TEXT NOT NULL,
    PRIMARY KEY (campaign, system)
) WITHOUT ROWID;

-- The longest outage after each type of fault.
CREATE TABLE outage (
    campaign INTEGER NOT NULL REFERENCES campaign(id),
    configuration INTEGER NOT NULL REFERENCES configuration(id),
    fault TEXT NOT NULL,
    seconds REAL NOT NULL,
    seed INTEGER NOT NULL,
    PRIMARY KEY (campaign, configuration, fault)
) WITHOUT ROWID;

-- The longest convergence time.
CREATE TABLE convergence (
    campaign INTEGER NOT NULL REFERENCES campaign(id),
    configuration INTEGER NOT NULL REFERENCES configuration(id),
    agreed INTEGER NOT NULL,
    seconds REAL NOT NULL,
    seed INTEGER NOT NULL,
    PRIMARY KEY (campaign, configuration, agreed)
) WITHOUT ROWID;

-- The coverage goals, which a campaign should reach at least once.
CREATE TABLE coverage (
    campaign INTEGER NOT NULL REFERENCES campaign(id),
    name TEXT NOT NULL,
    reached INTEGER NOT NULL,
    PRIMARY KEY (campaign, name)
);

-- What all jobs of a system did to its data, such as the number of lost writes.
CREATE TABLE tally (
    campaign INTEGER NOT NULL REFERENCES campaign(id),
    system TEXT NOT NULL,
    name TEXT NOT NULL,
    count INTEGER NOT NULL,
    PRIMARY KEY (campaign, system, name)
) WITHOUT ROWID;

-- How many valid jobs have met each obligation.
CREATE TABLE proof (
    campaign INTEGER NOT NULL REFERENCES campaign(id),
    configuration INTEGER NOT NULL REFERENCES configuration(id),
    obligation TEXT NOT NULL,
    jobs INTEGER NOT NULL,
    PRIMARY KEY (campaign, configuration, obligation)
) WITHOUT ROWID;

-- The open obligations of an unknown job, if other seeds can prove all of them.
CREATE TABLE gap (
    campaign INTEGER NOT NULL REFERENCES campaign(id),
    configuration INTEGER NOT NULL REFERENCES configuration(id),
    seed INTEGER NOT NULL,
    obligation TEXT NOT NULL,
    PRIMARY KEY (campaign, configuration, seed, obligation)
) WITHOUT ROWID;
PRAGMA user_version = {VERSION};
COMMIT;
"""

UNFINISHED = "unfinished"
"""The `cause` of a job that was stopped before it had shown a failure."""

JOB = (
    "CREATE TEMP VIEW job AS SELECT * FROM result r JOIN configuration c ON c.id = r.configuration"
    f" WHERE cause IS NOT '{UNFINISHED}'"
)
"""The jobs that count. Every connection gets this view, and other programs cannot see it."""


def prepare(connection: sqlite3.Connection, path: Path) -> None:
    """Creates the tables of a new database, and upgrades those of an earlier version.

    Raises UsageError if another release of sunder created the database, or if it has views or triggers, because a
    malicious view could make a query run forever.
    """
    if connection.execute("PRAGMA user_version").fetchone() == (0,):
        connection.executescript(SCHEMA)
    (version,) = connection.execute("PRAGMA user_version").fetchone()
    if version not in (*EARLIER_VERSIONS, VERSION):
        raise UsageError(f"{path}: {describe_other_version(version, VERSION)}, or move the file away")
    if connection.execute("SELECT 1 FROM sqlite_master WHERE type IN ('view', 'trigger')").fetchone():
        raise UsageError(
            f"{path} is not a campaign's database, because it has views or triggers: move it away"
        )
    if version != VERSION:
        upgrade(connection, version, VERSION)
        link_pages(path.parent)
    connection.execute(JOB)


_TYPES: dict[str, Any] = {
    "INTEGER": int,
    "REAL": Annotated[float, msgspec.Meta(ge=-1e12, le=1e12)],
    "TEXT": str,
}


def verify(connection: sqlite3.Connection) -> None:
    """Raises ValueError or an error of SQLite or msgspec unless the tables, their references and all types are right.

    SQLite itself stores values of any type in any column.
    """
    if (found := connection.execute("PRAGMA integrity_check(1)").fetchone()[0]) != "ok":
        raise ValueError(found)
    with closing(sqlite3.connect(":memory:")) as empty:
        empty.executescript(SCHEMA)
        for (table,) in empty.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
            if (described := _describe_table(empty, table)) != _describe_table(connection, table):
                raise ValueError(f"the table {table} has other columns")
            columns, _ = described
            types = [
                _TYPES[kind] if needed or key else _TYPES[kind] | None
                for _, _, kind, needed, _, key in columns
            ]
            row: Any = tuple[*types]
            rows = connection.execute(f"SELECT * FROM {table}")
            while some := rows.fetchmany(10_000):
                msgspec.convert(some, list[row])
    if broken := connection.execute("PRAGMA foreign_key_check").fetchone():
        raise ValueError(f"the table {broken[0]} refers to a missing {broken[2]}")


def _describe_table(connection: sqlite3.Connection, table: str) -> list[list[Any]]:
    """Returns the columns of a table, and its references to other tables."""
    return [
        connection.execute(f"PRAGMA {what}({table})").fetchall()
        for what in ("table_info", "foreign_key_list")
    ]
