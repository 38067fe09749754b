"""Defines `Provider`, which supplies the machines for nodes: new containers, existing hosts, or pods."""

import asyncio
import gzip
import io
import re
import secrets
import tarfile
import time
from collections.abc import Container, Coroutine, Iterable, Mapping, Sequence
from datetime import datetime
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

from sunder.harness.core.spec.running_world import FIXED_ADDRESSES, Support, Unsupported
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.program import Program

_STAMP = re.compile(rb"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)\.(\d{1,9})(Z|[+-]\d\d:\d\d) ?")


class Provider:
    """Provides one machine for each node of a run, and cleans up afterwards."""

    other_logs: tuple[str, ...] = ()
    """The names of further logs that help to understand the nodes."""

    stays_reachable = False
    """Whether users can still connect to the nodes after the run."""

    def __init__(self, nodes: Iterable[str], run_folder: Path) -> None:
        """Logs are written to `run_folder`/nodes."""
        self.run_id = secrets.token_hex(5)
        """A random id that marks the machines of this run."""
        self._nodes = tuple(nodes)
        self._folder = (run_folder / "nodes").resolve()
        self.names: dict[str, list[str]] = {}
        """The host names that only the nodes can resolve, each with its addresses. Filled by `prepare`."""
        self.unread: dict[str, str] = {}
        """The nodes whose logs `collect` could not read, with the reasons."""
        self.line_times: dict[str, list[int]] = {}
        """For each node whose log has timestamps from the container engine: the wall-clock time of each line, in ns."""
        self._taken: dict[str, int] = {}
        """For each node, how far `take_log` has read."""
        self._supports: dict[str, Support] = {}
        self._changes: set[asyncio.Task[Any]] = set()

    def keep(self) -> None:
        """Leaves the machines running after the run, if the provider can. Sets `stays_reachable` in this case."""

    async def prepare(self) -> dict[str, str]:
        """Cleans up after killed runs. Returns the IPv4 address of each node.

        Raises NodeProblem if the machines cannot be used.
        """
        raise NotImplementedError

    async def machine(self, node: str, program: Program) -> RunningNode:
        """Prepares the node's machine for this program. Raises NodeProblem if this fails.

        Copies `program.trees` to their paths, and calls `write_files` of the node. The log and the data directory
        must be empty. May be called for several nodes at the same time.
        """
        raise NotImplementedError

    async def check(self, nodes: Mapping[str, RunningNode]) -> None:
        """Called when all nodes serve clients. Raises NodeProblem if faults would not have the intended effect."""

    async def move(self, node: str) -> str:
        """Gives a dead node a new address, and returns it. Its names must resolve to this address from now on."""
        raise Unsupported(FIXED_ADDRESSES)

    async def watch_others(self) -> dict[str, RunningNode]:
        """Returns the services that run beside the nodes, such as jobs. Called after `check`. They are in `other_logs`."""
        return {}

    async def copy_log(self, node: str) -> None:
        """Copies the node's log so far to this machine, if necessary. May be called after each round. Never raises."""

    async def take_log(self, node: str) -> bytes:
        """Returns what the node has printed since the last call. Raises OSError or NodeProblem."""
        await self.copy_log(node)
        if self.unread.pop(node, ""):  # a copy may fail here: only the final one must be complete
            return b""
        with self.log(node).open("rb") as file:
            taken = self._taken.get(node, 0)
            file.seek(taken if taken <= self.log(node).stat().st_size else 0)
            new, self._taken[node] = file.read(), file.tell()
        return new

    async def collect(self, node: str) -> None:
        """Copies the node's log for the last time, and may close the node's shell. Never raises."""
        await self.copy_log(node)

    def read_wall_ns(self) -> int:
        """Returns the present time on the clock of `line_times`."""
        return time.time_ns()

    def log(self, node: str) -> Path:
        """Returns the path of the node's log on this machine."""
        return self._folder / f"{node}.log"

    def _save_log(self, node: str, stamped: bytes, began_ns: int = 0) -> None:
        """Saves a log whose lines begin with the engine's timestamps. Moves these to `line_times`. Omits lines before `began_ns`."""
        times: list[int] = []
        at_ns = began_ns
        with self.log(node).open("wb") as file:
            for line in stamped.splitlines():
                if stamp := _STAMP.match(line):
                    at = datetime.fromisoformat((stamp[1] + stamp[3]).decode())
                    at_ns = int(at.timestamp()) * 10**9 + int(stamp[2].ljust(9, b"0"))
                if at_ns >= began_ns:
                    file.write(line[stamp.end() if stamp else 0 :] + b"\n")
                    times.append(at_ns)
        self.line_times[node] = times

    def support(self, family: str) -> Support:
        """Returns whether these machines support a family of faults. Can also be called before the run."""
        if not self._supports:
            self._supports = self.examine()
        return self._supports.get(family) or Support(
            family, remedy=f"{family} does not work on these machines"
        )

    def examine(self) -> dict[str, Support]:
        """Finds out which families of faults the machines support, for example by running `diagnosis.script` on them."""
        raise NotImplementedError

    def release(self) -> None:
        """Removes or frees the machines. Blocks until this is done. May be called more than once, and after a signal.

        Logs failures instead of raising them, because they must not change the result of the run.
        """
        raise NotImplementedError

    async def settle(self) -> None:
        """Waits until all changes to machines are complete. Call this before `release`."""
        await asyncio.gather(*self._changes, return_exceptions=True)

    async def _change[T](self, change: Coroutine[Any, Any, T]) -> T:
        """Runs a change to a machine, such as creating a container, and waits for it.

        If this task is cancelled, the change still continues. `settle` waits for such changes.
        """
        task = asyncio.get_running_loop().create_task(change)
        self._changes.add(task)
        task.add_done_callback(self._changes.discard)
        return await asyncio.shield(task)


def choose_address(subnet: IPv4Network, taken: Container[str], former: Sequence[str]) -> str:
    """Returns an address of the subnet that is not `taken`. Prefers one that was never used, then the earliest in `former`.

    >>> choose_address(IPv4Network("10.0.0.0/29"), {"10.0.0.6"}, ["10.0.0.5"])
    '10.0.0.4'
    """
    left = {address: when for when, address in enumerate(former)}
    # The engine gives the lowest addresses to the gateway and to clients.
    highest = (str(subnet[-back]) for back in range(2, min(subnet.num_addresses - 1, 200)))
    if not (free := [each for each in highest if each not in taken]):
        raise Unsupported(f"the network {subnet} has no free address")
    return min(free, key=lambda each: left.get(each, -1))


def pack(files: Mapping[str, Path]) -> bytes:
    """Packs local files and directories into a compressed tar archive. `files` maps paths on a node to local paths.

    On the node, all files will belong to root. If a local path is a link, its target is packed.
    """

    def adjust_entry(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if entry.name.endswith("__pycache__"):
            return None
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        return entry

    content = io.BytesIO()
    with (
        gzip.GzipFile(fileobj=content, mode="wb", mtime=0, compresslevel=1) as zipped,
        tarfile.open(fileobj=zipped, mode="w") as tar,
    ):
        for path, file in files.items():
            tar.add(file.resolve(), arcname=path.lstrip("/") or ".", filter=adjust_entry)
    return content.getvalue()


def archive(files: Mapping[str, bytes], mode: int = 0o755) -> bytes:
    """Packs files into a tar archive. `files` maps paths on a node to their content. By default, all are executable."""
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        for path, data in files.items():
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.size, entry.mode = len(data), mode
            tar.addfile(entry, io.BytesIO(data))
    return content.getvalue()
