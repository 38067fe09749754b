"""The section of a report that shows what the nodes did around an anomaly."""

import gzip
import html
import re
from collections.abc import Sequence
from pathlib import Path

import dpkt
import msgspec
import pytest
import sample_runs
from commands import printed, python, refused
from hypothesis import given
from hypothesis import strategies as st

from sunder.checkers.verdict import Anomaly
from sunder.harness.common.capture import EVENT_BYTES, Capture, Event
from sunder.harness.judging import run_files
from sunder.harness.results import unusual
from sunder.harness.results.report.page import render
from sunder.harness.results.report.why.payloads import describe
from sunder.harness.results.report.why.section import Clues
from sunder.history.history import History
from sunder.history.op import Header, Op

MS = 1_000_000
HISTORY = History(
    Header(nodes=("n1", "n2")),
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


def report(events: Sequence[Event] = (), **logs: str) -> str:
    result = sample_runs.results(*sample_runs.verdicts(LOST))
    return render(HISTORY, result, logs, title="run", command="", clues=Clues(events))


def list_open_rows(page: str) -> list[str]:
    rows = re.findall(
        r'class="step is-.*?<span>(.*?)</span>', re.sub(r"<details><summary>.*?</details>", "", page)
    )
    return [html.unescape(re.sub(r"<.*?>", "", row)).strip() for row in rows]


def send(at_ms: int, content: bytes, arrives_ms: int | None) -> Event:
    return Event(at_ms * MS, "tcp", "n1", "n2", content, arrives_ms and arrives_ms * MS)


def test_messages_syncs_log_lines_and_operations_have_one_order() -> None:
    page = report(
        [
            send(1_001, b"copy k7 41", None),
            Event(1_002 * MS, "log", "n2", "", b"2031-01-01 00:00:00 <script>"),
            Event(1_003 * MS, "log", "n2", "", b" has a wrong clock\n"),
            Event(1_004 * MS, "sync", "n1", "wal", b"", 1_020 * MS),
        ]
    )
    assert list_open_rows(page)[1:6] == [
        "n1 → n2 copy k7 41 never arrived",
        "n2 <script> has a wrong clock",
        "n1 begins to sync wal",
        "n1 → clients (1) put 41 to k7 → ok",
        "n1 has synced wal began at 1.004000",
    ]
    assert "copy <mark>k7</mark> <mark>41</mark>" in page


def test_the_value_is_followed_far_from_the_witness() -> None:
    page = report([send(29_000, b"copy k7 410", 29_001), send(30_000, b"copy k7 41", 30_001)])
    assert [row for row in list_open_rows(page) if "copy" in row] == ["n1 → n2 copy k7 41 takes 1 ms"]


def test_an_old_message_is_shown_where_it_arrives() -> None:
    rows = list_open_rows(report([send(30_000, b"you may read", 59_999)]))
    assert rows[-3] == "n1 → n2 you may read arrives only now; sent at 30.000 s"


def test_heartbeats_are_folded_but_another_type_of_message_is_not() -> None:
    beats = [send(1_000 + n, bytes([8, 8, 16, n]), 1_001 + n) for n in range(1, 6)]
    page = report([*beats, send(1_007, bytes([8, 5, 16, 1]), 1_008)])
    assert list_open_rows(page)[1:3] == ["n1 → n2 {1:8 2:1} takes 1 ms", "n1 → n2 {1:5 2:1} takes 1 ms"]
    assert "<summary>4 messages</summary>" in page


def test_without_a_capture_new_lines_are_counted_and_ordered_with_the_operations() -> None:
    page = report(
        n2="-1.0 term 1 begins\n+29.0 term 2 begins\n+30.0 dropped 3 entries\n+31.0 dropped 12 entries\n"
    )
    assert list_open_rows(page)[2:-2] == ["n2 dropped 3 entries"]
    counted = re.findall(r"<li><b>(\d+).</b><span>(\w+)</span><code>(.*?)<", page)
    assert counted == [("1", "clients", "no shard 8"), ("2", "n2", "dropped 3 entries")]


def test_lines_that_a_green_run_has_with_other_numbers_are_usual() -> None:
    usual = unusual.list_templates(HISTORY, {"n1": '{"ts": 1, "msg": "3ebc01 leads", "peer": "a"}'})
    red = {"n2": '{"ts": 2, "msg": "ee274c leads", "peer": "b"}\nskipped 4\nskipped 5\nWARN gap'}
    found = unusual.compare_with_green(HISTORY, red, usual, 1)
    assert [(each.template, each.count) for each in found.kinds] == [("WARN gap", 1), ("skipped #", 2)]


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (b"*2\r\n$3\r\nGET\r\n$2\r\nk7\r\n", "*2 $3 GET $2 k7"),
        (b'POST /put HTTP/1.1\r\nHost: n1\r\n\r\n{"key": "azc="}', 'POST /put {"key": base64(k7)}'),
        (b"4\r\n\x08\x03\x10\x00\r\n", "{1:3}"),
        (b"\0\0\x09\0\0\0\0\0\x03" + b"\0\0\0\0\x04\x0a\x02k7", 'DATA(3) {1:"k7"}'),
        (msgspec.msgpack.encode([1, b"k7", {"n": None}]), '[1 "k7" {n:null}]'),
        (b"\xff\xfe/znode\xff", "<fffe> /znode <ff>"),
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


@pytest.mark.slow
def test_a_night_shows_why_without_further_steps(tmp_path: Path) -> None:
    (tmp_path / "night.yaml").write_text(
        """
        name: night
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
    done = python("-m", "sunder", "campaign", "night.yaml", at=tmp_path)
    assert done.returncode == 1, done.stdout + done.stderr
    card = (tmp_path / "runs/night/index.html").read_text()
    file = tmp_path / "runs/night" / re.findall(r'href="([^"]*report.html)"', card)[0]
    for page in (card, file.read_text()):
        assert re.search(r"compared with 1 green run.*?<code>connection refused</code>", page)
    assert any(re.match(r"n\d → n\d \[", row) for row in list_open_rows(file.read_text()))

    words = ["report", str(file.parent), "--pcap", str(tmp_path / "traffic.pcap")]
    printed(words)
    with (tmp_path / "traffic.pcap").open("rb") as traffic:
        assert {dpkt.ip.IP(packet).src[-1] for _, packet in dpkt.pcap.Reader(traffic)} == {1, 2, 3}
    assert "run in lockstep" in refused(["replay", str(file.parent), "--core", "n1@1s"])

    for name in (run_files.CAPTURE, run_files.UNUSUAL):
        (file.parent / name).write_bytes(gzip.compress(b"\x91" * 10_000))
    assert "no readable capture" in refused(words)
    printed(words[:2])
