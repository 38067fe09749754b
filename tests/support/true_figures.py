"""Compares the figures of a simulated run with what the nodes of the built-in store really held.

The truth comes from the memory of the nodes, and not from any observation in the history. Only what each client wrote,
and which values it had read before, comes from the history.
"""

import json
from collections import defaultdict
from contextlib import ExitStack, suppress
from functools import reduce
from math import inf
from random import Random
from unittest.mock import patch

import msgspec

from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.databases.dynamo.invariants.monitor import StoreWatcher
from sunder.harness.databases.dynamo.probe import BUCKET
from sunder.harness.reproduce.executor import Task
from sunder.store import versions
from sunder.store.api import Api
from sunder.store.replica import Replica

SLACK_SECONDS = 0.002
"""Reported times are rounded to milliseconds."""


def draw_settings(bug, seed, seconds=6):
    """Returns random settings with a planted bug, or with None."""
    draw = Random(seed)
    while True:
        options = {
            "r": draw.randint(1, 3),
            "w": draw.randint(1, 3),
            "read_repair": draw.choice(("blocking", "async", "off")),
            "mode": draw.choice(("siblings", "siblings", "siblings", "lww")),
            **{name: draw.random() < 0.7 for name in ("sloppy", "hinted_handoff", "anti_entropy")},
        }
        asked = {
            "workload": draw.choice(("register", "register", "sessions", "deletes", "set", "cart")),
            "nemesis": draw.sample(("partition", "kill", "pause", "clock", "power"), draw.randint(1, 3)),
            "nodes": draw.choice((3, 5)),
            "keys": draw.choice((2, 10, 40)),
            "rate": draw.choice((20, 60)),
            "nemesis_interval": draw.choice(("0.7s", "1.5s")),
        }
        with suppress(UsageError):
            return resolve(
                {**asked, "options": options, "planted_bug": bug, "seed": seed, "time": f"{seconds}s"}
            )


class Comparison(msgspec.Struct):
    """The true numbers of one run, and how its figures differ from them."""

    verdict: str
    lost: int = 0
    not_judged: int = 0
    siblings: int = 0
    heals: int = 0
    """The heals after which a replica lacked a write."""
    differences: list[str] = []


class Compare(Task, frozen=True, kw_only=True):
    answer = Comparison

    def run(self):
        with ExitStack() as stack:
            truth = Truth(stack)
            result = run_settings(self.settings)
        found, keys = Comparison(result.verdict), read_keys(result.history)
        compare_writes(result, truth, keys, found)
        compare_siblings(result, truth, keys, found)
        compare_heals(result, truth, keys, found)
        return found


def name_of(key):
    return key.decode().partition("/")[2]


def read_bodies(record):
    """Returns the values of a record by their ids."""
    bodies = (json.loads(each.body) for each in record.versions if not each.deleted)
    return {body["id"]: body for body in bodies}


class Truth:
    """Listens inside the nodes while the stack is open."""

    def __init__(self, stack):
        self.states = defaultdict(list)
        """For each node and key, each time at which it changed, with the ids that it then had."""
        self.served = defaultdict(list)
        """For each key, the ids of every record that a node has put into an answer."""
        self.left = defaultdict(dict)
        """The values of each key that any node or hint has at the end."""
        for owner, name, listen in (
            (StoreWatcher, "__init__", self._note_world),
            (StoreWatcher, "_note_start", self._note_start),
            (StoreWatcher, "finish", self._note_end),
            (Replica, "store", self._note_change),
            (Replica, "drop", self._note_change),
            (Api, "_record", self._note_answer),
        ):
            stack.enter_context(patch.object(owner, name, self._wrap(getattr(owner, name), listen)))

    @staticmethod
    def _wrap(method, listen):
        def call(*arguments, **keywords):
            answer = method(*arguments, **keywords)
            listen(*arguments)
            return answer

        return call

    def _note_world(self, _watcher, world):
        self._world = world

    def _note_change(self, replica, key, *_):
        state = self._world.now_ns(), {*read_bodies(replica.record(key))}
        self.states[replica._node.config.node, name_of(key)].append(state)

    def _note_start(self, _watcher, node):
        replica = self._world.machines[node].node.replica
        known = (f"{BUCKET}/{key}".encode() for name, key in [*self.states] if name == node)
        for key in {*known, *dict(replica.items())}:
            self._note_change(replica, key)

    def _note_answer(self, _api, key, record):
        self.served[name_of(key)].append([json.loads(v.body)["id"] for v in record.versions if not v.deleted])

    def _note_end(self, _watcher):
        held = defaultdict(list)
        for machine in self._world.machines.values():
            if node := machine.node:
                for key, record in (*node.replica.items(), *(hint[1:] for hint in node.hints.pending())):
                    held[name_of(key)].append(versions.decode(record))
        for key, records in held.items():
            # Records without a clock merge by their timestamps, so no read of all replicas can show an older one.
            shown = records if any(each.clock for each in records) else [reduce(versions.sync_lww, records)]
            self.left[key] = {id: body for each in shown for id, body in read_bodies(each).items()}


