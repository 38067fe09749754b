"""Worlds with containers for tests."""

from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path

import msgspec
import pytest
from building import program_of

from sunder.harness.common.errors import UsageError
from sunder.harness.databases.dynamo.database import CONFIG, PEER_PORT, Dynamo
from sunder.harness.worlds.containers.compose import NO_COMPOSE, find_program
from sunder.harness.worlds.containers.image import build_node_image
from sunder.harness.worlds.containers.provider import Containers
from sunder.harness.worlds.nodes.program import CODE, Program
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.store.config import Config

ROOT = Path(__file__).parents[2]


@cache
def node_image() -> str:
    """Builds the node image unless it is there, and returns its tag."""
    return build_node_image()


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
