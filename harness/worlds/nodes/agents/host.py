"""Reserves a host for one run, and cleans up when the run ends or its lease expires.

    python3 -I -S host.py inspect ADDRESS              prints facts about the host and its reservation, as JSON. ADDRESS is
                                                       the address that SSH uses.
    python3 -I -S host.py reserve RUN OWNER            reserves the host and creates the directories
    python3 -I -S host.py hold SECONDS                 waits until the lease is SECONDS old, then heals the host
    python3 -I -S host.py free RUN [all]               heals the host and removes all files; RUN `any` matches every run

Needs root, but no packages besides the standard library.

The file MARK says which run has reserved the host. If it is missing, `free` removes nothing except the packages in
CACHE. The run renews its lease by touching the file LEASE. The monotonic clock measures the age of the lease.

Healing kills the run's processes, and removes its FUSE mounts (type `fuse.sunder`) and its iptables chains (CHAINS). A
process belongs to the run if SUNDER_RUN in its environment names the run, or if it writes to LOG.
"""

import contextlib
import fcntl
import json
import os
import platform
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

HOME = "/opt/sunder"
MARK = f"{HOME}/sunder.run"
RUN = "/run/sunder"
LEASE = f"{RUN}/lease"
CLOCKS = f"{RUN}/clock/pid"
SERVICE = f"{RUN}/service"
"""A file with the PID of the tested service and the command that starts it.

Exists only if the service was running before the run.
"""
COMMANDS = f"{RUN}/heal.json"
"""A file with the shell commands that end the faults that users have defined. Missing if no such fault is active."""
LOG = "/var/log/sunder.log"
DATA = "/var/lib/sunder"
PATHS = (RUN, DATA, LOG, HOME)
"""Everything that `free` removes. The folder with MARK is last, so that `free` can be repeated after an interruption."""
BLOCKS = ("SUNDER-API", "SUNDER-DNS", "SUNDER-CUT")
"""The chains that block the API server of Kubernetes, DNS, and all other machines."""
CHAINS = {
    "SUNDER": "filter",
    "SUNDER-CLIENTS": "filter",
    "SUNDER-SHAPE": "mangle",
    **dict.fromkeys(BLOCKS, "filter"),
}
CACHE = "/var/cache/sunder"
"""Python packages that stay on the host for later runs."""

RESERVE_S = 30.0
"""The maximum time from `reserve` to `hold`. Until then, the host is reserved without a lease."""
KILL_S = 5.0
COMMAND_S = 60.0
POLL_S = 0.5


def inspect(address: str) -> dict[str, object]:
    mark = _mark()
    return {
        "root": os.geteuid() == 0,
        "python": ".".join(platform.python_version_tuple()[:2]),
        "machine": platform.machine(),
        "system": platform.freedesktop_os_release()["PRETTY_NAME"],
        "address": cluster_address(address),
        "cached": sorted(os.listdir(CACHE)) if os.path.isdir(CACHE) else [],
        "mark": mark,
        "held": bool(mark) and _is_mark_held(),
        "foreign": [] if mark else [path for path in PATHS if os.path.lexists(path) and not _empty(path)],
    }


def reserve(run: str, owner: str) -> dict[str, object]:
    if not os.path.lexists(HOME) or _empty(HOME):
        with contextlib.suppress(FileExistsError):  # another run has just reserved the host
            os.makedirs(HOME, exist_ok=True)
            with open(MARK, "x") as file:
                json.dump({"run": run, "owner": owner}, file)
            for path in (RUN, DATA, CACHE):
                os.makedirs(path, exist_ok=True)
            Path(LOG).write_bytes(b"")
            return {"reserved": True}
    return {"reserved": False}


def hold(seconds: float) -> None:
    """Keeps the host reserved until the lease expires. Then heals the host."""
    mark = open(MARK)  # noqa: SIM115 # locked until this process exits
    fcntl.flock(mark, fcntl.LOCK_EX)
    Path(LEASE).touch()
    wait_for_expiry(seconds)
    print(f"the lease was not renewed for {seconds:g} s: {'; '.join(heal())}", flush=True)


