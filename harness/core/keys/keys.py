"""Tracks the keys of a run: which ones clients have used, and which have retired. All code that reads keys gets them here.

In some runs, clients regularly move to a new *generation* of keys. The old keys then *retire*: no client writes them
again, so a later read shows whether their last writes were lost.
"""

import heapq
import math
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.live_judging import USUAL_RATE_MAX, is_long
from sunder.harness.core.spec.parts import Replication
from sunder.history.generator import SECOND, Ask, Generator
from sunder.history.op import BACKUP, NEMESIS, Op, Process, is_auditor
from sunder.history.own_keys import is_own_key
from sunder.machine.draws import Draws
from sunder.workloads.keys import Lifetime, generation_of, in_generation, list_keys, retire_keys
from sunder.workloads.several import parts_of
from sunder.workloads.workload import Workload

if TYPE_CHECKING:
    from sunder.harness.core.spec.test import Test

GENERATION_NS = 2 * SECOND
"""The length of a generation in a run that is judged while it lasts."""

KEY_NS_MIN = SECOND // 10
"""If later writes can hide a lost one, a run that is judged live uses each key only for this long, or for a few
operations if those take longer.
"""

KEYS_MAX = 600
"""A run that is not judged live uses about this many keys, if only retired keys can show lost writes.

All of them are read at the end.
"""

OPERATIONS_PER_KEY_MIN = 4

OPERATIONS_WITH_SIBLINGS_MIN = 20
"""The same if the database keeps siblings. Its bugs need several clients that read and write one key in turn."""

SAME_KEYS_SECONDS_MAX = 30
"""In a longer run, keys retire if their values or their vector clocks keep growing."""

CLOCK_SECONDS = 8
"""About how long such a run uses a key with a vector clock.

Each restart may add an entry to the clock, and a truncated clock excuses old siblings. The lasting keys still test that.
"""

LATEST_KEYS = 100
"""In a run that is judged live, this many of the latest retired keys count as those of the round."""

OLDER_KEYS = 20
"""After each round, this many keys that the round has not written are read too."""

ACKNOWLEDGED_KEYS = 8


def can_retire(workload: Workload) -> bool:
    """Whether clients can move to new keys at any time, and whether reads of these keys change nothing."""
    return bool(workload.generation_operations_max)


