"""Finds out whether lockstep works on this machine, and says how to get what it lacks."""

from functools import cache
from pathlib import Path

from sunder.harness.common import scratch
from sunder.harness.common.errors import MachineProblem
from sunder.harness.common.own_processes import is_in_container
from sunder.harness.core.spec.world import Check, Diagnosis
from sunder.harness.worlds.lockstep.supports import SUPPORTS
from sunder.harness.worlds.nodes.diagnosis import without
from sunder.lockstep import (
    CONTROLLER,
    CONTROLLER_ADDRESS,
    KERNEL_MIN,
    Command,
    Machine,
    Start,
    SupervisorDied,
    find_wrong_system,
    mount_machine,
    supervise,
)

RIGHTS = "rights"
OTHER_WORLDS = "use --world docker"

SETTINGS = {
    "kernel.apparmor_restrict_unprivileged_userns": ("1", "0"),
    "kernel.unprivileged_userns_clone": ("0", "1"),
    "user.max_user_namespaces": ("0", "10000"),
}
"""Settings of the kernel, each with a value that forbids lockstep and one that allows it. GitHub's runners have the first."""

IN_CONTAINER = "--security-opt seccomp=unconfined --security-opt systempaths=unconfined --security-opt apparmor=unconfined"


def advise() -> str:
    """Says how to get the rights that lockstep needs. A container and its host may both be in the way."""
    if _read_setting("kernel.yama.ptrace_scope") == "3":  # this value lasts until the next boot
        return "set kernel.yama.ptrace_scope=1 in /etc/sysctl.conf, and restart the machine"
    changes = [f"{name}={good}" for name, (bad, good) in SETTINGS.items() if _read_setting(name) == bad]
    steps = [f"run `sudo sysctl -w {' '.join(changes)}`"] if changes else []
    if is_in_container():
        steps = [*(f"{each} on the host" for each in steps), f"start this container with `{IN_CONTAINER}`"]
    return ", and ".join(steps) or "allow user namespaces and ptrace for this user"


def _read_setting(name: str) -> str:
    path = Path("/proc/sys", *name.split("."))
    return path.read_text().strip() if path.exists() else ""


def explain_obstacle(obstacle: str) -> str:
    return f"Lockstep cannot {obstacle} on this machine: {advise()}."


def explain_system(found: str) -> str:
    return f"lockstep needs Linux {'.'.join(map(str, KERNEL_MIN))} or later on x86-64, and this is {found}"


@cache
def explain_refusal() -> str:
    """Says why lockstep does not work here, or returns "". The answer costs a run, so a process asks only once."""
    return examine().explain_refusal()


def examine() -> Diagnosis:
    """Runs a tiny program in lockstep."""
    if found := find_wrong_system():
        return _refuse(explain_system(found), OTHER_WORLDS)
    mounts, links = mount_machine()
    machine = Machine(name=CONTROLLER, address=CONTROLLER_ADDRESS, mounts=(*mounts,), links=links)
    start = Start(seed=0, machine=machine, command=Command(words=("/bin/sh", "-c", ":")))
    with scratch.folder("lockstep") as folder:
        try:
            end = supervise(start, folder, print)
        except SupervisorDied as problem:
            raise MachineProblem(str(problem)) from None
    if end.obstacle:
        return _refuse(f"this user cannot {end.obstacle}", advise())
    processor = (
        Check("cpuid", "traps, so programs see the same processor on every machine")
        if end.hides_processor
        else Check("cpuid", "does not trap here, so a seed may give another run on another kind of processor")
    )
    return Diagnosis(SUPPORTS, (Check(RIGHTS, "user namespaces, overlays and ptrace work"), processor))


def _refuse(found: str, advice: str) -> Diagnosis:
    return Diagnosis(without(found), (Check(RIGHTS, found, advice),))
