"""Checks that the commands of an Antithesis test template exit with 0, and that they ran under the faults.

Each command is one operation, whose key is the name of its file. It is `ok` if it exited with 0, `fail` if it could not
be started, and otherwise `info`. The checker `logs` judges the assertions that commands report.
"""

from collections.abc import Mapping, Sequence

import msgspec

from sunder.checkers.health.crashes import FINISHED
from sunder.checkers.health.expected import disruptions, heals, nodes_hit
from sunder.checkers.health.faults import family_of
from sunder.checkers.health.logs import last_fault, when
from sunder.checkers.observations import list_exits
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Proof,
    Undecidable,
    Verdict,
    anomaly,
    conclude,
    how_often,
    mark_met,
    mark_unmet,
)
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import TEST_COMMAND

DRIVERS = ("parallel_driver_", "serial_driver_", "singleton_driver_", "anytime_")
"""The prefixes of the commands that run under faults."""

LAST = ("eventually_", "finally_")

OWN_CHECKS = "own-checks"
"""The observation in a run without drivers: how many conditions the programs of each container have evaluated."""

OWN_TRAFFIC = "own-traffic"
"""The observation that goes with it: for each container, the latest time after which it has sent a packet."""

UNTIMED = "how long the containers' programs checked answers, because an SDK reports only the first success of an assertion"


class Ended(msgspec.Struct):
    """The `meta` of a command's completion."""

    container: str = ""
    status: int | None = None
    """The exit status. None if the command was not started, or if it was killed together with its container."""
    output: tuple[str, ...] = ()
    """The last lines of a command that has failed."""
    stopped: bool = False
    """Whether sunder has killed the command, because its time was over."""


class Commands(Checker):
    name = "commands"
    claim = "every command of the test template exits with 0"
    guarantee = bool
    only_if_guaranteed = True
    proves_load = True

    def check(self, history: History) -> Verdict:
        try:
            ran = [
                (op, msgspec.convert(op.complete.meta if op.complete else {}, Ended))
                for op in history.select(TEST_COMMAND)
            ]
            skipped = [
                msgspec.convert(op.value, str) for op in history.select_observations("skipped-command")
            ]
            own = [
                msgspec.convert(op.value, dict[str, int]) for op in history.select_observations(OWN_CHECKS)
            ]
        except msgspec.ValidationError as problem:
            raise Undecidable(f"the end of a test command is malformed: {problem}") from None
        failed: dict[str, list[tuple[Operation, Ended]]] = {}
        for op, ended in ran:
            if ended.status:
                failed.setdefault(str(op.key), []).append((op, ended))
        drivers = [op for op, _ in ran if str(op.key).startswith(DRIVERS) and op.type != "fail"]
        met = {
            family_of(fault)
            for fault in history.nemesis
            if fault.type == "ok" and not fault.invoke.meta.get("heal")
            if any(op.index < fault.end and fault.index < op.end for op in drivers)
        }
        unmet = [family for family in history.header.families if family not in met]
        remarks = [f"the commands under {' and '.join(unmet)}, because none ran at that time"] * bool(unmet)
        return conclude(
            history,
            self,
            [_describe_failure(history, each) for each in failed.values()],
            evidence={"commands": len(ran), "succeeded": sum(op.type == "ok" for op, _ in ran)},
            proofs=[]
            if failed
            else [_prove(history, ran, skipped, own[-1] if own else None, has_met_faults=bool(met))],
            not_judged=[UNTIMED] if own else remarks,
        )


def _describe_failure(history: History, failed: list[tuple[Operation, Ended]]) -> Anomaly:
    op, ended = failed[0]
    said = f": {ended.output[-1]}" if ended.output else ""
    more = f" ({len(failed)} times)" if len(failed) > 1 else ""
    message = f"Failed command: {op.key} on {ended.container} exited with status {ended.status}{when(op.end_ns)}{more}{said}"
    steps = [(op, f"exited with status {ended.status}")]
    found = anomaly("failed", op.key, message, steps, context=last_fault(history, op.end_ns))
    return msgspec.structs.replace(found, trace=ended.output, origin=f"command/{op.key}")


