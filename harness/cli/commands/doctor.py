"""`sunder doctor` and `sunder image`: show which faults work here, and build the image for containers."""

from functools import cache
from pathlib import Path

import click

from sunder.harness.cli.options import option
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config.configuration import must_exist
from sunder.harness.config.objects import make_world
from sunder.harness.config.project.database import read_defaults
from sunder.harness.config.project.file import read_project
from sunder.harness.config.project.place import find_file
from sunder.harness.config.registry import WORLDS
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.world import Diagnosis
from sunder.harness.worlds.containers.image import build_node_image
from sunder.harness.worlds.containers.world import Docker
from sunder.nemeses.fault import FAMILY, tag_of


@click.command()
@option("--world", "examine only this world", "NAME")
@option("--hosts", "also examine the hosts in this file", "FILE")
def doctor(world: str | None, hosts: Path | None) -> int:
    """Show which faults work on this machine.

    For each fault that does not work, it says what to do. It fails if the world of sunder.yaml cannot run at all, or
    the one that you name.

    \b
        sunder doctor
        sunder doctor --world docker
        sunder doctor --world ssh --hosts hosts.yaml
    """

    @cache
    def examine(name: str) -> Diagnosis:
        show(name, found := make_world(Settings(world=name, hosts=hosts and str(hosts))).diagnose())
        return found

    for name in [] if world else ["sim", "docker", *(each for each in WORLDS if WORLDS[each].confirmed_in)]:
        examine(name)
    needed = world or ("ssh" if hosts else _find_usual_world())
    must_exist("world", needed)
    try:
        reason = examine(needed).explain_refusal()
    except UsageError as problem:
        if world or hosts:
            raise
        screen.note(f"the world of sunder.yaml was not examined: {problem}")
        return exits.VALID
    if reason:
        raise MachineProblem(f"No test can run {WORLDS[needed].where} here: {reason}")
    return exits.VALID


def _find_usual_world() -> str:
    """Returns the world of the project in this folder, or else that of the built-in store. Runs nothing of the project."""
    if (file := find_file()) is None:
        return Settings().world
    return read_defaults(read_project(file)).get("world", Docker.name)


def show(world: str, found: Diagnosis) -> None:
    """Prints which faults work in one world. Faults with the same mechanism or remedy share a row."""
    below = {check.found: f"see {check.what} below" for check in found.checks}
    rows: dict[tuple[str, str], list[str]] = {}
    for family, support in found.supports.items():
        for fault in map(tag_of, FAMILY[family].faults):
            how, remedy = support.mechanism, support.remedy
            rows.setdefault(("yes", how) if how else ("no", below.get(remedy, remedy)), []).append(fault)
    screen.out(screen.paint(f"Faults in {world}", "bold"))
    for (works, text), faults in rows.items():
        screen.prose(f"{works:3}  {'all' if len(rows) == 1 else ', '.join(faults):26}  {text}")
    if found.checks:
        screen.out()
        screen.out(screen.paint(f"What {world} needs", "bold"))
    for check in found.checks:
        screen.prose(f"{check.what:8}  {check.found}")
        if check.advice:
            screen.prose(f"{'':8}  -> {check.advice}")
    screen.out()


@click.command()
@option("--base", "image to build on", "IMAGE")
def image(base: str | None) -> int:
    """Build the image that containers run.

    \b
        sunder image
        sunder image --base python:3.15-slim
    """
    screen.out(build_node_image(base, screen.note))
    return exits.VALID
