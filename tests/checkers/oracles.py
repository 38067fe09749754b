"""Slow and simple versions of the checkers. Tests compare the checkers with them, on tiny histories.

Every function returns the right verdict, and all anomalies as (kind, key, subject). It shares only the class History
with the checkers.
"""

from typing import Any, cast

import msgspec

from sunder.checkers.verdict import Valid
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import LEFT_OUT, NEMESIS, PROBE

Found = set[tuple[str, Any, Any]]


class Expected(msgspec.Struct, frozen=True):
    """The verdict that a checker must give, and all anomalies that it must report."""

    valid: Valid
    found: Found


def _expected(found: Found, undecided: bool) -> Expected:
    return Expected(Valid.INVALID if found else Valid.UNKNOWN if undecided else Valid.VALID, found)


def options(history: History, checker: str) -> dict[str, Any]:
    """Returns the options of the guarantee that this checker judges."""
    guaranteed: Any = history.header.guarantees.get(checker)
    return guaranteed if isinstance(guaranteed, dict) else {}


# The version graph.


def _keys(history: History) -> list[Any]:
    keys = [o.key for o in history.client if o.f in ("get", "put", "delete")]
    held = [
        key
        for name in ("quiet", "read")
        for o in history.select_observations("replica", name)
        for key in o.value
    ]
    return list(dict.fromkeys(keys + held))


def _puts(history: History, key: Any) -> dict[Any, Operation]:
    return {o.invoke.value: o for o in history.client if o.f == "put" and o.key == key}


def _context(puts: dict[Any, Operation], write: Operation) -> set[Any]:
    """Returns the ids that the write replaced directly. They must have been put before it."""
    if not write.possible:
        return set()
    return {v for v in write.invoke.meta.get("context") or () if v in puts and puts[v].index < write.index}


def _anc(puts: dict[Any, Operation], ids: set[Any]) -> set[Any]:
    """Returns these values, and all older values that they replaced directly or through other puts."""
    reached = set(ids)
    while True:
        more = {v for id in reached if id in puts for v in _context(puts, puts[id])} - reached
        if not more:
            return reached
        reached |= more


def _deletes(history: History, key: Any, *types: str) -> list[Operation]:
    return [o for o in history.client if o.f == "delete" and o.key == key and o.type in types]


def _replies(history: History, key: Any) -> list[tuple[Operation, list[Any]]]:
    replies: list[tuple[Operation, list[Any]]] = []
    for o in history.client:
        if o.key != key or o.complete is None or o.type != "ok":
            continue
        if o.f == "get":
            replies.append((o, list(o.value)))
        elif o.f in ("put", "delete") and "returned" in o.complete.meta:
            replies.append((o, list(o.complete.meta["returned"])))
    return replies


def _finals(history: History, key: Any) -> list[tuple[Operation, list[Any]]]:
    return [(o, ids) for o, ids in _replies(history, key) if o.f == "get" and o.invoke.meta.get("final")]


def _truncated(history: History, key: Any, answer: Operation | None = None) -> bool:
    """Whether an operation has reported a truncation. With an `answer`, it must have begun before that one ended."""
    ops = (o for o in history.client if o.key == key and (answer is None or o.index < answer.end))
    return any(o.type == "ok" and o.meta.get("truncated") for o in ops)


def _is_excused(history: History, key: Any, v: Any, answer: Operation) -> bool:
    """Whether a clock of two entries may have been full without that of v, before this answer."""
    puts = _puts(history, key)
    if v not in puts or not _truncated(history, key, answer):
        return False
    put, context = puts[v], _context(puts, puts[v]) if puts[v].possible else ()
    since = [(o, ids) for o, ids in _replies(history, key) if o.end > put.index]
    has_tombstone = any(o.meta.get("tombstone") and o.index < answer.end for o, _ in since)
    writes = [p for p in puts.values() if p.possible and p is not put] + _deletes(history, key, "ok", "info")
    rivals = sum(bool(p.invoke.meta.get("ttl_seconds")) and p.index < answer.end for p in puts.values())
    rivals *= max(1, len(history.header.nodes))
    for w in writes:
        is_known = w.f == "put" and w.invoke.value in _anc(puts, context)
        is_older = is_known or any(w.complete and w.complete.index < puts[each].index for each in context)
        is_shown = w.f == "put" and any(w.invoke.value in ids for _, ids in since)
        if not is_older or is_shown or _are_close(history, w, put):
            rivals += w.index < answer.end
        else:
            rivals += w.f == "delete" and has_tombstone
    return rivals >= 2


def _are_close(history: History, earlier: Operation, later: Operation) -> bool:
    """Whether the clocks in containers may misorder two writes. These histories have no faults on clocks."""
    apart_ns = later.invoke.time - (earlier.complete or earlier.invoke).time
    return history.header.world == "docker" and apart_ns < 1e6


# Observations of single nodes.


def _replicas(history: History, stage: str) -> dict[str | None, Operation]:
    return {o.node: o for o in history.select_observations("replica", stage)}


def _hints(history: History, stage: str) -> dict[str | None, Operation]:
    return {o.node: o for o in history.select_observations("hints", stage)}


def _primaries(history: History) -> dict[Any, list[str]]:
    seen = history.select_observations("primaries")
    return seen[-1].value if seen else {}


def _last(history: History) -> dict[str | None, Operation]:
    if _replicas(history, "read") or _hints(history, "read"):
        return _replicas(history, "read")
    return _replicas(history, "quiet")


def _asked_for_hints(history: History) -> set[str | None]:
    """Returns the nodes that were asked for their hints after the heal, also those that did not answer."""
    asked = (o for o in history.operations if o.process == PROBE and o.f == "hints")
    return {o.node for o in asked if o.invoke.meta.get("stage")}


