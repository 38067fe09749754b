"""Mounts a file system over a directory, to inject disk faults.

    python3 -m agents.disk SHELL FOLDER DIRECTORY [REQUEST]

The program answers requests in FOLDER (see requests.py), until the directory is unmounted. It ignores SHELL, which all
agents get.

With REQUEST, the program handles only this request and exits. It changes the files directly, without FUSE, so requests
that need FUSE fail.
"""

import json
import os
import resource
import select
import sys
import time
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from sunder.machine.disk.control import NAMES_EXPIRE_S, WRITES_EXPIRE_S, Control, change_files
from sunder.machine.disk.requests import DiskRequest
from sunder.machine.disk.tree import Tree

from ..requests import Requests, attempt  # noqa: TID252  on nodes, the package has another name
from .fuse import mount
from .layer import Layer

WATCH_S = 1.0


def serve_files(directory: str, state: Path) -> None:
    """Runs the file system until it is unmounted and no process uses it any more."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    # Enter the directory before mounting. The mount hides the real files, but the current directory still refers to
    # them.
    os.chdir(directory)
    requests = Requests(str(state))
    layer = Layer(mount(directory), Tree())
    control = Control(layer, state)
    events = select.poll()
    events.register(layer.device, select.POLLIN)
    events.register(requests.fd, select.POLLIN)
    intervals = {layer.tree.expire_writes: WRITES_EXPIRE_S, layer.tree.expire_names: NAMES_EXPIRE_S}
    expired = dict.fromkeys(intervals, time.monotonic())
    while True:
        wait_s = min(WATCH_S, layer.due())
        ready = {fd for fd, _ in events.poll(1000 * wait_s + 1)}
        if layer.device in ready and not layer.serve():
            break
        if requests.fd in ready:
            requests.handle(lambda fields: asdict(control.answer(DiskRequest(**fields))))
        for expire, interval_s in intervals.items():
            if time.monotonic() - expired[expire] > interval_s and not layer.power_cut:
                expired[expire] = time.monotonic()
                expire()


def answer_without_fuse(state: Path, fields: dict[str, Any]) -> dict[str, Any]:
    return asdict(change_files(Tree(), state / "snapshot", DiskRequest(**fields), has_fuse=False))


if __name__ == "__main__":
    folder, directory, *request = sys.argv[2:]
    state = Path(folder)
    if request:
        os.chdir(directory)
        try:
            os.getcwd()
        except FileNotFoundError:  # the node has replaced the directory with a link to files of the host
            sys.exit(f"{directory} is outside of the node")
        print(json.dumps(attempt(partial(answer_without_fuse, state), *request)))
    else:
        serve_files(directory, state)
