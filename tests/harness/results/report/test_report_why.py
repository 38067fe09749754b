"""The explanation of an anomaly: its clues, its story, and the section of the report that draws it."""

import gzip
import html
import re
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Any

import dpkt
import msgspec
import pytest
import sample_runs
from commands import printed, refused
from hypothesis import given
from hypothesis import strategies as st

from sunder.checkers.verdict import Anomaly
from sunder.harness.config.configuration import screen_settings
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.results import unusual
from sunder.harness.results.next_steps import next_commands
from sunder.harness.results.report.page import render
from sunder.harness.results.report.run_data import RunData
from sunder.harness.results.report.why import explanation
from sunder.harness.results.report.why.explanation import Evidence, Explanation
from sunder.harness.results.report.why.needs import NeededFault, Needs
from sunder.harness.results.report.why.payloads import describe
from sunder.harness.results.report.why.story import Row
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
LOST = Anomaly(kind="lost", key="k7", message="`put 41` is lost", witness=(0, 4), why=("", ""))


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


def store(at_ms: int, node: str, synced_ms: int | None) -> list[Event]:
    sync = Event(at_ms * MS, "sync", node, "wal", b"", synced_ms and synced_ms * MS)
    return [Event(at_ms * MS, "write", node, "wal", b"set k7 41"), sync]


def note(at_ms: int, node: str, text: bytes) -> Event:
    return Event(at_ms * MS, "note", node, "", text)


PUT = [send(1_000, "client>n1", b"put k7 41", 1_001), send(1_009, "client<n1", b"done", 1_010)]
GET = [send(60_000, "client>n2", b"get k7", 60_000.2), send(60_000.8, "client<n2", b"none", 60_001)]
COPIED = [
    *PUT,
    *store(1_001, "n1", 1_002),
    send(1_002, "n1>n3", b"copy k7 41", 1_003),
    *store(1_003, "n3", 1_004),
]


def test_copies_that_cannot_be_read_accuse_nobody() -> None:
    packed = [send(1_002, "n1>n3", b"\xff\xfe", 1_003), Event(1_003 * MS, "write", "n3", "wal", b"\xff\xfe")]
    found = explain([*PUT, *store(1_001, "n1", 1_002), *packed, *GET])
    assert found.clues == ["n2 gave the answer `get of k7 -> nothing` at 60.000800 s."]


def test_a_write_that_was_acknowledged_too_early_accuses_the_node_that_did_so() -> None:
    found = explain([*PUT, *store(1_001, "n1", 1_002), *store(1_020, "n3", 1_021), *GET])
    assert (found.node, found.at_ns) == ("n1", 1_009 * MS)
    assert found.clues == [
        "n1 acknowledged `put 41 to k7` at 1.009000 s. By then, n1 had synced it; no copy was seen on n2, n3."
    ]


def test_a_node_that_only_passes_a_request_on_is_not_accused() -> None:
    passed = [
        send(1_001, "n1>n3", b"put k7 41", 1_002),
        *store(1_002, "n3", 1_003),
        send(1_008, "n1<n3", b"done", 1_009),
    ]
    assert explain([*PUT, *passed, *store(1_020, "n1", 1_021), *GET]).node == "n3"


@pytest.mark.parametrize(("lost_ms", "accused"), [(1_500, "n3"), (1_005, "n1")])
def test_a_lost_change_accuses_its_node_only_after_the_acknowledgement(lost_ms: int, accused: str) -> None:
    loss = note(lost_ms, "n3", b"the disk drops 1 write to wal")
    found = explain([*COPIED[:-2], *store(1_003, "n3", None), loss, *GET])
    assert found.node == accused
    assert (found.clues[0] == "At 1.500000 s, the disk of n3 drops 1 write to wal.") == (accused == "n3")


