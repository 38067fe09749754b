"""Builds the kernel and the files of the emulated machine for one system. This needs Docker.

Later versions of sunder reuse the machine, and only make new saved states (`saved.py`).
"""

from __future__ import annotations

import hashlib
import io
import json
import re
import shutil
import tarfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, NamedTuple

import docker.errors

from sunder.harness.common import scratch
from sunder.harness.worlds.containers import image
from sunder.harness.worlds.containers.compose import PLUGIN_FOLDERS
from sunder.harness.worlds.containers.engine import BUILD_S, UNCONFINED, labels, new_run, open_engine
from sunder.harness.worlds.nodes.dependencies import RECORDING, fetch, requirements
from sunder.harness.worlds.vm.machine import ARGUMENTS, FILES, KERNEL, MEMORY_MB, PROCESSOR

HERE = Path(__file__).parent

NODES = "sunder-nodes"
"""The name of sunder's own image in the machine."""

FILES_MB_MAX = 1800
"""The maximum size of all files in the machine. QEMU loads them into the first 2 GB of memory, together with the kernel."""

PACK_S = 3600
"""The maximum time to pack all files of the machine."""

PACKAGES = ("attr", "cpio", "docker.io", "kmod", "linux-image-cloud-amd64", "tiny-initramfs")
"""The Debian packages of the machine."""

MODULES = (
    *("veth", "bridge", "overlay", "fuse"),
    *("ip_tables", "iptable_filter", "iptable_mangle", "ipt_REJECT", "nfnetlink_queue"),
    *("iptable_nat", "xt_nat"),  # the engine's name server needs these
    *("xt_tcpudp", "xt_conntrack", "xt_statistic", "xt_comment", "xt_NFQUEUE", "tcp_diag"),
)
"""The kernel modules of the machine: for containers and their networks, and for faults."""

PACKING = (HERE / "pack.sh").read_text()
"""The shell commands that make the kernel and the initial file system in /out.

The files depend only on the packages. They contain neither dates nor random names.
"""


class Content(NamedTuple):
    """What the machine must contain for one system under test."""

    packages: tuple[str, ...]
    """The Debian packages of the nodes."""
    system: str
    """The system under test. The machine must contain the Python driver for this system."""
    images: tuple[tuple[str, str], ...] = ()
    """The images of the system's own containers: the name of each in the machine, and its ID in the Docker engine."""
    python: tuple[str, ...] = ()
    """The Python packages that the user's plugins import, as pip requirements."""
    compose: Path | None = None
    """The program Docker Compose of this machine, if the system has a compose file."""


def machine_digest(content: Content, emulator: str) -> str:
    """Returns a hash of everything that decides the content of the machine.

    The hash includes the version of the emulator, because an emulator cannot load the saved states of other versions.
    """
    scripts = [(HERE / name).read_text() for name in ("init.sh", "engine.sh", "ports.py")]
    python = [*requirements(RECORDING, content.system), *content.python]
    nodes = [sorted(content.packages), image.version(), content.images]
    parts = [nodes, PACKAGES, python, MODULES, PACKING, scripts, ARGUMENTS, PROCESSOR, MEMORY_MB, emulator]
    parts += [hashlib.sha256(content.compose.read_bytes()).hexdigest()] if content.compose else []
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:12]


