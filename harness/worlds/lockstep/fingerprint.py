"""Sums up the files and variables that a run has read. Its seed gives the same run only while they stay the same."""

import os
import re
from collections.abc import Mapping
from functools import cache
from hashlib import sha256
from pathlib import Path

from msgspec import to_builtins
from msgspec.json import encode
from msgspec.structs import replace
from xxhash import xxh3_64_hexdigest

from sunder.harness.common import masking, own_code, secret_hashes
from sunder.harness.planted_bugs.apply import FROZEN
from sunder.harness.worlds.lockstep.blueprint import Blueprint
from sunder.lockstep import BYTECODE, End

PACKAGE = re.compile(r".*/(?:site-packages|dist-packages|sunder/site)/([^/.-]+)|.*/lib/(python[\d.]+)/")
JAVA = re.compile(r"(/usr/lib/jvm/[^/]+)/|.*\.jar$")
IRRELEVANT = re.compile(
    r"\.(dist|egg)-info/|/ld\.so\.cache$|\.pth$|/pyvenv\.cfg$|/__editable__|/\.git/|^/run/lockstep/"
)

OF_SESSION = re.compile(
    r"(_|(OLD)?PWD|SHLVL|(COLOR)?TERM|TERM_(PROGRAM|SESSION)\w*|COLUMNS|LINES|LS_COLORS|PS\d|TMUX(_PANE)?|STY)$"
    r"|(WINDOW(ID)?|(WAYLAND_)?DISPLAY|MAKE(FLAGS|LEVEL|_TERM\w+)|MFLAGS)$"
    r"|(COV|DASK|DBUS|DOCKER|GNOME|KITTY|KONSOLE|MALLOC|PYTEST|SSH|VSCODE|XDG)_|PYTHON(?!PATH)|SUNDER_(PARENT|FROZEN)"
)
"""Matches the variables that only describe a terminal, or how sunder was started."""

OF_START = re.compile(
    r"(GLIBC|LC|LD|OPENSSL|SSL)_|LANG|PYTHON|(HOME|SUNDER_VARIANT|TMPDIR|TZ|\w+_NUM_THREADS)$"
)
"""Matches the variables that Python, its libraries and sunder read when they start."""


def list_variables() -> dict[str, str]:
    """Returns the environment of hooks and clients. Even its size affects a run, because it moves objects in memory."""
    kept = {name: value for name, value in os.environ.items() if not OF_SESSION.match(name)}
    # A campaign puts its copy of sunder on this path. The replay of a job has none.
    paths = [
        each
        for each in kept.pop("PYTHONPATH", "").split(os.pathsep)
        if each not in ("", os.path.dirname(os.environ.get(FROZEN, "")))
    ]
    kept |= {"PYTHONPATH": os.pathsep.join(paths)} if paths else {}
    kept |= {"TMPDIR": "/run/tmp", "PYTHONHASHSEED": "0", "PYTHONPYCACHEPREFIX": BYTECODE}
    kept |= {f"{library}_NUM_THREADS": "1" for library in ("MKL", "OMP", "OPENBLAS")}
    return dict(sorted(kept.items()))


def summarize(end: End) -> dict[str, str]:
    """Returns a hash for each input by its name. A Python package is one input, and so are sunder and a folder of jars."""
    found = {group: _hash_set({digest for _, digest in files}) for group, files in _group_files(end).items()}
    found |= {name: digest for name in found if (digest := _hash_without_secrets(Path(name)))}
    variables = masking.mask_data(given := list_variables())
    digest = sha256(repr(variables).encode()).hexdigest()[:16]
    found["the environment variables"] = secret_hashes.mark(digest, is_blanked=variables != given)
    found["the kernel"] = os.uname().release
    return found if end.hides_processor else found | {"the processor": _read_processor()}


def _hash_without_secrets(file: Path) -> str:
    """Returns "" unless this is a file with a secret."""
    if not secret_hashes.may_have_secrets(file):
        return ""
    content = masking.read_settings(file).encode()
    blanked = secret_hashes.blank(file, content)
    return "" if blanked == content else secret_hashes.mark(xxh3_64_hexdigest(blanked), is_blanked=True)


def summarize_names(end: End) -> dict[str, str]:
    """Returns a hash of the names of the files that were read, for each input of several files.

    Two runs may import different modules of one package. Its hash then differs, although no file has changed.
    """
    return {
        group: _hash_set({os.path.basename(path) for path, _ in files})
        for group, files in _group_files(end).items()
        if not any(os.path.basename(path) == os.path.basename(group) for path, _ in files)
    }


def _group_files(end: End) -> dict[str, set[tuple[str, str]]]:
    """Returns the path and the hash of each file of an input, by the name of the input."""
    groups: dict[str, set[tuple[str, str]]] = {}
    for _, path, digest in end.inputs:
        if not IRRELEVANT.search(path):
            groups.setdefault(_name_group(path := os.path.normpath(path)), set()).add((path, digest))
    return dict(sorted(groups.items()))


def _hash_set(texts: set[str]) -> str:
    return xxh3_64_hexdigest("".join(sorted(texts)).encode(errors="replace"))


def hash_services(blueprints: Mapping[str, Blueprint | None]) -> dict[str, str]:
    """Returns a hash of how each image starts. It leaves out paths of this machine, and the ID that each build changes."""
    return {
        f"the service {name}": _hash_service(replace(each, mounts=(), software={}))
        for name, each in blueprints.items()
        if each is not None and each.entrypoint is not None
    }


def _hash_service(blueprint: Blueprint) -> str:
    masked = encode(masking.mask_data(to_builtins(blueprint, builtin_types=[bytes])))
    return secret_hashes.mark(sha256(masked).hexdigest()[:16], is_blanked=masked != encode(blueprint))


@cache
def _list_own_folders() -> tuple[str, ...]:
    folders = (own_code.PACKAGE.resolve(), *(own_code.TOP / part for part in own_code.list_parts()))
    return tuple(f"{each}/" for each in folders)


@cache
def _is_own(path: str) -> bool:
    return os.path.realpath(path).startswith(_list_own_folders())


def _name_group(path: str) -> str:
    if package := PACKAGE.match(path):
        return f"the Python package {package[1]}" if package[1] else package[2]
    if java := JAVA.match(path):
        return java[1] or f"the jars in {os.path.dirname(path)}"
    if _is_own(path):
        return "sunder"
    return str(Path(path).relative_to(Path.cwd())) if Path(path).is_relative_to(Path.cwd()) else path


def _read_processor() -> str:
    return xxh3_64_hexdigest(
        str(re.findall(r"(?m)^(?:model name|flags).*", Path("/proc/cpuinfo").read_text())[:2]).encode()
    )
