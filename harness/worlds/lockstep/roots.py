"""Finds the files of the nodes: on this machine, in Debian packages, or in images. layers.py keeps what it unpacks."""

import re
import shutil
import sys
import tempfile
from collections.abc import Iterable, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.common import limits, screen
from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.containers.identity import hash_image
from sunder.harness.worlds.lockstep import user_programs
from sunder.harness.worlds.lockstep.blueprint import Blueprint
from sunder.harness.worlds.lockstep.layers import Layer, Layers
from sunder.harness.worlds.nodes.dependencies import REQUIRED
from sunder.harness.worlds.nodes.program import CODE, FOLDER, JARS, JRE, SITE, name_default_java
from sunder.harness.worlds.nodes.programs import PATH, PROGRAMS
from sunder.lockstep import BYTECODE, Command, Mount, mount_machine

FORMAT = 4
"""Increase this if packages are unpacked in another way, so that the cache gets new layers."""
INSTALLED = Path("/var/lib/dpkg/status")
FIRST_USER = 900


def plan_on_machine(
    layers: Layers, packages: Sequence[str], folders: Iterable[Path], *, needs_site: bool
) -> Blueprint:
    """Returns a node that has the files of this machine, and these packages. Raises NodeProblem if a download fails.

    With `needs_site`, its `python3` is that of sunder, with the packages of the store.
    """
    layer = _unpack_packages(layers, sorted(packages)) if packages else Layer()
    programs = {
        name: file for name, file in user_programs.find_programs().items() if name not in layer.programs
    }
    own_python = Path(sys.executable).resolve()
    if needs_site:
        programs["python3"] = own_python
    # As in sunder's own image, other programs can use these packages too. But they fit only one Python.
    python = programs.get("python3") or shutil.which("python3", path=PATH) or ""
    site = _mount_site() if Path(python).resolve() == own_python and not packages else []
    mounts, links = mount_machine([*folders, *user_programs.list_folders(programs.values())], layer.folder)
    program_links, scripts = user_programs.plan_folder(programs)
    # This machine's `java` may be another one.
    for release in filter(None, map(JRE.fullmatch, layer.software)):
        program_links[f"{PROGRAMS}/java"] = f"/usr/lib/jvm/java-{release[1]}-openjdk-amd64/bin/java"
    environment = {
        "PATH": f"{PROGRAMS}:{PATH}",
        "HOME": "/root",
        "PYTHONPATH": f"{SITE}:{CODE}",
        "PYTHONPYCACHEPREFIX": BYTECODE,
        "PYTHONUNBUFFERED": "1",
        "PYTHONFAULTHANDLER": "1",
    }
    return Blueprint(
        mounts=(*mounts, *site),
        links=links | {"/var/run": "/run"} | program_links,
        files=list_users(layer.users) | scripts,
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


def _unpack_packages(layers: Layers, packages: Sequence[str]) -> Layer:
    """Unpacks the packages that this machine lacks. Their installation scripts do not run, because they need root."""
    artifacts, debian = (
        [each for each in packages if ":" in each],
        [each for each in packages if ":" not in each],
    )
    has_apt, has_java = INSTALLED.exists() and shutil.which("apt-get"), shutil.which("java", path=PATH)
    if has_java and not has_apt:  # this machine's Java is the only one that it can get
        debian = [each for each in debian if not JRE.fullmatch(each)]
    if artifacts and not (has_java or any(map(JRE.fullmatch, debian))):
        debian.append("default-jre-headless")
    if debian and not has_apt:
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
        layer = _unpack_debian([*map(_replace_missing_java, debian)], downloads, files) if debian else Layer()
        _run("chmod", "-R", "u+rwX", files)
        return msgspec.structs.replace(
            layer,
            name=" ".join(packages),
            software=layer.software | dict(each.rsplit(":", 1) for each in artifacts),
            programs=layer.programs | {"java"} if artifacts else layer.programs,
        )

    return layers.get("packages", [FORMAT, packages, INSTALLED.read_bytes() if debian else b""], fill)


def _replace_missing_java(package: str) -> str:
    """Returns the package of Debian's default Java for a Java that this Debian lacks, and any other package unchanged."""
    if JRE.fullmatch(package) and not limits.output(limits.DOWNLOAD_S, ["apt-cache", "show", package]).stdout:
        default = JRE.search(_run("apt-cache", "depends", "--important", name_default_java(package)))
        return default[0] if default else package
    return package


def _unpack_debian(packages: Sequence[str], downloads: Path, files: Path) -> Layer:
    fields = r"--showformat=${Package}\t${Version}\n"  # by default, some names end with their architecture
    installed = limits.output(limits.DOWNLOAD_S, ["dpkg-query", "--show", fields, *packages]).stdout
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
    versions = dict(line.split("\t") for line in installed.splitlines()) | missing
    return Layer(
        software={name: versions[name] for name in packages if versions.get(name)},
        users=sorted(users),
        programs=_list_programs([*packages, *missing], files),
    )


def _list_programs(packages: Sequence[str], files: Path) -> frozenset[str]:
    """Returns the names of the programs in `files`, and of the installed ones that the packages have or depend on."""
    needed = _run("apt-cache", "depends", "--recurse", "--important", "--installed", *packages)
    names = re.findall(r"(?m)^\w\S*", needed)
    installed = limits.output(limits.DOWNLOAD_S, ["dpkg-query", "--listfiles", *names]).stdout
    paths = [*map(Path, installed.splitlines()), *files.rglob("*")]
    return frozenset(each.name for each in paths if each.parent.name in ("bin", "sbin"))


def unpack_image(layers: Layers, name: str) -> Layer:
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
            _run("chmod", "-R", "u+rwX", files)
            return Layer(name=name, config=image.attrs["Config"])

        layer = layers.get("image", hash_image(image.attrs), fill)
        return msgspec.structs.replace(layer, software={name: image.id})
