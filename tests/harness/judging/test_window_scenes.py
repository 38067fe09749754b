"""Small histories in windows, judged in this process."""

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from sunder.harness.judging.health_sample import HealthSample
from sunder.harness.judging.verdicts import prepare_header
from sunder.harness.judging.windows import WindowJudge, judge_windows
from sunder.history.journal import Journal
from sunder.history.op import AUDITED, AUDITOR, Header
from sunder.history.stream import JournalStream
from sunder.history.text import parse

RETIRED = [f"probe invoke {AUDITED}", f"probe ok {AUDITED} 0"]


def read(answer: str, process: object = f"{AUDITOR}0") -> list[str]:
    return [f"{process} invoke get key=k-w0", f"{process} ok get {answer} key=k-w0"]


def save(folder: Path, lines: list[str], **guarantees: Any) -> Path:
    header = Header(system="small", workload="register", guarantees=guarantees, windows=True)
    first = ['nemesis info phase "safety"', "0 invoke put 1 key=k-w0", "0 ok put 1 key=k-w0"]
    with closing(Journal(folder / "history.jsonl.gz", header)) as journal:
        journal.extend(parse("\n".join(first + lines)).events)
    return journal.path


def overlap(first: str, second: str) -> list[str]:
    return [line for both in zip(read(first), read(second, f"{AUDITOR}1"), strict=True) for line in both]


@pytest.mark.parametrize(
    ("reads", "unsettled"),
    [
        (read("[1]"), []),
        (read("[]"), ["k-w0"]),
        (read("[]") + read("[1]"), []),
        (read("[1]", 0), ["k-w0"]),
        (overlap("[1]", "[1]"), []),
        (overlap("[]", "[1]"), ["k-w0"]),
    ],
)
def test_a_key_needs_a_final_read_unless_its_last_audit_is_clear(
    tmp_path: Path, reads: list[str], unsettled: list[str]
) -> None:
    with closing(JournalStream(save(tmp_path, reads + RETIRED, lost_writes="register"))) as stream:
        judge = WindowJudge(stream, prepare_header(stream.header))
        while judge.advance():
            pass
        assert judge.list_unsettled() == unsettled


@pytest.mark.parametrize(("at", "verdict"), [(0, "harness-error"), (1, "harness-error"), (2, "invalid")])
def test_an_error_excuses_only_a_stale_read_that_ends_later(tmp_path: Path, at: int, verdict: str) -> None:
    lines = read("[]", 0)
    lines[at:at] = ["1 invoke get key=k-w1", "1 info get key=k-w1 harness_error=true"]
    assert judge_windows(save(tmp_path, lines + RETIRED, linearizability=True)).decision.verdict == verdict


@pytest.mark.parametrize(("between", "weights"), [("nemesis info kill", [2, 1]), ("probe info look", [3, 0])])
def test_an_operation_of_the_sample_stands_for_none_beyond_a_fault(between: str, weights: list[int]) -> None:
    history = parse("\n".join([*read("[]", 0) * 2, between, *read("[]", 0)]))
    sample = HealthSample(history.header)
    sample.add_operations(history.client[:2])
    sample.add_harness_event(history.event(4))
    sample.add_operations(history.client[2:])
    assert [sample.excerpt().weigh(op) for op in history.client[::2]] == weights
