"""`sunder explain`: shows which operations prove an anomaly, and which faults were active at that time."""

from pathlib import Path

import click

from sunder.checkers.verdict import Valid
from sunder.harness.cli.commands.check import note_remarks, progress_on
from sunder.harness.cli.options import (
    FILE,
    option,
    with_checkers,
    with_format,
    with_limits,
    with_partial,
    with_plugins,
)
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.judging.histories import FormatOptions, check_file
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.results.report.explanation import anomalies_in

MEASURED_MAX = 3


@click.command()
@click.argument("path", type=FILE, metavar="PATH")
@with_plugins
@with_checkers
@option("--anomaly number", "number of the anomaly  [default: the worst]", "N", type=int)
@with_partial
@with_limits
@with_format
def explain(
    path: Path,
    checkers: tuple[str, ...] | None,
    number: int | None,
    partial: bool,
    allowed: ResourceLimits,
    options: FormatOptions,
) -> int:
    """Explain an anomaly, operation by operation.

    PATH is a saved run or history. Shows the few operations that contradict each other, why each of them is needed,
    and which faults were active. The exit code is the same as that of `sunder check`.

    \b
        sunder explain runs/latest
        sunder explain runs/latest --checkers lost_writes --anomaly 2
    """
    if checkers is None and (path if path.is_dir() else path.parent).joinpath(run_files.SETTINGS).is_file():
        from sunder.harness.results import run_folder

        checkers = run_folder.read_run(path).settings.checkers or None
    with allowed.history():
        result = check_file(
            path, checkers or (), options, partial=partial, allowed=allowed, progress=progress_on
        )
    note_remarks(path, result)
    code = exits.OF[result.verdict]
    found = anomalies_in([result])
    if not found:
        why = "" if result.verdict is Valid.VALID else f" ({result.message})"
        screen.prose(f"{path}: no anomaly was found{why}")
        return code
    if number is not None and not 1 <= number <= len(found):
        raise UsageError(f"there is no anomaly {number}: {path} has anomalies 1 to {len(found)}")
    with allowed.history(), allowed.step("explain"):
        chosen = found[(number or 1) - 1]
        lines = chosen.explain_steps()
    screen.prose(f"{number or 1}  {chosen}")
    for text in lines:
        screen.prose(f"    {text}")
    if number is None:
        # The anomalies at the end of the list do not affect the verdict, so show only a few of them.
        listed = min(len(found), max(1, sum(f.verdict.judged for f in found)) + MEASURED_MAX)
        for i, other in enumerate(found[1:listed], 2):
            screen.prose(f"{i}  {other}")
        dropped = sum(verdict.more for verdict in result.checks)
        if more := len(found) - listed + dropped:
            screen.prose(f"and {more:,} more anomalies")
    return code
