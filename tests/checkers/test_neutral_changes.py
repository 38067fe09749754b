"""The verdict stays the same if a history is changed in ways that do not matter."""

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

import msgspec
import pytest
from causal_histories import COUNTERS, REPLICAS
from hypothesis import given, settings
from hypothesis import strategies as st
from smallest import told
from test_oracles import many
from tiny_histories import ELEMENTS, REGISTERS, SINGLE_VALUES, Tiny

from examples import FEW
from sunder.checkers import running
from sunder.checkers.verdict import ANOMALIES_MAX
from sunder.history.history import History
from sunder.history.op import NEMESIS, PROBE, Op

Change = Callable[[History, Random], History]

OF = {
    **dict.fromkeys(("lost_writes", "siblings", "resurrection", "convergence", "durability", "sessions"), REGISTERS),
    "linearizability": SINGLE_VALUES,
    "causal": REPLICAS,
    "counter": COUNTERS,
    **dict.fromkeys(("set_full", "cart", "availability"), ELEMENTS),
}  # fmt: skip


def remade(history: History, change: Callable[[Op], Op]) -> History:
    return History(history.header, [change(e) for e in history.events])


def is_client(e: Op) -> bool:
    return e.process not in (NEMESIS, PROBE)


def other_processes(history: History, draw: Random) -> History:
    clients = list(dict.fromkeys(e.process for e in history.events if is_client(e)))
    others = dict(zip(clients, draw.sample(range(100, 10_000), len(clients)), strict=True))
    return remade(history, lambda e: msgspec.structs.replace(e, process=others.get(e.process, e.process)))


def other_keys(history: History, draw: Random) -> History:
    others = {"x": draw.choice(["κλειδί", "a key", "0", "y" * 300]), "y": draw.choice(["", "-", "null"])}

    def named(e: Op) -> Op:
        value, meta = e.value, e.meta
        match e.process, e.f:
            case "probe", "replica" | "primaries" if isinstance(value, dict):
                value = {others.get(k, k): v for k, v in value.items()}
            case "probe", "hints" if isinstance(value, list):
                value = [[target, others.get(k, k), ids] for target, k, ids in value]
            case _:
                pass
        if "deleted" in meta:
            meta = meta | {"deleted": [others.get(k, k) for k in meta["deleted"]]}
        key = others.get(e.key, e.key) if is_client(e) else e.key
        return msgspec.structs.replace(e, key=key, value=value, meta=meta)

    return remade(history, named)


def other_ids(history: History, draw: Random) -> History:
    kind = draw.choice([lambda v: v + 1_000, lambda v: f"id {v}", lambda v: v + 0.5, lambda v: 10**20 + v])

    def named(v: Any) -> Any:
        return kind(v) if v.__class__ is int else v

    def renamed(e: Op) -> Op:
        value, meta = e.value, e.meta
        match e.process, e.f:
            case "probe", "replica" if isinstance(value, dict):
                value = {k: [named(v) for v in ids] for k, ids in value.items()}
            case "probe", "hints" if isinstance(value, list):
                value = [[target, k, [named(v) for v in ids]] for target, k, ids in value]
            case "probe" | "nemesis", _:
                pass
            case _:
                value = [named(v) for v in value] if isinstance(value, list) else named(value)
        for name in ("context", "returned"):
            if name in meta:
                meta = meta | {name: [named(v) for v in meta[name]]}
        return msgspec.structs.replace(e, value=value, meta=meta)

    return remade(history, renamed)


def a_later_clock(history: History, draw: Random) -> History:
    """Changes all times by the same amount.

    Does nothing if nodes were observed before the first repair. In this case, times must count from the beginning of
    the run.
    """
    probes = [e.index for e in history.events if e.process == PROBE]
    healed = [o.complete.index for o in history.nemesis if o.complete] + [*history.phases.values()]
    if probes and min(healed, default=len(history.events)) > min(probes):
        return history
    later_ns = draw.choice([-(10**15), 10**15, 1])
    return remade(history, lambda e: msgspec.structs.replace(e, time=e.time + later_ns))


def failures_more(history: History, draw: Random) -> History:
    """Adds failed requests and unanswered reads of other clients."""
    events = list(history.events)
    element = history.header.workload == "" and any(e.f in ("add", "read") for e in events)
    names = ["add", "read"] if element else ["put", "get", "delete"]
    for i in range(3):
        f = draw.choice(names)
        process = f"another {i}"
        value = None if f in ("get", "read") else 5_000 + i
        meta = {"context": []} if f in ("put", "delete") else {}
        asked = Op(process, "invoke", f, "x", value, meta=meta)
        at = draw.randint(0, len(events))
        more = (
            [asked, asked.complete_as("fail", value)] if value is not None or draw.random() < 0.5 else [asked]
        )
        near = events[min(at, len(events) - 1)].time if events else 0
        events[at:at] = [msgspec.structs.replace(e, time=near) for e in more]
    return History(history.header, events)


def neighbours_swapped(history: History, draw: Random) -> History:
    """Swaps adjacent events of different clients and different keys."""
    events = list(history.events)
    for _ in range(len(events)):
        i = draw.randrange(len(events)) if events else 0
        if i + 1 >= len(events):
            continue
        a, b = events[i], events[i + 1]
        if is_client(a) and is_client(b) and a.key != b.key and a.process != b.process:
            at_ns = (a.time, b.time)
            events[i] = msgspec.structs.replace(b, time=at_ns[0])
            events[i + 1] = msgspec.structs.replace(a, time=at_ns[1])
    return History(history.header, events)


CHANGES: dict[str, Change] = {
    c.__name__.replace("_", " "): c
    for c in (other_processes, other_keys, other_ids, a_later_clock, failures_more, neighbours_swapped)
}
NOT_NEUTRAL = {
    ("counter", "other ids"): "an element is how much is added",
    (
        "counter",
        "failures more",
    ): "an add of a number is no read, but a counter nobody read may be valid or not",
}


def said(name: str, history: History) -> tuple[Any, ...]:
    verdict = running.run_checker(name, history)
    kinds = Counter(a.kind for a in verdict.anomalies) if len(verdict.anomalies) < ANOMALIES_MAX else None
    return verdict.valid, verdict.judged, kinds, verdict.evidence.get("kinds")


def hold(name: str, change: Change, of: Tiny) -> None:
    @settings(parent=many, max_examples=FEW // 4)
    @given(of.histories(), st.integers(0, 2**32))
    def unmoved(history: History, seed: int) -> None:
        def same(less: History) -> None:
            assert said(name, change(less, Random(seed))) == said(name, less)

        told(history, same)

    unmoved()


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("name", OF)
def test_a_change_without_meaning_keeps_the_verdict(name: str, change: str) -> None:
    if (name, change) not in NOT_NEUTRAL:
        hold(name, CHANGES[change], OF[name])
