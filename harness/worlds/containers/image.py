"""Builds the image for nodes: Debian, and the Python packages that the store needs.

The base is a minimal Debian with BASE_PACKAGES. It is made from PULLED_BASE, or by mmdebstrap from this system's apt
sources, which needs no registry. The Python packages are downloaded before the build, with this system's pip settings.

The image does not contain the store's code. The code is mounted at run time, so planted bugs and other versions can
use the same image.
"""

import hashlib
import json
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import docker.errors

from sunder.harness.common import limits, processes, scratch
from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.core.spec.database import DIRECTORY
from sunder.harness.worlds.containers.engine import (
    ANSWER_S,
    BUILD_S,
    OWNER_LABEL,
    RUN_LABEL,
    DockerProblem,
    Engine,
    new_run,
    open_engine,
    refuse_podman,
    run_once,
)
from sunder.harness.worlds.nodes.dependencies import REQUIRED, fetch, requirements
from sunder.harness.worlds.nodes.program import CODE, FOLDER, JARS, JRE, SITE, name_default_java
from sunder.harness.worlds.nodes.provider import pack

IMAGE = "sunder-node"
SYSTEM_IMAGE = "sunder-system"
"""The name of all images that contain the packages of a system. Each set of packages has its own tag."""
BASE = "sunder-base"
PULLED_BASE = "debian:13-slim"
"""Its release fixes the versions of Python and of the databases. `.ci/machine` builds a stand-in for tests."""

DRIVERS = "/opt/sunder/drivers"
"""The folder with the packages that `with_python_packages` adds."""

VERSION_LABEL = "sunder.content"
"""The label with the hash of everything that this version of sunder adds to a base image."""
BASE_PACKAGES = ("python3", "iproute2", "iptables", "procps")

SETTINGS = (
    f"ENV PYTHONPATH={SITE}:{CODE} PYTHONUNBUFFERED=1 PYTHONFAULTHANDLER=1 "
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    # Bash is process 1 of the container, and reaps zombies. Process 1 ignores SIGTERM unless it has a trap for it.
    """ENTRYPOINT ["bash", "-c", "trap exit TERM; sleep infinity & wait"]""",
)
"""The last steps of every Dockerfile."""

Progress = Callable[[str], None]


class NoImage(DockerProblem):
    """There is no suitable node image, or it could not be built. The message says what to do."""


def build_node_image(base: str | None = None, progress: Progress = lambda _line: None) -> str:
    """Builds the node image unless it exists, and returns its tag. Raises NoEngine or NoImage.

    `base` is the name of a local image. Raises UsageError if it does not exist.

    By default, the base is made from the local copy of PULLED_BASE. If there is none, mmdebstrap creates it, which needs
    root, but only once. If that is impossible, PULLED_BASE is pulled.
    """
    with open_engine(BUILD_S) as client:
        refuse_podman(client)
        chosen = _base(client, base, progress)
        tag = f"{IMAGE}:{_hash(client.images.get(chosen).id, version())}"
        if not _exists(client, tag):
            progress(f"examining {chosen}")
            python = python_of(client, chosen)
            with scratch.folder("image") as folder:
                site = folder / "site"
                progress(f"downloading {', '.join(REQUIRED)} for Python {python}")
                try:
                    fetch(site, python, _find_other_machine(client))
                except NodeProblem as trouble:
                    raise NoImage(f"{trouble} Or choose another base with --base.") from None
                progress(f"building {tag}")
                _build_image(client, tag, _dockerfile(chosen), {SITE: site})
        client.images.get(tag).tag(IMAGE, "latest")
        progress(f"{tag} is ready")
        return tag


def current(client: Engine) -> str:
    """Returns the tag of the latest node image. Raises NoImage if this version of sunder has not built one, and NoEngine for Podman."""
    refuse_podman(client)
    # Ignore the images of other versions of sunder, which may use the same engine.
    images: list[Any] = client.images.list(IMAGE, filters={"label": f"{VERSION_LABEL}={version()}"})
    if not images:
        raise NoImage("There is no node image of this version of sunder: build it with `sunder image`.")
    newest = max(images, key=lambda image: (f"{IMAGE}:latest" in image.tags, image.attrs["Created"]))
    return next(tag for tag in newest.tags if tag.startswith(f"{IMAGE}:") and not tag.endswith(":latest"))


