"""Stops that hang, members that no longer work, outages beside hindered clients, and values that rest across a restart."""

from typing import Any

import pytest
from test_episodes import FILE_ERROR, NODES, S, call, inject, ns, probe, start, step, tell

import sunder
from sunder.checkers.health.errors import Ledger
from sunder.checkers.health.sentinels import explain_missing_sentinel
from sunder.checkers.health.stops import KILLED_LATE
from sunder.checkers.running import run_checker
from sunder.harness.explain.run.fault_spans import facts, read_faults
from sunder.harness.judging.verdicts import judge
from sunder.harness.results.report.page import render
from sunder.history.errors import CLIENT_KILLED
from sunder.history.op import Op

LIMIT = {"limit_ns": 5 * S, "asked_ns": 10 * S, "killed_ns": 16 * S}


def stop(at: float, end: str, **after: Any) -> list[Op]:
    return step(
        at, "stop", "n1", takes=6, seen={"before": {"n1": "running"}, "after": {"n1": end, **after}}
    ) + start(at + 7, "n1")


@pytest.mark.parametrize(
    ("other", "limit", "valid"),
    [
        ([], LIMIT, "invalid"),
        ([], LIMIT | {"killed_ns": 15 * S - 1}, "invalid"),
        (inject("pause", 12, 1), LIMIT, "invalid"),
        (inject("pause", 12, 2), LIMIT, "unknown"),
        (inject("pause", 9, 9), LIMIT, "valid"),
        (inject("slow-fsync", 9, 9), LIMIT, "unknown"),
        (inject("fill-disk", 9, 9), LIMIT, "unknown"),
        (inject("pause", 12, 2, number=1), LIMIT, "invalid"),
        (inject("partition", 9, 9), LIMIT, "unknown"),
        (step(9, "kill", "n2", "n3"), LIMIT, "unknown"),
        ([], None, "valid"),
        ([], {"limit_ns": "long"}, "unknown"),
    ],
    ids=[
        "alone",
        "the timer is a moment early",
        "held briefly",
        "held in part",
        "held",
        "slow disk",
        "full disk",
        "another is held",
        "cut off",
        "without peers",
        "no limit",
        "malformed",
    ],
)
def test_each_stop_must_keep_its_limit_apart_from_the_time_in_which_it_is_held(
    other: list[Op], limit: Any, valid: str
) -> None:
    hung = stop(10, KILLED_LATE, overdue={"n1": limit} if limit else {})
    verdict = run_checker("crashes", tell(call(0), stop(1, "dead"), hung, other, probe(30, "processes", {})))
    assert verdict.valid == valid
    assert ("(1 of its 2 stops)" in verdict.reason) == (valid == "invalid")
    assert valid != "valid" or "1 of 2 orderly stops needed a kill" in verdict.not_judged


@pytest.mark.parametrize(
    ("count", "writes", "fault", "status", "words"),
    [
        (3, "1+ 2+", [], "met", "each member"),
        (3, "1- 2+ 3+", [], "met", "each member"),
        (3, "1- 2- 3+", [], "broken", "do not need n3;"),
        (3, "1- 2- 3-", [], "broken", "no node can be spared"),
        (3, "1+ 2-", [], "open", "before n1 had been tested"),
        (3, "1+ 1+ 1+", [], "open", "before n1 had been tested"),
        (3, "1+ 2- 3-", inject("rot", 1), "open", "the rot at 1.0 s may explain"),
        (3, "1+ 2- 3-", inject("rot", 1, number=1), "broken", "do not need n1;"),
        (3, "1+ 2- 3-", inject("wipe", 1), "open", "the wipe at 1.0 s may explain"),
        (3, "1+ 2- 3-", step(1, "fill-disk", "n1"), "open", "`needs_restart: [disk-full]`"),
        (3, "1+ 2- 3-", step(1, "fill-disk", "n1") + start(2, "n1"), "broken", "do not need n1;"),
        (3, "1+ 2- 3-", step(1, "leave", "n2"), "open", "the leave at 1.0 s may explain"),
        (3, "1- 2- 3-", inject("rot", 1), "broken", "no node can be spared"),
        (3, "1+ 2- 3-", FILE_ERROR, "broken", "`needs_restart: [file-error]`"),
        (5, "12+ 23+ 34- 45- 51-", [], "broken", "do not need n2;"),
        (5, "12- 23- 34- 45- 51-", [], "open", "not enough by design"),
    ],
)
def test_each_member_must_take_part_in_a_write(
    count: int, writes: str, fault: list[Op], status: str, words: str
) -> None:
    """Each write has the numbers of the paused nodes, and a sign for its outcome."""
    probes = (
        probe(
            50,
            "majority-write",
            {"paused": [f"n{n}" for n in paused], "seconds": 9, "error": sign.strip("+")},
        )
        for *paused, sign in writes.split()
    )
    history = tell(
        fault, *probes, nodes=tuple(f"n{n + 1}" for n in range(count)), guarantees={"availability": True}
    )
    [found] = (each for each in judge(history).obligations if each.name == "members")
    assert found.status == status and words in found.text


