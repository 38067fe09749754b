"""A checker that exceeds the limits of time or memory returns `unknown`, and the next one still runs."""

import resource
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from large import journal as large_journal

from sunder.checkers import registry
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Checker, OverBudget, Valid, Verdict, conclude
from sunder.harness.cli.main import cli
from sunder.harness.cli.options import memory_bytes
from sunder.harness.common.errors import UsageError, positive_seconds
from sunder.harness.judging.resource_limits import ResourceLimits, TimeIsUp, at_most, free_bytes
from sunder.history import compiled, journal
from sunder.history.history import History
from sunder.history.stored import Stored


class Endless(Checker):
    name = "availability"

    def check(self, history: History) -> Verdict:
        while True:
            pass


class Greedy(Checker):
    name = "availability"

    def check(self, history: History) -> Verdict:
        return conclude(history, self.name, evidence={"bytes": len(bytearray(10**12))})


# A time limit can interrupt a destructor, where Python ignores exceptions. The limit then rings again.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")


def judged_with(checker: Any, allowed: ResourceLimits, monkeypatch: pytest.MonkeyPatch) -> list[Verdict]:
    monkeypatch.setitem(registry.CHECKERS, "availability", checker)
    history = journal.read_journal(large_journal(200, keys=3))
    with allowed.history():
        return check_all(history, ["availability", "lost_writes"], around=allowed.step)


@pytest.mark.slow
def test_an_endless_checker_is_stopped_at_the_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    endless, after = judged_with(Endless, ResourceLimits(seconds=2), monkeypatch)
    assert (endless.valid, endless.judged) == (Valid.UNKNOWN, True)
    assert endless.reason == "stopped at the time limit of 2 s; raise --time"
    assert after.reason == "not started, because the time limit of 2 s was reached; raise --time"


def test_a_time_limit_holds_although_its_signal_arrives_in_a_destructor() -> None:
    class Slow:
        def __del__(self) -> None:
            end = time.monotonic() + 0.2
            while time.monotonic() < end:
                pass

    with pytest.raises(TimeIsUp), at_most(0.05):
        Slow()  # Python ignores the exception that is raised in here
        while True:
            pass


class BrokenOffInAKernel(Checker):
    """Compiled code wraps the exception of the alarm in a SystemError."""

    name = "availability"

    def check(self, history: History) -> Verdict:
        raise SystemError("judge returned a result with an exception set") from OverBudget("broken off")


def test_stopped_compiled_code_gives_the_verdict_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    broken, _ = judged_with(BrokenOffInAKernel, ResourceLimits(), monkeypatch)
    assert (broken.valid, broken.reason) == (Valid.UNKNOWN, "broken off")


def test_a_checker_that_exceeds_the_memory_limit_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    before = resource.getrlimit(resource.RLIMIT_DATA)
    greedy, after = judged_with(Greedy, ResourceLimits(memory_bytes=300_000_000), monkeypatch)
    assert resource.getrlimit(resource.RLIMIT_DATA) == before
    assert greedy.valid is Valid.UNKNOWN
    assert greedy.reason == "the checker needs more memory than allowed (raise --memory)"
    assert after.valid is Valid.VALID


def test_operations_do_not_become_objects_if_memory_is_short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compiled, "worthwhile", lambda events: True)
    monkeypatch.setattr(compiled, "available", lambda: False)
    history = journal.read_journal(large_journal(200, keys=3))
    assert isinstance(history, Stored)
    history.allowed_bytes = 100_000
    lost, observed = check_all(history, ["lost_writes", "faults"])
    assert lost.valid is Valid.UNKNOWN
    assert (
        lost.reason
        == "loading the operations would need about 0.0 GB of memory, but only 0.0 GB are allowed (raise --memory)"
    )
    assert observed.reason == "the run requested no faults"
    history.allowed_bytes = None
    assert check_all(history, ["lost_writes"])[0].valid is Valid.VALID


def test_a_file_that_takes_too_long_to_read_is_unknown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow, quick = tmp_path / "slow.jsonl", tmp_path / "quick.jsonl"
    for path in (slow, quick):
        path.write_bytes(large_journal(100, keys=3))
    read = journal.read_journal

    def reading(path: Path, *rest: Any) -> History:
        while path == slow:
            pass
        return read(path, *rest)

    monkeypatch.setattr(journal, "read_journal", reading)
    words = ["check", "--time", "1s", str(slow), str(quick)]
    result = CliRunner().invoke(cli, words, standalone_mode=False)
    assert (
        "UNKNOWN  the history was not read: stopped at the time limit of 1 s; raise --time" in result.output
    )
    assert "VALID  all checks passed" in result.output
    assert result.return_value == 2


@pytest.mark.parametrize("text", ["1", "4 apples", "-1GB", "100MB", "9e99"])
def test_an_invalid_amount_of_memory_is_refused(text: str) -> None:
    with pytest.raises(UsageError, match="--memory"):
        memory_bytes(text)


@pytest.mark.parametrize("text", ["0", "-1s", "soon", "nan"])
def test_an_invalid_duration_is_refused(text: str) -> None:
    with pytest.raises(UsageError, match="--time"):
        positive_seconds("--time", text)


def test_most_of_the_free_memory_is_allowed() -> None:
    free = free_bytes()
    assert free is None or free > 0
    assert ResourceLimits(memory_bytes=10**9).memory_bytes == 10**9


def test_judging_checkers_run_before_measuring_ones() -> None:
    history = journal.read_journal(large_journal(200, keys=3, registers=True))
    assert "lost_writes" not in history.header.guarantees
    begun: list[str] = []

    @contextmanager
    def around(name: str) -> Generator[None]:
        begun.append(name)
        yield

    verdicts = check_all(history, ["lost_writes", "linearizability", "availability"], around=around)
    assert begun == ["linearizability", "availability", "lost_writes"]
    assert [v.checker for v in verdicts] == ["lost_writes", "linearizability", "availability"]