def with_packages(client: Engine, packages: Iterable[str], progress: Progress = lambda _line: None) -> str:
    """Adds packages to the latest node image, and returns the tag of the new image. Reuses an image that exists
    already. Raises NoImage if this fails.

    A package is the name of a Debian package, or a Maven artifact such as `org.apache.kafka:kafka_2.13:4.4.0`. The jars
    of the artifacts and of their dependencies are copied to JARS.
    """
    node, wanted = client.images.get(current(client)), sorted(packages)
    if not wanted:
        return node.tags[0]
    tag = f"{SYSTEM_IMAGE}:{_hash(node.id, wanted)}"
    if _exists(client, tag):
        return tag
    progress(f"installing {', '.join(wanted)} (only once; takes a minute or more)")
    debian = [package for package in wanted if ":" not in package]
    artifacts = [package for package in wanted if ":" in package]
    if artifacts and not any(map(JRE.fullmatch, debian)):
        debian.append("default-jre-headless")
    with scratch.folder("packages") as folder:
        if artifacts:
            fetch_jars(artifacts, folder)
        steps = f"FROM {node.id}\nRUN {_installing(debian)}\nADD content.tar.gz /"
        _build_image(client, tag, steps, {JARS: folder / "jars"} if artifacts else {})
    return tag


def with_python_packages(client: Engine, base: str, wanted: Sequence[str], progress: Progress) -> str:
    """Adds Python packages to a node image, and returns the tag of the new image. `wanted` are requirements for pip."""
    base_id = client.images.get(base).id
    tag = f"{SYSTEM_IMAGE}:{_hash(base_id, 'python', sorted(wanted))}"
    if not _exists(client, tag):
        progress("building the image of the controller (only once)")
        with scratch.folder("packages") as folder:
            fetch(folder / "site", python_of(client, base), _find_other_machine(client), wanted)
            steps = f"FROM {base_id}\nADD content.tar.gz /\nRUN python3 -m compileall -qq {DRIVERS} || true"
            _build_image(client, tag, steps, {DRIVERS: folder / "site"})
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
        reason = done.stdout.partition("[ERROR] ")[2].partition("\n")[0] or _last_line(done.stderr)
        raise NoImage(f"Maven could not download {', '.join(artifacts)}: {reason}")


def _base(client: Engine, base: str | None, progress: Progress) -> str:
    if base is not None and not _exists(client, base):
        raise UsageError(f"there is no local image {base}: load it first (docker load, docker pull)")
    if base is not None:
        return base
    if _exists(client, PULLED_BASE):
        return _complete_pulled_base(client, progress)
    if os.geteuid() == 0 and shutil.which("mmdebstrap") is not None:
        return _bootstrap(client, progress)
    if made_by_root := client.images.list(f"{BASE}:*-{_base_version()}"):
        return made_by_root[0].tags[0]
    progress(f"pulling {PULLED_BASE}")
    try:
        client.images.pull(PULLED_BASE)
    except docker.errors.APIError as trouble:
        raise NoImage(
            f"{PULLED_BASE} could not be pulled: run `apt-get install mmdebstrap` and `sunder image` as root, or name a "
            "local image with --base IMAGE."
        ) from trouble
    return _complete_pulled_base(client, progress)


def _complete_pulled_base(client: Engine, progress: Progress) -> str:
    """Adds BASE_PACKAGES to the local copy of PULLED_BASE, and returns the tag of the new image."""
    tag = f"{BASE}:{_hash(client.images.get(PULLED_BASE).id)}-{_base_version()}"
    if not _exists(client, tag):
        progress(f"installing {', '.join(BASE_PACKAGES)} in {PULLED_BASE} (only once)")
        _build_image(client, tag, f"FROM {PULLED_BASE}\nRUN {_installing(BASE_PACKAGES)}", {})
    return tag


def _base_version() -> str:
    return _hash(BASE_PACKAGES)[:8]


