"""Tests `sunder new` and `--plugin`."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from commands import ROOT, printed, python, refused, run_tests
from containers import node_image

from sunder.harness.cli.commands.new import KINDS
from sunder.harness.cli.main import call
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.config.settings import Settings
from sunder.harness.results import run_folder
from sunder.harness.results.next_steps import loading
from sunder.workloads import WORKLOADS

QUICK = ["--nemesis", "partition", "--nemesis-interval", "1s", "--time", "4s", "--seed", "1"]


def sunder(*words: str, into: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Runs a command in its own process, because loaded plugins cannot be unloaded."""
    return python("-m", "sunder", *words, at=into, **variables)


def written(kind: str, into: Path) -> Path:
    if kind == "system":
        return Path(shutil.copy(Path(__file__).with_name("own_system.py.txt"), into / "own_system.py"))
    assert call(["new", kind, f"own-{kind}", "--output", str(into)]) == 0
    return into / f"own_{kind}.py"


BREAKAGES = {
    "workload": [('meta={"context": replaces}', 'meta={"context": []}')],
    "checker": [
        ("value not in asked or", "value in asked and"),
        ("Scope.of(reads,", "Scope.of(history.client,"),
    ],
}


@pytest.mark.nightly
@pytest.mark.parametrize("kind", KINDS)
def test_the_generated_test_passes_and_can_fail(kind: str, tmp_path: Path) -> None:
    file = written(kind, tmp_path)
    done = run_tests("-W", "error", ".", at=tmp_path)
    assert done.returncode == 0, done.stdout
    whole = file.read_text()
    for right, wrong in BREAKAGES[kind]:
        assert whole.count(right) == 1, right
        file.write_text(whole.replace(right, wrong))
        assert run_tests(".", at=tmp_path).returncode == 1, (
            f"the generated tests pass although {right!r} was replaced with {wrong!r}"
        )


@pytest.mark.slow
def test_a_plugin_workload_can_run_and_be_repeated(workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    written("workload", workdir)
    words = ["--plugin", "own_workload.py", "--workload", "own-workload", *QUICK]
    outcome = json.loads(printed(["run", *words, "--json"]).out)
    assert outcome["command"].startswith("sunder run --plugin own_workload.py --workload own-workload ")
    assert set(OWN) <= outcome["results"].keys()
    assert printed(["replay", "runs/latest"]).out.startswith("REPRODUCED  byte for byte")
    # The folder of a run names the plugin, but no command loads it from there.
    monkeypatch.setenv(plugins.VARIABLE, "")
    del WORKLOADS["own-workload"], sys.modules["own_workload"]
    assert "does not contain: add --plugin own_workload.py" in refused(["replay", "runs/latest"])
    assert "the workload own-workload is unknown" in printed(["check", "runs/latest"], 2).err


OWN = ("lost_writes", "siblings", "convergence", "availability", "logs")


@pytest.mark.slow
def test_a_plugin_checker_judges_runs_and_saved_histories(workdir: Path) -> None:
    written("checker", workdir)
    own = ("--plugin", "own_checker.py")
    told = printed(["run", *own, "--workload", "register", "--checkers", "own-checker", *QUICK]).out
    assert "(own-checker, availability, logs, crashes, faults), but the user has waived lost_writes" in told
    told = printed(["check", *own, "--checkers", "own-checker", "--json", "runs/latest"]).out
    assert json.loads(told)["results"]["own-checker"]["judged"] is True


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["workload", "class"], "'class' is a keyword of Python: choose another name, such as my-class"),
        (["workload", "cart"], "the workload 'cart' already exists: choose another name, such as my-cart"),
        (["checker", "json"], "'json' is the name of an existing Python module"),
        (["checker", "Racks"], "'Racks' cannot be the name of a checker"),
        (["checker", "../racks"], "'../racks' cannot be the name of a checker"),
        (["wrkload", "x"], "unknown kind 'wrkload': did you mean 'workload'?"),
    ],
)
def test_an_invalid_plugin_name_is_refused_with_a_remedy(words: list[str], told: str, tmp_path: Path) -> None:
    assert told in refused(["new", *words, "--output", str(tmp_path)])
    assert list(tmp_path.iterdir()) == []


def test_commands_for_a_saved_run_load_none_of_its_plugins(tmp_path: Path) -> None:
    settings = Settings(system="votes", world="docker", workload="register", seed=1)
    saved = run_folder.SavedRun(tmp_path, settings, None, {"plugins": {"votes.py": "1f"}})
    command = run_folder.repeating(saved)
    assert command.startswith("sunder run --system votes --workload register ")
    assert "--world docker" in command