@pytest.mark.parametrize(
    ("paused", "seconds", "f", "error", "valid"),
    [
        ([0, 1, 2], 0.1, "put", "timeout", "invalid"),
        ([0, 1], 7, "put", "timeout", "valid"),
        ([0, 1], 4, "put", "timeout", "invalid"),
        ([0], 7, "put", "timeout", "invalid"),
        ([0], 7, "acquire", "timeout", "valid"),
        ([0], 4, "acquire", "timeout", "invalid"),
        ([0], 7, "acquire", "connection refused", "invalid"),
    ],
)
def test_a_paused_client_excuses_only_its_own_time_of_an_outage(
    paused: list[int], seconds: float, f: str, error: str, valid: str
) -> None:
    calls = (call(n / 10, f, error if 20 < n < 100 else "", n % 3) for n in range(120))
    pause = step(3, "pause-clients", clients=paused) + step(3 + seconds, "resume-clients")
    history = tell(step(2, "kill", *NODES), pause, *calls, guarantees={"outages": {"seconds_max": 2}})
    assert run_checker("outages", history).valid == valid


@pytest.mark.parametrize(
    ("fault_at", "limit", "words"),
    [(3.5, 2, "from 2.1 s on, before any fault"), (3.5, 3, ""), (2.5, 2, "after kill n1"), (2.15, 2.88, "")],
)
def test_the_first_fault_does_not_split_an_outage_into_two_short_ones(
    fault_at: float, limit: float, words: str
) -> None:
    calls = (call(n / 10, "put", "timeout" if 20 < n < 50 else "", n % 3) for n in range(60))
    history = tell(inject("kill", fault_at), *calls, guarantees={"outages": {"seconds_max": limit}})
    assert [words in each.message for each in run_checker("outages", history).anomalies] == (
        [True] if words else []
    )


@pytest.mark.parametrize(("request_f", "valid"), [("get", "invalid"), ("cas", "valid")])
def test_a_larger_operation_can_wait_for_a_lock_only_if_one_of_its_requests_can(
    request_f: str, valid: str
) -> None:
    calls = (
        call(n / 10, "add", "timeout" if 20 < n < 100 else "", n % 3, takes=0.05)
        + call(n / 10 + 0.01, request_f, client=n % 3)
        for n in range(120)
    )
    pause = step(3, "pause-clients", clients=[0]) + step(10, "resume-clients")
    history = tell(step(2, "pause", *NODES), pause, *calls, guarantees={"outages": {"seconds_max": 2}})
    assert run_checker("outages", history).valid == valid


def test_a_kill_of_a_client_excuses_nothing_on_its_later_connections() -> None:
    unanswered = [Op(0, each, "put", node="n1", time=3 * S) for each in ("invoke", "info")]
    history = tell(
        call(0, "get"),
        inject("kill-clients", 1),
        call(2, "get", CLIENT_KILLED),
        unanswered,
        call(4, "get", CLIENT_KILLED, 3),
    )
    assert Ledger(history).sum_accounts() == {"client": 2, "open": 1}


@pytest.mark.parametrize(
    ("node", "at", "valid"), [("n1", 10.2, "valid"), ("n2", 10.2, "invalid"), ("n1", 15, "invalid")]
)
def test_an_alarm_that_a_node_survives_is_no_way_of_giving_up(node: str, at: float, valid: str) -> None:
    said = {
        "n1": [{"line": 1, "kind": "declared", "text": "diverged", "between_ns": [ns(10.1)] * 2}],
        "n2": [],
        "n3": [],
    }
    exits = [{"node": node, "how": "exit status 1", "running_ns": ns(at), "at_ns": ns(at)}]
    assert (
        run_checker(
            "logs",
            tell(call(0), FILE_ERROR, probe(20, "processes", {"exits": exits}), probe(20, "logs", said)),
        ).valid
        == valid
    )


@pytest.mark.parametrize(("status", "valid"), [(1, "valid"), (134, "valid"), (139, "invalid")])
def test_a_later_segmentation_fault_is_a_crash_although_the_log_ends_with_the_file_error(
    status: int, valid: str
) -> None:
    said = {"line": 9, "kind": "last", "text": "append: Input/output error", "between_ns": [100 * S] * 2}
    exits = [{"node": "n1", "how": f"exit status {status}", "running_ns": 100 * S, "at_ns": 100 * S}]
    history = tell(
        call(0), FILE_ERROR, probe(200, "processes", {"exits": exits}), probe(200, "logs", {"n1": [said]})
    )
    assert run_checker("crashes", history).valid == valid


