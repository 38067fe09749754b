"""`sunder export`: writes a history for other tools."""

import sys
from pathlib import Path

import click

from sunder.harness.cli.options import FILE, option, with_memory_limit, writing
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging.histories import read_history
from sunder.harness.judging.resource_limits import ResourceLimits
from sunder.harness.judging.sources import history_file
from sunder.harness.plugins.formats import export as formats
from sunder.history.history import Malformed


@click.command()
@click.argument("path", type=FILE, metavar="RUN")
@option("--edn", "Jepsen's history.edn, the only format so far")
@option("--key", "export only this key, as the history of a single object", "NAME")
@option("-o --output", "write to this file  [default: standard output]", "FILE")
@with_memory_limit
def export(path: Path, edn: bool, key: str | None, output: Path | None, allowed: ResourceLimits) -> int:
    """Write a history in the format of another tool.

    Operations on registers become read, write and cas; those on sets and counters become add and read. Histories with
    siblings, removed items or expiring values cannot be exported, because the format cannot express them.

    \b
        sunder export runs/latest --edn -o history.edn
        sunder export runs/latest --edn --key k3
    """
    if not edn:
        raise UsageError("choose a format: add --edn")
    with allowed.memory():
        file = history_file(path)
        try:
            exported = formats.edn(read_history(file).history, key)
        except Malformed as problem:
            raise UsageError(f"{file} cannot be exported: {problem}") from None
        if output is None:
            for line in exported.lines:
                screen.out(line)
        else:
            with writing(output), output.open("x", encoding="utf-8") as target:
                target.writelines(f"{line}\n" for line in exported.lines)
    for remark in exported.remarks:
        screen.note(remark)
    screen.note(f"to check the exported history, use the model {exported.model}")
    sys.stdout.flush()
    return exits.VALID
