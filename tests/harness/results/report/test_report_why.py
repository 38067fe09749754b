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
from commands import printed, refused
from hypothesis import given
from hypothesis import strategies as st

from sunder.checkers.verdict import Anomaly
from sunder.harness.config.configuration import screen_settings
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.results import unusual
from sunder.harness.results.next_steps import Step, next_commands
from sunder.harness.results.report.page import render
from sunder.harness.results.report.why.payloads import describe
from sunder.harness.results.report.why.section import Clues
from sunder.history import capture as captures
from sunder.history.capture import EVENT_BYTES, Capture, Event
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


def test_long_messages_about_other_keys_are_folded_unless_they_answer() -> None:
    answer = Event(1_003 * MS, "tcp", "n2", "n1", b"stored " * 20, 1_004 * MS)
    rows = list_open_rows(
        report([send(1_001, b"copy k7 41", 1_002), send(1_002, b"gossip " * 20, 1_003), answer])
    )
    assert [row.split()[3] for row in rows if "takes" in row] == ["copy", "stored"]


def report_members(events: Sequence[Event] = ()) -> str:
    """A thread of n2 is held from 1 s until it is killed at 1.2 s. Later, n2 differs from n1."""
    asked = {"nodes": ["n2"], "failpoint": "apply", "hold_ns": 200 * MS}
    seen = {"verified": True, "injected_ns": 1_000 * MS, "after": {"held_ns": 200 * MS}}
    ops = [
        Op("nemesis", "invoke", "kill-at-failpoint", None, asked, time=900 * MS),
        Op("nemesis", "ok", "kill-at-failpoint", None, seen, time=1_210 * MS),
    ]
    for at_ms, node in ((9_000, "n1"), (9_100, "n2")):
        ops += [Op("probe", each, "member-digest", node=node, time=at_ms * MS) for each in ("invoke", "ok")]
    differs = Anomaly(
        kind="diverged", key="n2", message="Members differ", witness=(0, 2, 4), why=("", "", "")
    )
    clues = Clues(events, list_steps=lambda node, at_ns: [Step("dump", f"--core {node}@{at_ns // MS}ms")])
    result = sample_runs.results(*sample_runs.verdicts(differs))
    return render(
        History(Header(nodes=("n1", "n2", "n3")), ops), result, {}, title="run", command="", clues=clues
    )


def test_a_member_that_differs_is_shown_at_its_fault_and_offered_for_a_dump() -> None:
    other = Event(999 * MS, "tcp", "n1", "n3", b"entry", 1_000 * MS)
    page = report_members([send(998, b"entry", 999), other, send(5_000, b"later entry", 5_001)])
    assert [row for row in list_open_rows(page) if "entry" in row] == ["n1 → n2 entry takes 1 ms"]
    assert "--core n2@9100ms" in page
    assert "Last answer about n2" not in page


def test_the_comparison_of_members_and_the_logs_of_other_members_open_nothing() -> None:
    lines = [
        Event(at_ms * MS, "log", node, "", b"tick\n")
        for at_ms, node in ((999, "n1"), (999, "n2"), (9_099, "n2"))
    ]
    assert [row for row in list_open_rows(report_members(lines)) if "tick" in row] == ["n2 tick"]


def test_a_value_that_reaches_many_similar_files_is_folded() -> None:
    writes = [Event((9_000 + n) * MS, "write", "n1", f"snapshot.{n}", b"k7 41") for n in range(99)]
    assert sum("snapshot" in row for row in list_open_rows(report(writes))) == 6


def test_pages_that_change_during_a_hold_come_before_the_kill() -> None:
    def write(at_ms: int, node: str, index: int) -> Event:
        return Event(at_ms * MS, "write", node, "db", (b"index\0%c" % index).ljust(512, b"\0"))

    hold = Event(1_000 * MS, "hold", "n2", "", b"is held", 1_200 * MS)
    events = [write(500, "n2", 7), hold, write(1_140, "n1", 8), write(1_150, "n2", 9), write(1_500, "n2", 1)]
    held, written, killed, asked, *_ = list_open_rows(report_members(events))
    assert held == "n2 is held"
    assert written.endswith("changed since 0.500000: byte 6 (after index) <07> → <09>")
    assert "kill-at-failpoint" in killed and "member-digest" in asked


def test_the_bar_of_a_fault_begins_when_it_is_injected() -> None:
    assert "kill-at-failpoint by nemesis at 1.000 s" in report_members()


def test_without_an_earlier_fault_only_errors_stand_out() -> None:
    page = report_members([Event(5_000 * MS, "log", "n1", "", b"WARN lost a peer\nERROR gap in the log\n")])
    assert [row for row in list_open_rows(page) if re.search("peer|gap", row)] == ["n1 ERROR gap in the log"]
    assert "no earlier fault shows" in page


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
    assert list_open_rows(page)[2:-2] == ["n2 dropped 3 entries"]
    counted = re.findall(r"<li><b>(\d+).</b><span>(\w+)</span><code>(.*?)<", page)
    assert counted == [("1", "clients", "no shard 8"), ("2", "n2", "dropped 3 entries")]


def test_lines_that_a_green_run_has_with_other_numbers_are_usual() -> None:
    usual = unusual.list_errors(HISTORY)
    usual.update(unusual.list_templates({"n1": '{"ts": 1, "msg": "3ebc01 leads", "peer": "a"}'}))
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
    assert any(re.match(r"n\d → n\d \[", row) for row in list_open_rows(file.read_text()))

    replay = re.findall(r'"command"><code>(.*?)<', index)[0]
    assert re.findall(r"<dt>Repeat the [a-z ]+</dt>.*?<code>(.*?)<", file.read_text()) == [replay]

    words = ["report", str(file.parent), "--pcap", str(tmp_path / "traffic.pcap")]
    printed(words)
    with (tmp_path / "traffic.pcap").open("rb") as traffic:
        assert {dpkt.ip.IP(packet).src[-1] for _, packet in dpkt.pcap.Reader(traffic)} == {1, 2, 3}
    assert "run in lockstep" in refused(["replay", str(file.parent), "--core", "n1@1s"])

    for name in (run_files.CAPTURE, run_files.UNUSUAL):
        (file.parent / name).write_bytes(gzip.compress(b"\x91" * 10_000))
    assert "no readable capture" in refused(words)
    printed(words[:2])
