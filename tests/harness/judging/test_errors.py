"""An error of sunder puts only later events in doubt."""

import pytest

from sunder.harness.judging.verdicts import HarnessError, judge
from sunder.history.op import Header
from sunder.history.text import parse

LOAD = ['nemesis info phase "safety"']
WRITE = ["0 invoke put 1 key=x", "0 ok put 1 key=x"]
STALE = ["0 invoke get key=x", "0 ok get [] key=x"]
UNREAD = [
    'nemesis info phase "heal"',
    "reader invoke get key=x final=true",
    "reader fail get key=x final=true",
]
FATAL = ['nemesis info harness-error true error="KeyError" timely=true']
OLD = ['nemesis info harness-error true error="KeyError"']
BROKEN = ["1 invoke get key=y", "1 info get key=y harness_error=true"]


def find_verdict(lines: list[str], failure: HarnessError | None = None) -> str:
    header = Header(workload="register", guarantees={"linearizability": True, "availability": True})
    return judge(parse("\n".join(lines), header), error=failure).verdict


@pytest.mark.parametrize(
    ("lines", "verdict"),
    [
        (STALE + FATAL, "invalid"),
        (STALE + BROKEN, "invalid"),
        (FATAL + STALE, "harness-error"),
        (BROKEN + STALE + FATAL, "harness-error"),
        ([STALE[0], *FATAL, STALE[1]], "harness-error"),
        ([BROKEN[0], *STALE, BROKEN[1]], "harness-error"),
        (STALE + OLD, "harness-error"),
        (UNREAD + FATAL, "invalid"),
        (UNREAD + BROKEN, "harness-error"),
    ],
)
def test_an_anomaly_stands_if_its_witness_was_complete_before_the_first_error(
    lines: list[str], verdict: str
) -> None:
    assert find_verdict(LOAD + WRITE + lines) == verdict


def test_a_broken_machine_explains_an_earlier_outage_but_no_wrong_answer() -> None:
    lost = HarnessError("NodeProblem: n1 is gone")
    assert find_verdict(LOAD + WRITE + UNREAD, lost) == "harness-error"
    assert find_verdict(LOAD + WRITE + STALE, lost) == "invalid"


def test_a_mistake_in_the_set_up_accuses_nobody() -> None:
    assert find_verdict(WRITE + STALE, HarnessError("UsageError: a control failed")) == "harness-error"
