"""The databases of campaigns that earlier versions wrote stay in use.

Each archive in `frozen_campaigns/` is named after the commit that wrote it. Never rewrite one.
"""

import json
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from commands import printed

from sunder.harness.campaign.outcomes.database import Outcomes

ARCHIVES = Path(__file__).with_name("frozen_campaigns")
DATABASE = Path("runs/frozen/campaign.sqlite")


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def unpack(name: str) -> None:
    subprocess.run(["tar", "-xf", ARCHIVES / f"{name}.tar.xz"], check=True)
    file = Path("frozen.yaml")  # users bring their own files up to date
    file.write_text(file.read_text().replace("mutants", "planted_bugs"))


def test_a_finished_campaign_keeps_its_results() -> None:
    unpack("52b379f3-planted-bug")
    printed(["campaign", "frozen.yaml", "--resume"])
    assert json.loads(Path("runs/frozen/summary.json").read_text())["number"] == 1
    assert not [*Path("runs/frozen").glob("*/*/settings.json")], "a job ran again"
    assert 'found="true"} 1' in Path("runs/frozen/metrics.prom").read_text()


def test_the_tables_that_an_earlier_version_lacks_are_added() -> None:
    unpack("52b379f3-planted-bug")
    with closing(sqlite3.connect(DATABASE)) as old:
        old.executescript("DROP TABLE tally; DROP TABLE proof; DROP TABLE gap; PRAGMA user_version = 7")
    with closing(Outcomes(DATABASE)) as outcomes:
        [campaign] = outcomes.campaigns()
        assert outcomes.tallies(campaign) == {}
