"""What clients may expect after a backup of the database was restored."""

from __future__ import annotations

from typing import Any

import pytest

from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid
from sunder.history.history import History
from sunder.history.op import NEMESIS, Header, Op


def did(f: str, value: Any = None, answer: Any = None, *, client: int = 0) -> list[Op]:
    """An operation on the key x that succeeds."""
    return [Op(client, "invoke", f, "x", value), Op(client, "ok", f, "x", answer)]


def replaces(value: int, old: list[int]) -> list[Op]:
    return [Op(0, "invoke", "put", "x", value, meta={"context": old}), Op(0, "ok", "put", "x", value)]


def begins(f: str, value: Any = None, *, client: int) -> list[Op]:
    return did(f, value, client=client)[:1]


def ends(f: str, *, client: int) -> list[Op]:
    return did(f, client=client)[1:]


def backup(*during: list[Op]) -> list[Op]:
    return _step("custom", during)


def restore(*during: list[Op], succeeds: bool = True) -> list[Op]:
    return _step("end-custom", during, succeeds=succeeds, heal=True)


def _step(f: str, during: tuple[list[Op], ...], *, succeeds: bool = True, **meta: Any) -> list[Op]:
    return [
        Op(NEMESIS, "invoke", f, meta={"family": "backup", **meta}),
        *(op for ops in during for op in ops),
        Op(NEMESIS, "ok", f, value={"verified": succeeds}),
    ]


def verdict(*parts: list[Op], checker: str = "linearizability") -> Valid:
    header = Header(guarantees={checker: True}, families=("backup",))
    return check_all(History(header, [op for part in parts for op in part]), [checker])[0].valid


OLD, NEW = did("put", 1), did("put", 2)


def reads(*values: int) -> list[Op]:
    return did("get", answer=list(values))


@pytest.mark.parametrize(
    ("parts", "valid"),
    [
        pytest.param((OLD, backup(), NEW, reads(2), restore(), reads(1)), True, id="the backup"),
        pytest.param((OLD, NEW, backup(), restore(), reads(1)), False, id="an older copy"),
        pytest.param((OLD, backup(), NEW, restore(), reads()), False, id="an empty database"),
        pytest.param((OLD, backup(), did("delete"), restore(), reads()), False, id="a delete is undone"),
        pytest.param((OLD, backup(), NEW, restore(), reads(2)), True, id="a later state, from a log"),
        pytest.param((OLD, backup(NEW), restore(), reads(1)), True, id="a write during the backup: lost"),
        pytest.param((OLD, backup(NEW), restore(), reads(2)), True, id="a write during the backup: kept"),
        pytest.param((OLD, backup(), restore(NEW), reads(1)), True, id="a write during the restore"),
        pytest.param((OLD, backup(), NEW, reads(1), restore(), reads(1)), False, id="a stale read before it"),
        pytest.param((OLD, backup(), restore(), NEW, reads(1)), False, id="a stale read after it"),
        pytest.param((OLD, backup(), restore(succeeds=False), reads()), True, id="a failed restore"),
        pytest.param((OLD, backup(), restore()[:1], reads()), True, id="an unfinished restore"),
        pytest.param(
            (OLD, backup(), restore(succeeds=False), reads(), restore(), reads()),
            False,
            id="the second attempt",
        ),
        pytest.param(
            (OLD, backup(), restore(succeeds=False), NEW, backup(), restore(), reads(1)),
            True,
            id="a restore that ended late",
        ),
        pytest.param(
            (OLD, backup(), did("delete"), restore(succeeds=False), backup(), restore(), reads()),
            True,
            id="a restore that failed without an effect",
        ),
        pytest.param(
            (OLD, backup(), restore(), NEW, restore(), reads(1)), False, id="nothing left to restore"
        ),
        pytest.param(
            (OLD, backup(), begins("put", 2, client=1), restore(), ends("put", client=1), reads(2)),
            True,
            id="a write that outlives the restore",
        ),
    ],
)
def test_a_restore_must_bring_back_what_was_written_before_the_backup(
    parts: tuple[list[Op], ...], *, valid: bool
) -> None:
    assert (verdict(*parts) is not Valid.INVALID) is valid


def test_a_lock_that_was_released_before_the_restore_is_free() -> None:
    again = did("acquire", client=1)
    parts = did("acquire"), backup(), did("release"), restore(), again
    assert verdict(*parts, checker="lock") is not Valid.INVALID


@pytest.mark.parametrize(("kept", "valid"), [([1, 2], True), ([1], False), ([1, 2, 3], True)])
def test_elements_of_a_set_survive_a_restore(kept: list[int], *, valid: bool) -> None:
    one, two, three = (did("add", value) for value in (1, 2, 3))
    parts = one, two, did("read", answer=[1, 2]), backup(), three, restore(), did("read", answer=kept)
    assert (verdict(*parts, checker="set_full") is not Valid.INVALID) is valid


@pytest.mark.parametrize(("context", "expected"), [([2], Valid.VALID), ([1], Valid.INVALID)])
def test_a_restore_forgets_what_an_undone_write_had_replaced(context: list[int], expected: Valid) -> None:
    before = replaces(1, []), reads(1), backup(replaces(2, [1])), reads(2)
    after = restore(), replaces(3, context), reads(1, 3)
    assert verdict(*before, *after, checker="siblings") is expected


def test_a_restore_does_not_excuse_siblings_that_later_writes_have_replaced() -> None:
    later = replaces(2, [1]), reads(2), replaces(3, [2]), reads(1, 3)
    assert (
        verdict(replaces(1, []), reads(1), backup(), restore(), *later, checker="siblings") is Valid.INVALID
    )
