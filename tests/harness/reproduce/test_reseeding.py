"""Runs are repeated with other seeds: from the beginning, or from a rare moment on."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from commands import printed

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.worker import Request, work
from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import flags, resolve
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.reseeding import RareMoments, branch
from sunder.harness.results import run_folder
from sunder.history.history import History
from sunder.history.text import parse

SETTINGS = resolve({"workload": "register", "nemesis": "kill", "time": "3s", "nemesis_interval": "1s"})


def test_a_moment_is_rare_if_no_earlier_run_has_shown_its_error() -> None:
    history, later = (
        parse(f"0 invoke get\n0 info get error=no-answer-within-{limit}ms") for limit in (100, 250)
    )
    ran: list[Settings] = []

    def tries(rare: RareMoments, history: History, trace: str | None = "hash", **changed: Any) -> bool:
        before = len(ran)
        valid: Any = SimpleNamespace(
            verdict=Valid.VALID, history=history, recorded=SimpleNamespace(trace=trace)
        )
        settings = msgspec.structs.replace(SETTINGS, **changed)
        assert rare.failing_branch(settings, valid, 1, lambda s: ran.append(s) or valid) is None
        return len(ran) > before

    rare = RareMoments()
    assert tries(rare, history) and ran[0].reseed == ((0.001, 1),)
    assert not tries(rare, later)
    assert not tries(RareMoments(), history, trace=None, world="docker")
    assert not tries(RareMoments(), history, time_seconds=0.001)


def test_a_run_continues_from_exactly_the_chosen_moment() -> None:
    settings = branch(resolve({"time": "3m", "reseed": "100.4996s:2,2m5s:4"}), 123.456789012, 3)
    written = flags(settings)
    assert written[written.index("--reseed") + 1] == "100.4996s:2,123.456789012s:3"


@pytest.mark.parametrize("wrong", ["12s", "soon:1", "2s:1,1s:2", "1s:1,1s:2", "0s:1", "1s:1;2s:2", "3s:1"])
def test_a_run_cannot_continue_from_an_impossible_moment(wrong: str) -> None:
    with pytest.raises(UsageError, match=r"write |choose an earlier time"):
        resolve({"time": "3s", "reseed": wrong})


@pytest.mark.slow
def test_the_branch_that_fails_is_the_result_of_the_job(tmp_path: Path) -> None:
    ran: list[int | None] = []

    def execute(settings: Settings, folder: Path | None = None) -> Result:
        ran.append(settings.reseed[-1][1] if settings.reseed else None)
        outcome = run_settings(settings)
        fails = ran[-1] == 2
        return msgspec.structs.replace(outcome, verdict=Valid.INVALID if fails else Valid.VALID)

    rare = RareMoments()
    request = Request(settings=msgspec.structs.replace(SETTINGS, seed=1), runs=str(tmp_path), branches=3)
    answer = work(request, execute, rare=rare)
    assert answer.verdict is Valid.INVALID
    assert ran == [None, 1, 2]
    assert answer.result.path is not None
    begun = run_folder.read_run(Path(answer.result.path)).settings.reseed
    assert begun is not None and answer.result.message.endswith(f"(with --reseed {begun[0][0]}s:2)")
    # The same errors are not rare any more.
    assert work(request, execute, rare=rare).verdict is Valid.VALID
    assert len(ran) == 4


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
