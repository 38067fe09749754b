"""An invalid run of a user's database names the first damage, the node that differs, the fault, and the raw answer."""

import asyncio
from typing import Any

import pytest

import sunder
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Verdict
from sunder.checkers.witness.damage import keep_decided
from sunder.harness.core.client.driver import DriverConnection
from sunder.history.history import History
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.history.recorder import Recorder
from sunder.history.text import parse
from sunder.workloads import WORKLOADS
from sunder.workloads.workload import Options


def put(key: str, value: int, node: str) -> str:
    return f"0 invoke put {value} key={key} node={node}\n0 ok put {value} key={key} node={node}\n"


def get(key: str, value: int | None, node: str) -> str:
    return f"1 invoke get key={key} node={node}\n1 ok get [{value or ''}] key={key} node={node}\n"


def kill(node: str) -> str:
    return f'nemesis invoke kill {{"nodes":["{node}"]}} family=kill\nnemesis ok kill {{"verified":true}}\n'


def make_history(*parts: str) -> History:
    header = Header(system="toy", world="docker", guarantees={"linearizability": True})
    return parse("".join(["nemesis info phase safety\n", *parts]), header)


def judged(*parts: str) -> Verdict:
    return check_all(make_history(*parts), ["linearizability"])[0]


@pytest.mark.parametrize(
    ("later", "kinds"),
    [("", None), (get("x", 1, "n1"), ["lost"]), (get("x", 2, "n1"), ["stale-read"])],
    ids=["open", "lost", "stale"],
)
def test_a_run_does_not_end_at_a_stale_read_that_may_be_a_lost_write(
    later: str, kinds: list[str] | None
) -> None:
    history = make_history(put("x", 1, "n1"), put("x", 2, "n1"), kill("n1"), get("x", 1, "n2"), later)
    decided = keep_decided(history, check_all(history, ["linearizability"], witnesses=False)[0])
    assert (decided and [each.kind for each in decided.anomalies]) == kinds


def test_a_write_that_its_node_has_forgotten_after_a_kill_is_a_lost_write() -> None:
    verdict = judged(put("x", 1, "n1"), put("x", 2, "n1"), kill("n1"), get("x", 1, "n1"), put("x", 3, "n1"))
    assert verdict.reason.startswith("Lost write: get of x (event 7) returned 1, although the put of 2")
    assert "kill" not in verdict.reason
    assert "hit n1 during or after the write" in verdict.anomalies[0].why
    assert [(each.kind, count) for each, count in verdict.by_kind()] == [("lost", 1)]


def test_a_write_that_comes_back_was_only_read_too_early() -> None:
    verdict = judged(put("x", 1, "n1"), put("x", 2, "n1"), kill("n1"), get("x", 1, "n1"), get("x", 2, "n1"))
    assert verdict.reason.startswith("Stale read")


@pytest.mark.parametrize(("is_settled", "kind"), [(False, "stale-read"), (True, "lost")])
def test_an_answer_that_may_come_from_an_old_leader_proves_no_loss(is_settled: bool, kind: str) -> None:
    pause = kill("n2").replace("kill", "pause")
    settle = "nemesis invoke settle {}\n" if is_settled else ""
    verdict = judged(put("x", 1, "n1"), pause, put("x", 2, "n1"), kill("n1"), settle, get("x", 1, "n1"))
    assert [each.kind for each in verdict.anomalies] == [kind]


def test_a_final_read_is_no_lost_write_if_only_another_read_contradicts_it() -> None:
    slow_put = "2 invoke put 2 key=x node=n1\n2 info put 2 key=x node=n1\n"
    final = get("x", 2, "n1").replace("key=x", "key=x final=true")
    verdict = judged(slow_put, put("x", 1, "n1"), get("x", 2, "n1"), get("x", 1, "n2"), final)
    assert [each.kind for each in verdict.anomalies] == ["stale-read"]


def test_one_of_two_concurrent_writes_is_not_lost_if_only_a_read_says_that_it_came_last() -> None:
    begin, end = (f"2 {each} put 1 key=x node=n2\n" for each in ("invoke", "ok"))
    verdict = judged(begin, put("x", 2, "n1"), get("x", 1, "n3"), end, kill("n2"), get("x", 2, "n2"))
    assert [each.kind for each in verdict.anomalies] == ["stale-read"]


def test_the_headline_has_the_first_damage_and_the_node_that_differs() -> None:
    keys = [f"k{i}" for i in range(30)]
    verdict = judged(
        *(put(key, 1, "n1") for key in keys),
        kill("n2"),
        kill("n3"),
        *(get(key, None if node == "n2" else 1, node) for key in keys[::-1] for node in ("n1", "n2", "n3")),
    )
    assert verdict.reason.startswith("Stale read: get of k29 ")
    assert "only n2 gives wrong answers (and" in verdict.reason
    assert "the latest fault of this kind on n2" in verdict.anomalies[0].why
    assert verdict.reason.endswith("(and 29 more anomalies)")


def test_of_two_nodes_that_differ_neither_is_blamed() -> None:
    verdict = judged(put("x", 1, "n1"), get("x", 1, "n1"), get("x", None, "n2"))
    assert "only" not in verdict.reason


GARBAGE = b"caf\xe9 \x1b[2J" + b" and more" * 500


@pytest.mark.parametrize(
    ("workload", "checker", "f", "good", "bad"),
    [
        ("register", "linearizability", "get", None, GARBAGE),
        ("cas-register", "linearizability", "get", None, GARBAGE),
        ("set", "set_full", "read", None, GARBAGE),
        ("counter", "counter", "read", 1, GARBAGE),
        ("bank", "bank", "balances", {"a": 1}, {"a": GARBAGE}),
        ("queue", "queue", "dequeue", None, GARBAGE),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_a_garbled_answer_is_quoted_with_escapes_and_cut(
    workload: str, checker: str, f: str, good: Any, bad: Any
) -> None:
    answers = [good, bad]

    async def answer(*_: Any) -> Any:
        return answers.pop(0)

    kind = type("Odd", (sunder.Client,), dict.fromkeys(("read", "balances", "dequeue"), answer))
    journal = MemoryJournal(Header(system="toy", guarantees={checker: True}))
    recorder = Recorder(journal, lambda: 0)

    async def read_twice() -> None:
        connection = DriverConnection(kind, lambda _: sunder.Node("n1", "", 1), workload=workload)
        client = WORKLOADS[workload].invoker(connection, 0, Options())
        for _ in range(2):
            asked = recorder.invoke(client.prepare(Op(0, "invoke", f, "x")))
            recorder.complete(await client.invoke(asked, recorder))
        client.close()

    asyncio.run(read_twice())
    history: History = read_journal(journal.bytes())
    [phantom] = [each for each in check_all(history, [checker])[0].anomalies if each.kind == "phantom"]
    assert "xe9 \\x1b[2J and more" in phantom.message
    assert phantom.message.isprintable()
    assert len(phantom.message) < 1_100


def test_a_write_that_an_older_one_has_beaten_names_a_wrong_clock() -> None:
    clock = 'nemesis invoke skew {"offsets_ns":{"n1":9}} family=clock\nnemesis ok skew {"verified":true}\n'
    final = "reader invoke get key=x final=true\nreader ok get [1] key=x\n"
    text = "".join(
        ["nemesis info phase safety\n", clock, put("x", 1, "n1"), put("x", 2, "n2"), kill("n2"), final]
    )
    header = Header(system="toy", world="docker", guarantees={"lost_writes": "register"})
    [verdict] = check_all(parse(text, header), ["lost_writes"])
    assert "a clock was wrong during a write" in verdict.anomalies[0].why
