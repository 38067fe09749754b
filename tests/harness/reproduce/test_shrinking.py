"""Tests shrinking: first with simple conditions for a failure, then the whole way from a planted bug to the generated
test."""

from __future__ import annotations

import ast
import json
import re
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from commands import printed, python, refused, run_tests
from saved_runs import schedule_text

from sunder.checkers.verdict import Anomaly
from sunder.harness.cli.main import call
from sunder.harness.config.objects import read_tuning
from sunder.harness.judging.result import Failure, Result
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.reproduce import shrinking
from sunder.harness.reproduce.emitting import TEST, in_docstring
from sunder.harness.reproduce.regression import replay_in_test
from sunder.harness.reproduce.shrinking import (
    Judged,
    Minimiser,
    guesses,
)
from sunder.nemeses.base import Link
from sunder.nemeses.fault import Kill, Partition, Restart, Settle
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp

PARTITION = Partition("halves", (("n1", "n2"), ("n2", "n1"), ("n1", "n3")))


def schedule(ops: int = 200) -> Schedule:
    return Schedule(
        concurrency=10,
        ops=tuple(
            TimedOp(i * 7_777_777, i % 10, "put", f"k{i % 20}", i, {"context": []}, i) for i in range(ops)
        ),
        faults=(
            TimedFault(1, PARTITION, ops),
            TimedFault(2, Kill(("n1", "n2")), ops + 1),
            TimedFault(3, Restart(("n1", "n2")), ops + 2),
        ),
        end=2_000_000_000,
    )


def fails_with(*values: int, blocked: Link | None = None) -> Minimiser:
    def judge(candidate: Schedule) -> Judged:
        there = {o.value for o in candidate.ops}
        cut = [f.fault.blocked for f in candidate.faults if isinstance(f.fault, Partition)]
        same = there >= set(values) and (blocked is None or any(blocked in links for links in cut))
        return Judged(same, "as before" if same else "nothing is wrong")

    return Minimiser(schedule(), judge)


@pytest.mark.parametrize("needed", [{}, {"hints.WINDOW": 1}, {"hints.WINDOW": 1, "merkle.DEPTH_MIN": 1}])
def test_unnecessary_constants_get_their_defaults(needed: dict[str, int]) -> None:
    changed = {"epochs.EPOCH_BITS": 3, "exchange.SLICE": 4, "hints.WINDOW": 1, "merkle.DEPTH_MIN": 1}
    whole = msgspec.structs.replace(schedule(20), config={"options": {"n": 3, **changed}})
    tried: list[dict[str, int]] = []

    def judge(candidate: Schedule) -> Judged:
        tried.append(read_tuning(candidate))
        same = read_tuning(candidate).items() >= needed.items()
        return Judged(same, "as before" if same else "nothing is wrong")

    shrunk = Minimiser(whole, judge).run()
    assert read_tuning(shrunk.schedule) == needed
    assert tried[0] == {}, "the defaults come first"


def test_unnecessary_events_are_removed() -> None:
    shrunk = fails_with(17, 133).run()
    assert [o.value for o in shrunk.schedule.ops] == [17, 133]
    assert (shrunk.schedule.faults, shrunk.minimal) == ((), True)
    assert shrunk.schedule.end == shrunk.schedule.ops[-1].time, "nothing happens after the last event"
    assert shrunk.attempts <= 80


def test_unnecessary_targets_of_a_fault_are_removed() -> None:
    shrunk = fails_with(17, blocked=("n1", "n3")).run()
    assert [f.fault for f in shrunk.schedule.faults] == [Partition("halves", (("n1", "n3"),))]


def test_the_first_candidates_are_the_witness_and_its_key_with_the_last_fault() -> None:
    given = schedule()
    last = [f for f in given.faults if isinstance(f.fault, Kill)]
    witness, key, *others = guesses(given, Anomaly(kind="vanished", key="k7", message="", witness=(7, 187)))
    assert [o.order for o in witness.ops] == [7, 187]
    assert [o.order for o in key.ops] == [7 + 20 * i for i in range(10)]
    assert [f.fault for f in witness.faults] == [f.fault for f in key.faults] == [f.fault for f in last]
    assert witness.keys == ("k7",)
    assert len(others[-1].ops) == 200, "at last whatever had begun until then, or soon after"
    assert list(guesses(given, None)) == []