def wait_for_expiry(seconds: float) -> None:
    """Waits until the lease has not been renewed for `seconds`, or for the time in the file LEASE if that is longer."""
    last_mtime = renewed_s = limit_s = 0.0
    while True:
        now = time.monotonic()
        with contextlib.suppress(OSError):
            mtime = os.stat(LEASE).st_mtime
            if mtime != last_mtime or not renewed_s:
                last_mtime, renewed_s = mtime, now
                limit_s = max(seconds, float(Path(LEASE).read_text().strip() or 0))
        if now - renewed_s > max(seconds, limit_s):
            return
        time.sleep(POLL_S)


def free(run: str, everything: bool) -> dict[str, object]:
    mark = _mark()
    undone: list[str] = []
    if mark and run in ("any", mark.get("run")):
        undone = heal()
        for path in PATHS:
            if path == HOME:
                for entry in os.listdir(HOME):
                    if entry != os.path.basename(MARK):
                        _remove(f"{HOME}/{entry}")
            _remove(path)
            undone.append(f"removed {path}")
    if everything and not _mark() and os.path.lexists(CACHE):
        _remove(CACHE)
        undone.append(f"removed {CACHE}")
    return {"undone": undone}


def heal() -> list[str]:
    """Undoes what the run changed on the host, and returns a list of what was undone."""
    undone: list[str] = []
    end_clocks()
    killed = _end_processes()
    if killed:
        undone.append(f"ended {killed} process{'es' if killed > 1 else ''}")
    unmount = ["umount", "--all", "--lazy", "--types", "fuse.sunder"]
    subprocess.run(unmount, capture_output=True, check=False)
    undone += drop_chains() + _continue_service()
    for command in commands():
        try:
            done = subprocess.run(["sh", "-c", command], capture_output=True, check=False, timeout=COMMAND_S)
            undone.append(f"`{command}` ended with status {done.returncode}")
        except subprocess.TimeoutExpired:
            undone.append(f"`{command}` did not end in {COMMAND_S:g} s")
    return undone


def commands() -> list[str]:
    """Returns the commands that end the faults that users have defined.

    Each one is repeated until it succeeds, because the database may still be starting. It fails after 30 repeats.
    """
    again = "try=0; until ( %s\n); do [ $try -lt 30 ] || exit 1; try=$((try + 1)); sleep 1; done"
    try:
        return [again.replace("%s", each) for each in json.loads(Path(COMMANDS).read_text())]
    except OSError:
        return []


def end_clocks() -> None:
    """Ends the program that changes clocks. The program corrects all clocks before it exits."""
    with contextlib.suppress(OSError, ValueError):
        pid = int(Path(CLOCKS).read_text())
        deadline = time.monotonic() + KILL_S
        while time.monotonic() < deadline and not _is_zombie(pid):
            os.kill(pid, signal.SIGTERM)
            time.sleep(0.02)


