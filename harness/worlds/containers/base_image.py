"""Provides the bases of the node image and of the controller's image.

That of the nodes is a minimal Debian with BASE_PACKAGES. It is made from PULLED_BASE, or by mmdebstrap from this system's
apt sources, which needs no registry.
"""

import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import docker.errors

from sunder.harness.common import limits, scratch
from sunder.harness.worlds.containers.building import (
    NoImage,
    Progress,
    build,
    exists,
    hash_parts,
    last_line,
    write_installation,
)
from sunder.harness.worlds.containers.engine import ANSWER_S, Engine

BASE = "sunder-base"
PULLED_BASE = "debian:13-slim"
"""Its release fixes the versions of Python and of the databases. `.ci/machine` builds a stand-in for tests."""

CONTROLLER_BASE = f"python:{sys.version_info.major}.{sys.version_info.minor}-slim"
"""It has the user's version of Python, because the controller imports the user's files and packages."""

BASE_PACKAGES = ("python3", "iproute2", "iptables", "procps")
VERSION = hash_parts(BASE_PACKAGES)[:8]

OWN_BASE = "build on a local image with `sunder image --base IMAGE`"


def provide_base(client: Engine, progress: Progress) -> str:
    """Returns the tag of the base. Raises NoImage if there is no way to make one.

    What the engine has already comes first. Then root prefers mmdebstrap, and other users prefer the registry.
    """
    if exists(client, PULLED_BASE):
        return _complete_pulled_base(client, progress)
    can_bootstrap = shutil.which("mmdebstrap") is not None
    if can_bootstrap and os.geteuid() == 0:
        return _bootstrap(client, progress)
    if earlier := client.images.list(f"{BASE}:*-{VERSION}"):
        return earlier[0].tags[0]
    progress(f"pulling {PULLED_BASE}")
    try:
        client.images.pull(PULLED_BASE)
    except docker.errors.APIError as trouble:
        if can_bootstrap:
            return _bootstrap(client, progress)
        raise NoImage(
            f"{PULLED_BASE} could not be pulled ({trouble.explanation}): run `sudo apt-get install mmdebstrap uidmap`, which "
            f"needs no registry, or {OWN_BASE}."
        ) from trouble
    return _complete_pulled_base(client, progress)


def provide_controller_base(client: Engine, progress: Progress) -> str:
    """Returns CONTROLLER_BASE. The engine pulls it for its own architecture, unless it has it. Raises NoImage."""
    if not exists(client, CONTROLLER_BASE):
        progress(f"pulling {CONTROLLER_BASE}")
        try:
            client.images.pull(CONTROLLER_BASE)
        except docker.errors.APIError as trouble:
            raise NoImage(
                f"The controller inside the engine needs {CONTROLLER_BASE}, which could not be pulled ({trouble.explanation}): "
                "pull it from a mirror and give it this name with `docker tag`, or use `docker load`."
            ) from trouble
    return CONTROLLER_BASE


def _complete_pulled_base(client: Engine, progress: Progress) -> str:
    """Adds BASE_PACKAGES to the local copy of PULLED_BASE, and returns the tag of the new image."""
    tag = f"{BASE}:{hash_parts(client.images.get(PULLED_BASE).id)}-{VERSION}"
    if not exists(client, tag):
        progress(f"installing {', '.join(BASE_PACKAGES)} in {PULLED_BASE}")
        build(client, tag, PULLED_BASE, write_installation(BASE_PACKAGES))
    return tag


def _bootstrap(client: Engine, progress: Progress) -> str:
    """Creates a Debian base image from this system's apt sources, and returns its tag."""
    suite = platform.freedesktop_os_release().get("VERSION_CODENAME", "debian")
    tag = f"{BASE}:{suite}-{VERSION}"
    if exists(client, tag):
        return tag
    with scratch.folder("bootstrap") as folder:
        progress(f"creating a Debian base from this system's apt sources ({suite}, about a minute)")
        packed = folder / "base.tar"
        done = limits.output(limits.DOWNLOAD_S, _write_bootstrap_command(packed))
        if done.returncode:
            as_root = "" if os.geteuid() == 0 else "run `sunder image` once as root, "
            raise NoImage(
                f"mmdebstrap failed ({_find_reason(done.stderr)}): check that `apt-get update` works, {as_root}or {OWN_BASE}."
            )
        progress(f"importing {tag}")
        repository, _, version = tag.partition(":")
        client.api.import_image_from_file(str(packed), repository=repository, tag=version)
    return tag


def _write_bootstrap_command(packed: Path) -> list[str]:
    apt = Path("/etc/apt")
    sources = [apt / "sources.list", *sorted((apt / "sources.list.d").glob("*"))]
    sources = [path for path in sources if path.suffix in (".list", ".sources") and path.is_file()]
    # Use this system's download settings, such as proxies and certificates.
    settings = packed.with_name("apt.conf")
    settings.write_bytes(
        subprocess.run(
            ["apt-config", "dump", "Acquire"], capture_output=True, check=True, timeout=ANSWER_S
        ).stdout
    )
    # Either way, mmdebstrap has its own mount namespace, so its mounts disappear even if it is killed.
    if os.geteuid() == 0:
        program = ["unshare", "--mount", "mmdebstrap", "--mode=root"]
    else:
        program = ["mmdebstrap", "--mode=unshare"]
        packed.parent.chmod(0o711)  # in its user namespace, it reads the settings as another user
    return [
        *program,
        "--variant=minbase",
        f"--include={','.join(BASE_PACKAGES)}",
        f"--aptopt={settings}",
        '--customize-hook=rm -f "$1"/etc/apt/apt.conf.d/99mmdebstrap',
        *(f"--dpkgopt=path-exclude=/usr/share/{each}/*" for each in ("doc", "man", "locale")),
        *("", str(packed), *map(str, sources)),
    ]


def _find_reason(printed: str) -> str:
    """The first error names the reason. The later ones only say that mmdebstrap has failed."""
    return printed.partition("E: ")[2].partition("\n")[0] or last_line(printed)
