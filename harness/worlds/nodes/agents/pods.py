"""Enters the pods of one Kubernetes machine, and ends all faults in them when the harness stops renewing its lease.

    python3 -S -m agents.pods guard SECONDS         waits until the lease is SECONDS old, then heals all entered pods
    python3 -S -m agents.pods enter POD CONTAINER COMMAND...
                                                    runs a command in the network namespace of a pod
    python3 -S -m agents.pods find CONTAINER        prints the PID of the container's first process, or nothing
    python3 -S -m agents.pods serve SERVICE PORT    forwards the port SERVICE_PORT of this pod to a service of the cluster
    python3 -S -m agents.pods freeze POD PID PATH   makes all writes hang in the file system that the process sees at PATH
    python3 -S -m agents.pods probe POD PID PATH    prints whether writes there hang
    python3 -S -m agents.pods thaw POD              ends `freeze`
    python3 -S -m agents.pods heal                  ends the faults of the pod whose network namespace it runs in
    python3 -S -m agents.pods reconnect             ends the faults of the machine whose network namespace it runs in

It runs in a privileged pod that sees all processes of the machine. POD is the UID of a pod, and CONTAINER the id of one
of its containers, or empty if the pod was entered before. Each entered pod has its own copies of the folders in
FOLDERS, so that agents of several pods can run here.
"""

import contextlib
import errno
import fcntl
import os
import re
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from . import host

PODS = "/var/lib/sunder-pods"
"""Contains a folder for each pod that was entered."""
CUT = "/var/lib/sunder-cut"
"""A file that exists if a fault has changed the network of the machine itself."""
MACHINE = ("nsenter", "--target", "1", "--net")
"""The prefix of commands that run in the network namespace of the machine."""
CONTAINER = f"{host.RUN}/container"
"""A file in the pod's own folder. It contains the name of the container that runs the database."""
FIFREEZE, FITHAW = 0xC0045877, 0xC0045878
"""The `ioctl` requests that freeze and thaw a file system."""
NEEDED = ("/", "/etc", "/run", "/tmp", "/var/lib", "/var/lib/kubelet", "/var/lib/containerd", "/var/log")
"""Folders that the machine itself needs. `freeze` refuses a file system that contains one of them."""
PROBE_S = 2.0
SERVICE_PORT = 8010
CHUNK_BYTES = 65_536
FOLDERS = (host.HOME, host.RUN)

ENTER = f"""
mount -t sysfs sysfs /sys
for each in {" ".join(FOLDERS)}; do mkdir -p $FOLDER$each $each; done
[ -e $FOLDER{host.HOME}/agents ] || cp -r {host.HOME}/agents $FOLDER{host.HOME}
for each in {" ".join(FOLDERS)}; do mount --bind $FOLDER$each $each; done
exec 7>&2
exec "$@"
"""
"""Mounts /sys again, so that it shows the interfaces of the pod's network, and mounts the pod's own folders.

Keeps a copy of standard error open. Otherwise, containerd would close the connection when the harness's shell redirects
its standard error.
"""


def processes(is_wanted: Callable[[Path], bool]) -> list[int]:
    """Returns the PIDs of all wanted processes, the oldest first. `is_wanted` gets the folder of a process in /proc."""
    found: list[tuple[int, int]] = []
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # the process has exited
            if is_wanted(path):
                started = int((path / "stat").read_text().rpartition(")")[2].split()[19])
                found.append((started, int(path.name)))
    return [pid for _, pid in sorted(found)]


def in_container(container: str) -> list[int]:
    """Returns the processes of a container. The oldest comes first."""
    return processes(lambda path: bool(container) and container in (path / "cgroup").read_text())


def _name(process: Path) -> str:
    """Returns the name of the container that a process runs in.

    Kubernetes mounts some files into each container. Their paths on the machine contain the container's name.
    """
    found = re.search(r"/pods/[^/ ]+/containers/([^/ ]+)/", (process / "mountinfo").read_text())
    return found[1] if found else ""


def find(container: str) -> None:
    """Prints the PID of the container's first process, and remembers the name of the container for `heal`."""
    for pid in in_container(container)[:1]:
        try:
            name = _name(Path("/proc", str(pid)))
        except OSError:  # the process has just exited
            return
        Path(CONTAINER).write_text(name)
        print(pid)


def enter(pod: str, container: str, command: list[str]) -> None:
    """Replaces this process with a command in the network namespace of the pod."""
    folder = Path(PODS, pod)
    network = Path(PODS, f"{pod}.network")
    folder.mkdir(parents=True, exist_ok=True)
    if not network.exists():  # once something is mounted there, `touch` fails
        network.touch()
    # Keep the network namespace alive with a bind mount. Later calls can then enter it even if the container has
    # exited.
    for pid in in_container(container)[:1]:
        current = f"/proc/{pid}/ns/net"
        try:
            if not os.path.samefile(current, network):
                subprocess.run(["mount", "--bind", current, network], check=True, capture_output=True)
        except (OSError, subprocess.CalledProcessError):
            if os.path.exists(current):  # otherwise, the process has just exited
                raise
    os.environ["FOLDER"] = str(folder)
    entered = ["nsenter", f"--net={network}", "unshare", "--mount"]
    os.execvp("nsenter", [*entered, "bash", "-c", ENTER, "bash", *command])


def serve(service: str, port: int) -> None:
    """Forwards connections to a service. `port` is the port of its pods.

    Finds the service's address in the environment variables that Kubernetes sets in each pod, because DNS may fail.
    """
    name = re.sub(r"\W", "_", service).upper()
    if f"{name}_PORT_{port}_TCP" not in os.environ:  # the service has another port than its pods
        port = int(os.environ.get(f"{name}_SERVICE_PORT", port))
    there = os.environ.get(f"{name}_SERVICE_HOST", service), port
    with socket.create_server(("127.0.0.1", SERVICE_PORT)) as listening:
        print("listening", flush=True)
        while True:
            threading.Thread(target=_forward, args=(listening.accept()[0], there), daemon=True).start()


