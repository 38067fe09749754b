"""A job is one run of a campaign. A worker makes the run, and describes it as an `Outcome`."""

import shutil
import time
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from sunder.checkers.figures.counts import Figures
from sunder.checkers.health import errors
from sunder.checkers.kinds import Category
from sunder.checkers.obligations import HARNESS, Status, sort_open
from sunder.checkers.verdict import Valid
from sunder.harness.campaign import coverage
from sunder.harness.campaign.records import AVOIDED, Outcome, Sighting
from sunder.harness.common.errors import UsageError, format_traceback, identify_error
from sunder.harness.config.build import run_settings
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import find_world, options_of_system
from sunder.harness.config.settings import Settings
from sunder.harness.core.execution import LateMistake
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.explain import unusual
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure, list_failures, relate
from sunder.harness.judging.result import Recorded, Result
from sunder.harness.reproduce import inputs
from sunder.harness.reproduce.conditions import Conditions, find_conditions
from sunder.harness.reproduce.determinism import SAME, SecondProcess
from sunder.harness.reproduce.executor import NoAnswer, Task
from sunder.harness.results import run_folder
from sunder.harness.results.recording import (
    Recording,
    correct_reports,
    create_folder,
    discard_folder,
    list_spellings,
)
from sunder.harness.results.report import costs
from sunder.harness.results.run_in_folder import save_interrupted
from sunder.history.history import Malformed
from sunder.history.journal import read_journal
from sunder.history.stream import find_windowed_header
from sunder.history.values import as_mapping
from sunder.nemeses.schedule import Schedule

UNKNOWN = "unknown"
"""Takes the place of the checker in the reason why a job is unknown."""

HANG = "hang"
"""The reason of a job that has reached its time limit."""

ErrorName = tuple[str, str]
"""The kind and the origin of an error, such as the class of an exception and the function that has raised it."""

RUNS_DIFFER = "runs-differ", ""

_start_second_process = cache(SecondProcess)


