"""Rules for this repository that linters do not know: everything is documented, and every file is used."""

import ast
import re
import tomllib
from importlib.util import resolve_name
from pathlib import Path

import click
import pytest

import sunder
from sunder.checkers.registry import CHECKERS
from sunder.harness.cli.commands.docs import list_pages
from sunder.harness.common.own_code import list_parts
from sunder.harness.config.commands import COMMANDS
from sunder.harness.config.presets import PRESETS
from sunder.harness.config.registry import DATABASES
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.nemeses.fault import FAMILIES
from sunder.registry import Registry
from sunder.workloads import WORKLOADS

ROOT = Path(__file__).parents[2]
ROOMS = list_parts()

SHOWN = (".py", ".js", ".sh", ".txt", ".yaml")
"""The types of files with texts that users see."""


def in_docs(page: str, names: list[str]) -> list[str]:
    """Returns the names that the page does not mention in code quotes."""
    text = (ROOT / "docs" / "reference" / page).read_text()
    return [n for n in names if f"`{n}`" not in text]


@pytest.mark.parametrize(
    ("page", "names"),
    [
        ("checkers.md", list(CHECKERS)),
        ("workloads.md", list(WORKLOADS)),
        ("faults.md", list(FAMILIES)),
        ("planted-bugs.md", list(PLANTED_BUGS)),
        ("presets.md", list(PRESETS)),
        ("systems.md", list(DATABASES)),
        ("commands.md", [f"sunder {name}" for name in COMMANDS]),
    ],
)
def test_every_name_is_documented(page: str, names: list[str]) -> None:
    assert in_docs(page, names) == []


def test_every_documented_option_exists() -> None:
    known = {
        "--help",
        "--help-all",
        "--version",
        "--print-example",
        "--config",
        "--consistency",
        "--data",
        "--retry",
        "--retry-connrefused",
        "--replicaof",
        "--seconds",
        "--base",
        "--arm",
        "--body",
        "--label",
        "--force",
        "--title",
        "--sunder-seeds",
        "--sunder-runs",
        "--part",
        "--zones",
        "--key-file",
        "--security-opt",
    }  # options of other programs: `python -m sunder.store`, pytest, curl, Redis, gh, CI, the benchmarks, and a plugin
    known |= {
        name
        for command in map(COMMANDS.get, COMMANDS.places)
        for parameter in command.get_params(click.Context(command))
        for name in (*parameter.opts, *parameter.secondary_opts)
    }
    pages = [
        ROOT / "README.md",
        ROOT / "CHANGELOG.md",
        *ROOT.glob("docs/**/*.md"),
        *ROOT.glob("examples/**/*.md"),
    ]
    named = {
        (page.name, option)
        for page in pages
        for line in page.read_text().splitlines()
        if not line.lstrip().startswith(
            ("sudo ", "pip ", "docker ", "apt-get ", "kubectl ", "git ", "cargo ")
        )
        and not re.search(r"\$(ADDRESS|NUMBER|FIRST)", line)  # a command of the user's database
        for option in re.findall(r"(?<![\w-])--[a-z][a-z-]*[a-z]", line)
    }
    assert {(page, option) for page, option in named if option not in known} == set()


def test_every_top_level_package_is_in_the_import_contracts() -> None:
    contracts = tomllib.loads((ROOT / ".ci/imports.toml").read_text())["tool"]["importlinter"]["contracts"]
    layers = {word.strip() for layer in contracts[0]["layers"] for word in layer.split("|")}
    assert set(ROOMS) == layers


def test_every_file_is_imported() -> None:
    files = [path for room in (*ROOMS, "tests") for path in (ROOT / room).rglob("*.py")]
    text = "\n".join(path.read_text() for path in [*files, ROOT / "pyproject.toml"])
    used = set(re.findall(r"sunder(?:\.\w+)+", text))
    registries = (
        COMMANDS,
        DATABASES,
        CHECKERS,
        *map(Registry, ("workload", "world", "faults", "formats", "name")),
    )
    used |= {
        place.partition(":")[0] for each in registries for place in each.places.values()
    }  # loaded by name
    used |= {f"sunder.{module}" for module in sunder.PUBLIC}  # loaded when a user first names them
    for package, names in re.findall(r"from (sunder[\w.]*) import (\([^)]*\)|.*)", text):
        used |= {f"{package}.{name}" for name in re.findall(r"\w+", names)}
    for path in (ROOT / "store").rglob("*.py"):
        here = ".".join(("sunder", *path.parent.relative_to(ROOT).parts))
        for relative, names in re.findall(r"from (\.[\w.]*) import (\([^)]*\)|.*)", path.read_text()):
            package = resolve_name(relative, here)
            used |= {package, *(f"{package}.{name}" for name in re.findall(r"\w+", names))}
    orphans = [
        module
        for path in files
        if path.relative_to(ROOT).parts[0] != "tests" and path.name not in ("__init__.py", "__main__.py")
        if (module := ".".join(("sunder", *path.relative_to(ROOT).with_suffix("").parts))) not in used
        and f"{path.parent.name}/{path.name}" not in text
        and f"from .{path.stem} import" not in "".join(each.read_text() for each in path.parent.glob("*.py"))
    ]
    assert orphans == []


def strings(path: Path) -> list[str]:
    """Returns the strings in a Python file. Leaves out docstrings, except those that `--help` prints."""
    nodes = list(ast.walk(ast.parse(path.read_text("utf-8"))))
    unseen = {node.value for node in nodes if isinstance(node, ast.Expr) and path.parent.name != "commands"}
    return [
        n.value for n in nodes if isinstance(n, ast.Constant) and isinstance(n.value, str) and n not in unseen
    ]


@pytest.mark.slow
def test_messages_name_pages_that_every_installation_has() -> None:
    files = [path for room in ROOMS for path in (ROOT / room).rglob("*.*") if path.suffix in SHOWN]
    texts = [
        text for path in files for text in (strings(path) if path.suffix == ".py" else [path.read_text()])
    ]
    assert [text for text in texts if re.search(r"\bdocs/[\w/-]+\.md", text)] == [], (
        "name `sunder docs PAGE` instead"
    )
    pages = {page for text in texts for page in re.findall(r"`sunder docs ([^`]+)`", text)}
    assert pages
    assert [page for page in pages if page not in list_pages()] == []


def test_changelog_and_package_have_the_same_version() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert f"## {version}" in (ROOT / "CHANGELOG.md").read_text()
