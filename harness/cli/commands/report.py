"""`sunder report`: writes the HTML report of a saved run, or of a history from another tool."""

import webbrowser
from pathlib import Path

import click
from msgspec.structs import replace

from sunder.harness.cli.commands.check import progress_on
from sunder.harness.cli.options import FILE, option, with_format, with_limits
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.judging import run_files, sources
from sunder.harness.judging.histories import GUESS, FormatOptions, check_file, read_journal
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.judging.result import Result, build_result
from sunder.harness.judging.verdicts import judge
from sunder.harness.results import run_folder
from sunder.harness.results.recording import renew_report
from sunder.history import capture
from sunder.history.stream import find_windowed_header


@click.command()
@click.argument("paths", type=FILE, nargs=-1, required=True, metavar="PATH...")
@option(
    "-o --output",
    "write to this file  [default: report.html in the run folder, or next to the history]",
    "FILE",
)
@option("--open opens", "open the report in a browser")
@option("--pcap", "write the messages of a red run to this file for Wireshark, instead of the report", "FILE")
@with_limits
@with_format
def report(
    paths: tuple[Path, ...],
    output: Path | None,
    opens: bool,
    pcap: Path | None,
    allowed: ResourceLimits,
    reading: FormatOptions,
) -> int:
    """Write the HTML report of a saved run or history.

    Prints the path of the report. PATH is a run folder, a capsule, or a history file in any format that `sunder check` reads.

    \b
        sunder report runs/latest --open
        sunder report etcd_000.log -o etcd.html
    """
    if pcap is not None:
        if len(paths) != 1 or output or opens:
            raise UsageError(
                "--pcap writes the messages of one run: give one path, and neither --output nor --open"
            )
        with allowed.history(), allowed.step("report"):
            _write_pcap(paths[0], pcap)
        screen.out(str(pcap))
        return exits.VALID
    if output is not None and len(paths) > 1:
        raise UsageError(f"--output names one file for {len(paths)} reports: give one path at a time")
    for path in paths:
        try:
            file = _write(path, output, reading, allowed)
            screen.out(str(file))
            if opens and not webbrowser.open(file.resolve().as_uri()):
                screen.note(f"could not start a browser: open {file} yourself")
        except OSError as problem:
            where = output or f"the report of {path}"
            raise UsageError(f"cannot write {where}: {problem.strerror}: choose another --output") from None
    return exits.VALID


def _write_pcap(path: Path, file: Path) -> None:
    from sunder.harness.results import pcap

    events = capture.read(run_folder.read_run(sources.open_source(path)).folder / run_files.CAPTURE)
    if not events:
        raise UsageError(
            f"{path} has no readable capture of messages: give a red run in lockstep or in the simulator"
        )
    try:
        with file.open("wb") as opened:
            pcap.write(opened, events)
    except OSError as problem:
        raise UsageError(f"cannot write {file}: {problem.strerror}: choose another --pcap") from None
    except ValueError:
        raise UsageError(f"the capture of {path} is damaged: repeat the run") from None


def _write(path: Path, output: Path | None, options: FormatOptions, allowed: ResourceLimits) -> Path:
    path = sources.open_source(path)
    if _is_bare_history(path):
        return _of_history(path, output, options, allowed)
    if options != GUESS:
        raise UsageError(
            f"{path} was written by sunder, which knows its format: leave out --format, --model, --initial, "
            "--nil-reads, --operations, --value-field and --isolation"
        )
    run_folder.refuse_links(folder := run_folder.find_run(path))
    with allowed.history():
        is_long = find_windowed_header(run_files.find_history(folder)) is not None
        judged = check_file(folder, allowed=allowed, progress=progress_on) if is_long else None
        with allowed.step("report"):
            return _of_run(path, output, judged)


def _is_bare_history(path: Path) -> bool:
    """Returns whether this is a history file outside of sunder's run folders."""
    if path.is_dir():
        return sources.find_history_file(path) is not None and not (path / run_files.SETTINGS).is_file()
    return path.is_file() and not (path.parent / run_files.SETTINGS).is_file()


def _of_run(path: Path, output: Path | None, judged: Result | None) -> Path:
    """`judged` is the result of a run in windows, which has the excerpt to show."""
    saved = run_folder.read_run(path)
    history = judged.history if judged else read_journal(run_files.find_history(saved.folder))
    if saved.result is None or not saved.result.checks:
        saved = replace(
            saved, result=judged or build_result(judge(history, saved.settings.checkers), history)
        )
    elif judged:  # the saved result may lack its figures, and an excerpt cannot give them
        saved = replace(saved, result=replace(saved.result, figures=judged.figures))
    return renew_report(saved, history, output)


def _of_history(path: Path, output: Path | None, options: FormatOptions, allowed: ResourceLimits) -> Path:
    from sunder.harness.explain.focus import Step
    from sunder.harness.results.report.page import render

    file = sources.history_file(path)
    with allowed.history():
        result = check_file(path, options=options, allowed=allowed, progress=progress_on)
    history, explain = result.history, sh(t"sunder explain {path}")
    with allowed.history(), allowed.step("report"):
        page = render(
            history,
            result,
            {},
            title=file.name,
            command="",
            steps=[Step("Explain the witness in the terminal", explain)]
            if result.verdict == "invalid"
            else [],
        )
    target = output or file.with_name(f"{file.name}.html")
    run_folder.write_file(target, page)
    return target
