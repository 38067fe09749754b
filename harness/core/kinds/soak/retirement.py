"""The keys of a soak. It forgets the keys that have retired, except for a sample."""

import heapq
from collections.abc import Iterable
from typing import Any

from sunder.harness.core.keys.keys import Keys
from sunder.history.generator import NEVER, SECOND
from sunder.workloads.keys import generation_of, list_keys
from sunder.workloads.workload import Workload

SAMPLE_KEYS = 3_000
"""If 1 % of all keys are lost, a sample of this size misses the loss less than once in 10^13 runs."""

TRANSACTION_KEYS_MAX = 100

RECENT_NS = 30 * SECOND
"""A fault may destroy writes that are this old, such as those that the kernel has not synced."""


class SoakKeys(Keys):
    is_judged_live = True

    @property
    def generations(self) -> int:
        """The number of generations that have not retired."""
        return len(self._generations)

    def retire(self, now_ns: int) -> tuple[int, list[Any]] | None:
        """Returns the oldest generation that all clients have left, with its keys. Returns None if there is none."""
        busy = (generation_of(key) for key in self._list_busy())
        newest = max(self._generations, default=0)
        oldest = min(self._generations, default=NEVER)
        if oldest >= min([newest, *(each for each in busy if each is not None)]):
            return None
        keys = self._generations.pop(oldest)
        is_disturbed = now_ns - self.disturbed_ns < RECENT_NS
        for key in keys:
            del self.used[key]
            self.written_ns.pop(key, None)
        keys = self._thin_out(keys)
        for key in keys:
            add = heapq.heappush if len(self._sample) < SAMPLE_KEYS else heapq.heappushpop
            add(self._sample, (is_disturbed, self._draw("audit", key), key))
        return oldest, keys

    def _list_busy(self) -> Iterable[Any]:
        return (key for op in self._running.values() for key in list_keys(op))

    def _list_free(self, workload: Workload) -> list[Any]:
        """Clients never rest, so only the keys of earlier generations are free."""
        newest = max(self._generations, default=0)
        return [key for key in super()._list_free(workload) if generation_of(key) not in (None, newest)]

    def _choose_final(self, used: list[Any]) -> list[Any]:
        return [*self._thin_out(used), *self.wanted]

    def _thin_out(self, keys: list[Any]) -> list[Any]:
        """Leaves out most keys of transactions, because each generation has thousands of them."""
        if not self._test.workload.has_transactions:
            return keys
        return keys[:: max(1, -(-len(keys) // TRANSACTION_KEYS_MAX))]
