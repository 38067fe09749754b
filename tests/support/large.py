"""Generates large histories of a correct store quickly, with optional anomalies."""

from itertools import count
from random import Random
from typing import Any

import msgspec

from sunder.history.op import Header, Op

NODES = ("n1", "n2", "n3", "n4", "n5")

CAUSAL: dict[str, Any] = {
    "availability": True,
    "lost_writes": "causal",
    "siblings": True,
    "resurrection": True,
    "durability": {"w": 2, "pw": 0},
    "convergence": {"after": "anti-entropy", "bound_seconds": 30.0},
    "sessions": {"n": 3, "r": 2, "w": 2, "pr": 2, "pw": 2},
}

REGISTER: dict[str, Any] = {"availability": True, "linearizability": True}


def journal(
    operations: int,
    *,
    keys: int = 100,
    clients: int = 10,
    registers: bool = False,
    lost: int = 0,
    crashed: int = 0,
    stale: int = 0,
) -> bytes:
    """Returns the content of a journal with about this many client operations.

    There is a single copy of each key, and clients use the context of their last answer. With `registers`, writes have
    no context. The last `lost` acknowledged puts are missing at the end. `crashed` puts never get an answer. The last
    `stale` gets, shortly before the heal, return the first value of their key.
    """
    random = Random(f"0 {operations} {keys} {clients}")
    guarantees = REGISTER if registers else CAUSAL
    config = {"nodes": len(NODES)}
    header = Header(name="large", workload="register", nodes=NODES, guarantees=guarantees, config=config)
    events = [Op("nemesis", "info", "phase", value="safety", index=0)]
    live: dict[str, list[int]] = {f"k{k}": [] for k in range(keys)}
    first: dict[str, list[int]] = {}
    known: dict[tuple[Any, str], list[int]] = {}
    idle, busy, staled = list[Any](range(clients)), list[Op](), set[str]()
    ids, processes = count(1), count(clients)
    crash_every = operations // (crashed + 1)
    now = begun = 0

    def add(op: Op) -> Op:
        events.append(msgspec.structs.replace(op, time=now, index=len(events)))
        return op

    while begun < operations or busy:
        now += random.randrange(20_000, 200_000)
        if idle and begun < operations and (not busy or random.random() < 0.5):
            process, key = idle.pop(random.randrange(len(idle))), f"k{random.randrange(keys)}"
            f, value = ("put", next(ids)) if random.random() < 0.5 else ("get", None)
            meta = {"context": known.get((process, key), [])} if value and not registers else {}
            busy.append(add(Op(process, "invoke", f, key, value, node=NODES[process % 5], meta=meta)))
            begun += 1
            continue
        op = busy.pop(random.randrange(len(busy)))
        process, key = op.process, op.key
        if op.f == "put":
            kept = [] if registers else [v for v in live[key] if v not in op.meta["context"]]
            live[key] = known[process, key] = [*kept, op.value]
            first.setdefault(key, [op.value])
            if crashed and begun % crash_every == 0:
                crashed, process = crashed - 1, next(processes)
                add(op.complete_as("info", op.value))
            else:
                returned: dict[str, Any] = {} if registers else {"returned": live[key]}
                add(op.complete_as("ok", op.value, **returned))
        elif begun >= operations - 4 * stale and key not in staled and len(staled) < stale:
            staled.add(key)
            add(op.complete_as("ok", first[key]))
        else:
            known[process, key] = live[key]
            add(op.complete_as("ok", live[key]))
        idle.append(process)
    for key in sorted(first, key=lambda key: -max(live[key]))[:lost]:
        live[key] = sorted(live[key])[:-1]
    now += 1_000_000
    primaries = {key: [NODES[(k + i) % 5] for i in range(3)] for k, key in enumerate(live)}

    def ask(process: str, f: str, node: str, answer: Any, key: str | None = None, **meta: Any) -> None:
        add(Op(process, "invoke", f, key, node=node, meta=meta))
        add(Op(process, "ok", f, key, answer, node=node, meta=meta))

    def observe(stage: str) -> None:
        for node in NODES:
            ask("probe", "replica", node, {k: live[k] for k in live if node in primaries[k]}, stage=stage)
        for node in NODES:
            ask("probe", "hints", node, [], stage=stage)

    for phase in ("heal", "recovery", "final"):
        add(Op("nemesis", "info", "phase", value=phase))
    if not registers:
        ask("probe", "primaries", "n1", primaries)
        observe("quiet")
    for key, values in live.items():
        now += 1_000
        ask("reader", "get", "n1", values, key, final=True, r=3)
    if not registers:
        observe("read")
    return b"".join(msgspec.json.encode(line) + b"\n" for line in (header, *events))
