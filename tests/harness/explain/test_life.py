"""The life of a key in the built-in store: the graph of its versions, the lanes of its replicas, and the decisive step."""

import re
from pathlib import Path

import msgspec
import pytest
import sample_runs
from commands import python
from replica_truth import check_bug

from sunder.checkers.figures.counts import Figures, SiblingCounts
from sunder.checkers.running import check_all
from sunder.harness.explain import explanation
from sunder.harness.explain.case import Case
from sunder.harness.explain.explanation import Evidence
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.judging.result import Result
from sunder.harness.results.report.page import render
from sunder.history.capture import Event
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse
from sunder.store import frames, log, messages, steps, versions
from sunder.store.changes import Noted, Report, State
from sunder.store.replica import pack_payload
from sunder.store.versions import EMPTY, Record, Version

MS = 1_000_000
HEADER = Header(system="dynamo", nodes=("n1", "n2"), guarantees={"lost_writes": "causal", "siblings": True})


def put(value: int, *context: int) -> str:
    return f"0 invoke put {value} key=x context=[{','.join(map(str, context))}]\n0 ok put {value} key=x\n"


def get(*values: int) -> str:
    return f"1 invoke get key=x final=true\n1 ok get [{','.join(map(str, values))}] key=x\n"


def record(actor: int, value: int) -> Record:
    return Record(((actor, 1, 0),), (Version(actor, 1, 0, b'{"id":%d}' % value),))


def judge(text: str, checker: str = "lost_writes") -> tuple[History, Result]:
    history = History(
        HEADER, [msgspec.structs.replace(e, time=MS * (at + 1)) for at, e in enumerate(parse(text).events)]
    )
    return history, sample_runs.results(*check_all(history, [checker]))


def explain(text: str, evidence: Evidence, checker: str = "lost_writes") -> explanation.Explanation:
    history, result = judge(text, checker)
    return explanation.explain(RunData(history, result.anomalies), result.anomalies[0], (), evidence)


def tell(text: str, evidence: Evidence) -> list[str]:
    return [" ".join(each.split()) for each in explanation.write_text(explain(text, evidence))]


def list_boxes(text: str) -> list[str]:
    history, result = judge(text)
    result = msgspec.structs.replace(result, figures=Figures(siblings=SiblingCounts(answers=1)))
    page = render(history, result, {}, title="run", command="")
    return [*dict.fromkeys(re.findall(r'<g class="box-\w*"><title>(.*?)</title>', page))]


def test_a_history_alone_shows_the_versions_around_a_lost_write() -> None:
    text = put(1) + put(2, 1) + put(3, 1) + get(3)
    assert "versions: put 1; put 2 replaces 1 (lost); put 3 replaces 1" in tell(text, Evidence())
    assert "put 2 lost" in list_boxes(text)


def test_the_life_follows_the_lost_write_although_the_same_answer_has_an_old_sibling() -> None:
    boxes = list_boxes(put(1) + put(2) + put(3, 2) + get(2, 3))
    assert "put 1 lost" in boxes and not any("should be gone" in each for each in boxes)


@pytest.mark.parametrize(("siblings", "drawn", "note"), [(5, 5, "s"), (9, 6, "6 drawn")])
def test_all_siblings_are_drawn_or_the_answer_says_how_many_are(siblings: int, drawn: int, note: str) -> None:
    *puts, answer = list_boxes("".join(map(put, range(siblings + 1))) + get(*range(1, siblings + 1)))
    assert len(puts) == 1 + drawn and f"{siblings} siblings" in answer and answer.endswith(note)


def test_a_key_with_a_thousand_writes_shows_only_a_few() -> None:
    boxes = list_boxes("".join(put(n + 1, n) for n in range(1_000)) + put(2_000, 999) + get(1_000))
    assert "put 2000 lost" in boxes and len(boxes) <= 8


def test_a_green_report_shows_the_most_siblings_and_the_write_that_resolved_them() -> None:
    seen = "1 invoke get key=x\n1 ok get [1,2] key=x\n"
    assert list_boxes(put(1) + put(2) + seen + put(3, 1, 2) + get(3)) == [
        "put 1 0.001 s, sibling",
        "put 2 0.003 s, sibling",
        "put 3 0.007 s, acknowledged",
        "get returns 1, 2 0.006 s",
    ]


def test_overlapping_polls_of_real_nodes_give_each_change_once() -> None:
    def poll(at_ms: int, *states: State) -> Event:
        report = Report(4 * MS, 0, {"b/x": [*states]}, {})
        return Event(at_ms * MS, "note", "n1", "", msgspec.json.encode(report), at_ms * MS, size=4 * MS)

    polls = [
        poll(4, State(4 * MS, None, EMPTY), State(3 * MS, "write", record(7, 1))),
        poll(
            5,
            State(4 * MS, None, EMPTY),
            State(4 * MS, "write", record(7, 1)),
            State(0, "read", record(8, 2)),
        ),
    ]
    told = tell(put(1) + put(2) + get(2), Evidence(polls=polls))
    assert [each for each in told if " n1 holds" in each] == [
        "At 0.005000 s, n1 holds the value 2 (clock {b:1}) by read repair. So it loses put 1. It had held the value 1 (clock {a:1}).",
        "0.001000 s n1 holds the value 1 (clock {a:1}) after a write",
        "> 0.005000 s n1 holds the value 2 (clock {b:1}) by read repair <- loses 1",
    ]


