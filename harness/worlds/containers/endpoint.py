"""Says which engine sunder uses: the one that `docker` would use when sunder first asks.

All connections and all child processes, such as workers and Compose, follow from this one value.
"""

import json
import os
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

LOCAL = "unix:///var/run/docker.sock"


class Tls(NamedTuple):
    folder: Path
    """It may have ca.pem, cert.pem and key.pem."""
    verifies: bool


class Endpoint(NamedTuple):
    host: str
    """The address of the engine. It begins with unix://, tcp:// or ssh://."""
    tls: Tls | None = None

    @property
    def socket(self) -> str:
        """The path of the engine's socket, or "" if this machine reaches it through the network."""
        return self.host.removeprefix("unix://") if self.host.startswith("unix://") else ""


def find_endpoint() -> Endpoint:
    """Reads DOCKER_HOST, or else DOCKER_CONTEXT, or else the current context. Raises ValueError with a sentence for users."""
    config = Path(os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker"))
    if not (os.environ.get("DOCKER_HOST") or os.environ.get("DOCKER_CONTEXT")):
        # Otherwise, `docker context use` in another terminal would move a running test to another engine.
        os.environ["DOCKER_CONTEXT"] = _read_current_context(config)
    if os.environ.get("DOCKER_HOST") or os.environ["DOCKER_CONTEXT"] == "default":
        verifies = bool(os.environ.get("DOCKER_TLS_VERIFY"))
        tls = Tls(Path(os.environ.get("DOCKER_CERT_PATH") or config), verifies)
        return _make(os.environ.get("DOCKER_HOST"), tls if verifies or os.environ.get("DOCKER_TLS") else None)
    return _read_context(config, os.environ["DOCKER_CONTEXT"])


def _read_current_context(config: Path) -> str:
    try:
        return json.loads((config / "config.json").read_bytes()).get("currentContext") or "default"
    except OSError, ValueError, AttributeError:  # `docker` only warns about a damaged file
        return "default"


def _read_context(config: Path, name: str) -> Endpoint:
    """The SDK finds no context if the user has no config.json, and ignores TLS without a client's certificate."""
    folder = sha256(name.encode()).hexdigest()
    try:
        found: Any = json.loads((config / "contexts/meta" / folder / "meta.json").read_bytes())["Endpoints"][
            "docker"
        ]
        host, skips_check = found.get("Host"), found.get("SkipTLSVerify")
    except FileNotFoundError:
        raise ValueError(
            f"The Docker context {name} does not exist: choose one of `docker context ls`."
        ) from None
    except (OSError, ValueError, LookupError, TypeError, AttributeError) as trouble:
        raise ValueError(f"The Docker context {name} cannot be read ({trouble}): create it again.") from None
    tls = Tls(config / "contexts/tls" / folder / "docker", not skips_check)
    return _make(host, tls if skips_check or tls.folder.is_dir() else None)


def _make(written: str | None, tls: Tls | None) -> Endpoint:
    scheme, _, place = (written or LOCAL).strip().rpartition("://")
    match scheme or "tcp":
        case "unix":
            return Endpoint(f"unix://{place}" if place else LOCAL)
        case "ssh":
            return Endpoint(f"ssh://{place}")
        case "tcp":
            return Endpoint(f"tcp://{place}", tls)
        case _:
            raise ValueError(f"The engine at {written} is not supported: use unix://, tcp:// or ssh://.")
