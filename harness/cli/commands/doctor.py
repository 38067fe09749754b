"""`sunder doctor` and `sunder image`: show which faults work here, and build the image for containers."""

from pathlib import Path

import click

from sunder.harness.cli.options import option
from sunder.harness.config.settings import Settings
from sunder.harness.common.errors import UsageError
from sunder.harness.common import exits, screen
from sunder.harness.config.configuration import must_exist
from sunder.harness.config.build import build_world
from sunder.harness.worlds.containers import provider as containers
from sunder.harness.worlds.containers.image import build_node_image
from sunder.harness.worlds.hosts import provider as machines
from sunder.harness.worlds.hosts.inventory import read_hosts
from sunder.harness.worlds.vm import doctor as emulated
from sunder.harness.core.world import Diagnosis
from sunder.nemeses.fault import DISRUPTIONS, FAMILIES


@click.command()
@option("--world", "examine only this world", "NAME")
@option("--hosts", "also examine the hosts in this file", "FILE")
def doctor(world: str | None, hosts: Path | None) -> int:
    """Show which faults work on this machine.

    For each fault that does not work, it says what to do.

    \b
        sunder doctor
        sunder doctor --world docker
        sunder doctor --world ssh --hosts hosts.yaml
    """
    if world is not None:
        must_exist("world", world)
    if world == "ssh" and hosts is None:
        raise UsageError(
            "--world ssh needs hosts: name them in a file and add --hosts FILE (see `sunder docs ssh`)"
        )
    if world == "kubernetes":
        raise UsageError(
            "doctor cannot examine pods: `sunder run --kubernetes` tries each fault before the test begins"
        )
    worlds = [world] if world else ["sim", "docker", "vm", *(["ssh"] if hosts else [])]
    for name in worlds:
        show(name, examine(name, hosts))
    return exits.VALID


def examine(world: str, hosts: Path | None) -> Diagnosis:
    """Finds out which faults work in this world. Raises UsageError if the file with the hosts is not valid."""
    if world == "docker":
        return containers.examine_containers()
    if world == "vm":
        return emulated.examine_emulator()
    if world == "ssh" and hosts is not None:
        return machines.examine_hosts(read_hosts(hosts))
    simulator = build_world(Settings(), 0, None)
    return Diagnosis({family: simulator.support(family) for family in FAMILIES}, ())


def show(world: str, found: Diagnosis) -> None:
    """Prints which faults work in one world. Faults with the same mechanism or remedy share a row."""
    below = {check.found: f"see {check.what} below" for check in found.checks}
    rows: dict[tuple[str, str], list[str]] = {}
    for family, support in found.supports.items():
        for fault in DISRUPTIONS[family]:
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
        sunder image --base python:3.12-slim
    """
    screen.out(build_node_image(base, screen.note))
    return exits.VALID
