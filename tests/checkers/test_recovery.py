"""What worked before the faults must work again after them, and the run must have tested enough."""

from typing import Any

import pytest
from test_episodes import NODES, call, inject, ns, probe, start, step, tell

from sunder.checkers.health.availability import lacks_more_than_successes
from sunder.checkers.running import run_checker
from sunder.checkers.verdict import Verdict
from sunder.history.history import History
from sunder.history.op import ENDED_EARLY, Op


def phase(at: float, name: str) -> list[Op]:
    return [Op("nemesis", "info", "phase", value=name, time=ns(at))]


def read(node: str, outcome: Any = "ok", error: str | None = None) -> list[Op]:
    """Returns a final read. Without an outcome, it never completes."""
    asked = Op(f"reader-{node}", "invoke", "get", "k", node=node, meta={"final": True}, time=ns(101))
    done = Op(asked.process, outcome, "get", "k", error=error, node=node, time=asked.time)
    return [asked, done] if outcome else [asked]


def record(*steps: list[Op], **header: Any) -> History:
    """Returns a run in which a first read succeeds, and whose final reads begin at 100 s."""
    usual = {"world": "docker", "guarantees": {"availability": True}, "config": {"recovery_time": "10s"}}
    return tell(call(0, "get"), *steps, phase(100, "heal"), phase(100, "final"), **usual | header)


def check(*steps: list[Op], **header: Any) -> Verdict:
    return run_checker("availability", record(*steps, **header))


def explain(obligation: str, verdict: Verdict) -> str:
    """Returns why an obligation is broken or open, or "" if it is met."""
    broken = (each.message for each in verdict.anomalies if each.obligation == obligation)
    unmet = (each.text for each in verdict.proofs if each.obligation == obligation and not each.is_met)
    return next(broken, "") or next(unmet, "")


# Operations that never work again


def refuse(f: str = "put", *, count: int = 5, last: float = 14, nodes: int = 3) -> list[Op]:
    """Returns one success at 1 s, and attempts through the nodes in turn that fail until the time `last`."""
    attempts = (call(last - n, f, "read-only", n % nodes) for n in range(count))
    return call(1, f) + [event for each in attempts for event in each]


KILL, WIPE = inject("kill", 2), step(2, "wipe", "n1") + start(4, "n1")
OTHER_KEY = call(15, key="other")
NEVER_AGAIN = "succeeded after 1.0 s, although clients tried for 10 s without any fault (read-only)"

FAILURES = {
    "writes fail for the whole time to recover": (f"Never recovered: no put {NEVER_AGAIN}", KILL, refuse()),
    "the time to recover is not over": ("", KILL, refuse(last=13.999)),
    "there are too few attempts": ("", KILL, refuse(count=4)),
    "one node was not asked": ("", KILL, refuse(nodes=2)),
    "a write succeeds in the end": ("", KILL, refuse(), call(15)),
    "only another key works": (f"Never recovered: no put of k {NEVER_AGAIN}", KILL, refuse(), OTHER_KEY),
    "a lock may still be held": ("", KILL, refuse("acquire")),
    "a lock may have been lost": ("", KILL, refuse("release")),
    "a node has lost its disk": (f"no put {NEVER_AGAIN}, which the wipe at 2.0 s may explain", WIPE, refuse()),
}  # fmt: skip


@pytest.mark.parametrize("name", FAILURES)
def test_an_operation_that_never_works_again_breaks_availability(name: str) -> None:
    text, *steps = FAILURES[name]
    assert explain("availability", check(*steps, read("n1"))) == text


@pytest.mark.parametrize(
    ("served", "patience", "last", "is_broken"),
    [(20, "10s", 29.9, False), (20, "10s", 30, True), (1, "1s", 8.9, False), (1, "1s", 9, True)],
)
def test_the_time_to_recover_follows_the_heal_and_the_last_success_and_is_at_least_five_seconds(
    served: float, patience: str, last: float, is_broken: bool
) -> None:
    attempts = [call(last - n / 10, "put", "read-only", n % 3) for n in range(5)]
    verdict = check(KILL, call(served), *attempts, read("n1"), config={"recovery_time": patience})
    assert explain("availability", verdict).startswith("Never recovered") is is_broken


