"""A project with a build command gets the commit of a worse figure. Every run is real."""

import shutil

import pytest
from tiny_projects import Project

KILLS = {
    "workloads": "register",
    "defaults": {"faults": "[{at: 0.5s, fault: kill, nodes: n1, for: 0.2s}]", "rate": 20},
    "seeds": "6 new",
    "self_test": 0,
}

START = '        self.runtime.log("serving")\n'
SLOW_START = '        await self.runtime.sleep(600 * MS if self.has("slow-start") else 0)\n'


@pytest.fixture
def project(tmp_path):
    """The tiny store after one campaign. The defect `slow-start` makes the outage after a kill longer."""
    project = Project(tmp_path, "tiny", "", KILLS)
    store = project.folder / "store.py"
    store.write_text(store.read_text().replace(START, SLOW_START + START))
    project.commit("Prepare")
    project.campaign(code=0)
    return project


def move_to_new_runner(project):
    """Continues in a fresh clone at another path, and keeps only the log."""
    old, new = project.results, project.folder.with_name("runner")
    project.git("clone", "--quiet", ".", str(new))
    project.folder = new
    project.results.mkdir(parents=True)
    shutil.copy(old / "log.sqlite", project.results)


@pytest.mark.nightly
def test_a_regression_gets_its_commit_outlasts_its_runner_and_can_be_accepted(project):
    project.commit("Before")
    guilty = project.commit("Check the log at the start", "slow-start")
    project.commit("After")
    assert f"since commit {guilty} by Bea" in project.campaign(code=0).said
    assert project.entries[0]["new"]
    project.campaign("--resume", code=0)
    assert not project.entries[0]["new"]
    move_to_new_runner(project)
    project.campaign(code=0)
    (entry,) = project.entries
    assert (entry["kind"], entry["status"], entry["commit"]["id"]) == ("regression", "still open", guilty)
    assert f"{entry['id']} (regression)" in project.sunder("bugs", code=0).said
    project.sunder("bugs", entry["id"], "--mute", code=0)
    assert "no bug is open" in project.sunder("bugs", code=0).said


@pytest.mark.nightly
def test_a_rise_that_the_earlier_commit_has_on_this_machine_too_makes_no_entry(project):
    store = project.folder / "store.py"
    store.write_text(store.read_text().replace('self.has("slow-start")', '"SLOW_DISK" in os.environ'))
    project.commit("Depend on the machine")
    shutil.rmtree(project.results)
    project.campaign(code=0)
    project.commit("Harmless")
    project.variables["SLOW_DISK"] = "1"
    project.campaign(code=0)
    assert project.entries == []
    assert len(project.list_seeds()) >= 5 * 6  # three campaigns, and the same jobs on two commits


@pytest.mark.nightly
def test_commits_cannot_refute_a_rise_that_an_uncommitted_change_has_caused(project):
    project.campaign(code=0)
    project.commit("Harmless")
    (project.folder / "defects").write_text("slow-start")
    project.campaign(code=0)
    (entry,) = project.entries
    assert entry["builds"] and "No earlier commit has confirmed it" in entry["about"]
