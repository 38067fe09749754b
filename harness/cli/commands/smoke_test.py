"""`sunder try`: starts a database of your own, and tries every workload that its client supports."""

import shlex
from typing import Any

import click

from sunder.harness.cli.options import count_option
from sunder.harness.cli.settings_options import WithSettings
from sunder.harness.common import exits, screen
from sunder.harness.common.options import Option
from sunder.harness.config import configuration, plugins
from sunder.harness.config.build import build_test
from sunder.harness.config.settings import Settings
from sunder.harness.core import declaration
from sunder.harness.core.cluster.cluster import Cluster
from sunder.harness.core.smoke_test import try_database
from sunder.harness.core.world import World
from sunder.harness.results.wording import count

PLACES = ("world", "compose", "roles", "containers", "options")
"""The settings that say where the database runs, and its options. The options of worlds are added."""


def _takes(each: Option) -> bool:
    return each.key in PLACES or each.field not in Settings.__struct_fields__


@click.command("try", cls=WithSettings, takes=_takes)
@click.argument("file")
@count_option("--nodes", "number of nodes", default=3)
def try_(file: str, **flags: Any) -> int:
    """Check a database of your own and its client.

    Starts the nodes, and lets one client perform some operations of each workload that the client supports. Then kills all nodes
    but one, and starts them again. Before and after this, a write through one node must be seen through the others.
    If something is wrong, it says what to change.

    \b
        sunder try postgres.py
        sunder try postgres.py --world lockstep
        sunder try client.py --compose compose.yaml
        sunder try ./client --compose compose.yaml
    """
    name = plugins.system_in(file)
    settings = configuration.resolve({**flags, "system": name, "nemesis": "kill", "seed": 1})
    test = build_test(settings)
    if chosen := test.world.describe_nodes(test.database):
        screen.prose(chosen)

    def try_here() -> list[str]:
        cluster = Cluster.open(test)
        return cluster.world.run(try_database(cluster, print_step))

    system, working = test.database, test.world.try_database(test, print_step, try_here)
    if not working:
        return exits.INVALID
    size = (
        ["--nodes", str(settings.nodes)]
        if test.nodes == World(nodes=settings.nodes).name_nodes(system)
        else []
    )
    own = configuration.own_flags(configuration.own_settings(settings))
    own += ["--roles", ",".join(settings.roles)] if settings.roles else []
    own += ["--world", flags["world"]] if flags.get("world") else []
    command = shlex.join(["sunder", "run", "--client", file, *own, *size])
    screen.prose(f"{screen.paint('ready', 'green')}  {command}")
    screen.prose(
        f"       This client supports {count(len(working), 'workload')}: {', '.join(working)}. "
        "For other workloads, add methods to the client (see `sunder docs your-database`)."
    )
    if unclear := [
        name for name in declaration.list_workloads(system) if declaration.lacks_guarantee(system, name)
    ]:
        example = f'`guarantees = {{"{unclear[0]}": "serializable"}}`'
        screen.prose(
            f"       For {' and '.join(unclear)}, first say what {name} guarantees: add {example} to a class derived from sunder.Database."
        )
    return exits.VALID


def print_step(has_passed: bool, text: str) -> None:
    if has_passed:
        screen.out(f"{screen.paint('ok', 'green')}     {text}")
    else:
        screen.prose(f"{screen.paint('wrong', 'red')}  {text}")
