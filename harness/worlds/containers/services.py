"""Runs the commands of an Antithesis test template in the containers of a compose project."""

from __future__ import annotations

import contextlib
import io
import tarfile
import time
from collections import deque
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from tempfile import TemporaryFile
from typing import Any

import docker.errors

from sunder.harness.common import limits
from sunder.harness.worlds.containers.engine import (
    ANSWER_S,
    COPY_S,
    ask_engine,
    open_engine,
    read_frames,
    take_socket,
)
from sunder.harness.worlds.containers.node import SDK_FILE, read_text
from sunder.harness.worlds.nodes.listener import TREE
from sunder.harness.worlds.nodes.program import SDK_FOLDER, SDK_OUTPUT
from sunder.harness.worlds.nodes.provider import archive
from sunder.harness.worlds.services import OUTPUT, OWN_OUTPUT, QUIET, SHARED_OUTPUT, Outcome

VOLUME = str(PurePosixPath(OUTPUT).parent)
"""The place of a volume that each container gets, because its own files may be read-only."""

ENVIRONMENT = {
    SDK_OUTPUT: OWN_OUTPUT,
    SDK_FOLDER: OUTPUT,
    "ANTITHESIS_STOP_FAULTS": f"{VOLUME}/stop-faults",
}

STOP_FAULTS = f"""#!/bin/sh
read -r id </proc/sys/kernel/random/uuid
echo "$id $1" >>{QUIET}
until [ -e "{QUIET}-$id" ]; do sleep 0.1; done
"""

PARTS_MAX = 2000
"""The log keeps this many of the last parts of a command's output. Most parts are one line."""

DYING_S = 2.0
"""A container counts as running for up to this long after its commands were killed with it."""


def pack_volume() -> bytes:
    """Returns the content of VOLUME as a tar archive. Every user of the container can write the output."""
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        for path, mode, text in (
            (OUTPUT, 0o777, None),
            (SHARED_OUTPUT, 0o666, ""),
            (QUIET, 0o666, ""),
            (ENVIRONMENT["ANTITHESIS_STOP_FAULTS"], 0o755, STOP_FAULTS),
        ):
            entry = tarfile.TarInfo(path.removeprefix(f"{VOLUME}/"))
            entry.mode, entry.size = mode, len(text or "")
            entry.type = tarfile.DIRTYPE if text is None else tarfile.REGTYPE
            tar.addfile(entry, io.BytesIO((text or "").encode()))
    return content.getvalue()


@dataclass(eq=False)
class ContainerService:
    """Implements sunder.harness.worlds.services.Service."""

    name: str
    container: str
    helper: str
    """A container that sees the processes of all others."""
    log: Path
    """The file that gets the output of the commands."""
    _running: set[str] = field(default_factory=set[str])

    async def read_records(self) -> list[str]:
        files = [await self.read_lines(path) for path in (SHARED_OUTPUT, OWN_OUTPUT, SDK_FILE)]
        return [line for lines in files for line in lines]

    async def list_folder(self, path: str) -> list[str]:
        def read(api: Any) -> list[str]:
            with TemporaryFile() as file:  # the engine can only send a folder with all its content
                try:
                    file.writelines(api.get_archive(self.container, f"{path}/.")[0])
                except docker.errors.APIError:
                    return []
                file.seek(0)
                with tarfile.open(fileobj=file) as tar:
                    return sorted({name for each in tar for name in PurePosixPath(each.name).parts[:1]})

        return await ask_engine(read, COPY_S)

    async def read_lines(self, path: str) -> list[str]:
        def read(api: Any) -> list[str]:
            try:
                return [line for line in read_text(api, self.container, path).split("\n") if line]
            except docker.errors.NotFound:
                return []

        return await ask_engine(read)

    async def touch(self, path: str) -> None:
        content = archive({path.removeprefix(VOLUME): b""})
        await ask_engine(lambda api: api.put_archive(self.container, VOLUME, content))

    async def run(self, path: str, sdk_output: str) -> Outcome:
        outcome = await limits.in_thread(None, self._run, path, sdk_output)
        with self.log.open("a") as log:
            how = outcome.problem or f"exit status {outcome.status}"
            log.write(f"--- {PurePosixPath(path).name} on {self.name}: {how}\n{outcome.output}")
        return outcome

    def _run(self, path: str, sdk_output: str) -> Outcome:
        with open_engine() as client:
            api: Any = client.api
            before = api.inspect_container(self.container)["State"]
            try:
                made = api.exec_create(self.container, [path], environment={SDK_OUTPUT: sdk_output})["Id"]
                self._running.add(made)
                with take_socket(api.exec_start(made, socket=True)) as connection:
                    connection.setblocking(True)
                    with connection.makefile("rb") as stream:
                        parts = deque((part for _, part in read_frames(stream)), PARTS_MAX)
                output = b"".join(parts).decode(errors="replace")
            except docker.errors.APIError as trouble:
                time.sleep(DYING_S / 10)  # the caller tries again at once
                return Outcome(
                    None, problem=f"it could not be started: {trouble.explanation}", has_started=False
                )
            try:
                while (seen := api.exec_inspect(made))["Running"]:  # the command may have closed its output
                    time.sleep(0.02)
            except docker.errors.NotFound:  # the engine forgets the commands of a container that has stopped
                seen = {"ExitCode": None, "Pid": 1}
            self._running.discard(made)
            status = seen["ExitCode"]
            # The engine reports a container that was paused at the last moment as an error of the command.
            if status and not seen["Pid"] and ("paused" in output or "not running" in output):
                return Outcome(None, problem=f"it could not be started: {output.strip()}", has_started=False)
            if status is None or (status and self._has_stopped(api, before, DYING_S * (status >= 126))):
                return Outcome(None, output, f"the container {self.name} has stopped")
            return Outcome(status, output)

    def _has_stopped(self, api: Any, before: dict[str, Any], wait_s: float) -> bool:
        deadline = time.monotonic() + wait_s
        while (now := api.inspect_container(self.container)["State"])["Pid"] == before["Pid"] and now["Pid"]:
            if time.monotonic() >= deadline:
                return False
            time.sleep(wait_s / 10)
        return True

    async def kill_commands(self) -> None:
        def kill(api: Any) -> None:
            pids: list[int] = []
            for made in self._running.copy():
                with contextlib.suppress(docker.errors.NotFound):
                    seen = api.exec_inspect(made)
                    pids += [seen["Pid"]] if seen["Running"] and seen["Pid"] else []
            script = f"{TREE} {''.join(f'tree {pid}; ' for pid in pids)} kill -KILL $tree"
            api.exec_start(api.exec_create(self.helper, ["bash", "-c", script])["Id"])

        await ask_engine(kill, ANSWER_S)
