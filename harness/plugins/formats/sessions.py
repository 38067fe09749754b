"""Reads the formats of AWDIT, Plume and DBCop. They list the transactions of each session, but no times.

Sources: github.com/lassemoldrup/AWDIT (`src/formats.rs`) and github.com/rnbguy/dbcop (`docs/reference/history-format.md`).
"""

import re
from collections.abc import Iterable, Iterator
from itertools import count
from typing import Any, Literal

import msgspec

from sunder.history.formats.edn import wrong
from sunder.history.formats.events import JSON, Events, Format, starts_like
from sunder.history.history import Malformed
from sunder.history.journal import UNDECODABLE, describe_decoding_error
from sunder.history.limits import decode_text

Step = tuple[str, Any, Any]
"""A read or write: `r` or `w`, the key, and the value."""


class SessionTransaction(msgspec.Struct):
    steps: list[Step]
    committed: bool = True


Session = list[SessionTransaction]

_NUMBER = r"-?\d{1,18}"
PLUME = re.compile(rf"([rw])\(({_NUMBER}),({_NUMBER}),({_NUMBER}),({_NUMBER})\)[ \t\r]*+$", re.MULTILINE)
AWDIT = re.compile(
    rf"[ \t]*+(?:([rw])[ \t]++({_NUMBER})[ \t]++({_NUMBER})|(-++)|(=++))?[ \t\r]*+$", re.MULTILINE
)
_STEP = r"\w++(?::=\d{1,18}|==\d{1,18}|==\?)"
DBCOP = re.compile(
    rf"[ \t]*+(?:(//.*)|(-++)|((?:\[{_STEP}(?:[ \t]++{_STEP})*+\]!?[ \t]*+)++))?[ \t\r]*+$", re.MULTILINE
)
PLUME_BEGINS = re.compile(rf"\A\s*+[rw]\({_NUMBER},{_NUMBER},{_NUMBER},{_NUMBER}\)")
AWDIT_BEGINS = re.compile(rf"\A\s*+[rw][ \t]++{_NUMBER}[ \t]++{_NUMBER}[ \t\r]*+(?:\n|\Z)")
DBCOP_BEGINS = re.compile(rf"\A(?:\s*+//.*)*+\s*+\[{_STEP}(?:[ \t]++{_STEP})*+\]")
_DBCOP_PART = re.compile(r"(\w+)(:=|==)(\d+|\?)|\](!?)")


def _lines(body: bytes, pattern: re.Pattern[str], what: str) -> Iterator[re.Match[str]]:
    """Yields a match for each line. Raises Malformed if a line does not match the pattern."""
    text, at = decode_text(body), 0
    while at < len(text):
        found = pattern.match(text, at)
        if found is None:
            wrong(text, at, f"this is not {what}; use an intact copy")
        yield found
        at = found.end() + 1


def plume(body: bytes) -> Events:
    """Reads lines such as `w(3,7,0,12)`: key 3, value 7, session 0, transaction 12. Aborted writes have transaction -1."""
    sessions: dict[str, dict[str, SessionTransaction]] = {}
    aborted: Session = []
    for line in _lines(
        body.rstrip() + b"\n", PLUME, "a read or write such as w(key,value,session,transaction)"
    ):
        f, key, value, session, transaction = line.groups()
        step = (f, int(key), int(value))
        if transaction == "-1":
            aborted.append(SessionTransaction([step], committed=False))
        else:
            of = sessions.setdefault(session, {})
            of.setdefault(transaction, SessionTransaction([])).steps.append(step)
    return _events([*(list(each.values()) for each in sessions.values()), aborted])


def awdit(body: bytes) -> bytes:
    """Rewrites lines such as `r 0 1` (key 0, value 1) in Plume's form.

    A line of `-` ends a transaction, and a line of `=` ends a session.
    """
    lines: list[str] = []
    session = transaction = 0
    for line in _lines(body, AWDIT, "a read or write such as `w key value`"):
        f, key, value, dashes, equals = line.groups()
        if f:
            lines.append(f"{f}({key},{value},{session},{transaction})")
        elif dashes or equals:
            transaction += 1
            session += equals is not None
    return "\n".join(lines).encode()


