"""`sunder capsule`: packs a saved run for other people."""

from pathlib import Path

import click
from msgspec import structs

from sunder.harness.cli.options import FILE, option, with_plugins
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.judging.archives import SUFFIX
from sunder.harness.reproduce import capsule as capsules
from sunder.harness.results import next_steps, run_folder
from sunder.harness.results.environment import UserFiles
from sunder.history.limits import short


@click.command()
@click.argument("path", type=FILE, metavar="RUN")
@option("-o --output", "the capsule to write  [default: named after the run]", "FILE")
@option(
    "--files with_files",
    "also pack your client, sunder.yaml and all other files of the test, with their secrets",
)
@option("--compose", "with --files: the compose file that the run was given", "FILE")
@with_plugins
def capsule(path: Path, output: Path | None, with_files: bool, compose: Path | None) -> int:
    """Pack a run into one file that you can send.

    The capsule holds the history, schedule, settings, results, node logs and report. `check`, `replay`, `shrink` and `report` accept it
    like a run folder and unpack it under runs/capsules. A red run in lockstep also holds what its nodes sent and wrote.
    Secrets are masked. Your own files are left out, so it replays in a checkout of your project (see `sunder docs security`).

    \b
        sunder capsule runs/latest -o lost-hint.sunder
        sunder report lost-hint.sunder
    """
    if path.suffix == SUFFIX:
        raise UsageError(f"{path} is a capsule already: send it as it is")
    folder = run_folder.find_run(path).resolve()
    file = output or Path(f"{folder.parent.name}-{folder.name}{SUFFIX}")
    run_folder.refuse_links(folder)
    saved = run_folder.read_run(folder)
    files = _list_user_files(saved, compose and str(compose)) if with_files else {}
    count = capsules.pack(folder, file, files)
    screen.out(f"{file}  {file.stat().st_size / 1e6:.1f} MB, {count} files")
    screen.out(f"    {saved.result.message if saved.result else 'no verdict'}")
    screen.out("open     " + sh(t"sunder report {file}"))
    screen.out("judge    " + sh(t"sunder check {file}"))
    needed = next_steps.loading(saved.plugins)
    screen.out(f"replay   {next_steps.make_command('replay', file, saved.settings)}{needed}")
    if files:
        screen.out("It has these files of yours, with any secrets in them unmasked:")
        for name in files:
            screen.out(f"    {name}")
    elif saved.plugins or UserFiles.of(saved.environment).hashes:
        screen.note(
            f"it has none of your files, so it replays in a checkout of the project"
            f"{UserFiles.of(saved.environment).describe_commit()}: to pack them too, add --files"
        )
    return exits.VALID


def _list_user_files(run: run_folder.SavedRun, compose: str | None) -> dict[str, Path]:
    """Returns the files of the run's test. Raises UsageError if one is missing, or has changed.

    Their names come from the user's project. Those in the run could be a stranger's.
    """
    from sunder.harness.config import plugins, user_files
    from sunder.harness.config.loading import choose_system
    from sunder.harness.reproduce.changes import describe_changed

    choose_system({"system": run.settings.system}, has_input=True)
    saved = UserFiles.of(run.environment)
    settings = structs.replace(run_folder.read_run(run.folder).settings, compose=compose)
    files = user_files.list_files(settings, with_large_folders=True)
    if missing := plugins.missing(run.plugins):
        raise UsageError(
            f"--files needs {short(', '.join(missing))}: add{next_steps.loading(missing)} in a checkout of the "
            f"project{saved.describe_commit()}"
        )
    if changed := user_files.list_changed(saved.hashes, files):
        raise UsageError(f"{describe_changed(changed, saved)}: undo the change, or run the test again")
    if lacking := sorted(saved.hashes.keys() - files.keys()):
        screen.note(
            f"the capsule lacks {short(', '.join(lacking))}, which the test here does not name: send that yourself"
        )
    return files