def build_machine(folder: Path, content: Content, progress: Callable[[str], None]) -> None:
    """Builds the machine's kernel and files in the folder."""
    with open_engine(BUILD_S) as client, scratch.folder("machine") as temporary:
        nodes = image.with_packages(client, content.packages, progress)
        machine = image.with_packages(client, PACKAGES, progress)
        progress("packing the files of the emulated machine")
        python = image.python_of(client, machine)
        fetch(temporary / "site", python, wanted=[*requirements(RECORDING, content.system), *content.python])
        images = {NODES: nodes, **dict(content.images)}
        (temporary / "names").write_text("".join(f"{i} {name}\n" for i, name in enumerate(images)))
        (temporary / "images").mkdir()
        rewritten = {temporary / "images" / str(i): found for i, found in enumerate(images.values())}
        for path, found in {**rewritten, temporary / "root": machine}.items():
            with (temporary / "saved").open("wb") as file:
                file.writelines(client.api.get_image(found))
            rewrite(temporary / "saved", path, is_own=found in (nodes, machine))
        with (temporary / "root").open("rb") as file:
            (root,) = client.images.load(file)
        with tarfile.open(temporary / "content.tar", "w") as tar:
            for path, source in {
                "init": HERE / "init.sh",
                "opt/sunder/ports.py": HERE / "ports.py",
                "opt/sunder/machine": temporary / "site",
                "opt/sunder/engine.sh": HERE / "engine.sh",
                "out/images": temporary / "images",
                "out/names": temporary / "names",
                **(
                    {f"{PLUGIN_FOLDERS[0][1:]}/docker-compose": content.compose.resolve()}
                    if content.compose
                    else {}
                ),
            }.items():
                tar.add(source, path)
        script = PACKING.replace("MODULES", " ".join(MODULES))
        made = client.containers.create(
            root,
            ["-c", script],
            entrypoint=["bash"],
            labels=labels(new_run()),
            network_mode="none",
            volumes=["/var/lib/docker"],
            # This container runs a Docker engine, which loads the image of the nodes. Loading the image in the emulated
            # machine would take minutes.
            cap_add=["SYS_ADMIN", "NET_ADMIN"],
            security_opt=[*UNCONFINED, "seccomp=unconfined"],
        )
        try:
            with (temporary / "content.tar").open("rb") as file:
                made.put_archive("/", file)
            made.start()
            if made.wait(timeout=PACK_S)["StatusCode"]:
                raise image.NoImage(f"The emulated machine could not be packed: {made.logs().decode()}")
            parts, _ = made.get_archive("/out/machine")
            with (temporary / "machine.tar").open("wb") as file:
                file.writelines(parts)
            with tarfile.open(temporary / "machine.tar") as tar:
                tar.extractall(temporary)
            if (size := (temporary / "machine" / FILES).stat().st_size // 1_000_000) > FILES_MB_MAX:
                raise image.NoImage(
                    f"The emulated machine with all images needs {size} MB, but its memory has space for only {FILES_MB_MAX} MB: use "
                    "smaller images, or --world docker."
                )
            for name in (KERNEL, FILES):
                shutil.move(temporary / "machine" / name, folder / name)
        finally:
            made.remove(force=True, v=True)
            with suppress(docker.errors.APIError):  # another build that uses the image will remove it
                root.remove()


LEFT_OUT = re.compile(
    r"var/log/.*|var/cache/(apt|debconf|ldconfig)/.*|var/lib/dpkg/.*-old|etc/(machine-id|(passwd|shadow|group|gshadow|subuid|subgid)-)"
    r"|etc/ssl/.*/ssl-cert-snakeoil\..*|var/lib/postgresql/.*"
)
"""Files in sunder's own images that contain dates and random numbers. Nothing in the machine needs them."""


def rewrite(packed: Path, target: Path, *, is_own: bool) -> None:
    """Rewrites an archive that the engine has saved. The result has no dates, and a new ID.

    `is_own` says whether sunder has built the image. If so, some files are left out.
    """
    with tarfile.open(packed) as image, tarfile.open(target, "w") as result:
        (manifest,) = json.load(_content(image, "manifest.json"))
        described = json.load(_content(image, manifest["Config"]))
        digests: list[str] = []
        for name in manifest["Layers"]:
            with TemporaryFile() as layer:
                _rewrite_layer(_content(image, name), layer, is_own)
                layer.seek(0)
                digests.append(f"sha256:{hashlib.file_digest(layer, 'sha256').hexdigest()}")
                _add(result, f"{len(digests)}.tar", layer)
        config = {key: described[key] for key in ("architecture", "os", "config")}
        config["config"] |= {"Hostname": "", "Image": ""}
        config |= {"rootfs": {"type": "layers", "diff_ids": digests}}
        manifest = {"Config": "config.json", "Layers": [f"{i + 1}.tar" for i in range(len(digests))]}
        _add(result, "config.json", _json(config))
        _add(result, "manifest.json", _json([manifest]))


def _rewrite_layer(layer: IO[bytes], target: IO[bytes], is_own: bool) -> None:
    with tarfile.open(fileobj=layer) as old, tarfile.open(fileobj=target, mode="w") as new:
        for entry in old:
            if is_own and LEFT_OUT.fullmatch(entry.name) and entry.isfile():
                continue
            entry.mtime = 0
            entry.pax_headers = {key: text for key, text in entry.pax_headers.items() if "xattr" in key}
            if not entry.isfile():
                new.addfile(entry)
                continue
            content = _without_dates(entry.name, _content(old, entry).read())
            entry.size = len(content)
            new.addfile(entry, io.BytesIO(content))


def _without_dates(path: str, content: bytes) -> bytes:
    if path.endswith(".pyc"):
        # The header contains the modification time of the source file. Replace it with flags that turn off this check.
        return content[:4] + b"\1" + bytes(11) + content[16:]
    if path == "etc/shadow":  # it has the date of each password
        return re.sub(rb"(?m)^([^:]*:[^:]*):\d+", rb"\1:1", content)
    return content


def _content(archive: tarfile.TarFile, member: str | tarfile.TarInfo) -> IO[bytes]:
    content = archive.extractfile(member)
    assert content is not None
    return content


def _json(value: Any) -> IO[bytes]:
    return io.BytesIO(json.dumps(value, sort_keys=True).encode())


def _add(archive: tarfile.TarFile, name: str, content: IO[bytes]) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = content.seek(0, io.SEEK_END)
    content.seek(0)
    archive.addfile(entry, content)
