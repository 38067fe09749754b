"""Distinguishes a build that refuses operations during a fault from one that does not serve them at all.

A bug may be that a node without a majority accepts a write. The shrunk run then has little more than this write. A correct
build refuses it, so the run seems to test nothing. A control run decides: the same seed and operations, without the faults.
"""

from msgspec.structs import replace

from sunder.checkers.dynamo.durability import Durability
from sunder.checkers.health.availability import fault_windows, lacks_more_than_successes
from sunder.checkers.health.errors import find_losers, is_answer, is_calm, is_conflict
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.obligations import Status
from sunder.checkers.registry import find_checker
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.ineffective import had_nothing_to_lose
from sunder.history.history import NEVER, History, Operation
from sunder.nemeses.schedule import select_scheduled_operations
from sunder.timeline.operations import identify_client, is_write
from sunder.workloads.keys import list_keys


def find_refusal(result: Result) -> Operation | None:
    """Returns an operation that a fault has blocked, if such operations may be the reason why a run has no verdict."""
    history, excuses = result.history, Excuses(result.history)
    scheduled, refused = _list_scheduled(history), _find_refused(history)
    if any(is_write(op) and op.index in refused and is_calm(excuses, op) for op in scheduled):
        return None  # for example, the build only starts more slowly
    late = [op for op in history.client if op.index > history.phases.get("heal", NEVER)]
    if {op.f for op in late} != {op.f for op in late if _is_served(op)} or lacks_more_than_successes(history):
        return None
    if not _find_unproved(result) or (had_nothing_to_lose(result, "power") and not _has_written(history)):
        return None
    ends = [end for _, end in fault_windows(history)]
    held = (op for op in scheduled if op.index in refused or any(op.index < end < op.end for end in ends))
    return next((op for op in held if not is_calm(excuses, op)), None)


def explain_failed_control(result: Result, control: Result) -> str:
    """Says why the control does not show that the faults have caused the refusals. Returns "" if it does."""
    with_faults, without = _list_scheduled(result.history), _list_scheduled(control.history)
    if len(with_faults) != len(without):
        return "the run and its control without faults have sent different operations"
    refused, refused_again = _find_refused(result.history), _find_refused(control.history)
    for op, again in zip(with_faults, without, strict=True):
        if op.index in refused and again.index in refused_again:
            return f"the {op.f}{f' via {op.node}' if op.node else ''} fails even without the faults"
    return ""


def borrow_proofs(result: Result, control: Result) -> Result:
    """Returns the result, with the control run's proof for each obligation that is open only for lack of successful operations."""
    unproved = _find_unproved(result)
    met = {o.name: o for o in control.obligations if o.name in unproved and o.status is Status.MET}
    return replace(result, obligations=tuple(met.get(each.name, each) for each in result.obligations))


def _find_unproved(result: Result) -> set[str]:
    """Returns the open obligations that only lack successful operations."""
    unproved = {o.name: find_checker(o.checker) for o in result.obligations if o.status is Status.OPEN}
    if _has_written(result.history):  # a checker may lack a verdict because it cannot rule out a loss
        return unproved.keys() & {"load"}
    of_answers = {name for name, each in unproved.items() if each.subject == "answers"}
    return unproved.keys() & {"load", Durability.name, *of_answers}


def _list_scheduled(history: History) -> list[Operation]:
    """Returns the operations of the schedule, client by client. So their order is the same in each run."""
    own = (op for op in select_scheduled_operations(history) if isinstance(op.process, int))
    return sorted(own, key=lambda op: identify_client(history.header, op.process))


def _find_refused(history: History) -> set[int]:
    """Returns the events of the scheduled operations that have failed, except those that lost to a successful rival."""
    scheduled = _list_scheduled(history)
    winners = [op for op in scheduled if op.type == "ok" and is_write(op)]

    def has_lost(op: Operation) -> bool:
        end = op.complete.index if op.complete else op.index
        rivals = (each for each in winners if {*list_keys(each.invoke)} & {*list_keys(op.invoke)})
        return is_conflict(op) and any(each.index < end and op.index < each.end for each in rivals)

    return {op.index for op in scheduled if not (_is_served(op) or has_lost(op))} - find_losers(history)


def _has_written(history: History) -> bool:
    return any(op.type == "ok" and is_write(op) for op in _list_scheduled(history))


def _is_served(op: Operation) -> bool:
    return op.type == "ok" or is_answer(op)
