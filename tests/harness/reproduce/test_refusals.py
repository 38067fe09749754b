"""A fix may refuse the operations of a shrunk run, but only because of its faults."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

import sunder
from sunder.harness.databases.txdb import TxdbClient
from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
)
from sunder.harness.reproduce.attempts import Attempt, Maker, Original
from sunder.harness.reproduce.inputs import Replay, of_schedule
from sunder.harness.reproduce.refusals import find_refusal
from sunder.harness.reproduce.regression import replay_in_test
from sunder.harness.reproduce.replaying import Runner
from sunder.history.op import ENDED_EARLY, NEMESIS, Op

Spoil = Callable[[Callable[[Any], Any]], None]


def append(value: int, *, seconds: float) -> dict[str, object]:
    return {
        "time": int(seconds * 1e9),
        "thread": 0,
        "f": "txn",
        "key": None,
        "value": [["append", "k0", value]],
    }


OTHER_KEY = append(2, seconds=4) | {"thread": 1, "value": [["append", "k1", 2]]}

WRITE_WITHOUT_MAJORITY = {
    "format": "sunder-schedule",
    "version": 1,
    "name": "append",
    "world": "sim",
    "system": "txdb",
    "workload": "append",
    "seed": 1,
    "nodes": ["n1", "n2", "n3"],
    "concurrency": 1,
    "config": {"system": "txdb", "workload": "append", "nemesis": ["kill"], "nodes": 3},
    "faults": [{"time": 2_000_000_000, "fault": {"fault": "kill", "nodes": ["n2", "n3"]}}],
    "ops": [append(1, seconds=4)],
}


def run_regression_test(**changes: object) -> sunder.Result:
    return replay_in_test(
        WRITE_WITHOUT_MAJORITY | changes,
        failed=5,
        times=5,
        unproved=(),
        broken=["transactions"],
        variations=0,
    )


def test_a_regression_test_passes_if_its_only_write_is_refused_during_the_fault() -> None:
    result = run_regression_test()
    assert result.verdict == "unknown" and not result.failures


def test_a_conflict_before_the_fault_is_no_refusal() -> None:
    rivals = [append(2, seconds=1.5), append(3, seconds=1.5) | {"thread": 1}]
    result = run_regression_test(concurrency=2, ops=[*rivals, append(1, seconds=4)])
    assert any("another transaction" in (event.error or "") for event in result.history.events)


def make_attempt(**changes: object) -> tuple[Attempt, sunder.Result]:
    source = of_schedule(WRITE_WITHOUT_MAJORITY | changes, "sim")
    return Maker(Original((), (), (), ["transactions"]), Runner(Replay(source, source.settings))).make(
        ORIGINAL
    )


def test_no_control_stands_in_for_a_fault_without_effect() -> None:
    kill = {"fault": "kill", "nodes": ["n2", "n3"]}
    attempt, _ = make_attempt(faults=[{"time": seconds * 10**9, "fault": kill} for seconds in (2, 3)])
    assert attempt.outcome == "unknown"


def test_no_control_stands_in_for_a_run_that_has_ended_early() -> None:
    _, result = make_attempt()
    events = result.history.events
    end = Op(NEMESIS, "info", ENDED_EARLY, error="n1 is gone", index=len(events), time=events[-1].time)
    assert find_refusal(result)
    assert not find_refusal(replace(result, history=result.history.with_events([*events, end])))


@pytest.fixture
def spoil(monkeypatch: pytest.MonkeyPatch) -> Spoil:
    """Lets a function replace the answers to transactions."""
    perform = TxdbClient.perform

    def install(change: Callable[[Any], Any]) -> None:
        async def changed(client: TxdbClient, f: str, key: Any, value: Any) -> Any:
            answer = await perform(client, f, key, value)
            return change(answer) if f == "txn" else answer

        monkeypatch.setattr(TxdbClient, "perform", changed)

    return install


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "earlier", "reason"),
    [
        (["append", "k0", 1], [], "the txn via n1 fails even without the faults"),
        (["append", "k0", 1], [append(2, seconds=1.5)], "the txn via n1 fails even without the faults"),
        (["append", "k0", 1], [OTHER_KEY], "the txn via n1 fails even without the faults"),
        (["r", "k0", None], [], ""),
    ],
)
@pytest.mark.parametrize("error", ["no leader", "a conflict, although there is no rival"])
def test_it_proves_nothing_if_more_fails(
    spoil: Spoil, step: list[Any], earlier: list[Any], reason: str, error: str
) -> None:
    def fail(answer: Any) -> Any:
        if answer == [step]:
            raise sunder.Indefinite(error)
        return answer

    spoil(fail)
    attempt, _ = make_attempt(concurrency=2, ops=[*earlier, append(1, seconds=4)])
    assert attempt.outcome == "unknown" and reason in attempt.message


@pytest.mark.slow
def test_it_proves_nothing_if_the_write_is_refused_after_the_fault() -> None:
    kill = {"time": 2_000_000_000, "fault": {"fault": "kill", "nodes": ["n1", "n2", "n3"]}}
    restart = {"time": 3_950_000_000, "fault": {"fault": "restart", "nodes": ["n1", "n2", "n3"]}}
    with pytest.raises(AssertionError, match="this test proves nothing"):
        run_regression_test(faults=[kill, restart])


def test_it_fails_if_the_control_loses_the_write(spoil: Spoil) -> None:
    spoil(lambda answer: [["r", "k0", None]] if answer == [["r", "k0", [1]]] else answer)
    assert "lost commit" in run_regression_test().message