def dbcop(body: bytes) -> Events:
    """Reads lines such as `[x:=1 y==2] [y==?]!`. The second transaction was aborted. A line of `-` ends a session."""
    sessions: list[Session] = [[]]
    for line in _lines(body, DBCOP, "a list of transactions such as [x:=1 y==2]"):
        _, dashes, transactions = line.groups()
        if dashes:
            sessions.append([])
        steps: list[Step] = []
        for key, sign, value, aborted in _DBCOP_PART.findall(transactions or ""):
            if key:
                steps.append(("w" if sign == ":=" else "r", key, None if value == "?" else int(value)))
            else:
                sessions[-1].append(SessionTransaction(steps, committed=not aborted))
                steps = []
    return _events(sessions)


Name = int | str


class _Access(msgspec.Struct):
    variable: Name
    version: Name | None = None


class _Event(msgspec.Struct, forbid_unknown_fields=True):
    """An event of a transaction. Files from 2019 have the fields `write`, `variable`, `value` and `success`."""

    Read: _Access | None = None
    Write: _Access | None = None
    write: bool | None = None
    variable: Name = 0
    value: Name | None = None
    success: bool = True


class _Transaction(msgspec.Struct):
    events: list[_Event | tuple[Literal["r", "w"], Name, Name | None]]
    committed: bool | None = None
    success: bool = True


class _File(msgspec.Struct):
    data: list[list[_Transaction]]


def dbcop_json(body: bytes) -> Events:
    """Reads DBCop's JSON: a list of sessions, each with its transactions. In some files, the list is the field `data`."""
    try:
        if body.lstrip().startswith(b"{"):
            found = msgspec.json.decode(body, type=_File).data
        else:
            found = msgspec.json.decode(body, type=list[list[_Transaction]])
    except UNDECODABLE as problem:
        raise Malformed(
            f"this is not a list of sessions ({describe_decoding_error(problem)}); use an intact copy"
        ) from None
    return _events(
        [
            [
                SessionTransaction(
                    [_step(event) for event in each.events],
                    each.success if each.committed is None else each.committed,
                )
                for each in session
            ]
            for session in found
        ]
    )


def _step(event: _Event | Step) -> Step:
    if isinstance(event, tuple):
        return event
    if event.write is not None:
        return "w" if event.write else "r", event.variable, event.value
    access = event.Read or event.Write or _Access(0)
    return "w" if event.Write else "r", access.variable, access.version


def _events(sessions: Iterable[Session]) -> Events:
    """Lists the transactions of each session in order. Transactions of different sessions count as concurrent.

    The value 0 means the initial value. If a session begins with a transaction that writes only zeros, this
    transaction is left out, because it only describes the initial state.
    """
    sessions = [session[1:] if session and _is_initial(session[0]) else session for session in sessions]
    written = {
        step[1]
        for session in sessions
        for each in session
        for step in each.steps
        if step[0] == "w" and step[2] == 0
    }
    events = Events(lambda row: row + 1)
    left = [(session, iter(each)) for session, each in enumerate(sessions)]
    for number in count():
        running = [(session, rest, each) for session, rest in left if (each := next(rest, None)) is not None]
        if not running:
            break
        for done in (False, True):
            for session, _, each in running:
                steps: list[Any] = []
                for f, key, value in each.steps:
                    shown = None if value == 0 and key not in written else value
                    steps.append([f, key, shown if f == "w" or done else None])
                kind = "invoke" if not done else "ok" if each.committed else "fail"
                events.append(session, kind, "txn", steps, 2 * number + done)
        left = [(session, rest) for session, rest, _ in running]
    return events


def _is_initial(each: SessionTransaction) -> bool:
    return all(f == "w" and value == 0 for f, _, value in each.steps)


FORMATS = (
    Format(
        "dbcop-json",
        "a DBCop history in JSON",
        starts_like(JSON, r'"events"\s*:\s*\[\s*(?:\{\s*"(?:Read|Write|write|variable)"|\[\s*"[rw]"|\])'),
        dbcop_json,
        timed=False,
    ),
    Format(
        "plume",
        "a history of Plume, PolySI or AWDIT",
        starts_like(PLUME_BEGINS),
        plume,
        timed=False,
    ),
    Format(
        "awdit",
        "a test history of AWDIT",
        starts_like(AWDIT_BEGINS),
        plume,
        rewritten=awdit,
        timed=False,
    ),
    Format("dbcop", "a DBCop history", starts_like(DBCOP_BEGINS), dbcop, timed=False),
)
