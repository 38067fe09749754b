"""Code for nodes is held to their Python. sunder works with that of conda-forge, which lacks some functions of `os`."""

import ast
import os
import re
import subprocess
import tomllib
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path

import pytest
from commands import ROOT, TESTS, environment

from sunder.harness.common import exits, own_code

RUN = "run --client tiny_store.py --world lockstep --nodes 2 --rate 20 --keys 4 --time 3s --seed 1"


def expand(pattern: str) -> list[str]:
    """Expands the braces in a pattern of ruff."""
    if not (found := re.fullmatch(r"(.*?)\{(.*?)\}(.*)", pattern)):
        return [pattern]
    return [each for word in found[2].split(",") for each in expand(found[1] + word + found[3])]


def list_imported(name: str, file: Path) -> Iterator[str]:
    """Yields the paths in the package `sunder` that the file may load, with all packages above them."""
    package = ".".join(("sunder", *Path(name).parent.parts))
    modules = [package]
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            modules += [each.name for each in node.names]
        elif isinstance(node, ast.ImportFrom):
            source = resolve_name("." * node.level + (node.module or ""), package)
            modules += [f"{source}.{each.name}" for each in node.names]
    for top, *parts in (module.split(".") for module in modules):
        for end in range(1, len(parts) + 1) if top == "sunder" else ():
            yield from (f"{'/'.join(parts[:end])}{suffix}" for suffix in (".py", "/__init__.py"))


def test_ruff_holds_exactly_the_code_that_nodes_import_to_their_python() -> None:
    modules = own_code.list_modules()
    agents = "harness/worlds/nodes/agents/"
    # On a node, `agents` is a package at the top. The whole folder `machine/disk` is one model, and stays in one dialect.
    absent = {f"{each}/__init__.py" for each in Path(agents).parents}
    waiting, imported = (
        {name for name in modules if name.startswith(("store/", "machine/disk/", agents))},
        set(),
    )
    while waiting:
        imported.add(name := waiting.pop())
        waiting |= modules.keys() & set(list_imported(name, modules[name])) - imported - absent

    targets = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["per-file-target-version"]
    patterns = [each for pattern in targets for each in expand(pattern)]
    assert imported == {name for name in modules if any(map(Path(name).full_match, patterns))}


@pytest.mark.nightly
def test_the_first_commands_work(tmp_path: Path) -> None:
    prefix = tmp_path / "conda"
    variables = environment(PATH=f"{prefix}/bin:{os.environ['PATH']}", COLUMNS="500")

    def call(*words: str | Path, code: int = exits.VALID) -> str:
        done = subprocess.run(words, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == code and "Warning" not in done.stderr, done.stdout + done.stderr
        return done.stdout

    def sunder(words: str, code: int = exits.VALID) -> str:
        return call("python", "-m", "sunder", *words.split(), code=code)

    call("micromamba", "create", "-y", "-q", "-p", prefix, "-c", "conda-forge", "python>=3.14", "pip")
    call("python", "-m", "pip", "install", "--no-compile", "-e", ROOT)
    sunder("run --seed 1 --time 8s")
    assert "Too few copies" in sunder("run --plant hint-pop-first --seed 1", exits.INVALID)
    assert "ptrace work" in sunder("doctor --world lockstep")
    (tmp_path / "tiny_store.py").write_bytes((TESTS / "harness/worlds/lockstep/tiny_store.py").read_bytes())
    sunder(f"{RUN} --nemesis kill,power,client")
    assert "byte for byte" in sunder("replay runs/latest --plugin tiny_store.py")
