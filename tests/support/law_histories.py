"""The histories over which the laws in tests/laws/ are tested: all that tried to fool sunder, and runs with planted bugs."""

import lzma
from pathlib import Path

from other_process import Run, run_each

from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.history.history import History
from sunder.history.journal import read_journal

FOOLING = sorted((Path(__file__).parents[1] / "fooling/histories").iterdir())

PLANTED = (
    "lww-wall-clock",
    "ack-before-fsync",
    "hint-pop-first",
    "merkle-keys-only",
    "repair-winner-only",
    "delete-no-max",
    "ttl-drops",
    "truncate-own-entry",
    "truncate-newest",
    "truncate-early",
)


def read_fooling(file: Path) -> History:
    return read_journal(lzma.decompress(file.read_bytes()))


class Record(Run, frozen=True, kw_only=True):
    """Makes one run, and answers with its journal."""

    answer = bytes

    def run(self) -> bytes:
        return run_settings(self.settings).recorded.journal


def run_planted(name: str, **settings: object) -> History:
    bug = PLANTED_BUGS[name]
    asked = {"planted_bug": name, "preset": bug.preset, "seed": bug.seed, **settings}
    [journal] = run_each([resolve(asked)], Record)
    return read_journal(journal)
