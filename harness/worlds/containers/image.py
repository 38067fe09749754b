"""Builds the image for nodes: Debian (base_image.py), and the Python packages that the store needs. Also builds
the images with the packages of a system, and that of the controller inside the engine.

Each image is built when it is first needed, and by one process at a time (building.py). The Python packages are downloaded
before the build, with this system's pip settings.

The image does not contain the store's code. The code is mounted at run time, so planted bugs and other versions can
use the same image.
"""

import platform
import shutil
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import docker.errors

from sunder.harness.common import limits, scratch, screen
from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.database import DIRECTORY
from sunder.harness.worlds.containers.base_image import BASE_PACKAGES, provide_base, provide_controller_base
from sunder.harness.worlds.containers.building import (
    ENTRYPOINT,
    ENVIRONMENT,
    NoImage,
    Progress,
    build,
    exists,
    hash_parts,
    last_line,
    taking_turn,
    write_installation,
)
from sunder.harness.worlds.containers.engine import Engine, refuse_podman, run_once
from sunder.harness.worlds.nodes.dependencies import REQUIRED, fetch, requirements
from sunder.harness.worlds.nodes.program import CODE, FOLDER, JARS, JRE, SITE

IMAGE = "sunder-node"
SYSTEM_IMAGE = "sunder-system"
"""The name of all images that contain the packages of a system. Each set of packages has its own tag."""

CONTROLLER_IMAGE = "sunder-controller"

VERSION_LABEL = "sunder.content"
"""The label with the hash of everything that this version of sunder adds to a base image."""

SCRIPT = t"""\
command -v iptables-restore >/dev/null || {{ {write_installation(BASE_PACKAGES[1:])}; }}
mkdir -p {CODE} {DIRECTORY} {FOLDER}
chmod a+x /root
python3 -m compileall -q {SITE}
"""
"""Makes a node image of any base. It opens /root, because a release may be there, and may run as another user."""


def find_node_image(client: Engine) -> str:
    """Returns the tag of the latest node image of this version of sunder, or "". Raises NoEngine for Podman."""
    refuse_podman(client)
    # Ignore the images of other versions of sunder, which may use the same engine.
    images: list[Any] = client.images.list(IMAGE, filters={"label": f"{VERSION_LABEL}={version()}"})
    if not images:
        return ""
    newest = max(images, key=lambda image: (f"{IMAGE}:latest" in image.tags, image.attrs["Created"]))
    return next(tag for tag in newest.tags if tag.startswith(f"{IMAGE}:") and not tag.endswith(":latest"))


def provide_node_image(client: Engine, progress: Progress = screen.note) -> str:
    """Returns the tag of the latest node image. Builds one if there is none, and raises NoImage if that fails."""
    if tag := find_node_image(client):
        return tag
    progress("the engine has no node image of this version of sunder, so it is built now (only once)")
    with taking_turn() as builder:
        return find_node_image(builder) or _build_on(builder, provide_base(builder, progress), progress)


def build_node_image(base: str | None = None, progress: Progress = lambda _line: None) -> str:
    """Makes the node image with this base the latest one, and returns its tag. Raises NoEngine or NoImage.

    `base` is the name of a local image. Raises UsageError if it does not exist.
    """
    with taking_turn() as client:
        refuse_podman(client)
        if base is not None and not exists(client, base):
            raise UsageError(f"there is no local image {base}: load it first (docker load, docker pull)")
        return _build_on(client, base or provide_base(client, progress), progress)


def _build_on(client: Engine, base: str, progress: Progress) -> str:
    tag = f"{IMAGE}:{hash_parts(client.images.get(base).id, version())}"
    if not exists(client, tag):
        python = python_of(client, base)
        with scratch.folder("image") as folder:
            progress(f"downloading {', '.join(REQUIRED)} for Python {python}")
            try:
                fetch(folder / "site", python, _find_other_machine(client))
            except NodeProblem as trouble:
                raise NoImage(f"{trouble} Or choose another base with `sunder image --base IMAGE`.") from None
            progress(f"building {tag}")
            build(client, tag, base, SCRIPT, {SITE: folder / "site"}, {VERSION_LABEL: version()})
    client.images.get(tag).tag(IMAGE, "latest")
    progress(f"{tag} is ready")
    return tag


