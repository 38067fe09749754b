"""The explanation of an anomaly: its decisive event, its story, and the section of the report that draws it."""

import gzip
import html
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import dpkt
import msgspec
import pytest
import sample_runs
from commands import printed, refused
from failures import make_anomaly, make_failure
from hypothesis import given
from hypothesis import strategies as st

import sunder
from sunder.checkers.verdict import Anomaly
from sunder.harness.config.configuration import screen_settings
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.explain import explanation, unusual
from sunder.harness.explain.explanation import Evidence, Explanation
from sunder.harness.explain.needs import NeededFault, Needs
from sunder.harness.explain.payloads import describe
from sunder.harness.explain.run.run_data import RunData
from sunder.harness.explain.stacks import Frame, Moment, Thread, summarize
from sunder.harness.explain.story import Row
from sunder.harness.judging import run_files
from sunder.harness.results.next_steps import after_failure
from sunder.harness.results.recording import read_evidence
from sunder.harness.results.report.page import render
from sunder.harness.results.run_folder import SavedRun
from sunder.history import capture as captures
from sunder.history.capture import EVENT_BYTES, Capture, Event
from sunder.history.history import History
from sunder.history.op import Header, Op

MS = 1_000_000
HISTORY = History(
    Header(system="own", nodes=("n1", "n2", "n3")),
    [
        Op(0, "invoke", "put", "k7", 41, node="n1", time=1_000 * MS),
        Op(0, "ok", "put", "k7", 41, node="n1", time=1_010 * MS),
        Op(1, "invoke", "get", "k8", node="n2", time=20_000 * MS),
        Op(1, "fail", "get", "k8", node="n2", time=20_001 * MS, error="no shard 8"),
        Op(1, "invoke", "get", "k7", node="n2", time=60_000 * MS),
        Op(1, "ok", "get", "k7", [], node="n2", time=60_001 * MS),
    ],
)
LOST = make_anomaly(
    "linearizability", kind="lost", key="k7", message="`put 41` is lost", witness=(0, 4), why=("", "")
)


def report(events: Sequence[Event] = (), history: History = HISTORY, **logs: str) -> str:
    result = sample_runs.results(*sample_runs.verdicts(LOST))
    return render(history, result, logs, title="run", command="", evidence=Evidence(events))


def list_rows(page: str) -> list[str]:
    rows = re.findall(r'class="step is-.*?<span>(.*?)</span>', page)
    return [html.unescape(re.sub(r"<.*?>", "", row)).strip() for row in rows]


def explain(
    events: Sequence[Event], anomaly: Anomaly = LOST, history: History = HISTORY, **more: Any
) -> Explanation:
    ordered = sorted(events, key=lambda each: each.at_ns)
    return explanation.explain(RunData(history, [anomaly]), anomaly, (), Evidence(ordered, **more))


def send(at_ms: float, way: str, content: bytes, arrives_ms: float | None, port: int = 40_000) -> Event:
    """`n1>n2` is a request, and `n1<n2` is its reply."""
    one, other = re.split("[<>]", way)
    route = ((one, port), (other, 7_000))
    ends, route = ((one, other), route) if ">" in way else ((other, one), route[::-1])
    return Event(round(at_ms * MS), "tcp", *ends, content, arrives_ms and round(arrives_ms * MS), route)


def write(at_ms: float, node: str, file: str, content: bytes, offset: int = 0) -> Event:
    return Event(round(at_ms * MS), "write", node, file, content, offset=offset, size=len(content))


def store(at_ms: int, node: str, synced_ms: int | None) -> list[Event]:
    sync = Event(at_ms * MS, "sync", node, "wal", b"", synced_ms and synced_ms * MS)
    return [write(at_ms, node, "wal", b"set k7 41", 100), sync]


def act(at_ms: int, kind: Any, node: str, file: str = "", content: bytes = b"", **more: Any) -> Event:
    return Event(at_ms * MS, kind, node, file, content, at_ms * MS, **more)


PUT = [send(1_000, "client>n1", b"put k7 41", 1_001), send(1_009, "client<n1", b"done", 1_010)]
GET = [send(60_000, "client>n2", b"get k7", 60_000.2), send(60_000.8, "client<n2", b"none", 60_001)]
COPIED = [
    *PUT,
    *store(1_001, "n1", 1_002),
    send(1_002, "n1>n3", b"copy k7 41", 1_003),
    *store(1_003, "n3", 1_004),
]


ANSWER = "n2 made the answer `get of k7 -> nothing` at 60.000800 s."


def find_decisive(found: Explanation) -> tuple[str, str]:
    [row] = [each for each in found.story if each.is_decisive]
    return row.node, row.text


def test_a_full_page_loses_lines_of_its_longest_parts_but_keeps_the_stack_and_the_decisive_event() -> None:
    page = explain([*COPIED, *GET])
    threads = [Thread((Frame(f"handler{i}"),), state="waits for a lock") for i in range(50)]
    [decisive] = [each for each in page.story if each.is_decisive]
    others = [each for each in page.story if each is not decisive] * 9
    full = msgspec.structs.replace(
        page,
        witness=["witness"] * 18,
        clues=["clue"] * 20,
        story=[*others, decisive, *others],
        stacks=(stacks := summarize(Moment("n1", 0), "kv", threads)),
    )
    lines = [each.strip() for each in explanation.write_text(full)]
    assert len(lines) == explanation.PAGE_LINES and sum(each.startswith(">") for each in lines) == 1
    assert {each.strip() for each in stacks.write_lines()} <= {*lines}
    assert len([stacks.title, *stacks.write_lines()]) <= 14


