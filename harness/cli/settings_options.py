"""Makes command-line options from the declared settings of a run."""

from collections.abc import Callable, Sequence
from functools import cache
from typing import Any

import click
from msgspec.structs import replace

from sunder.harness.cli.options import load_named_plugins
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.options import SET, Option
from sunder.harness.config.configuration import list_options

HELP_ALL = "--help-all"


class _UnknownSetting(UsageError):
    """`--set` names no setting. A plugin that is not loaded yet may still declare it."""


class WithSettings(click.Command):
    """A command that has the settings that `takes` accepts: each as a flag, or through `--set`. A plugin's world may add some.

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
            if key in known and self._takes(setting := list_options()[key]):
                known[key] = _make_option(replace(setting, default=value))
        if ctx.meta.get(HELP_ALL):
            groups, more = self.group_options() or {"Options": [*known]}, []
        else:
            groups, more = {"Options": self._brief}, [(HELP_ALL, "show all options")]
        for title, names in groups.items():
            with formatter.section(title):
                formatter.write_dl([*(_make_row(known[name], ctx) for name in names if name in known), *more])
        if ctx.meta.get(HELP_ALL) and (rows := self.describe_rare_settings()):
            with formatter.section(f"Settings without a flag ({SET} KEY=VALUE)"):
                formatter.write_dl(rows)

    def list_settings(self) -> dict[str, Option]:
        return {key: each for key, each in list_options().items() if self._takes(each)}

    def describe_rare_settings(self) -> list[tuple[str, str]]:
        """Returns `KEY=VALUE` and the help text of each setting without a flag."""
        rare = (each for each in self.list_settings().values() if not each.has_flag)
        return [(f"{each.key}={each.metavar or 'true|false'}", each.help) for each in rare]

    def find_defaults(self, ctx: click.Context) -> dict[str, Any]:
        """Returns the defaults that differ from those of the built-in store. None stands for an unknown one."""
        return dict.fromkeys(("system", "workload", "world", "nodes", "nemesis", "nemesis_interval"))

    def group_options(self) -> dict[str, list[str]]:
        """Returns the names of the parameters below each heading of `--help-all`, if it has several."""
        return {}

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        settings = self.list_settings().values()
        own = [_make_option(each) for each in settings if each.has_flag]
        return [*own, *([_SET] if len(own) < len(settings) else []), *super().get_params(ctx)]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[HELP_ALL] = HELP_ALL in args
        args = ["--help" if each == HELP_ALL else each for each in args]
        try:
            return self._parse_settings(ctx, [*args])
        except click.NoSuchOption, _UnknownSetting:
            load_named_plugins(args)
            return self._parse_settings(ctx, args)

    def _parse_settings(self, ctx: click.Context, args: list[str]) -> list[str]:
        rest = super().parse_args(ctx, args)
        ctx.params |= self._read_assignments(ctx.params.pop("assignments", ()), ctx)
        return rest

    def _read_assignments(self, assignments: Sequence[str], context: click.Context) -> dict[str, Any]:
        """Returns the values of `--set`, as flags would give them. A setting that is not assigned is None."""
        settings = self.list_settings()
        found: dict[str, Any] = {key: None for key, each in settings.items() if not each.has_flag}
        for assignment in assignments:
            name, has_value, value = assignment.partition("=")
            if (setting := list_options().get(name.replace("-", "_"))) is None:
                raise _UnknownSetting(str(refuse_unknown("setting", name, settings)))
            if setting.key not in settings:
                if any(f"--{setting.name}" in each.opts for each in self.params):
                    raise UsageError(
                        f"this command has its own option for {name}: write `--{setting.name} {value}`"
                    )
                raise UsageError(f"`{context.command_path}` cannot change the setting {name}: leave it out")
            if not has_value:
                raise UsageError(f"{SET} {name} has no value: write `{setting.usage}`")
            is_given = found.get(setting.key) is not None and not setting.form.is_repeated
            if is_given or context.params.get(setting.key) is not None:
                raise UsageError(f"the command gives two values for {name}: leave one of them out")
            found[setting.key] = [*(found[setting.key] or ()), value] if setting.form.is_repeated else value
        return found


_SET = click.Option(
    [SET, "assignments"],
    multiple=True,
    metavar="KEY=VALUE",
    help=f"choose a setting, also one without a flag; {HELP_ALL} lists them; use it once for each",
)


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
    return click.Option([f"--{each.name}", each.key], help=each.help, metavar=each.metavar, **more)


def _join(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> str | None:
    return ",".join(values) or None
