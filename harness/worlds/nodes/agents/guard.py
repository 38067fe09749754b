"""Removes all faults from a user's container when the run ends, even if the harness was killed.

    python3 -m agents.guard CONTAINER HELPER

It runs in HELPER, the container that injects the faults. It waits for a byte from the harness, or for the end of its input,
which means that the harness has died. Then it resumes and starts CONTAINER, and removes the firewall rules. It repeats that
until it finds nothing left to repair, because a request of a dead harness may still be on its way. Only then does it
remove HELPER.

If the repair keeps failing, it says why, and goes on trying. It needs only the standard library.
"""

import contextlib
import ctypes
import itertools
import json
import os
import signal
import socket
import sys
import time
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from . import host

ENGINE = "/run/sunder-engine.sock"
"""Where the helper has the socket of its own engine."""
STOPPING = "/run/sunder-stopping"
"""A file with the PID of the last process that the harness has asked to stop. That process may exit much later."""

REPAIR, TRY_REPAIR = b"r", b"t"
"""The bytes that the harness sends. The second one is for a further guard, which gives up once it has said why."""
GUARDING, RESTORED, FAILED = "guarding", "the container runs without faults", "the repair has failed: "
"""What this program prints."""

LATE_S = 1.0
"""The time between two looks at the container after the harness has died."""
QUIET_FAILURES, PAUSE_S_MAX = 2, 30.0
"""So many failures are not reported, because the container may be changing its state. The pauses then grow up to this."""


class Failed(Exception):
    """A step of the repair has failed."""


class _Engine(HTTPConnection):
    """Connects to the engine's socket."""

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(ENGINE)


def ask(method: str, path: str, body: object = None) -> bytes:
    """Sends a request to the engine, and returns the answer. Raises Failed if it is an error."""
    with contextlib.closing(_Engine("engine", timeout=300)) as connection:
        kind = {"Content-Type": "application/json"} if body else {}
        connection.request(method, path, json.dumps(body) if body else None, kind)
        response = connection.getresponse()
        answer = response.read()
    if response.status >= HTTPStatus.BAD_REQUEST:
        raise Failed(json.loads(answer)["message"])
    return answer


def read_state(container: str) -> dict[str, Any]:
    return json.loads(ask("GET", f"/containers/{container}/json"))["State"]


def exists(container: str) -> bool:
    return any(each["Id"] == container for each in json.loads(ask("GET", "/containers/json?all=1")))


def restore(container: str) -> bool:
    """Resumes and starts the container, and removes its firewall rules. Returns whether there was anything to do."""
    state = read_state(container)
    steps = ["unpause"] if state["Paused"] else []
    if not state["Running"]:
        steps.append("start")
    elif os.path.exists(STOPPING) and Path(STOPPING).read_text().strip() == str(state["Pid"]):
        steps.append("restart")
    for step in steps:
        ask("POST", f"/containers/{container}/{step}")
    if not (state := read_state(container))["Pid"]:
        raise Failed(f"it has exited with status {state['ExitCode']}")
    with open(f"/proc/{state['Pid']}/ns/net") as network:
        if ctypes.CDLL(None, use_errno=True).setns(network.fileno(), 0):
            raise Failed(f"its network cannot be entered: {os.strerror(ctypes.get_errno())}")
    return bool(host.drop_chains() or steps)


def end_own_faults(container: str) -> None:
    """Runs the commands that end the faults that the user has defined."""
    for command in host.commands():
        asked = {"Cmd": ["sh", "-c", command], "AttachStdout": True}
        made = json.loads(ask("POST", f"/containers/{container}/exec", asked))["Id"]
        ask("POST", f"/exec/{made}/start", {"Detach": False})  # answers when the command has ended
        if json.loads(ask("GET", f"/exec/{made}/json"))["ExitCode"]:
            raise Failed("the command that ends a fault of your own keeps failing")
    Path(host.COMMANDS).unlink(missing_ok=True)


def repair(container: str, late_s: float) -> None:
    """Returns when a look at the container has found no fault, `late_s` after the previous one. Raises Failed otherwise."""
    if not exists(container):  # the user has removed it in the meantime
        return
    host.end_clocks()
    restore(container)
    end_own_faults(container)
    time.sleep(late_s)
    if restore(container):
        raise Failed("it exits again, or its firewall rules stay")


def say(text: str) -> None:
    with contextlib.suppress(OSError):  # the harness may be dead
        os.write(sys.stdout.fileno(), f"{' '.join(text.split())}\n".encode())


def main() -> None:
    container, helper = sys.argv[1:]
    say(GUARDING)
    order = sys.stdin.buffer.read(1)
    for failures in itertools.count():
        try:
            repair(container, 0 if order == REPAIR else LATE_S)
            say(RESTORED)
            ask("DELETE", f"/containers/{helper}?force=1")
            return
        except (Failed, OSError, HTTPException, ValueError) as trouble:
            if failures >= QUIET_FAILURES:
                say(f"{FAILED}{trouble}")
                if order == TRY_REPAIR:
                    return
        time.sleep(min(0.5 * 2 ** min(failures, 10), PAUSE_S_MAX))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    main()
