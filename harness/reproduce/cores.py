"""Repeats a saved run, and dumps the memory of a node on the way."""

import shlex
from pathlib import Path

from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError, positive_seconds
from sunder.harness.config.build import build_test
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce import replaying
from sunder.harness.reproduce.inputs import Input


def dump(source: Input, settings: Settings, moment: str) -> list[str]:
    """Dumps into a new folder here, for a moment such as `n1@2.5s`. Returns the command that opens each process."""
    node, _, time = moment.rpartition("@")
    began_ns = source.environment.get("began_ns")
    is_possible = find_world(settings.world).dumps_cores and settings.world == source.settings.world
    if not (is_possible and isinstance(began_ns, int) and 0 < began_ns < 1 << 62):
        raise UsageError(
            "--core needs real processes that repeat exactly: give the folder of a run in lockstep"
        )
    is_from_seed = replaying.repeats_from_seed(source, settings)
    test = build_test(settings, None if is_from_seed else source.pace(settings.world))
    if node not in (nodes := (*test.nodes, *test.supporting_nodes)):
        raise UsageError(f"--core {moment} names none of {', '.join(nodes)}: write it like {nodes[0]}@2.5s")
    seconds = positive_seconds("--core", time)
    source.check_moment(f"--core {moment}", seconds)
    try:
        (folder := Path(f"core-{node}-{time}")).mkdir()
    except OSError as problem:
        raise UsageError(
            f"cannot create {problem.filename}: {problem.strerror}: remove it, or work elsewhere"
        ) from None
    try:
        recorded = test.world.dump_core(test, node, began_ns + round(seconds * 1e9), folder.resolve())
    finally:
        if not (processes := sorted(folder.iterdir())):
            folder.rmdir()
    screen.note(
        "the replay was the same as the run, byte for byte"
        if recorded.trace == source.environment.get("trace")
        else "the replay differed from the run, so the dump may show another state: without --core, it names what has changed"
    )
    if not processes:
        raise UsageError(f"{node} had no process at {time}: choose a time at which it was up")
    return [_open_in_gdb(each) for each in processes]


def _open_in_gdb(folder: Path) -> str:
    libraries = ["-iex", f"set sysroot {folder}", "-iex", f"set solib-search-path {folder}"]
    return shlex.join(["gdb", *libraries, f"{folder}/program", f"{folder}/core"])
