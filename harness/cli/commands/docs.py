"""`sunder docs`: shows a page of the documentation."""

import re
import sys
from pathlib import Path

import click

from sunder.harness.common import exits, screen
from sunder.harness.common.errors import refuse_unknown
from sunder.harness.common.own_code import TOP


def shorten_name(path: str) -> str:
    """Returns the name of a page, from its path or from a link to it.

    >>> shorten_name("../guides/ssh.md"), shorten_name("../../examples/hot-key.yaml")
    ('ssh', 'examples/hot-key.yaml')
    """
    return re.sub(r"^(\.\./)*(docs/)?((start|guides|reference)/)?|\.md$", "", path)


def list_pages() -> dict[str, Path]:
    """Returns the pages and the examples by name."""
    patterns = ("docs/*.md", "docs/*/*.md", "docs/*/*.json", "examples/**/*")
    files = sorted(file for pattern in patterns for file in TOP.glob(pattern) if file.is_file())
    return {shorten_name(file.relative_to(TOP).as_posix()): file for file in files}


@click.command()
@click.argument("page", default="README", metavar="[PAGE]")
def docs(page: str) -> int:
    """Read the documentation.

    Without PAGE, shows the list of all pages. PAGE can also be a file that a page links to. If the output is not a
    terminal, prints the file as it is.

    \b
        sunder docs
        sunder docs your-database
        sunder docs examples/hot-key.yaml > hot-key.yaml
    """
    pages = list_pages()
    name = shorten_name(page.partition("#")[0])
    if name not in pages:
        raise refuse_unknown("page", page, (each for each in pages if not each.startswith("decisions/")))
    text = pages[name].read_text("utf-8")
    if not sys.stdout.isatty() or pages[name].suffix != ".md":
        screen.lines(text.rstrip("\n"))
        return exits.VALID
    from rich.console import Console
    from rich.markdown import Markdown

    console = Console()
    with console.capture() as formatted:
        console.print(Markdown(text, hyperlinks=False))
    click.echo_via_pager(formatted.get())
    return exits.VALID
