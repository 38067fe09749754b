"""Handles signals, terminates child processes when their parent exits, and finds orphans (processes that outlived
their parent).
"""

import contextlib
import math
import os
import signal
import sys
import threading
import time
import warnings
from collections.abc import Callable, Generator, Mapping
from pathlib import Path
from typing import Any

from sunder.harness.common import cgroups
from sunder.history.compiled import unwrapped_signals

PARENT_VARIABLE = "SUNDER_PARENT"
"""Environment variable that holds the parent's `unique_id` in every child process."""

PR_SET_PDEATHSIG = 1

END_SECONDS = 30.0
"""The time that orphans get to clean up after SIGTERM."""

POLL_SECONDS = 0.05

_principal: list[str] = []
"""The `unique_id` of the process on another machine for which this one works, if any."""


@contextlib.contextmanager
def handling(handlers: Mapping[signal.Signals, Callable[..., Any]]) -> Generator[None]:
    """Replaces the handlers of these signals during the `with` block. Has no effect outside the main thread, because
    Python allows signal handlers only there.
    """
    if threading.current_thread() is not threading.main_thread():
        handlers = {}
    before = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _interrupt(_number: int, _frame: object) -> None:
    signal.raise_signal(signal.SIGINT)


@contextlib.contextmanager
def interruptible() -> Generator[None]:
    """Makes SIGTERM and SIGHUP raise KeyboardInterrupt like Ctrl-C during the `with` block, so that sunder also cleans up
    if a CI job is cancelled or a terminal is closed.
    """
    # Handle SIGINT too, because shell scripts start their background processes with SIGINT ignored. asyncio.Runner replaces
    # only this handler.
    handlers: dict[signal.Signals, Callable[..., Any]] = {
        signal.SIGINT: signal.default_int_handler,
        signal.SIGTERM: _interrupt,
    }
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # `nohup` ignores it
        handlers[signal.SIGHUP] = _interrupt
    with handling(handlers):
        try:
            with unwrapped_signals():
                yield
        except KeyboardInterrupt:
            # The interrupt may come before a new coroutine has started. This is harmless, so hide Python's warning.
            warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)
            raise


def has_proc() -> bool:
    """Whether this system describes its processes in /proc, as Linux does. macOS does not."""
    return os.path.exists("/proc/self/stat")


def is_in_container() -> bool:
    """Whether this process runs in a container of Docker or Podman."""
    return os.path.exists("/.dockerenv") or os.path.exists("/run/.containerenv")


def act_for(process: str) -> None:
    """Makes another process the owner of everything that this one creates. That process removes what dead ones have left."""
    _principal[:] = [process]


def unique_id(pid: int | None = None) -> str:
    """Returns an id for the process. Raises ProcessLookupError if there is no such process.

    Unlike a PID, this id is never reused. Without /proc, it may be, so a dead process may seem alive, but never the reverse.
    """
    if pid is None and _principal:
        return _principal[0]
    pid = os.getpid() if pid is None else pid
    if not has_proc():
        with contextlib.suppress(PermissionError):  # the process belongs to another user
            os.kill(pid, 0)
        return f"pid/{pid}"
    try:
        # The command name may contain spaces and parentheses, so split only what follows the last parenthesis.
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        namespace = Path("/proc/self/ns/pid").readlink().name.strip("pid:[]")
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessLookupError(pid) from gone
    if fields[0] in "ZX":
        raise ProcessLookupError(pid)
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{namespace}/{pid}/{fields[19]}"


def is_alive(process: str) -> bool:
    """Whether the process with this `unique_id` may still be running.

    Processes in other PID namespaces are invisible, so they count as alive.
    """
    if _principal:
        return True
    match process.split("/"), unique_id().split("/"):
        case [boot, _, _, _], [own_boot, _, _, _] if boot != own_boot:
            return False
        case [_, namespace, pid, _], [_, own_namespace, _, _] if namespace == own_namespace:
            pass
        case ["pid", pid], ["pid", _]:
            pass
        case _:  # another namespace, another kind of system, or another version of sunder
            return True
    try:
        return unique_id(int(pid)) == process
    except ProcessLookupError:
        return False


def child_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the environment for a child process, including its parent's id for `exit_with_parent` and `orphans`."""
    return {**environment, PARENT_VARIABLE: unique_id()}


def count_cores() -> int:
    """Returns how many cores this process can keep busy: those of its affinity, or fewer if its container has a quota."""
    return math.ceil(min(os.process_cpu_count() or 1, cgroups.read_cpu_quota()))


def count_fitting(megabytes: int) -> int:
    """Returns how many processes of this size fit into the memory of this machine or container, but at least 1."""
    limit, _ = cgroups.read_memory_bytes()
    return max(
        1, int(min(limit, os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))) // (megabytes << 20)
    )


def signal_at_parent_exit(number: signal.Signals) -> None:
    """Sends a signal to this process when its parent dies."""
    if sys.platform == "linux":
        import ctypes  # imported only here, because it is slow to load and rarely needed

        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, number)
        return

    def watch(parent: int) -> None:
        while os.getppid() == parent:
            time.sleep(10 * POLL_SECONDS)
        os.kill(os.getpid(), number)

    threading.Thread(target=watch, args=(os.getppid(),), daemon=True).start()


def exit_with_parent() -> None:
    """Makes this process get SIGTERM when its parent dies."""
    parent = os.environ.get(PARENT_VARIABLE)
    if parent is None:
        return
    signal_at_parent_exit(signal.SIGTERM)
    if not is_alive(parent):  # the parent has died before this call, so no signal will come
        raise SystemExit(128 + signal.SIGTERM)


def orphans() -> list[int]:
    """Returns the PIDs of child processes whose parent is dead. Finds none without /proc."""
    found: list[int] = []
    # No process outlives a boot. So one that names another boot runs in a simulation, and its parent is unknown.
    mark = f"{PARENT_VARIABLE}={unique_id().partition('/')[0]}/".encode()
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # the process has exited, or belongs to another user
            for each in (entry / "environ").read_bytes().split(b"\0"):
                if each.startswith(mark) and not is_alive(each.partition(b"=")[2].decode(errors="replace")):
                    found.append(int(entry.name))
    return sorted(found)


def end_orphans(wait_seconds: float = END_SECONDS) -> list[int]:
    """Sends SIGTERM to every orphan, and waits until all have exited. Returns the PIDs of those that exited in time."""
    found = set(orphans())
    for pid in found:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + wait_seconds
    while (left := found & set(orphans())) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    return sorted(found - left)