class Job(Task, frozen=True, kw_only=True):
    """Runs its `settings`, in which the seed has made all choices, in an empty `folder`."""

    answer = Outcome

    configuration: str = ""
    asked: Settings | None = None
    """The settings before these choices, if there were any."""
    traits: tuple[str, ...] = ()
    avoided: tuple[str, ...] = ()
    """The traits that it lacks on purpose, in order to get past an error or a known failure (workarounds.py)."""
    runs_twice_if: tuple[Valid, ...] = ()
    """With these verdicts, a second run checks that the seed gives the same history."""
    reached: frozenset[str] | None = None
    """As in `Test`."""

    def __str__(self) -> str:
        return f"{self.settings.title} seed {self.settings.seed}"

    def with_folder(self, runs: Path) -> Job:
        """Creates a run folder below `runs`, and returns the job that uses it. Raises UsageError if the disk is full."""
        s, now = self.settings, datetime.now(UTC)
        return replace(self, folder=str(create_folder(runs, s.title, s.seed or 0, now, latest=False)))

    def run(self) -> Outcome:
        began = time.monotonic()
        outcome = self._run(Recording.begin(self.settings, folder=Path(self.folder)))
        return replace(outcome, seconds=time.monotonic() - began)

    def _run(self, recording: Recording) -> Outcome:
        try:
            result = run_settings(self.settings, folder=recording.folder, reached=self.reached)
        except KeyboardInterrupt as stop:
            save_interrupted(recording, stop)
            raise
        except LateMistake as mistake:
            result = mistake.result
        except Exception as problem:
            said = str(problem) if isinstance(problem, UsageError) else f"{type(problem).__name__}: {problem}"
            cause = "lost" if isinstance(problem, OSError) else "crashed"
            answer = NoAnswer(cause, " ".join(said.split()), format_traceback(problem))
            return self._judge_folder(answer, identify_error(problem))
        if result.recorded.trace and result.verdict in self.runs_twice_if:
            result = _start_second_process().confirm(result, self.settings)
        if find_world(self.settings.world).simulated and result.verdict is Valid.VALID:
            discard_folder(recording.folder)  # the seed repeats it in a moment
        else:
            recording.save_all(result)
        error = "\n".join(filter(None, (result.error, *recording.problems)))
        return replace(self._describe(result), error=error)

    def judge(self, answer: Outcome | NoAnswer) -> Outcome:
        """Returns the outcome of the job.

        If the worker gave no answer, judges the history in the job's folder, so that the job is still invalid if that
        history proves a failure.
        """
        if isinstance(answer, Outcome):
            return answer
        outcome = self._judge_folder(answer, (f"worker-{answer.cause}", ""))
        return replace(outcome, seconds=self.seconds_max if answer.cause == "hung" else 0)

    def _judge_folder(self, answer: NoAnswer, name: ErrorName) -> Outcome:
        if (result := _complete(Path(self.folder))) and result.verdict is Valid.INVALID:
            return replace(self._describe(result), error=answer.error)
        match answer.cause:
            case "stopped":
                return self._make_outcome(None, answer.message)
            case "hung":
                hang = Failure(self.settings.system, UNKNOWN, HANG)
                return self._make_outcome(Valid.UNKNOWN, answer.message, failures=((hang, answer.message),))
            case "crashed" | "lost":
                return self._make_error(name, answer.message, answer.error, is_lost=answer.cause == "lost")

    def _describe(self, result: Result) -> Outcome:
        s, asked, gaps = self.settings, self.asked or self.settings, coverage.list_gaps(result)
        result = coverage.excuse_idle_families(asked, result)
        verdict, lines = result.verdict, unusual.list_templates(result.recorded.logs)
        failures = _sort_failures(s.system, result)
        proved = [each.name for each in result.obligations if each.status is Status.MET]
        match verdict:
            case Valid.HARNESS_ERROR:  # its measurements may not be the database's fault
                said = next((each.reason for each in result.checks if each.valid is verdict), result.message)
                return self._make_error(_name_error(result), said, result.error)
            case Valid.UNKNOWN:
                failures, lines, proved = [] if gaps else [*_list_reasons(s.system, result).items()], {}, []
            case Valid.VALID:
                lines = dict.fromkeys((*lines, *unusual.list_errors(result.history)), "")
            case Valid.INVALID:
                pass
        cost = costs.read_costs(result.checks)
        return self._make_outcome(
            verdict,
            result.reason,
            failures=tuple(failures),
            related=_relate(s.system, result),
            anomalies=_count_anomalies(s.system, result),
            again=result.again,
            conditions=_find_conditions(s, result) if verdict is Valid.INVALID else Conditions(),
            defaults=_list_defaults(s.system) if verdict is Valid.INVALID else {},
            coverage=coverage.measure(asked, s, result) | {AVOIDED: dict.fromkeys(self.avoided, 1)},
            proved=tuple(proved),
            gaps=gaps,
            unreached=coverage.explain_unreached_data(result.history),
            lines=lines,
            last_words=_list_last_words(result),
            functions=result.recorded.functions,
            inputs=tuple(result.recorded.environment.get("inputs", ())),
            is_partial=verdict is Valid.INVALID and result.history.is_stopped,
            outages=cost.down_seconds if cost else {},
            **_describe_figures(_select_figures(asked, s, result.figures)),
        )

    def _make_error(self, name: ErrorName, message: str, error: str, *, is_lost: bool = False) -> Outcome:
        """Returns the outcome of a job that ended in a harness error, and decides whether it may be retried.

        If two runs of one seed differed, it is not retried, because a retry could hide that. In a deterministic world,
        it is retried only if it `is_lost`, because any other error would happen again.
        """
        failure = Failure(self.settings.system, HARNESS, name[0], origin=name[1])
        is_transient = is_lost or not (name == RUNS_DIFFER or find_world(self.settings.world).deterministic)
        outcome = self._make_outcome(Valid.HARNESS_ERROR, message, failures=((failure, message),))
        return replace(outcome, error=error, is_transient=is_transient)

    def _make_outcome(self, verdict: Valid | None, message: str, **fields: Any) -> Outcome:
        run = name_run(self.folder) if Path(self.folder, run_files.SETTINGS).is_file() else ""
        fields |= {"configuration": self.configuration, "settings": self.settings, "traits": self.traits}
        return Outcome(verdict=verdict, message=message, run=run, **fields)


def copy_sighting(attempt: Path, job: Outcome, known: Collection[str], runs: Path) -> Sighting | None:
    """Describes a saved attempt to shrink or to repeat a job, unless all its symptoms are `known`, or it is incomplete.

    Copies it to the jobs in `runs`, where it outlasts the original. Raises OSError or UsageError if the disk is full.
    """
    try:
        source = inputs.read(attempt)
    except UsageError, Malformed:
        return None
    saved, result = source.settings, source.result
    if result is None or all(each.symptom in known for each in source.list_failures()):
        return None
    folder = create_folder(runs, saved.title, saved.seed or 0, datetime.now(UTC), latest=False)
    shutil.copytree(attempt, folder, dirs_exist_ok=True)
    correct_reports(folder, list_spellings(attempt))
    return Sighting(
        configuration=job.configuration,
        settings=replace(job.settings, seed=saved.seed, world=saved.world),  # the job knows the user's paths
        verdict=Valid.INVALID,
        message=result.reason,
        failures=tuple(_sort_failures(saved.system, result)),
        related=_relate(saved.system, result),
        source=job.source if isinstance(job, Sighting) else job.run,
        run=name_run(str(folder)),
        seconds=source.environment.get("duration_seconds", 0.0),
        conditions=find_conditions(saved, source.schedule),
        defaults=_list_defaults(saved.system),
        lines=unusual.list_templates(run_folder.read_logs(folder)),
        last_words=_list_last_words(result),
    )


