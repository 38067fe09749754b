"""Random histories of a few operations, some with anomalies.

Hypothesis draws only the size, the percentage of mistakes, and a seed. If it drew every choice, most histories would
be empty.
"""

from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

import msgspec
from hypothesis import strategies as st

from sunder.history.history import History
from sunder.history.op import Header, Op

NODES = ("n1", "n2", "n3")
KEYS = ("x", "y")

GUARANTEES: tuple[dict[str, Any], ...] = (
    {},
    {"lost_writes": "causal", "convergence": {"after": "full-read", "bound_seconds": 0.02}},
    {"lost_writes": "lww", "convergence": {"after": "full-read", "bound_seconds": 1}},
    {"lost_writes": "lww-skewed", "convergence": {"after": "delivery"}},
    {"lost_writes": "causal", "convergence": {"after": "handoff", "bound_seconds": 0.02}},
    {"sessions": {"n": 3, "r": 2, "w": 2, "pr": 2, "pw": 2}, "durability": {"w": 2, "pw": 0}},
    {"sessions": {"n": 3, "r": 2, "w": 2, "pr": 1, "pw": 1, "strict": True, "regular": True}},
    {"sessions": {"n": 3, "r": 1, "w": 3, "pr": 0, "pw": 3, "strict": True, "blocking": False}},
    {
        "lost_writes": "causal",
        "convergence": {"after": "anti-entropy", "bound_seconds": 1, "comes_to_rest": True},
    },
    {"lost_writes": "causal", "convergence": {"after": "anti-entropy", "reaps": True}},
    {"lost_writes": "lww", "convergence": {"after": "full-read", "bound_seconds": 0.02, "reaps": True}},
    {"lost_writes": "causal", "convergence": {"after": "full-read", "delivery": False, "one_ring": True}},
)
WORLDS: tuple[dict[str, Any], ...] = ({}, {}, {}, {"families": ("clock",)}, {"world": "docker"})
"""Headers of runs in which clocks agree, and of runs in which they may differ. If they differ, a value may expire at
any time."""


class Tiny(NamedTuple):
    """Generates histories. `make` gets the size, the percentage of mistakes, and a seed."""

    make: Callable[[int, int, int], History]
    size_max: int = 30
    wrong: tuple[int, ...] = (0, 5, 20, 60)

    def histories(self) -> st.SearchStrategy[History]:
        return st.builds(
            self.make, st.integers(0, self.size_max), st.sampled_from(self.wrong), st.integers(0, 2**32)
        )

    def drawn(self, seed: int) -> History:
        draw = Random(seed)
        return self.make(draw.randint(0, self.size_max), draw.choice(self.wrong), draw.getrandbits(32))


class Writer:
    def __init__(self, seed: int, wrong: int) -> None:
        self.random = Random(seed)
        self.wrong = wrong
        """The percentage of answers that are wrong."""
        self.events: list[Op] = []

    def chance(self, percent: int) -> bool:
        return self.random.randrange(100) < percent

    def deviates(self) -> bool:
        return self.chance(self.wrong)

    def any(self, values: Any) -> Any:
        return self.random.choice(values)

    def some(self, values: list[Any], most: int = 3) -> list[Any]:
        return [self.any(values) for _ in range(self.random.randint(0, most))] if values else []

    def add(self, op: Op) -> None:
        self.events.append(
            Op(
                op.process,
                op.type,
                op.f,
                op.key,
                op.value,
                op.error,
                op.node,
                op.meta,
                len(self.events) * 10**6,
            )
        )

    def both(self, op: Op, kind: Any, value: Any = None, **meta: Any) -> None:
        self.add(op)
        self.add(op.complete_as(kind, value, **meta))


def register_histories() -> st.SearchStrategy[History]:
    """Registers with contexts and siblings, final reads, and observations of single nodes."""
    return REGISTERS.histories()