def _prove_own_load(history: History, checks: dict[str, int]) -> Proof:
    """Proves that a container's own program has checked the database, and had not finished before the faults."""
    name, checking = Commands.name, [each for each in checks if checks[each]]
    if not checking:
        return mark_unmet(
            name,
            "no container has a driver, and no program has evaluated an assertion after `setup_complete`, so nothing was "
            "tested: add a command such as /opt/antithesis/test/v1/NAME/parallel_driver_write, or use an SDK",
        )
    firsts = {family_of(op): op.invoke.time for op in reversed(disruptions(history))}
    finished = {each.node: each.running_ns for each in list_exits(history) if each.how == FINISHED}
    for family, at_ns in firsts.items():
        if all(each not in history.header.nodes and finished.get(each, NEVER) < at_ns for each in checking):
            return mark_unmet(
                name, f"{checking[0]} had finished before the first {family}: let it run longer"
            )
    workloads = select_workloads(checks, history.header.nodes)
    if finished.keys().isdisjoint(workloads) and (silence := _describe_silence(history, workloads)):
        return mark_unmet(name, silence)
    scope = Scope.of_run(history, sum(checks.values()), "assertions", checking)
    return mark_met(
        name, f"there is no driver, and the programs of {', '.join(checking)} evaluated assertions", scope
    )


def select_workloads(checks: Mapping[str, int], nodes: Sequence[str]) -> list[str]:
    """Returns the containers that have evaluated assertions. Nodes count only if no other has, because they talk anyway."""
    checking = [each for each in checks if checks[each]]
    return [each for each in checking if each not in nodes] or checking


def _describe_silence(history: History, workloads: list[str]) -> str:
    """Says that the workloads sent nothing after the first fault of some family was healed, or returns ""."""
    firsts = {family_of(op): op for op in reversed(disruptions(history))}.values()
    ends = [next(heals(history, op, nodes_hit(op, history.header.nodes)), op).invoke.time for op in firsts]
    for look in history.select_observations(OWN_TRAFFIC):
        try:
            sent = msgspec.convert(look.value, dict[str, int])
        except msgspec.ValidationError as problem:
            raise Undecidable(f"the observation `{look.f}` is malformed: {problem}") from None
        if (last_ns := max(sent.get(each, 0) for each in workloads)) <= max(ends, default=0):
            return f"{workloads[0]} sent nothing after about {last_ns / 1e9:.0f} s, so it may hang: read its log, or let it run longer"
    return ""


def _prove(
    history: History,
    ran: list[tuple[Operation, Ended]],
    skipped: list[str],
    own: dict[str, int] | None,
    *,
    has_met_faults: bool,
) -> Proof:
    name, succeeded = Commands.name, [str(op.key) for op, _ in ran if op.type == "ok"]
    has_recovered = any(each.startswith(LAST) for each in succeeded)
    for op, ended in ran:
        # A fault on its own container may keep a driver from finishing. One that still ran long after the heal may have
        # waited for a database that hangs, unless a later command has passed.
        is_excused = str(op.key).startswith(DRIVERS) and (
            has_recovered if ended.stopped else ended.container in history.header.nodes
        )
        if op.type != "ok" and not is_excused:
            return mark_unmet(
                name, f"{op.key} did not finish: {op.complete.error if op.complete else 'the history ends'}"
            )
    if skipped:
        return mark_unmet(name, skipped[0])
    if own is not None:
        return _prove_own_load(history, own)
    if not any(each.startswith((*DRIVERS, *LAST)) for each in succeeded):
        return mark_unmet(name, "no driver and no final check has finished, so nothing was tested")
    if history.header.families and not has_met_faults:
        return mark_unmet(name, "no command ran while a fault struck: shorten --nemesis-interval")
    counts = [f"{each} {how_often(succeeded.count(each))}" for each in dict.fromkeys(succeeded)]
    return mark_met(
        name,
        f"these commands exited with 0: {', '.join(counts)}",
        Scope.of((op for op, _ in ran if op.type == "ok"), "commands"),
    )