def _forward(client: socket.socket, there: tuple[str, int]) -> None:
    """Copies bytes in both directions until one end closes the connection."""
    with client, contextlib.suppress(OSError), socket.create_connection(there) as service:
        ends = {client: service, service: client}
        while True:
            for ready in select.select([*ends], [], [])[0]:
                if not (received := ready.recv(CHUNK_BYTES)):
                    return
                ends[ready].sendall(received)


def freeze(pod: str, pid: str, path: str) -> None:
    """Makes all writes to a volume hang. Refuses volumes on the disk of the machine, because then the machine would hang."""
    try:
        device, root = next(mount[2:4] for mount in reversed(_mounts(pid)) if mount[4] == path)
    except (OSError, StopIteration):
        sys.exit(f"{path} is not mounted, because the container has exited")
    places = _places(device)
    needed = {
        os.stat(f"/proc/1/root{each}").st_dev for each in NEEDED if os.path.exists(f"/proc/1/root{each}")
    }
    if root != "/" or not places or os.stat(f"/proc/1/root{places[0]}").st_dev in needed:
        sys.exit(
            f"{path} is on the disk of the machine, which would hang too: use a volume with a file system of its own"
        )
    Path(PODS).mkdir(exist_ok=True)
    Path(PODS, f"{pod}.volume").write_text(device)
    _control(places[0], FIFREEZE)


def _places(device: str) -> list[str]:
    """Returns the folders where the machine has mounted the file system of a device."""
    return [mount[4] for mount in _mounts("1") if mount[2:4] == [device, "/"]]


def _mounts(pid: str) -> list[list[str]]:
    return [line.split() for line in Path("/proc", pid, "mountinfo").read_text().splitlines()]


def _control(place: str, request: int) -> None:
    folder = os.open(f"/proc/1/root{place}", os.O_RDONLY)
    try:
        fcntl.ioctl(folder, request, 0)
    finally:
        os.close(folder)


def thaw(pod: str) -> None:
    """Ends `freeze`. Keeps the record of the frozen volume if this fails, so that `guard` tries it again."""
    frozen = Path(PODS, f"{pod}.volume")
    if not frozen.exists():
        return
    device = frozen.read_text()
    if places := _places(device):
        try:
            _control(places[0], FITHAW)
        except OSError as problem:
            if problem.errno != errno.EINVAL:  # EINVAL: it is not frozen
                raise
    elif os.path.exists(f"/sys/dev/block/{device}"):
        sys.exit(f"the volume on the device {device} still hangs: only a mounted volume can be thawed")
    frozen.unlink()


def probe(pid: str, path: str) -> None:
    """Prints whether a change of the folder's access time hangs."""
    folder = f"/proc/{pid}/root{path}"
    # `touch -c` succeeds even if the folder is missing. So enter the folder first, which fails in this case.
    changing = subprocess.Popen(
        ["sh", "-c", 'cd "$1" && exec touch -c -a .', "sh", folder],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        if changing.wait(PROBE_S):
            sys.exit(f"{path} cannot be changed")
        print("writes succeed")
    except subprocess.TimeoutExpired:
        print("writes hang", flush=True)
        os._exit(0)  # the command cannot be killed while it hangs


def heal() -> None:
    """Ends all faults of the pod whose network this process is in."""
    host.end_clocks()
    host.drop_chains()
    here = processes(lambda path: os.path.samefile(path / "ns/net", "/proc/self/ns/net"))
    for pid in here:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)
    name = Path(CONTAINER).read_text() if os.path.exists(CONTAINER) else ""
    # Find the container by its name, because Kubernetes may have replaced it, and the pod may have other containers.
    database = processes(lambda path: int(path.name) in here and bool(name) and _name(path) == name)
    for command in host.commands() if database else ():
        inside = ["nsenter", "--target", str(database[0]), "--mount", "--uts", "--ipc", "--net", "--pid"]
        subprocess.run([*inside, "sh", "-c", command], check=False, timeout=host.COMMAND_S)


def guard(seconds: float) -> None:
    """Waits until the lease expires, or until Kubernetes stops this pod. Then heals all pods that were entered."""
    signal.signal(signal.SIGTERM, _end)
    try:
        host.wait_for_expiry(seconds)
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        own = [sys.executable, "-S", "-m", "agents.pods"]
        for volume in Path(PODS).glob("*.volume"):
            subprocess.run([*own, "thaw", volume.stem], check=False)
        for folder in Path(PODS).glob("*.network"):
            print(f"healing {folder.stem}", flush=True)
            subprocess.run([*own, "enter", folder.stem, "", *own, "heal"], check=False)
        if os.path.exists(CUT):
            subprocess.run([*MACHINE, *own, "reconnect"], check=False)


def _end(*_signal: object) -> None:
    sys.exit()


def main(arguments: list[str]) -> None:
    match arguments:
        case ["guard", seconds]:
            guard(float(seconds))
        case ["enter", pod, container, *command]:
            enter(pod, container, command)
        case ["find", container]:
            find(container)
        case ["serve", service, port]:
            serve(service, int(port))
        case ["freeze", pod, pid, path]:
            freeze(pod, pid, path)
        case ["probe", _, pid, path]:
            probe(pid, path)
        case ["thaw", pod]:
            thaw(pod)
        case ["heal"]:
            heal()
        case ["reconnect"]:
            host.drop_chains()
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main(sys.argv[1:])