def test_an_operation_that_never_works_again_is_shown_with_its_last_attempt() -> None:
    history = record(KILL, refuse(), call(15, error="full"), read("n1"))
    [found] = run_checker("availability", history).anomalies
    assert found.message.endswith("for 11 s without any fault (full)")
    assert [op.error for op in history.at(found.proof) if op.type == "fail"] == ["full"]
    assert sorted(op.node for op in history.at(found.context) if op.type == "fail") == ["n1", "n2", "n3"]


def test_a_known_error_may_last_on_one_key_but_not_on_all() -> None:
    steps, known = (KILL, refuse(), read("n1")), ("read-only",)
    assert not explain("availability", check(*steps, OTHER_KEY, known_errors=known))
    assert explain("availability", check(*steps, known_errors=known)).startswith(
        "Never recovered: no put succ"
    )


def test_a_doubt_about_the_recovery_does_not_hide_that_no_key_was_read() -> None:
    _, *steps = FAILURES["a node has lost its disk"]
    assert explain("availability", check(*steps)) == "no key was read after the heal"


# Canaries

EQUAL = {"writer": "n1", "saw": NODES}
STANDBY, READ_ONLY = EQUAL | {"standbys": ["n3"]}, EQUAL | {"read_only": {"n3": "replica"}}
SILENT = {"writer": "n1", "saw": ["n1"], "silent": {"n2": "timeout"}, "waited_seconds": 9}
NO_WRITE = {"canary_error": "timeout", "waited_seconds": 9}


def compare(before: Any, after: Any, *steps: list[Op]) -> str:
    probes = probe(0, "formation", before), probe(102, "formation", after)
    return explain("availability", check(*probes, *steps, read("n1")))


@pytest.mark.parametrize(
    ("before", "after", "decline"),
    [
        (EQUAL, SILENT, "n2 answered no read"),
        (EQUAL, SILENT | {"waited_seconds": 0}, ""),
        (STANDBY, SILENT, ""),
        (READ_ONLY, SILENT, ""),
        (STANDBY, NO_WRITE, "no node accepted a write"),
        (READ_ONLY, NO_WRITE, "no node accepted a write"),
    ],
)
def test_one_node_may_stay_out_only_where_nodes_have_roles(before: Any, after: Any, decline: str) -> None:
    message = f"Never recovered: {decline} (timeout) for 9 s, although this worked at the start"
    assert compare(before, after) == (message if decline else "")


@pytest.mark.parametrize(
    ("f", "error", "is_broken"), [("put", "", True), ("put", "timeout", False), ("get", "", False)]
)
def test_a_wipe_explains_a_silent_node_only_until_each_node_has_accepted_a_write(
    f: str, error: str, is_broken: bool
) -> None:
    text = compare(EQUAL, SILENT, inject("wipe", 2), call(50), call(50, f, error, 1), call(50, client=2))
    assert text.startswith("Never recovered") if is_broken else text.endswith("the wipe at 2.0 s may explain")


# Final reads


@pytest.mark.parametrize(
    ("outcome", "error", "reason"),
    [("info", "timeout", "timeout"), ("info", None, "no answer"), ("fail", "standby", ""), (None, None, "")],
)
def test_a_node_must_answer_a_final_read_but_it_may_refuse_it(outcome: Any, error: Any, reason: str) -> None:
    verdict = check(call(1, "get", client=1), read("n1"), read("n2", outcome, error))
    text = f"n2 did not serve clients again after the last fault ({reason})"
    assert explain("availability", verdict) == (text if reason else "")


def test_an_unavailable_key_has_the_last_error_that_any_attempt_has_got() -> None:
    verdict = check(
        read("n1", "fail", "old"), read("n1", "fail", "new"), read("n2", None), read("n3", "fail")
    )
    assert explain("availability", verdict).endswith("after the heal; all 4 attempts failed (new)")


LOG = "has exited, and its log ends with `bad page`"


