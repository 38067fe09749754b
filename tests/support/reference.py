"""Writes the tables and the JSON schema in docs/ from the code: `python tests/support/reference.py`."""

import ast
import inspect
import re
import sys
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import click
import fault_table
import msgspec
import results_schema as schema
from markdown_table import table

from sunder.checkers.health.excuses import TABLE
from sunder.harness.cli.settings_options import WithSettings
from sunder.harness.common.own_code import TOP
from sunder.harness.config.commands import COMMANDS
from sunder.harness.config.configuration import encode_settings, resolve
from sunder.harness.config.presets import PRESETS
from sunder.harness.config.registry import DATABASES
from sunder.harness.core.spec.database import list_options
from sunder.harness.databases.dynamo import rare_branches
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.results.report.glossary import TERMS
from sunder.nemeses.fault import BUILT_IN, FAMILIES, FAMILY, tag_of
from sunder.nemeses.harm import ANY_HARM, TO_NODES, Harm
from sunder.store.config import Config

PAGES = (
    "reference/commands.md",
    "reference/faults.md",
    "reference/excuses.md",
    "reference/planted-bugs.md",
    "reference/rare-branches.md",
    "reference/presets.md",
    "reference/glossary.md",
    "reference/store.md",
    "decisions/README.md",
)
_MARKED = re.compile(r"(<!-- (?P<what>[a-z_]+)(?: of (?P<name>[a-z-]+))? -->\n).*?(<!-- end -->)", re.DOTALL)


def options(command: click.Command) -> str:
    """Returns a Markdown table of a command's options, without --help."""
    context = click.Context(command)
    rows: list[tuple[str, str]] = []
    for parameter in command.get_params(click.Context(command)):
        if isinstance(parameter, click.Option) and "--help" not in parameter.opts:
            names = ", ".join(f"`{name}`" for name in (*parameter.opts, *parameter.secondary_opts))
            metavar = "" if parameter.is_flag else f" {parameter.make_metavar(context)}"
            rows.append((f"{names}{metavar}", parameter.help or ""))
    if isinstance(command, WithSettings):
        rows += [
            (f"`--set {assignment}`", meaning) for assignment, meaning in command.describe_rare_settings()
        ]
    return table(("option", "meaning"), rows) if rows else "It has no options."


def settings(system: str) -> str:
    """Returns a Markdown table of a system's own options. Leaves out the internal constants of the built-in store."""
    rows = [
        (f"`{o.key}`", o.metavar or "true|false", o.help) for o in list_options(DATABASES[system]).values()
    ]
    return table(("option", "value", "meaning"), [row for row in rows if row[2]])


def store_settings() -> str:
    """Returns a Markdown table of all settings of a node of the built-in store. Each field needs a docstring."""
    meanings = _read_field_docstrings(Config)
    rows = (
        (f"`{field.name}`", _describe_default(field), meanings[field.name])
        for field in msgspec.structs.fields(Config)
    )
    return table(("setting", "default", "meaning"), rows)


def _read_field_docstrings(struct: type) -> dict[str, str]:
    """Returns the docstring below each field. Python keeps them only in the source."""
    (definition,) = ast.parse(inspect.getsource(struct)).body
    docstrings: dict[str, str] = {}
    for statements in pairwise(definition.body):
        match statements:
            case ast.AnnAssign(target=ast.Name(name)), ast.Expr(ast.Constant(str(text))):
                docstrings[name] = text
    return docstrings


def _describe_default(field: msgspec.structs.FieldInfo) -> str:
    if field.required:
        return "required"
    default = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    return f"`{msgspec.json.encode(default).decode()}`"


def planted_bugs() -> str:
    """Returns a Markdown table of the planted bugs."""
    return table(
        ("name", "bug", "preset", "checkers", "similar real bug"),
        (
            (f"`{m.name}`", m.description, f"`{m.preset}`", ", ".join(m.seen_by), m.mirrors)
            for m in PLANTED_BUGS.values()
        ),
    )