def choose_lifetime(test: Test, last_fault: Callable[[], object], *, is_judged_live: bool) -> Lifetime | None:
    """Returns how long the generations of keys last. Returns None if all keys can last.

    `last_fault` identifies the latest step of the nemesis. The writes before a fault are the most likely to get lost.
    """
    parts = [part for part in parts_of(test.workload) if can_retire(part)]
    if not parts:
        return None
    least = OPERATIONS_PER_KEY_MIN * test.keys
    most = min(part.generation_operations_max for part in parts) * max(1, test.keys // 10)
    usual = Lifetime(ns=GENERATION_NS, operations_min=least, operations_max=most)
    keeps_siblings = Checks.of(test.database).guarantees_by_checker(test.workload).get("siblings")
    if any(_hides_lost_writes(test, part) for part in parts):
        if keeps_siblings and not is_judged_live:
            usual = replace(usual, operations_min=OPERATIONS_WITH_SIBLINGS_MIN * test.keys)
        if is_judged_live:
            return replace(
                usual, key_ns=max(KEY_NS_MIN, int(least * SECOND / min(test.rate, USUAL_RATE_MAX)))
            )
        return replace(usual, ns=test.time_ns * test.keys // KEYS_MAX, epoch=last_fault)
    if is_judged_live:
        return usual
    if test.time_seconds <= SAME_KEYS_SECONDS_MAX:
        return None
    if any(part.values_grow for part in parts):
        return Lifetime(operations_max=most)
    if keeps_siblings:
        planned = int(min(test.rate, USUAL_RATE_MAX) * CLOCK_SECONDS)
        return Lifetime(operations_max=min(most, max(least, planned)))
    return None


def _hides_lost_writes(test: Test, workload: Workload) -> bool:
    """Whether the final reads must show lost writes, although they show only the last write of each key.

    This includes runs with backups, because clients overwrite the keys that a restore has lost.
    """
    if not Replication.of(test.database).read_every_node or "put" not in workload.operations:
        return False
    judged = (*Checks.of(test.database).guarantees_by_checker(test.workload), *test.checker_names)
    return BACKUP in test.families or "lost_writes" in judged


class Keys:
    """Follows the keys of a run. `note` must get all events of its history."""

    is_judged_live = False

    def __init__(self, test: Test) -> None:
        self._test, self._draw = test, Draws(test.seed)
        self._reads = {part.final_f for part in parts_of(test.workload) if not part.has_transactions}
        # A replay takes its keys from its schedule. It needs the lifetime only so that it tests new keys first, as the
        # original run did.
        was_judged_live = test.schedule is not None and is_long(test)
        self.lifetime = choose_lifetime(
            test, self._find_epoch, is_judged_live=self.is_judged_live or was_judged_live
        )
        self.are_fixed = False
        self.events = self._rounds = 0
        self.disturbed_ns = -math.inf
        """The time of the nemesis's latest event."""
        self.used: dict[Any, str] = {}
        """Maps each key in use to the first operation on it."""
        self.written_ns: dict[Any, int] = {}
        """When a write of each key last ended. Each round begins with an empty dict."""
        self.acknowledged = deque[Any](maxlen=ACKNOWLEDGED_KEYS)
        """The keys of the latest acknowledged writes. The newest comes last."""
        self.siblings: dict[Any, int] = {}
        """The number of values that auditors have found in this round, for each key that has several."""
        self.wanted: list[Any] = []
        """Further keys for the final reads, because a judge or a comparison has doubts about them."""
        self._running: dict[Process, Op] = {}
        self._generations: dict[int, list[Any]] = {}
        """The keys of each generation that has not retired."""
        self._sample: list[tuple[bool, int, Any]] = []
        """A sample of the keys that a soak has forgotten, as a heap.

        It prefers keys that retired soon after a fault, and is otherwise random.
        """

    def _find_epoch(self) -> object:
        """Each fault begins a new generation."""
        return self.disturbed_ns

    def fix(self) -> None:
        """Lets the run keep its first keys, because the client cannot use others."""
        self.lifetime, self.are_fixed = None, True

    def retire_during(self, operations: Generator) -> Generator:
        """Returns a generator whose operations move from one generation of keys to the next."""
        if self.lifetime is None:
            return operations
        parts = [part for part in parts_of(self._test.workload) if can_retire(part)]
        names = [key for part in parts for key in part.keys(self._test.workload_options)]
        moving = [f for part in parts for f in part.operations]
        return retire_keys(operations, self.lifetime, names, moving, also_others=self.is_judged_live)

    def note(self, events: Sequence[Op]) -> None:
        running, used = self._running, self.used
        self.events += len(events)
        for event in events:
            process = event.process
            if process.__class__ is not int:
                self._note_other(event)
            elif (outer := running.get(process)) is None:
                running[process] = event
                if event.key not in used:
                    self._note_keys(event)
            elif event.type != "invoke" and event.f == outer.f:
                del running[process]
                if event.type != "fail" and event.f not in self._reads:
                    for key in list_keys(outer) if outer.key is None else (outer.key,):
                        self.written_ns[key] = event.time
                        if event.type == "ok":
                            self.acknowledged.append(key)

    def _note_other(self, event: Op) -> None:
        if event.process == NEMESIS and event.f != "phase":
            self.disturbed_ns = event.time
        elif event.f == "get" and event.type == "ok" and is_auditor(event.process) and len(event.value) > 1:
            self.siblings[event.key] = len(event.value)

    def _note_keys(self, invocation: Op) -> None:
        for key in list_keys(invocation):
            if key is not None and key not in self.used:
                self.used[key] = invocation.f
                if (generation := generation_of(key)) is not None:
                    self._generations.setdefault(generation, []).append(key)

    def name_now(self, key: str) -> str:
        """Returns the name under which clients use a key of the workload now, such as `k3-w17` for `k3`."""
        if not self._generations:
            return key
        newest = max(self._generations)
        moved = (name for name in reversed(self._generations[newest]) if name.startswith(f"{key}-"))
        return next(moved, key if key in self.used else in_generation(Ask("", key), newest).key)

    def list_retired(self) -> list[Any]:
        """Returns the sample of the retired keys. Those that were near a fault come first."""
        return [key for *_, key in sorted(self._sample, reverse=True)]

    # What to read

    def choose_for_round(
        self,
        workload: Workload,
        count: int,
    ) -> list[Any]:
        """Returns at most `count` keys that nobody is writing: those of this round, and some older ones."""
        free, retired = self._list_free(workload), [key for *_, key in self._sample]
        latest = heapq.nlargest(
            min(count // 2, LATEST_KEYS), retired, key=lambda key: generation_of(key) or 0
        )
        # A member may have missed any write of the round, so the most recently retired keys must not crowd out the
        # others.
        older = min(OLDER_KEYS, count // 4)
        own = [*self._shuffle(self.written_ns.keys() & free), *latest][: count - older]
        return [*own, *self._shuffle({*free, *retired} - {*own})[: min(OLDER_KEYS, count - len(own))]]

    def _list_free(self, workload: Workload) -> list[Any]:
        writing = (op for op in self._running.values() if op.f not in self._reads)
        busy = {key for op in writing for key in list_keys(op)}
        return [key for key in self._list_used(workload) if key not in busy]

    def _list_used(self, workload: Workload) -> list[Any]:
        return [key for key, f in self.used.items() if f in workload.operations]

    def _shuffle(self, keys: Iterable[Any]) -> list[Any]:
        return sorted(keys, key=lambda key: self._draw("read", self._rounds, key))

    def end_round(self) -> None:
        self.written_ns, self.siblings = {}, {}
        self._rounds += 1

    def list_final(self, workload: Workload) -> list[Any]:
        """Returns the keys to read at the end."""
        test = self._test
        chooses_keys = callable(test.database.client.load)  # it may name any key
        if test.schedule is not None and test.schedule.keys:
            return list(test.schedule.keys)
        usual = workload.keys(test.workload_options)
        used = self._list_used(workload)
        if not (can_retire(workload) or chooses_keys or workload.has_transactions):
            return [*usual, *filter(is_own_key, used)]
        if workload.has_transactions or any(generation_of(key) is not None for key in used):
            usual = [] if used else usual
        return [*dict.fromkeys([*usual, *self._choose_final(used)])]

    def _choose_final(self, used: list[Any]) -> list[Any]:
        return used