def report(node: str, *states: State, steps: tuple[Noted, ...] = ()) -> Event:
    """A poll at 10 ms, whose times may be off by 1 ms."""
    content = Report(10 * MS, 0, {"b/x": [State(10 * MS, None, EMPTY), *states]}, {}, [*steps])
    return Event(10 * MS, "note", node, "", msgspec.json.encode(content), 11 * MS, size=10 * MS)


@pytest.mark.parametrize(("source", "blamed"), [(("Write", "n2"), "n2"), (None, "")])
def test_of_two_real_nodes_that_go_wrong_at_once_only_the_sender_is_blamed(source, blamed) -> None:
    had = State(9 * MS, "write", record(7, 1))
    polls = [
        report("n1", had, State(5 * MS + 1_000, "write", record(8, 2), source)),
        report("n2", had, State(5 * MS, "write", record(8, 2))),
    ]
    found = explain(put(1) + put(2) + get(2), Evidence(polls=polls))
    assert found.node == blamed and found.period_ns == pytest.approx((4 * MS, 6 * MS), abs=1_000)


def test_a_real_node_that_sends_a_wrong_record_is_blamed_and_not_the_one_that_merges_it() -> None:
    wrong = Record(((7, 1, 0), (8, 1, 0)), record(8, 2).versions)
    own = State(9 * MS, "write", record(7, 1)), State(5 * MS, "read", wrong, ("Write", "n2"), wrong)
    found = explain(put(1) + put(2) + get(2), Evidence(polls=[report("n1", *own), report("n2")]))
    assert found.node == "n2" and "n2 sends the value 2 (clock {a:1 b:1}) to n1" in found.clues[0]


def test_a_coordinator_that_counts_a_quorum_for_a_record_without_the_put_is_blamed() -> None:
    counted = Noted(
        6 * MS + 500, 1, steps.Counted(b"b/x", versions.encode(record(7, 1)), 1, ["n2"], 1, ("n2",))
    )
    polls = [report("n1"), report("n2", State(9 * MS, "write", record(7, 1)), steps=(counted,))]
    found = explain(put(1) + put(2) + get(1), Evidence(polls=polls))
    assert found.node == "n2" and "It counts that for put 2" in found.clues[0]


def test_a_coordinator_that_ignores_the_context_is_blamed_and_not_the_replica_that_then_keeps_both() -> None:
    both = Record(((7, 1, 0), (8, 1, 0)), (*record(7, 1).versions, *record(8, 2).versions))
    merged = State(3 * MS, "write", both, ("Write", "n2"), record(8, 2))
    polls = [
        report("n1", State(9 * MS, "write", record(7, 1)), merged),
        report("n2", State(7 * MS, "write", record(8, 2))),
    ]
    found = explain(put(1) + put(2, 1) + get(1, 2), Evidence(polls=polls), "siblings")
    assert (found.node, found.at_ns) == ("n2", 3 * MS) and "does not replace it" in found.clues[0]


def test_a_real_node_that_deletes_an_undelivered_hint_is_blamed() -> None:
    hint = versions.encode(record(7, 1))
    own = (
        Noted(9 * MS, 1, steps.HintStored(b"b/x", hint, "n1", None)),
        Noted(9 * MS, 2, steps.Counted(b"b/x", hint, 1, ["n2"], 1, ("n1",))),
        Noted(7 * MS, 3, steps.HintDropped(b"b/x", hint, "n1")),
    )
    found = explain(put(1) + get(), Evidence(polls=[report("n1"), report("n2", steps=own)]))
    assert (found.node, found.at_ns) == ("n2", 3 * MS) and "deletes its hint for n1" in found.clues[0]


@pytest.mark.parametrize("has_beginning", [True, False])
def test_a_repair_that_overwrites_a_value_is_decisive_and_not_the_next_put(has_beginning: bool) -> None:
    def step(at_ms: int, node: str, step: steps.Step) -> Event:
        return Event(at_ms * MS, "step", node, "", steps.encode(step))

    def change(at_ms: int, new: Record, cause) -> Event:
        return step(at_ms, "n1", steps.Changed(b"b/x", versions.encode(new), cause))

    # The put takes the next counter of n1's actor, so its clock covers the overwritten value.
    after_put = Record(((7, 2, 0), (8, 1, 0)), (Version(7, 2, 0, b'{"id":3}'),))
    events = [step(-1 if has_beginning else 0, node, steps.Started({}, [], 8)) for node in HEADER.nodes]
    events += [
        change(1, record(7, 1), "write"),
        change(4, record(8, 2), "read"),
        change(5, after_put, "write"),
    ]
    found = explain(put(1) + put(2) + put(3, 2) + get(3), Evidence(events))
    assert found.moment.event == 3 and "by read repair. So it loses put 1" in found.clues[0]


