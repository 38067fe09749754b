"""Whatever records a concern adds an obligation to the run."""

from typing import Any

import msgspec
import pytest

from sunder.harness.core.logs.file_errors import find_unrelated_assertion
from sunder.harness.core.spec.running_world import Output
from sunder.harness.judging.verdicts import judge
from sunder.history.alarms import Match
from sunder.history.concerns import CONCERN, Concern, build_damage_concern
from sunder.history.history import History
from sunder.history.op import NEMESIS, PROBE, SHORT_VALUES, Header, Op

OUTSIDE = Concern("storage", "n1", "n1 writes to /tmp/wal")


def pair(process: Any, f: str, asked: Any, answer: Any, **meta: Any) -> list[Op]:
    invoked = Op(process, "invoke", f, "k" if process == 0 else None, asked)
    return [invoked, invoked.complete_as("ok", answer, **meta)]


def record(concern: Concern) -> list[Op]:
    return pair(PROBE, CONCERN, None, msgspec.to_builtins(concern))


def decide(events: list[Op], *waived: str) -> tuple[str, dict[str, str]]:
    """Returns the verdict of a correct register with these events, and the status of its other obligations."""
    correct = [*pair(0, "put", 1, 1), *pair(0, "get", None, [1])]
    found = judge(History(Header(guarantees={"linearizability": True}), [*events, *correct]), waived=waived)
    return found.verdict, {each.name: each.status for each in found.obligations if each.checker == "concerns"}


def test_a_run_without_concerns_has_no_further_obligation() -> None:
    assert decide([]) == ("valid", {})


def test_a_concern_is_open_until_the_user_waives_it() -> None:
    assert decide(record(OUTSIDE) * 2) == ("unknown", {"storage:n1": "open"})
    assert decide(record(OUTSIDE), "storage") == ("valid", {"storage:n1": "waived"})


def test_a_damaged_value_breaks_only_its_own_obligation() -> None:
    both = [*record(OUTSIDE), *record(build_damage_concern("it came back cut"))]
    assert decide(both) == ("invalid", {"storage:n1": "open", "intact:values": "broken"})
    assert decide(both, "intact:values")[0] == "unknown"


def test_the_footnotes_of_older_histories_count_as_concerns() -> None:
    assert decide(pair(PROBE, SHORT_VALUES, None, "cut", damaged=True))[1] == {"intact:values": "broken"}
    evidence = {"verified": False, "after": {"unconfirmed": OUTSIDE.text}}
    loss = pair(NEMESIS, "power-loss", {"fault": "power-loss", "nodes": ["n1"]}, evidence)
    assert decide(loss)[1] == {"storage:n1": "open"}


@pytest.mark.parametrize(
    ("text", "is_own", "expected", "is_concern"),
    [
        ("panicked at db.rs:8:5: assertion `left == right` failed", False, (), True),
        ("panicked at db.rs:8:5: assertion failed: synced.is_ok()", True, (), False),
        ("panicked at db.rs:8:5: assertion failed: Input/output error", False, (), False),
        ("panicked at db.rs:8:5: assertion failed: journal is open", False, ("Journal",), False),
        ("panicked at db.rs:8:5: PoisonError", False, (), False),
    ],
)
def test_after_a_file_error_only_an_unexplained_assertion_of_another_thread_is_a_concern(
    text: str, is_own: bool, expected: tuple[str, ...], is_concern: bool
) -> None:
    output = Output("", writes_after_errors=[(100, not is_own), (500, is_own)])
    found = find_unrelated_assertion("n1", [Match(1, "thread", text, 500, (500, 500))], output, expected)
    assert (found and found.obligation) == ("giving-up:n1" if is_concern else None)