@pytest.mark.parametrize(
    ("starts", "upgraded", "why"),
    [
        ([LOG], False, "; n2 did not start, and its log ends with `bad page`"),
        ([LOG], True, "; n2 did not start after its upgrade at 1.0 s, and its log ends with `bad page`"),
        (["has exited"], True, "; n2 did not start after its upgrade at 1.0 s"),
        (["has exited"], False, ""),
        ([LOG, "answers"], True, ""),
    ],
)
def test_an_absent_node_is_explained_by_its_failed_start(starts: list[str], upgraded: bool, why: str) -> None:
    steps = (
        step(at, "restart", "n2", upgraded=upgraded, seen={"after": {"n2": said}})
        for at, said in enumerate(starts, 1)
    )
    verdict = check(*steps, probe(99, "absent", {"n2": "timeout"}), read("n1"))
    assert (
        explain("availability", verdict)
        == f"n2 did not serve clients again after the last fault (timeout){why}"
    )


# Enough load

TEN_WRITES = [event for at in range(1, 11) for event in call(at)]

STOPS = {
    "writes fail for a minute": (10, TEN_WRITES, call(70, error="full")),
    "writes fail for less time": (0, TEN_WRITES, call(69.999, error="full")),
    "rare writes fail for twenty times their usual gap": (4, call(4), call(84, error="full")),
    "rare writes fail for less time": (0, call(4), call(83.999, error="full")),
    "a lasting fault begins after that minute": (10, TEN_WRITES, call(80, error="full"), step(70, "pause", "n1")),
    "a lasting fault begins within it": (0, TEN_WRITES, call(80, error="full"), step(69.999, "pause", "n1")),
    "a fault within it has ended": (10, TEN_WRITES, call(80, error="full"), inject("pause", 60)),
}  # fmt: skip


@pytest.mark.parametrize("name", STOPS)
def test_a_run_in_windows_tests_too_little_if_its_writes_stop_working(name: str) -> None:
    since, *steps = STOPS[name]
    assert lacks_more_than_successes(record(*steps, windows=True)) == bool(since)
    assert not lacks_more_than_successes(record(*steps, windows=False))


def test_the_load_is_open_for_the_reason_that_comes_first() -> None:
    _, *stopped = STOPS["writes fail for a minute"]
    idle, early = inject("pause", 20), [Op("nemesis", "info", ENDED_EARLY, error="no leader", time=ns(90))]

    def explain_load(*steps: list[Op]) -> str:
        return explain("load", check(*stopped, *steps, read("n1"), windows=True))

    assert explain_load().startswith("no put succeeded after 10 s, so the rest of the run tested too little")
    assert explain_load(idle).startswith("no operation both began and succeeded while a fault was active")
    assert explain_load(idle, early) == "the run ended early: no leader"


def test_a_fault_after_the_last_heal_needs_no_load() -> None:
    assert not explain("load", check(inject("pause", 102), read("n1")))


def test_the_reads_of_an_auditor_are_no_load() -> None:
    audit = [Op("auditor-0", each, "get", "k", node="n2", time=ns(1)) for each in ("invoke", "ok")]
    assert check(audit, read("n1")).evidence["ok"] == check(read("n1")).evidence["ok"] == 2


@pytest.mark.parametrize(
    ("process", "f", "count", "standby", "is_named"),
    [
        (1, "get", 20, "n3", True),
        (1, "get", 19, "n3", False),
        (1, "get", 20, "n2", False),
        (1, "put", 20, "n2", True),
        ("auditor-0", "get", 20, "n3", False),
    ],
)
def test_a_node_that_always_refuses_an_operation_is_named_unless_it_is_a_standby_that_refuses_reads(
    process: Any, f: str, count: int, standby: str, is_named: bool
) -> None:
    refused = [Op(process, each, f, "k", node="n2", time=ns(1)) for each in ("invoke", "fail")] * count
    verdict = check(probe(0, "formation", EQUAL | {"standbys": [standby]}), refused, read("n1"))
    assert (f"{f} through n2, because it never succeeded there" in verdict.not_judged) == is_named
