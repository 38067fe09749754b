"""`sunder new`: creates a workload or a checker from a template, with a test that passes."""

import keyword
import re
import sys
from importlib.resources import files
from pathlib import Path
from string import Template

import click

from sunder.harness.cli.options import option
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import PLUGGABLE, UsageError, refuse_unknown
from sunder.harness.common.shell_commands import sh
from sunder.harness.config import plugins
from sunder.harness.config.configuration import REGISTRIES
from sunder.harness.results import next_steps

KINDS = ("workload", "checker")


@click.command()
@click.argument("kind", metavar="workload|checker")
@click.argument("name", metavar="NAME")
@option("--output into", "directory for the files", "DIRECTORY", default=".")
def new(kind: str, name: str, into: Path) -> int:
    """Create a workload or a checker of your own.

    Writes NAME.py, a small working example to change, and test_NAME.py, a test that passes. Other commands load the
    example with `--plugin NAME.py`. Existing files are never overwritten.

    \b
        sunder new workload votes
        sunder run --plugin votes.py --workload votes
        pytest test_votes.py
    """
    if kind not in KINDS:
        raise refuse_unknown("kind", kind, KINDS)
    module = _module(kind, name)
    words = {
        "module": module,
        "name": name,
        "Name": "".join(part.capitalize() for part in re.split("[-_]", name)),
    }
    paths = {into / f"{module}.py": f"{kind}.py.txt", into / f"test_{module}.py": f"test_{kind}.py.txt"}
    for path in paths:
        if path.exists():
            raise UsageError(f"{path} exists: choose another name, or another directory with --output")
    templates = files("sunder.harness.cli") / "templates"
    try:
        into.mkdir(parents=True, exist_ok=True)
        for path, template in paths.items():
            with path.open("x", encoding="utf-8") as file:
                file.write(Template((templates / template).read_text("utf-8")).substitute(words))
    except OSError as problem:
        raise UsageError(
            f"cannot write to {into}: {problem.strerror or problem}: choose another directory with --output"
        ) from None
    source, test = paths
    for path in paths:
        screen.out(f"wrote    {path}")
    for word, command in next_steps.test_commands(test):
        screen.out(f"{word:<8} {command}")
    screen.out("run      " + sh(t"sunder run --plugin {source} --{PLUGGABLE[kind]} {name}"))
    if kind == "checker":
        screen.out("judge    " + sh(t"sunder check --plugin {source} --checkers {name} runs/latest"))
    return exits.VALID


def _module(kind: str, name: str) -> str:
    """Returns the module name for a plugin. Raises UsageError if the name is invalid or already taken."""
    if not plugins.NAME.fullmatch(name):
        raise UsageError(
            f"{name!r} cannot be the name of a {kind}: use lower-case letters, digits, - and _, beginning with a letter, such "
            f"as my-{kind}"
        )
    module = name.replace("-", "_")
    if keyword.iskeyword(module) or keyword.issoftkeyword(module):
        raise UsageError(f"{name!r} is a keyword of Python: choose another name, such as my-{name}")
    if name in REGISTRIES[kind]:
        raise UsageError(f"the {kind} {name!r} already exists: choose another name, such as my-{name}")
    if module in sys.stdlib_module_names or module in sys.modules:
        raise UsageError(
            f"{name!r} is the name of an existing Python module: choose another name, such as my-{name}"
        )
    return module
