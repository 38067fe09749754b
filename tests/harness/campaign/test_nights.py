"""Laws for any series of nights, commits, decisions, kills, resumes, fresh runners and prunes, also after an upgrade.

Every command and every run is real.
"""

import json
import re
import shutil
import signal
from itertools import combinations, count
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest
from failures import make_failure
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    precondition,
    rule,
    run_state_machine_as_test,
)
from kept_folders import list_dead_links, restore_old_nights
from tiny_projects import POWER_LOSSES, Project, finish

from sunder.checkers.verdict import Valid
from sunder.harness.judging.failure import list_failures
from sunder.harness.reproduce.attempts import decode_attempt
from sunder.harness.results.run_folder import read_run

NAMES = "stale-cache", "no-sync", "garbles-after-restart"
DEFECTS = st.sampled_from([{*each} for size in (1, 0, 2) for each in combinations(NAMES, size)])
KILLS = st.none() | st.integers(1, 8)
"""The run of a command at which it is killed. That may be a job, or an attempt to shrink or repeat one."""

RUNNERS = st.sampled_from([None, "runs", "runs/tiny/log.sqlite"])
"""What a fresh runner gets of the last one. None stays on the same machine."""

BUILD = """echo "DEFECTS = '$(cat defects)'.split()  # $(pwd)" > built.py"""
"""Gives other bytes on each runner."""

CAMPAIGN = POWER_LOSSES | {"shrink": "1s", "again": 0}


def name_symptom(name: str) -> str:
    """Returns the symptom for the id of an entry, or for a fingerprint."""
    *parts, system = re.split("[+@]", name)[0].split("/")
    return make_failure(system, *parts).symptom if len(parts) == 2 else f"{'/'.join(parts)}/{system}"


def list_symptoms(entry: dict[str, Any]) -> set[str]:
    return set(map(name_symptom, (entry["id"], *entry["also"])))


