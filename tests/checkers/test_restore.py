"""What clients may expect after a backup of the database was restored."""

from typing import Any

import pytest
from timed_histories import ending, phase, probe, step

from sunder.checkers.running import check_all, run_checker
from sunder.checkers.verdict import Valid, Verdict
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


def backup(*during: list[Op], succeeds: bool = True) -> list[Op]:
    return _step("custom", during, succeeds=succeeds)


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
        pytest.param(
            (OLD, backup(), NEW, NEW, did("delete"), restore(), reads()),
            True,
            id="values that are not unique",
        ),
        pytest.param((OLD, backup(succeeds=False), NEW, restore(), reads(1)), False, id="a failed backup"),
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


# The proof of a restore


def prove(*parts: list[Op], schedule: str = "") -> Verdict:
    header = Header(nodes=("n1", "n2"), families=("backup", "kill"), config={"faults": schedule})
    return run_checker("restore", History(header, [op for part in (OLD, *parts) for op in part]))


def failing(events: list[Op], problem: str = "no such file") -> list[Op]:
    return ending(events, value={"verified": False, "after": {"problem": problem}})


def canary(*states: str, was_changed: bool = True) -> list[Op]:
    nodes = dict(zip(("n1", "n2"), states, strict=True))
    return probe(0, "restored", {"key": "c", "was_changed": was_changed, "states": nodes})


HEAL, FAILED, PROVED = phase(0, "heal"), failing(restore()), backup() + restore() + canary("saved", "saved")
UNRESTORABLE = "Backup cannot be restored: `restore` failed {}, even after all other faults had ended; the last error was: no such file"
UNRESTORED = "the restore did not succeed: no such file"

FAILURES = {
    "twice after the heal": (UNRESTORABLE.format("twice"), [backup(), HEAL, FAILED, FAILED]),
    "also before the heal": (UNRESTORABLE.format("3 times"), [backup(), FAILED, HEAL, FAILED, FAILED]),
    "after an earlier success": (UNRESTORABLE.format("twice"), [PROVED, backup(), HEAL, FAILED, FAILED]),
    "once after the heal": (UNRESTORED, [backup(), FAILED, HEAL, FAILED]),
    "one attempt was interrupted": (UNRESTORED, [backup(), HEAL, ending(restore(), type="info"), FAILED]),
    "a node is still dead": (UNRESTORED, [step(0, "kill", "n1"), backup(), HEAL, FAILED, FAILED]),
    "the user's code has a mistake": (
        "the restore did not succeed: NameError: path",
        [backup(), HEAL, FAILED, failing(restore(), "NameError: path")],
    ),
}


@pytest.mark.parametrize("name", FAILURES)
def test_a_backup_is_broken_only_if_its_restore_fails_twice_without_another_cause(name: str) -> None:
    reason, parts = FAILURES[name]
    assert prove(*parts).reason == reason


@pytest.mark.parametrize(
    ("missed", "why"),
    [
        (failing(backup(), "no space"), "no space"),
        (ending(backup(), type="fail", error="no node is up"), "no node is up"),
        (ending(backup(), type="info"), "it never ended"),
        (backup()[:1], "it never ended"),
    ],
)
def test_one_backup_must_be_taken_and_each_one_in_the_schedule_of_a_user(missed: list[Op], why: str) -> None:
    reason = f"no backup was taken at 0 s: {why}"
    assert prove(missed).reason == prove(PROVED, missed, schedule="mine").reason == reason
    assert prove(PROVED, missed).valid is Valid.VALID


NO_CANARY = "nothing shows that the restore had an effect"


@pytest.mark.parametrize(
    ("seen", "text"),
    [
        (canary("saved", "saved"), "1 of 1 restore undid a write that came after the backup"),
        (canary("saved", "changed"), "the restore had no effect: n2 still returned what was written to c"),
        (canary("saved", "empty"), "the restore did not bring c back on n2"),
        (canary("saved", "saved", was_changed=False), NO_CANARY),
        (canary("saved", "changed", was_changed=False), NO_CANARY),
        (probe(0, "restored", {"key": "c", "was_changed": True, "states": {}}), NO_CANARY),
        ([], "the history does not show whether the restore had an effect"),
    ],
)
def test_a_canary_proves_a_restore_if_it_was_changed_and_is_back_on_every_node(
    seen: list[Op], text: str
) -> None:
    [proof] = prove(backup(), restore(), seen).proofs
    assert proof.text.startswith(text)
    assert proof.is_met is text.startswith("1 of 1")


@pytest.mark.parametrize("seen", [{"saw": ["n1", "n2"]}, {"saw": ["n1"], "standbys": ["n2"]}])
def test_a_client_whose_canaries_have_worked_is_not_blamed_for_a_missing_one(
    seen: dict[str, list[str]],
) -> None:
    formed = probe(0, "formation", {"writer": "n1", **seen})
    [proof] = prove(formed, backup(), restore(), canary("saved", "saved", was_changed=False)).proofs
    assert proof.is_untested and proof.text.endswith("could not be written and read in time")


def polls(*records: int, final: bool = True) -> list[Op]:
    """Returns records from the partition 0, at offsets from 7 on."""
    answer = [[0, offset, record] for offset, record in enumerate(records, 7)]
    return ending(did("poll", answer=answer), meta={"final": final})


SENT = did("send", 7)

RECORDS = {
    "the record is gone": (True, [backup(), SENT, restore(), polls()]),
    "only an offset has its number": (True, [backup(), SENT, restore(), polls(1)]),
    "it was polled before the restore": (True, [backup(), SENT, polls(7, final=False), restore(), polls()]),
    "it is still there": (False, [backup(), SENT, restore(), polls(7)]),
    "no final read shows that it is gone": (False, [backup(), SENT, restore(), polls(final=False)]),
    "it was taken from its queue": (
        False,
        [backup(), did("enqueue", 7), did("dequeue", answer=7), restore(), polls()],
    ),
    "it was refused": (False, [backup(), ending(SENT, type="fail"), restore(), polls()]),
    "it was sent during the backup": (False, [backup(SENT), restore(), polls()]),
    "it was sent during the restore": (False, [backup(), restore(SENT), polls()]),
}


@pytest.mark.parametrize("name", RECORDS)
def test_without_a_canary_a_record_that_the_restore_took_back_proves_it(name: str) -> None:
    is_met, parts = RECORDS[name]
    [proof] = prove(*parts, probe(0, "restored", {"key": "", "was_changed": False, "states": {}})).proofs
    assert proof.is_met is is_met
    assert ("the restore took back the record 7" if is_met else NO_CANARY) in proof.text