@pytest.mark.parametrize(
    ("steps", "status", "words"),
    [
        (
            FILE_ERROR + inject("kill", 42),
            "broken",
            "for 30 s after the error-at-failpoint at 9.0 s (timeout)",
        ),
        (FILE_ERROR + inject("kill", 20, number=1), "broken", "Hung node: n1"),
        (FILE_ERROR + inject("kill", 40, 9, number=1), "open", "the kill at 40.0 s may explain"),
        (inject("fill-disk", 9)[:2], "open", "the fill-disk at 9.0 s may explain"),
    ],
    ids=["restarted later", "another fault has ended", "another fault lasts", "full disk"],
)
def test_a_node_that_has_answered_nothing_after_an_error_of_its_disk_is_never_valid(
    steps: list[Op], status: str, words: str
) -> None:
    silence = probe(42, "silence", {"node": "n1", "seconds": 30, "error": "timeout"})
    history = tell(
        call(0), steps, silence, call(60, "get", meta={"final": True}), guarantees={"availability": True}
    )
    [found] = (each for each in judge(history).obligations if each.name == "availability")
    assert found.status == status and words in found.text


def test_each_family_needs_a_value_that_has_rested_across_it() -> None:
    kill = step(2, "kill", *NODES, seen={"after": dict.fromkeys(NODES, "dead")})
    rested = call(1, value=1) + kill + call(3, "get", value=[1])
    overwritten = (
        step(4, "power-loss", "n1", seen={"fired": 1}) + call(5, value=2) + call(6, "get", value=[2])
    )
    assert not explain_missing_sentinel(tell(rested))
    assert "the family power" in explain_missing_sentinel(tell(rested, overwritten))


OVERWRITE = call(3, value=2)


@pytest.mark.parametrize(
    ("lost", "later", "is_proved"),
    [
        (1, OVERWRITE + call(4, "get", value=[2]) + call(4, "get", key="other"), False),
        (0, OVERWRITE + call(4, "get", value=[2]), True),
        (1, OVERWRITE, True),  # another rule asks for reads
        (1, OVERWRITE[:1] + call(4, "get", client=1, value=[2]), False),
        (1, call(3, value=2, error="refused") + call(4, "get", value=[]), True),
        (1, call(3, "cas", value=[1, 2]) + call(4, "get", value=[2]), True),
    ],
)
def test_a_value_must_rest_across_a_power_loss_that_has_dropped_data(
    lost: int, later: list[Op], is_proved: bool
) -> None:
    history = tell(call(1, value=1), step(2, "power-loss", "n1", seen={"fired": lost}), later)
    assert (not explain_missing_sentinel(history)) == is_proved


KILL_ALL = {"at": "1s", "fault": "kill", "nodes": "all", "for": "0.5s"}
SMALL = {"seed": 1, "nodes": 3, "time": "4s", "rate": 50, "keys": 1, "faults": [KILL_ALL]}


def test_a_run_writes_sentinels_shortly_before_a_crash_and_reads_them_afterwards() -> None:
    result = sunder.run(system="txdb", workload="cas-register", **SMALL)
    sentinels = [own for key, own in result.history.by_key().items() if key.startswith("k8000")]
    assert all(
        [op.f for op in own if op.f != "get"] == ["put"] and own[-1].meta.get("final") for own in sentinels
    )
    assert any(own[0].type == "ok" and S / 2 < own[0].end_ns < S for own in sentinels)
    assert result.verdict == "valid"


def test_nothing_succeeds_while_all_nodes_are_dead_and_the_report_names_the_excuse() -> None:
    result = sunder.run(**SMALL)
    [load] = (each.text for each in result.obligations if each.name == "load")
    assert load.endswith(", 0 of them while a fault was active")
    excused = (
        render(result.history, result, {}, title="db", command="")
        .partition('id="excused"')[2]
        .partition("</section>")[0]
    )
    assert "closed-port" in excused and "after the kill at 1.0 s" in excused


def test_the_report_ends_a_fault_on_each_node_separately() -> None:
    history = tell(
        step(1, "kill", "n1", "n2"),
        start(2, "n1"),
        start(5, "n2"),
        step(6, "pause", "n3"),
        step(7, "resume", "n3", seen={"verified": False}),
    )
    kill, pause = read_faults(history, history.nemesis)
    assert [kill.find_end_ns(node) for node in ("n1", "n2")] == [2 * S, 5 * S]
    assert "on n1 at 2" in facts(kill)["Ended"][1] and facts(pause)["Ended"][0] == "never"
