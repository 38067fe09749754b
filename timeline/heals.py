"""Decides whether a heal worked, and at what time. The timeline uses this to end its episodes.

Usually, the probes that the heal itself recorded prove that it worked. If they do not, a later observation of the
cluster can still prove it.
"""

import re
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from sunder.history.cluster_state import ClusterState
from sunder.history.history import History, Operation
from sunder.history.op import BACKUP
from sunder.nemeses.custom import DEAD, UNHEALED, EndCustom
from sunder.nemeses.fault import FAULTS, STARTS, HealPartition, ResetClocks, RestoreLinks, Resume, SettleRing
from sunder.timeline.steps import (
    evidence,
    family_of,
    list_links,
    name_of,
    seen_after,
    seen_before,
    select_snapshots,
)


class Outcome(NamedTuple):
    """What a heal has done on one node."""

    remains: str = ""
    """Describes the part of the fault that is still in place. Empty if the fault has ended."""
    seen_ns: int | None = None
    """The time of the observation that shows the end, if the heal itself does not."""


def judge_heal(history: History, fault: Operation, heal: Operation, node: str) -> Outcome:
    """Returns the outcome of a completed heal on one node.

    For a heal that starts the node, this does not check that the node serves clients. The obligation `node:<name>`
    does.
    """
    kind, seen, unproved = FAULTS[heal.f], seen_after(heal), f"{heal.f} had no visible effect"

    def await_state(is_healed: Callable[[ClusterState], bool], remains: str = unproved) -> Outcome:
        later = select_snapshots(history, heal.end, len(history))
        return next((Outcome(seen_ns=op.end_ns) for op, state in later if is_healed(state)), Outcome(remains))

    if kind is EndCustom and family_of(heal) != BACKUP:
        return Outcome(_custom_remains(fault, heal, node))
    if kind in STARTS:
        return Outcome(str(seen.get("problem") or ""))
    if evidence(heal).get("verified") is True:
        return Outcome()
    if kind is HealPartition and (cut := links_still_cut(heal)):
        links = {str(link): await_state(lambda state, link=link: link not in state.lost) for link in cut}
        if left := [link for link, outcome in links.items() if outcome.remains]:
            return Outcome(f"the partition is only partly healed ({', '.join(left)} still cut)")
        return max(links.values(), key=lambda each: each.seen_ns or 0)
    if kind is RestoreLinks:
        return await_state(lambda state: all(is_sound(link, state) for link in list_links(fault)))
    if kind is Resume:
        paused = f"resume had no visible effect: {node} is still paused"
        is_paused = seen.get(node, "paused") == "paused"
        return (
            await_state(lambda state: state.processes.get(node) != "paused", paused)
            if is_paused
            else Outcome()
        )
    if kind is ResetClocks:
        return await_state(lambda state: not state.clocks)
    if kind is SettleRing:
        why = seen.get("refused") or seen.get("failed") or "no reason is known"
        return Outcome(f"a change of the members was never completed: {why}")
    return Outcome(unproved)


def is_sound(link: tuple[str, str], state: ClusterState) -> bool:
    return state.carries(*link) and ">".join(link) not in (*state.slow, *state.lossy)


def links_still_cut(heal: Operation) -> list[str]:
    """Returns the links, such as `n1>n2`, that were still cut after a partition was healed."""
    if heal.f != "heal-partition":
        return []
    after = seen_after(heal)
    # On real nodes, the evidence lists the lost links. In the simulator, it contains the state of every link.
    lost: Any = after.get("lost")
    if isinstance(lost, list):
        return cast("list[str]", lost)
    return [link for link, state in after.items() if state == "cut"]


def _custom_remains(fault: Operation, heal: Operation, node: str) -> str:
    name, seen = name_of(fault), seen_after(heal)
    if seen.get(node) == DEAD and evidence(heal).get("verified") is not True:
        return f"the fault {name} could not be ended on {node}, because this node is dead"
    usual, during = seen_before(fault), seen_after(fault)
    is_observed = node in usual and node in seen_before(heal) and usual[node] != during.get(node)
    if is_observed and node in seen and seen[node] == during.get(node):
        return (
            f"the fault {name} is still active on {node}: `observe` returns {seen[node]!r} after `heal`, as during "
            f"the fault, and not {usual[node]!r}. Correct `heal`"
        )
    values = (usual, during, seen_before(heal), seen)
    if is_observed and all(node in each for each in values) and not has_reverted(*(v[node] for v in values)):
        return (
            f"the fault {name} may still be active on {node}: `observe` returns {seen[node]!r} after `heal`, and not "
            f"{usual[node]!r} as before the fault. Correct `heal`. If this value never returns by design, such as a "
            "counter or a leader, set `reverts = False`"
        )
    left: Any = seen.get(UNHEALED)
    if evidence(heal).get("verified") is True or (isinstance(left, list) and node not in left):
        return ""
    return (
        f"the fault {name} is still active on {node}: {seen.get('problem') or '`heal` had no visible effect'}"
    )


def has_reverted(usual: Any, during: Any, unhealed: Any, healed: Any) -> bool:
    """Whether a heal has undone a change that its fault made.

    Other parts of the value, such as counters, may keep changing.

    The arguments are what `observe` returned before the fault, after it, before the heal, and after the heal.

    >>> has_reverted("rw, term 3", "ro, term 3", "ro, term 4", "rw, term 5"), has_reverted(0, 9, 9, 5)
    (True, False)
    """
    old, faulty, before, now = map(_parts, (usual, during, unhealed, healed))
    added = faulty - old
    is_removed = bool(added & (before - old)) and not added & (now - old) and now <= old | before
    return healed == usual or bool((old - faulty) & (now - faulty)) or is_removed


def _parts(value: Any) -> Counter[str]:
    if isinstance(value, dict):
        items = cast("dict[Any, Any]", value).items()
        return Counter(f"{key}={part}" for key, each in items for part in _parts(each).elements())
    return Counter(re.findall(r"[^\s,;\[\]]+", str(value)))