def _bootstrap(client: Engine, progress: Progress) -> str:
    """Creates a Debian base image from this system's apt sources, and returns its tag."""
    apt = Path("/etc/apt")
    sources = [apt / "sources.list", *sorted((apt / "sources.list.d").glob("*"))]
    sources = [path for path in sources if path.suffix in (".list", ".sources") and path.is_file()]
    suite = platform.freedesktop_os_release().get("VERSION_CODENAME", "debian")
    tag = f"{BASE}:{suite}-{_base_version()}"
    if _exists(client, tag):
        return tag
    with scratch.folder("bootstrap") as folder:
        progress(f"creating a Debian base from this system's apt sources ({suite}, about a minute)")
        settings, packed = folder / "apt.conf", folder / "base.tar"
        # Use this system's download settings, such as proxies and certificates.
        settings.write_bytes(
            subprocess.run(
                ["apt-config", "dump", "Acquire"], capture_output=True, check=True, timeout=ANSWER_S
            ).stdout
        )
        without = ("doc", "man", "locale")
        command = [
            # mmdebstrap gets its own mount namespace, so its mounts disappear even if it is killed.
            *("unshare", "--mount", "mmdebstrap", "--mode=root", "--variant=minbase"),
            f"--include={','.join(BASE_PACKAGES)}",
            f"--aptopt={settings}",
            '--customize-hook=rm -f "$1"/etc/apt/apt.conf.d/99mmdebstrap',
            *(f"--dpkgopt=path-exclude=/usr/share/{each}/*" for each in without),
            *("", str(packed), *map(str, sources)),
        ]
        done = limits.output(limits.DOWNLOAD_S, command)
        if done.returncode:
            raise NoImage(
                f"mmdebstrap failed ({_last_line(done.stderr)}): check that `apt-get update` works on this machine, or name a local "
                "image with --base IMAGE."
            )
        progress(f"importing {tag}")
        repository, _, version = tag.partition(":")
        client.api.import_image_from_file(str(packed), repository=repository, tag=version)
    return tag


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


def _installing(packages: Sequence[str]) -> str:
    """Returns the shell commands that install Debian packages.

    The file policy-rc.d keeps apt-get from starting servers. The commands create /usr/share/man/man1, because Java
    packages cannot be installed without this folder. Each Debian has only a few releases of Java, so its default release
    replaces one that it lacks.
    """
    quietly = "DEBIAN_FRONTEND=noninteractive apt-get -qq {} -y --no-install-recommends {} >/dev/null".format
    java = [
        quietly("satisfy", f"'{each} | {name_default_java(each)}'")
        for each in packages
        if JRE.fullmatch(each)
    ]
    others = quietly("install", " ".join(each for each in packages if not JRE.fullmatch(each)))
    return (
        "printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d && "
        "mkdir -p /usr/share/man/man1 && apt-get -qq update && "
        f"{' && '.join([*java, others])} && rm -rf /var/lib/apt/lists/*"
    )


def _hash(*parts: object) -> str:
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:12]


def version() -> str:
    """The hash of all files and packages that this version of sunder adds to a base image."""
    return _hash(_common_steps(), requirements())


def _common_steps() -> list[str]:
    """Returns the part of the Dockerfile that is the same for all bases."""
    return [
        f"RUN command -v iptables-restore >/dev/null || {{ {_installing(BASE_PACKAGES[1:])}; }}",
        "ADD content.tar.gz /",
        # A release keeps its local path. It may be below /root, and its program may run as another user.
        f"RUN mkdir -p {CODE} {DIRECTORY} {FOLDER} && chmod a+x /root",
        f"RUN python3 -m compileall -q {SITE}",
        *SETTINGS,
    ]


def _dockerfile(base: str) -> str:
    """Returns the Dockerfile. Its label lets `sunder reap` remove the images of a killed build."""
    unfinished = f"LABEL {RUN_LABEL}={new_run()} {OWNER_LABEL}={processes.unique_id()}"
    finished = f"LABEL {RUN_LABEL}= {OWNER_LABEL}= {VERSION_LABEL}={version()}"
    return "\n".join([f"FROM {base}", unfinished, *_common_steps(), finished, ""])


def _build_image(client: Engine, tag: str, dockerfile: str, files: Mapping[str, Path]) -> None:
    """Builds the image. `files` maps paths in the image to local files."""
    with scratch.folder("context") as folder:
        (folder / "Dockerfile").write_text(dockerfile)
        (folder / "content.tar.gz").write_bytes(pack(files))
        output: list[Mapping[str, str]] = list(
            client.api.build(
                path=str(folder),
                tag=tag,
                rm=True,
                forcerm=True,
                decode=True,
                network_mode="host",
                timeout=BUILD_S,
            )
        )
    errors = [line["error"] for line in output if "error" in line]
    if errors:
        raise NoImage(f"The engine could not build {tag}: {_last_line(errors[-1])}")


def _exists(client: Engine, tag: str) -> bool:
    try:
        client.images.get(tag)
    except docker.errors.APIError as trouble:
        if trouble.is_client_error():  # the image does not exist, or its name is not valid
            return False
        raise
    return True


def _last_line(text: str) -> str:
    lines = text.strip().splitlines()
    return lines[-1].strip() if lines else "no output"
