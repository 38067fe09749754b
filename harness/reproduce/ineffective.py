"""Finds the faults that had no effect in an attempt to repeat a run."""

from sunder.checkers.health.faults import faults_without_effect
from sunder.harness.judging.result import Result
from sunder.history.history import History, Operation
from sunder.history.op import NEMESIS
from sunder.nemeses.failpoint import SEND_UNSYNCED
from sunder.nemeses.fault import FAMILY_OF
from sunder.timeline.operations import is_write
from sunder.timeline.steps import description, family_of, seen_after


def find_ineffective_faults(result: Result) -> dict[int, str]:
    """Returns the names of the faults without a measurable effect. Faults are numbered from 1 in order of time."""
    own = (o for o in result.history.harness_operations if o.process == NEMESIS)
    made = [o for o in own if o.f in FAMILY_OF and o.parent is None]
    idle = {
        *faults_without_effect(result.history),
        *(o.index for o in result.history.first_crashes if o.type != "ok"),
    }
    return {
        number: o.f
        for number, o in enumerate(made, 1)
        if o.index in idle and not _found_all_synced(o, result.history)
    }


def had_nothing_to_lose(result: Result, family: str) -> bool:
    """Whether faults of a family had no effect, and only because all data was synced."""
    idle = [o for o in result.history.at(faults_without_effect(result.history)) if family_of(o) == family]
    return bool(idle) and all(_found_all_synced(o, result.history) for o in idle)


def _found_all_synced(fault: Operation, history: History) -> bool:
    """Whether a power loss had nothing to lose, or has waited in vain for unsynced data while a write succeeded.

    That is expected once a missing fsync has been added.
    """
    if fault.f == "power-loss-at-failpoint" and description(fault).get("failpoint") == SEND_UNSYNCED:
        armed_ns = fault.invoke.time + description(fault).get("delay_ns", 0)
        during = (
            o
            for o in history.client
            if fault.index < o.end < fault.end and o.complete and o.complete.time >= armed_ns
        )
        has_written = any(o.type == "ok" and is_write(o) for o in during)
        return has_written and seen_after(fault).get("reached") == ""
    if fault.f != "power-loss" or fault.type != "ok":
        return False
    states = {"before": "running", "after": "dead"}
    found = ((each, state) for when, state in states.items() for each in fault.value[when].values())
    return all(each == {"process": state, "unsynced": 0} for each, state in found)
