"""Runs one command on a single node, once for each seed. There is no controller."""

from __future__ import annotations

import os
import select
import shutil
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from sunder.harness.common import scratch, screen
from sunder.harness.common.dates import Date, to_epoch_ns
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.worlds.lockstep import doctor, inputs, roots, stalls
from sunder.harness.worlds.lockstep.blueprint import RESOLVER
from sunder.lockstep import Command, End, Machine, Run, Start, SupervisorDied, find_wrong_system, start_run

NODE, ADDRESS = "n1", "10.0.0.1"
NSSWITCH = "/etc/nsswitch.conf"
OUTPUT = "output"


class Failure(NamedTuple):
    seed: int
    end: End
    output: bytes
    """Empty if it has been printed already."""


def find_failure(
    words: Sequence[str], seeds: range, date: Date, workers: int, progress: Callable[[list[int]], None]
) -> Failure | None:
    """Returns the first failure. With a single seed, prints the output as it comes.

    `progress` gets the seeds that are running. Raises UsageError or MachineProblem if the command cannot run.
    """
    start, waiting, running = _plan(words, date), seeds, dict[Run, int]()
    with scratch.folder("lockstep") as folder:
        try:
            while waiting or running:
                while waiting and len(running) < workers:
                    seed, waiting = waiting[0], waiting[1:]
                    running[_launch(start, seed, folder / str(seed), is_live=len(seeds) == 1)] = seed
                if len(seeds) > 1:
                    progress([*running.values()])
                for run in select.select(running, [], [], 1)[0]:
                    if failure := _finish(run, running.pop(run)):
                        return failure
                    shutil.rmtree(run.folder)
        finally:
            for run in running:
                run.kill()
    return None


def _plan(words: Sequence[str], date: Date) -> Start:
    if found := find_wrong_system():
        raise UsageError(f"{doctor.explain_system(found)}: use another machine")
    if not (program := shutil.which(words[0])):
        raise UsageError(f"{words[0]} is no program: check its name and your PATH")
    mounts, links = roots.mount_with_tmp([Path.cwd(), Path(program).resolve().parent])
    hosts = f"127.0.0.1 localhost\n{ADDRESS} {NODE}\n".encode()
    files = roots.list_users([]) | RESOLVER | {"/etc/hosts": hosts}
    files[NSSWITCH] = files[NSSWITCH].replace(
        b"hosts: files", b"hosts: files dns"
    )  # tests bring their own DNS servers
    environment = inputs.list_variables()
    del environment["PYTHONHASHSEED"]  # the order of sets makes tests flaky, so the seed chooses it
    return Start(
        seed=0,
        epoch_ns=to_epoch_ns(date),
        machine=Machine(name=NODE, address=ADDRESS, mounts=(*mounts,), links=links, files=files),
        command=Command(words=(*words,), environment=environment, folder=os.getcwd()),
    )


def _launch(start: Start, seed: int, folder: Path, *, is_live: bool) -> Run:
    start = replace(
        start,
        seed=seed,
        stall_share=stalls.draw_stall_share(seed),
        is_overloaded=stalls.is_overloaded(seed),
        preemption_share=stalls.draw_preemption_share(seed),
    )
    folder.mkdir()
    with (folder / OUTPUT).open("wb") as file:
        return start_run(start, folder, sys.stdout.buffer if is_live else file)


def _finish(run: Run, seed: int) -> Failure | None:
    try:
        end = run.wait(print)
    except SupervisorDied as problem:
        screen.lines((run.folder / OUTPUT).read_text(errors="replace"), sys.stderr)
        raise MachineProblem(f"Seed {seed}: {problem}") from None
    if end.obstacle:
        raise MachineProblem(doctor.explain_obstacle(end.obstacle))
    if not (end.status or end.refusal):
        return None
    return Failure(seed, end, (run.folder / OUTPUT).read_bytes())
