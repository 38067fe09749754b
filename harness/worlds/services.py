"""The containers in which the commands of an Antithesis test template run, and the files that they share with sunder."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from sunder.harness.common.errors import UsageError
from sunder.harness.core.spec.running_world import RunningWorld

OUTPUT = "/sunder-template/output"
"""The folder that $ANTITHESIS_OUTPUT_DIR names. Each container has its own."""

SHARED_OUTPUT = f"{OUTPUT}/sdk.jsonl"
"""The file to which programs without an SDK append their assertions."""

OWN_OUTPUT = f"{OUTPUT}/container.jsonl"
"""The file for the SDK of the container's own program, if its other files are read-only."""

COMMAND_OUTPUT = f"{OUTPUT}/command-{{}}.jsonl"
"""The file for the SDK of a command, by its number. The SDK empties its file, so each command needs its own."""

QUIET = f"{OUTPUT}/quiet"
"""$ANTITHESIS_STOP_FAULTS appends `ID SECONDS` to this file, and waits until the file `quiet-ID` exists."""


class Outcome(NamedTuple):
    """How a command ended. Without a `status`, `problem` says what became of it."""

    status: int | None
    output: str = ""
    problem: str = ""
    has_started: bool = True


class Service(Protocol):
    """The container of a service in a compose project. The methods raise NodeProblem if the engine does not answer."""

    name: str

    async def read_records(self) -> list[str]:
        """Returns what the container's own programs have written for Antithesis since their last start."""
        ...

    async def list_folder(self, path: str) -> list[str]:
        """Returns the names in a folder, sorted. Returns none if there is no such folder."""
        ...

    async def read_lines(self, path: str) -> list[str]:
        """Returns the lines of a file. Returns none if there is no such file."""
        ...

    async def touch(self, path: str) -> None: ...

    async def run(self, path: str, sdk_output: str) -> Outcome:
        """Runs a command as the container's own user, without a time limit. Its SDK writes to `sdk_output`."""
        ...

    async def kill_commands(self) -> None:
        """Kills the commands that `run` has started, with their children."""
        ...


def list_services(world: RunningWorld) -> Sequence[Service]:
    """Returns the services of a run that has started. Raises UsageError if the world has none."""
    services: Sequence[Service] = getattr(world, "services", ())
    if not services:
        raise UsageError("a test template runs in the containers of a compose file: add --compose FILE")
    return services
