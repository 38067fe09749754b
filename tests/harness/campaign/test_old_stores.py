"""Another commit of the built-in store runs under today's harness. If it does not fit, it is never guilty."""

import json
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
from commands import environment, python

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.commits import Tracer
from sunder.harness.campaign.old_stores import MISFIT, explain_error, explain_misfit, review_attempt
from sunder.harness.campaign.records import Outcome
from sunder.harness.campaign.repository import Repository, copy_repository
from sunder.harness.common import own_code
from sunder.harness.common.build_command import BuildFailed, git
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import Failure
from sunder.harness.planted_bugs.apply import patch_sources
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.reproduce.attempt_ids import NewSeed
from sunder.harness.reproduce.attempts import Attempt
from sunder.harness.reproduce.executor import STOPPED, NoAnswer

LOST, CRASH = Failure("dynamo", "lost_writes", "vanished"), Failure("dynamo", "node", "crash")


def commit(root: Path, subject: str, files: dict[str, str]) -> str:
    for name, text in files.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(text)
    for words in ("init", "add .", f"-c user.name=Bea -c user.email=bea@example.org commit -m {subject}"):
        git(root, *words.split())
    return git(root, "rev-parse", "--short", "HEAD")


def test_only_the_store_comes_from_another_commit(tmp_path: Path) -> None:
    first = commit(tmp_path, "Begin", {"harness/__init__.py": "print('old harness')"})
    second = commit(tmp_path, "Store", {"store/__init__.py": "print('old store')"})
    with copy_repository(Repository(root=tmp_path)) as checkout:
        with checkout.at(second, (), lambda: False) as build:
            done = python("-c", "import sunder.harness, sunder.store", at=tmp_path, **build.variables)
        assert done.stdout == "old store\n"
        with pytest.raises(BuildFailed, match="has no folder store/"), checkout.at(first, (), lambda: False):
            pass


def test_an_error_or_a_failure_that_todays_store_lacks_is_no_verdict() -> None:
    other = Attempt(NewSeed(1), "failed differently", "n1 crashed", (CRASH,))
    misfit = Attempt(NewSeed(1), "error", f"{MISFIT}: n1 crashed")
    assert review_attempt(other, known={LOST.symptom}) == misfit
    assert explain_error(Attempt(NewSeed(1), "error", "n1 crashed")) == misfit
    assert review_attempt(other, known={CRASH.symptom}) == other == explain_error(other)
    same = Attempt(NewSeed(1), "failed", "gone", (LOST, CRASH))
    assert review_attempt(same, known=()) == same


def test_the_figures_of_such_a_job_do_not_count() -> None:
    def explain(verdict: Valid, *failures: Failure) -> str:
        shown = tuple((each, "") for each in failures)
        job = Outcome(configuration="", settings=Settings(), verdict=verdict, message="why", failures=shown)
        return explain_misfit(job, known={LOST.symptom})

    assert explain(Valid.HARNESS_ERROR) == explain(Valid.INVALID, LOST, CRASH) == f"{MISFIT}: why"
    assert explain_misfit(NoAnswer("crashed", "why"), known=()) == f"{MISFIT}: why"
    assert explain(Valid.VALID) == explain(Valid.INVALID, LOST) == explain_misfit(STOPPED, known=()) == ""


def test_the_search_finds_a_good_commit_between_the_bad_and_the_untestable_ones() -> None:
    for bad in range(1, 12):
        for good in range(4):
            shows = [True] * bad + [False] * good + [None] * 9
            checkout = Mock(paths=(), git=Mock(return_value=" ".join(map(str, range(len(shows))))))
            tracer = Tracer(Mock(), {}, checkout, "0")
            tracer._shows = lambda times, commit, shows=shows: shows[int(commit)]
            found = tracer._find_good_commit(2)
            assert shows[int(found)] is False if good else found is None


# A checkout of sunder, whose history has a guilty commit


CAMPAIGN = "presets: [set]\nseeds: 2\nself_test: 0\ndefaults: {time: 4s}\n"

MISFITS = {
    "name": ("store/invariants.py", "class ClockShortened", "class ClockCut"),
    "runtime": ("store/node.py", "check_invariant(", "assert_invariant("),
}
"""How an old store differs: it lacks a name that the harness imports, or calls a method that today's runtime lacks."""


def run_campaign(folder: Path, misfit: str, fits_from: str) -> tuple[str, dict]:
    """Returns the commit that has planted a bug, and the first entry. The store fits from the commit `fits_from` on."""
    root, bug = folder / "sunder", PLANTED_BUGS["lww-wall-clock"]
    own_code.copy_folder(own_code.TOP / "store", root / "store")
    file, today, before = MISFITS[misfit]
    text, planted = (root / file).read_text(), patch_sources(bug, root)
    assert today in text and file not in planted
    commit(root, "Misfit", {file: text.replace(today, before)})
    commits = {"Good": {"store/good.py": ""}, "Guilty": planted, "Harmless": {"store/harmless.py": ""}}
    commits[fits_from][file] = text
    _, guilty, _ = (commit(root, subject, files) for subject, files in commits.items())
    parts = own_code.list_parts()
    own_code.copy_folder(own_code.PACKAGE, root / "src/sunder", without=parts)
    for part in parts:
        (root / "src/sunder" / part).symlink_to(f"../../{part}")
        if part != "store":
            own_code.copy_folder(own_code.TOP / part, root / part)
    commit(root, "Harness", {".gitignore": "__pycache__"})
    (folder / "night.yaml").write_text(CAMPAIGN)
    command = [sys.executable, "-P", "-m", "sunder", "campaign", "night.yaml", "--workers", "1"]
    variables = environment(PYTHONPATH=str(root / "src"), XDG_STATE_HOME=str(folder / "state"))
    done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stderr
    return guilty, json.loads((folder / "runs/night/summary.json").read_text())["bugs"][0]


@pytest.mark.nightly
@pytest.mark.parametrize("fits_from", ["Good", "Harmless"])
def test_a_campaign_names_a_guilty_commit_that_is_older_than_the_harness(
    tmp_path: Path, fits_from: str
) -> None:
    guilty, entry = run_campaign(tmp_path, "name", fits_from)
    assert entry["commit"]["id"] == guilty


@pytest.mark.nightly
@pytest.mark.parametrize("misfit", MISFITS)
def test_a_commit_without_which_the_store_does_not_fit_is_not_guilty(tmp_path: Path, misfit: str) -> None:
    _, entry = run_campaign(tmp_path, misfit, fits_from="Guilty")
    assert not entry["commit"] and MISFIT in " ".join(entry["builds"])