def _doubt(history: History, key: Any) -> bool:
    observations = {**_hints(history, "quiet"), **_hints(history, "read")}
    if any(k == key for o in observations.values() for _, k, _ in o.value):
        return True
    if _asked_for_hints(history) - set(observations):
        return True
    primaries = _primaries(history).get(key)
    polled = bool(primaries) and all(primary in _last(history) for primary in primaries or ())
    return not _finals(history, key) and not polled


def _reused(history: History) -> bool:
    """Whether an id was written twice to the same key. Such histories cannot be judged."""
    put = [(o.key, o.invoke.value) for o in history.client if o.f == "put"]
    return len(put) > len(set(put))


NOTHING_KNOWN = Expected(Valid.UNKNOWN, set())


# The checkers.


def lost_writes(history: History) -> Expected:
    if _reused(history):
        return NOTHING_KNOWN
    mode = history.header.guarantees.get("lost_writes") or "causal"
    found: Found = set()
    undecided = not any(o.f == "put" and o.type == "ok" for o in history.client)
    for key in _keys(history):
        puts = _puts(history, key)
        sightings = _replies(history, key) + [
            (o, o.value.get(key, [])) for s in ("quiet", "read") for o in _replicas(history, s).values()
        ]
        odd: dict[Any, str] = {}
        for o, ids in sightings:
            for id in ids:
                if id in puts and puts[id].type == "fail":
                    odd[id] = "failed-but-visible"
                elif id not in puts or puts[id].index > o.end:
                    odd[id] = "phantom"
        found |= {(kind, key, id) for id, kind in odd.items()}
        nodes = _primaries(history).get(key) or []
        final_end = max((o.end for o, _ in _finals(history, key)), default=-1)
        seen_since = nodes and all(n in _last(history) and _last(history)[n].index > final_end for n in nodes)
        read = {id for _, ids in _finals(history, key) for id in ids}
        stored = {id for o in _last(history).values() for id in o.value.get(key, [])}
        visible, doubt = read, _doubt(history, key) or _owed(history, key) or not _finals(history, key)
        if _last(history) and (doubt or not _missing(history, key, read)):
            visible, doubt = stored if seen_since else stored | read, _doubt(history, key)
        lost = _missing(history, key, visible)
        if lost and doubt:
            undecided = True
            continue
        for id in lost:
            others = lost - {id}
            if mode == "causal" and not any(id in _anc(puts, _context(puts, puts[o])) for o in others):
                found.add((_how(history, key, puts, id, visible), key, id))
            elif mode != "causal":
                found.add(("clobbered-in-order" if visible & set(puts) else "vanished", key, id))
    return _expected(found, undecided)


def _missing(history: History, key: Any, visible: set[Any]) -> set[Any]:
    """Returns the acknowledged puts that the guarantee does not allow to be absent beside these values."""
    mode, puts = history.header.guarantees.get("lost_writes") or "causal", _puts(history, key)
    deletes, expired = _deletes(history, key, "ok", "info"), _expired(history, puts)
    covered = _anc(puts, visible).union(expired, *(_anc(puts, _context(puts, d)) for d in deletes))
    lost = {id for id, put in puts.items() if put.type == "ok" and id not in covered}
    if mode == "causal":
        return lost
    winners = [puts[v] for v in visible | expired if v in puts] + deletes
    lost = {id for id in lost if all(w.end < puts[id].index for w in winners)}
    return {id for id in lost if mode == "lww" or not any(_are_close(history, w, puts[id]) for w in winners)}


def _expired(history: History, puts: dict[Any, Operation]) -> set[Any]:
    """Returns all values that may have expired. Includes the values that these had replaced."""
    end = history.events[-1].time
    skewed = "clock" in history.header.families or not history.header.simulated
    over = [
        id
        for id, put in puts.items()
        if put.possible
        and (ttl_seconds := put.invoke.meta.get("ttl_seconds"))
        and (skewed or end - put.invoke.time >= ttl_seconds * 1e9)
    ]
    return _anc(puts, set(over))


def _how(history: History, key: Any, puts: dict[Any, Operation], id: Any, visible: set[Any]) -> str:
    if _anc(puts, _context(puts, puts[id])) & visible:
        return "rolled-back"
    beside = {v for _, ids in _replies(history, key) if id in ids for v in ids}
    return "clobbered" if any(v in puts for v in visible - beside) else "vanished"


def siblings(history: History) -> Expected:
    if _reused(history):
        return NOTHING_KNOWN
    found: Found = set()
    answers, excused = 0, set[int]()
    for key in _keys(history):
        puts = _puts(history, key)
        answers += len(_replies(history, key))
        old: list[tuple[Operation, tuple[str, Any, Any]]] = []
        for o, ids in _replies(history, key):
            found |= {("duplicate", key, id) for id in ids if ids.count(id) > 1}
            for w in ids:
                if w in puts:
                    below = _anc(puts, _context(puts, puts[w]))
                    old += [(o, ("false-concurrency", key, (w, v))) for v in ids if v in below]
        finals = _finals(history, key)
        if finals and len(finals[-1][1]) > 1:
            final, ids = finals[-1]
            for v in ids:
                beside = any(w in puts and v in _anc(puts, _context(puts, puts[w])) for w in ids)
                covering = _covering(history, key, puts, v)
                if not beside and any(w.end < final.index for w in covering):
                    old.append((final, ("unresolved", key, v)))
        for o, each in old:
            if _is_excused(history, key, each[2] if each[0] == "unresolved" else each[2][1], o):
                excused.add(o.index)
            else:
                found.add(each)
    sure = {f for f in found if f[0] != "unresolved" or not _owed(history, f[1])}
    return _expected(sure, not answers or sure != found or 2 * len(excused) > answers)