def test_a_safe_write_accuses_the_reader_which_has_asked_nobody() -> None:
    found = explain([*COPIED, send(59_000, "n1>n2", b"beat", 59_000.8), *GET])
    assert found.clues == [
        "n2 gave the answer `get of k7 -> nothing` at 60.000800 s. No copy of `put 41 to k7` was seen there.",
        "It had heard from no other node for 1 s.",
    ]


def test_a_reply_to_an_older_question_is_named_and_shown_where_it_arrives() -> None:
    old = [send(30_000, "n2>n1", b"may I read?", 30_001), send(30_001, "n2<n1", b"you may", 60_000.8)]
    found = explain([*COPIED, *old, *GET])
    assert (
        found.clues[1]
        == "It had just read a reply of n1 to a message from 30 s before the request: `you may`."
    )
    assert Row(60_000_800_000, "late", "n1", "you may", "n2", "arrives 30 s late") in found.story


def test_the_story_follows_the_causes_of_the_answer_and_leaves_out_all_else() -> None:
    asked = [send(60_000.2, "n2>n3", b"who leads?", 60_000.4), send(60_000.4, "n2<n3", b"you", 60_000.8)]
    beats = [send(59_900 + n, "n1>n3", b"beat", 59_900.5 + n) for n in range(100)]
    ping = send(60_000.5, "n1>n2", b"\0\0\x08\x06" + bytes(13), 60_000.8)
    texts = [
        row.text for row in explain([*COPIED, *asked, *beats, ping, *GET]).story if row.kind == "message"
    ]
    assert texts[-3:] == ["who leads?", "you", "none"] and texts.count("beat") <= 1 and "" not in texts


def test_a_livelock_is_said_once() -> None:
    ops = [Op(0, "invoke", "get", "k7", node="n1"), Op(0, "info", "get", "k7", node="n1", time=31_000 * MS)]
    rounds = [
        (send(ms, "n1>n2", b"take this snapshot", ms + 1), send(ms + 1, "n1<n2", b"no", ms + 2))
        for ms in range(1, 30_002, 100)
    ]
    found = explain(
        [*chain(*rounds)],
        Anomaly(kind="down", message="Down: while only n3 was paused", witness=(0,)),
        History(HISTORY.header, ops),
    )
    assert found.clues == [
        "n1 sent n2 the same message 301 times in 30 s: `take this snapshot`, and the reply was `no`."
    ]


def test_a_crash_is_explained_by_its_last_input_and_by_a_rare_message() -> None:
    crash = Anomaly(
        kind="crash", message="Crash: n2 exited at 50.002 s", witness=(2,), trace=("gap in the log",)
    )
    beats = [send(40_000 + n, "n1>n2", b"beat", 40_000.5 + n) for n in range(100)]
    vote = [
        send(49_000, "n1>n2", b"vote for me", 49_001, 40_001),
        send(49_001, "n1<n2", b"yes", 49_002, 40_001),
    ]
    last = [send(50_000, "n1>n2", b"beat", 50_001), Event(50_001 * MS, "log", "n2", "", b"gap in the log\n")]
    assert explain([*beats, *vote, *last], crash).clues == [
        "n2 logged `gap in the log` at 50.001000 s.",
        "Its last input came from n1: `beat`.",
        "n1 sent n2 a rare message at 49.000000 s: `vote for me`, and the reply was `yes`.",
    ]


@pytest.mark.parametrize("synced_ms", [None, 1_002])
def test_a_crash_names_a_node_that_has_replied_before_its_sync_and_lost_the_write(
    synced_ms: int | None,
) -> None:
    crash = Anomaly(kind="crash", message="Crash: n2 exited at 50.002 s", witness=(2,))
    copied = [
        send(1_000, "n1>n3", b"copy k7 41", 1_001),
        *store(1_001, "n3", synced_ms),
        send(1_003, "n1<n3", b"ok", 1_004),
    ]
    clues = explain([*copied, note(1_500, "n3", b"the disk drops 1 write to wal")], crash).clues
    promise = "n3 had replied `ok` to n1 at 1.003000 s, before it synced `set k7 41`."
    assert clues == ([] if synced_ms else ["At 1.500000 s, the disk of n3 drops 1 write to wal.", promise])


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
    differs = Anomaly(kind="diverged", key="n2", message="Members differ", witness=(0, 2, 4), context=(0,))
    return differs, History(HISTORY.header, ops)