# A lost write


def test_files_that_cannot_be_read_accuse_nobody_and_the_page_says_so() -> None:
    packed = [write(1_002, node, "wal", b"\xff\xfe") for node in ("n1", "n3")]
    found = explain([*PUT, *packed, act(2_000, "unlink", "n3", "wal"), *GET])
    assert found.clues[0] == ANSWER and "compressed, encrypted" in found.lacks[0]


GLUED = [*PUT, *(write(1_002, node, "wal", b"\x07\0keys.k741\x1eG") for node in ("n1", "n3")), *GET]
"""Only the length of the name says where the key ends, as in the files of NATS."""


def use_decoder(monkeypatch: pytest.MonkeyPatch, decoder: Callable[[bytes], str | None]) -> None:
    class Decoding(sunder.Diagnostics):
        def decode(self, content: bytes) -> str | None:
            return decoder(content)

    class Own(sunder.Database):
        diagnostics = Decoding()

    monkeypatch.setitem(DATABASES.data, "own", Own)


@pytest.mark.parametrize("sent", [[], [send(1_001, "n1>n3", b"copy k7 41", 1_002)]])
def test_plain_files_of_an_unknown_format_are_not_called_compressed(sent: list[Event]) -> None:
    [lack] = explain([*GLUED, *sent]).lacks
    assert "`Diagnostics.decode`" in lack and "compressed" not in lack


def test_a_decoder_shows_the_copies_in_files_of_an_unknown_format(monkeypatch: pytest.MonkeyPatch) -> None:
    use_decoder(monkeypatch, lambda content: "set k7 41" if b"k741" in content else None)
    found = explain(GLUED)
    assert not found.lacks and "n1, n3 had written it" in found.clues[1]


def test_the_page_says_once_that_a_decoder_has_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = list[bytes]()

    def decode(content: bytes) -> str:
        calls.append(content)
        if len(calls) > 1:
            raise ValueError(f"call\n{len(calls)}")
        return content.decode()

    use_decoder(monkeypatch, decode)
    found = explain([*COPIED, *GET])
    [lack] = found.lacks
    assert f"an exception in {len(calls) - 1} of {len(calls)} calls, first `ValueError: call 2`." in lack
    assert found.clues[0] == ANSWER


def test_a_write_that_was_acknowledged_too_early_accuses_the_node_that_did_so() -> None:
    copied = [*store(1_001, "n1", 1_002), *store(1_020, "n3", None)]
    found = explain([*PUT, *copied, act(1_500, "loss", "n3", "wal", offset=100, size=9), *GET])
    assert (found.node, found.at_ns) == ("n1", 1_009 * MS)
    assert found.clues == [
        "n1 acknowledged `put 41 to k7` at 1.009000 s. By then, n1 had synced it; no copy was seen on n2, n3.",
        "At 1.500000 s, a fault changed `wal` on n3. That destroyed its unsynced copy of `put 41 to k7`. Then only n1 had it.",
    ]


def test_a_follower_that_replies_before_its_sync_is_accused_in_place_of_the_leader() -> None:
    early = [*COPIED[:-2], *store(1_003, "n3", None), send(1_004, "n1<n3", b"stored", 1_005)]
    found = explain([*early, act(1_500, "loss", "n3", "wal", offset=104, size=1), *GET])
    assert found.clues[0] == "n3 replied `stored` to n1 at 1.004000 s, before it had synced `put 41 to k7`."
    assert find_decisive(found) == ("n3", "stored")


def test_a_missing_sync_is_not_decisive_if_no_copy_is_lost() -> None:
    assert explain([*COPIED[:-2], *store(1_003, "n3", None), *GET]).clues[0] == ANSWER


@pytest.mark.parametrize(
    ("file", "offset", "size", "was"),
    [("", 0, 0, "synced"), ("wal", 0, 4096, "synced"), ("wal", 4096, 4096, "unsynced")],
)
def test_a_sync_may_cover_all_files_or_some_pages(file: str, offset: int, size: int, was: str) -> None:
    sync = act(1_004, "sync", "n3", file, offset=offset, size=size)
    found = explain([*COPIED[:-1], sync, act(2_000, "unlink", "n3", "wal"), *GET])
    assert f"its {was} copy" in found.clues[0]


def test_no_later_sync_saves_a_copy_after_a_failed_one() -> None:
    failed = [
        *store(1_003, "n3", None),
        act(1_003, "disk", "n3", "wal", b"it fails"),
        act(1_004, "sync", "n3", "wal"),
    ]
    found = explain([*COPIED[:-2], *failed, act(1_500, "loss", "n3", "wal", offset=100, size=9), *GET])
    assert "n3 had written it without a completed sync" in found.clues[0]