def _owed(history: History, key: Any) -> bool:
    """Whether a hint for the key was still pending after the recovery. Its delivery may replace values that reads returned."""
    observations = [
        observation for stage in ("quiet", "read") for observation in _hints(history, stage).values()
    ]
    return any(k == key for observation in observations for _, k, _ in observation.value)


def _covering(history: History, key: Any, puts: dict[Any, Operation], v: Any) -> list[Operation]:
    """Returns the acknowledged writes that replaced v."""
    writes = [p for p in puts.values() if p.type == "ok"] + _deletes(history, key, "ok")
    return [w for w in writes if v in _anc(puts, _context(puts, w))]


def resurrection(history: History) -> Expected:
    if _reused(history):
        return NOTHING_KNOWN
    mode = history.header.guarantees.get("lost_writes") or "causal"
    agreed = options(history, "convergence").get("after") in ("full-read", "anti-entropy")
    found: Found = set()
    read = any(_finals(history, key) for key in _keys(history))
    unread = False
    anything = False
    for key in _keys(history):
        puts = _puts(history, key)
        observations = _finals(history, key)
        if observations and agreed:
            last = observations[-1][0].index
            observations = observations + [
                (o, o.value.get(key, [])) for o in _replicas(history, "read").values() if o.index > last
            ]
        for v in puts:
            covering = _covering(history, key, puts, v)
            if mode != "causal":
                covering = [
                    d
                    for d in covering
                    if d.f == "delete"
                    and v in _context(puts, d)
                    and (mode != "lww-skewed" or _same_primary(history, key, puts[v], d))
                ]
            if not covering:
                continue
            anything = True
            unread = unread or not _finals(history, key)
            showing = (o for o, ids in observations if v in ids and any(w.end < o.index for w in covering))
            back = next((o for o in showing if not _is_behind(history, key, o, v)), None)
            if back and not _is_excused(history, key, v, back):
                found.add(("resurrected", key, v))
    sure = {f for f in found if not _owed(history, f[1])}
    return _expected(sure, not read or unread or not anything or sure != found)


def _is_behind(history: History, key: Any, observation: Operation, v: Any) -> bool:
    """Whether this primary replica held v in both stages, while another one did not."""
    nodes = _primaries(history).get(key, [])
    for stage in ("quiet", "read"):
        holds = {n: v in o.value.get(key, []) for n, o in _replicas(history, stage).items() if n in nodes}
        if observation.f == "get" or not holds.get(observation.node) or all(holds.values()):
            return False
    return bool(history.header.guarantees.get("convergence")) and convergence(history).valid is Valid.INVALID


def _same_primary(history: History, key: Any, put: Operation, delete: Operation) -> bool:
    primaries = _primaries(history).get(key, [])
    return put.type == "ok" and put.end < delete.index and put.node == delete.node and put.node in primaries


def durability(history: History) -> Expected:
    if _reused(history):
        return NOTHING_KNOWN
    asked = options(history, "durability")
    quiet, hints, primaries = _replicas(history, "quiet"), _hints(history, "quiet"), _primaries(history)
    answered = set(hints) | set(_hints(history, "read"))
    found: Found = set()
    judged = False
    for key in _keys(history):
        puts = _puts(history, key)
        nodes = primaries.get(key, [])
        if any(p.invoke.meta.get("ttl_seconds") for p in puts.values()):
            continue
        pending = any(k == key for observation in hints.values() for _, k, _ in observation.value)
        if _asked_for_hints(history) - answered or pending or not nodes or any(n not in quiet for n in nodes):
            continue
        for id, put in puts.items():
            deletes = _deletes(history, key, "ok", "info")
            judged = judged or put.type == "ok"
            if put.type != "ok" or any(id in _anc(puts, _context(puts, d)) for d in deletes):
                continue
            meta = put.invoke.meta
            wanted = max(
                meta["w"] if meta.get("w") is not None else asked.get("w", 1),
                meta["pw"] if meta.get("pw") is not None else asked.get("pw", 0),
            )
            have = sum(id in _anc(puts, set(quiet[n].value.get(key, []))) for n in nodes)
            if have < min(wanted, len(nodes)):
                found.add(("too-few-copies", key, id))
    return _expected(found, not judged)


