"""Makes command-line options from the declared settings of a run."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

import click
from msgspec.structs import replace

from sunder.harness.cli.options import load_named_plugins
from sunder.harness.common.options import Option
from sunder.harness.config.configuration import list_options

HELP_ALL = "--help-all"


class WithSettings(click.Command):
    """A command with an option for each setting that `takes` accepts. The world of a plugin may add settings.

    These options have no defaults, because the settings can also come from the environment or a file.
    `--help` shows only the parameters that `brief` names, by default the command's own. `--help-all` shows all.
    """

    def __init__(
        self,
        *arguments: Any,
        takes: Callable[[Option], bool] = lambda option: True,
        brief: str = "",
        **more: Any,
    ) -> None:
        super().__init__(*arguments, **more)
        self._takes = takes
        self._brief = brief.split() or [each.name for each in self.params]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        known = {each.name: each for each in self.get_params(ctx) if isinstance(each, click.Option)}
        for key, value in self.find_defaults(ctx).items():
            if self._takes(setting := list_options()[key]):
                known[key] = _make_option(replace(setting, default=value))
        if ctx.meta.get(HELP_ALL):
            groups, more = self.group_options() or {"Options": [*known]}, []
        else:
            groups, more = {"Options": self._brief}, [(HELP_ALL, "show all options")]
        for title, names in groups.items():
            with formatter.section(title):
                formatter.write_dl([*(_make_row(known[name], ctx) for name in names if name in known), *more])

    def find_defaults(self, ctx: click.Context) -> dict[str, Any]:
        """Returns the defaults that differ from those of the built-in store. None stands for an unknown one."""
        return dict.fromkeys(("system", "workload", "world", "nodes", "nemesis", "nemesis_interval"))

    def group_options(self) -> dict[str, list[str]]:
        """Returns the names of the parameters below each heading of `--help-all`, if it has several."""
        return {}

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        own = (_make_option(each) for each in list_options().values() if self._takes(each))
        return [*own, *super().get_params(ctx)]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[HELP_ALL] = HELP_ALL in args
        args = ["--help" if each == HELP_ALL else each for each in args]
        try:
            return super().parse_args(ctx, [*args])
        except click.NoSuchOption:
            load_named_plugins(args)
            return super().parse_args(ctx, args)


def _make_row(option: click.Option, context: click.Context) -> tuple[str, str]:
    value = "" if option.is_flag else f" {option.make_metavar(context)}"
    return f"{', '.join(option.opts)}{value}", option.help or ""


def is_users_choice(option: Option) -> bool:
    """Whether only the user may choose a setting, such as hosts. Saved runs and campaign files cannot set these.

    The user may also replace a saved date, because a new build may bring new certificates.
    """
    return option.key in ("options", "date") or (not option.by_file and option.key != "leave_running")


@cache
def _make_option(each: Option) -> click.Option:
    if isinstance(each.default, bool) or not each.metavar:
        return click.Option([f"--{each.name}/--no-{each.name}", each.key], help=each.help, default=None)
    more: dict[str, Any] = {"multiple": True, "callback": _join} if each.key == "options" else {}
    if each.form.is_repeated:
        more = {"multiple": True, "callback": _list}
    return click.Option([f"--{each.name}", each.key], help=each.help, metavar=each.metavar, **more)


def _list(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> list[str] | None:
    return [*values] or None


def _join(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> str | None:
    return ",".join(values) or None