@pytest.mark.parametrize(
    ("events", "sentence", "row"),
    [
        (
            [act(2_000, "truncate", "n3", "wal", offset=104, size=5)],
            "truncated `wal` to 104 bytes",
            "truncates wal",
        ),
        ([act(2_000, "unlink", "n3", "wal")], "deleted `wal`", "deletes wal"),
        ([write(2_000, "n3", "wal", b"set k8 9", 102)], "overwrote a part of `wal`", "writes wal: set k8 9"),
        (
            [write(1_999, "n3", "new", b"set k7 40"), act(2_000, "rename", "n3", "wal", b"new")],
            "renamed `new` over `wal`",
            "renames new to wal",
        ),
        (
            [act(1_500, "rename", "n3", "old", b"wal"), act(2_000, "unlink", "n3", "old")],
            "deleted `old`",
            "deletes old",
        ),
        (
            [act(1_500, "link", "n3", "old", b"wal"), act(2_000, "truncate", "n3", "old")],
            "truncated `old` to 0 bytes",
            "truncates old",
        ),
        (
            [act(1_500, "exchange", "n3", "wal", b"old"), act(2_000, "unlink", "n3", "old")],
            "deleted `old`",
            "deletes old",
        ),
    ],
)
def test_the_event_that_leaves_too_few_copies_is_decisive(
    events: list[Event], sentence: str, row: str
) -> None:
    found = explain([*COPIED, *events, act(3_000, "unlink", "n1", "wal"), *GET])
    assert found.clues == [
        f"At 2.000000 s, n3 {sentence}. That destroyed its synced copy of `put 41 to k7`. Then only n1 had it."
    ]
    assert find_decisive(found)[1].startswith(row)


@pytest.mark.parametrize(
    "events",
    [
        [act(2_000, "truncate", "n3", "wal", offset=109, size=5)],
        [write(2_000, "n3", "wal", b"set k7 41 set k8 9", 100)],
        [write(1_999, "n3", "snapshot", b'{"k6":1,"k7":41}'), act(2_000, "unlink", "n3", "wal")],
        [write(1_999, "n3", "new", b"set k7 41"), act(2_000, "rename", "n3", "wal", b"new")],
        [Event(2_000 * MS, "unlink", "n3", "wal")],
        [act(2_000, "unlink", "n3", "wal"), write(2_500, "n3", "wal", b"set k7 41")],
        [write(1_999, "n3", "table", bytes(range(1, 200))), act(2_000, "unlink", "n3", "wal")],
        [act(1_999, "link", "n3", "old", b"wal"), act(2_000, "unlink", "n3", "wal")],
        [act(1_999, "exchange", "n3", "wal", b"new"), act(2_000, "unlink", "n3", "wal")],
    ],
    ids=[
        "before-the-cut",
        "rewritten",
        "in-a-snapshot",
        "in-the-new-file",
        "failed",
        "repaired",
        "compressed",
        "linked",
        "exchanged",
    ],
)
def test_a_copy_that_may_live_on_is_not_called_destroyed(events: list[Event]) -> None:
    assert explain([*COPIED, *events, *GET]).clues[0] == ANSWER


@pytest.mark.parametrize(
    ("content", "is_copy"),
    [
        (b'{"Key":"k7","Value":"41"}', True),
        (b"$2\r\nk7\r\n$2\r\n41\r\n", True),
        (b"\0\0\0\x02k7\0\0\0\x02417", True),
        (b'{"Key":"k70","Value":"41"}', False),
        (b'{"Key":"k7","Value":"410"}', False),
        (b'{"Key":"k7","Value":"5"},{"Index":41}', False),
        (b"k7 5\nindex 41", False),
        (b'"k7":"5","k8":"41"', False),
        (b'{"Key":"k7","Value":"large.41.abc"}', True),
        (b"\x0a\x02k7\x12\x80\x31large.41.abc", True),
        (b"k7 large.141.abc", False),
        (b"k7 5\nlarge.41.abc", False),
    ],
)
def test_a_value_is_a_copy_only_beside_its_own_key(content: bytes, is_copy: bool) -> None:
    found = explain([*COPIED, write(1_500, "n2", "wal", content), *GET])
    assert ("no copy was seen on n2" not in found.clues[1]) == is_copy


@pytest.mark.parametrize(("kind", "offset"), [("truncate", 600), ("loss", 100)])
def test_a_large_value_that_has_lost_its_end_is_no_copy(kind: str, offset: int) -> None:
    record = b"set k7 large.41." + b"x" * 1_000
    stored = [write(1_003, "n3", "wal", record, 100), act(1_004, "sync", "n3", "wal")]
    torn = act(2_000, kind, "n3", "wal", record[:500] + bytes(516), offset=offset, size=len(record))
    found = explain([*COPIED[:-2], *stored, torn, *GET])
    assert "Then only n1 had it." in found.clues[0]