def sessions(history: History) -> Expected:
    if _reused(history):
        return NOTHING_KNOWN
    told = options(history, "sessions")
    agreed: dict[str, Any] = {"n": 0, "r": 1, "w": 1, "pr": 1, "pw": 1, "blocking": True, "regular": True}
    if told:
        agreed |= {"regular": False, **told}
    n, regular = agreed["n"], agreed["regular"]

    def reach(o: Operation) -> int:
        if o.invoke.meta.get("final"):
            return n or 1
        any_, primaries = ("r", "pr") if o.f == "get" else ("w", "pw")
        certain = o.invoke.meta.get(primaries, agreed[primaries])
        return max(certain, o.invoke.meta.get(any_, agreed[any_])) if agreed.get("strict") else certain

    found: Found = set()
    judged = False
    for key in _keys(history):
        puts = _puts(history, key)

        def known(o: Operation, shown: list[Any], puts: dict[Any, Operation] = puts) -> set[Any]:
            return {v for v in shown if v in puts and puts[v].possible and puts[v].index < o.end}

        answers = [
            o for o in history.client if o.key == key and o.f in ("get", "put", "delete") and o.type == "ok"
        ]
        # (id, number of primary replicas that have it, process that saw this, event that showed it)
        events: list[tuple[Any, int, Any, int]] = []
        for o, shown in _replies(history, key):
            if o.f != "get" or agreed["blocking"]:
                events += [(v, reach(o), o.process, o.end) for v in known(o, shown)]
        events += [(o.invoke.value, reach(o), o.process, o.end) for o in answers if o.f == "put"]

        def frontier(
            before: int, process: Any, puts: dict[Any, Operation] = puts, events: Any = events
        ) -> Any:
            """Returns the ids that reads must show after this event, with the number of primary replicas that have them.
            If `process` is None, the operations of all processes count.
            """
            reached: dict[Any, int] = {}
            for v, r, who, end in events:
                if end < before and process in (None, who):
                    reached[v] = max(r, reached.get(v, 0))
            return {
                v: r
                for v, r in reached.items()
                if not any(u != v and v in _anc(puts, {u}) and r <= reached[u] for u in reached)
            }

        def gone(v: Any, read: Operation, key: Any = key, puts: dict[Any, Operation] = puts) -> bool:
            deletes = _deletes(history, key, "ok", "info")
            removed = [(d, _context(puts, d)) for d in deletes]
            removed += [
                (p, {id}) for id, p in puts.items() if p.possible and p.invoke.meta.get("ttl_seconds")
            ]
            return any(w.index < read.end and v in _anc(puts, ids) for w, ids in removed)

        for read in (o for o in answers if o.f == "get"):
            wrong: Found = set()
            shown = known(read, list(read.value))
            below = _anc(puts, shown)

            def lacks(
                v: Any, r: int, read: Operation = read, below: set[Any] = below, gone: Any = gone
            ) -> bool:
                return v not in below and r + reach(read) > n and not gone(v, read)

            judged = judged or any(end < read.index and r + reach(read) > n for _, r, _, end in events)
            for v, r in frontier(read.index, read.process).items():
                if lacks(v, r):
                    kind = "read-your-writes" if puts[v].process == read.process else "monotonic-reads"
                    wrong.add((kind, key, (read.process, v)))
            if regular:
                wrong |= {
                    ("stale-read", key, v) for v, r in frontier(read.index, None).items() if lacks(v, r)
                }
            for d in _deletes(history, key, "ok"):
                if d.end < read.index and reach(d) + reach(read) > n:
                    for v in shown & _anc(puts, _context(puts, d)):
                        if _is_excused(history, key, v, read):
                            continue
                        if d.process == read.process:
                            wrong.add(("read-your-writes", key, (read.process, v)))
                        elif regular:
                            wrong.add(("stale-read", key, v))
            for w in (
                p for id, p in puts.items() if id in below and p.possible and p.process != read.process
            ):
                for v, r in frontier(w.index, w.process).items():
                    since = min(e for u, s, who, e in events if (u, s, who) == (v, r, w.process))
                    if since < read.index and v not in _anc(puts, _context(puts, w)) and lacks(v, r):
                        kind = "monotonic-writes" if puts[v].process == w.process else "writes-follow-reads"
                        wrong.add((kind, key, (w.invoke.value, v)))
            found |= wrong
    return _expected(found, not judged)


def convergence(history: History) -> Expected:
    if _reused(history):
        return NOTHING_KNOWN
    guarantee = options(history, "convergence")
    lww = str(history.header.guarantees.get("lost_writes") or "").startswith("lww")
    found: Found = set()
    undecided = False
    primaries = _primaries(history)
    after, quiet = _replicas(history, "read"), _replicas(history, "quiet")
    terms = guarantee.get("after", "full-read")
    if terms in ("full-read", "handoff", "anti-entropy"):
        name = "read" if terms == "full-read" else "quiet"
        after = after if terms == "full-read" else quiet
        waiting = {hint[1] for observation in _hints(history, name).values() for hint in observation.value}
        undecided = not primaries or not after
        for key, nodes in primaries.items():
            if any(node not in after for node in nodes):
                undecided = True
                continue
            gone = _expired(history, _puts(history, key)) if history.events else set[Any]()
            held: list[tuple[set[Any], bool]] = []
            for n in nodes:
                ids = set(after[n].value.get(key, []))
                tombstone = key in (after[n].meta.get("deleted") or [])
                reaped = bool(guarantee.get("reaps")) and not ids
                held.append((ids - gone, tombstone and not gone and not reaped))
            if any(h != held[0] for h in held) and not (terms == "handoff" and _truncated(history, key)):
                tried = terms == "full-read" and any(
                    o.f == "get" and o.key == key and o.invoke.meta.get("final") for o in history.client
                )
                if key in waiting or (tried and not _finals(history, key)):
                    undecided = True
                else:
                    found.add(("diverged", key, None))
    else:
        undecided = not quiet
    ends = _hints(history, "quiet")
    for target, key, id in _hinted(history) if guarantee.get("delivery", True) else ():
        kind = _fate(history, target, key, id, quiet, ends, lww, guarantee)
        undecided = undecided or kind == "undecided"
        if kind not in ("undecided", "delivered"):
            found.add((kind, key, target))
    settled = [o for o in history.nemesis if o.f == "settle-ring" and o.type == "ok"]
    if guarantee.get("one_ring") and settled and not settled[-1].value["verified"]:
        found.add(("ring-unsettled", None, None))
    if guarantee.get("comes_to_rest"):
        observations = history.select_observations("exchanged", "rest")
        nodes = {o.node for o in observations}
        own = [[o.value for o in observations if o.node == node] for node in nodes]
        sent = [sum(turn) for turn in zip(*own, strict=False)]
        if len(sent) > 2 and sent == sorted(set(sent)):
            found.add(("restless", None, None))
    if guarantee.get("digests_seconds") is not None and _digests_differ(
        history, guarantee["digests_seconds"]
    ):
        found.add(("digests-differ", None, None))
    return _expected(found, undecided)


