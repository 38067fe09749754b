"""Makes the world of a run: the simulator, containers or hosts."""

from collections.abc import Mapping
from pathlib import Path

from sunder.harness.config.settings import BUILT_IN, Settings
from sunder.harness.common.errors import UsageError
from sunder.harness.common import scratch, screen
from sunder.harness.core.plan import node_names, spare_names
from sunder.harness.core import database as custom
from sunder.harness.config.registry import SYSTEMS
from sunder.harness.systems.system import System
from sunder.harness.worlds.nodes.provider import Provider
from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.simulator.world import SimWorld
from sunder.harness.core.world import Support, World


def build_world(settings: Settings, seed: int, folder: Path | None, system: System | None = None) -> World:
    """Makes the world of a run without starting it. Raises UsageError if the hosts file is wrong."""
    names = (*node_names(settings), *spare_names(settings))
    system = system or SYSTEMS[settings.system](settings)
    if settings.world == "sim":
        make = system.simulated(names)
        assert make is not None, settings.system
        return SimWorld(names, seed, make)
    folder = folder or scratch.until_exit("run")
    # The Docker SDK is loaded only if it is needed.
    from sunder.harness.worlds.nodes.world import NodesWorld

    machines = {"ssh": _hosts, "kubernetes": _pods}.get(settings.world, _containers)
    provider = machines(settings, system, names, folder)
    return NodesWorld(names, system.program, provider, seed, families=settings.families, begin=system.begin)


def _containers(settings: Settings, system: System, names: tuple[str, ...], folder: Path) -> Provider:
    from sunder.harness.worlds.containers.engine import open_engine
    from sunder.harness.worlds.containers.foreign import ForeignContainers
    from sunder.harness.worlds.containers.image import with_packages
    from sunder.harness.worlds.containers.provider import Containers

    families, keep = settings.families, settings.leave_running
    is_foreign = isinstance(system, custom.System) and system.is_foreign
    if settings.world == "vm":  # this code runs in the emulated machine
        from sunder.harness.worlds.vm.containers import NODES, EmulatedContainers

        if not is_foreign:
            return EmulatedContainers(names, folder, families)
        # The machine ends after the run, so nothing has to be removed.
        image, keep = NODES, True
    else:
        with open_engine() as client:
            image = with_packages(client, system.packages, screen.note)
    if not is_foreign:
        return Containers(
            names, image, folder, families=families, leave_running=keep, isolated=system.isolated
        )
    assert isinstance(system, custom.System)
    return ForeignContainers(
        names,
        image,
        folder,
        project=system.project(),
        running=bool(settings.containers),
        families=families,
        leave_running=keep,
        data=system.data,
        data_mb=system.data_mb,
    )


def _hosts(settings: Settings, system: System, names: tuple[str, ...], folder: Path) -> Provider:
    from sunder.harness.worlds.hosts import inventory
    from sunder.harness.worlds.hosts.provider import Hosts

    assert settings.hosts is not None, settings
    chosen = inventory.assign(inventory.read_hosts(Path(settings.hosts)), names, settings.hosts)
    return Hosts(chosen, folder, packages=system.packages, store=settings.system == BUILT_IN)


def _pods(settings: Settings, _system: System, names: tuple[str, ...], folder: Path) -> Provider:
    from sunder.harness.worlds.kubernetes.cluster import open_cluster
    from sunder.harness.worlds.kubernetes.provider import Pods

    assert settings.context is not None, settings
    cluster = open_cluster(settings.context, settings.namespace or "")
    return Pods(
        names,
        folder,
        cluster,
        settings.helper_image or "",
        settings.families,
        service=settings.service or "",
        operator=settings.operator or "",
        manifest=settings.manifest or "",
    )


def must_be_possible(world: World, supports: Mapping[str, Support]) -> None:
    """Raises UsageError if a fault is impossible on these machines, and NodeProblem if no machine is usable."""
    missing = {family: support.remedy for family, support in supports.items() if not support.mechanism}
    if not missing:
        return
    remedies = " ".join(dict.fromkeys(missing.values())).rstrip(".")
    if not world.support("kill").mechanism:  # not even `kill` works, so no node can run
        raise NodeProblem(f"{remedies}.")
    rest = ",".join(family for family in supports if family not in missing) or "none"
    raise UsageError(
        f"{', '.join(missing)} cannot be injected in the {world.name} world here: {remedies}. "
        f"Or leave these faults out with --nemesis {rest}; `sunder doctor` checks every fault"
    )
