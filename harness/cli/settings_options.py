"""Makes command-line options from the declared settings of a run."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

import click

from sunder.harness.cli.options import load_named_plugins
from sunder.harness.common.options import Option
from sunder.harness.config.configuration import list_options


class WithSettings(click.Command):
    """A command with an option for each setting that `takes` accepts. The world of a plugin may add settings.

    These options have no defaults, because the settings can also come from the environment or a file.
    """

    def __init__(
        self, *arguments: Any, takes: Callable[[Option], bool] = lambda option: True, **more: Any
    ) -> None:
        super().__init__(*arguments, **more)
        self._takes = takes

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        own = (_make_option(each) for each in list_options().values() if self._takes(each))
        return [*own, *super().get_params(ctx)]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, [*args])
        except click.NoSuchOption:
            load_named_plugins(args)
            return super().parse_args(ctx, args)


def is_users_choice(option: Option) -> bool:
    """Whether only the user may choose a setting, such as hosts. Saved runs and campaign files cannot set these."""
    return option.key == "options" or (not option.by_file and option.key != "leave_running")


@cache
def _make_option(each: Option) -> click.Option:
    if isinstance(each.default, bool):
        return click.Option([f"--{each.name}/--no-{each.name}", each.key], help=each.help, default=None)
    if not each.metavar:
        return click.Option([f"--{each.name}", each.key], help=each.help, is_flag=True, default=None)
    more: dict[str, Any] = {"multiple": True, "callback": _join} if each.key == "options" else {}
    if each.form.is_repeated:
        more = {"multiple": True, "callback": _list}
    return click.Option([f"--{each.name}", each.key], help=each.help, metavar=each.metavar, **more)


def _list(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> list[str] | None:
    return [*values] or None


def _join(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> str | None:
    return ",".join(values) or None
