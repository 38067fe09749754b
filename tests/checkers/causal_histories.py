"""Random short histories for the checkers of causality and counters. Some contain anomalies."""

from typing import Any

from tiny_histories import KEYS, NODES, Tiny, Writer

from sunder.history.history import History
from sunder.history.op import Header, Op


def _replicas(size: int, wrong: int, seed: int) -> History:
    """Returns a history of registers. Each client has its own replica, which receives the writes of the other clients
    later."""
    w = Writer(seed, wrong)
    log: list[tuple[str, Any]] = []
    """All writes in the order of invocation."""
    taken: dict[int, set[int]] = {p: set() for p in range(4)}
    held: dict[int, dict[str, Any]] = {p: {} for p in range(4)}
    own_first = w.chance(50)
    deletes = w.chance(30)
    waiting: dict[int, Op] = {}
    new = 0
    keys = KEYS if w.chance(70) else KEYS[:1]

    def take(process: int, i: int) -> None:
        if i not in taken[process]:
            taken[process].add(i)
            held[process][log[i][0]] = log[i][1]

    def catch_up(process: int) -> None:
        """Lets a replica receive the writes of the log up to a random position. Sometimes makes a mistake, such as
        receiving only a single write."""
        if w.deviates() and w.chance(30):
            other = w.any([0, 1, 2, 3])
            taken[process], held[process] = set(taken[other]), dict(held[other])
            return
        if w.deviates() and log:
            take(process, w.any(range(len(log))))
            return
        for i in range(w.random.randint(0, len(log))):
            take(process, i)

    for _ in range(size):
        process = w.any([0, 1, 2, 3])
        op = waiting.pop(process, None)
        if op is None:
            f = w.any(["put", "put", "get", "get", "get", "delete" if deletes else "get"])
            if f != "get":
                new += 1
            op = waiting[process] = Op(
                process, "invoke", f, w.any(keys), None if f == "get" else new, node=w.any(NODES)
            )
            w.add(op)
            if f != "get":
                log.append((op.key, new if f == "put" else None))
                if own_first:
                    take(process, len(log) - 1)
            continue
        kind: Any = w.any(["ok"] * 9 + ["info" if op.f != "get" else "fail"])
        if op.f == "get":
            catch_up(process)
            value = held[process].get(op.key)
            if w.deviates():
                old = [v for key, v in log if key == op.key] or [None]
                value = w.any([None, 99, new + 1, w.any(log)[1]]) if log and w.chance(20) else w.any(old)
            shown = [] if value is None else [value]
            if w.deviates() and w.chance(4):
                shown = [*shown, 98]
            w.add(op.complete_as(kind, shown if kind == "ok" else None))
        else:
            if not own_first:
                for i in range(len(log)):
                    take(process, i)
                    if log[i] == (op.key, op.value if op.f == "put" else None):
                        break
            w.add(op.complete_as("fail" if w.deviates() and w.chance(20) else kind, op.value))
            if kind == "info" and w.chance(80):
                # After an operation without an answer, the client usually continues as a new process.
                taken[process] = set()
                held[process] = {}
    return History(Header(nodes=NODES, guarantees={"causal": True}), w.events)


def _counter(size: int, wrong: int, seed: int) -> History:
    """Two counters with positive and negative adds. Some reads return an impossible value."""
    w = Writer(seed, wrong)
    terms = w.any([True, True, {"reads": "final"}])
    sums: dict[Any, int] = {}
    waiting: dict[int, Op] = {}
    odd = w.chance(5)
    for _ in range(size):
        process = w.any([0, 1, 2])
        op = waiting.pop(process, None)
        if op is None:
            f = w.any(["add", "read"])
            value = w.any([1, 1, 2, 5, -1, 0]) if f == "add" else None
            value = "1" if f == "add" and odd and w.chance(20) else value
            meta = {"final": True} if f == "read" and w.chance(50) else {}
            waiting[process] = Op(process, "invoke", f, w.any(["x", None]), value, meta=meta)
            w.add(waiting[process])
        elif op.f == "read":
            value = sums.get(op.key, 0) + (w.any([1, -1, 3, 50]) if w.deviates() else 0)
            w.add(op.complete_as("ok", None if odd and w.chance(20) else value))
        else:
            kind: Any = w.any(["ok"] * 8 + ["info", "info", "fail"])
            if isinstance(op.value, int) and (kind == "ok" or (kind == "info" and w.chance(50))):
                sums[op.key] = sums.get(op.key, 0) + op.value
            w.add(op.complete_as(kind, op.value))
    return History(Header(guarantees={"counter": terms}), w.events)


def _logs(size: int, wrong: int, seed: int) -> History:
    """Returns a history with faults, and with errors in the nodes' logs after them."""
    w = Writer(seed, wrong)
    for _ in range(w.random.randint(0, size)):
        f = w.any(["kill", "fill-disk", "rot", "power-loss", "pause"])
        fault = Op("nemesis", "invoke", f, None, {"nodes": w.some(list(NODES), 2)})
        w.both(fault, w.any(["ok", "ok", "info", "fail"]), {"verified": True})
    words = {
        "disk": ["no space left on device", "cannot fsync log-7: Input/output error"],
        "traceback": ["KeyError: 7", "KeyError: 8", "OSError: 9"],
        "assertion": ["AssertionError: 1"],
        "crash": ["panic: 1"],
    }
    for _ in range(w.any([1, 1, 1, 2, 0])):
        said: dict[str, Any] = {}
        for node in NODES if not (w.deviates() and w.chance(30)) else NODES[1:]:
            said[node] = []
            for line in range(w.random.randint(0, 3) if w.deviates() or w.chance(10) else 0):
                kind = w.any(["disk"] * 4 + list(words)) if w.chance(60) else "disk"
                match: dict[str, Any] = {"line": line, "kind": kind, "text": w.any(words[kind])}
                if w.chance(60):
                    match["at_ns"] = w.random.randint(0, len(w.events) + 1) * 10**6
                    match["between_ns"] = [0, match["at_ns"] + w.any([0, 10**6])]
                if kind == "traceback" and w.chance(50):
                    match["where"] = w.any(["a.py:1 in f", "b.py:2 in g"])
                said[node].append(match)
        w.both(Op("probe", "invoke", "logs"), "ok", said)
    return History(Header(nodes=NODES, world=w.any(["sim", "sim", "docker"])), w.events)


LOGS = Tiny(_logs, 6)
REPLICAS = Tiny(_replicas, 40, (0, 0, 5, 20, 60))
COUNTERS = Tiny(_counter, 24)