def _select_figures(asked: Settings, drawn: Settings, figures: Figures) -> Figures:
    """Leaves out the figures whose guarantee the seed has given up by its choice of options.

    Otherwise, a green campaign would report the losses of a job in which the last writer wins, as if the store had them.
    """
    if asked.options == drawn.options:
        return figures
    tests = make_test(replace(drawn, options=asked.options)), make_test(drawn)
    usual, own = (Checks.of(each.database).guarantees_by_checker(each.workload) for each in tests)
    if usual.get("lost_writes") != own.get("lost_writes"):
        figures = replace(figures, writes=None)
    if as_mapping(usual.get("convergence")).get("after") != as_mapping(own.get("convergence")).get("after"):
        figures = replace(figures, convergence=None)
    return figures


def _describe_figures(figures: Figures) -> dict[str, Any]:
    """Returns the fields of an `Outcome` that have its figures."""
    catchups = (each.seconds for own in figures.members.values() for each in own if not each.is_silent)
    fields = {"writes": figures.writes, "siblings": figures.siblings, "catchups": tuple(catchups)}
    fields |= {"reads": figures.reads, "hints_max": figures.hints_max}
    if time := figures.convergence:
        fields |= {"convergence": time.time, "rounds": tuple(time.list_times())}
        fields |= {"came_last": time.note, "advice": time.advice}
    return fields


def _list_defaults(system: str) -> dict[str, str]:
    """Leaves out free text, which may be secret, and internal constants."""
    known = (options_of_system(system) or {}).items()
    return {n: o.text(o.default) for n, o in known if o.varies or (o.by_file and not o.is_tuning)}


def _sort_failures(system: str, result: Result) -> list[tuple[Failure, str]]:
    return sorted(list_failures(system, result.checks).items(), key=lambda each: each[0].severity)


def _relate(system: str, result: Result) -> tuple[tuple[str, ...], ...]:
    return groups if len(groups := relate(system, result.anomalies)) > 1 else ()


def _count_anomalies(system: str, result: Result) -> dict[str, int]:
    counts = Counter[str]()
    for anomaly, times in (each for verdict in result.checks if verdict.fails for each in verdict.by_kind()):
        if (failure := Failure.of(system, anomaly)).family is Category.WRONG_ANSWER:
            counts[failure.symptom] += times
    return dict(counts)


def _list_last_words(result: Result) -> tuple[str, ...]:
    return tuple(
        unusual.make_template(each.quote) for each in result.anomalies if each.quote and not each.origin
    )


def name_run(folder: str) -> str:
    """Returns the folder of a job relative to that of its campaign, wherever that is now."""
    return "/".join(Path(folder).parts[-2:])


def _complete(folder: Path) -> Result | None:
    """Returns the result of a stopped run, with its history and logs. Writes its verdict and report if they are missing."""
    try:
        saved = run_folder.read_run(folder)
    except UsageError:  # it had not begun
        return None
    recording, file = Recording(folder, saved.settings, saved.environment), folder / run_files.HISTORY
    if (result := saved.result) is None:
        return save_interrupted(recording)
    with suppress(OSError, Malformed):
        if not find_windowed_header(file):
            recorded = Recorded(logs=run_folder.read_logs(folder))
            result = replace(result, history=read_journal(file), recorded=recorded)
            recording.report(result)
    return result


def _find_conditions(settings: Settings, result: Result) -> Conditions:
    try:
        return find_conditions(settings, result.schedule)
    except UsageError, Malformed:  # a long run has no schedule in memory
        return find_conditions(settings, Schedule())


def _list_reasons(system: str, result: Result) -> dict[Failure, str]:
    """Returns why a job is unknown: one reason for each kind of open obligation, that of the headline first.

    Each class of unexplained errors is a reason of its own.
    """
    if result.never_formed:  # all else follows from that
        return {Failure(system, UNKNOWN, "never-formed"): sort_open(result.obligations)[0].text}
    booked = (
        each for v in result.checks if v.checker == "availability" for each in v.evidence.get("errors", ())
    )
    classes = [each["error_class"] for each in booked if each["account"] == errors.OPEN]
    found: dict[Failure, str] = {}
    for each in sort_open(result.obligations):
        for origin in classes if each.name == errors.OBLIGATION and classes else [""]:
            found.setdefault(Failure(system, UNKNOWN, each.name.partition(":")[0], origin=origin), each.text)
    return found or {Failure(system, UNKNOWN, "nothing-judged"): result.message}


def _name_error(result: Result) -> ErrorName:
    """Names an error by the exception that has ended the run or spoiled an operation, or else by its checker."""
    if result.again not in (None, SAME):
        return RUNS_DIFFER
    checker = next((each.checker for each in result.checks if each.valid is result.verdict), "")
    kind, origin = result.raised or ("error", checker)
    return kind, origin