def _register(size: int, wrong: int, seed: int) -> History:
    w = Writer(seed, wrong)
    # In histories of other tools, a final read may overlap other operations.
    early = w.chance(25)
    quorums, reused = w.chance(25), w.chance(5)
    ids: dict[str, list[int]] = {key: [] for key in KEYS}
    contexts: dict[int, list[int]] = {}
    covered: set[int] = set()
    waiting: dict[int, Op] = {}
    new = 0

    def shown(key: str) -> list[Any]:
        """Returns the values that a read should return. Sometimes returns wrong ones instead."""
        right = [v for v in ids[key] if v not in covered]
        if not w.deviates():
            return right
        match w.any(["one less", "rolled back", "anything"]):
            case "one less":
                return right[1:] if w.chance(50) else right[:-1]
            case "rolled back" if right:
                return right[:-1] + contexts[right[-1]]
            case _:
                return w.some(ids[key] + right + ([99] if w.chance(5) else []))

    for step in range(size + 3):
        process = w.any([0, 1, 2]) if step < size else step - size
        if step >= size and (process not in waiting or w.chance(20)):
            continue  # at the end, most open operations complete
        if process in waiting:
            op = waiting.pop(process)
            kind = w.any(["ok"] * 8 + ["info", "info", "fail"])
            if kind == "info" and op.f == "get":
                kind = "fail"
            value = shown(op.key) if op.f == "get" and kind == "ok" else op.value
            meta: dict[str, Any] = {}
            if kind == "fail" and op.f == "put" and op.value in ids[op.key] and not w.deviates():
                ids[op.key].remove(op.value)
            if kind == "ok" and w.chance(1):
                meta["truncated"] = True
            if kind == "ok" and op.f != "get" and w.chance(50):
                meta["returned"] = shown(op.key)
            w.add(op.complete_as(kind, value, **meta))
            continue
        key = w.any(KEYS) if w.chance(30) else KEYS[0]
        f = w.any(["put", "put", "put", "get", "delete"])
        meta = {}
        value = None
        if f != "get":
            new += 1
            value = new
            live = [v for v in ids[key] if v not in covered]
            context = live if w.chance(50) else w.some(ids[key] + ([new + 1] if w.deviates() else []))
            meta = {"context": list(dict.fromkeys(context))}
            contexts[new] = context
            if w.chance(80):
                covered.update(context)
            if f == "put":
                ids[key].append(new)
                if w.chance(10):
                    meta["ttl_seconds"] = w.any([0.001, 0.02, 100])
                if reused and ids[key] and w.deviates():
                    value = w.any(ids[key])
        if quorums and w.chance(50):
            names = ("r", "pr") if f == "get" else ("w", "pw")
            meta |= {name: w.any([0, 1, 2, 3]) for name in names if w.chance(70)}
        if f == "get" and early and w.chance(30):
            meta["final"] = True
        op = Op(process, "invoke", f, key, value, node=w.any(NODES), meta=meta)
        waiting[process] = op
        w.add(op)
    for _ in range(w.any([0, 1, 2])):
        _hints(w, ids, None)
    if w.chance(70):
        w.add(Op("nemesis", "info", "phase", None, "heal"))
    if w.chance(40):
        w.both(Op("nemesis", "invoke", "restart", None, {}, meta={"heal": True}), "ok", {"verified": True})
    primaries = {key: list(NODES[:2]) for key in KEYS}
    if w.chance(90):
        w.both(Op("probe", "invoke", "primaries", node="n1"), "ok", primaries)
    _take_snapshots(w, ids, shown, "quiet")
    for key in KEYS:
        for _ in range(2 if w.chance(10) else 1):
            if w.chance(30 if early else 95):
                op = Op("reader", "invoke", "get", key, meta={"final": True})
                ok = not (w.deviates() and w.chance(30))
                w.both(op, "ok" if ok else "fail", shown(key) if ok else None)
    if w.chance(20):
        op = Op("nemesis", "invoke", "settle-ring", None, {}, meta={"heal": True})
        w.both(op, "ok", {"verified": not w.deviates()})
    _take_snapshots(w, ids, shown, "read")
    sent = dict.fromkeys(NODES, 3)
    for _ in range(w.any([0, 2, 3, 4])):
        for node in NODES:
            sent[node] += w.deviates()
            w.both(
                Op("probe", "invoke", "exchanged", node=node, meta={"stage": "rest"}),
                "ok",
                sent[node],
                stage="rest",
            )
    return History(Header(nodes=NODES, guarantees=w.any(GUARANTEES), **w.any(WORLDS)), w.events)