def test_a_saved_run_cannot_put_a_command_or_an_image_into_a_suggestion() -> None:
    assert (
        loading(["image:evil", "sh -c reboot", "votes.py"])
        == " --plugin FILE --plugin FILE --plugin votes.py"
    )


@pytest.mark.docker
def test_a_smoke_test_names_the_workloads_and_the_next_command(workdir: Path) -> None:
    node_image()
    written("system", workdir)
    said = printed(["try", "own_system.py", "--nodes", "1"]).out
    assert "register: read, write " in said
    assert "sunder run --client own_system.py --nodes 1" in said
    assert "This client supports 1 workload: register." in said


def test_a_system_does_not_hide_the_driver_of_the_same_name(tmp_path: Path) -> None:
    file = written("system", tmp_path).rename(tmp_path / "poplib.py")
    assert "poplib.py has the same name as the module poplib" in refused(["try", str(file)])


def test_existing_files_are_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / "test_votes.py").write_text("mine")
    told = refused(["new", "workload", "votes", "--output", str(tmp_path)])
    assert "test_votes.py exists: choose another name" in told
    assert [path.name for path in tmp_path.iterdir()] == ["test_votes.py"]
    assert (tmp_path / "test_votes.py").read_text() == "mine"


@pytest.mark.parametrize(
    ("kind", "right", "wrong", "told"),
    [
        ("workload", '"lost_writes", ', '"lost_write", ', "did you mean 'lost_writes'?"),
        ("workload", 'final_f = "get"', 'final_f = "got"', "unknown final_f 'got': did you mean 'get'?"),
        ("workload", "(sunder.Workload):", "(sunder.Workload)", "(own_workload.py, line 12)"),
        ("workload", 'name = "own-workload"', 'name = "cart"', "'cart' exists already"),
        ("workload", 'description = "', 'descripton = "', "it has no description"),
        ("checker", "(sunder.Checker)", "", "no client and no extension"),
        ("checker", "def check(", "def judge(", "checker OwnChecker: it has no check: give it one"),
        ("system", "def write(", "def wrote(", "it has no workloads: add methods such as"),
        ("system", "class Client(sunder.Client)", "class Client", "no class derived from sunder.Client"),
    ],
)
def test_a_mistake_in_a_plugin_is_reported_in_one_sentence(
    kind: str, right: str, wrong: str, told: str, workdir: Path
) -> None:
    file = written(kind, workdir)
    text = file.read_text()
    assert text.count(right) == 1, right
    file.write_text(text.replace(right, wrong))
    known = [set(registry) for _, registry in plugins.KINDS.values()]
    with pytest.raises(UsageError) as problem:
        plugins.load(str(file))
    assert told in str(problem.value).replace(f"{workdir}/", "")
    assert [set(registry) for _, registry in plugins.KINDS.values()] == known, (
        "a refused plugin left something behind"
    )


def test_a_missing_plugin_is_reported_in_one_sentence() -> None:
    told = refused(["run", "--plugin", "nowhere.py"])
    assert "there is no plugin nowhere.py: give a Python file, or the name of a module" in told
    told = refused(["run", "--plugin", "nowhere_at_all"])
    assert "cannot load the plugin nowhere_at_all: ModuleNotFoundError: No module named" in told


@pytest.mark.slow
def test_an_installed_package_need_not_be_named(tmp_path: Path) -> None:
    written("workload", tmp_path)
    installed = tmp_path / "own-1.0.dist-info"
    installed.mkdir()
    (installed / "METADATA").write_text("Metadata-Version: 2.1\nName: own\nVersion: 1.0\n")
    (installed / "entry_points.txt").write_text("[sunder.plugins]\nown = own_workload\n")
    path = os.pathsep.join([str(ROOT), str(tmp_path)])
    done = sunder("run", "--list", into=tmp_path, PYTHONPATH=path)
    assert "own-workload" in done.stdout, done.stderr


@pytest.mark.nightly
def test_reading_a_run_never_loads_a_plugin_that_its_folder_names(tmp_path: Path) -> None:
    written("workload", tmp_path)
    sunder("run", "--plugin", "own_workload.py", "--workload", "own-workload", *QUICK, into=tmp_path)
    (tmp_path / "own_workload.py").write_text("raise SystemExit('run!')")
    done = sunder("check", "runs/latest", into=tmp_path)
    assert "run!" not in done.stderr
    assert "the workload own-workload is unknown" in done.stderr
