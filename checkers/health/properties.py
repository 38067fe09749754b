"""Checks the properties that users define for their database (docs/guides/properties.md).

During the run, the harness polls every node repeatedly, and records each answer that differs from the node's previous answer.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Literal, cast

import msgspec

from sunder.checkers.guarantees import PropertiesGuarantee, guarantee_of
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.health.restore import Restored, restores
from sunder.checkers.kinds import Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Proof,
    Verdict,
    anomaly,
    conclude,
    how_often,
    mark_met,
    mark_unmet,
)
from sunder.history import plural
from sunder.history.grouping import group_by
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import Header
from sunder.history.values import as_mapping
from sunder.timeline.episodes import Span
from sunder.timeline.observations import read_observations


class Calls(msgspec.Struct, omit_defaults=True):
    """How the calls of one property's method went on one node. The observation `evaluations` has one for each property."""

    answers: int = 0
    errors: int = 0
    last: Literal["", "answered", "refused", "raised"] = ""
    """How the last call ended. `refused` stands for the exceptions in `definite`, and for nodes without a connection."""
    error: str = ""
    """Why the last call brought no answer."""
    unreadable: list[tuple[int, str]] = []
    """The time and the text of each exception that the property's own code raised while it parsed a node's answer."""


class Properties(Checker):
    """A property under `always` must hold in every answer, and must be evaluated until the end of the run. A property
    under `sometimes` is only measured."""

    name = "properties"
    claim = "the properties that you have defined hold at every moment"
    subject = "run"
    guarantee = PropertiesGuarantee
    kinds = {"property": "the property {} holds whenever it is evaluated"}
    watches = "property"
    rank = (
        Kind("violated", "Broken guarantee"),
        Kind("contradiction", "Broken guarantee"),
        Kind("went-back", "Broken guarantee"),
    )

    @classmethod
    def list_obligations(cls, header: Header) -> list[str]:
        declared = as_mapping(header.guarantees.get(cls.name))
        named = [*as_mapping(declared.get("always")), *as_mapping(declared.get("grows"))]
        return [f"property:{name}" for name in named] or [cls.name]

    def check(self, history: History) -> Verdict:
        guaranteed = guarantee_of(history, self.name, PropertiesGuarantee)
        answers = group_by(history.select_observations("property"), lambda op: str(op.key))
        restored, excuses = restores(history), Excuses(history)
        found: list[Anomaly] = []
        for name, message in guaranteed.always.items():
            found += _contradictions(name, message, answers.get(name, []), restored)
        for name, message in guaranteed.grows.items():
            own = answers.get(name, [])
            undone = [(each.begin, _find_settling_event(each, own) + 1) for each in restored]
            found += _steps_back(name, message, own, undone, excuses)
        for name, message in (guaranteed.always | guaranteed.grows).items():
            found += _violations(name, message, answers.get(name, []), restored)
        never = [
            message
            for name, message in guaranteed.sometimes.items()
            if not any(op.value for op in answers.get(name, []))
        ]
        calls = read_observations(history, "evaluations", dict[str, Calls])
        counts = {
            "answers": {name: len(ops) for name, ops in answers.items()},
            "never": never,
            "happened": [each for each in guaranteed.sometimes.values() if each not in never],
        }
        proofs = [
            _proof(history, excuses, name, answers.get(name, []), calls)
            for name in guaranteed.always | guaranteed.grows
        ]
        scope = None if proofs else Scope.of(history.select_observations("property"), "answers")
        return conclude(
            history, self, found, evidence=counts | excuses.summarize(), proofs=proofs, scope=scope
        )


def _proof(
    history: History,
    excuses: Excuses,
    name: str,
    answers: Sequence[Operation],
    calls: Sequence[tuple[Operation, dict[str, Calls]]],
) -> Proof:
    """Proves that a property was evaluated until the end of the run."""
    obligation = f"property:{name}"
    own = [(op.node, each[name]) for op, each in calls if name in each]
    if not answers:
        errors = [each.error for _, each in own if each.error]
        return mark_unmet(obligation, f"no node ever answered {name}" + (f": {errors[0]}" if errors else ""))
    if all(op.value == {} for op in answers):
        return mark_unmet(obligation, f"`{name}` never returned a fact, so there was nothing to compare")
    if not calls:
        return mark_met(
            obligation,
            f"{plural.count(len(answers), 'answer was', 'different answers were')} recorded",
            Scope.of(answers, "answers"),
        )
    if problem := explain_stop(name, {str(op.node): each for op, each in calls if op.meta.get("healthy")}):
        return mark_unmet(obligation, problem)
    for node, each in own:
        for time_ns, error in each.unreadable:
            if not excuses.excuse(
                Incident((IncidentKind.UNREADABLE_PROPERTY,), Span(time_ns - IN_FLIGHT_NS, time_ns), node)
            ):
                return mark_unmet(
                    obligation,
                    f"`{name}` raised {error} on {node} at {time_ns / 1e9:.0f} s, although no fault was active. {ADVICE}",
                )
    errors = sum(each.errors for _, each in own)
    failed = f"; {plural.count(errors, 'more call')} got no answer" if errors else ""
    nodes = [str(node) for node, each in own if each.answers]
    evaluations = sum(each.answers for _, each in own)
    return mark_met(
        obligation,
        f"evaluated {how_often(evaluations)} on {', '.join(nodes)}{failed}",
        Scope.of_run(history, evaluations, "answers", nodes),
    )