class Nights(RuleBasedStateMachine):
    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder, self.project = folder, Project(folder, "tiny", "", CAMPAIGN)
        self.project.configure(build=BUILD)
        with (self.project.folder / ".gitignore").open("a") as file:
            file.write("night.yaml\n")  # its seeds change each night
        self.numbers, self.can_resume = count(1), False
        self.shown = dict[Path, set[str]]()
        """The symptoms of each saved run, without those that the user has closed since."""
        self.red_build: set[str] | None = None
        """The defects with which the last campaign was red, until the user decides something."""
        self.defects = set[str]()
        self.has_committed = False
        """Whether the source has changed since the last campaign."""

    @initialize(defects=DEFECTS.filter(bool), shrinks=st.booleans(), is_upgraded=st.booleans())
    def begin(self, defects: set[str], *, shrinks: bool, is_upgraded: bool) -> None:
        if is_upgraded:
            restore_old_nights(self.project.folder)
            self.shown = self.read_runs()
        self.commit(defects)
        self.night(shrinks=shrinks, kill=None, runner=None)

    @rule(defects=DEFECTS)
    def commit(self, defects: set[str]) -> None:
        self.project.commit(f"Change {next(self.numbers)}", " ".join(sorted(defects)))
        self.defects, self.can_resume = defects, self.can_resume and defects == self.defects
        self.has_committed = True

    @rule(shrinks=st.booleans(), kill=KILLS, runner=RUNNERS)
    def night(self, *, shrinks: bool, kill: int | None, runner: str | None) -> None:
        first = 10 * next(self.numbers)
        if runner:
            self.move(runner)
            if kill and self.has_committed:  # this is another build, and its run may not be repeated in time
                self.red_build = None
        (self.project.folder / "night.yaml").write_text(
            json.dumps(CAMPAIGN | {"name": "tiny", "systems": "tiny", "seeds": f"{first}..{first + 1}"})
        )
        self.run_campaign(*(() if shrinks else ("--no-shrink",)), kill=kill)

    def move(self, kept: str) -> None:
        project, old = self.project, self.project.folder
        project.git("add", "--all")
        project.git("commit", "--quiet", "--allow-empty", "--message", "Keep the decisions")
        project.sunder("prune", "--yes", code=0)
        project.move_to_runner(self.folder / f"runner-{next(self.numbers)}")
        (project.folder / kept).parent.mkdir(parents=True, exist_ok=True)
        shutil.move(old / kept, project.folder / kept)

    @rule(disk=st.sampled_from(["1KB", "600KB", "1GB"]))
    def prune(self, disk: str) -> None:
        before = self.project.sunder("bugs", "runs/tiny", code=0).said
        self.project.sunder("prune", "--keep", "0", "--disk", disk, "--yes", code=0)
        assert self.project.sunder("bugs", "runs/tiny", code=0).said == before
        for run in re.findall(r"sunder replay (\S+)", before):
            assert read_run(self.project.folder / run).result
        assert list_dead_links(self.project.results) == []

    @precondition(lambda self: self.can_resume)
    @rule(kill=KILLS)
    def resume(self, kill: int | None) -> None:
        self.run_campaign("--resume", kill=kill)

    @precondition(lambda self: self.project.entries)
    @rule(place=st.integers(0, 2), decision=st.sampled_from(["--mute", "--close", "--clear"]))
    def decide(self, place: int, decision: str) -> None:
        entry = (entries := self.project.entries)[place % len(entries)]
        if entry["id"] not in self.project.sunder("bugs", "runs/tiny", code=0).said.split():
            return  # it is closed already
        self.project.sunder("bugs", "runs/tiny", entry["id"], decision, code=0)
        self.red_build = None
        if decision == "--close":
            self.shown = {run: symptoms - list_symptoms(entry) for run, symptoms in self.shown.items()}

    def run_campaign(self, *words: str, kill: int | None) -> None:
        project = self.project
        running = project.start("campaign", "night.yaml", "--plugin", "sunder.yaml", "--workers", "1", *words)
        with project.killing(running, kill):
            code = finish(running).code
        self.can_resume, self.has_committed = True, False
        if is_killed := code == -signal.SIGKILL:
            code = project.summary["exit_code"]
            assert (project.summary["state"], code != 0) == ("running", True)
        else:  # after a kill, the next command finds the last runs
            self.shown = self.read_runs() | self.shown
        gone = {symptom for each in project.summary["fixed"] for symptom in each["symptoms"]}
        self.shown = {run: symptoms - gone for run, symptoms in self.shown.items()}
        self.check_outputs(code, is_killed=is_killed)
        listed = set[str]().union(*map(list_symptoms, project.entries))
        assert {run: missing for run, each in self.shown.items() if (missing := each - listed)} == {}
        assert code == 1 or self.red_build != self.defects, "the same build was red before"
        self.red_build = self.defects if code == 1 else None

    def read_runs(self) -> dict[Path, set[str]]:
        """Returns the symptoms of all saved runs, and of all attempts."""
        found = dict[Path, set[str]]()
        for file in self.project.results.rglob("results.json"):
            if (result := read_run(file).result) and result.verdict is Valid.INVALID:
                found[file.relative_to(self.project.folder)] = {
                    each.symptom for each in list_failures("tiny", result.checks)
                }
        for file in self.project.results.rglob("attempts.jsonl"):
            for number, line in enumerate(map(json.loads, file.read_text().splitlines())):
                failures = decode_attempt(line["attempt"]).failures
                found[file.relative_to(self.project.folder) / str(number)] = {
                    each.symptom for each in failures
                }
        return found

    def check_outputs(self, code: int, *, is_killed: bool) -> None:
        results, summary = self.project.results, self.project.summary
        assert (summary["exit_code"], summary["verdict"]) == (code, ["valid", "invalid", "unknown"][code])
        assert (results / "index.html").read_text().count(f"tone-{summary['verdict']}")
        assert list_dead_links(results) == []
        suite = ElementTree.parse(results / "junit.xml").getroot()[0].attrib
        assert (suite["failures"] != "0", suite["failures"] == suite["errors"] == "0") == (
            code == 1,
            code == 0,
        )
        assert ("found no bug" in (results / "summary.md").read_text().splitlines()[0]) is (code == 0)
        in_metrics = re.findall(
            r"(?m)^sunder_campaign_exit_code\S* (\d+)", (results / "metrics.prom").read_text()
        )
        assert in_metrics == ([] if is_killed and code != 1 else [str(code)])


@pytest.mark.parametrize(
    ("series", "steps"),
    [pytest.param(2, 4, marks=pytest.mark.slow), pytest.param(25, 12, marks=pytest.mark.nightly)],
)
def test_no_failure_disappears_and_all_outputs_agree(tmp_path: Path, series: int, steps: int) -> None:
    folders = (tmp_path / str(each) for each in count())
    few = settings(max_examples=series, stateful_step_count=steps, deadline=None, phases=[Phase.generate])
    run_state_machine_as_test(lambda: Nights(next(folders)), settings=few)
