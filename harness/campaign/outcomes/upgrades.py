"""Brings the database of a campaign from an earlier version to the current one."""

import os
import sqlite3
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.campaign.jobs import Job
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.history.old_words import translate_names, translate_settings

_ADD_TALLIES = """
CREATE TABLE tally (
    night INTEGER NOT NULL REFERENCES night(id),
    system TEXT NOT NULL,
    name TEXT NOT NULL,
    count INTEGER NOT NULL,
    PRIMARY KEY (night, system, name)
) WITHOUT ROWID;
"""

_ADD_OBLIGATIONS = """
CREATE TABLE proof (
    night INTEGER NOT NULL REFERENCES night(id),
    configuration INTEGER NOT NULL REFERENCES configuration(id),
    obligation TEXT NOT NULL,
    jobs INTEGER NOT NULL,
    PRIMARY KEY (night, configuration, obligation)
) WITHOUT ROWID;
CREATE TABLE gap (
    night INTEGER NOT NULL REFERENCES night(id),
    configuration INTEGER NOT NULL REFERENCES configuration(id),
    seed INTEGER NOT NULL,
    obligation TEXT NOT NULL,
    PRIMARY KEY (night, configuration, seed, obligation)
) WITHOUT ROWID;
"""

_TABLES_WITH_NIGHT = (
    "result",
    "finding",
    "untested",
    "outage",
    "convergence",
    "situation",
    "tally",
    "proof",
    "gap",
)

_RENAME_NIGHT = "ALTER TABLE night RENAME TO campaign;" + "".join(
    f"ALTER TABLE {table} RENAME COLUMN night TO campaign;" for table in _TABLES_WITH_NIGHT
)

_RENAME_MUTANT = "ALTER TABLE configuration RENAME COLUMN mutant TO planted_bug;"

_RENAME_POINT = """
UPDATE bug SET id = translate_names(id), about = translate_names(about);
UPDATE finding SET bug = translate_names(bug) WHERE bug IS NOT NULL;
UPDATE outage SET fault = translate_names(fault);
UPDATE proof SET obligation = translate_names(obligation);
UPDATE gap SET obligation = translate_names(obligation);
UPDATE situation SET name = 'fail' || name WHERE name LIKE 'point: %';
UPDATE situation SET name = 'fault: failpoint' WHERE name = 'fault: point';
"""

_RENAME_SITUATION = "ALTER TABLE situation RENAME TO coverage;"

_SCRIPTS = {
    7: _ADD_TALLIES,
    8: _ADD_OBLIGATIONS,
    9: _RENAME_NIGHT + _RENAME_MUTANT + _RENAME_POINT + _RENAME_SITUATION,
}
"""For each earlier version, the script that leads to the next one."""

EARLIER_VERSIONS = tuple(_SCRIPTS)


def upgrade(connection: sqlite3.Connection, version: int, current: int) -> None:
    """Upgrades a database from one of the EARLIER_VERSIONS, in one transaction."""
    connection.create_function("translate_names", 1, translate_names)
    with connection:
        connection.executescript(
            "BEGIN IMMEDIATE;" + "".join(_SCRIPTS[each] for each in range(version, current))
        )
        _translate_configurations(connection)
        connection.execute(f"PRAGMA user_version = {current}")


def link_pages(folder: Path) -> None:
    """Gives the pages of earlier campaigns the names by which newer pages link to them."""
    for page in folder.glob("night-*.html"):
        with suppress(OSError):  # a broken link in a chart must not stop a campaign
            os.link(page, page.with_name(page.name.replace("night", "campaign")), follow_symlinks=False)


def _translate_configurations(connection: sqlite3.Connection) -> None:
    """Translates the settings of each configuration. Its digest and its label follow from them, and so change too."""
    for number, text in connection.execute("SELECT id, settings FROM configuration").fetchall():
        saved = msgspec.json.decode(text, type=dict[str, Any])
        if (settings := translate_settings(saved)) == saved:
            continue
        # If these settings are no longer possible, no new job has them either.
        with suppress(UsageError):
            job = Job(configuration.settings_of(configuration.read(settings, "the campaign's database")))
            connection.execute(
                "UPDATE configuration SET digest = ?, label = ?, settings = ? WHERE id = ?",
                (job.digest, job.label, msgspec.json.encode(settings).decode(), number),
            )
