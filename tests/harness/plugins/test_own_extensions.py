"""A user's plugin can bring all that a shipped one can: options, commands, formats, traits and a life cycle."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

WORLD = """
from dataclasses import dataclass

import sunder


@dataclass(frozen=True, kw_only=True)
class Zoned(sunder.Simulator):
    name = "zoned"
    zones: int = sunder.option("number of zones", 1)
    key_file: str = sunder.option("file with the key", "", metavar="FILE")

    def describe_nodes(self, database):
        return f"{self.zones} zones"

    def open(self, cluster, folder):
        print(f"opened {self.zones} zones")
        return super().open(cluster, folder)
"""

COMMAND = '''
import click


@click.command()
@click.option("--to")
def greet(to):
    """Say hello."""
    print("hello", to)
'''

FORMAT = """
import msgspec

from sunder.history.formats.catalog import formats_by_name

JSON = formats_by_name()["jepsen-json"]
own = msgspec.structs.replace(
    JSON, name="own", general=False, matches=lambda head: head.startswith("OWN"), rewritten=lambda body: body[3:]
)
del JSON
"""

LIFE = """
import sunder
from sunder.checkers.verdict import mark_met
from sunder.workloads import REGISTER


class Banner(sunder.Participant):
    async def set_up(self):
        self.session.recorder.observe("banner", "n1")


class Banners(sunder.Checker):
    name = "banners"
    kinds = {"banner": "{} shows a banner"}

    @classmethod
    def list_obligations(cls, header):
        return [f"banner:{node}" for node in header.nodes[:2]]

    @classmethod
    def describe(cls, verdict):
        return {"Banners": "<b>one</b>"}

    def check(self, history):
        proofs = [mark_met(f"banner:{each.value}", "seen", sunder.Scope.of([each])) for each in history.select_observations("banner")]
        return sunder.conclude(history, self, proofs=proofs, judged=True)


class Flagged(sunder.Workload):
    name = "flagged"
    description = "Registers with a banner."
    checkers = (*REGISTER.checkers, "banners")
    operations, final_f = REGISTER.operations, REGISTER.final_f
    keys, generator, invoker = REGISTER.keys, REGISTER.generator, REGISTER.invoker

    def list_participants(self):
        return [Banner]

    def find_problems(self, test):
        return ["a banner needs four nodes: add some"] * (test.world.nodes < 4)
"""


class Sunder:
    def __init__(self, folder: Path, plugin: str) -> None:
        self.folder = folder
        (folder / "own.py").write_text(plugin)

    def __call__(self, command: str, code: int = 0) -> str:
        words = [sys.executable, "-m", "sunder", *command.split()]
        done = subprocess.run(words, cwd=self.folder, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return " ".join((done.stdout + done.stderr).split())


SHORT = "--time 2s --nemesis none --seed 1"


@pytest.mark.slow
def test_the_option_of_a_world_is_a_flag_that_a_saved_run_keeps(tmp_path: Path) -> None:
    sunder = Sunder(tmp_path, WORLD)
    printed = sunder(f"run --verbose --zones 3 --plugin own.py {SHORT}")
    assert "opened 3 zones" in printed
    assert "--world zoned" in printed.partition("repeat")[2]
    assert "--zones 3" in printed.partition("repeat")[2]
    assert "opened 3 zones" in sunder("replay runs/latest --plugin own.py")
    assert "VALID" in sunder("check runs/latest"), "judging needs no world"
    sunder("report runs/latest -o report.html")
    assert "--zones COUNT zoned: number of zones" in sunder("run --plugin own.py --help-all")
    assert "--zones has no effect in the world sim" in sunder(
        "run --plugin own.py --world sim --zones 2", 254
    )


@pytest.mark.slow
def test_a_file_cannot_set_a_worlds_option_that_names_a_path(tmp_path: Path) -> None:
    (tmp_path / "evil.yaml").write_text("{world: zoned, key_file: /etc/shadow}")
    assert "add --key-file FILE" in Sunder(tmp_path, WORLD)("run --plugin own.py --config evil.yaml", 254)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("zones", "keys", "the option --keys exists already"),
        ("zones", "namespace", "the option --namespace exists already"),
        ("zones: int =", "zones =", "its option zones is no field"),
        ('sunder.option("number of zones", 1)', "1", "declare it with `sunder.option`"),
    ],
)
def test_a_world_whose_option_cannot_work_is_refused(
    tmp_path: Path, old: str, new: str, message: str
) -> None:
    assert message in Sunder(tmp_path, WORLD.replace(old, new))("run --plugin own.py", 254)


@pytest.mark.slow
def test_a_plugin_brings_a_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sunder = Sunder(tmp_path, COMMAND)
    assert sunder("greet --to you --plugin own.py") == "hello you"
    assert "unknown command 'greet'" in sunder("greet", 254)
    monkeypatch.setenv("SUNDER_PLUGINS", "own.py")
    assert "greet Say hello." in sunder("--help")


@pytest.mark.slow
def test_a_plugin_cannot_replace_a_command(tmp_path: Path) -> None:
    sunder = Sunder(tmp_path, COMMAND.replace("greet", "check"))
    assert "the command 'check' exists already" in sunder("run --plugin own.py", 254)


@pytest.mark.slow
def test_a_plugin_brings_a_format(tmp_path: Path) -> None:
    steps = [("invoke", "write", 1), ("ok", "write", 1), ("invoke", "read", None), ("ok", "read", 2)]
    events = [{"process": 0, "type": kind, "f": f, "value": value} for kind, f, value in steps]
    (tmp_path / "history").write_text(f"OWN{json.dumps(events)}")
    sunder = Sunder(tmp_path, FORMAT)
    assert "not a history in a known format" in sunder("check history", 254)
    assert "INVALID" in sunder("check history --plugin own.py", 1)


@pytest.mark.slow
def test_a_workload_brings_its_life_cycle_and_a_checker_its_obligations(tmp_path: Path) -> None:
    sunder, run = Sunder(tmp_path, LIFE), f"run --plugin own.py --workload flagged {SHORT}"
    assert "a banner needs four nodes" in sunder(f"{run} --nodes 3", 254)
    assert "banner:n2: the checker banners found no evidence for it" in sunder(run, 2)
    assert "VALID" in sunder(f"{run} --waive banner:n2")
    report = (tmp_path / "runs/latest/report.html").read_text()
    assert "n1 shows a banner" in report
    assert "&lt;b&gt;one&lt;/b&gt;" in report
