"""Keeps the saved states of emulated machines, and continues from them.

A machine is saved three times: when its Docker engine has started, when sunder has started, and when the nodes have started.
If sunder's code changes, only the last two states must be made again. This does not need Docker on the host.

A machine is also saved at each moment of a run from which users want to continue.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import time
import zlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from importlib.util import find_spec
from pathlib import Path

import msgspec

from sunder.harness.common import scratch
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.worlds.nodes.provider import pack
from sunder.harness.worlds.vm import build
from sunder.harness.worlds.vm.build import Content
from sunder.harness.worlds.vm.machine import FILES, PAUSED, EmulatedMachine, emulator
from sunder.harness.worlds.vm.recordings import SUFFIX, is_known, keep_recording

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache").expanduser() / "sunder" / "vm"
"""The folder with all emulated machines of this user."""

ANSWER = b"\nanswer:"
"""Separates the progress messages from the answer in the machine's output."""

KNOWN_RECORDINGS = "recordings"
"""The file in `CACHE` with the digests of all recordings that were made on this computer."""

STATES_MAX = {"sunder-*": 1, "nodes-*": 4, "moment-*": 4}
"""The maximum number of saved states of each kind. Each state takes 1 to 2 GB."""

UNUSED_S = 30 * 86_400
"""sunder deletes emulated machines that were not used for this long, because each can take more than 10 GB."""

ENGINE = "engine"
"""The name of the saved state in which only the Docker engine has started."""


OUTSIDE = tuple(f"harness/{name}" for name in ("campaign", "cli", "compare", "reproduce", "results", "web"))
"""The parts of sunder that the machine does not need. Changes to them affect neither saved states nor histories."""


def answer(
    content: Content,
    nodes: bytes,
    requests: Sequence[bytes],
    tell: Callable[[bytes], None],
    note: Callable[[str], None],
    recordings: Path | None = None,
) -> bytes:
    """Sends a request to sunder in the machine, and returns the answer. `nodes` says how to start the nodes.

    If there are several requests, the machine pauses between them, and its state is saved each time.
    Passes the machine's output to `tell` as it arrives. If the machine must be prepared first, passes a message about each
    step to `note`.

    At the end, puts a recording of the machine into the folder `recordings`. If this folder already has a recording
    from the same state, repeats that recording instead. Ignores recordings from other computers.
    """
    folder, state = prepare_machine(content, nodes, requests[:-1], note)
    written = b""

    def look() -> bool:
        nonlocal written
        if part := machine.output():
            written += part
            tell(part)
        return bool(part)

    with scratch.folder("vm") as outputs:
        recording = outputs / "recording"
        kept = recordings / f"{state.name}{SUFFIX}" if recordings is not None else None
        if kept is not None and kept.exists():
            if is_known(kept, CACHE / KNOWN_RECORDINGS):
                shutil.copy(kept, recording)
            else:
                note(f"ignored {kept}, which was not made on this computer: the result of the run may differ")
        with closing(
            EmulatedMachine(folder, outputs, {"request": requests[-1]}, state, recording=recording)
        ) as machine:
            machine.wait(look)
            _, found, packed = (written + machine.output()).partition(ANSWER)
            if not found:
                raise MachineProblem(f"The emulated machine gave no answer: {machine.last_lines()}")
        if kept is not None:
            keep_recording(recording, kept, CACHE / KNOWN_RECORDINGS)
        return packed


def shell(content: Content, nodes: bytes, requests: Sequence[bytes], note: Callable[[str], None]) -> None:
    """Sends requests, as `answer` does. The last one opens a shell in the machine, on this process's terminal."""
    folder, state = prepare_machine(content, nodes, requests[:-1], note)
    size = "{} {}".format(*shutil.get_terminal_size()).encode()
    inputs = {"request": requests[-1], "terminal": size}
    with (
        scratch.folder("vm") as outputs,
        closing(EmulatedMachine(folder, outputs, inputs, state, has_terminal=True)) as machine,
    ):
        machine.use()


def prepare_machine(
    content: Content, nodes: bytes, requests: Sequence[bytes], note: Callable[[str], None]
) -> tuple[Path, Path]:
    """Returns the machine's folder, and the state after these requests. Creates both if necessary.

    Without requests, this is the state in which the nodes have started.
    """
    folder = CACHE / build.machine_digest(content, emulator())
    scratch.remove_orphans()
    folder.mkdir(parents=True, exist_ok=True)
    code = _code()
    sunder = folder / f"sunder-{_hash(code)}"
    started = folder / f"nodes-{_hash(code + nodes)}"
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not started.exists():
            if not (folder / ENGINE).exists():
                if not (folder / FILES).exists():
                    note("building the emulated machine (once for each system; takes a quarter of an hour)")
                    build.build_machine(folder, content, note)
                note("starting the emulated machine and its Docker engine (only once; takes some minutes)")
                _save(folder, None, {}, folder / ENGINE)
                (folder / FILES).unlink()  # the saved state contains these files
            if not sunder.exists():
                note("starting sunder in the emulated machine (once for each version of sunder)")
                _save(folder, folder / ENGINE, {"code": code}, sunder)
            note(
                "starting the nodes in the emulated machine (once for all runs with the same nodes and kinds of faults)"
            )
            _save(folder, sunder, {"nodes": nodes}, started)
        os.utime(started)
        os.utime(folder)
        with suppress(FileNotFoundError):  # another run may delete the same machine
            for other in CACHE.iterdir():
                if time.time() - other.stat().st_mtime > UNUSED_S:
                    shutil.rmtree(other, ignore_errors=True)
        state = started
        for number, request in enumerate(requests, 1):
            moment = folder / f"moment-{_hash(b''.join([code, nodes, *requests[:number]]))}"
            if not moment.exists():
                note("repeating the run up to the chosen time")
                _save(folder, state, {"request": request}, moment)
            os.utime(moment)
            state = moment
        for kind, number in STATES_MAX.items():
            for old in sorted(folder.glob(kind), key=lambda path: path.stat().st_mtime)[:-number]:
                shutil.rmtree(old)
    return folder, state


def _hash(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:12]


def _save(folder: Path, state: Path | None, inputs: Mapping[str, bytes], saved: Path) -> None:
    """Starts the machine, or continues from `state`. Waits until the machine pauses, and then saves it as `saved`."""
    partial = folder / "part"
    shutil.rmtree(partial, ignore_errors=True)
    with (
        scratch.folder("vm") as outputs,
        closing(EmulatedMachine(folder, outputs, inputs, state, saves=True)) as machine,
    ):
        is_paused = machine.wait() == PAUSED
        _, has_answered, packed = machine.output().partition(ANSWER)
        if has_answered or not is_paused:
            if "request" in inputs:
                raise UsageError("the run ends before this time: choose an earlier one")
            if is_paused:  # a mistake has kept the nodes from starting
                raise UsageError(msgspec.msgpack.decode(zlib.decompress(packed), type=str))
            raise MachineProblem(f"The emulated machine ended early: {machine.last_lines()}")
        partial.mkdir()
        try:
            machine.save(partial)
            partial.replace(saved)
        finally:
            shutil.rmtree(partial, ignore_errors=True)


def _code() -> bytes:
    """Returns sunder's own code as a compressed archive."""
    package = find_spec("sunder")
    assert package is not None and package.origin is not None
    root = Path(package.origin).parent
    # In a checkout, the package folder contains symlinks to its subpackages, which are its sibling folders.
    parts = {link.name: link for link in sorted(root.iterdir()) if link.is_symlink()}
    return pack({"sunder": root, **parts}, dated=False, left_out=OUTSIDE)
