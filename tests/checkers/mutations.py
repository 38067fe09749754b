"""Puts one anomaly into a valid history, so that the right verdict is known.

Each mutation yields a changed history for every place where it is possible. The mutations know the format of
histories, but not how checkers work.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise
from typing import Any, NamedTuple

import msgspec

from sunder.history.history import History, Operation
from sunder.history.op import Op

NEVER_PUT = 987_654_321


class Case(NamedTuple):
    """A changed history, and the key (and id) that the checker must report."""

    history: History
    key: Any
    id: Any = None


class Mutation(NamedTuple):
    """A way to add an anomaly to histories of the workload `of`. If `alone`, the checker must report nothing else."""

    checker: str
    kind: str
    of: str
    make: Callable[[History], Iterator[Case]]
    alone: bool = True


def changed(history: History, events: dict[int, Op]) -> History:
    return History(history.header, [events.get(e.index, e) for e in history.events])


def answered(o: Operation, value: Any) -> dict[int, Op]:
    """Replaces the answer of an operation."""
    assert o.complete is not None, o
    return {o.complete.index: msgspec.structs.replace(o.complete, value=value)}


def ended(o: Operation, kind: Any) -> dict[int, Op]:
    assert o.complete is not None, o
    value = None if o.f in ("get", "read") else o.complete.value
    return {o.complete.index: msgspec.structs.replace(o.complete, type=kind, value=value)}


class Key:
    """The operations and observations of one key."""

    def __init__(self, history: History, key: Any) -> None:
        self.history, self.key = history, key
        self.operations = [o for o in history.client if o.key == key]
        self.puts = {o.invoke.value: o for o in self.operations if o.f == "put"}
        self.gets = [o for o in self.operations if o.f == "get" and o.type == "ok"]
        self.final = [o for o in self.gets if o.invoke.meta.get("final")]
        self.snapshots = [o for o in history.select_observations("replica") if o.value.get(key)]
        self.primaries: list[str] = history.select_observations("primaries")[-1].value.get(key, [])
        deleted = [v for o in self.operations if o.f == "delete" and o.possible for v in context(o)]
        fleeting = [v for v, o in self.puts.items() if o.invoke.meta.get("ttl_seconds")]
        self.removable = self.below([*deleted, *fleeting])
        """Values that may be gone at the end, because they may have been deleted or may have expired."""

    def below(self, ids: Iterable[Any]) -> set[Any]:
        """Returns these values, and all older values that they replaced directly or through other puts."""
        found: set[Any] = set()
        todo = list(ids)
        while todo:
            id = todo.pop()
            if id not in found and id in self.puts:
                found.add(id)
                todo += context(self.puts[id]) if self.puts[id].possible else []
        return found

    def covered(self, *kinds: str) -> dict[Any, Operation]:
        """Maps each replaced id to a put that replaced it directly. Only puts with one of the outcomes `kinds`
        count."""
        return {
            v: o
            for o in self.puts.values()
            if o.type in kinds
            for v in context(o)
            if v in self.puts and self.puts[v].index < o.index and self.puts[v].type == "ok"
        }

    def without(self, gone: set[Any], snapshots: list[Operation]) -> dict[int, Op]:
        """Removes ids from observations of single nodes."""
        events: dict[int, Op] = {}
        for o in snapshots:
            held = [v for v in o.value[self.key] if v not in gone]
            events |= answered(o, {**o.value, self.key: held})
        return events


def context(o: Operation) -> list[Any]:
    return list(o.invoke.meta.get("context") or ())


def keys(history: History) -> Iterator[Key]:
    for key in dict.fromkeys(o.key for o in history.client if o.f in ("get", "put", "delete")):
        yield Key(history, key)


# Registers.


def nobody_shows_it_at_last(history: History) -> Iterator[Case]:
    for key in keys(history):
        for v in {v for o in key.final for v in o.value} - key.removable:
            if key.puts[v].type == "ok":
                events = key.without({v}, key.snapshots)
                for o in key.final:
                    events |= answered(o, [u for u in o.value if u != v])
                yield Case(changed(history, events), key.key, v)


def what_it_replaced_is_there_instead(history: History) -> Iterator[Case]:
    for key in keys(history):
        for v in {v for o in key.final for v in o.value} - key.removable:
            older = [u for u in before(key, v) if key.puts[u].possible]
            if key.puts[v].type != "ok" or not older:
                continue
            events: dict[int, Op] = {}
            for o in key.snapshots:
                held = back(o.value[key.key], v, older)
                events |= answered(o, {**o.value, key.key: held})
            for o in key.final:
                events |= answered(o, back(o.value, v, older))
            yield Case(changed(history, events), key.key, v)


def back(shown: list[Any], v: Any, older: list[Any]) -> list[Any]:
    """Returns the answer with `v` replaced by older values."""
    rest = [u for u in shown if u != v]
    return shown if v not in shown else [*rest, *(u for u in older if u not in rest)]


def before(key: Key, v: Any) -> list[Any]:
    """Returns the values that `v` replaced."""
    put = key.puts[v]
    return [u for u in context(put) if u in key.puts and key.puts[u].index < put.index]


def a_read_shows_what_nobody_put(history: History) -> Iterator[Case]:
    for key in keys(history):
        for o in key.gets:
            yield Case(changed(history, answered(o, [*o.value, NEVER_PUT])), key.key, NEVER_PUT)


def a_visible_put_had_failed(history: History) -> Iterator[Case]:
    for key in keys(history):
        for v in {v for o in key.gets for v in o.value}:
            if key.puts[v].type == "ok":
                yield Case(changed(history, ended(key.puts[v], "fail")), key.key, v)


def a_read_shows_one_value_twice(history: History) -> Iterator[Case]:
    for key in keys(history):
        for o in key.gets:
            for v in o.value[:1]:
                yield Case(changed(history, answered(o, [*o.value, v])), key.key, v)


def a_read_shows_a_value_and_what_it_replaced(history: History) -> Iterator[Case]:
    for key in keys(history):
        for o in key.gets:
            for w in o.value:
                for v in context(key.puts[w]):
                    if v in key.puts and key.puts[v].index < key.puts[w].index:
                        yield Case(changed(history, answered(o, [*o.value, v])), key.key, v)


def a_final_read_shows_what_was_covered(history: History) -> Iterator[Case]:
    for key in keys(history):
        for v, w in key.covered("ok").items():
            for o in key.final[-1:]:
                if w.end < o.index and v not in o.value:
                    yield Case(changed(history, answered(o, [*o.value, v])), key.key, v)


def one_primary_lacks_a_value(history: History) -> Iterator[Case]:
    after = history.header.guarantees["convergence"]["after"]
    stage = "read" if after == "full-read" else "quiet"
    for key in keys(history):
        snapshots = [o for o in key.snapshots if o.meta.get("stage") == stage and o.node in key.primaries]
        for o in snapshots if len(key.primaries) > 1 else ():
            v = o.value[key.key][0]
            if v not in key.removable:
                yield Case(changed(history, key.without({v}, [o])), key.key)


def a_hint_never_reached_its_target(history: History) -> Iterator[Case]:
    for held in history.select_observations("hints"):
        if held.meta.get("stage"):
            continue
        for target, name, ids in held.value:
            key = Key(history, name)
            snapshots = [o for o in key.snapshots if o.node == target and o.meta.get("stage") == "quiet"]
            if snapshots and ids and not key.removable & set(ids):
                yield Case(changed(history, key.without(set(snapshots[-1].value[name]), snapshots)), name)


def anti_entropy_goes_on_for_ever(history: History) -> Iterator[Case]:
    snapshots = history.select_observations("exchanged", "rest")
    last = {o.node: o for o in snapshots}.values()  # a run stops asking once the nodes rest
    more = [msgspec.structs.replace(e, time=history.last_ns) for o in last for e in (o.invoke, o.complete)]
    longer = History(
        history.header, [msgspec.structs.replace(e, index=i) for i, e in enumerate([*history.events, *more])]
    )
    events: dict[int, Op] = {}
    for i, o in enumerate(longer.select_observations("exchanged", "rest")):
        events |= answered(o, o.value + i)
    if snapshots:
        yield Case(changed(longer, events), None)


def too_few_primaries_hold_it(history: History) -> Iterator[Case]:
    w = history.header.guarantees["durability"]["w"]
    for key in keys(history):
        snapshots = [o for o in key.snapshots if o.meta.get("stage") == "quiet" and o.node in key.primaries]
        for v in {v for o in snapshots for v in o.value[key.key]} - key.removable:
            holding = [o for o in snapshots if v in o.value[key.key]]
            if key.puts[v].type == "ok" and len(holding) >= w:
                keep = holding[: w - 1]
                gone = [o for o in holding if o not in keep]
                yield Case(changed(history, key.without({v}, gone)), key.key)


def overlap(history: History, one: Operation, two: Operation) -> bool:
    """Whether the two requests must have reached a common primary replica."""
    guaranteed = history.header.guarantees["sessions"]

    def reach(o: Operation) -> int:
        names = ("r", "pr") if o.f == "get" else ("w", "pw")
        asked = [o.invoke.meta.get(name, guaranteed[name]) for name in names]
        everybody = o.invoke.meta.get("final")
        return guaranteed["n"] if everybody else max(asked) if guaranteed["strict"] else asked[1]

    return reach(one) + reach(two) > guaranteed["n"]


def a_client_does_not_read_its_own_write(history: History) -> Iterator[Case]:
    for key in keys(history):
        for v, put in key.puts.items():
            for o in key.gets:
                mine = o.process == put.process and put.end < o.index and overlap(history, put, o)
                if put.type == "ok" and mine and v in key.below(o.value) and v not in key.removable:
                    yield Case(changed(history, answered(o, before(key, v))), key.key)


def a_client_reads_what_was_before_what_it_had_read(history: History) -> Iterator[Case]:
    for key in keys(history):
        for process in {o.process for o in key.gets}:
            own = [o for o in key.gets if o.process == process]
            for one, two in pairwise(own):
                for v in set(one.value) - key.removable:
                    shown = v in key.below(two.value) and key.puts[v].index < one.end < two.index
                    if shown and overlap(history, one, two):
                        yield Case(changed(history, answered(two, before(key, v))), key.key)


def nobody_can_read_a_key(history: History) -> Iterator[Case]:
    for key in {o.key for o in history.client if o.invoke.meta.get("final")}:
        events: dict[int, Op] = {}
        for o in history.client:
            if o.key == key and o.invoke.meta.get("final") and o.type == "ok":
                events |= ended(o, "fail")
        yield Case(changed(history, events), key)


# Sets and carts.


def last_reads(history: History) -> Iterator[Operation]:
    final = [o for o in history.client if o.f == "read" and o.type == "ok" and o.invoke.meta.get("final")]
    yield from {o.key: o for o in final}.values()


def an_element_is_not_in_the_last_read(history: History) -> Iterator[Case]:
    perhaps = {(o.key, o.invoke.value) for o in history.client if o.f == "remove" and o.possible}
    for last in last_reads(history):
        for o in history.client:
            known = o.f == "add" and o.type == "ok" and o.key == last.key and o.parent is None
            v = o.invoke.value
            if known and o.end < last.index and v in last.value and (o.key, v) not in perhaps:
                yield Case(changed(history, answered(last, [u for u in last.value if u != v])), o.key, v)


def an_element_is_there_twice(history: History) -> Iterator[Case]:
    for last in last_reads(history):
        for v in last.value:
            yield Case(changed(history, answered(last, [*last.value, v])), last.key, v)


def an_element_that_nobody_added_is_there(history: History) -> Iterator[Case]:
    for last in last_reads(history):
        yield Case(changed(history, answered(last, [*last.value, NEVER_PUT])), last.key, NEVER_PUT)


def an_element_is_there_that_could_not_be_added(history: History) -> Iterator[Case]:
    for last in last_reads(history):
        for o in history.client:
            if o.f == "add" and o.type == "ok" and o.key == last.key and o.invoke.value in last.value:
                yield Case(changed(history, ended(o, "fail")), last.key, o.invoke.value)


def a_removed_item_is_back(history: History) -> Iterator[Case]:
    for last in last_reads(history):
        for o in history.client:
            sure = o.f == "remove" and o.type == "ok" and o.meta.get("observed") and o.key == last.key
            if sure and o.end < last.index and o.invoke.value not in last.value:
                yield Case(
                    changed(history, answered(last, [*last.value, o.invoke.value])), o.key, o.invoke.value
                )


# Faults.


def no_fault_of_a_family_bit(history: History) -> Iterator[Case]:
    for family in history.header.families:
        events: dict[int, Op] = {}
        for o in history.nemesis:
            if o.invoke.meta.get("family") == family and o.type == "ok":
                events |= answered(o, {**o.value, "verified": False})
        yield Case(changed(history, events), None)


MUTATIONS = {
    f"{m.checker}: {m.make.__name__.replace('_', ' ')}": m
    for m in (
        Mutation("lost_writes", "vanished clobbered", "register", nobody_shows_it_at_last),
        Mutation("lost_writes", "vanished clobbered", "deletes", nobody_shows_it_at_last),
        Mutation("lost_writes", "rolled-back", "register", what_it_replaced_is_there_instead),
        Mutation("lost_writes", "phantom", "register", a_read_shows_what_nobody_put),
        Mutation("lost_writes", "failed-but-visible", "register", a_visible_put_had_failed, alone=False),
        Mutation("siblings", "duplicate", "register", a_read_shows_one_value_twice, alone=False),
        Mutation("siblings", "false-concurrency", "register", a_read_shows_a_value_and_what_it_replaced, alone=False),
        Mutation("resurrection", "resurrected", "register", a_final_read_shows_what_was_covered),
        Mutation("resurrection", "resurrected", "deletes", a_final_read_shows_what_was_covered),
        Mutation("convergence", "diverged", "register", one_primary_lacks_a_value, alone=False),
        Mutation("convergence", "hint-lost", "register", a_hint_never_reached_its_target, alone=False),
        Mutation("convergence", "restless", "register", anti_entropy_goes_on_for_ever),
        Mutation("durability", "too-few-copies", "register", too_few_primaries_hold_it, alone=False),
        Mutation("sessions", "read-your-writes monotonic-reads", "sessions", a_client_does_not_read_its_own_write, alone=False),
        Mutation("sessions", "monotonic-reads read-your-writes", "sessions", a_client_reads_what_was_before_what_it_had_read, alone=False),
        Mutation("availability", "unavailable-after-heal", "register", nobody_can_read_a_key),
        Mutation("set_full", "lost", "set", an_element_is_not_in_the_last_read),
        Mutation("set_full", "duplicate", "set", an_element_is_there_twice),
        Mutation("set_full", "phantom", "set", an_element_that_nobody_added_is_there),
        Mutation("set_full", "failed-but-visible", "set", an_element_is_there_that_could_not_be_added),
        Mutation("cart", "lost", "cart", an_element_is_not_in_the_last_read),
        Mutation("cart", "duplicate", "cart", an_element_is_there_twice),
        Mutation("cart", "phantom", "cart", an_element_that_nobody_added_is_there),
        Mutation("cart", "failed-but-visible", "cart", an_element_is_there_that_could_not_be_added),
        Mutation("cart", "came-back", "cart", a_removed_item_is_back),
        Mutation("faults", "", "register", no_fault_of_a_family_bit),
    )
}  # fmt: skip
