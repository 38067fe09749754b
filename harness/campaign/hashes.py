"""Identifies a build by the hashes of what runs: the test's code, and the files or images of the nodes.

So a change to the docs does not count as a new build, but a changed binary does, even if git does not track it.
"""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import gettempdir

from xxhash import xxh3_64, xxh3_64_hexdigest

from sunder.harness.campaign.records import Hashes
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config import plugins
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec.database import Database
from sunder.harness.results import environment
from sunder.harness.worlds.containers.world import ContainerWorld
from sunder.harness.worlds.nodes.programs import Programs
from sunder.harness.worlds.nodes.world import RealWorld
from sunder.history.op import OWN_SYSTEMS

CHUNK_BYTES = 1 << 20

SEVERAL = "several"
"""Stands for the hash of a part that has changed while a campaign ran."""


def hash_build(configurations: Iterable[Settings]) -> dict[str, str]:
    """Returns a hash for each part of the build, by its name. Leaves out what cannot be found now: the jobs report that."""
    test_files = {os.path.relpath(each): _hash_path(each) for each in plugins.list_test_files()}
    found = plugins.hash_plugins() | test_files
    for each in {(s.system, s.world, s.options, s.compose): s for s in configurations}.values():
        if each.system in OWN_SYSTEMS:
            found["sunder"] = environment.build().source
            continue
        with suppress(UsageError, MachineProblem, OSError):
            for name, digest in _hash_nodes(each):
                found.setdefault(name, digest)
    return found


def hash_inputs(names: Iterable[str]) -> dict[str, str]:
    """Returns the hashes of the files that a run has read. Lockstep reports these files, even if no setting names them."""
    own = os.path.join(gettempdir(), "sunder-")
    files = (name for name in names if os.path.isfile(name) and not name.startswith(own))
    return {name: _hash_path(Path(name)) for name in files}


def list_changes(then: Mapping[str, str], now: Mapping[str, str]) -> list[str]:
    """Returns the names of the parts that have changed. `now` comes from `hash_build`, and other files are read again."""
    now = {**hash_inputs(then.keys() - now.keys()), **now}
    return [name for name, digest in then.items() if now.get(name, digest) != digest]


def is_same_build(then: Sequence[Hashes], now: Sequence[Hashes]) -> bool:
    """Whether two campaigns have tested the same build.

    The first record of each is the result of `hash_build`. The later records add the files that its runs have read.
    """
    if not (then and now and then[0].hashes and then[0].hashes == now[0].hashes):
        return False
    return SEVERAL not in merge(then).values() and merge(then).items() <= merge(now).items()


def merge(records: Iterable[Hashes]) -> dict[str, str]:
    return {name: digest for each in records for name, digest in each.hashes.items()}


def _hash_nodes(settings: Settings) -> Iterator[tuple[str, str]]:
    test = make_test(settings)
    if isinstance(world := test.world, ContainerWorld) and world.uses_images(test.database):
        yield from _hash_images(world, test.database)
    if isinstance(world, RealWorld):
        addresses = dict.fromkeys(test.nodes, "127.0.0.1")
        program = Programs(RunningCluster(test), world, test.database).build(test.nodes[0], addresses)
        for path, content in program.files.items():
            yield f"{path} on the nodes", xxh3_64_hexdigest(content)
        yield from ((f"{path} on the nodes", _hash_path(tree)) for path, tree in program.trees.items())


def _hash_images(world: ContainerWorld, database: Database) -> Iterator[tuple[str, str]]:
    from docker.errors import ImageNotFound

    from sunder.harness.worlds.containers import compose
    from sunder.harness.worlds.containers.engine import open_engine

    services = compose.build_images(world.read_project(database)).services
    images = {name: each.get("image") for name, each in services.items()} | {database.name: database.image}
    with open_engine() as client:
        for name, image in images.items():
            with suppress(ImageNotFound):  # the first job pulls it
                yield from [(f"the image of {name}", str(client.images.get(image).id))] if image else ()
    for name, service in services.items():
        for volume in service.get("volumes", ()):
            source = compose.find_source(volume) if volume.get("read_only") else None
            if source and not compose.is_interface(source):
                yield f"{volume['target']} of {name}", _hash_path(source)


def _hash_path(path: Path) -> str:
    """Hashes a file, or all files in a folder."""
    digest = xxh3_64()
    for file in sorted(path.rglob("*")) if path.is_dir() else [path]:
        if file.is_file() and "__pycache__" not in file.parts:
            with suppress(OSError), file.open("rb") as content:
                while chunk := content.read(CHUNK_BYTES):
                    digest.update(chunk)
    return digest.hexdigest()
