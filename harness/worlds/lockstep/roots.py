"""Finds the files of the nodes: on this machine, in Debian packages, or in images. Downloads are kept in a cache."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.common import limits, screen
from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.lockstep.blueprint import Blueprint
from sunder.harness.worlds.nodes.dependencies import REQUIRED
from sunder.harness.worlds.nodes.program import CODE, FOLDER, HOME, JARS, SITE
from sunder.harness.worlds.nodes.programs import PATH
from sunder.lockstep import Command, Mount, mount_machine

PROGRAMS = f"{HOME}/bin"
"""The folder with links to those programs of this machine that are outside the usual PATH."""

FORMAT = 2
"""Increase this if packages are unpacked in another way, so that the cache gets new layers."""
DESCRIPTION = "description.json"
INSTALLED = Path("/var/lib/dpkg/status")
PYTHON, MODULES = "/usr/bin/python3", "usr/lib/python3/dist-packages"
FIRST_USER = 900


class Layer(msgspec.Struct, frozen=True, kw_only=True):
    """Describes the files of an image, or those of the packages that this machine lacks."""

    folder: str = ""
    software: dict[str, str] = {}
    users: list[str] = []
    """The users that the installation would have created."""
    config: dict[str, Any] = {}
    """The `Config` of an image."""


def plan_on_machine(packages: Sequence[str], command: str, folders: Iterable[Path]) -> Blueprint:
    """Returns a node that has the files of this machine, and these packages. Raises NodeProblem if a download fails."""
    layer = _unpack_packages(sorted(packages)) if packages else Layer()
    usual = os.pathsep.join([PATH, *(layer.folder + each for each in PATH.split(os.pathsep))])
    words: list[str] = sorted({*re.findall(r"(?<![\w/.-])[A-Za-z][\w.-]*", command)})
    found: dict[str, str | None] = {
        word: shutil.which(word) for word in words if not shutil.which(word, path=usual)
    }
    programs = {word: Path(path).resolve() for word, path in found.items() if path}
    site: list[Mount] = []
    if not packages:  # as in sunder's own image, nodes have Python with the packages of the store
        programs["python3"], site = Path(sys.executable).resolve(), _mount_site()
    mounts, links = mount_machine(
        [*folders, *(each.parent.parent for each in programs.values())], layer.folder
    )
    environment = {
        "PATH": f"{PROGRAMS}:{PATH}",
        "HOME": "/root",
        "PYTHONPATH": f"{SITE}:{CODE}",
        "PYTHONUNBUFFERED": "1",
        "PYTHONFAULTHANDLER": "1",
    }
    return Blueprint(
        mounts=(*mounts, *site),
        links=links
        | {"/var/run": "/run"}
        | {f"{PROGRAMS}/{word}": str(path) for word, path in programs.items()},
        files=list_users(layer.users),
        command=Command(words=(), environment=environment, folder=FOLDER),
        software=layer.software,
    )


def mount_with_tmp(folders: Iterable[Path]) -> tuple[list[Mount], dict[str, str]]:
    """Like `mount_machine`, but also shows /tmp. Temporary files belong in /run/tmp, which starts empty."""
    mounts, links = mount_machine(folders)
    mounts = [each for each in mounts if not each.target.startswith("/tmp/")]
    return [*mounts, Mount("/tmp", ("/tmp",)), Mount("/run/tmp")], links


def _mount_site() -> list[Mount]:
    places = [Path(str(spec.origin)).parent for name in REQUIRED if (spec := find_spec(name))]
    places += [each for place in places if (each := place.with_name(f"{place.name}.libs")).is_dir()]
    return [Mount(f"{SITE}/{each.name}", (str(each.resolve()),)) for each in places]


def list_users(names: Sequence[str]) -> dict[str, bytes]:
    """Returns the lists of users and groups of this machine, with further names.

    Nobody has a password. Otherwise `su` would need /etc/shadow, which lacks the new names, and which only root can read.
    """
    files: dict[str, bytes] = {}
    for path, line in (
        ("/etc/passwd", "{0}:x:{1}:{1}::/var/lib/{0}:/bin/sh\n"),
        ("/etc/group", "{0}:x:{1}:\n"),
    ):
        text = Path(path).read_text()
        known = {each.partition(":")[0] for each in text.splitlines()}
        added = (
            line.format(name, number) for number, name in enumerate(names, FIRST_USER) if name not in known
        )
        files[path] = "".join([text, *added]).replace(":x:", ":*:").encode()
    return files


def _cache(kind: str, key: object, fill: Callable[[Path], Layer]) -> Layer:
    """Returns a layer. Calls `fill` with an empty folder if the cache does not have it yet."""
    home = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "sunder" / "lockstep"
    place = home / f"{kind}-{hashlib.sha256(msgspec.json.encode(key)).hexdigest()[:16]}"
    if not place.exists():
        home.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="unfinished-", dir=home) as temporary:
            (files := Path(temporary, "layer", "files")).mkdir(parents=True)
            files.with_name(DESCRIPTION).write_bytes(msgspec.json.encode(fill(files)))
            _run("chmod", "-R", "u+rwX", files)
            try:
                files.parent.rename(place)
            except OSError:
                if not place.exists():  # otherwise, another run was faster
                    raise
    layer = msgspec.json.decode((place / DESCRIPTION).read_bytes(), type=Layer)
    return msgspec.structs.replace(layer, folder=str((place / "files").resolve()))


def _run(*words: object, folder: Path | None = None) -> str:
    done = limits.output(limits.DOWNLOAD_S, [*map(str, words)], cwd=folder)
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2]
        advice = (
            "run `apt-get update`, and check the names in `packages`"
            if words[0] == "apt-get"
            else "check the free space"
        )
        raise NodeProblem(f"{words[0]} could not prepare the files of the nodes ({reason}): {advice}.")
    return done.stdout


def _unpack_packages(packages: Sequence[str]) -> Layer:
    """Unpacks the packages that this machine lacks. Their installation scripts do not run, because they need root."""
    artifacts, debian = (
        [each for each in packages if ":" in each],
        [each for each in packages if ":" not in each],
    )
    debian += ["default-jre-headless"] if artifacts and not shutil.which("java", path=PATH) else []
    if debian and not (INSTALLED.exists() and shutil.which("apt-get")):
        raise NodeProblem(
            f"Lockstep unpacks {', '.join(debian)} with apt-get, which this machine lacks: install the database yourself "
            "and remove `packages`, give an `image`, or use --world docker."
        )

    def fill(files: Path) -> Layer:
        from sunder.harness.worlds.containers.image import fetch_jars

        screen.note(f"unpacking {', '.join(packages)} (only once)")
        downloads = Path(tempfile.mkdtemp(dir=files.parent.parent))
        if artifacts:
            fetch_jars(artifacts, downloads)
            shutil.move(downloads / "jars", f"{files}{JARS}")
        software, users = _unpack_debian(debian, downloads, files) if debian else ({}, [])
        return Layer(software=software | dict(each.rsplit(":", 1) for each in artifacts), users=users)

    return _cache("packages", [FORMAT, packages, INSTALLED.read_bytes() if debian else b""], fill)


def _unpack_debian(packages: Sequence[str], downloads: Path, files: Path) -> tuple[dict[str, str], list[str]]:
    """Returns the version of each named package, and the users that the packages would create."""
    installed = limits.output(limits.DOWNLOAD_S, ["dpkg-query", "--show", *packages]).stdout
    plan = _run("apt-get", "install", "--simulate", "--no-upgrade", "--no-install-recommends", *packages)
    missing = dict(re.findall(r"(?m)^Inst (\S+) (?:\[\S+] )?\((\S+)", plan))
    if missing:
        _run("apt-get", "download", *map("=".join, missing.items()), folder=downloads)
    for top in Path("/").iterdir():  # for example, /lib leads to /usr/lib
        if top.is_symlink() and str(top.readlink()).startswith("usr/"):
            (files / top.readlink()).mkdir(parents=True, exist_ok=True)
            (files / top.name).symlink_to(top.readlink())
    users = {each.partition("-")[0] for each in packages}
    for archive in sorted(downloads.glob("*.deb")):
        unpack = 'dpkg-deb --fsys-tarfile "$0" | tar -x --no-same-owner --keep-directory-symlink -C "$1"'
        _run("sh", "-c", unpack, archive, files)
        for script in ("preinst", "postinst"):
            text = limits.output(limits.DOWNLOAD_S, ["dpkg-deb", "--info", str(archive), script]).stdout
            users |= {*re.findall(r"getent passwd ([a-z_][\w-]*)", text)}
    for java in sorted(files.glob("usr/lib/jvm/*/bin/java"))[:1]:
        (files / "usr/bin/java").symlink_to(f"/{java.relative_to(files)}")
    # Otherwise, each node of each run would compile these modules again.
    if (files / MODULES).is_dir() and os.path.exists(PYTHON):
        limits.output(
            limits.DOWNLOAD_S, [PYTHON, "-Im", "compileall", "-d", f"/{MODULES}", str(files / MODULES)]
        )
    versions = dict(line.split("\t") for line in installed.splitlines()) | missing
    return {name: versions[name] for name in packages if versions.get(name)}, sorted(users)


def unpack_image(name: str) -> Layer:
    """Returns the files of a local image. Raises NodeProblem if Docker does not have it."""
    import docker.errors

    from sunder.harness.worlds.containers.engine import BUILD_S, labels, new_run, open_engine

    with open_engine(BUILD_S) as client:
        try:
            image: Any = client.images.get(name)
        except docker.errors.ImageNotFound:
            raise NodeProblem(f"There is no local image {name}: run `docker pull {name}`.") from None
        if image.attrs["Architecture"] != "amd64":
            raise NodeProblem(
                f"The image {name} is not for x86-64, which lockstep needs: use --world docker."
            )

        def fill(files: Path) -> Layer:
            screen.note(f"unpacking the image {name} (only once)")
            container: Any = client.containers.create(image.id, ["-"], labels=labels(new_run()))
            try:
                with (archive := files.parent.with_name("image.tar")).open("wb") as file:
                    file.writelines(container.export())
            finally:
                container.remove(v=True)
            _run("tar", "-xf", archive, "--no-same-owner", "--anchored", "--exclude=dev/*", "-C", files)
            return Layer(config=image.attrs["Config"])

        return msgspec.structs.replace(_cache("image", image.id, fill), software={name: image.id})
