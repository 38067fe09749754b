"""Finds out whether tests can run in the emulated machine here, and what is missing."""

from __future__ import annotations

import platform
import shutil
import subprocess

from sunder.harness.common.processes import has_proc
from sunder.harness.core.world import UNMOVABLE, Check, Diagnosis, Support
from sunder.harness.worlds.containers.engine import DockerProblem, engine
from sunder.harness.worlds.nodes import diagnosis
from sunder.harness.worlds.vm.machine import INSTALL, QEMU
from sunder.harness.worlds.vm.saved import CACHE, ENGINE
from sunder.nemeses.fault import FAMILIES

NO_POINTS = "the emulated machine has no faults at points: use --world docker"


def emulator_problem() -> str:
    """Returns the reason why tests cannot run in the emulated machine, or "" if they can."""
    return next((check.advice for check in _checks() if check.advice), "")


def examine_emulator() -> Diagnosis:
    """Examines this machine.

    The emulated machine has its own kernel, so it supports all faults, even if the kernel of this machine does not.
    """
    checks = tuple(_checks())
    if remedy := next((check.advice for check in checks if check.advice), ""):
        return Diagnosis(diagnosis.without(remedy), checks)
    how = "the same mechanism as in containers, with the emulated machine's own kernel"
    supports = {family: Support(family, how) for family in FAMILIES}
    return Diagnosis(
        supports | {"point": Support("point", remedy=NO_POINTS), UNMOVABLE.family: UNMOVABLE}, checks
    )


def system_problem() -> str:
    """Returns why the emulated machine can never run on this machine, or ""."""
    if has_proc() and platform.machine() == "x86_64":
        return ""
    return "The emulated machine needs Linux with /proc on x86-64: use --world docker."


def _checks() -> list[Check]:
    if problem := system_problem():
        return [
            Check(
                "system",
                f"{platform.system()} on {platform.machine()}{'' if has_proc() else ', without /proc'}",
                problem,
            )
        ]
    if shutil.which(QEMU) is None:
        return [Check("qemu", f"{QEMU} is not installed", INSTALL)]
    version = subprocess.run([QEMU, "--version"], capture_output=True, text=True, check=False).stdout
    found = [Check("qemu", version.partition("\n")[0])]
    if built := len(list(CACHE.glob(f"*/{ENGINE}"))):
        return [*found, Check("machines", f"{built} built, in {CACHE}")]
    try:
        engine().close()
    except DockerProblem as missing:
        advice = f"the first run of a system builds its machine, which needs a Docker engine: {missing}"
        return [*found, Check("machines", "none built", advice)]
    return [*found, Check("machines", "none built; the first run of a system builds its machine")]
