"""Says what the faults of a run cost the users of the database, as the checker `outages` measured it."""

from collections.abc import Iterable
from typing import Any

import msgspec

from sunder.checkers.health.outages import Cost, Outages
from sunder.checkers.verdict import Verdict
from sunder.harness.common.wording import duration
from sunder.harness.results.report.markup import Markup, join
from sunder.harness.results.report.widgets import heading, table


class Costs(msgspec.Struct, frozen=True, kw_only=True):
    """The costs of a run's faults, the highest first. `down_seconds` has the longest time without service after each
    type of fault."""

    faults: tuple[Cost, ...]
    down_seconds: dict[str, float]
    p99_ms_before: float | None


def read_costs(verdicts: Iterable[Verdict]) -> Costs | None:
    """Returns the measured costs. Returns None if no fault took effect, or if the checker did not run."""
    evidence = next((v.evidence for v in verdicts if v.checker == Outages.name), dict[str, Any]())
    try:
        return msgspec.convert(evidence, Costs) if evidence.get("faults") else None
    except msgspec.ValidationError:  # somebody else may have written the results
        return None


def in_words(costs: Costs) -> str:
    """Describes the highest cost.

    >>> kill = Cost(event=9, fault="kill n1 at 12.0 s", down_seconds=4.2, p99_ms=35)
    >>> in_words(Costs(faults=(kill,), down_seconds={"kill": 4.2}, p99_ms_before=3))
    '4.2 s after kill n1 at 12.0 s; 99th percentile 35 ms instead of 3 ms'

    During an outage, few operations are answered, so their latency may be lower than usual. It is then left out.

    >>> in_words(Costs(faults=(kill,), down_seconds={"kill": 4.2}, p99_ms_before=40))
    '4.2 s after kill n1 at 12.0 s'
    """
    worst = costs.faults[0]
    down, when = f"{_down(worst)} after {worst.fault}", ""
    if not worst.down_seconds:
        down, when = "never", f" after {worst.fault}"
    if worst.p99_ms is None or costs.p99_ms_before is None:
        return down
    if worst.down_seconds and worst.p99_ms <= costs.p99_ms_before:
        return down
    return f"{down}; 99th percentile {_ms(worst.p99_ms)}{when} instead of {_ms(costs.p99_ms_before)}"


def cost_table(costs: Costs) -> Markup:
    p99_ms = costs.p99_ms_before
    before = "" if p99_ms is None else f"99th percentile before the first fault: {_ms(p99_ms)}"
    rows = (
        {
            "Fault": cost.fault,
            "No client was served for": _down(cost) if cost.down_seconds else "—",
            "99th percentile of the latency": "—" if cost.p99_ms is None else _ms(cost.p99_ms),
        }
        for cost in costs.faults
    )
    return join(heading("What the faults cost", before), table(rows, most=5, row_heads=True))


def _down(cost: Cost) -> str:
    return _ms(cost.down_seconds * 1e3) + (f" (only {cost.only})" if cost.only else "")


def _ms(ms: float) -> str:
    return duration(round(ms * 1e6))