def _is_zombie(pid: int) -> bool:
    """Whether a process has exited, but remains as a zombie."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"


def _continue_service() -> list[str]:
    """Resumes and restarts the tested service, if there is one."""
    try:
        pid, _, command = Path(SERVICE).read_text().partition("\n")
    except OSError:
        return []
    tree = [int(pid)] if pid != "0" else []
    for each in tree:
        with contextlib.suppress(OSError):
            for thread in os.listdir(f"/proc/{each}/task"):
                tree += map(int, Path(f"/proc/{each}/task/{thread}/children").read_text().split())
            os.kill(each, signal.SIGCONT)
    without = {name: value for name, value in os.environ.items() if name != "SUNDER_RUN"}
    # Use no pipes, because the service may inherit them, and keep them open.
    nowhere = subprocess.DEVNULL
    done = subprocess.run(["bash", "-c", command], stdout=nowhere, stderr=nowhere, check=False, env=without)
    return [f"`{command}` ended with status {done.returncode}"]


def _mark() -> dict[str, str]:
    """Returns the content of the file MARK, or an empty dict if the file is missing."""
    try:
        return json.loads(Path(MARK).read_text() or '{"run": "", "owner": ""}')
    except FileNotFoundError:
        return {}
    except ValueError:
        return {"run": "", "owner": ""}


def _is_mark_held() -> bool:
    with open(MARK) as mark:
        try:
            fcntl.flock(mark, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            return True
        # Until `hold` creates the lease, the reservation expires after RESERVE_S seconds.
        return abs(time.time() - os.fstat(mark.fileno()).st_mtime) < RESERVE_S and not os.path.exists(LEASE)


def _empty(path: str) -> bool:
    return os.path.isdir(path) and not os.path.islink(path) and not os.listdir(path)


def _remove(path: str) -> None:
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path, ignore_errors=True)
    else:
        with contextlib.suppress(OSError):
            os.unlink(path)


def has_address(address: str) -> bool:
    """Whether the address belongs to this machine."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


def cluster_address(wanted: str) -> str:
    """Returns the IPv4 address at which other hosts reach this one, or "" if it has none.

    Returns `wanted` if this host has that address. Otherwise, returns the address of the default route.
    """
    if re.fullmatch(r"[\d.]+", wanted) and has_address(wanted):
        return wanted
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect(("192.0.2.1", 9))  # sends nothing
        return probe.getsockname()[0]
    return ""


def _end_processes() -> int:
    """Kills all processes of the run except this one. Returns their number."""
    variable = f"\0SUNDER_RUN={_mark().get('run', '')}".encode()
    ended: set[int] = set()
    deadline = time.monotonic() + KILL_S
    while time.monotonic() < deadline:
        others = set(map(int, filter(str.isdigit, os.listdir("/proc")))) - {os.getpid()}
        found = [pid for pid in others if _belongs_to_run(pid, variable)]
        if not found:
            break
        for pid in found:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        ended.update(found)
        time.sleep(0.02)
    return len(ended)


def _belongs_to_run(pid: int, variable: bytes) -> bool:
    """Whether a process belongs to the run: its environment contains the variable, or it writes to the log.

    Some programs overwrite their environment, so the log is checked too.
    """
    try:
        if variable in b"\0" + Path(f"/proc/{pid}/environ").read_bytes():
            return True
        return any(os.readlink(f"/proc/{pid}/fd/{fd}") == LOG for fd in (1, 2))
    except OSError:
        return False


def drop_chains() -> list[str]:
    """Removes the run's iptables chains.

    Finds them with `iptables-save`, because other commands would create missing tables.
    """
    dropped: list[str] = []
    for command in ("iptables-legacy", "iptables-nft", "ip6tables-legacy", "ip6tables-nft"):
        if not shutil.which(f"{command}-save"):
            continue
        saved = subprocess.run([f"{command}-save"], capture_output=True, text=True, check=False).stdout
        for chain, table in CHAINS.items():
            if f"\n:{chain} " in saved:
                jumps = [["-D", hook, "-j", chain] for hook in ("INPUT", "OUTPUT", "FORWARD")]
                for rule in (*jumps, ["-F", chain], ["-X", chain]):
                    subprocess.run([command, "-w", "-t", table, *rule], capture_output=True, check=False)
                dropped.append(f"removed chain {chain} of {command}")
    return dropped


def main(arguments: list[str]) -> None:
    match arguments:
        case ["inspect", address]:
            print(json.dumps(inspect(address)))
        case ["reserve", run, owner]:
            print(json.dumps(reserve(run, owner)))
        case ["hold", seconds]:
            hold(float(seconds))
        case ["free", run, *more]:
            print(json.dumps(free(run, "all" in more)))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main(sys.argv[1:])