def with_packages(client: Engine, packages: Iterable[str], progress: Progress = lambda _line: None) -> str:
    """Adds packages to the latest node image, and returns the tag of the new image. Reuses an image that exists
    already. Raises NoImage if this fails.

    A package is the name of a Debian package, or a Maven artifact such as `org.apache.kafka:kafka_2.13:4.4.0`. The jars
    of the artifacts and of their dependencies are copied to JARS.
    """
    node, wanted = provide_node_image(client, progress), sorted(packages)
    if not wanted:
        return node
    if exists(client, tag := f"{SYSTEM_IMAGE}:{hash_parts(client.images.get(node).id, wanted)}"):
        return tag
    progress(f"installing {', '.join(wanted)} (only once; takes a minute or more)")
    debian = [package for package in wanted if ":" not in package]
    artifacts = [package for package in wanted if ":" in package]
    if artifacts and not any(map(JRE.fullmatch, debian)):
        debian.append("default-jre-headless")
    with taking_turn() as builder, scratch.folder("packages") as folder:
        if not exists(builder, tag):
            if artifacts:
                fetch_jars(artifacts, folder)
            build(
                builder, tag, node, write_installation(debian), {JARS: folder / "jars"} if artifacts else {}
            )
    return tag


def provide_controller_image(client: Engine, wanted: Sequence[str], debian: Sequence[str]) -> str:
    """Returns the tag of an image with these requirements for pip and Debian packages. Raises NoImage or NodeProblem."""
    base = provide_controller_base(client, screen.note)
    tag = f"{CONTROLLER_IMAGE}:{hash_parts(client.images.get(base).id, sorted(wanted), debian)}"
    if exists(client, tag):
        return tag
    screen.note("building the image of the controller (only once)")
    with taking_turn() as builder, scratch.folder("packages") as folder:
        if not exists(builder, tag):
            fetch(folder / "site", python_of(builder, base), _find_other_machine(builder), wanted)
            # The base has no bytecode for the standard library, and the controller writes none.
            script = t"python3 -m compileall -qq {SITE} /usr/local/lib/python3.* || true"
            if debian:
                script += t"; {write_installation(debian)}"
            build(builder, tag, base, script, {SITE: folder / "site"})
    return tag


def _find_other_machine(client: Engine) -> str | None:
    """Returns the engine's architecture, such as `aarch64`, if this machine's own Python packages would not run there."""
    machine = client.info()["Architecture"]
    return None if (sys.platform, platform.machine()) == ("linux", machine) else machine


def fetch_jars(artifacts: Iterable[str], folder: Path) -> None:
    """Downloads Maven artifacts and their dependencies to `folder`/jars."""
    if shutil.which("mvn") is None:
        raise NoImage(
            "The database is downloaded with Maven, which is not installed: run `apt-get install maven`."
        )
    project = "<project><modelVersion>4.0.0</modelVersion><groupId>s</groupId><artifactId>s</artifactId><version>1</version>"
    parts = (
        dict(zip(("groupId", "artifactId", "version"), each.split(":"), strict=True)) for each in artifacts
    )
    wanted = "".join(
        f"<dependency>{''.join(f'<{name}>{text}</{name}>' for name, text in part.items())}</dependency>"
        for part in parts
    )
    (folder / "pom.xml").write_text(f"{project}<dependencies>{wanted}</dependencies></project>")
    options = "-B -q -Dstyle.color=never -DoutputDirectory=jars -DincludeScope=runtime"
    command = ["mvn", *options.split(), "dependency:copy-dependencies"]
    done = limits.output(limits.DOWNLOAD_S, command, cwd=folder)
    if done.returncode:
        # The first error names the reason. The lines after it are general advice about Maven.
        reason = done.stdout.partition("[ERROR] ")[2].partition("\n")[0] or last_line(done.stderr)
        raise NoImage(f"Maven could not download {', '.join(artifacts)}: {reason}")


def python_of(client: Engine, base: str) -> str:
    """Returns the version of Python in a base image, such as 3.11. Raises NoImage if it has no Python or bash."""
    script = "command -v bash >/dev/null && python3 -c 'import sys; print(\"%d.%d\" % sys.version_info[:2])'"
    try:
        status, printed = run_once(client, base, ["sh", "-c", script], network_mode="none")
    except docker.errors.APIError:
        status, printed = -1, ""
    if status:
        raise NoImage(f"{base} has no working python3 and bash: choose a Debian-based Python image.")
    return printed.strip()


def version() -> str:
    """The hash of all files and packages that this version of sunder adds to a base image."""
    return hash_parts(sh(SCRIPT), ENVIRONMENT, ENTRYPOINT, requirements())