ADVICE = "Use `assert` if this breaks the property, or add the exception to `definite` if the node may refuse"


def explain_stop(name: str, healthy: Mapping[str, Mapping[str, Calls]]) -> str:
    """Says why a property is no longer evaluated on these healthy nodes. Returns "" if it still is."""
    own = {node: calls.get(name, Calls()) for node, calls in healthy.items()}
    for node, each in own.items():
        if each.last == "raised":
            return (
                f"`{name}` still raised {each.error} at the end of the run, although {node} was healthy. "
                f"It had answered {how_often(each.answers)} there. {ADVICE}"
            )
    if any(each.last == "answered" for each in own.values()):
        return ""
    errors = [f": {each.error}" for each in own.values() if each.error]
    return f"no node answered `{name}` at the end of the run{''.join(errors[:1])}"


def _find_settling_event(restore: Restored, answers: Sequence[Operation]) -> int:
    """Returns the index of the event after which every recorded answer shows the state after the restore.

    A node may have answered before the restore ended, although the answer was recorded later.
    """
    first = {op.node: op for op in reversed(answers) if op.index > restore.end}
    return max(
        [restore.end, *(op.index for op in first.values() if op.end_ns < restore.end_ns + IN_FLIGHT_NS)]
    )


IN_FLIGHT_NS = 1_000_000_000


def _violations(
    name: str, message: str, answers: list[Operation], restored: Sequence[Restored]
) -> Iterator[Anomaly]:
    """Finds answers that say that the property does not hold. While a restore replaces the data, it need not hold."""
    last = {op.node: op for op in answers}
    for op in answers:
        if "violated" in op.meta and not any(
            each.begin < op.index <= _find_settling_event(each, answers)
            and (op is not last[op.node] or each.end == NEVER)
            for each in restored
        ):
            yield _describe_violation(name, message, op)


def _contradictions(
    name: str, message: str, answers: list[Operation], restored: Sequence[Restored]
) -> Iterator[Anomaly]:
    """Finds facts that contradict each other. A restore undoes the facts that were first seen after its backup began."""
    first: dict[str, tuple[Operation, Any]] = {}
    undone: dict[str, list[Any]] = {}
    """The values that restores have undone. A node that lags behind may still show them."""
    waiting, settled = [*restored], -1
    for op in answers:
        while waiting and op.index > waiting[0].begin:
            restore = waiting.pop(0)
            settled = _find_settling_event(restore, answers)
            for position in [
                each for each, (other, _) in first.items() if other.index > restore.backup_begin
            ]:
                undone.setdefault(position, []).append(first.pop(position)[1])
        if settled == NEVER:
            return  # the restore failed, so nothing is known about the data
        for position, value in as_mapping(op.value).items():
            if value in undone.get(position, ()) or (op.index <= settled and position not in first):
                continue
            other, known = first.setdefault(position, (op, value))
            if known != value:
                before, now = _differing(known, value)
                said = f"Broken guarantee: {message}. For {position}, {other.node} said {before}, but {op.node} said {now}"
                steps = [(other, f"{position}: {before}"), (op, f"{position}: {now}")]
                yield anomaly("contradiction", name, said, steps, obligation=f"property:{name}")


def _differing(before: Any, now: Any) -> tuple[Any, Any]:
    """Leaves out the entries that two dicts have in common, so that a long fact shows only its contradiction."""
    if not (isinstance(before, dict) and isinstance(now, dict)):
        return before, now  # pyright: ignore[reportUnknownVariableType]
    old, new = cast("dict[str, Any]", before), cast("dict[str, Any]", now)
    same = {key for key in old.keys() & new.keys() if old[key] == new[key]}
    return _without(old, same), _without(new, same)


def _without(fact: dict[str, Any], same: set[str]) -> dict[str, Any]:
    return {key: value for key, value in fact.items() if key not in same}


def _describe_violation(name: str, message: str, op: Operation) -> Anomaly:
    reason = f": {op.meta['violated']}" if op.meta["violated"] else ""
    step = (op, f"{op.node} showed that this does not hold{reason}")
    said = f"Broken guarantee on {op.node}: {message}{reason}"
    return anomaly("violated", name, said, [step], obligation=f"property:{name}")


def _steps_back(
    name: str, message: str, answers: list[Operation], undone: list[tuple[int, int]], excuses: Excuses
) -> Iterator[Anomaly]:
    """Finds numbers that became smaller on a node, unless a fault may have changed its data in the meantime."""
    highest: dict[str | None, Operation] = {}
    for op in answers:
        if not isinstance(op.value, int | float):
            continue
        before = highest.setdefault(op.node, op)
        is_restored = any(begin < op.index and end > before.index for begin, end in undone)
        incident = Incident((IncidentKind.STEP_BACK,), Span(before.end_ns, op.end_ns), op.node)
        if op.value < before.value and not (is_restored or excuses.excuse(incident)):
            said = f"Broken guarantee on {op.node}: {message}, but it went back from {before.value} to {op.value}"
            steps = [(before, f"was {before.value}"), (op, f"was only {op.value}")]
            yield anomaly("went-back", name, said, steps, obligation=f"property:{name}")
        else:
            highest[op.node] = op
