"""A kill that the user did not ask for explains only the anomalies after it."""

import pytest

from sunder.harness.judging.verdicts import judge
from sunder.history.alarms import DEVIATION, Deviation
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import NEMESIS, Header, Op
from sunder.history.recorder import Recorder


@pytest.mark.parametrize(
    ("steps", "has_killed", "family", "status"),
    [
        ("put stop get", True, "stop", "open"),
        ("put get stop", True, "stop", "broken"),
        ("put stop get", False, "stop", "broken"),
        ("put stop get", True, "kill", "broken"),
    ],
)
def test_a_lost_write_stays_open_only_after_an_unwanted_kill(
    steps: str, has_killed: bool, family: str, status: str
) -> None:
    guarantees = {"linearizability": True}
    journal = MemoryJournal(
        Header(nodes=("n1",), workload="register", guarantees=guarantees, families=(family,))
    )
    recorder = Recorder(journal, lambda: 0)
    operations = {
        "put": (Op(0, "invoke", "put", "x", 1), 1),
        "get": (Op(0, "invoke", "get", "x"), []),
        "stop": (Op(NEMESIS, "invoke", "stop", None, {"nodes": ["n1"]}, meta={"family": "stop"}), {}),
    }
    for step in steps.split():
        op, answer = operations[step]
        recorder.complete(recorder.invoke(op).complete_as("ok", answer))
        if step == "stop":
            recorder.observe(DEVIATION, Deviation("n1", "sunder was impatient", has_killed))
    [found] = [each for each in judge(read_journal(journal.bytes())).obligations if each.name in guarantees]
    assert (found.status, "impatient" in found.text) == (status, status == "open")
