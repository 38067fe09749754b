"""Transactions of a few reads and writes. The workload `append` uses lists, and `wr` uses registers."""

from typing import Any

import msgspec

from sunder.history.generator import PENDING, Ask, Context, Step
from sunder.workloads.canaries import canary_in_transactions
from sunder.workloads.connection import Content, Value
from sunder.workloads.pass_through import PassThrough

STEPS_MAX = 4
WRITES_MAX = 32
"""The maximum number of writes to a key. After that, transactions use a new key, so that lists stay short."""


class _Asking(msgspec.Struct, frozen=True):
    """Generates transactions. `active` lists the keys in use, each with the number of its writes so far."""

    write: str
    """What a transaction does to a key: `append` for lists, `w` for registers."""
    active: tuple[tuple[int, int], ...]
    made: int = 0

    def op(self, ctx: Context) -> Step | None:
        if not ctx.free:
            return PENDING, self
        active = list(self.active)
        steps: list[tuple[str, str, Any]] = []
        for j in range(1 + ctx.draw("steps", self.made) % STEPS_MAX):
            slot = ctx.draw("key", self.made, j) % len(active)
            key, writes = active[slot]
            if ctx.draw("f", self.made, j) % 2:
                steps.append(("r", f"k{key}", None))
                continue
            steps.append((self.write, f"k{key}", writes + 1))
            retired = writes + 1 == WRITES_MAX
            active[slot] = (max(active)[0] + 1, 0) if retired else (key, writes + 1)
        return Ask("txn", value=steps), _Asking(self.write, tuple(active), self.made + 1)

    def skip(self, count: int) -> _Asking:
        """Goes on with keys that so many transactions cannot have reached."""
        return _Asking(self.write, tuple((key + count, 0) for key, _ in self.active), self.made + count)


def _workload(name: str, write: str, description: str) -> PassThrough:
    return PassThrough(
        name=name,
        description=description,
        checkers=("transactions", "availability", "logs"),
        values={"txn": list[tuple[str, str, Any]]},
        final_f="txn",
        content=Content(list[Value] | None, "a list or None") if write == "append" else Content(),
        canary_operations=(canary_in_transactions(name, write),),
        empty_at_first=True,
        generation_operations_max=10_000,
        final_value=lambda key, options: [("r", key, None)],
        asks=lambda options: _Asking(write, tuple((i, 0) for i in range(options.keys))),
    )


APPEND = _workload(
    "append", "append", "Transactions append to lists and read them. Finds out which isolation levels hold."
)
WR = _workload(
    "wr",
    "w",
    "Transactions write and read registers. Like the workload append, but for systems without lists.",
)
