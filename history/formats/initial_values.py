"""Finds what registers, counters, lists and queues held before the test, if the user does not say it with `--initial`.

Registers and queues begin empty, and counters with 0. Another value counts only if a client has read it before any
client could have produced it. A value that would merely explain later reads never counts: the verdict is then unknown.
"""

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple, cast

from msgspec import UNSET

from sunder.history.formats.events import Scalar, as_list, scalar_text
from sunder.history.history import NEVER, match_events
from sunder.history.op import Op

ASK = "use --initial to say what was there before the test"

_MISSING = re.compile(r"key.*not.(exist|found)|^[^a-z]*not.found", re.IGNORECASE)
"""Matches the error of an operation that found no key, such as `[:key-does-not-exist "k"]` or `:not-found`."""


class Initial(NamedTuple):
    """What a history shows about the initial values. Values have the form of the option `--initial`."""

    shown: Any = UNSET
    """The values that clients have read. UNSET if the usual initial value holds."""
    doubt: str = ""
    """Why these reads may also be wrong answers."""
    possible: Any = UNSET
    """Other initial values that no read proves, but that may explain the history."""
    question: str = ""
    """The message for the case that the verdict depends on `possible`."""


def find_in_registers(ops: list[Op], empty: Scalar) -> Initial:
    """Finds the initial values of registers. `empty` is the usual initial value.

    If one register was empty or missing, all registers began empty.
    """
    swaps = match_events(op for op in ops if op.f == "cas")
    refused = {asked.index for op, asked in swaps if op.type == "fail" and asked}
    found = Counter[tuple[Scalar, Scalar]]()
    """How often clients found each value in a register before any client had begun to write it there."""
    written = set[tuple[Scalar, Scalar]]()
    changed: dict[Scalar, int] = {}
    """For each register, the event at which its first successful write ended."""
    anywhere, original = set[Scalar](), set[Scalar]()
    """The values that clients wrote to any register, and those that they found before any client had written them."""
    may_be_zero = False
    for op, asked in match_events(ops):
        if op.f == "append" or (op.type == "fail" and _MISSING.search(op.error or "")):
            return Initial()
        if op.type == "invoke" and op.f in ("put", "cas", "delete") and op.index not in refused:
            value = op.value[1] if op.f == "cas" else op.value
            written.add((op.key, value))
            anywhere.add(value)
        if op.type != "ok" or asked is None:
            continue
        if op.f in ("get", "cas"):
            shown: list[Scalar] = (asked.value if op.f == "cas" else op.value) or []
            value = next(iter(shown), None)
            is_written, is_early = (op.key, value) in written, asked.index < changed.get(op.key, NEVER)
            if value is None and not is_written:
                return Initial()
            if is_early and not is_written:
                found[op.key, value] += 1
                original |= {value} - anywhere
            may_be_zero |= is_early and value == 0
        if op.f in ("put", "cas", "delete"):
            changed.setdefault(op.key, op.index)
    if {value for _, value in found} <= {empty}:
        # Many tests begin with 0. If a client was already writing 0, a read of 0 does not show this.
        question = (
            f"the history is possible if registers began with 0, but not with {scalar_text(empty)}; {ASK}"
        )
        return Initial(possible=0, question=question) if may_be_zero else Initial()
    doubt = unusual(found, lists=False)
    elsewhere = next((value for _, value in found if value in anywhere - original), None)
    if elsewhere not in (None, 0) and not doubt:
        doubt = f"a register showed {scalar_text(elsewhere)}, which clients had written only to other registers; {ASK}"
    # If a register shows several initial values, the history is invalid whichever of them counts.
    ranked = sorted(found, key=lambda pair: (found[pair] > 1, str(pair)))
    return Initial(_as_option(dict(ranked)), doubt)


def _as_option(values: Mapping[Scalar, Scalar]) -> Any:
    """Returns the value that all keys share, or else the value of each key."""
    distinct = set(values.values())
    return distinct.pop() if len(distinct) == 1 else {str(key): value for key, value in values.items()}


class _CounterRead(NamedTuple):
    least: int
    most: int
    """The read is right if the counter began with a value from `least` to `most`."""
    adds_max: int
    """The highest possible sum of the adds when the read ended."""
    is_early: bool
    """Whether the read ended before the first add began."""

    def fits(self, initial: int) -> bool:
        return self.least <= initial <= self.most


def find_in_counters(ops: list[Op], *, final: bool) -> Initial:
    """Finds the initial values of counters. With `final`, only the final reads must be up to date."""
    counters = _read_counters(ops, final=final)
    shown: dict[Scalar, int] = {}
    for key, reads in counters.items():
        value = reads[0].least
        # If a later read fits 0 but not the first read, the first read is the wrong one.
        if reads[0].is_early and not any(read.fits(0) and not read.fits(value) for read in reads):
            shown[key] = value
    is_filled = any(shown.values())
    possible: dict[Scalar, int] = {}
    for key, reads in counters.items():
        least, most = max(read.least for read in reads), min(read.most for read in reads)
        # Repeated adds also make all reads too high, but not by more than the sum of the adds.
        is_far_off = least > reads[0].adds_max and len(reads) > 1
        if not reads[0].is_early and 0 < least <= most and (is_filled or is_far_off):
            possible[key] = least
    found = Initial()
    if is_filled:
        times = {(key, value): len(counters[key]) for key, value in shown.items()}
        found = Initial(_as_option(dict.fromkeys(counters, 0) | shown), unusual({**times}, lists=False))
    if not possible:
        return found
    question = f"all reads of a counter are too high, but no client read it before the first add; {ASK}"
    return found._replace(
        possible=_as_option(dict.fromkeys(counters, 0) | shown | possible), question=question
    )


