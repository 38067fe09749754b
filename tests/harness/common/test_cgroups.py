"""Workers follow the limits of a container."""

import os
from pathlib import Path

import pytest

from sunder import Lockstep
from sunder.harness.common import cgroups
from sunder.harness.common.own_processes import count_cores
from sunder.harness.judging.resource_limits import free_bytes

MB = 1 << 20
V2_WITH_LIMITS_ABOVE = {
    "cgroup": "0::/slice/job\n",
    "mountinfo": "30 24 0:26 / TOP rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n",
    "slice/job/cpu.max": "max 100000\n",
    "slice/job/memory.max": "max\n",
    "slice/cpu.max": "250000 100000\n",
    "slice/memory.max": f"{100 * MB}\n",
    "slice/memory.current": f"{90 * MB}\n",
    "slice/memory.stat": f"anon 1\ninactive_file {20 * MB}\nactive_file {10 * MB}\n",
}
V1_IN_DOCKER = {
    "cgroup": "4:memory:/docker/1f\n3:cpuset:/\n1:cpu,cpuacct:/docker/1f\n0::/\n",
    "mountinfo": "31 24 0:27 /docker/1f TOP/cpu ro - cgroup cgroup rw,cpu,cpuacct\n"
    "32 24 0:28 /docker/1f TOP/memory ro - cgroup cgroup rw,memory\n",
    "cpu/cpu.cfs_quota_us": "125000\n",
    "cpu/cpu.cfs_period_us": "50000\n",
    "memory/memory.limit_in_bytes": f"{100 * MB}\n",
    "memory/memory.usage_in_bytes": f"{90 * MB}\n",
    "memory/memory.stat": f"inactive_file 1\ntotal_inactive_file {30 * MB}\n",
}


@pytest.mark.parametrize("files", [V2_WITH_LIMITS_ABOVE, V1_IN_DOCKER], ids=["v2", "v1"])
def test_cores_and_memory_are_those_of_the_container(
    files: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text.replace("TOP", str(tmp_path)))
    monkeypatch.setattr(cgroups, "PROC", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(64))
    assert (count_cores(), free_bytes(), Lockstep.runs_max()) == (3, 40 * MB, 1)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(2))
    assert count_cores() == 2
