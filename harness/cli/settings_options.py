"""Makes command-line options from the declared settings of a run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import click

from sunder.harness.cli.options import option
from sunder.harness.common.options import Option, options_of
from sunder.harness.config.settings import Settings


def with_settings(options: Sequence[Option]) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Adds a command-line option for each of these settings.

    These options have no defaults, because the settings can also come from the environment or a file.
    """

    def add(function: Callable[..., Any]) -> Callable[..., Any]:
        for each in reversed(options):
            if isinstance(each.default, bool):
                function = option(f"--{each.name}/--no-{each.name} {each.key}", each.help, default=None)(
                    function
                )
            else:
                more: dict[str, Any] = {"multiple": True, "callback": _join} if each.key == "options" else {}
                function = option(f"--{each.name} {each.key}", each.help, each.metavar, type=str, **more)(
                    function
                )
        return function

    return add


def _join(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> str | None:
    return ",".join(values) or None


with_user_settings = with_settings(
    [o for o in options_of(Settings) if o.key == "options" or (not o.by_file and o.key != "leave_running")]
)
"""Adds an option for each setting that only the user may choose, such as hosts. Saved runs and campaign files cannot set
these.
"""
