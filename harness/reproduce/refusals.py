"""Tells a build that rightly refuses operations during a fault from one that serves nothing.

A bug may be that a node without a majority accepts a write. The shrunk run then has little more than this write. A correct
build refuses it, so the run seems to test nothing. A control run decides: the same seed and operations, without the faults.
"""

from collections.abc import Callable

from msgspec.structs import replace

from sunder.checkers.health.availability import fault_windows
from sunder.checkers.health.errors import READS
from sunder.checkers.health.outages import kind_of
from sunder.checkers.obligations import Status
from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Valid
from sunder.harness.judging.result import Result
from sunder.history.history import Operation

MESSAGE = "the build refused operations during a fault, and served them in a control run without faults"


def apply_control(result: Result, run_control: Callable[[], Result]) -> Result | None:
    """Returns the result with the control's proofs for the obligations that only refusals have left open.

    Returns None if there are no such obligations, or if the control does not serve the refused kinds of operations.
    """
    windows = fault_windows(result.history)
    refused = {
        kind_of(op)
        for op in _list_scheduled(result)
        if op.type != "ok"
        and any(begin < (op.complete or op.invoke).index and op.index < end for begin, end in windows)
    }
    if not refused or not (starved := _find_starved(result)):
        return None
    control = run_control()
    served = {kind_of(op) for op in _list_scheduled(control) if op.type == "ok"}
    if control.verdict not in (Valid.VALID, Valid.UNKNOWN) or not refused <= served:
        return None
    met = {
        each.name: each for each in control.obligations if each.name in starved and each.status is Status.MET
    }
    return replace(result, obligations=tuple(met.get(each.name, each) for each in result.obligations))


def _find_starved(result: Result) -> set[str]:
    """Returns the open obligations that only lack successful operations."""
    proofs = [each for verdict in result.checks for each in verdict.proofs if each.obligation == "load"]
    if not all(each.is_met or each.is_untested for each in proofs):
        return set()  # for example, the final reads have failed
    # If a write was acknowledged, a checker may have no verdict because it cannot rule out a loss.
    has_written = any(op.type == "ok" and kind_of(op) not in READS for op in _list_scheduled(result))
    return {
        each.name
        for each in result.obligations
        if each.status is Status.OPEN
        and (each.name == "load" or (not has_written and find_checker(each.checker).subject == "answers"))
    }


def _list_scheduled(result: Result) -> list[Operation]:
    return [op for op in result.history.client if op.parent is None and isinstance(op.process, int)]
