"""The default classifier, and the classes of errors in files."""

import pytest

from sunder.history.errors import classify_text
from sunder.history.history import Malformed
from sunder.history.journal import MemoryJournal, read_events, read_journal
from sunder.history.op import Header, Op

TEXTS = {
    "unavailable": [
        "status 503",
        "The cluster is down",
        "Primary stepped down",
        "NoHostAvailable",
        "could not reach the leader",
        "RuntimeError: 503",
        "HTTPError: 502 Server Error: Bad Gateway",
        "rpc error: code = Unavailable desc = no",
        "no leader: Connection refused",
        "the server is shutting down",
        "ConnectionError: Max retries exceeded",
    ],
    "timeout": ["ReadTimeout", "i/o timeout", "StatusCode.DEADLINE_EXCEEDED", "HTTP Error 504", "no answer"],
    "disconnected": [
        "EOFError",
        "read ECONNRESET",
        "BrokenPipeError",
        "Connection aborted",
        "server has gone away",
    ],
    "wrong-role": [
        "NotPrimaryError",
        "READONLY",
        "503: not the leader",
        "the leader is n2",
        "NOTLEADER",
        "not the raft leader",
        "node is not the current leader",
        "writes go to the primary",
        "the leader is at http://n2:80/kv",
        "only the leader accepts writes",
        "writes must go to the primary",
        "status 307",
    ],
    "conflict": [
        "Deadlock found",
        "could not serialize access due to concurrent update",
        "Lock wait timeout exceeded",
        "code = Aborted",
        "status 409",
    ],
    "lost-race": ["HTTPError: 412 Client Error"],
    "damage": [
        "status 503: bad checksum",
        "StatusCode.DATA_LOSS",
        "invalid payload",
        "crc_check failed",
        "bad magic number in segment 4",
        "the checksum does not match",
        "checksum verification failed",
        "incorrect block checksum",
        "the record is damaged",
        "CRC32Check failed",
        "data is gone",
        "OSError: [Errno 30] Read-only file system",
        "disk I/O error",
        '{"url":"http://n1/k","error":"corrupt"}',
        "HTTPError: 507 Server Error for url: http://n1/k?quorum=true",
    ],
    "bug": ["timeout after NullPointerException", "assertion failed", "ConcurrentModificationError"],
    "no-connection": ["no connection: timed out"],
    "connection-refused": ["ConnectionRefusedError", "no connection: dial tcp: connection refused"],
    "other": [
        "status 500",
        "500 Server Error for url: http://n1:80/db/k1?conflicts=true",
        "could not read block 3: read only 0 of 8192 bytes",
        "Object of type bytes is not JSON serializable",
        "no constraint matches the ON CONFLICT specification",
        "key 503 is missing",
        "RuntimeError: 409 bytes missing in segment",
        "the key was removed",
        "duplicate primary key",
        "id is not a valid primary key",
        "cannot upload the preset",
        "could not select a row",
        "BadVersionError",
    ],
}


@pytest.mark.parametrize("error_class", TEXTS)
def test_the_default_class_of_a_text(error_class: str) -> None:
    assert {text: classify_text(text) for text in TEXTS[error_class]} == dict.fromkeys(
        TEXTS[error_class], error_class
    )


def write_journal(error_class: object) -> bytes:
    journal = MemoryJournal(Header())
    journal.append(Op(0, "invoke", "get", index=0))
    journal.append(Op(0, "fail", "get", error="timed out", index=1, error_class=error_class))
    return journal.bytes()


@pytest.mark.parametrize("large", [False, True])
@pytest.mark.parametrize(("recorded", "read"), [("conflict", "conflict"), (None, "timeout")])
def test_a_history_keeps_its_class_or_gets_the_default(recorded: str | None, read: str, large: bool) -> None:
    text = write_journal(recorded)
    history = read_events(Header(), text, text.index(b"\n") + 1, len(text), lambda _: None, large=large)
    assert [op.error_class for op in history.client] == [read]


@pytest.mark.parametrize("nonsense", ["harmless\n\x1b[2J", 7, ["bug"]])
def test_a_history_with_an_unknown_class_is_refused_in_one_line(nonsense: object) -> None:
    with pytest.raises(Malformed, match=r"line 3: .*error_class") as refusal:
        read_journal(write_journal(nonsense))
    assert str(refusal.value).isprintable()