def test_a_failure_that_needs_several_faults_is_shrunk_to_its_round_first() -> None:
    steps = (PARTITION, Kill(("n1",)), Restart(("n1",)), Settle())
    times = range(50_000_000, 1_650_000_000, 100_000_000)
    faults = tuple(TimedFault(time, steps[i % 4], 200 + i) for i, time in enumerate(times))
    given, third_round = msgspec.structs.replace(schedule(), faults=faults), faults[8:12]
    accepted: list[Schedule] = []
    Minimiser(
        given,
        lambda candidate: Judged(set(candidate.faults) >= set(third_round[:2]), ""),
        guesses=guesses(given, Anomaly(kind="vanished", key="k5", message="", witness=(125, 145))),
        tell=lambda minimiser, _: accepted.append(minimiser.best),
    ).run()
    assert accepted[0].faults == third_round
    assert all(faults[7].time < op.time <= faults[11].time for op in accepted[0].ops)


def test_events_that_only_let_time_pass_are_removed() -> None:
    """The failure needs two puts, and half a second must pass after them."""

    def judge(candidate: Schedule) -> Judged:
        over = max(candidate.end, *(e.time for e in candidate.events), 0)
        return Judged({17, 33} <= {o.value for o in candidate.ops} and over >= 800_000_000, "")

    shrunk = Minimiser(schedule(), judge).run()
    assert [o.value for o in shrunk.schedule.ops] == [17, 33]
    assert (shrunk.schedule.faults, shrunk.minimal) == ((), True)


def test_later_events_are_removed_although_events_wait_for_each_other() -> None:
    def attempts(given: Schedule) -> int:
        shrunk = Minimiser(given, lambda s: Judged({3, 5} <= {o.value for o in s.ops}, "")).run()
        assert [o.value for o in shrunk.schedule.ops] == [3, 5]
        return shrunk.attempts

    alone = schedule(400)
    waiting = msgspec.structs.replace(
        alone, ops=tuple(msgspec.structs.replace(o, after=(o.order - 1,)) for o in alone.ops)
    )
    assert attempts(waiting) == attempts(alone) <= 40


def test_duplicate_links_of_a_fault_are_removed() -> None:
    twice = msgspec.structs.replace(
        schedule(), faults=(TimedFault(1, Partition("halves", (("n1", "n3"),) * 2), 200),)
    )
    shrunk = Minimiser(twice, lambda s: Judged(bool(s.faults), "")).run()
    assert shrunk.schedule.faults[0].fault == Partition("halves", (("n1", "n3"),))


def test_every_remaining_event_is_reported_as_necessary() -> None:
    shrunk = fails_with(17, 133).run()
    assert [(n.event.order, n.instead) for n in shrunk.needed] == [
        (17, "nothing is wrong"),
        (133, "nothing is wrong"),
    ]


def test_the_time_limit_keeps_the_smallest_schedule_so_far(monkeypatch: pytest.MonkeyPatch) -> None:
    def judge(candidate: Schedule) -> Judged:
        return Judged({17, 133} <= {o.value for o in candidate.ops}, "")

    monkeypatch.setattr(shrinking, "time", SimpleNamespace(monotonic=count().__next__))
    shrunk = Minimiser(schedule(), judge, until=4).run()
    assert (shrunk.attempts, shrunk.minimal) == (5, False)
    assert 2 < len(shrunk.schedule.events) < 203


def test_no_schedule_is_executed_twice() -> None:
    seen: list[Schedule] = []

    def judge(candidate: Schedule) -> Judged:
        assert candidate not in seen
        seen.append(candidate)
        return Judged({17, 18} <= {o.value for o in candidate.ops}, "")

    Minimiser(schedule(), judge).run()


@pytest.mark.slow
def test_a_planted_bug_becomes_a_test_that_only_this_bug_fails(tmp_path: Path) -> None:
    sunder = ["-P", "-m", "sunder"]
    python(*sunder, "run", "--plant", "hint-pop-first", "--seed", "1", at=tmp_path)
    told = python(*sunder, "shrink", "runs/latest", "--emit", "test_hint.py", at=tmp_path).stdout
    assert " to 2 operations and faults" in told
    assert re.search(r"client \d+: put k\d+ \d+", told)
    assert "without it the failure disappears" in told
    clean = run_tests("test_hint.py", at=tmp_path)
    assert clean.returncode == 0, clean.stdout
    with apply.copy_with_bug(PLANTED_BUGS["hint-pop-first"]) as variant:
        planted = run_tests("test_hint.py", at=tmp_path, **variant.environment({}))
    assert planted.returncode == 1, planted.stdout
    assert "too-few-copies" in planted.stdout