@pytest.mark.parametrize(
    ("f", "value", "begin_ms", "snapshot"),
    [
        ("cas", [41, 50], 30_000, b'{"k7":50}'),
        ("put", 50, 1_005, b'{"k7":50}'),
        ("delete", None, 30_000, b"{}"),
        ("get", None, 30_000, b"\x02k7\xc0\x29" * 20),
    ],
    ids=["compare-and-set", "concurrent put", "delete", "encoded value"],
)
def test_a_compaction_that_may_be_right_is_not_accused(
    f: str, value: Any, begin_ms: int, snapshot: bytes
) -> None:
    other = [
        Op(2, "invoke", f, "k7", value, node="n1", time=begin_ms * MS),
        Op(2, "ok", f, "k7", [41] if f == "get" else value, node="n1", time=30_001 * MS),
    ]
    history = History(HISTORY.header, sorted([*HISTORY.events, *other], key=lambda op: op.time))
    compacted = [
        each
        for node in ("n1", "n3")
        for each in (write(31_000, node, "snapshot", snapshot), act(31_001, "unlink", node, "wal"))
    ]
    compacted += [  # a later compaction replaces the snapshot
        each
        for node in ("n1", "n3")
        for each in (write(32_000, node, "new", snapshot), act(32_001, "rename", node, "snapshot", b"new"))
    ]
    found = explain([*COPIED, *compacted, *GET], msgspec.structs.replace(LOST, witness=(0, 6)), history)
    assert found.clues[0] == ANSWER and not any("synced it" in each for each in found.clues)


def test_a_value_that_was_only_in_memory_accuses_the_acknowledgement() -> None:
    put = [PUT[0], send(1_009, "client<n1", b"\n", 1_010), send(1_002, "n1>n3", b"copy k7 41", 1_003)]
    assert explain([*put, act(2_000, "exit", "n1"), *GET]).clues == [
        "n1 acknowledged `put 41 to k7` at 1.009000 s. By then, n1, n3 had only received it; no copy was seen on n2.",
        "The process of n1 ended at 2.000000 s. sunder saw it write no file since it had received the value.",
    ]


def test_an_acknowledgement_is_not_accused_if_even_the_request_was_illegible() -> None:
    other = [
        Op(2, "invoke", "put", "k9", 52, node="n1", time=500 * MS),
        Op(2, "ok", "put", "k9", 52, node="n1", time=510 * MS),
    ]
    legible = [send(500, "client>n1", b"put k9 52", 501, 40_001), send(502, "n1>n3", b"copy k9 52", 503)]
    illegible = [send(1_000, "client>n1", b"put k7 reply-to:Xk5 41", 1_001), PUT[1]]  # `k5` looks like a key
    history = History(HISTORY.header, [*other, *HISTORY.events])
    found = explain([*legible, *illegible, *GET], msgspec.structs.replace(LOST, witness=(2, 6)), history)
    assert found.clues[0] == ANSWER


def test_a_write_to_a_replaced_file_accuses_the_event_that_replaced_it() -> None:
    events = [*PUT, *GET]
    for node in ("n1", "n3"):
        events += [write(100, node, "wal", b"set k1 1"), write(1_002, node, "wal (deleted)", b"set k7 41")]
        events += [act(ms, "rename", node, "wal", b"wal.new") for ms in (500, 700)]
    assert explain(events).clues == [
        "At 0.500000 s, n1 renamed `wal.new` over `wal`, but it kept writing to the old file.",
        "At 1.002000 s, it wrote `put 41 to k7` there. No later process can open that file.",
    ]


def test_a_reader_that_has_destroyed_its_own_copy_is_accused_of_that() -> None:
    found = explain([*COPIED, *store(1_005, "n2", 1_006), act(2_000, "unlink", "n2", "wal"), *GET])
    assert (find_decisive(found), found.clues[1]) == (("n2", "deletes wal"), ANSWER)


# A wrong answer


@pytest.mark.parametrize(("swap_ms", "is_doubted"), [(1_005, True), (900, False)])
def test_a_concurrent_compare_and_set_may_be_the_wrong_answer(swap_ms: int, is_doubted: bool) -> None:
    ops = [
        *HISTORY.events[:2],
        Op(2, "invoke", "cas", "k7", [1, 2], node="n1", time=swap_ms * MS),
        Op(2, "ok", "cas", "k7", [1, 2], node="n1", time=(swap_ms + 1) * MS),
        Op(1, "invoke", "get", "k7", node="n2", time=60_000 * MS),
        Op(1, "ok", "get", "k7", [2], node="n2", time=60_001 * MS),
    ]
    history = History(HISTORY.header, sorted(ops, key=lambda op: op.time))
    witness = tuple(op.index for op in history.client)
    found = explain(GET, Anomaly(kind="stale-read", key="k7", message="", witness=witness), history)
    assert any("allows a second reading" in each for each in found.clues) == is_doubted


def test_a_safe_write_accuses_the_reader_which_has_asked_nobody() -> None:
    assert explain([*COPIED, send(59_000, "n1>n2", b"beat", 59_000.8), *GET]).clues == [
        ANSWER,
        "`put 41 to k7` had been acknowledged. At the time of the answer, n1, n3 had synced it; no copy was seen on n2.",
        "No message of another node reached it between the request and the answer, nor in the 999 ms before.",
    ]


def test_an_answer_is_followed_back_past_the_node_that_passed_it_on() -> None:
    passed = [send(60_000.2, "n2>n3", b"get k7", 60_000.4), send(60_000.5, "n2<n3", b"none", 60_000.8)]
    other = [
        send(60_000.3, "n2>n3", b"put k7 50", 60_000.4, 40_001),
        send(60_000.3, "n2>n1", b"beat", 60_000.4),
    ]
    found = explain([*COPIED, *passed, *other, *GET])
    assert (
        found.clues[0]
        == "n3 made the answer `get of k7 -> nothing` at 60.000500 s, and n2 only passed it on."
    )
    assert find_decisive(found) == ("n3", "none")


