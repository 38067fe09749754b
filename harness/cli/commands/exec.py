"""`sunder exec`: run any command in lockstep, and repeat its failures."""

from __future__ import annotations

import shlex

import click

from sunder.harness.cli.options import count_option, option, with_workers
from sunder.harness.common import exits, processes, screen
from sunder.harness.common.dates import choose_date, read_date
from sunder.harness.common.errors import UsageError
from sunder.harness.worlds.lockstep.single_command import find_failure
from sunder.harness.worlds.lockstep.stalls import is_overloaded

SEED_MAX = 2**63 - 1


@click.command("exec", context_settings={"allow_interspersed_args": False})
@click.argument("words", nargs=-1, required=True, metavar="-- COMMAND...")
@option("--seed", "the first seed", "NUMBER", type=click.IntRange(0, SEED_MAX), default=1)
@count_option("--seeds", "how many seeds to try", default=1)
@option("--date", "the clock begins at this time in UTC  [default: the coming midnight]", "DATE")
@with_workers
def exec_(words: tuple[str, ...], seed: int, seeds: int, date: str | None, workers: int | None) -> int:
    """Run any command in lockstep, so that a flaky test repeats.

    It stops at the first seed that fails, shows its output, and prints the command that repeats it.

    \b
        sunder exec --seeds 100 -- ./raft.test -test.run TestLeaderFails
    """
    try:
        date = read_date(date or choose_date())
    except ValueError as problem:
        raise UsageError(f"--date cannot be {date!r}: {problem}") from None
    with screen.line() as show:
        failure = find_failure(
            words,
            range(seed, seed + seeds),
            date,
            workers or processes.count_cores(),
            lambda running: show(lambda: f"running seeds: {', '.join(map(str, running))}"),
        )
    if failure is None:
        screen.note(f"PASSED  seed {seed}" if seeds == 1 else f"PASSED  seeds {seed} to {seed + seeds - 1}")
        return exits.VALID
    click.echo(failure.output, nl=False)
    if refusal := failure.end.refusal:
        screen.note(f"UNKNOWN  seed {failure.seed}: {refusal}. Lockstep cannot continue.")
    else:
        screen.note(f"FAILED  seed {failure.seed}: exit status {failure.end.status}")
    if is_overloaded(failure.seed):
        screen.note(
            "load    With this seed, a thread may wait 0.2 s for the CPU, as on an overloaded machine."
        )
    for text in dict.fromkeys(each.text for each in failure.end.gaps if each.failed_ns):
        screen.note(f"gap     {text}. That may explain the failure.")
    screen.note(f"repeat  sunder exec --seed {failure.seed} --date {date} -- {shlex.join(words)}")
    return exits.UNKNOWN if refusal else exits.INVALID
