"""The settings of Sphinx, which makes a site from README.md and docs/ (`docs/site/build`).

GitHub and GitLab show the same pages without Sphinx.
"""

import gc
import os
import re
import shutil
from pathlib import Path

from sphinx.application import Sphinx

from sunder.harness.cli.commands.docs import list_pages
from sunder.history import history, op
from sunder.nemeses import schedule
from sunder.workloads import workload

TOP = Path(__file__).parents[2]

# Sphinx keeps nearly all that it allocates. With Python's default, collections take almost half of its time.
gc.set_threshold(2_000_000)

project = html_title = "sunder"
root_doc = "README"
include_patterns = ["*.md", "docs/**", "examples/**"]
extensions = ["myst_parser", "sphinx.ext.autodoc"]
myst_heading_anchors = 6
html_theme = "furo"
html_copy_source = False

default_role = "code"  # docstrings quote code as Markdown does
autodoc_class_signature = "separated"
autodoc_typehints_format = "short"
autodoc_default_options = {
    "members": True,
    "undoc-members": True,
    "member-order": "bysource",
    # Constructors only repeat the fields, which the page lists anyway. The other members in this list are left out
    # because only the harness uses them.
    "exclude-members": "__init__, __new__, begin, call, change, choose_leader_node, columns, connection_to, "
    "explain_obstacle, is_standby, large, make_launcher, missing_leader, open_connection, operation, part, suits_kernels",
}
# Several classes have a field `type`, and Sphinx confuses it with the built-in class.
suppress_warnings = ["ref.python"]

for module in (history, op, schedule, workload):
    vars(module).update(Int64=int, Moment=int, Process=int | str)  # without their limits, which are long


def navigation() -> str:
    """Returns the sections and links of docs/README.md."""
    lines = ["", "```{toctree}", ":hidden:", "docs/README"]
    for line in (TOP / "docs" / "README.md").read_text("utf-8").splitlines():
        if section := re.fullmatch(r"\*\*(.+)\*\*", line):
            lines += ["```", "```{toctree}", ":hidden:", f":caption: {section[1]}"]
        pages = (os.path.normpath(f"docs/{link}") for link in re.findall(r"\]\(([\w./-]+\.md)\)", line))
        lines += [page for page in pages if page not in lines]
    return "\n".join([*lines, "```", ""])


def docstrings(line: re.Match[str]) -> str:
    """Returns the Sphinx directives that insert the docstrings of all names in one line of docs/reference/api.md."""
    names = re.findall(r"`(sunder\.[\w.]+)`", line[0])
    kinds = ("class" if name.rpartition(".")[2][0].isupper() else "function" for name in names)
    directives = (f".. auto{kind}:: {name}" for kind, name in zip(kinds, names, strict=True))
    return "\n".join(["```{eval-rst}", *directives, "```", ""])


def adapt(_: Sphinx, page: str, source: list[str]) -> None:
    """Adds the navigation to the first page, and the docstrings to the API reference."""
    if page == root_doc:
        source[0] += navigation()
    elif page == "docs/reference/api":
        source[0] = re.sub(r"^\* `sunder\..*", docstrings, source[0], flags=re.MULTILINE)
    elif page.startswith("docs/decisions/") or page == "CHANGELOG":
        # In the navigation and the search, these pages would hide the pages for users.
        source[0] = f"---\norphan: true\nno-search: true\n---\n{source[0]}"


def link_page(command: re.Match[str]) -> str:
    """Returns a reference to the page that `sunder docs PAGE` shows."""
    return f":doc:`/{list_pages()[command[1]].relative_to(TOP).with_suffix('')}`"


def translate(
    _app: Sphinx, _kind: str, _name: str, _object: object, _options: object, lines: list[str]
) -> None:
    """Writes code blocks and references to pages as reStructuredText does."""
    text = re.sub(r":\n\n(?= {4})", "::\n\n", "\n".join(lines))
    lines[:] = re.sub(r"`sunder docs ([\w-]+)`", link_page, text).split("\n")


def complete(app: Sphinx, problem: Exception | None) -> None:
    """Adds the images that pages name in HTML, and the page that a web server sends first."""
    if problem is None:
        shutil.copytree(TOP / "docs" / "images", app.outdir / "docs" / "images", dirs_exist_ok=True)
        shutil.copy(app.outdir / "README.html", app.outdir / "index.html")


def setup(app: Sphinx) -> None:
    """Connects the functions above. Sphinx calls it."""
    app.connect("source-read", adapt)
    app.connect("autodoc-process-docstring", translate)
    app.connect("build-finished", complete)
