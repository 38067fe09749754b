"""Worlds with containers for tests."""

import sys
import sysconfig
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path

import msgspec
import pytest
from building import program_of

from sunder.harness.common.errors import UsageError
from sunder.harness.databases.dynamo.database import CONFIG, PEER_PORT, Dynamo
from sunder.harness.worlds.containers.base_image import provide_base
from sunder.harness.worlds.containers.building import build, exists, taking_turn
from sunder.harness.worlds.containers.compose import NO_COMPOSE, find_program
from sunder.harness.worlds.containers.image import build_node_image
from sunder.harness.worlds.containers.provider import Containers
from sunder.harness.worlds.nodes.program import CODE, Program
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.store.config import Config

ROOT = Path(__file__).parents[2]

PYTHON_STAND_IN = f"sunder-test-python:{sysconfig.get_python_version()}"
"""Replaces the image of Python, which no test may pull. It has another name, so that it never hides the real one."""


@cache
def node_image() -> str:
    """Builds the node image unless it is there, and returns its tag."""
    return build_node_image()


def build_python_stand_in() -> str:
    """Builds a Debian with this process's Python and without the tools of nodes, unless it is there. Returns its tag."""
    node_image()
    library = Path(sysconfig.get_path("stdlib"))
    parts = [
        *library.parent.glob("*.so*"),
        *(set(library.iterdir()) - {library / "site-packages", library / "test"}),
    ]
    files = {f"/usr/local/lib/{each.relative_to(library.parent)}": each for each in parts}
    files["/usr/local/bin/python3"] = Path(sys.executable)
    script = "dpkg --remove --force-depends python3 python3-minimal iproute2 iptables procps; ldconfig"
    with taking_turn() as client:
        if not exists(client, PYTHON_STAND_IN):
            build(client, PYTHON_STAND_IN, provide_base(client, print), script, files)
    return PYTHON_STAND_IN


def has_compose() -> bool:
    try:
        return bool(find_program())
    except UsageError:
        return False


needs_compose = pytest.mark.skipif(not has_compose(), reason=NO_COMPOSE)


def program(node: str, addresses: Mapping[str, str], code: Path = ROOT) -> Program:
    """Returns the program that runs a node. `code` is the folder that contains the package `store`."""
    usual = program_of(Dynamo(), node, addresses)
    peers = {name: f"{address}:{PEER_PORT}" for name, address in addresses.items()}
    return msgspec.structs.replace(
        usual,
        files={CONFIG: msgspec.json.encode(Config(node=node, peers=peers))},
        trees={f"{CODE}/sunder/store": code / "store"},
    )


def contained(
    names: Iterable[str],
    image: str,
    folder: Path,
    *,
    code: Path = ROOT,
    families: tuple[str, ...] = (),
    leave_running: bool = False,
) -> NodesWorld:
    """A world with containers, prepared for these families of faults."""
    names = tuple(names)
    containers = Containers(names, image, folder, families=families, leave_running=leave_running)
    return NodesWorld(
        names, lambda node, addresses: program(node, addresses, code), containers, 1, families=families
    )


def run_id(world: NodesWorld) -> str:
    """The name of the world's run, which is also a label of its containers."""
    assert isinstance(world.provider, Containers)
    return world.provider.run_id
