"""Contains the functions behind `sunder.run`, `sunder.replay` and `sunder.check`, and the result that they return."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import msgspec

from sunder.checkers.models import MODELS, Model
from sunder.checkers.obligations import Obligation
from sunder.checkers.verdict import Anomaly, Valid, Verdict
from sunder.harness.common.errors import PLUGGABLE, UsageError
from sunder.harness.config.installed_plugins import load_plugins
from sunder.harness.judging.histories import (
    check_file,
    check_history,
    parse_options,
    read_operations,
    recorded_by_sunder,
)
from sunder.history.formats.data_types import DATA_TYPES, describe_users_model
from sunder.history.history import History

if TYPE_CHECKING:
    from sunder.harness.core.outcome import Outcome
    from sunder.harness.core.test import Test
else:
    Outcome = Any  # `help(sunder.Result)` evaluates the annotations

OWN_MODEL = "model"
"""The name of a model that the caller of `sunder.check` passes as an object."""


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The verdict on one history, with the verdicts of its checkers and the history itself. `str(result)` explains the worst anomaly."""

    verdict: Valid
    """The result in one word. Compare it with a string, such as `result.verdict == "valid"`."""
    message: str
    """The result in one sentence."""
    checks: tuple[Verdict, ...]
    """One verdict for each checker."""
    obligations: tuple[Obligation, ...] = ()
    """All that the run had to prove, and whether each one is met, broken, open or waived."""
    history: History
    """The events that were judged."""
    outcome: Outcome | None = None
    """The whole run, with its schedule and the nodes' logs. None if the history was only judged."""

    @property
    def anomalies(self) -> tuple[Anomaly, ...]:
        """Returns every anomaly that counts against the system, worst first."""
        return tuple(a for v in self.checks if v.fails for a in v.anomalies)

    @property
    def schedule(self) -> dict[str, Any]:
        """Returns the operations and faults of the run as JSON, for `sunder.replay`.

        Raises UsageError if the result comes from `sunder.check`, which judges a saved history without a run.
        """
        if self.outcome is None:
            raise UsageError("this history has no schedule: replay the run that recorded it")
        return msgspec.json.decode(msgspec.json.encode(self.outcome.schedule))

    def __str__(self) -> str:
        from sunder.harness.report.explanation import explain_worst

        return "\n    ".join(
            [self.message, *explain_worst(self.checks, self.history, self.message, self.obligations)]
        )

    def __repr__(self) -> str:
        return f"<Result {self.verdict}: {self.message}>"


def run(test: Test | None, options: Mapping[str, Any]) -> Result:
    from sunder.harness.config import configuration, plugins
    from sunder.harness.config.build import build_test, label
    from sunder.harness.config.objects import make_settings
    from sunder.harness.core import runner

    if test is None:
        settings = configuration.resolve(_by_name(options))
        if settings.mutant is not None:
            raise UsageError(
                f"a planted bug needs a separate process: use `sunder run --mutant {settings.mutant}`"
            )
        return _of(runner.run(build_test(settings)))
    if options:
        raise UsageError(f"a test has all its options: set {', '.join(options)} in the sunder.Test instead")
    load_plugins()
    plugins.register_test(test)
    configuration.check_limits(make_settings(test))
    configuration.check_test(test)
    return _of(runner.run(label(test)))


def replay(source: str | Path | Mapping[str, Any], options: Mapping[str, Any]) -> Result:
    from sunder.harness.config.build import run_settings
    from sunder.harness.reproduce import inputs

    own = _by_name(options)
    saved = inputs.of_schedule(source) if isinstance(source, Mapping) else inputs.read(Path(source))
    settings = inputs.settings_in(saved, own.get("world", saved.settings.world), own)
    return _of(run_settings(settings, saved.schedule))


def _by_name(options: Mapping[str, Any]) -> dict[str, Any]:
    """Registers the caller's own classes. Returns the options, with names instead of these classes."""
    from sunder.harness.config import plugins
    from sunder.harness.config.registry import database_of

    def name(given: Any) -> Any:
        if isinstance(given, list | tuple):
            return tuple(map(name, cast("Sequence[Any]", given)))
        return given if isinstance(given, str) else plugins.register(given, replaces=True)

    load_plugins()
    given = dict(options)
    if (client := given.pop("client", None)) is not None:
        given["system"] = plugins.system_in(client) if isinstance(client, str) else database_of(client)
    return {**given, **{key: name(given[key]) for key in PLUGGABLE.values() if key in given}}


def _of(outcome: Outcome) -> Result:
    return Result(
        verdict=outcome.verdict,
        message=outcome.message,
        checks=tuple(outcome.verdicts),
        obligations=outcome.obligations,
        history=outcome.history,
        outcome=outcome,
    )


def check(
    history: Any,
    model: str | Model,
    isolation: str,
    initial: Any,
    nil_reads: str,
    operations: Mapping[str, str],
    checkers: Sequence[Any],
) -> Result:
    """Judges a history."""
    load_plugins()
    if isinstance(model, Model):
        MODELS[OWN_MODEL], DATA_TYPES[OWN_MODEL] = model, describe_users_model(OWN_MODEL)
        model = OWN_MODEL
    names = [each if isinstance(each, str) else _by_name({"checkers": each})["checkers"] for each in checkers]
    options = parse_options(
        model=model or None, isolation=isolation or None, nil_reads=nil_reads or None, operations=operations
    )
    if initial is not ...:
        options = msgspec.structs.replace(options, initial=initial)
    if isinstance(history, str | Path):
        found = check_file(Path(history), names, options)
    elif isinstance(history, History):
        found = check_history(recorded_by_sunder(history, options), names)
    else:
        found = check_history(read_operations(history, options), names)
    return Result(
        verdict=found.verdict,
        message=found.message,
        checks=found.checks,
        obligations=found.obligations,
        history=found.read.history,
    )
