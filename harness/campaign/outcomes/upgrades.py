"""Brings the database of a campaign from an earlier version to the current one."""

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

UPGRADES = {7: _ADD_TALLIES, 8: _ADD_OBLIGATIONS, 9: _RENAME_NIGHT}
"""For each earlier version, the script that leads to the next one."""
