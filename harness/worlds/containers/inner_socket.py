"""Finds the path through which a container reaches the engine that runs it. The guard and the controller need that.

The path that sunder uses may not exist where the engine runs, as with a virtual machine or with TLS. The usual path may
belong to another engine, as beside a rootless one. So a container tries each, and asks there whether it is known.
"""

from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import docker.errors
import docker.types

from sunder.harness.worlds.containers.endpoint import LOCAL, find_endpoint
from sunder.harness.worlds.containers.engine import DockerProblem, Engine, run_once
from sunder.harness.worlds.containers.recent_probes import recall

ASK = """
import socket, sys
engine = socket.socket(socket.AF_UNIX)
engine.settimeout(30)
engine.connect(sys.argv[1])
engine.sendall(f"GET /containers/{socket.gethostname()}/json HTTP/1.0\\r\\n\\r\\n".encode())
sys.exit(b" 200 " not in engine.makefile("rb").readline())
"""


def find_inner_socket(client: Engine, image: str) -> str:
    """Returns the path of the engine's socket on the engine's machine. Raises DockerProblem if there is none."""
    endpoint = find_endpoint()
    named = endpoint.socket or urlsplit(endpoint.host).path.rstrip("/")
    paths = [*dict.fromkeys(filter(None, (named, LOCAL.removeprefix("unix://"))))]

    def search() -> str:
        return next((path for path in paths if _leads_to_engine(client, image, path)), "")

    if found := recall(("socket", image), search, bool):
        return found
    raise DockerProblem(
        f"Containers cannot reach the engine at {endpoint.host} through {' or '.join(paths)}, and sunder needs that to control "
        "and to repair nodes: let the engine listen on that socket too."
    )


def mount_socket(path: str, target: str) -> Any:
    """Unlike a volume, this fails if the socket is missing, and creates no folder in its place."""
    return docker.types.Mount(target, path, "bind")


def _leads_to_engine(client: Engine, image: str, path: str) -> bool:
    with suppress(docker.errors.APIError):
        command = ["python3", "-S", "-c", ASK, "/engine.sock"]
        mounts = [mount_socket(path, "/engine.sock")]
        return run_once(client, image, command, mounts=mounts, network_mode="none")[0] == 0
    return False