def test_a_node_that_asks_a_quorum_makes_its_answer_itself() -> None:
    asked = [send(60_000.2, f"n2>{each}", b"get k7", 60_000.4) for each in ("n1", "n3")]
    assert explain([*COPIED, *asked, send(60_000.5, "n2<n3", b"none", 60_000.8), *GET]).clues[0] == ANSWER


def test_a_follower_that_stores_the_write_which_it_has_passed_on_is_not_accused() -> None:
    passed = [
        send(1_001, "n1>n3", b"put k7 41", 1_002),
        *store(1_002, "n3", 1_003),
        send(1_003, "n3>n1", b"copy k7 41", 1_004, 40_001),
        *store(1_004, "n1", None),
        send(1_008, "n1<n3", b"done", 1_009),
    ]
    found = explain([*PUT, *passed, act(1_500, "loss", "n1", "wal", offset=100, size=9), *GET])
    assert found.clues[0].startswith("n3 acknowledged")


def test_a_late_reply_is_shown_where_it_arrives_and_other_traffic_is_left_out() -> None:
    old = [send(30_000, "n2>n1", b"may I read?", 30_001), send(30_001, "n2<n1", b"you may", 60_000.8)]
    beats = [send(59_900 + n, "n1>n3", b"beat", 59_900.5 + n) for n in range(100)]
    story = explain([*COPIED, *old, *beats, *GET]).story
    assert Row(60_000_800_000, "late", "n1", "you may", "n2", "arrives 30 s late") in story
    assert [row.text for row in story if row.kind == "message"] == ["copy k7 41", "may I read?", "none"]


def test_a_later_value_is_not_the_receipt_of_this_one() -> None:
    later = [
        Op(2, "invoke", "put", "k7", 50, node="n2", time=30_000 * MS),
        Op(2, "info", "put", "k7", 50, node="n2", time=30_001 * MS),
    ]
    history = History(HISTORY.header, [*HISTORY.events[:4], *later, *HISTORY.events[4:]])
    events = [*COPIED, send(30_000, "client>n2", b"put k7 50", 30_001, 40_001), *GET]
    found = explain(events, msgspec.structs.replace(LOST, witness=(0, 6)), history)
    assert found.clues[1].endswith("no copy was seen on n2.")


def test_a_holder_that_has_restarted_shows_what_it_wrote_next() -> None:
    found = explain([*COPIED, act(2_000, "start", "n3"), write(2_001, "n3", "wal", b"entry 1", 200), *GET])
    assert "n3 had restarted since writing it." in found.clues
    assert "writes wal: entry 1" in [row.text for row in found.story]


def test_an_old_vote_and_the_restart_after_it_are_in_the_story_but_not_the_work_of_other_clients() -> None:
    beats = [send(ms, "n1>n2", b"beat", ms + 1) for ms in range(2_000, 59_000, 1_000)]
    vote = [send(5_500, "n2>n3", b"vote for me", 5_501, 40_002), send(5_501, "n2<n3", b"yes", 5_502, 40_002)]
    other = send(60_000.3, "n3>n2", b"fetch k8", 60_000.4, 40_003)
    events = [*COPIED, *beats, *vote, act(6_500, "start", "n2", "", b"starts"), other, *GET]
    texts = [row.text for row in explain([*events, send(60_000.3, "n1>n2", b"beat", 60_000.5)]).story]
    assert {"vote for me", "yes", "starts"} <= {*texts} and "fetch k8" not in texts


# No service

WAITING = History(
    HISTORY.header,
    [Op(0, "invoke", "get", "k7", node="n1"), Op(0, "info", "get", "k7", node="n1", time=31_000 * MS)],
)
OUTAGE = make_anomaly("outages", kind="outage", message="", witness=(0,))


def list_beats(node: str, answered_until_ms: int) -> list[Event]:
    beats = [send(ms, f"n1>{node}", b"beat", ms + 1) for ms in range(1, 30_002, 100)]
    return [*beats, *(send(ms + 1, f"n1<{node}", b"ok", ms + 2) for ms in range(1, answered_until_ms, 100))]


def test_the_silent_node_hangs_and_not_the_one_that_repeats_its_message() -> None:
    found = explain([*list_beats("n2", 2_000), *list_beats("n3", 31_000)], OUTAGE, WAITING)
    assert found.clues == [
        "n2 sent nothing after 1.902000 s, although 281 messages reached it until 30.002000 s."
    ]
    assert (found.node, found.at_ns) == ("n2", 30_002 * MS)


def test_a_paused_node_does_not_hang() -> None:
    pause = [
        Op("nemesis", "invoke", "pause", None, {"nodes": ["n2"]}, time=2_000 * MS),
        Op("nemesis", "ok", "pause", None, {"verified": True}, time=2_000 * MS),
    ]
    ops = [
        Op(0, "invoke", "get", "k7", node="n1"),
        *pause,
        Op(0, "info", "get", "k7", node="n1", time=31_000 * MS),
    ]
    assert explain(list_beats("n2", 2_000), OUTAGE, History(HISTORY.header, ops)).node == ""


