"""Does for the service of a compose file what Docker's engine would do: restart it, and empty its folders in memory."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from itertools import count
from pathlib import PurePosixPath

from sunder.harness.common import limits
from sunder.harness.common.errors import UsageError
from sunder.harness.worlds.lockstep.blueprint import Blueprint
from sunder.harness.worlds.lockstep.controller import supervisor
from sunder.harness.worlds.nodes.program import FOLDER, Program

RESTART_S, RESTART_S_MAX, STEADY_S = 0.1, 60.0, 10.0
"""As in Docker, the time before a restart doubles each time, until the program has run for STEADY_S."""


class RestartPolicy:
    """Starts a program again after it has exited by itself. Each exit is still recorded."""

    def __init__(self, policy: str, launch: Callable[[], Awaitable[None]]) -> None:
        """`policy` is the value of `restart`, such as `on-failure:3`. `launch` must lead to a call of `watch`."""
        self._policy, _, self._limit = policy.partition(":")
        self._launch = launch
        self._job = -1
        self._task: asyncio.Task[None] | None = None

    @property
    def is_active(self) -> bool:
        if self._task is not None and self._task.done():
            self._task.result()  # a restart that has failed is an error of the harness
            self._task = None
        return self._task is not None

    def watch(self, job: int) -> None:
        """Follows a new job. If sunder has started it, the delay and the count of restarts begin anew."""
        self._job = job
        if self._policy != "no" and self._task is not asyncio.current_task():
            self.cancel()
            self._task = asyncio.create_task(self._restart_after_exits())

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = None

    async def _restart_after_exits(self) -> None:
        delay_s = 0.0
        for _ in range(int(self._limit or 0)) or count():
            began = time.monotonic()
            status, _ = await limits.in_thread(None, supervisor.wait, self._job)
            if self._policy == "on-failure" and not status:
                return
            is_steady = time.monotonic() > began + STEADY_S
            delay_s = RESTART_S if is_steady else min(max(RESTART_S, 2 * delay_s), RESTART_S_MAX)
            await asyncio.sleep(delay_s)
            await self._launch()


def empty_temporary_folders(node: str, blueprint: Blueprint, program: Program, *, has_data: bool) -> None:
    """Raises UsageError if only a part of the data directory is in such a folder."""

    def resolve(path: str) -> PurePosixPath:
        return PurePosixPath(supervisor.resolve(node, os.path.join(FOLDER, path)))

    for folder in map(resolve, blueprint.temporary):
        lasting = map(resolve, (FOLDER, *blueprint.volumes, *blueprint.files, *program.files, *program.trees))
        kept, data = [each for each in lasting if folder in each.parents], resolve(program.directory)
        loses_data = data.is_relative_to(folder) and not any(map(data.is_relative_to, kept))
        if data in folder.parents or (loses_data and any(data in each.parents for each in kept)):
            raise UsageError(
                f"lockstep cannot keep only a part of {data} in the tmpfs {folder}: use --world docker"
            )
        if has_data:
            kept.append(data)
            if loses_data:
                supervisor.empty_data(node)  # the journal of the disk must know
        supervisor.empty_folder(node, str(folder), kept=[*map(str, kept)])