def excuses() -> str:
    """Returns the table of excuses in Markdown."""
    general = {ANY_HARM: "any", TO_NODES: "any to a node", ~(Harm.EXITED | Harm.BUSY): "that of any fault"}
    rows = (
        (
            f"`{row.name}`",
            "; ".join(row.incidents),
            general.get(row.needs) or ", ".join(row.needs.words),
            row.reach,
            row.lasts.text,
            row.reason,
        )
        for row in TABLE
    )
    return table(("excuse", "incident", "harm", "reach", "ends", "why"), rows)


def families() -> str:
    """Returns a Markdown table of the built-in families of faults."""
    rows = (
        (f"`{name}`", FAMILY[name].description, "yes" if FAMILY[name].keeps_away else "") for name in FAMILIES
    )
    return table(("family", "what happens", "absence"), rows)


def harms() -> str:
    """Returns a Markdown table of the harms that the built-in faults have."""
    rows = (
        (f"`{harm.words[0]}`", ", ".join(tag_of(each) for each in BUILT_IN if harm in each.harm))
        for harm in Harm
    )
    return table(("harm", "faults"), [row for row in rows if row[1]])


def presets() -> str:
    """Returns a Markdown table of the standard presets, each with the settings that it changes."""
    rows: list[tuple[str, ...]] = []
    for name, preset in PRESETS.items():
        resolved = resolve({"preset": name})
        said = encode_settings(resolved)
        general = {key: said[key] for key in preset.settings if key not in ("workload", "nemesis", "options")}
        more = ", ".join(f"{key}: {_yaml(value)}" for key, value in (general | said["options"]).items())
        faults = ", ".join(resolved.nemesis) or "none"
        rows.append((f"`{name}`", preset.description, resolved.workload, faults, more))
    return table(("name", "what for", "workload", "faults", "settings"), rows)


def _yaml(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def constants() -> str:
    """Returns a Markdown table of the store's constants that vary from run to run (docs/reference/rare-branches.md)."""
    return table(
        ("constant", "default", "range"),
        ((f"`{c.name}`", c.default, f"{c.low:,} to {c.high:,}") for c in rare_branches.constants().values()),
    )


def decisions() -> str:
    """Returns a Markdown list of the design decisions."""
    pages = sorted(page for page in (TOP / "docs" / "decisions").glob("*.md") if page.stem != "README")
    titles = (page.read_text("utf-8").splitlines()[0].removeprefix("# ") for page in pages)
    return "\n".join(f"* [{title}]({page.name})" for title, page in zip(titles, pages, strict=True))


TABLES: dict[str, Callable[[], str]] = {
    "planted_bugs": planted_bugs,
    "families": families,
    "faults": fault_table.table,
    "presets": presets,
    "excuses": excuses,
    "harms": harms,
    "constants": constants,
    "store_settings": store_settings,
    "decisions": decisions,
    "glossary": lambda: table(("term", "meaning"), list(TERMS.items())),
}


def _is_generated(found: re.Match[str]) -> bool:
    """Returns whether this script writes the marked part. Benchmarks write others."""
    return found["what"] in ("options", "settings", *TABLES)


def rewritten(text: str) -> str:
    """Returns the page with up-to-date tables."""

    def update(found: re.Match[str]) -> str:
        if not _is_generated(found):
            return found[0]
        if found["what"] == "options":
            content = options(COMMANDS[found["name"]])
        elif found["what"] == "settings":
            content = settings(found["name"])
        else:
            content = TABLES[found["what"]]()
        return f"{found[1]}{content}\n{found[4]}"

    return _MARKED.sub(update, text)


def pages() -> list[Path]:
    """Returns the pages with generated tables."""
    return [TOP / "docs" / name for name in PAGES]


if __name__ == "__main__":
    for page in pages():
        page.write_text(rewritten(page.read_text("utf-8")), "utf-8")
        sys.stderr.write(f"wrote {page.relative_to(TOP)}\n")
    (TOP / "docs" / "reference" / schema.FILE).write_bytes(schema.written())
    sys.stderr.write(f"wrote docs/reference/{schema.FILE}\n")