def _digests_differ(history: History, seconds: float) -> bool:
    """Whether the recovery took at least this many seconds, but the nodes' digests never became equal."""
    begin, end = history.phases.get("recovery"), history.phases.get("final")
    if (
        begin is None
        or end is None
        or history.events[end].time - history.events[begin].time < seconds * 1_000_000_000
    ):
        return False
    observations = [o for o in history.select_observations("digest") if begin < o.index < end]
    nodes = {o.node for o in history.select_observations("digest")}
    split = False
    for count in range(1, len(observations) + 1):
        latest = {o.node: o.value for o in observations[:count]}
        seen = [(name, digest) for value in latest.values() for name, digest in value.items()]
        split = len(set(seen)) > len({name for name, _ in seen})
        if not split and latest.keys() == nodes:
            return False
    return split


def _hinted(history: History) -> set[tuple[str, Any, Any]]:
    return {
        (target, key, id)
        for o in history.select_observations("hints")
        if o.meta.get("stage") != "read"
        for target, key, ids in o.value
        for id in ids
    }


def _fate(
    history: History,
    target: str,
    key: Any,
    id: Any,
    quiet: dict[str | None, Operation],
    ends: dict[str | None, Operation],
    lww: bool,
    guarantee: Any,
) -> str:
    bound_seconds, reaps = guarantee.get("bound_seconds"), bool(guarantee.get("reaps"))

    def shows(o: Operation) -> bool:
        return any(t == target and k == key and id in ids for t, k, ids in o.value)

    if target not in quiet:
        return "undecided"
    observation = quiet[target]
    puts = _puts(history, key)
    held = set(observation.value.get(key, []))
    tombstone = key in (observation.meta.get("deleted") or [])
    if id in _anc(puts, held) or (lww and (held or tombstone)):
        return "delivered"
    expired = _expired(history, puts)
    if id in expired or (lww and reaps and expired):
        return "delivered"
    for d in _deletes(history, key, "ok", "info"):
        later = any(v in puts and puts[v].index > d.index for v in held)
        if (id in _anc(puts, _context(puts, d)) and (tombstone or later or reaps)) or (lww and reaps):
            return "delivered"
    holders = {
        o.node for o in history.select_observations("hints") if o.meta.get("stage") != "read" and shows(o)
    }
    if any(h in ends and shows(ends[h]) for h in holders):
        end = next(ends[h] for h in _by_first_sight(history, holders, shows) if h in ends and shows(ends[h]))
        off = [o.complete.time for o in history.nemesis if o.complete and o.complete.index < end.index]
        off += [e.time for e in history.events if e.f == "phase" and e.value == "heal"][-1:]
        waited_ns = end.invoke.time - max(off, default=0)
        return "undelivered" if bound_seconds is not None and waited_ns > bound_seconds * 1e9 else "undecided"
    if any(h not in ends or ends[h].index > observation.index for h in holders):
        return "undecided"
    return "hint-lost"


def _by_first_sight(history: History, holders: set[str | None], shows: Any) -> list[str | None]:
    seen = [
        o.node
        for o in history.select_observations("hints")
        if o.node in holders and o.meta.get("stage") != "read" and shows(o)
    ]
    return list(dict.fromkeys(seen))


def _element_reads(history: History, key: Any) -> tuple[list[Operation], Operation | None, list[Operation]]:
    """Returns all successful reads, the last final read, and all final reads. Histories without phases may have no
    final reads; then the last read counts as final.
    """
    reads = [o for o in history.client if o.f == "read" and o.key == key and o.type == "ok"]
    final = [o for o in reads if o.invoke.meta.get("final")]
    judges = final or (reads if not history.phases else [])
    return reads, judges[-1] if judges else None, final or judges[-1:]


def _known_since(add: Operation, showing: list[Operation]) -> int:
    """Returns the first event that proves that the element was added. `showing` are the reads that contain it."""
    return min([o.end for o in showing] + ([add.end] if add.type == "ok" else []), default=NEVER)


def _odd(reads: list[Operation], adds: dict[Any, Operation], key: Any) -> Found:
    found: Found = {("duplicate", key, v) for o in reads for v in o.value if o.value.count(v) > 1}
    for v in {v for o in reads for v in o.value}:
        if v in adds and adds[v].type == "fail":
            found.add(("failed-but-visible", key, v))
        elif v not in adds or any(v in o.value and adds[v].index > o.end for o in reads):
            found.add(("phantom", key, v))
    return found


def _composite_keys(history: History) -> list[Any]:
    return list(dict.fromkeys(o.key for o in history.client if o.f in ("add", "remove", "read")))


def set_full(history: History) -> Expected:
    found: Found = set()
    unread = False
    shown = False
    any_read = False
    for key in _composite_keys(history):
        adds = {o.invoke.value: o for o in history.client if o.f == "add" and o.key == key}
        reads, last, _ = _element_reads(history, key)
        any_read = any_read or bool(reads)
        found |= _odd(reads, adds, key)
        for v, add in adds.items():
            showing = [o for o in reads if v in o.value]
            known = _known_since(add, showing)
            if known == NEVER:
                continue
            if last is not None and last.index > known and not any(o.index >= last.index for o in showing):
                found.add(("lost", key, v))
                shown = True
            elif last is None or (not showing and last.index < known):
                unread = True
            elif showing:
                shown = True
    return _expected(found, unread or not any_read or not shown)


def stale(history: History, key: Any) -> set[Any]:
    """Returns each element that was known before a read began, is missing from this read, and appears in a later one."""
    reads, _, _ = _element_reads(history, key)
    found: set[Any] = set()
    for add in (o for o in history.client if o.f == "add" and o.key == key):
        v = add.invoke.value
        showing = [o for o in reads if v in o.value]
        known = _known_since(add, showing)
        for o in reads:
            if o.index > known and v not in o.value and any(later.index > o.index for later in showing):
                found.add(v)
    return found


