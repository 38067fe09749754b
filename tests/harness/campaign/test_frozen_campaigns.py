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

from sunder.harness.campaign import config, notes, small_runs
from sunder.harness.campaign.outcomes import pages
from sunder.harness.campaign.outcomes.database import Outcomes
from sunder.harness.reproduce.conditions import Conditions

ARCHIVES = Path(__file__).with_name("frozen_campaigns")
DATABASE = Path("runs/frozen/campaign.sqlite")


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def unpack(name: str) -> None:
    subprocess.run(["tar", "-xf", ARCHIVES / f"{name}.tar.xz"], check=True)
    file = Path("frozen.yaml")  # users bring their own files up to date
    file.write_text(file.read_text().replace("mutants", "planted_bugs").replace("[point]", "[failpoint]"))


def test_a_finished_campaign_keeps_its_results(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sunder.harness.campaign.campaign.revision", lambda: "52b379f3257e")
    unpack("52b379f3-planted-bug")
    printed(["campaign", "frozen.yaml", "--resume"])
    assert json.loads(Path("runs/frozen/summary.json").read_text())["number"] == 1
    assert not [*Path("runs/frozen").glob("*/*/settings.json")], "a job ran again"
    assert 'found="true"} 1' in Path("runs/frozen/metrics.prom").read_text()


def test_a_campaign_keeps_its_jobs_its_failpoints_and_the_decisions_about_its_bugs() -> None:
    unpack("52b379f3-failpoints")
    muted = {"muted": True, "conditions": {"faults": ["hold-at-point", "kill-at-point"]}}
    Path("frozen.bugs.json").write_text(json.dumps({"lost_writes/clobbered+kill-at-point": muted}))
    [(name, note)] = notes.read(Path("frozen.bugs.json")).items()
    faults = ("hold-at-failpoint", "kill-at-failpoint")
    assert (name, note.conditions) == ("lost_writes/clobbered+kill-at-failpoint", Conditions(faults=faults))

    plan = config.read(Path("frozen.yaml")).plant("lww-wall-clock")
    with closing(Outcomes(plan.folder / DATABASE.name)) as outcomes:
        [campaign] = outcomes.campaigns()
        assert [*outcomes.list_done_jobs(campaign)] == [*plan.jobs(0)]
        assert {bug.conditions.faults for bug in outcomes.bugs(campaign).values() if bug.conditions} == {
            faults
        }
        reached = outcomes.get_coverage(campaign)
        assert (reached["fault: failpoint"], reached["failpoint: before write log-#"]) == (5, 2)
    [run] = plan.folder.glob("set/*")
    assert small_runs.read_conditions(run) == Conditions(faults=faults, nodes=3)


def test_the_page_of_an_earlier_campaign_stays_reachable() -> None:
    unpack("52b379f3-planted-bug")
    DATABASE.with_name("night-1.html").write_text("the first page")
    Outcomes(DATABASE).close()
    assert DATABASE.with_name(pages.file_of(1)).read_text() == "the first page"


def test_the_tables_that_an_earlier_version_lacks_are_added() -> None:
    unpack("52b379f3-planted-bug")
    with closing(sqlite3.connect(DATABASE)) as old:
        old.executescript("DROP TABLE tally; DROP TABLE proof; DROP TABLE gap; PRAGMA user_version = 7")
    with closing(Outcomes(DATABASE)) as outcomes:
        [campaign] = outcomes.campaigns()
        assert outcomes.tallies(campaign) == {}
