"""Commands that get nowhere say so, and say what to do."""

from typing import Any

import pytest

import sunder
from sunder.harness.cli.main import call
from sunder.harness.common import exits
from sunder.harness.reproduce import shrinking
from sunder.harness.reproduce.shrinking import Shrunk


@pytest.mark.usefixtures("workdir")
def test_a_run_that_kept_its_size_is_not_called_shrunk(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    faults = "- {at: 1s, fault: partition, between: [[n1], [n2, n3, n4, n5]]}"
    result = sunder.run(time="2s", seed=1, faults=faults, convergence_max="1ms", runs="runs")

    def give_up(source: Any, *_: Any) -> Any:
        return source.settings, Shrunk(schedule=source.schedule, attempts=3, result=result)

    monkeypatch.setattr(shrinking, "shrink", give_up)
    assert call(["shrink", str(result.folder)]) == exits.UNKNOWN
    assert "NOT SHRUNK" in capsys.readouterr().out