def test_a_healthy_heartbeat_accuses_nobody() -> None:
    found = explain(list_beats("n2", 31_000), OUTAGE, WAITING)
    assert (found.node, found.clues, found.lacks) == ("", [], ["No single event of this run is decisive."])
    assert [(row.text, row.remark) for row in found.story if row.kind == "message"] == [
        ("beat", "sent 301 times"),
        ("ok", "the reply"),
    ]


def test_an_exchange_that_repeats_only_since_the_outage_is_a_livelock_of_both_sides() -> None:
    usual = [
        each
        for ms in range(-2_000, 0, 100)
        for each in (send(ms, "n1>n2", b"beat", ms + 1), send(ms + 1, "n1<n2", b"ok", ms + 2))
    ]
    refused = [
        msgspec.structs.replace(each, content=each.content.replace(b"ok", b"no"))
        for each in list_beats("n2", 31_000)
    ]
    found = explain([*usual, *refused, *list_beats("n3", 31_000)], OUTAGE, WAITING)
    assert (found.node, found.clues[0]) == (
        "",
        "n1 sent n2 the same message 301 times: `beat`. The reply was `no`.",
    )


@pytest.mark.parametrize(("error", "accused"), [("error: no free slot", "n2"), ("error: n3 is down", "")])
def test_an_error_that_repeats_is_quoted_and_accuses_its_node_unless_it_names_another(
    error: str, accused: str
) -> None:
    lines = [act(ms, "log", "n2", "", f"{error}\n".encode()) for ms in range(-100, 30_000, 4_000)]
    found = explain([*list_beats("n2", 31_000), *lines], OUTAGE, WAITING)
    assert found.clues == [f"n2 logged `{error}` 8 times, from before the run until 27.900000 s."]
    assert found.node == accused


# A crash


def crash(at_ms: int, *trace: str) -> Anomaly:
    return make_anomaly(
        "crashes", kind="crash", message="", obligation="node:n2", node="n2", at_ns=at_ms * MS, trace=trace
    )


def test_a_crash_shows_its_last_input_without_blaming_it() -> None:
    last = [
        send(50_000, "n1>n2", b"beat", 50_001),
        send(50_000.5, "client>n2", b"put k7 5", 50_001),
        act(50_001, "log", "n2", "", b"gap\n"),
        act(50_001, "exit", "n2"),
    ]
    found = explain(last, crash(50_200, "gap"))
    assert found.clues == ["n2 logged `gap` at 50.001000 s, and exited."]
    assert [row.text for row in found.story] == ["beat", "put k7 5", "gap"]


@pytest.mark.parametrize(("crash_ms", "is_later"), [(70_000, True), (50_000, False)])
def test_a_crash_names_a_wrong_answer_that_came_before_it(crash_ms: int, is_later: bool) -> None:
    events = sorted([*COPIED, *GET, act(crash_ms, "exit", "n2")], key=lambda each: each.at_ns)
    run = RunData(HISTORY, [crashed := crash(crash_ms), LOST])
    found = explanation.explain(run, crashed, (), Evidence(events), [LOST])
    earlier = f"Another anomaly of this run began earlier, and may be the cause: {ANSWER}"
    assert (earlier in found.clues) == is_later
    assert found.at_ns == crash_ms * MS


def test_a_failed_start_belongs_to_its_own_process_and_names_the_damage_of_the_file_that_it_read() -> None:
    seen = {"verified": True, "injected_ns": 1_000 * MS}
    fault = [
        Op("nemesis", "invoke", "power-loss", None, {"nodes": ["n2"]}, time=1_000 * MS),
        Op("nemesis", "ok", "power-loss", None, seen, time=1_000 * MS),
    ]
    events = [
        act(995, "log", "n2", "", b"harmless\n"),
        act(1_000, "exit", "n2"),
        *(act(1_000, "loss", "n2", file, offset=512, size=20) for file in ("wal", "other")),
        act(1_010, "start", "n2"),
        act(1_011, "open", "n2", "wal"),
        act(1_012, "exit", "n2"),
    ]
    assert explain(events, crash(1_200, "harmless"), History(HISTORY.header, fault)).clues == [
        "n2 exited at 1.012000 s.",
        "Its process had started at 1.010000 s, after power-loss n2 at 1.000000 s.",
        "It had opened `wal`, in which the fault had changed 20 bytes, the first of them byte 512.",
    ]


def test_a_failed_start_shows_how_the_file_that_it_read_last_was_made() -> None:
    made = [
        act(1, "open", "n2", "new"),
        write(2, "n2", "new", b"state"),
        act(2, "rename", "n2", "old", b"new"),
    ]
    later = [write(ms, "n2", "wal", b"entry") for ms in range(10, 20)]
    restart = [act(100, "exit", "n2"), act(110, "start", "n2"), act(111, "open", "n2", "old")]
    story = explain([*made, *later, *restart, act(112, "exit", "n2")], crash(200)).story
    assert [row.text for row in story[:3]] == ["opens new", "writes new: state", "renames new to old"]


# The page


def test_the_report_draws_the_story_and_marks_the_value() -> None:
    wrong_clock = [
        Event(60_000 * MS, "log", "n2", "", each) for each in (b"2031-01-01 00:00:00 <script>", b" is late\n")
    ]
    page = report(sorted([*COPIED, *wrong_clock, *GET], key=lambda each: each.at_ns))
    assert {"n1 → n3 copy k7 41", "n3 writes wal: set k7 41 synced at 1.004000 s", "n2 <script> is late"} <= {
        *list_rows(page)
    }
    assert "copy <mark>k7</mark> <mark>41</mark>" in page


