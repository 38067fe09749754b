"""The functions behind `sunder.run`, `sunder.replay` and `sunder.check`."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import msgspec

from sunder.checkers.models import MODELS, Model
from sunder.harness.common.errors import PLUGGABLE, UsageError
from sunder.harness.config.installed_plugins import load_plugins
from sunder.harness.judging.histories import (
    check_file,
    check_history,
    parse_options,
    read_operations,
    recorded_by_sunder,
)
from sunder.harness.judging.result import Result
from sunder.history.formats.data_types import DATA_TYPES, describe_users_model
from sunder.history.history import History

if TYPE_CHECKING:
    from sunder.harness.config.settings import Settings
    from sunder.harness.core.spec.test import Test
    from sunder.nemeses.schedule import Schedule

OWN_MODEL = "model"
"""The name of a model that the caller of `sunder.check` passes as an object."""


def run(test: Test | None, options: Mapping[str, Any], *, runs: str | Path | None, again: bool) -> Result:
    from sunder.harness.config import configuration, plugins
    from sunder.harness.config.build import build_test, label
    from sunder.harness.config.loading import choose_system
    from sunder.harness.config.objects import make_settings
    from sunder.harness.core import execution

    if test is None:
        chosen = _by_name(options)
        chosen |= choose_system(chosen)
        test = build_test(_without_planted_bug(configuration.resolve(chosen), "run --plant {}"))
    elif options:
        raise UsageError(f"a test has all its options: set {', '.join(options)} in the sunder.Test instead")
    else:
        load_plugins()
        plugins.register_test(test)
        configuration.check_limits(make_settings(test))
        configuration.check_test(test)
        test = label(test)
    if runs is None and not again:
        return execution.run(test)
    from sunder.harness.reproduce.determinism import confirm_failure
    from sunder.harness.results.recording import Recording
    from sunder.harness.results.run_in_folder import run_in_folder

    if runs is None:
        return confirm_failure(test, execution.run(test))
    recording = Recording.begin(msgspec.structs.replace(make_settings(test), runs=str(runs)))
    result = run_in_folder(test, recording, confirm=confirm_failure if again else None)
    recording.note_problems()
    return result


def replay(
    source: str | Path | Result | Schedule | Mapping[str, Any],
    options: Mapping[str, Any],
    *,
    times: int,
    runs: str | Path | None,
) -> Result:
    from sunder.harness.judging import resource_limits
    from sunder.harness.reproduce import inputs, replaying, stand_ins

    own = _by_name(options) | ({} if runs is None else {"runs": str(runs)})
    if isinstance(source, str | Path):
        saved = inputs.read(Path(source))
    else:
        saved = inputs.of_result(source) if isinstance(source, Result) else inputs.of_schedule(source)
    planned = inputs.plan_replay(saved, own, own.get("world"))
    _without_planted_bug(planned.settings, "replay")
    # A file may come from a stranger, and its schedule may never end.
    seconds_max = resource_limits.SECONDS if isinstance(source, str | Path) else None
    runner = replaying.Runner(planned, saves=runs is not None, seconds_max=seconds_max)
    return stand_ins.reproduce(runner, times, own)


def _without_planted_bug(settings: Settings, command: str) -> Settings:
    """Returns the settings. Raises UsageError if they have a planted bug, which only this command can plant."""
    if settings.planted_bug is not None:
        raise UsageError(
            f"a planted bug needs a separate process: use `sunder {command.format(settings.planted_bug)}`"
        )
    return settings


def _by_name(options: Mapping[str, Any]) -> dict[str, Any]:
    """Registers the caller's own classes. Returns the options, with names instead of these classes."""
    from sunder.harness.config import configuration, plugins
    from sunder.harness.config.registry import database_of

    def name(plugin: Any) -> Any:
        if isinstance(plugin, list | tuple):
            return tuple(map(name, cast("Sequence[Any]", plugin)))
        return plugin if isinstance(plugin, str) else plugins.register(plugin, replaces=True)

    load_plugins()
    values = dict(options)
    if (client := values.pop("client", None)) is not None:
        values["system"] = (
            plugins.system_in(str(client), replaces=True)
            if isinstance(client, str | Path)
            else database_of(client)
        )
    if "plant" in values:  # it is the name of the flag, so the refusal for a planted bug is the best answer
        values["planted_bug"] = values.pop("plant")
    configuration.check_keys(values, ("planted_bug",))
    return {**values, **{key: name(values[key]) for key in PLUGGABLE.values() if key in values}}


def check(
    history: Any,
    model: str | Model,
    isolation: str,
    initial: Any,
    nil_reads: str,
    operations: Mapping[str, str],
    checkers: Sequence[Any],
    *,
    value_field: str,
) -> Result:
    """Judges a history."""
    load_plugins()
    if isinstance(model, Model):
        MODELS[OWN_MODEL], DATA_TYPES[OWN_MODEL] = model, describe_users_model(OWN_MODEL)
        model = OWN_MODEL
    names = [each if isinstance(each, str) else _by_name({"checkers": each})["checkers"] for each in checkers]
    options = parse_options(
        model=model or None,
        isolation=isolation or None,
        nil_reads=nil_reads or None,
        operations=operations,
        value_field=value_field,
    )
    if initial is not ...:
        options = msgspec.structs.replace(options, initial=initial)
    if isinstance(history, str | Path):
        return check_file(Path(history), names, options)
    if isinstance(history, History):
        return check_history(recorded_by_sunder(history, options), names)
    return check_history(read_operations(history, options), names)
