"""`sunder compare`: runs several databases under the same faults and writes one page about them."""

from pathlib import Path

import click

from sunder.harness.cli.commands import run as running
from sunder.harness.cli.options import option, writing
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.config import plugins
from sunder.harness.config.build import build_test
from sunder.harness.config.loading import choose_system
from sunder.harness.config.settings import Settings
from sunder.harness.plugins.compare import designs, measured
from sunder.harness.plugins.compare.measured import summary
from sunder.harness.plugins.compare.page import page
from sunder.harness.plugins.compare.picture import NARROW, WIDE, picture
from sunder.harness.results import run_folder
from sunder.harness.results.recording import Recording
from sunder.harness.results.run_in_folder import run_in_folder

PAGE = "index.html"
PICTURES = {"picture.svg": WIDE, "picture-narrow.svg": NARROW}


@click.command()
@click.argument("names", nargs=-1, metavar="[NAME...]")
@option("-o --output", "directory for the page and the runs", "DIRECTORY", default=Path("compare"))
@option("--seed", "decides every random choice", "INTEGER", type=int, default=1)
def compare(names: tuple[str, ...], output: Path, seed: int) -> int:
    """Compare databases under the same faults.

    Writes one page with the results. NAME is a database that `sunder run --list` shows, or a file with your own client. Finished
    runs are not repeated, so you can interrupt this command and continue later.

    \b
        sunder compare
        sunder compare etcd cassandra client.py
    """
    for name in names:
        choose_system({"system": name}, has_input=True)
    known = tuple(plugins.system_in(name) if name.endswith(".py") else name for name in names)
    command = sh(t"sunder {running.arguments()}")
    rows: list[measured.Row] = []
    for design in designs.select_designs(known):
        rows.append(measured.row(design, _run(design, output, seed)))
        _write(rows, output, command)
        if lost := summary(rows[-1]):
            screen.prose(f"{design.title}: {lost}")
        if not rows[-1].is_measured:
            screen.note(f"{design.title} was not measured: {rows[-1].partition}")
    screen.out(f"page     {output / PAGE}")
    return exits.VALID if any(row.is_measured for row in rows) else exits.UNKNOWN


def _write(rows: list[measured.Row], output: Path, command: str) -> None:
    with writing(output):
        output.mkdir(parents=True, exist_ok=True)
        run_folder.write_file(output / PAGE, page(rows, output, command))
        if split := measured.splits(rows):
            for name, width in PICTURES.items():
                run_folder.write_file(output / name, picture(split, width, alone=True))


def _record(settings: Settings) -> None:
    """Runs the test and saves it, without printing its verdict, because a comparison only measures."""
    test, recording = build_test(settings), Recording.begin(settings)
    running.announce(settings)
    result = run_in_folder(test, recording, watch=running.watch_run)
    if result.recorded.journal:
        recording.note_problems()
    else:  # the harness raised an exception
        running.print_result(recording, result)


def _run(design: designs.Design, output: Path, seed: int) -> run_folder.SavedRun | str:
    """Returns the finished run of a design, or the reason why there is none. Runs the test if no saved run can be measured."""
    try:
        settings = designs.settings(design, output, seed)
        if measured.problem(measured.newest(settings)):
            _record(settings)
        return measured.newest(settings) or "the run did not finish"
    except (UsageError, MachineProblem) as problem:
        return str(problem)
