"""Reads the limits on CPU and memory that Linux puts on this process, as in a container. Knows cgroups v1 and v2."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from pathlib import Path, PurePosixPath

PROC = Path("/proc/self")


def read_cpu_quota() -> float:
    """Returns how many seconds of CPU time this process and its children get in a second. Without a limit, that is `inf`."""
    quotas = [inf]
    for group in _list_groups("cpu"):
        with suppress(OSError, ValueError):  # v2 writes `max` for no limit, and v1 writes -1
            words = _read(group, "cpu.max", "cpu.cfs_quota_us").split()
            quota, period = map(int, words if words[1:] else [*words, _read(group, "cpu.cfs_period_us")])
            quotas.append(quota / period if quota > 0 else inf)
    return min(quotas)


def read_memory_bytes() -> tuple[float, float]:
    """Returns the limit on memory, and how much of it is free. Cached files count as free. Without a limit, both are huge."""
    limits, free = [inf], [inf]
    for group in _list_groups("memory"):
        with suppress(OSError, ValueError):
            limits.append(limit := int(_read(group, "memory.max", "memory.limit_in_bytes")))
            used = int(_read(group, "memory.current", "memory.usage_in_bytes"))
            # In v1, the totals come last, and include the groups below.
            cached = dict(
                re.findall(r"(?m)^(?:total_)?((?:in)?active_file) (\d+)", _read(group, "memory.stat"))
            )
            free.append(max(0, limit - used + sum(map(int, cached.values()))))
    return min(limits), min(free)


def _read(group: Path, *names: str) -> str:
    """Reads the first of these files that exists."""
    return next((group / each for each in names if (group / each).exists()), group / names[0]).read_text()


def _list_groups(controller: str) -> Iterator[Path]:
    """Yields the folder of this process's group, and those above it. Each of them may set a limit."""
    try:
        groups, mounts = (os.fsdecode((PROC / each).read_bytes()) for each in ("cgroup", "mountinfo"))
    except OSError:
        return
    paths = {
        name: path for names, path in re.findall(r"(?m)^\d+:(.*?):(.*)", groups) for name in names.split(",")
    }
    for root, place, kind, options in re.findall(
        r"(?m)^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) \S+ (\S+)", mounts
    ):
        if kind == "cgroup2" or controller in options.split(","):
            path = PurePosixPath(paths.get("" if kind == "cgroup2" else controller, root))
            below = path.relative_to(root) if path.is_relative_to(root) else PurePosixPath()
            yield from (Path(place, each) for each in (below, *below.parents))
