"""`sunder capsule`: packs a saved run for other people."""

from pathlib import Path

import click

from sunder.harness.cli.options import FILE, option
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging.archives import SUFFIX
from sunder.harness.reproduce import capsule as capsules
from sunder.harness.results import next_steps, run_folder


@click.command()
@click.argument("path", type=FILE, metavar="RUN")
@option("-o --output", "the capsule to write  [default: named after the run]", "FILE")
def capsule(path: Path, output: Path | None) -> int:
    """Pack a run into one file that you can send.

    The capsule holds the history, schedule, settings, results, node logs and report. `check`, `replay`, `shrink` and `report` accept it
    like a run folder and unpack it under runs/capsules. A red run in lockstep also holds what its nodes sent and wrote.
    Secrets are masked, and .env files are left out (see `sunder docs security`).

    \b
        sunder capsule runs/latest -o lost-hint.sunder
        sunder report lost-hint.sunder
    """
    if path.suffix == SUFFIX:
        raise UsageError(f"{path} is a capsule already: send it as it is")
    folder = run_folder.find_run(path).resolve()
    file = output or Path(f"{folder.parent.name}-{folder.name}{SUFFIX}")
    count = capsules.pack(folder, file)
    saved = run_folder.read_run(folder)
    screen.out(f"{file}  {file.stat().st_size / 1e6:.1f} MB, {count} files")
    screen.out(f"    {saved.result.message if saved.result else 'no verdict'}")
    screen.out(f"open     sunder report {file}")
    screen.out(f"judge    sunder check {file}")
    needed = next_steps.loading(saved.plugins)
    screen.out(f"replay   {next_steps.make_command('replay', file, saved.settings)}{needed}")
    if needed:
        screen.note(
            f"your colleagues need the code of the plugin too: without --plugin, `sunder replay {file}` says where the capsule has a copy"
        )
    if saved.not_copied:
        screen.note(
            f"the capsule lacks {', '.join(saved.not_copied)}, which may be large or secret: "
            "your client needs them, so send them yourself"
        )
    return exits.VALID
