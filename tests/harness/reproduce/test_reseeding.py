"""Runs are repeated with other seeds: from the beginning, or from a chosen moment on."""

from pathlib import Path
from typing import Any

import pytest
from commands import printed

from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import flags, resolve
from sunder.harness.core import execution
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.replaying import branch


def test_a_run_continues_from_exactly_the_chosen_moment() -> None:
    settings = branch(resolve({"time": "3m", "reseed": "100.4996s:2,2m5s:4"}), 123.456789012, 3)
    written = flags(settings)
    assert "reseed=100.4996s:2,123.456789012s:3" in written


@pytest.mark.parametrize("wrong", ["12s", "soon:1", "2s:1,1s:2", "1s:1,1s:2", "0s:1", "1s:1;2s:2", "3s:1"])
def test_a_run_cannot_continue_from_an_impossible_moment(wrong: str) -> None:
    with pytest.raises(UsageError, match=r"write |choose an earlier time"):
        resolve({"time": "3s", "reseed": wrong})


@pytest.mark.slow
def test_each_attempt_in_the_simulator_has_other_message_delays(
    calm: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, outcomes = execution.run, list[Result]()

    def noted(*arguments: Any, **more: Any) -> Result:
        outcomes.append(run(*arguments, **more))
        return outcomes[-1]

    monkeypatch.setattr(execution, "run", noted)
    assert printed(["replay", str(calm), "--times", "3"]).out.startswith("REPRODUCED  3 of 3")
    assert len({outcome.recorded.trace for outcome in outcomes}) == 3
    assert len({tuple(op.order for op in outcome.schedule.ops) for outcome in outcomes}) == 1