def test_a_replica_that_ignores_a_write_is_blamed_when_the_first_message_arrives() -> None:
    encoded = versions.encode(record(7, 1))
    own = steps.Changed(b"b/x", encoded, "write"), steps.Counted(b"b/x", encoded, 1, [], 0, HEADER.nodes)
    write = messages.encode(messages.Write(5, b"b/x", encoded, "", 0))
    events = [Event(-1, "step", node, "", steps.encode(steps.Started({}, [], 8))) for node in HEADER.nodes]
    events += [Event(MS, "step", "n1", "", steps.encode(each)) for each in own]
    events += [Event(at * MS, "tcp", "n1", "n2", write, (at + 1) * MS) for at in (10, 20)]
    found = explain(put(1) + "2 invoke get key=y\n2 ok get [] key=y\n" * 80 + get(), Evidence(events))
    assert (found.node, found.at_ns) == ("n2", 11 * MS) and "did not store it" in found.clues[0]


def test_a_node_that_passes_a_put_on_and_also_carries_it_out_is_blamed_and_not_the_late_coordinator() -> None:
    def write(at_ms: int, node: str, actor: int) -> Event:
        step = steps.Changed(b"b/x", versions.encode(record(actor, 1)), "write")
        return Event(at_ms * MS, "step", node, "", steps.encode(step))

    events = [Event(-1, "step", node, "", steps.encode(steps.Started({}, [], 8))) for node in HEADER.nodes]
    events += [
        Event(MS, "tcp", "n1", "n2", b'/kv/b/x {"id":1}', 3 * MS),
        write(2, "n1", 7),
        write(3, "n2", 8),
    ]
    found = explain(put(1).replace("key=x", "key=x node=n1") + get(1, 1), Evidence(events), "siblings")
    assert (found.node, found.at_ns) == ("n1", 2 * MS) and "to a second coordinator" in found.clues[0]


def test_a_history_alone_shows_the_fault_during_the_write_although_many_came_later() -> None:
    def fault(name: str, node: str) -> str:
        return "".join(f'nemesis {kind} {name} {{"nodes":["{node}"]}}\n' for kind in ("invoke", "ok"))

    later = (fault("pause", "n1") + fault("resume", "n1")) * 12
    told = tell(fault("kill", "n2") + put(1) + fault("restart", "n2") + later + get(), Evidence())
    assert any(each.endswith("kill n2") for each in told), told


def test_the_store_names_its_messages_and_records() -> None:
    history, result = judge(put(1) + get())
    encoded = versions.encode(record(7, 1))
    events = [
        Event(1, "tcp", "n1", "n2", messages.encode(messages.Write(5, b"b/x", encoded, "n3", 0))),
        Event(2, "write", "n2", "log", frames.encode_frames([pack_payload(log.PUT, b"b/x", encoded)], 0, 0)),
    ]
    traffic = Case(RunData(history, result.anomalies), result.anomalies[0], events).traffic
    assert traffic.describe(0) == 'Write id=5 key="b/x" record=(1 {007:1}) hint_for="n3"'
    assert traffic.describe(1) == 'Record "b/x" (1 {007:1})'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "clue"),
    [
        ("hint-pop-first", "n1 deletes its hint for n3.* but n3 had not stored put 78"),
        ("no-dots", "n5 holds .* the first record that has 1 beside 33"),
        ("merkle-keys-only", "n3 compares its ranges for n2: range 6 is not among those that differ"),
        ("rate-limit-in-bits", r"Anti-entropy is slow. n. waited [\d.]+ s in an exchange"),
        ("replica-acks-unsynced", "confirmed put .* before it was durable"),
    ],
)
def test_the_decisive_step_is_found_and_the_lanes_agree_with_the_simulator(bug: str, clue: str) -> None:
    told = check_bug(bug, seeds=1)
    assert re.search(clue, told) and "true claims" in told and "false claim" not in told


@pytest.mark.slow
def test_slow_convergence_shows_the_replica_that_came_last(tmp_path: Path) -> None:
    faults = "[{at: 0.2s, fault: partition, shape: isolate, nodes: n2, for: 1s}]"
    run = "run --seed 1 --nodes 3 --time 2s --workload register --convergence-max 1ms --faults"
    assert python("-m", "sunder", *run.split(), faults, at=tmp_path).returncode == 1
    page = (tmp_path / "runs/latest/why.txt").read_text()
    assert "The life of k" in page and re.search(r"missing on n\d", page), page
    assert re.search(r"It fell behind at .* during `partition.* It got the write at", page), page