def test_leaders_are_in_the_story() -> None:
    seen = {"leaders": [[0, "n1"], [2_000 * MS, "n3"], [3_000 * MS, "n3"], [70_000 * MS, "n2"]]}
    story = explain(GET, environment=seen).story
    assert [(row.at_ns, row.node) for row in story if row.kind == "leader"] == [(0, "n1"), (2_000 * MS, "n3")]


def list_members() -> tuple[Anomaly, History]:
    """A thread of n2 is held from 1 s until it is killed at 1.2 s. Later, n2 differs from n1."""
    asked = {"nodes": ["n2"], "failpoint": "apply", "hold_ns": 200 * MS}
    seen = {"verified": True, "injected_ns": 1_000 * MS, "after": {"held_ns": 200 * MS}}
    ops = [
        Op("nemesis", "invoke", "kill-at-failpoint", None, asked, time=900 * MS),
        Op("nemesis", "ok", "kill-at-failpoint", None, seen, time=1_210 * MS),
    ]
    for at_ms, node in ((9_000, "n1"), (9_100, "n2")):
        ops += [Op("probe", each, "member-digest", node=node, time=at_ms * MS) for each in ("invoke", "ok")]
    differs = make_anomaly(
        "digests", kind="diverged", node="n2", message="Members differ", witness=(0, 2, 4), context=(0,)
    )
    return differs, History(HISTORY.header, ops)


def test_a_fault_that_is_only_near_is_not_blamed_until_an_experiment_needs_it() -> None:
    found = explain([], *list_members())
    assert "failpoint" not in "".join(found.witness) and not found.needs
    assert not found.clues and found.story[0].text.startswith("kill-at-failpoint n2")
    tested = explain(
        [],
        *list_members(),
        needs=[
            Needs(
                failure=make_failure("dynamo", "digests", "diverged"),
                attempts=9,
                needed=[NeededFault(0, 4, 5)],
            )
        ],
    )
    assert re.fullmatch(
        "It needs kill-at-failpoint n2 .*: 4 of 5 attempts fail with it, none without.", tested.needs[0]
    )
    needless = explain(
        [],
        *list_members(),
        needs=[Needs(failure=make_failure("dynamo", "digests", "diverged"), attempts=2, needless=1)],
    )
    assert "kill" not in "".join(explanation.write_text(needless))


def test_pages_that_change_during_a_hold_come_before_the_kill() -> None:
    def page(at_ms: int, node: str, index: int) -> Event:
        return write(at_ms, node, "db", (b"index\0%c" % index).ljust(512, b"\0"))

    hold = Event(1_000 * MS, "hold", "n2", "", b"is held", 1_200 * MS)
    events = [page(500, "n2", 7), hold, page(1_140, "n1", 8), page(1_150, "n2", 9), page(1_500, "n2", 1)]
    held, written, killed, *_ = explain(events, *list_members()).story
    assert (held.text, killed.kind) == ("is held", "fault")
    assert written.remark == "changed since 0.500000 s: byte 6 (after index) <07> → <09>"


def test_commands_name_the_option_that_a_saved_run_may_not_choose() -> None:
    saved = screen_settings(Settings(system="etcd", world="lockstep", options=(("release", "/evil"),)))
    steps = after_failure("run", saved, {})
    assert steps["confirm"].command == "sunder replay run --option release=VALUE --world docker --times 3"


def save(folder: Path, settings: Settings, *anomalies: Anomaly) -> SavedRun:
    return SavedRun(folder, settings, sample_runs.results(*sample_runs.verdicts(*anomalies)), {})


@pytest.mark.parametrize(
    ("world", "is_default", "moments"),
    [
        ("lockstep", True, [""]),
        ("lockstep", False, [" n2@60.000800s"]),
        ("sim", True, [""]),
        ("sim", False, []),
    ],
)
def test_debug_gets_a_moment_unless_it_chooses_this_anomaly_itself(
    tmp_path: Path, world: str, is_default: bool, moments: list[str]
) -> None:
    run = save(
        tmp_path,
        Settings(world=world),
        LOST if is_default else msgspec.structs.replace(LOST, witness=(2, 4)),
    )
    steps = explain([*COPIED, *GET], list_steps=read_evidence(run).list_steps).commands
    stops = [each.command for each in steps if each.purpose.startswith("Stop")]
    assert stops == [f"sunder debug {tmp_path}{each}" for each in moments]


@pytest.mark.parametrize(
    ("system", "world", "advised"),
    [("etcd", "docker", ["lockstep"]), ("etcd", "ssh", []), ("dynamo", "docker", ["sim"])],
)
def test_a_run_without_a_stack_names_only_a_world_that_may_repeat_it(
    tmp_path: Path, system: str, world: str, advised: list[str]
) -> None:
    told = read_evidence(save(tmp_path, Settings(system=system, world=world), LOST)).no_stack
    assert "no stack" in told and re.findall(r"--world (\w+)", told) == advised