def cart(history: History) -> Expected:
    found: Found = set()
    undecided = False
    judged = False
    any_read = False
    for key in _composite_keys(history):
        adds = {o.invoke.value: o for o in history.client if o.f == "add" and o.key == key}
        removes = [o for o in history.client if o.f == "remove" and o.key == key]
        reads, last, judges = _element_reads(history, key)
        any_read = any_read or bool(reads)
        found |= _odd(reads, adds, key)
        for v, add in adds.items():
            if add.type != "ok":
                continue
            if last is None or last.index < add.end:
                undecided = True
                continue
            judged = True
            perhaps = [
                r
                for r in removes
                if r.invoke.value == v
                and (r.type == "info" or (r.type == "ok" and r.meta.get("observed") is not False))
            ]
            if not perhaps and v not in last.value:
                found.add(("lost", key, v))
        for v in {r.invoke.value for r in removes}:
            sure = [r for r in removes if r.invoke.value == v and r.type == "ok" and r.meta.get("observed")]
            if not sure:
                continue
            first = min(r.end for r in sure)
            if last is None or last.index < first:
                undecided = True
            else:
                judged = True
            if any(v in o.value and o.index > first for o in judges):
                found.add(("came-back", key, v))
    return _expected(found, undecided or not any_read or not judged)


def availability(history: History) -> Expected:
    asked = [o for o in history.client if o.parent is None]
    if not any(o.type == "ok" for o in asked):
        return Expected(Valid.UNKNOWN, set())
    final = [o for o in asked if o.invoke.meta.get("final")]
    unread = {o.key for o in final} - {o.key for o in final if o.type == "ok"}
    # If the last read of a key was still running when the history ended, it might have succeeded.
    running = {key for key, last in {o.key: o for o in final}.items() if last.complete is None}
    found: Found = {("unavailable-after-heal", key, None) for key in unread - running}
    return _expected(found, not final or bool(unread) or _hardly_tested(history, asked))


def _hardly_tested(history: History, asked: list[Operation]) -> bool:
    """Whether too few operations succeeded in one of three periods: before the heal, during faults, or after the
    heal."""
    heal = history.phases.get("heal", len(history))
    safety = [o for o in asked if history.phases.get("safety", NEVER) < o.index < heal]
    if safety and sum(o.type == "ok" for o in safety) / len(safety) < 0.1:
        return True
    under = [
        o
        for o in asked
        if o.index < heal
        and _fault_stands(history, o.index)
        and (o.type != "ok" or all(_fault_stands(history, i) for i in range(o.index, min(o.end + 1, heal))))
        and (o.type != "ok" or o.end < heal)
    ]
    if not under and any(_fault_stands(history, i) for i in range(heal)):
        return True
    for f in {o.f for o in under}:
        ok = [o.type == "ok" for o in under if o.f == f]
        if (len(ok) >= 20 or 10 * len(ok) >= len(under)) and sum(ok) < 5 and 10 * sum(ok) < len(ok):
            return True
    after = [o for o in asked if o.index > heal]
    return any(all(o.type != "ok" for o in after if o.f == f) for f in {o.f for o in after})


def _fault_stands(history: History, at: int) -> bool:
    done = [o for o in history.nemesis if o.type == "ok" and o.complete is not None]
    heals = [o for o in done if o.invoke.meta.get("heal")]
    crashes = ("kill", "stop", "power", "wipe", "rollback", "rot", "fsync")
    for disruption in done:
        if (
            disruption.invoke.meta.get("heal")
            or disruption.complete is None
            or disruption.complete.index > at
        ):
            continue
        family = str(disruption.invoke.meta.get("family"))
        if family in crashes or not any(
            disruption.index < o.index < at and o.invoke.meta.get("family") == family for o in heals
        ):
            return True
    return False


def faults(history: History) -> Expected:
    """The verdict is unknown if no fault of a family had an effect. It is also unknown if a fault that the user
    planned had no effect.
    """
    families = history.header.families
    asked = [o for o in history.nemesis if o.invoke.meta.get("family") in families]
    disruptions = [o for o in asked if not o.invoke.meta.get("heal") and o.parent is None]
    left_out = any(e.process == NEMESIS and e.f == LEFT_OUT for e in history.events)
    if not families or any(
        not any(o.invoke.meta["family"] == f and _bit(history, o) for o in disruptions) for f in families
    ):
        return NOTHING_KNOWN
    by_hand = bool(history.header.config.get("faults"))
    idle = [o for o in disruptions if not _bit(history, o) and not _stood(history, o)]
    return _expected(set(), by_hand and (left_out or bool(idle)))


def _stood(history: History, disruption: Operation) -> bool:
    """Whether an earlier partition had already cut the same links."""
    cuts = [o for o in history.nemesis if o.f in ("partition", "heal-partition") and o.type == "ok"]
    before = [o for o in cuts if o.index < disruption.index]
    if disruption.f != "partition" or disruption not in cuts or not before or before[-1].f != "partition":
        return False
    first, second = (
        cast("dict[str, Any]", o.invoke.value or {}).get("blocked") for o in (before[-1], disruption)
    )
    return first is not None and bool(first == second)


def _bit(history: History, disruption: Operation) -> bool:
    told = disruption.value if disruption.type == "ok" else None
    if not isinstance(told, dict) or told.get("verified") is not True:  # pyright: ignore[reportUnknownMemberType]  whatever a world answered
        return False
    observations = [
        o.value
        for o in history.select_observations("cluster-state")
        if o.meta.get("when") == "after" and o.meta.get("fault") == disruption.index
    ]
    if disruption.f != "partition" or not observations or isinstance(observations[-1].get("lost"), int):
        return True
    silent = [*observations[-1].get("lost", []), *observations[-1].get("unseen", [])]
    return all(f"{a}>{b}" in silent for a, b in disruption.invoke.value.get("blocked", []))


# Linearizability: tries every order.

_REGISTER = ("get", "put", "delete", "cas", "append")


