"""Tests what becomes of an error while a campaign takes the stack of a small run."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from sunder.harness.campaign.small_runs import _explain  # pyright: ignore[reportPrivateUsage]  a campaign would take seconds
from sunder.harness.judging.resource_limits import TimeIsUp
from sunder.harness.reproduce import inputs


def test_a_bug_is_noted_and_only_ctrl_c_ends_the_job(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(inputs, "read", Mock(side_effect=[TimeIsUp, ZeroDivisionError, KeyboardInterrupt]))
    assert _explain(Path(), {}, 60) == ("", []) and not capsys.readouterr().err
    assert _explain(Path(), {}, 60) == ("", []) and "ZeroDivisionError" in capsys.readouterr().err
    with pytest.raises(KeyboardInterrupt):
        _explain(Path(), {}, 60)
