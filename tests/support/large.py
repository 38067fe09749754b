"""Generates large histories of a correct store quickly, with optional anomalies."""

from __future__ import annotations

from random import Random
from typing import Any

import msgspec

from sunder.history.op import Header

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
    writes: float = 0.5,
    lost: int = 0,
    crashed: int = 0,
    stale: int = 0,
    seed: int = 0,
) -> bytes:
    """Returns the content of a journal with about this many client operations.

    There is a single copy of each key, and clients use the context of their last answer. With `registers`, writes have
    no context. The last `lost` acknowledged puts are missing at the end. `crashed` puts never get an answer. The last
    `stale` gets, shortly before the heal, return the first value of their key.
    """
    random = Random(f"{seed} {operations} {keys} {clients}")
    guarantees = REGISTER if registers else CAUSAL
    header = Header(
        name="large",
        workload="register",
        seed=seed,
        nodes=NODES,
        guarantees=guarantees,
        config={"nodes": len(NODES)},
    )
    encode = msgspec.json.encode
    lines: list[bytes] = [encode(header)]
    append = lines.append
    live: list[list[int]] = [[] for _ in range(keys)]
    first: list[int] = [0] * keys
    names = [f"k{k}" for k in range(keys)]
    idle = list(range(clients))
    busy: list[tuple[int, int, int, bytes, tuple[int, ...]]] = []
    known: dict[tuple[int, int], tuple[int, ...]] = {}
    now = 0
    next_id = 1
    next_process = clients
    crash_every = operations // (crashed + 1) if crashed else 0
    stale_from = operations - stale * 4 if stale else operations
    staled: set[int] = set()

    def line(process: Any, type: str, f: str, key: str, rest: bytes, node: str, meta: bytes) -> None:
        append(
            b'{"process":%s,"type":"%s","f":"%s","key":"%s"%s,"node":"%s"%s,"time":%d,"index":%d}'
            % (
                str(process).encode() if isinstance(process, int) else b'"' + process.encode() + b'"',
                type.encode(),
                f.encode(),
                key.encode(),
                rest,
                node.encode(),
                b',"meta":{' + meta + b"}" if meta else b"",
                now,
                len(lines) - 1,
            )
        )

    append(b'{"process":"nemesis","type":"info","f":"phase","value":"safety","index":0}')
    begun = 0
    while begun < operations or busy:
        now += random.randrange(20_000, 200_000)
        if idle and begun < operations and (not busy or random.random() < 0.5):
            process = idle.pop(random.randrange(len(idle)))
            key = random.randrange(keys)
            node = NODES[process % 5]
            if random.random() < writes:
                value = next_id
                next_id += 1
                context = () if registers else known.get((process, key), ())
                meta = b"" if registers else b'"context":[' + ",".join(map(str, context)).encode() + b"]"
                line(process, "invoke", "put", names[key], b',"value":%d' % value, node, meta)
                busy.append((process, key, value, meta, context))
            else:
                line(process, "invoke", "get", names[key], b"", node, b"")
                busy.append((process, key, 0, b"", ()))
            begun += 1
            continue
        process, key, value, meta, context = busy.pop(random.randrange(len(busy)))
        node = NODES[process % 5]
        if value:
            there = live[key]
            if registers:
                live[key] = [value]
            else:
                live[key] = [v for v in there if v not in context] + [value]
            first[key] = first[key] or value
            if crash_every and begun % crash_every == 0 and crashed:
                crashed -= 1
                line(process, "info", "put", names[key], b',"value":%d' % value, node, meta)
                process = next_process
                next_process += 1
            else:
                known[process, key] = tuple(live[key])
                returned = (
                    b""
                    if registers
                    else b',"meta":{"returned":[' + ",".join(map(str, live[key])).encode() + b"]}"
                )
                line(process, "ok", "put", names[key], b',"value":%d' % value, node, returned[9:-1])
        else:
            shown = live[key]
            if (
                begun >= stale_from
                and key not in staled
                and len(staled) < stale
                and shown[:1] != first[key : key + 1]
            ):
                staled.add(key)
                shown = [first[key]]
            else:
                known[process, key] = tuple(shown)
            line(
                process,
                "ok",
                "get",
                names[key],
                b',"value":[' + ",".join(map(str, shown)).encode() + b"]",
                node,
                b"",
            )
        idle.append(process)
    for victim in sorted((k for k in range(keys) if live[k]), key=lambda k: -max(live[k]))[:lost]:
        live[victim].remove(max(live[victim]))
    now += 1_000_000

    def remark(
        type: str, f: str, value: Any, node: str | None = None, process: str = "probe", **meta: Any
    ) -> None:
        op: dict[str, Any] = {
            "process": process,
            "type": type,
            "f": f,
            "value": value,
            "node": node,
            "meta": meta,
        }
        kept = {name: v for name, v in op.items() if v is not None and (v or name != "meta")}
        append(encode({**kept, "time": now, "index": len(lines) - 1}))

    def observe(stage: str) -> None:
        for number, node in enumerate(NODES):
            held = {names[k]: live[k] for k in range(keys) if number in _primaries(k)}
            remark("invoke", "replica", None, node, stage=stage)
            remark("ok", "replica", held, node, stage=stage)
        for node in NODES:
            remark("invoke", "hints", None, node, stage=stage)
            remark("ok", "hints", [], node, stage=stage)

    for phase in ("heal", "recovery", "final"):
        remark("info", "phase", phase, process="nemesis")
    if not registers:
        remark("invoke", "homes", None, "n1")
        remark("ok", "homes", {names[k]: [NODES[i] for i in _primaries(k)] for k in range(keys)}, "n1")
        observe("quiet")
    for key in range(keys):
        now += 1_000
        line("reader", "invoke", "get", names[key], b"", "n1", b'"final":true,"r":3')
        shown = b',"value":[' + ",".join(map(str, live[key])).encode() + b"]"
        line("reader", "ok", "get", names[key], shown, "n1", b'"final":true,"r":3')
    if not registers:
        observe("read")
    return b"\n".join(lines) + b"\n"


def _primaries(key: int) -> tuple[int, int, int]:
    return (key % 5, (key + 1) % 5, (key + 2) % 5)