def _hints(w: Writer, ids: dict[str, list[int]], stage: str | None) -> None:
    meta = {"stage": stage} if stage else {}
    node = w.any(NODES)
    held = [[w.any(NODES[:2]), key, w.some(ids[key], 2)] for key in KEYS if ids[key] and w.chance(30)]
    w.both(Op("probe", "invoke", "hints", node=node, meta=meta), "ok", held)


def _take_snapshots(
    w: Writer, ids: dict[str, list[int]], shown: Callable[[str], list[Any]], stage: str
) -> None:
    """Adds observations of hints and replicas to the history. At random, swaps their order or leaves them out."""
    order = ["hints", "replica"] if w.chance(80) else ["replica", "hints"]
    if w.chance(10):
        return
    right = {key: shown(key) for key in KEYS}
    for f in order:
        for node in NODES:
            op = Op("probe", "invoke", f, node=node, meta={"stage": stage})
            if w.deviates() and w.chance(15):
                w.both(op, "fail")
            elif f == "hints":
                pending = [[NODES[0], "x", ids["x"][-1:]]] if ids["x"] and w.chance(w.wrong // 3) else []
                w.both(op, "ok", pending, stage=stage)
            else:
                held = {key: shown(key) if w.deviates() else right[key] for key in KEYS}
                deleted = [key for key in KEYS if w.deviates() and w.chance(30)]
                w.both(op, "ok", held, stage=stage, **({"deleted": deleted} if deleted else {}))


def element_histories() -> st.SearchStrategy[History]:
    """Sets with two keys. Some histories have phases and final reads."""
    return ELEMENTS.histories()


def _elements(size: int, wrong: int, seed: int) -> History:
    w = Writer(seed, wrong)
    # In histories of other tools, a final read may overlap other operations.
    early = w.chance(25)
    waiting: dict[int, Op] = {}
    there: dict[str, list[int]] = {key: [] for key in KEYS}
    removed: set[int] = set()
    new = 0

    def shown(key: str) -> list[int]:
        right = [v for v in there[key] if v not in removed]
        return w.some(there[key] + right + ([99] if w.chance(5) else [])) if w.deviates() else right

    phases = w.chance(60)
    for step in range(size + 3):
        process = w.any([0, 1, 2]) if step < size else step - size
        if step >= size and (process not in waiting or w.chance(20)):
            continue
        if process in waiting:
            op = waiting.pop(process)
            kind = w.any(["ok"] * 8 + ["info", "info", "fail"])
            if op.f == "read":
                w.add(op.complete_as("fail") if kind != "ok" else op.complete_as("ok", shown(op.key)))
            elif op.f == "remove" and kind == "ok":
                observed = w.chance(80)
                if observed:
                    removed.add(op.value)
                w.add(op.complete_as(kind, op.value, observed=observed))
            else:
                if kind == "fail" and not w.deviates():
                    there[op.key].remove(op.value) if op.f == "add" else None
                w.add(op.complete_as(kind, op.value))
            continue
        key = w.any(KEYS) if w.chance(30) else KEYS[0]
        f = w.any(["add", "add", "read", "remove"])
        value = None
        if f == "add":
            new += 1
            value = new
            there[key].append(new)
        elif f == "remove":
            value = w.any(there[key]) if there[key] else 1
        meta = {"final": True} if f == "read" and early and w.chance(40) else {}
        waiting[process] = Op(process, "invoke", f, key, value, meta=meta)
        w.add(waiting[process])
    if phases:
        w.add(Op("nemesis", "info", "phase", None, "final"))
    for key in KEYS:
        for _ in range(2 if w.chance(10) else 1):
            if w.chance(30 if early else 95):
                op = Op("reader", "invoke", "read", key, meta={"final": True} if w.chance(90) else {})
                ok = not (w.deviates() and w.chance(30))
                w.both(op, "ok" if ok else "fail", shown(key) if ok else None)
    return History(Header(nodes=NODES), w.events)


def single_value_histories() -> st.SearchStrategy[History]:
    """One register whose operations take effect at random moments. Some values are written again."""
    return SINGLE_VALUES.histories()


def _single_value(size: int, wrong: int, seed: int) -> History:
    w = Writer(seed, wrong)
    asked = w.any([["get", "put"], ["get", "put", "delete"], ["get", "get", "put", "delete", "cas"]])
    again = w.chance(40)
    waiting: dict[int, Op] = {}
    answers: dict[int, Any] = {}
    """Maps a process to the right answer, once its operation has taken effect."""
    value: Any = None
    written: list[Any] = [None]
    last = 0

    def take_effect(process: int) -> None:
        nonlocal value
        op = waiting[process]
        match op.f:
            case "get":
                answers[process] = value
            case "cas":
                answers[process] = op.value[0] == value
                value = op.value[1] if op.value[0] == value else value
            case _:
                value = answers[process] = op.value if op.f == "put" else None
        written.append(value)

    for _ in range(size):
        process = w.any([0, 1, 2])
        if process not in waiting:
            f = w.any(asked)
            last += 1
            new = w.any([1, 2, 3]) if again else last
            argument = [w.any(written[-3:]), new] if f == "cas" else new if f == "put" else None
            waiting[process] = Op(process, "invoke", f, "x", argument)
            w.add(waiting[process])
        elif process not in answers and w.chance(60):
            take_effect(process)
        else:
            is_wrong = w.deviates()
            if process not in answers and not is_wrong and w.chance(70):
                take_effect(process)
            op = waiting.pop(process)
            answer = answers.pop(process, None)
            unknown = w.chance(15)
            if op.f == "get":
                shown = w.any([*written, *written, 77]) if is_wrong else answer
                shown = [shown, 9] if is_wrong and w.chance(10) else [] if shown is None else [shown]
                w.add(op.complete_as("fail") if unknown else op.complete_as("ok", shown))
            else:
                done = answer if op.f == "cas" else True
                kind = "info" if unknown else "ok" if done or is_wrong else "fail"
                w.add(op.complete_as("fail" if is_wrong and w.chance(20) else kind, op.value))
    return History(Header(nodes=NODES), w.events)


FAMILIES = ("kill", "partition", "pause")


def _faults(size: int, wrong: int, seed: int) -> History:
    w = Writer(seed, wrong)
    wanted = tuple(f for f in FAMILIES if w.chance(60))
    for _ in range(size):
        f = w.any(FAMILIES)
        blocked = [["n1", "n2"], ["n2", "n1"]][: w.any([1, 2])]
        asked = {"blocked": blocked} if f == "partition" and not (w.deviates() and w.chance(20)) else {}
        meta: dict[str, Any] = {"family": f if not w.deviates() else w.any([None, "disk"])}
        if w.chance(30):
            meta["heal"] = True
        fault = Op("nemesis", "invoke", f, None, asked, meta=meta)
        at = len(w.events)
        if w.chance(10):
            enclosing = Op("nemesis", "invoke", "quiesce", None, {}, meta={"heal": True})
            w.add(enclosing)
            w.both(fault, "ok", {"verified": True, "fired": 1})
            w.add(enclosing.complete_as("ok", {"verified": True}))
            continue
        match w.any(["told"] * 7 + ["refused", "silent", "odd"]):
            case "told":
                seen = {"before": 1, "after": w.any([1, 2]), "fired": w.any([0, 1, None])}
                w.both(fault, "ok", {"verified": not w.deviates(), **seen})
            case "refused":
                w.add(fault)
                w.add(msgspec.structs.replace(fault, type=w.any(["fail", "info"]), error="no such node"))
            case "silent":
                w.both(fault, w.any(["info", "fail"]))
            case _:
                w.both(fault, "ok", w.any([None, 7, "verified", []]))
        if w.chance(50):
            lost = [f"{a}>{b}" for a, b in blocked if not w.deviates()]
            seen = w.any([{"lost": lost}] * 4 + [{"unseen": lost}, {"lost": 7}])
            when = {"when": w.any(["after"] * 4 + ["before"]), "fault": at if not w.deviates() else None}
            w.both(Op("probe", "invoke", "cluster-state", meta=when), "ok", seen)
        if w.deviates() and w.chance(10):
            w.add(Op("nemesis", "info", "left-out", None, {"fault": f, "at_ns": w.any([None, 10**9])}))
    config = {"faults": "a schedule"} if w.chance(40) else {}
    return History(Header(nodes=NODES, families=wanted, config=config), w.events)


REGISTERS = Tiny(_register)
ELEMENTS = Tiny(_elements)
SINGLE_VALUES = Tiny(_single_value, 22, (0, 0, 5, 20, 60))
FAULTS = Tiny(_faults, 8, (0, 5, 20, 60))
