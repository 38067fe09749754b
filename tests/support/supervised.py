"""Runs any program in lockstep, in the place of the controller."""

import os
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from commands import ROOT, SOURCE

from sunder import lockstep
from sunder.harness.common import scratch
from sunder.harness.worlds.lockstep import roots
from sunder.lockstep import (
    CONTROLLER,
    CONTROLLER_ADDRESS,
    Command,
    End,
    Machine,
    Mount,
    Start,
)


def supervise(
    *words: str | Path,
    seed: int = 1,
    change: Callable[[Start], Start] = lambda start: start,
    **variables: str,
) -> End:
    """What the program prints goes to the standard error of this process."""
    mounts, links = lockstep.mount_machine([ROOT, *map(Path, (sys.prefix, sys.base_prefix, *sys.path))])
    mounts += [Mount(str(each.parent), (str(each.parent),)) for each in words[:1] if isinstance(each, Path)]
    mounts += [Mount(cache, (cache,))] if (cache := sys.pycache_prefix) and os.path.isdir(cache) else []
    environment = {
        "PATH": os.defpath,
        "PYTHONPATH": str(SOURCE),
        "PYTHONPYCACHEPREFIX": cache or "",
        **variables,
    }
    start = Start(
        seed=seed,
        machine=Machine(
            name=CONTROLLER,
            address=CONTROLLER_ADDRESS,
            mounts=(*mounts,),
            links=links,
            files=roots.list_users(["packaged"]),
        ),
        command=Command(words=(*map(str, words),), environment=environment, folder=str(ROOT)),
    )
    with scratch.folder("lockstep") as folder:
        end = lockstep.supervise(change(start), folder, print)
    if end.obstacle:
        pytest.fail(f"lockstep cannot {end.obstacle} here: run `sunder doctor --world lockstep`")
    return end
