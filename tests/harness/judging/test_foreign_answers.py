"""Everything that the answers in another tool's file contain is judged, or named as not judged."""

import json
from pathlib import Path
from typing import Any

import pytest
from commands import printed

import sunder
from sunder.harness.common import exits

Call = tuple[str, Any, Any]


def events(*calls: Call, **fields: Any) -> list[dict[str, Any]]:
    """Returns the events of calls that follow each other. Each call is (f, request, answer)."""
    return [
        event
        for f, request, answer in calls
        for event in (
            {"process": 0, "type": "invoke", "f": f, "value": request},
            {"process": 0, "type": "ok", "f": f, "value": answer, **fields},
        )
    ]


def saved(folder: Path, history: list[dict[str, Any]]) -> str:
    (folder / "history.json").write_text("\n".join(map(json.dumps, history)))
    return str(folder / "history.json")


def as_in_etcd(f: str, value: Any, version: int) -> Call:
    return f, [0, [None, None if f == "read" else value]], [0, [version, value]]


def as_map(f: str, value: Any, version: int) -> Call:
    return f, None if f == "read" else value, {"value": value, "version": version}


WRITES = [("write", 3, 1), ("write", 4, 2), ("write", 3, 3)]


@pytest.mark.parametrize("notation", [as_in_etcd, as_map])
@pytest.mark.parametrize(
    ("last", "said"),
    [
        (("read", 3, 3), "all checks passed"),
        (("read", 3, 1), "Old version"),
        (("write", 5, 2), "Old version"),
        (("write", 5, 3), "One version with two values"),
        (("read", 3, 9), "Version that nobody wrote"),
    ],
)
def test_versions_are_judged(notation: Any, last: tuple[str, Any, int], said: str) -> None:
    calls = [*WRITES, ("read", 3, 3), last]
    result = sunder.check(events(*(notation(*each) for each in calls)))
    assert said in result.message
    assert result.checks[0].not_judged == ""


def test_a_cas_must_find_the_value_of_the_version_before_its_own() -> None:
    first = events(as_in_etcd("write", 3, 1), as_in_etcd("read", 3, 1))
    write, cas = events(as_in_etcd("write", 4, 2)), events(as_in_etcd("cas", [3, 5], 3))
    cas[0]["process"] = cas[1]["process"] = 1
    assert "Wrong version" in sunder.check([*first, write[0], cas[0], write[1], cas[1]]).message


def test_an_unanswered_write_explains_an_unknown_version() -> None:
    lost = {"process": 1, "type": "invoke", "f": "write", "value": 4}
    history = [*events(as_map("write", 3, 1)), lost, *events(as_map("read", 4, 2))]
    assert sunder.check(history).verdict == "valid"


def test_a_revision_may_count_the_writes_to_other_keys() -> None:
    for revision, verdict in ((9, "valid"), (4, "invalid")):
        history = events(("write", 3, 3), revision=5) + events(("read", None, 3), revision=revision)
        assert sunder.check(history).verdict == verdict


def test_versions_are_not_judged_if_a_delete_may_reset_them() -> None:
    history = events(as_map("put", 3, 7), ("delete", None, None), as_map("put", 4, 1), ("get", None, 4))
    result = sunder.check(history)
    assert (result.verdict, result.checks[0].not_judged) == ("valid", "the field :version of answers")


@pytest.mark.parametrize(
    ("history", "said"),
    [
        (events(("write", 3, 3), ("read", None, 3), etag="a"), "the field :etag of answers"),
        (events(("write", 3, {"v": 3, "ttl": 5}), ("read", None, {"v": 3, "ttl": 4})), "the field :ttl"),
        (
            events(("write", 3, [3, 7]), ("read", None, [3, 7])),
            "the values that :read returns; the values that :write returns",
        ),
        (events(("add", 1, 1), ("add", 1, 2), ("read", None, 2)), "the values that :add returns"),
        (
            events(
                ("txn", [["w", "x", 1]], [["w", "x", [1, 7]]]), ("txn", [["r", "x", None]], [["r", "x", 1]])
            ),
            "the values that :txn returns",
        ),
    ],
)
def test_the_console_names_what_no_checker_saw(history: list[Any], said: str, tmp_path: Path) -> None:
    out = " ".join(printed(["check", saved(tmp_path, history)]).out.split())
    assert said in out.partition("unjudged ")[2]


def test_the_user_decides_whether_a_read_of_nil_shows_a_lost_write(tmp_path: Path) -> None:
    file = saved(tmp_path, events(("write", 1, 1), ("read", None, None)))
    assert "`--nil-reads empty`" in " ".join(printed(["check", file], exits.UNKNOWN).out.split())
    assert "returned no value" in printed(["check", "--nil-reads", "empty", file], exits.INVALID).out
    assert "no read succeeded" in printed(["check", "--nil-reads", "failed", file], exits.UNKNOWN).out


def test_an_anomaly_that_needs_no_read_of_nil_is_reported_without_one() -> None:
    result = sunder.check(events(("write", 1, 1), ("read", None, None), ("write", 2, 2), ("read", None, 1)))
    assert result.verdict == "invalid"
    assert "returned 1" in result.message