class Key:
    """What clients did with one key."""

    def __init__(self, ops):
        self.ops = ops
        self.puts = {op.invoke.value: op for op in ops if op.f == "put" and op.possible}
        self.deletes = [op for op in ops if op.f == "delete" and op.possible]
        self.replaced = {}
        """The ids that each put replaced, directly or not."""
        for id, put in self.puts.items():
            self.replaced[id] = self.cover(put.invoke.meta.get("context", ()))
        expiring = [id for id, put in self.puts.items() if put.invoke.meta.get("ttl_seconds")]
        deleted = [id for op in self.deletes for id in op.invoke.meta.get("context", ())]
        self.removed = self.cover([*expiring, *deleted])
        self.removers = [*self.deletes, *(self.puts[id] for id in expiring)]

    def cover(self, ids):
        return {*ids}.union(*(self.replaced.get(id, ()) for id in ids))

    def has(self, put, ids, *, is_lww):
        """Whether these values, a delete or an expiry account for a put."""
        if put.invoke.value in self.cover(ids) | self.removed:
            return True
        winners = [*self.removers, *(self.puts[id] for id in ids if id in self.puts)]
        return is_lww and any(each.end > put.index for each in winners)


def read_keys(history):
    return {key: Key(ops) for key, ops in history.by_key().items()}


def is_lww(result):
    return str(result.history.header.guarantees.get("lost_writes")).startswith("lww")


def compare_writes(result, truth, keys, found):
    acknowledged = 0
    for name, key in keys.items():
        left = truth.left[name]
        if adds := [op for op in key.ops if op.f == "add" and op.type == "ok"]:
            held = {each for body in left.values() for each in body.get("elements", body.get("added"))}
            removed = {
                op.invoke.value
                for op in key.ops
                if op.f == "remove" and op.possible and op.meta.get("observed", True)
            }
            found.lost += sum(add.invoke.value not in held | removed for add in adds)
            acknowledged += len(adds)
        elif result.history.header.workload not in ("set", "cart"):
            puts = [put for put in key.puts.values() if put.type == "ok"]
            is_read = any(op.f == "get" and op.type == "ok" and op.meta.get("final") for op in key.ops)
            views = (left, truth.served[name][-1]) if is_read else (left,)  # it must be stored and readable
            found.lost += sum(
                not all(key.has(put, ids, is_lww=is_lww(result)) for ids in views) for put in puts
            )
            acknowledged += len(puts)
    writes = result.figures.writes
    found.not_judged = writes.not_judged
    if (
        writes.acknowledged != acknowledged
        or not writes.lost <= found.lost <= writes.lost + writes.not_judged
    ):
        found.differences.append(
            f"{found.lost} of {acknowledged} writes are lost, but the figure is {writes}"
        )


def compare_siblings(result, truth, keys, found):
    """An answer counts if a client has received one with the same values."""
    for name, key in keys.items():
        answers = [
            op.value if op.f == "get" else op.meta.get("returned")
            for op in key.ops
            if op.type == "ok" and op.f in ("get", "put", "delete")
        ]
        received = {tuple(each) for each in answers if each}
        wrong = set()
        for ids in truth.served[name]:
            if len(ids) > 1 and tuple(ids) in received:
                wrong |= {
                    id for id in ids if ids.count(id) > 1 or any(id in key.replaced.get(w, ()) for w in ids)
                }
        finals = [op.value for op in key.ops if op.f == "get" and op.type == "ok" and op.meta.get("final")]
        if finals and len(finals[-1]) > 1:
            done = [op for op in (*key.puts.values(), *key.deletes) if op.type == "ok"]
            wrong |= {*finals[-1]} & key.cover(
                [id for op in done for id in op.invoke.meta.get("context", ())]
            )
        found.siblings += len(wrong)
    siblings = result.figures.siblings
    if siblings.unresolved + siblings.excused != found.siblings:
        found.differences.append(f"{found.siblings} siblings are wrong, but the figure is {siblings}")


def compare_heals(result, truth, keys, found):
    """Tombstones have no ids, so a true time is known only as a lower bound if values were deleted."""
    primaries = result.history.select_observations("primaries")
    for seen in result.history.select_observations("convergence") if primaries else ():
        heal = seen.value
        if heal["is_quiet"] or not heal["is_measured"]:
            continue
        began_ns = heal["began_ns"]
        times_ns = [
            find_arrival_ns(truth.states[node, name], key, truth.left[name], began_ns, is_lww=is_lww(result))
            for name, key in keys.items()
            for node in primaries[-1].value.get(name, ())
        ]
        seconds = (max(times_ns, default=began_ns) - began_ns) / 1e9
        found.heals += seconds > 0
        is_exact = not (is_lww(result) or any(key.removers for key in keys.values()))
        lower, upper = (
            heal["lower_ns"] / 1e9,
            float("inf") if heal["upper_ns"] is None else heal["upper_ns"] / 1e9,
        )
        if seconds > upper + SLACK_SECONDS or (is_exact and seconds < lower - SLACK_SECONDS):
            found.differences.append(
                f"the heal at {began_ns / 1e9} s took {seconds} s, but the bounds are {lower} and {upper}"
            )


def find_arrival_ns(states, key, left, healed_ns, *, is_lww):
    """Returns when a replica first had all puts that were acknowledged before a heal, and that are not lost."""
    puts = [put for put in key.puts.values() if put.type == "ok" and put.end_ns <= healed_ns]
    owed = [put for put in puts if key.has(put, left, is_lww=is_lww)]
    before = [ids for at_ns, ids in states if at_ns <= healed_ns] or [set()]
    since = [(healed_ns, before[-1]), *(each for each in states if each[0] > healed_ns)]
    return next((at_ns for at_ns, ids in since if all(key.has(put, ids, is_lww=is_lww) for put in owed)), inf)
