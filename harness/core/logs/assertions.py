"""Reads the lines that the Antithesis SDK writes. Each is an assertion, another event, or counted as unreadable."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from sunder.harness.core.logs.alarms import clean_text
from sunder.harness.core.logs.stack_traces import Frame
from sunder.harness.core.spec.declared_lines import NOTHING, Declared
from sunder.history.alarms import CONTROL, CONTROL_ASSERTION, GAP, Match
from sunder.history.values import as_mapping


class _Assertion(msgspec.Struct):
    """Only the fields that decide the outcome need the right type."""

    hit: bool
    assert_type: str
    condition: bool | None = False
    must_hit: bool | None = True
    message: Any = None
    id: Any = None
    location: Any = None
    details: Any = None


@dataclass
class Assertions:
    failed: list[Match] = field(default_factory=list[Match])
    """The failed assertions. Those that the user knows have the kind `known`."""
    sometimes: dict[str, bool] = field(default_factory=dict[str, bool])
    """Says for each `sometimes` and `reachable` whether it happened."""
    always: dict[str, bool] = field(default_factory=dict[str, bool])
    """Says for each `always` whether it was evaluated."""
    problems: list[str] = field(default_factory=list[str])
    """Describes each line that cannot be read, and each gap in a file."""
    controls: int = 0
    """How often sunder's own assertion has failed."""


def read_assertions(lines: Iterable[tuple[str, int, int]], declared: Declared = NOTHING) -> Assertions:
    """Each line has the earliest and the latest time at which it was written."""
    found, failed = Assertions(), dict[tuple[str, int], Match]()
    for written, earliest_ns, latest_ns in lines:
        line = written.strip("\0 \r")  # a write after the end of an emptied file leaves zeros
        if line.startswith(GAP):
            found.problems.append(
                f"{line.removeprefix(GAP)} was emptied, and assertions may be lost. Give other programs with the SDK, "
                "such as health checks, their own ANTITHESIS_SDK_LOCAL_OUTPUT"
            )
            continue
        try:
            said = _decode(line)
        except (ValueError, msgspec.MsgspecError, RecursionError) as problem:
            if not CONTROL_ASSERTION.endswith(line):  # the SDK may have overwritten the control's beginning
                found.problems.append(f"an assertion cannot be read ({problem}): {clean_text(line)[:100]}")
            continue
        if said is None:
            continue
        name, must_hit = clean_text(str(said.message or said.id or "")), said.must_hit is not False
        is_reach = said.assert_type == "reachability"
        if said.assert_type == "sometimes" or (is_reach and must_hit):
            happened = said.hit and bool(said.condition or is_reach)
            found.sometimes[name] = found.sometimes.get(name, False) or happened
            continue
        if must_hit:
            found.always[name] = found.always.get(name, False) or said.hit
        if said.hit and (is_reach or not said.condition):
            if name == CONTROL:
                found.controls += 1
                continue
            claim = f"{'reached' if is_reach else 'not true'}: {name}"
            details = f" {msgspec.json.encode(said.details).decode()}" if said.details else ""
            kind, text = "known" if declared.knows(claim) else "assertion", clean_text(claim + details)
            match = Match(0, kind, text, latest_ns, (earliest_ns, latest_ns), _locate(said.location), name)
            failed.setdefault((name, latest_ns), match)
    found.failed = [*failed.values()]
    return found


def _decode(line: str) -> _Assertion | None:
    """Returns None for the other events of the SDK."""
    event = msgspec.json.decode(line, type=dict[str, Any])
    if "antithesis_assert" not in event:
        if "assert_type" in event:
            raise ValueError("it must be inside `antithesis_assert`")
        return None
    said = msgspec.convert(event["antithesis_assert"], _Assertion, strict=False)
    if said.hit and said.condition is None and said.assert_type != "reachability":
        raise ValueError("its condition is null")
    return said


def _locate(location: Any) -> str:
    at = as_mapping(location)
    frame = Frame(*(str(at.get(name) or "") for name in ("function", "file", "begin_line")))
    return clean_text(str(frame)) if frame.file else ""
