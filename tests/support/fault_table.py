"""Makes the table of faults in docs/reference/faults.md, with their fields and an example of each."""

import typing
from typing import Any, Literal, get_args, get_origin

import markdown_table as markdown
import msgspec

from sunder.harness.config.fault_text import words
from sunder.nemeses.fault import FAULTS, Disruption
from sunder.nemeses.first_start import FirstStartFault
from sunder.nemeses.target import LINKS

EXAMPLES: dict[str, str] = {
    "partition": "between: [[n1, n2], [n3, n4, n5]], mode: reject",
    "skew": "offsets: {n1: 2s, n3: -500ms}",
    "drift": "rates_ppm: {n1: 50000, n2: -1000}",
    "strobe": "nodes: [n1, n5], step: 800ms, period: 500ms",
    "impair": "nodes: n1, delay: 80ms, jitter: 20ms, loss_percent: 2.5",
    "reset-connections": "links: [n1>n2, n3>n1]",
    "damage": "nodes: n1, files: '*.snap', how: cut",
    "hold-at-failpoint": "nodes: n1, failpoint: 'log elected leader*', hold: 200ms",
    "kill-at-failpoint": "nodes: n1, failpoint: wal.WAL.sync, hold: 12ms",
    "power-loss-at-failpoint": "nodes: n1, failpoint: 'after rename *'",
    "stop-at-failpoint": "nodes: n1, failpoint: 'after create *'",
    "error-at-failpoint": "nodes: n1, failpoint: 'before read *', starting: true",
    "replace": "dead: n1, node: n5",
    "pause-clients": "clients: [0, 3]",
    "kill-clients": "clients: [0, 3]",
}
"""Example fields for faults whose examples cannot be made from `SAMPLES`."""

BUILT_IN = [fault for fault in FAULTS if fault not in ("custom", "end-custom")]
"""The faults with fixed fields. The fields of a custom fault are the options of its class."""

SAMPLES = {"nodes": "n1", "node": "n5"}
"""Example values for required fields. All fields that are not listed here are numbers."""


def example(fault: str) -> str:
    """Returns an example of the fault, as an entry of a fault schedule."""
    needed = (word.name for word in words(fault).values() if word.default is msgspec.NODEFAULT)
    fields = EXAMPLES.get(fault) or ", ".join(f"{name}: {SAMPLES.get(name, 10)}" for name in needed)
    if issubclass(FAULTS[fault], FirstStartFault):
        return f"{{at: 0s, fault: {fault}, {fields}}}"
    lasts = issubclass(FAULTS[fault], Disruption)
    return (
        ", ".join(part for part in ("{at: 3s", f"fault: {fault}", fields, "for: 2s" if lasts else "") if part)
        + "}"
    )


def table() -> str:
    rows = ((f"`{fault}`", _fields(fault), f"`{example(fault)}`") for fault in BUILT_IN)
    return markdown.table(("fault", "fields", "for example"), rows)


def _fields(fault: str) -> str:
    hints = typing.get_type_hints(FAULTS[fault])
    described: list[str] = []
    for word in words(fault).values():
        default = (
            ""
            if word.default in (msgspec.NODEFAULT, "")
            else f"; {str(word.form.write(word.default)).lower()}"
        )
        described.append(f"`{word.name}` ({_kind(word.field, hints[word.field])}{default})")
    return ", ".join(described)


def _kind(field: str, hint: Any) -> str:
    if field in LINKS:
        return "links"
    if field == "nodes":
        return "nodes"
    each = " for each node" if get_origin(hint) is dict else ""
    if field.endswith(("_ns", "_ms")):
        return f"duration{each}"
    if field.endswith("_ppm"):
        return f"parts per million{each}"
    if field.endswith("_percent"):
        return "percent of packets"
    if field.endswith("_kbit"):
        return "kbit/s"
    if get_origin(hint) is Literal:
        return " or ".join(get_args(hint))
    return {bool: "true or false", int: "whole number", str: "name", tuple[int, ...]: "whole numbers"}[hint]