def test_a_fault_that_is_only_near_is_a_clue_until_an_experiment_needs_it() -> None:
    found = explain([], *list_members())
    assert "failpoint" not in "".join(found.witness) and not found.needs
    assert found.clues[0].startswith("Faults at that time: kill-at-failpoint n2")
    tested = explain(
        [],
        *list_members(),
        needs=[Needs(anomaly="Members differ", attempts=9, needed=[NeededFault(0, 4, 5)])],
    )
    assert re.fullmatch(
        "It needs kill-at-failpoint n2 .*: 4 of 5 attempts fail with it, none without.", tested.needs[0]
    )
    needless = explain([], *list_members(), needs=[Needs(anomaly="Members differ", attempts=2, needless=1)])
    assert "kill" not in "".join(explanation.write_text(needless))


def test_pages_that_change_during_a_hold_come_before_the_kill() -> None:
    def write(at_ms: int, node: str, index: int) -> Event:
        return Event(at_ms * MS, "write", node, "db", (b"index\0%c" % index).ljust(512, b"\0"))

    hold = Event(1_000 * MS, "hold", "n2", "", b"is held", 1_200 * MS)
    events = [write(500, "n2", 7), hold, write(1_140, "n1", 8), write(1_150, "n2", 9), write(1_500, "n2", 1)]
    held, written, killed, *_ = explain(events, *list_members()).story
    assert (held.text, killed.kind) == ("is held", "fault")
    assert written.remark == "changed since 0.500000 s: byte 6 (after index) <07> → <09>"


def test_commands_name_the_option_that_a_saved_run_may_not_choose() -> None:
    saved = screen_settings(Settings(system="etcd", world="lockstep", options=(("release", "/evil"),)))
    commands = dict(next_commands("run", saved))
    assert commands["confirm"] == "sunder replay run --option release=VALUE --world docker --times 3"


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
          - {nemeses: none}
          - settings:
              - faults: "[{at: 0.2s, fault: partition, between: [[n1], [n2, n3]], for: 1s}, {at: 1.4s, fault: kill, nodes: n2, for: 0.3s}]"
                options: {r: 1, w: 1}
                checkers: [linearizability]
        """
    )
    printed(["campaign", "campaign.yaml"], 1)
    index = (tmp_path / "runs/campaign/index.html").read_text()
    file = tmp_path / "runs/campaign" / re.findall(r'href="([^"]*report.html)"', index)[0]
    assert re.search(r"compared with 1 green run.*?<code>connection refused</code>", file.read_text())
    assert any(re.match(r"n\d → n\d \[", row) for row in list_rows(file.read_text()))

    replay = re.findall(r'"command"><code>(.*?)<', index)[0]
    assert re.findall(r"<dt>Repeat the [a-z ]+</dt>.*?<code>(.*?)<", file.read_text()) == [replay]

    words = ["report", str(file.parent), "--pcap", str(tmp_path / "traffic.pcap")]
    printed(words)
    with (tmp_path / "traffic.pcap").open("rb") as traffic:
        assert {dpkt.ip.IP(packet).src[-1] for _, packet in dpkt.pcap.Reader(traffic)} == {1, 2, 3}
    assert "run in lockstep" in refused(["debug", str(file.parent), "n1@1s"])

    for name in (run_files.CAPTURE, run_files.UNUSUAL):
        (file.parent / name).write_bytes(gzip.compress(b"\x91" * 10_000))
    assert "no readable capture" in refused(words)
    printed(words[:2])