def test_a_capture_with_more_events_than_a_run_keeps_is_not_read(tmp_path: Path) -> None:
    for number, expected in ((2, 2), (captures.BYTES_MAX // EVENT_BYTES + 1, 0)):
        packed = captures.pack(msgspec.msgpack.encode([(0, "log", "")] * number), 0)
        (tmp_path / "capture").write_bytes(gzip.compress(packed, 0))
        assert len(captures.read(tmp_path / "capture")) == expected


def test_without_a_capture_new_lines_are_counted_and_ordered_with_the_operations() -> None:
    page = report(
        n2="-1.0 term 1 begins\n+29.0 term 2 begins\n+30.0 dropped 3 entries\n+31.0 dropped 12 entries\n"
    )
    assert "n2 dropped 3 entries and 1 more time" in list_rows(page)
    counted = re.findall(r"<li><b>(\d+).</b><span>(\w+)</span><code>(.*?)<", page)
    assert counted == [("1", "clients", "no shard 8"), ("2", "n2", "dropped 3 entries")]


def test_lines_that_a_green_run_has_with_other_numbers_are_usual() -> None:
    usual = unusual.list_errors(HISTORY)
    usual.update(unusual.list_templates({"n1": '{"ts": 1, "msg": "3ebc01 leads", "peer": "a"}'}))
    red = {"n2": '{"ts": 2, "msg": "ee274c leads", "peer": "b"}\nskipped 4\nskipped 5\nWARN gap'}
    found = unusual.compare_with_green(HISTORY, red, usual, 1, ["a call of repair"])
    assert [(each.template, each.count) for each in found.kinds] == [
        ("WARN gap", 1),
        ("a call of repair", 1),
        ("skipped #", 2),
    ]


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (b"*2\r\n$3\r\nGET\r\n$2\r\nk7\r\n", "*2 $3 GET $2 k7"),
        (b'POST /put HTTP/1.1\r\nHost: n1\r\n\r\n{"key": "azc="}', 'POST /put {"key": base64(k7)}'),
        (b"4\r\n\x08\x03\x10\x00\r\n", "{1:3}"),
        (b"\0\0\x09\0\0\0\0\0\x03" + b"\0\0\0\0\x04\x0a\x02k7", 'DATA(3) {1:"k7"}'),
        (msgspec.msgpack.encode([1, b"k7", {"n": None}]), '[1 "k7" {n:null}]'),
        (b"\x01" + msgspec.msgpack.encode({"Index": 49}), "1 {Index:49}"),
        (b"\xc1\x82\xa7LastLog0\xa4Te", "<c182a7> LastLog <30> <a4> Te"),
        (b"\xff\xfe/znode\xff", "<fffe> /znode <ff>"),
        (b'{"storage": "file"}', '{"storage": "file"}'),
        (b"\0\0", "<00>"),
    ],
)
def test_contents_are_legible_without_a_schema(content: bytes, text: str) -> None:
    assert describe(content) == text


@given(
    st.lists(
        st.binary(max_size=9) | st.sampled_from([b"\0\0\0\5", b"\x91" * 900, b"\x81", b"\x0a", b"\xff" * 9])
    )
)
def test_any_bytes_can_be_described(parts: list[bytes]) -> None:
    assert len(describe(content := b"".join(parts))) <= 10 * len(content)


def test_a_full_capture_loses_its_oldest_events() -> None:
    capture = Capture(2 * (EVENT_BYTES + 1))
    for at_ns in range(5):
        capture.note(at_ns, "n1", "x")
    assert [each.at_ns for each in capture.events] == [3, 4]


@pytest.mark.nightly
def test_a_campaign_shows_why_without_further_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "campaign.yaml").write_text(
        """
        name: campaign
        seeds: 1
        shrink: false
        workers: 1
        defaults: {time: 2s, nodes: 3, workload: register}
        parts:
          - {nemeses: none, seeds: 5}
          - settings:
              - faults: "[{at: 0.2s, fault: partition, between: [[n1], [n2, n3]], for: 1s}, {at: 1.4s, fault: kill, nodes: n2, for: 0.3s}]"
                options: {r: 1, w: 1}
                checkers: [linearizability]
        """
    )
    printed(["campaign", "campaign.yaml"], 1)
    index = (tmp_path / "runs/campaign/index.html").read_text()
    file = tmp_path / "runs/campaign" / re.findall(r'href="([^"]*report.html)"', index)[0]
    assert re.search(r"compared with 5 green runs.*?<code>connection refused</code>", file.read_text())
    assert "The life of k" in (file.parent / "why.txt").read_text()

    replay = re.findall(r'"command"><code>(.*?)<', index)[0]
    assert re.findall(r"<dt>Repeat the [a-z ]+</dt>.*?<code>(.*?)<", file.read_text()) == [replay]

    words = ["report", str(file.parent), "--pcap", str(tmp_path / "traffic.pcap")]
    printed(words)
    with (tmp_path / "traffic.pcap").open("rb") as traffic:
        assert {dpkt.ip.IP(packet).src[-1] for _, packet in dpkt.pcap.Reader(traffic)} == {1, 2, 3}
    assert "no real files" in refused(["debug", str(file.parent), "n1@1s", "--files"])

    for name in (run_files.CAPTURE, run_files.UNUSUAL):
        (file.parent / name).write_bytes(gzip.compress(b"\x91" * 10_000))
    assert "no readable capture" in refused(words)
    printed(words[:2])
