"""Histories, captures and schedules of earlier releases are read in today's form."""

from contextlib import closing

import msgspec
import pytest

from sunder.history import capture
from sunder.history.journal import read_journal
from sunder.history.op import SHORT_VALUES
from sunder.history.stream import JournalStream
from sunder.nemeses.schedule import Schedule, load_schedule


def write(f, value, meta="{}"):
    return f"""{{"format":"sunder-history","version":1,"config":{{"concurrency":1}}}}
{{"process":"probe","type":"invoke","f":"{f}","index":0}}
{{"process":"probe","type":"ok","f":"{f}","value":{value},"meta":{meta},"index":1}}
""".encode()


def test_homes_are_primaries_in_both_readers(tmp_path):
    (file := tmp_path / "history.jsonl").write_bytes(write("homes", '{"x":["n1"]}'))
    assert [each.value for each in read_journal(file).select_observations("primaries")] == [{"x": ["n1"]}]
    with closing(JournalStream(file)) as stream:
        assert [each.f for each in stream.read()] == ["primaries", "primaries"]


def test_an_operation_of_a_client_keeps_its_name():
    assert read_journal(write("homes", "1").replace(b'"probe"', b"0")).client[0].f == "homes"


def test_the_slips_of_a_property_are_its_unreadable_answers():
    history = read_journal(write("evaluations", '{"p":{"answers":9,"slips":[[6,"KeyError"]]}}'))
    assert history.observations[0].value == {"p": {"answers": 9, "unreadable": [[6, "KeyError"]]}}


@pytest.mark.parametrize(
    ("time", "source"),
    [
        ('{"unit":"keys","is_quiet":false}', "change log"),
        ('{"unit":"keys"}', "answers"),
        ('{"unit":"token ranges"}', "digests"),
        ('{"unit":"keys","source":"replica reads"}', "replica reads"),
    ],
)
def test_a_convergence_time_says_how_it_was_observed(time, source):
    assert read_journal(write("convergence", time)).observations[0].value["source"] == source


def test_a_replay_knows_of_a_value_that_came_back_damaged():
    history = read_journal(write(SHORT_VALUES, '"cut"', '{"damaged":true}'))
    assert Schedule.from_history(history).trial_saw_damage is True


@pytest.mark.parametrize(("more", "kills"), [("", True), (',"kills":false', False)])
def test_a_file_error_has_killed_its_node_unless_it_says_otherwise(more, kills):
    fault = f'{{"fault":"error-at-failpoint","nodes":["n1"]{more}}}'
    header = write("", "").splitlines()[0].decode()
    event = f'{{"process":"nemesis","type":"invoke","f":"error-at-failpoint","value":{fault},"index":0}}'
    recovered = Schedule.from_history(read_journal(f"{header}\n{event}\n".encode()))
    saved = load_schedule(f'{{"format":"sunder-schedule","faults":[{{"time":0,"fault":{fault}}}]}}'.encode())
    assert [each.faults[0].fault.kills for each in (recovered, saved)] == [kills, kills]


def test_the_notes_of_a_capture_get_their_kinds(tmp_path):
    """02dbbeb03 has captured these events, with seven fields each."""
    happened = [
        ("write", "/var/lib/sunder/records", b'3d8fe71b {"Key":"k6","Value":"31"}\n'),
        ("note", "", b"the disk fails an fsync of records: a power loss will drop 1 of its writes"),
        ("note", "", b"loses power: no sync completes from now on"),
        ("note", "", b"the process kv ends"),
        ("note", "", b"the disk drops 4 and tears 1 of the last 10 writes to records"),
        ("note", "", b"the process kv starts"),
    ]
    events = [(at, kind, "n2", target, text, None, None) for at, (kind, target, text) in enumerate(happened)]
    (file := tmp_path / "capture").write_bytes(capture.pack(msgspec.msgpack.encode(events), 0))
    read = capture.read(file)
    assert [each.kind for each in read] == ["write", "disk", "note", "exit", "disk", "start"]
    assert isinstance(read, capture.PartialCapture)
    assert read[1].target == "/var/lib/sunder/records"