def _read_counters(ops: list[Op], *, final: bool) -> dict[Scalar, list[_CounterRead]]:
    """Returns the reads of each counter that say something about its initial value, in the order in which they ended.

    A read returns the initial value, plus all adds that ended before it began, plus perhaps some that were running.
    """
    low, high = Counter[Scalar](), Counter[Scalar]()
    """The lowest and the highest possible sum of the adds to each counter so far."""
    began: dict[int, tuple[int, int]] = {}
    """For each read, the lowest and the highest possible sum when it began."""
    moved = Counter[Scalar]()
    found: dict[Scalar, list[_CounterRead]] = {}
    for op, asked in match_events(ops):
        key = op.key
        if op.f == "add" and (asked or op.type == "invoke"):
            value = (asked or op).value
            perhaps, surely = (high, low) if value > 0 else (low, high)
            perhaps[key] += {"invoke": value, "fail": -value}.get(op.type, 0)
            surely[key] += value if op.type == "ok" else 0
            moved[key] += {"invoke": 1, "fail": -1}.get(op.type, 0)
        elif op.f == "read" and op.type == "invoke":
            began[op.index] = low[key], high[key]
        elif op.f == "read" and op.type == "ok" and asked:
            lowest, highest = began[asked.index]
            lowest, highest = min(lowest, low[key]), max(highest, high[key])
            if not (final and moved[key]) or asked.meta.get("final"):
                read = _CounterRead(op.value - highest, op.value - lowest, highest, not moved[key])
                found.setdefault(key, []).append(read)
    return found


def old_messages(ops: list[Op]) -> list[Scalar]:
    """Returns messages that may have been in a queue before the test: no client sent them, and they arrived first."""
    sent = {(op.key, op.value) for op in ops if op.type == "invoke" and op.f == "enqueue"}
    old: dict[Scalar, None] = {}
    used: dict[Scalar, int] = {}
    """For each queue, the first event that shows that no old messages are left: the queue returned a message that a
    client had sent, or was empty."""
    for op, asked in match_events(ops):
        if op.type == "ok" and op.f in ("dequeue", "drain") and asked is not None:
            values: list[Scalar] = as_list(op.value)
            known = (at for at, value in enumerate(values) if value is None or (op.key, value) in sent)
            first = values[: next(known, len(values))]
            if asked.index < used.get(op.key, NEVER):
                old |= dict.fromkeys(first)
            if len(first) < len(values) or not values:
                used.setdefault(op.key, op.index)
    return list(old)


def doubt_first_reads(ops: list[Op]) -> str:
    """Returns a reason to doubt the initial values that transactions have read, or "". Of a list, the first element counts."""

    def list_steps() -> Iterator[tuple[str, str, Scalar, Any]]:
        return ((op.type, *step) for op in ops if op.f == "txn" for step in op.value or ())

    if any(kind == "ok" and f == "r" and value in (None, []) for kind, f, _, value in list_steps()):
        return ""  # some register or list began empty
    written = {(key, value) for _, f, key, value in list_steps() if f != "r"}
    reads = ((key, value) for kind, f, key, value in list_steps() if kind == "ok" and f == "r")
    shown = ((key, cast("Scalar", value[0] if isinstance(value, list) else value)) for key, value in reads)
    unwritten = Counter(pair for pair in shown if pair not in written)
    return unusual(unwritten, lists=any(f == "append" for _, f, _, _ in list_steps()))


def unusual(unwritten: Mapping[tuple[Scalar, Scalar], int], *, lists: bool) -> str:
    """Returns a reason to doubt that the registers or lists began with the values in `unwritten`, or "" if there is none.

    A value is doubtful in two cases:

    - It was read only once.
    - Only one register began with it, while other registers began with 0 or had a common value.

    Many tables are filled with 0 before a test, so 0 is never doubtful in a register.
    """
    reads, keys = Counter[Scalar](), Counter[Scalar]()
    for (_, value), times in unwritten.items():
        reads[value] += times
        keys[value] += 1
    if None in reads:
        return ""  # some register or list began empty
    doubtful = [value for value in reads if value != 0 or lists]
    if once := [value for value in doubtful if reads[value] == 1]:
        return doubtful_value(min(once, key=str))
    usual = not lists and any(value == 0 or times > 1 for value, times in keys.items())
    odd = next((value for value in doubtful if usual and keys[value] == 1), None)
    return "" if odd is None else doubtful_value(odd, "key")


def doubtful_value(value: Scalar, where: str = "read or cas") -> str:
    """Explains why `value` may not be an initial value: only one read, cas or key shows it."""
    return f"only one {where} shows {scalar_text(value)}, which no client had written before; {ASK}"
