"""`sunder export` and `sunder capsule`: write a saved run for other tools and other people."""

import sys
from pathlib import Path

import click

from sunder.harness.cli.options import FILE, option, writing
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging.archives import SUFFIX
from sunder.harness.judging.histories import read_history
from sunder.harness.judging.sources import history_file
from sunder.harness.reproduce import capsule as capsules
from sunder.harness.results import run_folder
from sunder.harness.results.next_steps import loading, next_commands
from sunder.history.formats import export as formats
from sunder.history.history import Malformed


@click.command()
@click.argument("path", type=FILE, metavar="RUN")
@option("--edn", "Jepsen's history.edn, the only format so far")
@option("--key", "export only this key, as the history of a single object", "NAME")
@option("-o --output", "write to this file  [default: standard output]", "FILE")
def export(path: Path, edn: bool, key: str | None, output: Path | None) -> int:
    """Write a history in the format of another tool.

    Operations on registers become read, write and cas; those on sets and counters become add and read. Histories with
    siblings, removed items or expiring values cannot be exported, because the format cannot express them.

    \b
        sunder export runs/latest --edn -o history.edn
        sunder export runs/latest --edn --key k3
    """
    if not edn:
        raise UsageError("choose a format: add --edn")
    file = history_file(path)
    try:
        exported = formats.edn(read_history(file).history, key)
    except Malformed as problem:
        raise UsageError(f"{file} cannot be exported: {problem}") from None
    if output is None:
        for line in exported.lines:
            screen.out(line)
    else:
        with writing(output), output.open("x", encoding="utf-8") as target:
            target.writelines(f"{line}\n" for line in exported.lines)
    for remark in exported.remarks:
        screen.note(remark)
    screen.note(f"to check the exported history, use the model {exported.model}")
    sys.stdout.flush()
    return exits.VALID


@click.command()
@click.argument("path", type=FILE, metavar="RUN")
@option("-o --output", "the capsule to write  [default: named after the run]", "FILE")
def capsule(path: Path, output: Path | None) -> int:
    """Pack a run into one file that you can send.

    The capsule holds the history, schedule, settings, results, node logs and report. `check`, `replay`, `shrink` and `report` accept it
    like a run folder and unpack it under runs/capsules.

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
    commands = dict(next_commands(file, saved.settings))
    needed = loading(saved.plugins)
    screen.out(f"replay   {commands['replay']}{needed}")
    if needed:
        screen.note(
            f"your colleagues need the code of the plugin too: without --plugin, `sunder replay {file}` says where the capsule has a copy"
        )
    if saved.not_copied:
        screen.note(
            f"the capsule lacks {', '.join(saved.not_copied)}, which may be large or secret: "
            "your client reads them, so send them yourself"
        )
    return exits.VALID
