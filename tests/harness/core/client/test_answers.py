"""What a client's methods return is checked before it enters the history."""

import asyncio
from contextlib import closing
from typing import Any

import pytest

import sunder
from sunder.harness.core.client.answer_checks import CHANGES, RETURNS, check_answer
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.trials.smoke_test import perform
from sunder.workloads import LOCK, find_workload
from sunder.workloads.workload import Options

STEPS = [("append", "k0", 1), ("r", "k0", None)]
ARGUMENTS = {"txn": (STEPS,), "generate": (), "poll": ({"partition0": 0},), "balances": (["account0"],)}


@pytest.mark.parametrize(
    ("method", "workload", "returned", "recorded"),
    [
        ("read", "register", b"7", 7),
        ("read", "register", None, None),
        ("read", "counter", "5", 5),
        ("read", "counter", None, 0),
        ("cas", "cas-register", False, False),
        ("write", "register", "OK", True),
        ("delete", "register", 0, True),
        ("enqueue", "queue", None, True),
        (
            "txn",
            "append",
            [("append", "k0", 1), ("r", "k0", ["1", "2"])],
            [["append", "k0", 1], ["r", "k0", [1, 2]]],
        ),
        ("txn", "append", [("append", "k0", 1), ("r", "k0", None)], [["append", "k0", 1], ["r", "k0", None]]),
        ("txn", "append", False, False),
        ("send", "log", False, False),
        ("dequeue", "queue", "3", 3),
        ("acquire", "lock", True, True),
        ("acquire", "lock", b"1870000000000000000", 1_870_000_000_000_000_000),
        ("poll", "log", [("partition0", 0, b"1")], [["partition0", 0, 1]]),
        ("watch", "watch", [(3, b"1")], [[3, 1]]),
        ("balances", "bank", {"account0": "10", "account1": "-10"}, {"account0": 10, "account1": -10}),
        ("balances", "bank", {b"account0": b"10", b"account1": None}, {"account0": 10, "account1": None}),
        ("generate", "unique-ids", "007", "007"),
    ],
)
def test_answers_are_recorded_as_plain_data(method: str, workload: str, returned: Any, recorded: Any) -> None:
    assert check_answer(method, ARGUMENTS.get(method, ("k0",)), returned, find_workload(workload)) == recorded


@pytest.mark.parametrize("method", [*RETURNS, "own"])
@pytest.mark.parametrize("returned", [object(), [object()], {"value": object()}])
def test_no_other_type_enters_the_history(method: str, returned: Any) -> None:
    with pytest.raises(sunder.UsageError, match=rf"^{method}\(.*\) returned .*, but should return "):
        check_answer(method, ARGUMENTS.get(method, ("k0",)), returned)
    assert all(check_answer(method, ("k0",), returned) is True for method in CHANGES)


@pytest.mark.parametrize(
    ("method", "workload", "returned"),
    [
        ("read", "register", {"v": 1}),
        ("read", "register", [1]),
        ("read", "register", False),
        ("cas", "cas-register", 0),
        ("send", "log", [1]),
        ("txn", "append", [("append", "k0", 1)]),
        ("txn", "append", [("append", "k0", 1), ("r", "k0", 1)]),
        ("txn", "wr", [("append", "k0", 1), ("r", "k0", [1])]),
        ("poll", "log", [1]),
        ("watch", "watch", [("k0", 1)]),
    ],
)
def test_an_answer_that_checkers_would_misread_is_refused(method: str, workload: str, returned: Any) -> None:
    with pytest.raises(sunder.UsageError, match="change this method of the client"):
        check_answer(method, ARGUMENTS.get(method, ("k0",)), returned, find_workload(workload))


def read_all(*answers: Any) -> list[Any]:
    """Returns what is recorded for a client whose reads return these answers."""
    remaining = iter(answers)

    class Client(sunder.Client):
        def read(self, key: str) -> Any:
            return next(remaining)

    async def main() -> list[Any]:
        with closing(DriverConnection(Client, lambda _: sunder.Node("n1", "here", 1))) as connection:
            return [(await connection.get("k")).values for _ in answers]

    return asyncio.run(main())


def test_a_wrong_answer_after_correct_ones_is_a_result_of_the_test() -> None:
    deep: list[Any] = []
    for _ in range(2_000):
        deep = [deep]
    five, *odd, seven = read_all(5, float("nan"), deep, b"7")
    assert (five, seven) == ((5,), (7,))
    assert [values[0][:3] for values in odd] == ["nan", "['a"]


def test_a_missing_key_does_not_show_that_the_client_is_correct() -> None:
    with pytest.raises(sunder.UsageError, match=r"read\('k'\) returned \[5]"):
        read_all(None, (5,))


@pytest.mark.parametrize("refused", [None, False])
def test_try_finds_a_client_that_acquires_a_held_lock(refused: bool | None) -> None:
    """Some drivers return None if a lock is taken, but a method that returns None has succeeded."""
    held: set[str] = set()

    class Locks(sunder.Client):
        def acquire(self, key: str) -> bool | None:
            if key in held:
                return refused
            held.add(key)
            return True

        def release(self, key: str) -> None:
            held.remove(key)

    async def tried() -> None:
        node = sunder.Node("n1", "10.0.0.1", 1)
        await perform(lambda _: DriverConnection(Locks, lambda _: node, workload="lock"), LOCK, Options(), {})

    if refused is None:
        with pytest.raises(ValueError, match="must return False"):
            asyncio.run(tried())
    else:
        asyncio.run(tried())


@pytest.mark.parametrize("with_token", [True, False])
def test_a_lock_needs_no_token(with_token: bool) -> None:
    released: list[Any] = []

    class Plain(sunder.Client):
        def release(self, key: str) -> None:
            released.append((key,))

    class Fenced(sunder.Client):
        def release(self, key: str, token: int) -> None:
            released.append((key, token))

    async def main() -> None:
        connection = DriverConnection(Fenced if with_token else Plain, lambda _: sunder.Node("n1", "here", 1))
        await connection.perform("release", "lock0", 7)
        connection.close()

    asyncio.run(main())
    assert released == [("lock0", 7) if with_token else ("lock0",)]
