"""A known signal must arrive at the node and at the client for which it is meant."""

from pathlib import Path

import pytest
from case_folders import Case, copy_case

from sunder.harness.common import exits
from sunder.history.controls import SECONDS, list_controls
from sunder.history.history import History
from sunder.history.journal import read_journal

RUN = "run --seed 1 --recovery-time 5s --concurrency 4 --nemesis none --time 3s"

MESSAGES = """
import asyncio, collections, os, simdb, sunder

HABIT, stored = os.environ["HABIT"], collections.defaultdict(list)

class Client(sunder.Client):
    is_on_this_machine = False
    async def open(self, node):
        self.lists = collections.defaultdict(list) if HABIT == "private" else stored
    async def enqueue(self, key, message):
        await asyncio.sleep(0.001)
        is_late = HABIT == "late" and message > 10**6
        asyncio.get_running_loop().call_later(1.5 * is_late, self.lists[""].append, message)
        await asyncio.sleep(0.001)
    async def dequeue(self, key):
        await asyncio.sleep(0.001)
        return self.lists[""].pop(0) if self.lists[""] else None
    async def send(self, partition, record):
        await asyncio.sleep(0.001)
        self.lists[partition].append(record)
        return len(self.lists[partition]) - 1
    async def poll(self, offsets):
        await asyncio.sleep(0.001)
        return [[name, *each] for name, at in offsets.items() for each in [*enumerate(self.lists[name])][at:]]

class Messages(simdb.Tiny):
    client, guarantees = Client, {}
"""
SIMULATED = f"{RUN} --world sim --nodes 3 --plugin messages.py --system messages --workload"


def read_history(case: Case) -> History:
    return read_journal(next(case.folder.glob("runs/latest/history.*")))


@pytest.fixture
def messages(tmp_path: Path) -> Case:
    (tmp_path / "messages.py").write_text(MESSAGES)
    return copy_case(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "habit", "passed"),
    [("queue", "", ["clients"]), ("log", "", ["clients"]), ("queue", "late", [])],
)
def test_the_message_of_a_control_is_no_phantom_and_its_time_is_recorded(
    messages: Case, workload: str, habit: str, passed: list[str]
) -> None:
    result = messages.judge(f"{SIMULATED} {workload}", HABIT=habit)
    assert result["verdict"] == "valid", result["message"]
    history = read_history(messages)
    assert [*list_controls(history)] == passed
    assert history.select_observations(SECONDS)[0].value["clients"] > (0 if passed else 0.5)


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["queue", "log"])
def test_clients_that_keep_their_messages_apart_fail_the_control(messages: Case, workload: str) -> None:
    ended = messages.sunder(f"{SIMULATED} {workload}", HABIT="private")
    assert ended.returncode == exits.USAGE, ended.stdout
    assert "another client did not see it" in " ".join(ended.stderr.split())


@pytest.fixture
def pair(tmp_path: Path) -> Case:
    """Two nodes, of which the second forwards to the first."""
    case = copy_case(tmp_path, "program-uses-only-first-node")
    with (tmp_path / "compose.yaml").open("a") as file:
        file.write("    environment: {PRIMARY: db1}\n")
    return case


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(
    ("world", "habit", "mistake"),
    [
        ("lockstep", "prefers-first", "connects to db2, but sends no read there"),
        ("docker", "reads-first", "sends its writes to db2, but not its reads"),
    ],
)
def test_a_client_that_reads_from_another_node_fails_the_control(
    pair: Case, world: str, habit: str, mistake: str
) -> None:
    ended = pair.sunder(f"{RUN} --compose compose.yaml --world {world} --client './program {habit}'")
    assert ended.returncode == exits.USAGE, ended.stdout
    assert f"{mistake}, so it tests db1" in " ".join(ended.stderr.split())


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(
    ("world", "habit", "reached"), [("lockstep", "direct", ["db1", "db2"]), ("docker", "redirected", ["db1"])]
)
def test_a_driver_may_choose_its_node_and_the_verdict_says_so(
    pair: Case, world: str, habit: str, reached: list[str]
) -> None:
    ended = pair.sunder(
        f"{RUN} --compose compose.yaml --world {world} --client './program {habit}' --verbose"
    )
    assert ended.returncode == exits.VALID, ended.stdout + ended.stderr
    assert list_controls(read_history(pair))["connections"] == reached
    assert ("whether reads reach db2" in " ".join(ended.stdout.split())) == ("db2" not in reached)
