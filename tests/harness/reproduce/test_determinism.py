"""A run must depend only on its seed. If a second run with the same seed differs, sunder reports this."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from collections.abc import Generator
from contextlib import closing
from pathlib import Path

import leaky_runs
import msgspec
import pytest
from commands import TESTS, python
from leaky_runs import CANCELLED, LOUD, NOTED, execute

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import config, grouping, scheduler
from sunder.harness.campaign.campaign import RunningCampaign
from sunder.harness.campaign.outcomes import summary
from sunder.harness.campaign.worker import Request, work
from sunder.harness.common import exits
from sunder.harness.common.errors import UsageError
from sunder.harness.config.settings import Settings
from sunder.harness.planted_bugs import apply, catalog
from sunder.harness.reproduce.determinism import SAME, SecondProcess, add_verdict, scattered_memory

PATH = os.pathsep.join(
    [str(Path(__file__).parent), str(TESTS / "harness"), *filter(None, [os.environ.get("PYTHONPATH")])]
)


@pytest.fixture(scope="module")
def second() -> Generator[SecondProcess]:
    with pytest.MonkeyPatch.context() as patch, closing(SecondProcess("leaky_runs:execute")) as made:
        patch.setenv("PYTHONPATH", PATH)
        yield made


def difference(second: SecondProcess, leak: str, seed: int = 1) -> str:
    settings = Settings(workload=leak, seed=seed)
    return second.compare(execute(settings), settings)


def test_a_deterministic_run_is_equal_the_second_time(second: SecondProcess) -> None:
    assert difference(second, "nothing") == SAME


@pytest.mark.parametrize("leak", ["a set of strings", "os.urandom", "uuid4", "time.time"])
def test_a_message_that_the_seed_does_not_decide_is_noticed(second: SecondProcess, leak: str) -> None:
    found = difference(second, leak)
    assert found.startswith("the hash of all messages and disk writes differs")


@pytest.mark.parametrize("leak", ["a set of objects", CANCELLED])
def test_an_order_by_memory_addresses_is_noticed(second: SecondProcess, leak: str) -> None:
    # The order of the objects depends on their memory addresses. Two processes may have the same order by chance, but
    # not with all eight seeds.
    assert any(difference(second, leak, seed) != SAME for seed in range(1, 9))


def test_the_hash_of_none_is_noticed_if_it_is_an_address(second: SecondProcess) -> None:
    ask = [sys.executable, "-c", "print(hash(None))"]
    values = {subprocess.run(ask, capture_output=True, check=True).stdout for _ in range(3)}
    if len(values) == 1:
        pytest.skip("here the hash of None is the same in every process: there is nothing to leak")
    assert difference(second, "the hash of None") != SAME


def test_a_different_history_is_reported_with_its_first_different_line(second: SecondProcess) -> None:
    found = difference(second, NOTED)
    assert found.startswith("the history differs in line 1: <")
    assert "; the second run had PYTHONHASHSEED=" in found


def test_a_checker_with_a_random_order_is_noticed(second: SecondProcess) -> None:
    found = difference(second, LOUD)
    assert found.startswith("the verdict of lost_writes differs in line 1: <")


@pytest.mark.slow
def test_a_second_process_that_crashes_is_reported_with_its_last_output() -> None:
    settings = Settings(workload="nothing", seed=1)
    found = SecondProcess("no_such_room:execute").compare(execute(settings), settings)
    assert found.startswith("the second run did not finish: ") and "No module named 'no_such_room'" in found


def test_scattered_memory_changes_the_order_of_addresses() -> None:
    def orders() -> tuple[int, ...]:
        made = [leaky_runs.Item(n) for n in range(20)]
        return tuple(sorted(range(20), key=lambda n: id(made[n])))

    seen: set[tuple[int, ...]] = set()
    for seed in range(5):
        kept = scattered_memory(random.Random(seed))
        seen.add(orders())
        del kept
    assert len(seen) > 1


def test_a_valid_job_that_does_not_repeat_is_a_harness_error(second: SecondProcess) -> None:
    request = Request(settings=Settings(workload="uuid4", seed=1), twice=True)
    answer = work(request, execute, second)
    assert answer.verdict is Valid.HARNESS_ERROR
    assert answer.result.again is not None and answer.result.again.startswith("the hash of all messages ")
    assert answer.result.message.startswith(
        "harness-error: harness: two runs with the same seed differ: the hash"
    )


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


def test_a_valid_job_is_repeated_only_on_request(second: SecondProcess) -> None:
    settings = Settings(workload="nothing", seed=1)
    asked = [
        work(Request(settings=settings, twice=t), execute, second).result.again for t in (None, False, True)
    ]
    assert asked == [None, None, "same"]


@pytest.mark.parametrize(("seconds_left", "is_repeated"), [(0.0, False), (1e9, True)])
def test_real_programs_run_twice_only_if_the_campaign_has_time(
    second: SecondProcess, seconds_left: float, is_repeated: bool
) -> None:
    settings = Settings(workload="nothing", world="lockstep", seed=1)
    answer = work(Request(settings=settings, twice=True, seconds_left=seconds_left), execute, second)
    assert (answer.result.again is not None) is is_repeated


@pytest.mark.slow
def test_a_campaign_repeats_a_share_of_its_jobs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", PATH)
    monkeypatch.setenv("LEAK", "uuid4")
    monkeypatch.setattr(scheduler, "EXECUTE", "leaky_runs:execute")
    content = {"seeds": 6, "workers": 1, "again": 0.5, "nemeses": ["none"]}
    plan = config.plan(content, name="campaign", source="campaign.yaml", runs=str(tmp_path))
    with closing(RunningCampaign(plan, resume=False)) as running:
        found = {r.job.settings.seed: r for r in running.results()}
        grouping.group_alike(running.outcomes, running.campaign)
        whole = summary.summarise(plan.folder, running.outcomes, running.campaign)
    sampled = {n for n, r in found.items() if r.job.is_sampled(0.5)}
    assert 0 < len(sampled) < 6
    assert {n for n, r in found.items() if r.verdict is Valid.HARNESS_ERROR} == sampled
    assert all(r.attempts == 1 for r in found.values())
    assert (whole.repeated, whole.exit_code) == (0, exits.HARNESS_ERROR)
    assert [entry.jobs for entry in whole.entries] == [len(sampled)]


def test_a_share_is_a_number_from_0_to_1() -> None:
    for wrong in (-0.1, 1.5, True, "all", None):
        with pytest.raises(UsageError, match="again: expected a number"):
            config.plan({"again": wrong}, name="campaign", source="campaign.yaml")


def planted(place: Path, old: str, new: str, *others: apply.Patch) -> subprocess.CompletedProcess[str]:
    """Runs a store with changed gossip code."""
    planted_bug = apply.PlantedBug(
        name="leaky",
        description="",
        mirrors="",
        patches=(apply.Patch("store/gossip.py", old, new), *others),
        preset="quiet",
        seen_by=(),
    )
    with apply.copy_with_bug(planted_bug) as variant:
        words = ("run", "--preset", "quiet", "--time", "5s", "--seed", "1")
        return python(*apply.command(*words)[1:], at=place, **variant.environment({}))


@pytest.mark.nightly
def test_a_store_that_depends_on_the_order_of_a_set_is_noticed(tmp_path: Path) -> None:
    done = planted(
        tmp_path,
        "self._peers = tuple(sorted(p for p in config.peers if p != config.node))",
        "self._peers = tuple({p for p in config.peers if p != config.node})",
        # Without a planted bug, the run would be valid, and sunder repeats only runs that fail.
        *catalog.PLANTED_BUGS["no-dots"].patches,
    )
    assert done.returncode == 1
    assert "a second run with the same seed differed" in done.stdout.splitlines()[0]
    # The node picks its peers by position, and the order of a set differs between processes.
    assert "\nagain    A SECOND RUN DIFFERED: the " in done.stdout
    assert (tmp_path / "runs" / "latest" / "report.html").exists()
