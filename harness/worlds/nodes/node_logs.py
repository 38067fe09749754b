"""Reads the logs of real nodes, and finds out when each line was written."""

import asyncio
import re
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, pairwise

from sunder.harness.core.spec.running_world import (
    Output,
    Written,
)
from sunder.harness.worlds.nodes.log_files import lost_at
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.provider import Provider
from sunder.history import alarms


class NodeLogs:
    def __init__(self, provider: Provider, nodes: Sequence[str], now_ns: Callable[[], int]) -> None:
        self._provider, self._nodes, self._now_ns = provider, nodes, now_ns
        self._taken: dict[str, int] = {}
        """For each node, the number of assertions that `take` has returned."""
        self._ended_ns: int | None = None
        """The wall-clock time of `ignore_later_output`."""
        self._log_bytes: dict[str, int] = {}
        """The size of each node's log at that time."""

    def ignore_later_output(self, nodes: Iterable[RunningNode]) -> None:
        """Excludes all later output from the checks. Call this before stopping nodes only to collect their files."""
        self._ended_ns = self._provider.read_wall_ns()
        self._log_bytes = {node.name: node.log_sizes[-1][1] for node in nodes}

    async def collect(self) -> None:
        """Copies all logs for the last time."""
        await asyncio.gather(*(self._provider.collect(name) for name in self._list_names()))

    def read_all(self, watched: Mapping[str, RunningNode]) -> dict[str, str]:
        """Returns the text of each log, by the name under which a run saves it."""
        paths = {name: self._provider.log(name) for name in self._list_names()}
        logs = {
            name: path.read_text(errors="replace") if path.exists() else "" for name, path in paths.items()
        }
        for name, node in watched.items():
            for path, output in node.log_files.outputs(0).items():
                logs[name + re.sub(r"[^\w.]+", "-", path.removesuffix(".log"), flags=re.ASCII)[-150:]] = (
                    output.text + "\n"
                )
        return logs

    async def copy(self, watched: Iterable[str]) -> None:
        unread = dict(self._provider.unread)
        await asyncio.gather(*map(self._provider.copy_log, watched))
        self._provider.unread = unread  # ignore problems here: only the final copy must be complete

    async def take(self, running: RunningNode) -> Output:
        """Returns what a node has written since the last call."""
        log = await self._provider.take_log(running.name)
        new = running.assertions.lines[self._taken.get(running.name, 0) :]
        self._taken[running.name] = len(running.assertions.lines)
        return Output(log.decode(errors="replace") + running.log_files.take_text(), assertions=new)

    def read(self, running: RunningNode, zero_ns: int) -> Output:
        """Returns all output that is judged. `zero_ns` is the monotonic time at which the run began."""
        node, path = running.name, self._provider.log(running.name)
        log = path.read_bytes() if path.exists() else b""
        if (stamps := self._provider.line_times.get(node)) is not None:
            if self._ended_ns is not None and (judged := bisect_left(stamps, self._ended_ns)) < len(stamps):
                stamps, log = stamps[:judged], b"".join(log.splitlines(keepends=True)[:judged])
            began_ns = self._provider.read_wall_ns() - self._now_ns()
            times = [Written(line, at_ns - began_ns, at_ns - began_ns) for line, at_ns in enumerate(stamps)]
            times.append(Written(len(stamps), 0, self._now_ns()))  # the provider may have added lines
        else:
            log = log[: self._log_bytes.get(node)]
            sizes = [*running.log_sizes, (time.monotonic_ns(), len(log))]
            times = [*_times_by_size(log, [(at_ns - zero_ns, size) for at_ns, size in sizes])]
        files, problem = running.log_files.outputs(zero_ns), running.log_files.problem
        if running.log_files.diverted and not (log or files or problem):
            problem = lost_at(f"a {running.log_files.diverted} from which no line arrived")
        if running.has_control_in_log and alarms.CONTROL.encode() not in log:
            problem = (
                "it has lost its first lines. Let programs append to their output: use >>/dev/stderr, not >"
            )
        return Output(
            b"\n".join(log.splitlines()).decode(errors="replace"),
            times,
            [
                (line, earliest_ns - zero_ns, at_ns - zero_ns)
                for line, earliest_ns, at_ns in (
                    *running.assertions.lines,
                    *running.assertions.unfinished.values(),
                )
            ],
            self._provider.unread.get(node, problem if path.exists() else "it was not copied from the node"),
            files,
        )

    def _list_names(self) -> list[str]:
        return [*self._nodes, *self._provider.other_logs]


def _times_by_size(log: bytes, sizes: Sequence[tuple[int, int]]) -> Iterator[Written]:
    """Yields when the lines of a log were written. `sizes` has samples of (time, size of the log in bytes)."""
    starts = [0, *accumulate(map(len, log.splitlines(keepends=True)))]
    for (earliest_ns, before), (latest_ns, after) in pairwise(sizes):
        if before < after:
            yield Written(bisect_left(starts, before), earliest_ns, latest_ns)
