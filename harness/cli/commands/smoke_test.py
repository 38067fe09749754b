"""`sunder try`: starts a database of your own, and tries every workload that its client supports."""

import os
import sys
from typing import Any

import click

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import projects
from sunder.harness.cli import console
from sunder.harness.cli.options import count_option
from sunder.harness.cli.settings_options import WithSettings
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Option
from sunder.harness.common.paths import shorten_path
from sunder.harness.common.shell_commands import sh
from sunder.harness.config import configuration, loading, plugins
from sunder.harness.config.build import build_test, make_trial
from sunder.harness.config.project.database import NODES
from sunder.harness.config.project.place import FILE
from sunder.harness.config.registry import DEFAULTS
from sunder.harness.config.settings import ALL, Settings
from sunder.harness.core import execution
from sunder.harness.core.spec import declaration, secrets
from sunder.harness.core.spec.progress import Progress, Step
from sunder.harness.core.spec.world import World
from sunder.harness.core.trials.smoke_test import list_tried
from sunder.harness.judging.verdicts import harness_error
from sunder.harness.results import next_steps
from sunder.harness.results.recording import Recording
from sunder.history.plural import count
from sunder.nemeses.fault import Restart, select_families

PLACES = ("world", "compose", "roles", "containers", "options")
"""The settings that say where the database runs, and its options. The options of worlds are added."""


def _takes(each: Option) -> bool:
    return each.key in PLACES or each.field not in Settings.__struct_fields__


@click.command("try", cls=WithSettings, takes=_takes, brief="world nodes options")
@click.argument("file", required=False, metavar="[CLIENT]")
@count_option("--nodes", "number of nodes  [default: 3]")
def try_(file: str | None, **flags: Any) -> int:
    """Check that your database starts, and that its client works.

    Starts the nodes, and lets one client perform some operations of each workload that the client supports. Then kills all nodes
    but one, and starts them again. Before and after this, a write through one node must be seen through the others.
    If something is wrong, it says what to change. Without a sunder.yaml, name the CLIENT.

    \b
        sunder try
        sunder try --world docker
        sunder try client.py --compose compose.yaml
    """
    if file is not None:
        loading.load(file)
    if not (name := plugins.system_in(file) if file else loading.choose_system({}).get("system")):
        raise UsageError(f"there is no {FILE} here: write one with `sunder init`")
    for project in plugins.list_projects():
        projects.check_campaigns(project)
    usual_nodes = DEFAULTS.get(name, {}).get("nodes", NODES)
    variables = {each.variable for each in configuration.list_options().values() if _takes(each)}
    usual = configuration.defaults(None, None, name)["nemesis"]
    kills = ALL in usual or select_families(lambda family: family.heal is Restart, usual)
    fixed = {
        "system": name,
        "nodes": flags["nodes"] or usual_nodes,
        "nemesis": "kill" if kills else "none",
        "seed": 1,
    }
    settings = configuration.resolve(
        flags | fixed, {name: each for name, each in os.environ.items() if name in variables}
    )
    secrets.add_secrets(test := build_test(trial := make_trial(settings)))
    if chosen := test.world.describe_nodes(test.database):
        screen.prose(chosen)

    steps = list[Step]()

    def tell(progress: Progress) -> None:
        if progress.step:
            steps.append(progress.step)
            print_step(progress.step)

    result = execution.run(test, progress=tell)
    if result.verdict is Valid.INVALID:
        folder = (recording := Recording.begin(trial)).folder
        last = {"run": str(shorten_path(folder)), "replay": next_steps.make_command("replay", folder, trial)}
        console.print_result(recording.save_all(result), last, verbose=False)
        recording.note_problems()
        return exits.INVALID
    if result.recorded.errors:
        return _show_error(result.recorded.errors[0])
    system, working = test.database, list_tried(result.history)
    if not working or any(each.status == "wrong" for each in steps):
        return exits.INVALID
    size = (
        ["--nodes", str(settings.nodes)]
        if test.nodes == World(nodes=settings.nodes).name_nodes(system)
        and settings.nodes != DEFAULTS.get(name, {}).get("nodes")
        else []
    )
    own = configuration.own_flags(configuration.own_settings(settings))
    own += ["--set", f"roles={','.join(settings.roles)}"] if settings.roles else []
    own += ["--world", flags["world"]] if flags.get("world") else []
    sources = plugins.words() if name in DEFAULTS else ["--client", file]
    command = sh(t"sunder run {[*sources, *own, *size]}")
    screen.prose(f"{screen.paint('ready', 'green')}  {command}")
    screen.prose(
        f"       This client supports {count(len(working), 'workload')}: {', '.join(working)}. "
        "`--workload` may choose more; `sunder docs workloads` says which operations each needs."
    )
    if unclear := [
        name for name in declaration.list_workloads(system) if declaration.lacks_guarantee(system, name)
    ]:
        example = f'`guarantees = {{"{unclear[0]}": "serializable"}}` to a class derived from sunder.Database'
        if name in DEFAULTS:
            example = f"`guarantees: {{{unclear[0]}: serializable}}` to {FILE}"
        screen.prose(f"       For {' and '.join(unclear)}, first say what {name} guarantees: add {example}.")
    return exits.VALID


def _show_error(error: str) -> int:
    """Prints the error that has ended the steps. One line says what to do, and several lines are a traceback."""
    if "\n" in error.strip():
        screen.lines(error.rstrip(), sys.stderr)
    screen.note(f"sunder: {harness_error(error).reason}")
    return exits.HARNESS_ERROR


def print_step(step: Step) -> None:
    if step.status == "ok":
        screen.out(f"{screen.paint('ok', 'green')}     {step.text}")
    else:
        color = "red" if step.status == "wrong" else "yellow"
        screen.prose(f"{screen.paint(step.status.ljust(5), color)}  {step.text}")
