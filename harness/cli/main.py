"""The command line: finds the command, runs it, and turns every error into one sentence and an exit code."""

import os
import sys
import time
import traceback
from collections.abc import Sequence
from contextlib import suppress
from copy import copy
from io import TextIOWrapper
from typing import NoReturn, cast

import click

from sunder.harness.cli.options import load_named_plugins, with_plugins
from sunder.harness.common import exits, masking, own_processes, screen, startup
from sunder.harness.common.build_command import BuildFailed
from sunder.harness.common.errors import MachineProblem, UsageError, explain_file_error, refuse_unknown
from sunder.harness.config.commands import COMMANDS
from sunder.harness.config.installed_plugins import load_plugins
from sunder.history import compiled
from sunder.history.limits import short
from sunder.history.op import BUILT_IN

EPILOG = """\b
Exit codes: 0 valid, 1 invalid, 2 unknown, 130 interrupted,
254 wrong usage, 255 sunder itself failed.
"""

COMMON = (
    "init",
    "try",
    "run",
    "explain",
    "debug",
    "replay",
    "shrink",
    "fixed",
    "campaign",
    "bugs",
    "check",
    "docs",
)
"""The commands that `--help` describes."""


class Commands(click.Group):
    """Imports a command's module only when that command is used, so that `sunder --help` is fast."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        load_plugins()
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        command = COMMANDS.get(cmd_name)
        if command is None or cmd_name in COMMANDS.places:
            return command
        command = copy(command)  # a plugin's command must accept the option that has loaded it
        command.params = [*command.params]
        return cast("click.Command", with_plugins(command))

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        def describe(name: str) -> str:
            return (
                COMMANDS.read_summary(name)
                if name in COMMANDS.places
                else COMMANDS[name].get_short_help_str(80)
            )

        names = self.list_commands(ctx)
        rare = [] if ctx.meta.get("all") else [name for name in COMMANDS.places if name not in COMMON]
        with formatter.section("Commands"):
            formatter.write_dl([(name, describe(name)) for name in names if name not in rare])
        if rare:
            with formatter.section("More commands"):
                formatter.write_text(", ".join(sorted(rare)))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        ctx.meta["began"] = time.monotonic()  # a budget includes the import of its command
        if args[0] in COMMANDS.places:
            COMMANDS.get(args[0])  # imports it
        startup.finish()
        if not args[0].startswith("-") and args[0] not in self.list_commands(ctx):
            load_named_plugins(args)
            if args[0] not in COMMANDS:
                raise refuse_unknown("command", args[0], COMMANDS)
        return super().resolve_command(ctx, args)


CONTEXT = {"help_option_names": ["-h", "--help"], "max_content_width": 100}


def _show_all(context: click.Context, _parameter: object, is_set: bool) -> None:
    if is_set:
        context.meta["all"] = True
        click.echo(context.get_help())
        context.exit()


@click.group(cls=Commands, context_settings=CONTEXT, epilog=EPILOG, no_args_is_help=True)
@click.version_option(package_name="sunder-db", prog_name="sunder")
@click.option(
    "--help-all", is_flag=True, expose_value=False, callback=_show_all, help="Describe all commands."
)
def cli() -> None:
    """Test distributed databases under faults: run clients, break nodes and networks, judge the recorded history.

    \b
        sunder run              test the built-in store; takes seconds
        sunder docs tutorial    find, replay and fix a bug
        sunder init             begin to test your own database
    """


def _report_on_kernels(message: str) -> None:
    if message == compiled.MISSING:
        from sunder.harness.common.packages import make_install_command

        message += f": run `{make_install_command(extra='large')}`"
    click.echo(f"sunder: {message}", err=True)


def call(arguments: Sequence[str]) -> int:
    """Runs one command and returns its exit code. Prints every expected error as one sentence."""
    masking.add_variables(os.environ)
    masking.add_command(arguments)
    try:
        compiled.report = _report_on_kernels
        code = cli.main(args=list(arguments), prog_name="sunder", standalone_mode=False, obj=list(arguments))
        return code if isinstance(code, int) else exits.VALID
    except BuildFailed as problem:
        message, _, output = str(problem).partition("\n")
        if output:
            screen.lines(output, sys.stderr)
        return _complain(message, exits.USAGE)
    except UsageError as problem:
        return _complain(str(problem), exits.USAGE)
    except click.exceptions.NoArgsIsHelpError as problem:
        click.echo(problem.format_message())
        return exits.USAGE
    except click.NoSuchOption as problem:
        return _complain(_no_such_option(problem), exits.USAGE)
    except click.UsageError as problem:
        message = problem.format_message().rstrip(".")
        # Find the command's name here, because Click does not report it if an option lacks its value.
        command = next((word for word in arguments[:1] if word in COMMANDS), None)
        where = problem.ctx.command_path if problem.ctx else " ".join(filter(None, ("sunder", command)))
        return _complain(f"{message[:1].lower()}{message[1:]}: see `{where} --help`", exits.USAGE)
    except MachineProblem as problem:
        return _complain(str(problem), exits.HARNESS_ERROR)
    except KeyboardInterrupt, click.Abort:
        return _complain("interrupted", exits.INTERRUPTED)
    except RecursionError:
        return _complain("the input is nested too deeply to be read", exits.USAGE)
    except BaseException as problem:  # also SystemExit, whose code would look like a verdict
        return _complain(_explain_failure(problem), exits.HARNESS_ERROR)


def _explain_failure(problem: BaseException) -> str:
    """Returns a sentence about an unexpected error. Prints its traceback, unless the cause is a limit of this machine."""
    if isinstance(problem, MemoryError):
        return "there is too little memory, so there is no verdict: free some, or raise the limit of this process"
    if isinstance(problem, OSError) and (sentence := explain_file_error(problem)):
        return sentence
    frames = traceback.extract_tb(problem.__traceback__)
    if isinstance(problem, SystemExit) and frames[-1].filename == click.core.__file__:  # its answer to EPIPE
        return "the command has not finished, because the reader of a pipe has closed it"
    screen.lines("".join(traceback.format_exception(problem)).rstrip(), sys.stderr)
    plugins, files = (
        os.environ.get("SUNDER_PLUGINS", "").split(os.pathsep),
        [each.filename for each in frames],
    )
    culprit = next((f"the plugin {file}" for file in plugins if file in files), "sunder itself")
    return f"{culprit} failed: see the traceback above"


def _no_such_option(problem: click.NoSuchOption) -> str:
    from sunder.harness.config.registry import DATABASES
    from sunder.harness.core.spec.database import list_options

    where = problem.ctx.command_path if problem.ctx else "sunder"
    name = problem.option_name.lstrip("-").replace("-", "_")
    remedy = (
        f"did you mean {problem.possibilities[0]!r}?" if problem.possibilities else f"see `{where} --help`"
    )
    if where == "sunder run" and name in list_options(DATABASES[BUILT_IN]):
        remedy = f"write `--option {name}=VALUE`"
    return f"unknown option {problem.option_name!r}: {remedy}"


def _complain(message: str, code: int) -> int:
    screen.note(f"sunder: {short(' '.join(masking.mask(message).split()), 2_000)}")
    return code


def main() -> NoReturn:
    """Runs the command `sunder`."""
    own_processes.exit_with_parent()
    if sys.stdout:  # the locale may lack a character of a key or a log
        cast("TextIOWrapper", sys.stdout).reconfigure(errors="backslashreplace")
    code = exits.INTERRUPTED
    # A second Ctrl-C may come while the first one is handled.
    with suppress(KeyboardInterrupt), own_processes.interruptible():
        code = call(sys.argv[1:])
    sys.exit(code)