def linearizability(history: History) -> Expected:
    agreed = options(history, "linearizability")
    observes = agreed.get("failed_cas") == "observes"
    found: Found = set()
    asked = [o for o in history.client if o.f in _REGISTER]
    binds = [o for o in asked if o.type == "ok" and o.f in ("get", "cas")]
    if agreed.get("nil_reads") == "anything":
        binds = [o for o in binds if o.f == "cas" or o.value]
    failed = [o for o in asked if observes and o.f == "cas" and o.type == "fail"]
    changed = {
        o.key
        for o in asked
        if o.type == "ok" and (o.f != "get" or (o in binds and [*o.value, None][0] != agreed.get("initial")))
    }
    undecided = changed.isdisjoint(o.key for o in (*binds, *failed))
    for key in list(dict.fromkeys(o.key for o in asked)):
        ops = [o for o in asked if o.key == key]
        if any(o.invoke.meta.get("ttl_seconds") for o in ops):
            undecided = True
            continue
        initial = agreed.get("initial")
        wrong = {kind for o in ops if o in binds and (kind := _impossible(o, ops, initial))}
        found |= {(kind, key, None) for kind in wrong}
        calls = [
            o
            for o in ops
            if o in failed
            or (o.type != "fail" and (o.f != "get" or (o in binds and not _impossible(o, ops, initial))))
        ]
        if not _some_order([(o, _needs(o, ops, initial), _leaves(o)) for o in calls], initial):
            found.add(("stale-read", key, None))
    return _expected(found, undecided)


_WHATEVER = "whatever"


class _Grows(msgspec.Struct, frozen=True):
    token: str


class _Not(msgspec.Struct, frozen=True):
    value: Any


def _leaves(o: Operation) -> Any:
    match o.f:
        case "get":
            return _WHATEVER
        case "cas":
            return _WHATEVER if o.type == "fail" else o.invoke.value[1]
        case "append":
            return _Grows(o.invoke.value)
        case _:
            return o.invoke.value if o.f == "put" else None


def _needs(o: Operation, ops: list[Operation], initial: Any) -> Any:
    if o.f == "get":
        return (list(o.value) or [None])[0]
    if o.f == "cas" and o.type == "fail":
        return _Not(o.invoke.value[0])
    if o.f == "cas" and not _impossible(o, ops, initial):
        return o.invoke.value[0]
    return _WHATEVER


def _impossible(o: Operation, ops: list[Operation], initial: Any) -> str:
    """Returns the kind of the anomaly if a register can never give this answer, and otherwise ""."""
    if o.f == "get" and len(o.value) > 1:
        return "siblings"
    if o.f not in ("get", "cas") or o.type != "ok":
        return ""
    value = (list(o.value) or [None])[0] if o.f == "get" else o.invoke.value[0]
    possible = [w for w in ops if w.f != "get" and w.type != "fail"]
    if _made(value, [w for w in possible if w.index < o.end], initial):
        return ""
    failed = any(w.f != "get" and w.type == "fail" and _leaves(w) == value for w in ops if w.f != "cas")
    failed = failed or any(w.f == "cas" and w.type == "fail" and w.invoke.value[1] == value for w in ops)
    return "failed-but-visible" if failed and not _made(value, possible, initial) else "phantom"


def _made(value: Any, writes: list[Operation], initial: Any) -> bool:
    """Whether some sequence of these writes can produce the value. The sequence may contain the same write several times."""
    if value == initial or any(_leaves(w) == value for w in writes if w.f != "append"):
        return True
    return isinstance(value, str) and any(
        w.invoke.value
        and value.endswith(w.invoke.value)
        and (
            _made(value.removesuffix(w.invoke.value), writes, initial)
            or (value == w.invoke.value and _made(None, writes, initial))
        )
        for w in writes
        if w.f == "append"
    )


def _fits(needs: Any, value: Any) -> bool:
    return needs == _WHATEVER or (value != needs.value if isinstance(needs, _Not) else value == needs)


def _after(value: Any, leaves: Any) -> Any:
    if isinstance(leaves, _Grows):
        text = value is None or isinstance(value, str)
        return value if not leaves.token else (value or "") + leaves.token if text else (value, leaves.token)
    return value if leaves == _WHATEVER else leaves


def regular(history: History) -> bool:
    """Whether each register is regular. This means that one order of its writes explains every read, if each read is
    considered separately."""
    agreed = options(history, "linearizability")
    initial = agreed.get("initial")
    asked = [o for o in history.client if o.f in _REGISTER]
    for key in list(dict.fromkeys(o.key for o in asked)):
        ops = [o for o in asked if o.key == key]
        reads = [
            o
            for o in ops
            if (o.f == "get" and o.type == "ok" and (o.value or agreed.get("nil_reads") != "anything"))
            or (o.f == "cas" and o.type == "fail" and agreed.get("failed_cas") == "observes")
        ]
        if any(_impossible(o, ops, initial) for o in ops if o in reads or (o.f == "cas" and o.type == "ok")):
            return False
        writes = [o for o in ops if o.f != "get" and o.type != "fail"]
        if not _regular(writes, [(o, _needs(o, ops, initial)) for o in reads], [(initial, None)]):
            return False
    return True


def _regular(
    writes: list[Operation], reads: list[tuple[Operation, Any]], placed: list[tuple[Any, Operation | None]]
) -> bool:
    """Whether the remaining writes can follow those in `placed` in an order that explains every read."""
    if not any(w.end != NEVER for w in writes) and all(_stands(o, needs, placed) for o, needs in reads):
        return True
    for w in writes:
        rest = [x for x in writes if x is not w]
        if any(x.end < w.index for x in rest):
            continue
        value = placed[-1][0]
        if w.f == "cas" and w.invoke.value[0] != value:
            continue
        if _regular(rest, reads, [*placed, (_after(value, _leaves(w)), w)]):
            return True
    return False


