"""A run must depend only on its seed. If a second run with the same seed differs, sunder reports this."""

import os
from collections.abc import Generator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from commands import TESTS, python
from leaky_runs import LOUD, NOTED, LeakyRun, execute

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.log import open_log
from sunder.harness.campaign.records import Outcome
from sunder.harness.common import exits
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce import determinism
from sunder.harness.reproduce.determinism import SAME, SecondProcess, add_verdict

PATH = os.pathsep.join(
    [str(Path(__file__).parent), str(TESTS / "harness"), *filter(None, [os.environ.get("PYTHONPATH")])]
)


@pytest.fixture(scope="module")
def second() -> Generator[SecondProcess]:
    with pytest.MonkeyPatch.context() as patch, closing(SecondProcess()) as made:
        patch.setenv("PYTHONPATH", PATH)
        patch.setattr(determinism, "SecondRun", LeakyRun)
        yield made


def difference(second: SecondProcess, leak: str, seed: int = 1) -> str:
    settings = Settings(workload=leak, seed=seed)
    return second.compare(execute(settings), settings)


def test_a_deterministic_run_is_equal_the_second_time(second: SecondProcess) -> None:
    assert difference(second, "nothing") == SAME


def test_a_message_that_the_seed_does_not_decide_is_noticed(second: SecondProcess) -> None:
    found = difference(second, "a set of strings")
    assert found.startswith("the hash of all messages and disk writes differs")


def test_an_order_by_memory_addresses_is_noticed(second: SecondProcess) -> None:
    # The order of the objects depends on their memory addresses. Two processes may have the same order by chance, but
    # not with all eight seeds.
    assert any(difference(second, "a set of objects", seed) != SAME for seed in range(1, 9))


def test_a_different_history_is_reported_with_its_first_different_line(second: SecondProcess) -> None:
    found = difference(second, NOTED)
    assert found.startswith("the history differs in line 1: <")
    assert "; the second run had PYTHONHASHSEED=" in found


def test_a_checker_with_a_random_order_is_noticed(second: SecondProcess) -> None:
    found = difference(second, LOUD)
    assert found.startswith("the verdict of lost_writes differs in line 1: <")


@pytest.mark.slow
def test_a_second_process_that_crashes_is_reported_with_its_last_output(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    settings = Settings(workload="nothing", seed=1)
    monkeypatch.setattr(determinism, "SecondRun", LeakyRun)
    monkeypatch.setattr(LeakyRun, "__module__", "no_such_room")
    found = SecondProcess().compare(execute(settings), settings)
    assert found.startswith("the second run did not finish: ") and "No module named 'no_such_room'" in found


def test_a_valid_run_that_does_not_repeat_is_a_harness_error(second: SecondProcess) -> None:
    settings = Settings(workload="uuid4", seed=1)
    result = second.confirm(execute(settings), settings)
    assert result.verdict is Valid.HARNESS_ERROR
    assert result.again is not None and result.again.startswith("the hash of all messages ")
    assert result.message.startswith("harness-error: harness: two runs with the same seed differ: the hash")


def test_an_invalid_run_that_does_not_repeat_stays_invalid(second: SecondProcess) -> None:
    settings = Settings(workload="uuid4", seed=1)
    outcome = execute(settings)
    red = msgspec.structs.replace(outcome.checks[0], valid=Valid.INVALID, reason="a write is lost")
    outcome = msgspec.structs.replace(outcome, verdict=Valid.INVALID, checks=(red,))
    marked = add_verdict(outcome, second.compare(execute(settings), settings))
    assert marked.verdict is Valid.INVALID
    assert marked.message.endswith(
        "also, a second run with the same seed differed, which is an error of the harness"
    )


LEAKY_PLUGIN = """
import os
import sunder
from sunder.checkers.verdict import conclude

class Leaky(sunder.Checker):
    name = "leaky"

    def check(self, history):
        return conclude(history, self.name, anomalies=[], scope=sunder.Scope(os.getpid(), "reads"))
"""


@pytest.mark.slow
def test_a_campaign_repeats_a_share_of_its_jobs(tmp_path: Path) -> None:
    (tmp_path / "leaky.py").write_text(LEAKY_PLUGIN)
    (tmp_path / "a.yaml").write_text(
        "{seeds: 4, again: 0.5, defaults: {nemesis: none, time: 1s, checkers: leaky}}"
    )
    done = python("-m", "sunder", "campaign", "a.yaml", "--plugin=leaky.py", "--workers=1", at=tmp_path)
    assert done.returncode == exits.HARNESS_ERROR, done.stderr
    with open_log(tmp_path / "runs/a") as log:
        jobs = log.select(Outcome)
    assert len(jobs) == 4  # no error was tried again
    assert {each.verdict for each in jobs} == {Valid.VALID, Valid.HARNESS_ERROR}
    assert {failure.kind for each in jobs for failure, _ in each.failures} == {"runs-differ"}
