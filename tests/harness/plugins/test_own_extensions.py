"""A user's plugin can bring all that a shipped one can: options, commands, formats, traits and a life cycle."""

import json
from pathlib import Path

import pytest
from commands import printed, python, refused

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


pytestmark = pytest.mark.usefixtures("workdir")
PLUGIN = Path("own_plugin.py")


def sunder(words: str, code: int = 0) -> str:
    """Runs a command with the plugin, and returns its output in one line."""
    return " ".join(" ".join(printed([*words.split(), "--plugin", str(PLUGIN)], code)).split())


SHORT = "--time 1s --nemesis none --seed 1"


@pytest.mark.slow
def test_the_option_of_a_world_is_a_flag_that_a_saved_run_keeps(workdir: Path) -> None:
    PLUGIN.write_text(WORLD)
    Path("evil.yaml").write_text("{world: zoned, key_file: /etc/shadow}")
    # Other tests must not see the flags of this world, so it is loaded only in other processes.
    for words, told in {
        f"run --zones 3 {SHORT}": "opened 3 zones",
        "replay runs/latest": "opened 3 zones",
        "run --config evil.yaml": "add --key-file FILE",
    }.items():
        done = python("-m", "sunder", *words.split(), "--plugin", PLUGIN, at=workdir)
        assert told in done.stdout + done.stderr
    printed(["check", "runs/latest"])  # judging needs no world


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (WORLD.replace("zones", "keys"), "the option --keys exists already"),
        (WORLD.replace("zones: int =", "zones ="), "its option zones is no field"),
        (WORLD.replace('sunder.option("number of zones", 1)', "1"), "declare it with `sunder.option`"),
        (COMMAND.replace("greet", "check"), "the command 'check' exists already"),
    ],
    ids=["taken option", "no field", "no option", "taken command"],
)
def test_an_extension_that_cannot_work_is_refused(text: str, message: str) -> None:
    PLUGIN.write_text(text)
    assert message in sunder("run", 254)


def test_a_plugin_brings_a_command() -> None:
    PLUGIN.write_text(COMMAND)
    assert sunder("greet --to you") == "hello you"


def test_a_plugin_brings_a_format() -> None:
    steps = [("invoke", "write", 1), ("ok", "write", 1), ("invoke", "read", None), ("ok", "read", 2)]
    events = [{"process": 0, "type": kind, "f": f, "value": value} for kind, f, value in steps]
    Path("history").write_text(f"OWN{json.dumps(events)}")
    PLUGIN.write_text(FORMAT)
    assert "not a history in a known format" in refused(["check", "history"])
    assert "INVALID" in sunder("check history", 1)


@pytest.mark.slow
def test_a_workload_brings_its_life_cycle_and_a_checker_its_obligations() -> None:
    PLUGIN.write_text(LIFE)
    run = f"run --workload flagged {SHORT}"
    assert "a banner needs four nodes" in sunder(f"{run} --nodes 3", 254)
    assert "banner:n2: the checker banners found no evidence for it" in sunder(run, 2)
    assert "VALID" in sunder(f"{run} --waive banner:n2")
    report = Path("runs/latest/report.html").read_text()
    assert "n1 shows a banner" in report
    assert "&lt;b&gt;one&lt;/b&gt;" in report