def _stands(o: Operation, needs: Any, placed: list[tuple[Any, Operation | None]]) -> bool:
    for at, (value, _) in enumerate(placed):
        before = [w for _, w in placed[: at + 1] if w is not None]
        after = [w for _, w in placed[at + 1 :] if w is not None]
        if (
            _fits(needs, value)
            and all(w.index < o.end for w in before)
            and all(w.end > o.index for w in after)
        ):
            return True
    return False


def _some_order(calls: list[tuple[Operation, Any, Any]], value: Any) -> bool:
    """Whether the calls have an order that respects real time and explains every answer. Unanswered calls may be
    left out.
    """
    if not any(o.end != NEVER for o, _, _ in calls):
        return True
    for call in calls:
        o, needs, leaves = call
        if any(p.end < o.index for p, _, _ in calls) or not _fits(needs, value):
            continue
        rest = [c for c in calls if c is not call]
        if _some_order(rest, _after(value, leaves)):
            return True
    return False


# Counters: tries every sum that a read may return.


def counter(history: History) -> Expected:
    agreed = options(history, "counter")
    found: Found = set()
    undecided = False
    judged = 0
    tested = False
    for key in list(dict.fromkeys(o.key for o in history.client if o.f in ("add", "read"))):
        adds = [o for o in history.client if o.f == "add" and o.key == key and o.type != "fail"]
        if any(type(o.invoke.value) is not int for o in adds):
            undecided = True
            continue
        for read in (o for o in history.client if o.f == "read" and o.key == key and o.type == "ok"):
            if agreed.get("reads") == "final" and not read.invoke.meta.get("final"):
                continue
            if type(read.value) is not int:
                undecided = True
                continue
            judged += 1
            tested |= read.value != agreed.get("initial", 0) or any(o.type == "ok" for o in adds)
            if agreed.get("reads") == "final":
                must = [o for o in adds if o.type == "ok"]
                may = [o for o in adds if o.type == "info"]
            else:
                must = [o for o in adds if o.end < read.index]
                may = [o for o in adds if o.index < read.end and o not in must]
            # All possible sums. Each add in `may` was either counted or not.
            sums = {sum(o.invoke.value for o in must)}
            for o in may:
                sums |= {s + o.invoke.value for s in sums}
            if not min(sums) <= read.value <= max(sums):
                found.add(("too-low" if read.value < min(sums) else "too-high", key, read.index))
            elif read.value not in sums:
                found.add(("no-sum", key, read.index))
    return _expected(found, undecided or not judged or not tested)


# Staleness: counts the writes that each read missed.


def staleness(history: History) -> list[tuple[int, int, int]]:
    """Returns (index, missing writes, age of the oldest missing write in nanoseconds) for each read that began after
    an acknowledged write.
    """
    if _reused(history):
        return []
    keys = _keys(history)
    returned_several = any(len(ids) > 1 for key in keys for _, ids in _replies(history, key))
    has_contexts = any(_context(_puts(history, key), p) for key in keys for p in _puts(history, key).values())
    found: list[tuple[int, int, int]] = []
    for key in keys:
        puts = _puts(history, key)
        reads = [(o, ids) for o, ids in _replies(history, key) if o.f == "get"]
        over = {
            id: min([p.end, *(o.end for o, ids in reads if id in ids)])
            for id, p in puts.items()
            if p.possible
        }
        for read, ids in reads:
            before = [p for p in puts.values() if p.type == "ok" and p.end < read.index]
            if not before:
                continue
            if returned_several or has_contexts:
                gone = _gone(history, key, puts, read)
                missing = [p for p in before if p.invoke.value not in _anc(puts, set(ids)) | gone]
            elif ids:
                missing = [p for p in before if all(over.get(v, NEVER) < p.index for v in ids)]
            else:
                deletes = [d.index for d in _deletes(history, key, "ok", "info") if d.index < read.end]
                missing = [p for p in before if all(p.index > d for d in deletes)]
            behind = [read.invoke.time - p.complete.time for p in missing if p.complete is not None]
            found.append((read.index, len(missing), max([0, *behind])))
    return sorted(found)


def _gone(history: History, key: Any, puts: dict[Any, Operation], read: Operation) -> set[Any]:
    """Returns the values that may have been deleted or expired before the end of a read."""
    removed: set[Any] = set()
    for d in _deletes(history, key, "ok", "info"):
        if d.index < read.end:
            removed |= _context(puts, d)
    for id, p in puts.items():
        if p.possible and p.invoke.meta.get("ttl_seconds") and p.index < read.end:
            removed.add(id)
    return _anc(puts, removed)


# Errors in the nodes' logs.


def logs(history: History) -> Expected:
    observations = history.select_observations("logs")
    if not observations:
        return NOTHING_KNOWN
    found: Found = set()
    for node, matches in observations[-1].value.items():
        for match in matches:
            # These histories have no heals, so each fault lasts until the end. Only a full disk lacks space.
            causes = ["fill-disk"]
            causes += (
                [] if "no space" in match["text"] else ["fail-fsync", "rot", "wipe", "rollback", "power-loss"]
            )
            excuses = [
                fault
                for fault in history.nemesis
                if fault.f in causes
                and fault.type != "fail"
                and node in fault.invoke.value["nodes"]
                and (match.get("between_ns") is None or fault.invoke.time <= match["between_ns"][1])
            ]
            if match["kind"] != "disk" or not excuses:
                words = "".join(" " if c.isdigit() else c for c in match["text"]).split()
                found.add((match["kind"], None, (node, *words, match.get("where"))))
    return _expected(found, bool(set(history.header.nodes) - set(observations[-1].value)))
