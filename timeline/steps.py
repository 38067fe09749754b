"""Reads what the history says about a single step of the nemesis. Other tools record steps in their own formats."""

from bisect import bisect_left
from typing import Any, NamedTuple

from sunder.history.cluster_state import ClusterState, read_state
from sunder.history.history import History, Operation
from sunder.history.op import FIRST_START
from sunder.history.values import as_list, as_mapping

Subject = str | int
"""The name of a node, or the number of a client."""

UNCONFIRMED = "unconfirmed"
"""The evidence entry that says why the fault is not confirmed to have reached the database, although sunder saw its effect."""


PRINTED = "printed"
"""The evidence entry that marks the evidence of a user's fault as only the output of a command."""


CANDIDATES = "candidates"
"""The field of the evidence with further failpoints that a fault could have used."""


INJECTION = "injection"
"""The entry in the evidence of a fault at a failpoint that says in words where the thread was held, and how long."""


def description(step: Operation) -> dict[str, Any]:
    """Returns the fields of a fault or a heal."""
    return as_mapping(step.invoke.value)


def evidence(step: Operation) -> dict[str, Any]:
    """Returns what was observed when a fault was injected or healed. It is empty if the step has failed."""
    return as_mapping(step.value) if step.type == "ok" else {}


def seen_before(step: Operation) -> dict[str, Any]:
    """Returns what probes saw before a step."""
    return as_mapping(evidence(step).get("before"))


def seen_after(step: Operation) -> dict[str, Any]:
    """Returns what probes saw after a step."""
    return as_mapping(evidence(step).get("after"))


def list_subjects(step: Operation) -> list[Subject] | None:
    """Returns the nodes or the clients that a step names, including the ends of links. None if it concerns all."""
    named: list[Any] = []
    for name, value in description(step).items():
        if name in ("nodes", "clients"):
            named += as_list(value)
        elif name in ("blocked", "links"):
            named += [end for link in as_list(value) for end in as_list(link)]
        elif name in ("offsets_ns", "rates_ppm"):
            named += as_mapping(value)
        elif name in ("node", "dead"):
            named.append(value)
    if not named and "nodes" not in description(step):
        return None
    return [*dict.fromkeys(each for each in named if isinstance(each, Subject))]


def family_of(fault: Operation) -> str:
    return str(fault.invoke.meta.get("family"))


def name_of(fault: Operation) -> str:
    """Returns the name of a fault. If a user has defined the fault, this is the name that the user chose."""
    return family_of(fault) if fault.f == "custom" else fault.f


def describe_failpoint(fault: Operation) -> str:
    """Returns an addition to the name of a fault, such as " (killed in `wal.sync`, after 12 ms)". Most faults have none."""
    said = seen_after(fault).get(INJECTION) if family_of(fault) in ("failpoint", FIRST_START) else None
    return f" ({said})" if isinstance(said, str) else ""


def find_injection(history: History, fault: Operation) -> tuple[int, int] | None:
    """Returns the index of the event and the time (in nanoseconds) at which a fault or heal took effect. Returns None
    if the injection or heal never finished.

    This moment is usually earlier than the recorded completion, because the harness examines the nodes before it
    records the completion.
    """
    if fault.complete is None:
        return None
    injected_ns = evidence(fault).get("injected_ns")
    if not isinstance(injected_ns, int) or not fault.invoke.time <= injected_ns <= fault.complete.time:
        return fault.complete.index, fault.complete.time
    first, last = fault.index + 1, fault.complete.index
    return bisect_left(
        range(last), injected_ns, first, key=lambda index: history.event(index).time
    ), injected_ns


def list_links(fault: Operation) -> list[tuple[str, str]]:
    """Returns the links that a fault cuts or impairs."""
    return [(a, b) for a, b in description(fault).get("blocked") or description(fault).get("links") or ()]


def list_nodes(fault: Operation) -> list[str]:
    return description(fault).get("nodes") or []


class Snapshot(NamedTuple):
    """An observation of all nodes and links."""

    op: Operation
    state: ClusterState


def list_snapshots(history: History) -> list[Snapshot]:
    return [
        Snapshot(op, state)
        for op in history.select_observations("cluster-state")
        if (state := read_state(op.value))
    ]


def select_snapshots(history: History, first: int, last: int) -> list[Snapshot]:
    snapshots = history.once(list_snapshots)
    begin, end = (
        bisect_left(snapshots, index, key=lambda snapshot: snapshot.op.index) for index in (first, last)
    )
    return snapshots[begin:end]
