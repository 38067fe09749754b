"""The operations that clients can invoke. Each one is a transaction: it reads and writes keys through `t`.

An operation gets the key and the value of the client's request, and returns the result for the client. It raises
Refused if it is not allowed, for example because a balance is too low.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from inspect import iscoroutinefunction
from typing import Any

from .transaction import Refused, Transaction

BALANCE = 10
"""The balance of each account at the beginning."""

Operation = Callable[[Transaction, str, Any], Awaitable[Any]]


async def txn(t: Transaction, key: str, steps: list[tuple[str, str, Any]]) -> Any:
    """Runs a list of steps in order. Each step reads a key, writes it, or appends to it.

    Returns the steps with the results of the reads.
    """
    done: list[tuple[str, str, Any]] = []
    for f, name, value in steps:
        match f:
            case "r":
                done.append((f, name, await t.read(name)))
                continue
            case "append":
                await t.append(name, value)
            case "w":
                await t.write(name, value)
            case _:
                raise Refused(f"{f!r} is not a step of a transaction: use r, w or append")
        done.append((f, name, value))
    return done


def only_reads(name: str, value: Any) -> bool:
    """Whether an operation writes nothing."""
    return name in ("get", "watch", "read", "balances", "poll") or (
        name == "txn" and all(f == "r" for f, _, _ in value)
    )


async def get(t: Transaction, key: str, _: Any) -> Any:
    """Returns a list with the value of a register. The list is empty if the register has no value."""
    value = await t.read(key)
    return [] if value is None else [value]


async def put(t: Transaction, key: str, value: Any) -> Any:
    """Writes a register, and adds the new value to the log of its changes."""
    await send(t, f"{key}/changes", value)
    await t.write(key, value)
    return value


async def watch(t: Transaction, key: str, after: int) -> list[tuple[int, Any]]:
    """Returns all changes of a register after a position, as (position, value)."""
    changes = await poll(t, key, {f"{key}/changes": after})
    return [(offset + 1, value) for _, offset, value in changes]


async def cas(t: Transaction, key: str, pair: list[Any]) -> Any:
    """Compare and set: `pair` is (old, new). Writes the new value if the register has the old one."""
    old, new = pair
    if await t.read(key) != old:
        raise Refused("`cas` changed nothing, because the register has a different value")
    await t.write(key, new)
    return pair


async def add(t: Transaction, key: str, amount: int) -> Any:
    await t.write(key, (await t.read(key) or 0) + amount)
    return amount


async def read(t: Transaction, key: str, _: Any) -> Any:
    """Returns the value of a counter."""
    return await t.read(key) or 0


async def transfer(t: Transaction, key: str, order: dict[str, Any]) -> Any:
    source, destination, amount = order["from"], order["to"], order["amount"]
    left = (await balances(t, key, [source]))[source] - amount
    if left < 0:
        raise Refused(f"{source} does not have {amount}")
    received = (await balances(t, key, [destination]))[destination] + amount
    await t.write(source, left)
    await t.write(destination, received)
    return order


async def balances(t: Transaction, key: str, accounts: list[str]) -> dict[str, int]:
    found = {account: await t.read(account) for account in accounts}
    return {account: BALANCE if balance is None else balance for account, balance in found.items()}


async def insert(t: Transaction, key: str, side: str) -> Any:
    """Inserts row `a` or row `b` of a pair. Raises Refused if one of the two rows already exists."""
    for other in ("a", "b"):
        if await t.read(f"{key}-{other}") is not None:
            raise Refused(f"the pair {key} already has a row")
    await t.write(f"{key}-{side}", side)
    return side


async def generate(t: Transaction, key: str, _: Any) -> int:
    """Returns a new id."""
    new = (await t.read(key) or 0) + 1
    await t.write(key, new)
    return new


async def enqueue(t: Transaction, key: str, message: Any) -> Any:
    await t.append(key, message)
    return message


async def dequeue(t: Transaction, key: str, _: Any) -> Any:
    """Returns the oldest message, or None if the queue is empty."""
    messages = await t.read(key)
    if not messages:
        return None
    await t.write(key, messages[1:])
    return messages[0]


async def drain(t: Transaction, key: str, _: Any) -> list[Any]:
    """Returns all messages of the queue, and removes them."""
    messages: list[Any] | None = await t.read(key)
    if not messages:
        return []
    await t.write(key, [])
    return messages


async def send(t: Transaction, key: str, record: Any) -> int:
    """Adds a record to a partition of a log. Returns its offset."""
    offset = await t.read(key) or 0
    await t.write(key, offset + 1)
    await t.write(f"{key}/{offset}", record)
    return offset


async def poll(t: Transaction, key: str, following: dict[str, int]) -> list[tuple[str, int, Any]]:
    """Returns the next records of each partition, as (partition, offset, record).

    `following` maps each partition to the first offset to read.
    """
    found: list[tuple[str, int, Any]] = []
    for partition, first in following.items():
        offsets = range(first, await t.read(partition) or 0)
        records = await t.read_all(f"{partition}/{offset}" for offset in offsets)
        found += [(partition, offset, record) for offset, record in zip(offsets, records, strict=True)]
    return found


async def acquire(t: Transaction, key: str, _: Any) -> int:
    """Takes a lock. Returns a fencing token, which is greater than that of every earlier holder."""
    held, token = await t.read(key) or (False, 0)
    if held:
        raise Refused("another client holds the lock")
    await t.write(key, (True, token + 1))
    return token + 1


async def release(t: Transaction, key: str, token: int) -> int:
    if await t.read(key) != [True, token]:
        raise Refused(f"the lock is not held with the token {token}")
    await t.write(key, (False, token))
    return token


OPERATIONS: dict[str, Operation] = {name: f for name, f in [*vars().items()] if iscoroutinefunction(f)}
"""All coroutines in this file."""