def test_an_emitted_test_accepts_faults_that_never_had_an_effect(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    content = given(["run", "--preset", "quiet", "--time", "1s", "--seed", "1"])
    content["faults"] = [{"time": 10**9, "fault": {"fault": "fail-fsync", "nodes": ["n1"]}, "order": 9_000}]
    content["ops"] = []
    with pytest.raises(AssertionError, match=r"^fault 1, a fail-fsync, had no effect"):
        replay_in_test(content)
    assert not replay_in_test(content, ineffective=(1,)).failures
    # A power loss that finds everything synced is what a mended fsync looks like, so it needs no excuse.
    content["faults"][0]["fault"]["fault"] = "power-loss"
    assert not replay_in_test(content).failures


def given(command: list[str]) -> dict[str, Any]:
    """Runs a command and returns the schedule of its run."""
    assert call(command) == 0
    return json.loads(schedule_text(Path("runs/latest")))


@pytest.mark.parametrize("there", ["a directory", "a file"])
def test_an_unwritable_test_file_is_reported_before_shrinking(tmp_path: Path, there: str) -> None:
    file = tmp_path / "test_it.py"
    file.mkdir() if there == "a directory" else file.write_text("precious")
    told = refused(["shrink", "nowhere", "--emit", str(file)])
    assert "exists already" in told


@pytest.mark.parametrize(
    "said",
    [
        '"""\nraise SystemExit("ran")\n"""',
        "\\",
        "\\x",
        'a "quoted" key',
        "\0\r\n",
        "\ud800",
        '"""' * 3 + "\\" * 3,
    ],
)
def test_an_emitted_test_contains_foreign_values_only_as_data(said: str) -> None:
    text = TEST.format(
        message=in_docstring(f"{said}."),
        world="in containers",
        title=in_docstring(said),
        seed=1,
        planted=in_docstring(f", with {said}"),
        left=1,
        total=1,
        attempts=1,
        schedule={},
        slug="a",
        patch="",
        failure=("c", "k", said),
        failures="failures",
        arguments="",
        **dict.fromkeys(("rate", "inputs"), ""),
    )
    kinds = [type(node).__name__ for node in ast.parse(text.encode()).body]
    assert kinds == ["Expr", "ImportFrom", "Assign", "FunctionDef"]


CONDEMNS = '''"""A checker that condemns whatever was read."""

from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Checker, conclude
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import anomaly


class Read(Checker):
    name = "read"

    def check(self, history):
        reads = [op for op in history.client if op.f == "get" and op.type == "ok"][:1]
        bad = [anomaly("read", op.key, f"{op.key} was read", [(op, "reads")]) for op in reads]
        return conclude(history, self.name, anomalies=bad, judged=True, scope=Scope.of(history.client))
'''


def test_options_of_the_command_line_count_in_the_simulator(at_home: Path) -> None:
    Path("own_read.py").write_text(CONDEMNS)
    asked = "--preset register --nemesis none --time 1s --seed 1 --checkers read"
    assert call(["run", "--plugin", "own_read.py", *asked.split()]) == 1
    told = refused(["shrink", "runs/latest", "--option", "w=9"])
    assert "w=9 answers cannot come from n=3 replicas" in told


def test_an_interrupt_before_the_first_confirmed_step_is_reported(
    at_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def nothing(_: Result) -> set[Failure]:
        return set()

    def interrupted(*_: object) -> None:
        monkeypatch.setattr(Result, "failures", property(nothing))
        raise KeyboardInterrupt

    Path("own_read.py").write_text(CONDEMNS)
    asked = "--preset register --nemesis none --time 1s --seed 1 --checkers read"
    assert call(["run", "--plugin", "own_read.py", *asked.split()]) == 1
    monkeypatch.setattr(Minimiser, "judge_candidate", interrupted)
    assert "before a smaller schedule was confirmed" in printed(["shrink", "runs/latest"], 130).err
