"""Runs tests in the emulated machine. Sends a request to sunder in the machine (guest.py), and reads its answer."""

import os
import zlib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError
from sunder.harness.config import own_files, plugins
from sunder.harness.config.objects import make_settings, make_test, strip_config
from sunder.harness.config.settings import Settings
from sunder.harness.core import samples
from sunder.harness.core.parts import Deployment, Releases
from sunder.harness.core.plan import FOREVER, list_seeds
from sunder.harness.core.progress import Progress
from sunder.harness.core.test import Test
from sunder.harness.judging.result import Recorded
from sunder.harness.worlds.containers.compose import Project, find_program
from sunder.harness.worlds.containers.world import ContainerWorld
from sunder.harness.worlds.nodes.provider import pack
from sunder.harness.worlds.vm import images, saved
from sunder.harness.worlds.vm.build import Content
from sunder.nemeses import schedule as schedules

HOME = "/root"
"""The folder in the machine that corresponds to the user's current folder. sunder runs there."""


class Start(msgspec.Struct, frozen=True, kw_only=True):
    """How to start the nodes."""

    settings: Settings
    plugins: list[str]
    """The paths of the user's plugins in the machine."""
    archives: list[bytes]
    """Compressed archives with the user's files."""
    image: str = ""
    """The name of the database's image in the machine, or empty if the database has no image of its own."""
    project: Project | None = None
    """The content of the compose file, if the database has one."""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A test to run."""

    settings: Settings
    schedule: bytes = b""
    """The schedule to replay. Empty for a new run."""
    lean: bool = False
    until_seconds: float = FOREVER
    """The time within the run at which the machine pauses and reads a `Continuation`."""


class Continuation(msgspec.Struct, frozen=True, kw_only=True):
    """How a run continues after a pause."""

    seed: int | None
    """This seed decides all later operations and faults. If it is None, the nodes are stopped and a shell is opened."""
    until_seconds: float = FOREVER
    """The time of the next pause."""


Answer = tuple[Recorded, bytes] | str
"""The answer of the emulated machine: the recorded run with the nodes' metrics, or an error message."""


def record_in_emulated_machine(
    test: Test, folder: Path | None, progress: Callable[[Progress], None] | None
) -> Recorded:
    """Runs a test. If `folder` has a recording of the machine, replays it. Otherwise, saves a new recording there.

    Raises UsageError for a mistake in the settings, and MachineProblem if the machine does not work.
    """

    def tell(part: bytes) -> None:
        complete = [line for line in part.splitlines() if line[:1] + line[-1:] == b"{}"]
        if progress is not None and complete:
            # The compressed answer may contain bytes that only look like a progress report. Ignore them.
            with suppress(msgspec.DecodeError):
                progress(msgspec.json.decode(complete[-1], type=Progress))

    settings = make_settings(test)
    requests = _requests(settings, test.schedule, lean=test.lean)
    packed = saved.answer(*_prepare_content(settings), requests, tell, screen.note, folder)
    answer: Answer = msgspec.msgpack.decode(zlib.decompress(packed), type=Answer)
    if isinstance(answer, str):
        raise UsageError(answer)
    recorded, metrics = answer
    if folder is not None and metrics:
        (folder / samples.FILE).write_bytes(metrics)
    return recorded


def shell(test: Test, until_seconds: float) -> None:
    """Repeats a run up to this time, and opens a shell in the machine."""
    settings = make_settings(test)
    shell = msgspec.msgpack.encode(Continuation(seed=None))
    requests = [*_requests(settings, test.schedule, until_seconds), shell]
    saved.shell(*_prepare_content(settings), requests, screen.note)


def prepare(test: Test, until_seconds: float) -> None:
    """Saves the state of the machine at this time of a run, so that all branches can start from it."""
    settings = make_settings(test)
    saved.prepare_machine(*_prepare_content(settings), _requests(settings, None, until_seconds), screen.note)


def _prepare_content(settings: Settings) -> tuple[Content, bytes]:
    """Returns what the machine must contain, and a description of how to start the nodes.

    The description leaves out settings that affect only the test itself.
    """
    names = [Path(name) for name in plugins.list_names()]
    for other in plugins.list_modules():
        raise UsageError(f"the emulated machine cannot load the module {other}: name its file instead")
    test = make_test(settings)
    system, world = test.database, test.world
    assert isinstance(world, ContainerWorld), world
    own = {*plugins.files(), *(own_files.name_files(plugins.watch_nodes(test)[0], names) if names else ())}
    image, project, ids, mounted = "", None, {}, {}
    if world.uses_images(system):
        project = world.read_project(system)
        if project.services:
            project, ids, mounted = images.find_images(project)
        else:
            alone, ids, _ = images.find_images(Project(services={"": {"image": system.image}}))
            image, project = alone.services[""]["image"], None
    mounted |= {
        name if Path(name).is_absolute() else _place(Path(name)): Path(name)
        for name in Releases.of(system).release_folders
    }
    mounted |= {
        name if Path(name).is_absolute() else _place(each.folder / name): each.folder / name
        for each in plugins.list_projects()
        for name in (each.path.name, *each.list_sources())
    }
    content = Content(
        (*system.packages, *Deployment.of(system).tools),
        settings.system,
        tuple(ids.items()),
        plugins.requirements(),
        find_program() if project else None,
    )
    # The images have other names in the machine, which could change the choice of the roles.
    roles = tuple(f"{name}={role}" for name, role in world.choose_roles(system).items())
    decisive = ("system", "options", "workload", "world", "nodes", "spares", "compose", "concurrency", "keys")
    of_controls = ("waive", "alarm_lines")
    chosen = Settings(
        nemesis=tuple(sorted(settings.nemesis)),
        roles=roles or None,
        **{name: getattr(settings, name) for name in (*decisive, *of_controls)},
    )
    start = Start(
        settings=chosen,
        plugins=[_place(name) for name in names],
        archives=[
            pack({_place(file): file for file in sorted(own)}, dated=False),
            pack(mounted, dated=False, owned=True),
        ],
        image=image,
        project=project,
    )
    return content, msgspec.msgpack.encode(start, enc_hook=str)


def _place(file: Path) -> str:
    """Returns the path in the machine for a file of the user. Relative paths stay the same."""
    return os.path.normpath(f"{HOME}/{os.path.relpath(file)}")


def _requests(
    settings: Settings,
    schedule: schedules.Schedule | None,
    stop_seconds: float = FOREVER,
    *,
    lean: bool = False,
) -> list[bytes]:
    """Returns the request for the run, and one more for each further seed."""
    # Leave out settings that cannot change the history, because a longer request would change the machine's timing.
    sent = msgspec.structs.replace(settings, runs=Settings().runs, reseed=None)
    content = schedules.encode_schedule(strip_config(schedule)) if schedule is not None else b""
    # For the same reason, all times are floats: an integer has a shorter encoding.
    seeds = list_seeds(make_test(settings, schedule), stop_seconds)
    (_, until_seconds), *later = ((seed, float(until)) for seed, until in seeds)
    first = Request(settings=sent, schedule=content, lean=lean, until_seconds=until_seconds)
    continuations = (Continuation(seed=seed, until_seconds=until) for seed, until in later)
    return [msgspec.msgpack.encode(each) for each in (first, *continuations)]
