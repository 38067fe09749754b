"""The package and docs/reference/api.md list the same public names, and examples use only those."""

import ast
import inspect
import re
from pathlib import Path
from pkgutil import resolve_name

import pytest
from commands import ROOT, python

import sunder
from sunder.registry import Registry

PAGE = (ROOT / "docs/reference/api.md").read_text("utf-8")
DOCUMENTED = set(re.findall(r"`(sunder\.[A-Za-z][\w.]*)`", PAGE))

CATALOGS = re.compile(r"sunder\.(databases(\.[A-Z]\w*)?|(nemeses|workloads)(\.[A-Z_]+)?)")
"""The shipped databases, faults and workloads. Other pages list them."""

EXCEPTIONS = {
    ("etcd_locks.py", "sunder.harness.databases.etcd"),  # encodes values and renews leases
    ("nats_damaged.py", "sunder.harness.databases.nats"),  # opens a second connection
    ("plant.py", "sunder.harness.planted_bugs.apply.apply"),  # plants a bug in sunder's own store
    ("plant.py", "sunder.harness.planted_bugs.catalog.PLANTED_BUGS"),
    ("properties.md", "sunder.harness.databases.etcd"),  # extends the shipped client
    ("rabbitmq.py", "sunder.harness.databases.rabbitmq"),  # likewise
}
"""The files that may import a private name."""

LAZY = {
    **{name: f"sunder.{module}" for module, names in sunder.PUBLIC.items() for name in names},
    **{name: place.partition(":")[0] for name, place in Registry("name").places.items()},
}
"""The module of each name that `sunder` imports on first use."""


def test_all_lists_the_functions_and_the_lazy_names() -> None:
    functions = [
        name
        for name, value in vars(sunder).items()
        if inspect.isfunction(value) and value.__module__ == "sunder" and not name.startswith("_")
    ]
    assert sorted(sunder.__all__) == sorted([*functions, *LAZY])


def test_type_checkers_find_each_lazy_name_in_the_same_module() -> None:
    imported = {
        alias.name: node.module
        for node in ast.walk(ast.parse(inspect.getsource(sunder)))
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
        if alias.name in sunder.__all__
    }
    assert imported == LAZY


def test_the_page_lists_the_same_names() -> None:
    at_top = {name for name in DOCUMENTED if name.count(".") == 1 and not CATALOGS.fullmatch(name)}
    assert at_top == {f"sunder.{name}" for name in sunder.__all__}


def test_every_name_on_the_page_exists() -> None:
    for name in sorted(DOCUMENTED):
        resolve_name(name)


@pytest.mark.slow
def test_all_names_can_be_imported_without_optional_packages(tmp_path: Path) -> None:
    missing = dict.fromkeys(("botocore", "capstone", "distributed", "grpc", "kubernetes"))
    done = python("-c", f"import sys; sys.modules.update({missing}); from sunder import *", at=tmp_path)
    assert done.returncode == 0, done.stderr


def find_private_imports(text: str) -> set[str]:
    """Returns the private names of sunder that a program or a page imports."""
    names = set(re.findall(r"\bimport (sunder(?:\.\w+)+)", text))
    for module, listed in re.findall(r"\bfrom (sunder(?:\.\w+)*) import (\([^)]*\)|[\w, ]+)", text):
        names |= {f"{module}.{name}" for name in re.findall(r"\w+", re.sub(r"#.*| as \w+", "", listed))}
    return {name for name in names - DOCUMENTED if not CATALOGS.fullmatch(name)}


def test_examples_and_pages_import_only_public_names() -> None:
    found = {
        (file.name, name)
        for pattern in ("*.md", "docs/**/*.md", "examples/**/*.md", "examples/**/*.py")
        for file in ROOT.glob(pattern)
        for name in find_private_imports(file.read_text("utf-8"))
    }
    assert found - EXCEPTIONS == set(), "import a name from docs/reference/api.md, or add this one there"


def test_each_public_function_shows_its_signature():
    functions = filter(inspect.isfunction, (getattr(sunder, name) for name in sunder.__all__))
    parameters = {each.__name__: inspect.signature(each).parameters for each in functions}
    assert "test" in parameters["run"] and "history" in parameters["version_graph"]
