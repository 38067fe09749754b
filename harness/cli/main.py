"""The command line: finds the command, runs it, and turns every error into one sentence and an exit code."""

import errno
import os
import sys
import traceback
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from typing import NoReturn

import click

from sunder.harness.common import exits, processes, screen
from sunder.harness.common.errors import MachineProblem, UsageError, refuse_unknown
from sunder.harness.config.installed_plugins import load_plugins
from sunder.harness.core import declaration
from sunder.history import compiled
from sunder.history.limits import short
from sunder.history.op import BUILT_IN

COMMANDS = {
    "run": ("run", "Run one test and judge it."),
    "check": ("check", "Judge saved histories, including those of other tools."),
    "explain": ("explain", "Explain an anomaly, operation by operation."),
    "replay": ("replay", "Repeat a saved run."),
    "shrink": ("shrink", "Reduce a failing run to the events that cause the failure."),
    "report": ("report", "Write the HTML report of a saved run or history."),
    "capsule": ("export", "Pack a run into one file that you can send."),
    "export": ("export", "Write a history in the format of another tool."),
    "compare": ("compare", "Compare databases under the same faults."),
    "diff": ("diff", "Compare the answers of a database with those of a reference."),
    "campaign": ("campaign", "Run many configurations with many seeds."),
    "bugs": ("bugs", "List the open bugs of a campaign, and assign or mute them."),
    "serve": ("serve", "Browse runs and campaigns in a web browser."),
    "new": ("new", "Create a workload, checker or system of your own."),
    "try": ("smoke_test", "Check a database of your own and its client."),
    "docs": ("docs", "Read the documentation."),
    "doctor": ("doctor", "Show which faults work on this machine."),
    "image": ("doctor", "Build the image that containers run."),
    "role": ("role", "Print the rights that tests in Kubernetes need."),
    "prune": ("prune", "Delete old runs that passed, and failures that are fixed."),
    "reap": ("prune", "Clean up after runs that were killed."),
}
"""For each command, its module in `commands/` and its description in `sunder --help`."""

EPILOG = """\b
Exit codes: 0 valid, 1 invalid, 2 unknown, 130 interrupted,
254 wrong usage, 255 sunder itself failed.
"""


class Commands(click.Group):
    """Imports a command's module only when that command is used, so that `sunder --help` is fast."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module = import_module(f"sunder.harness.cli.commands.{COMMANDS[cmd_name][0]}")
        # The function for `try` is called `try_`, because `try` is a keyword of Python.
        return getattr(module, cmd_name, None) or getattr(module, f"{cmd_name}_")

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, message) for name, (_, message) in COMMANDS.items()])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if not args[0].startswith("-") and args[0] not in COMMANDS:
            raise refuse_unknown("command", args[0], COMMANDS)
        return super().resolve_command(ctx, args)


CONTEXT = {"help_option_names": ["-h", "--help"], "max_content_width": 100}


@click.group(cls=Commands, context_settings=CONTEXT, epilog=EPILOG, no_args_is_help=True)
@click.version_option(package_name="sunder-db", prog_name="sunder")
def cli() -> None:
    """Test distributed databases under faults: run clients, break nodes and networks, judge the recorded history.

    \b
        sunder run                            test the built-in store in the simulator; takes seconds
        sunder run --mutant hint-pop-first    the same with a planted bug
        sunder run --world docker             test real nodes in containers
        sunder new workload votes             create your own workload, with a test
    """
    load_plugins()


def commands() -> dict[str, click.Command]:
    """Imports and returns all commands, for the documentation."""
    context = click.Context(cli)
    return {name: command for name in COMMANDS if (command := cli.get_command(context, name))}


def call(arguments: Sequence[str]) -> int:
    """Runs one command and returns its exit code. Prints every expected error as one sentence."""
    try:
        compiled.report = lambda message: click.echo(f"sunder: {message}", err=True)
        code = cli.main(args=list(arguments), prog_name="sunder", standalone_mode=False, obj=list(arguments))
        return code if isinstance(code, int) else exits.VALID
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
    except (KeyboardInterrupt, click.Abort):
        return _complain("interrupted", exits.INTERRUPTED)
    except RecursionError:
        return _complain("the input is nested too deeply to be read", exits.USAGE)
    except Exception as problem:
        if isinstance(problem, OSError) and problem.errno in (errno.ENOSPC, errno.EDQUOT):
            where = f" and {problem.filename} was not written" if problem.filename else ""
            return _complain(f"the disk is full{where}: free some space and try again", exits.HARNESS_ERROR)
        screen.lines(traceback.format_exc().rstrip(), sys.stderr)
        plugins = os.environ.get("SUNDER_PLUGINS", "").split(os.pathsep)
        files = [frame.filename for frame in traceback.extract_tb(problem.__traceback__)]
        culprit = next((f"the plugin {file}" for file in plugins if file in files), "sunder itself")
        return _complain(f"{culprit} failed: see the traceback above", exits.HARNESS_ERROR)


def _no_such_option(problem: click.NoSuchOption) -> str:
    from sunder.harness.config.registry import DATABASES
    from sunder.harness.config.settings import REMOVED

    where = problem.ctx.command_path if problem.ctx else "sunder"
    name = problem.option_name.lstrip("-").replace("-", "_")
    if name in REMOVED:
        return f"{problem.option_name} has been removed: {REMOVED[name]}"
    remedy = (
        f"did you mean {problem.possibilities[0]!r}?" if problem.possibilities else f"see `{where} --help`"
    )
    if where == "sunder run" and name in declaration.list_options(DATABASES[BUILT_IN]):
        remedy = f"write `--option {name}=VALUE`"
    return f"unknown option {problem.option_name!r}: {remedy}"


def _complain(message: str, code: int) -> int:
    screen.note(f"sunder: {short(' '.join(message.split()), 2_000)}")
    return code


def main() -> NoReturn:
    """Runs the command `sunder`."""
    processes.exit_with_parent()
    code = exits.INTERRUPTED
    # A second Ctrl-C may come while the first one is handled.
    with suppress(KeyboardInterrupt), processes.interruptible():
        code = call(sys.argv[1:])
    sys.exit(code)
