"""`sunder diff`: says how the answers of a database differ from those of a reference."""

import os
import secrets
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.cli.commands import run as running
from sunder.harness.cli.options import option, with_plugins
from sunder.harness.cli.settings_options import WithSettings
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Option
from sunder.harness.config import configuration, plugins
from sunder.harness.config.build import build_test
from sunder.harness.config.loading import choose_system
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result
from sunder.harness.plugins.api import reference as differences
from sunder.harness.results import run_folder
from sunder.harness.results.recording import Recording
from sunder.harness.results.run_in_folder import Interrupted, run_in_folder
from sunder.history import plural
from sunder.nemeses.schedule import Schedule

SETTINGS = ("system", "options", "world", "nodes", "hosts", "seed", "runs")
FIXED = {"workload": "api", "nemesis": "none", "concurrency": "1"}
OF_COMPARISON = ("rules", "writes", "conditions")
"""The obligations that only the second run must meet. The reference can answer without them."""


def _takes(each: Option) -> bool:
    return each.field in SETTINGS


@click.command(cls=WithSettings, takes=_takes)
@option("--client", "client of your database: a Python file, or a program", "FILE")
@with_plugins
@option(
    "--reference", "the database to compare with: its name, or its Python file  [default: the same]", "NAME"
)
@option("--reference-option", "options in which the reference differs, such as release=FOLDER", "NAME=VALUE")
@option("--accept", "YAML file with the kinds of differences that do no harm, each with the reason", "FILE")
@click.option("--cases", type=click.IntRange(1, 100_000), default=400, help="number of cases  [default: 400]")
def diff(
    client: Path | None,
    reference: str | None,
    reference_option: str | None,
    accept: Path | None,
    cases: int,
    **flags: Any,
) -> int:
    """Compare the answers of a database with those of a reference.

    Makes the same calls on both, one after another, and groups the differences into kinds. The reference is another
    release, or another implementation of the same API. The exit code is 1 if there is a kind that you have not accepted.

    \b
        sunder diff --system etcd --option release=etcd-new --reference-option release=etcd-old
        sunder diff --client mydb.py --reference etcd --accept accepted.yaml
    """
    if reference is None and reference_option is None:
        raise UsageError(
            "there is nothing to compare with: add --reference NAME, or --reference-option release=FOLDER"
        )
    flags |= FIXED | (
        {"system": plugins.system_in(str(client))} if client else choose_system(flags, has_input=True)
    )
    tested = configuration.resolve(flags, os.environ)
    tested = replace(tested, seed=secrets.randbits(31) if tested.seed is None else tested.seed)
    system = (
        plugins.system_in(reference)
        if reference and reference.endswith(".py")
        else reference or tested.system
    )
    options = dict(tested.options if system == tested.system else ())
    options |= configuration.read({"options": reference_option}).get("options", ())
    other = configuration.resolve(
        flags | {"system": system, "options": options, "seed": tested.seed}, os.environ
    )
    tested = replace(tested, waive=differences.read_accepted(accept) if accept else ())
    other = replace(other, waive=OF_COMPARISON)
    try:
        screen.note(f"the reference, {system}, answers {plural.count(cases, 'case')}")
        recording, result = _execute(other, differences.plan_reference(other, tested, cases))
        if result.verdict is not Valid.VALID:
            running.print_result(recording, result)
            screen.note("the reference cannot be used, so nothing was compared")
            return exits.OF[Valid.UNKNOWN if result.verdict is Valid.INVALID else result.verdict]
        screen.note(f"{tested.system} answers the same cases")
        recording, result = _execute(tested, differences.plan_comparison(tested, result))
    except Interrupted:
        return exits.INTERRUPTED
    running.print_result(recording, result, verbose=True)  # it lists each kind of difference
    if kinds := differences.format_kinds(result):
        run_folder.write_file(recording.folder / differences.FILE, kinds)
        screen.out(
            f"accept   copy the harmless kinds from {recording.folder / differences.FILE} into a file for --accept"
        )
    return exits.OF[result.verdict]


def _execute(settings: Settings, schedule: Schedule) -> tuple[Recording, Result]:
    recording = Recording.begin(settings, repeats="diff")
    return recording, run_in_folder(build_test(settings, schedule), recording, watch=running.watch_run)
