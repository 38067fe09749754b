"""Reads the keys of windows that the clients have left, because a lost write shows only when somebody reads it.

Each key is read when its window retires, and again half a minute later, because the first answer may have been stale.
If a fault strikes in between, the second read follows its heal. A sample of all old keys is read once more at the end of
the run, because old data gets lost too.
"""

import asyncio
import heapq
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import count
from typing import Any, NamedTuple, TypeVar

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.phases.comparison import READERS
from sunder.harness.core.phases.observation import report_progress
from sunder.harness.core.session import Session
from sunder.harness.core.windows import Windows
from sunder.history.op import Op
from sunder.workloads.invoker import Invoker
from sunder.workloads.pass_through import PassThrough
from sunder.workloads.windows import AUDITED, AUDITOR

T = TypeVar("T")

LOOK_NS = 100_000_000

SAMPLE_KEYS = 3_000
"""If 1 % of all keys are lost, a sample of this size misses the loss less than once in 10^13 runs."""

RECENT_NS = 30_000_000_000
"""A fault may destroy writes that are this old, such as those that the kernel has not synced."""

CALM_NS, PATIENCE_NS = 2_000_000_000, 60_000_000_000
"""Keys are read again when no fault has been active for CALM_NS, or when they have waited for PATIENCE_NS."""

BACKLOG_MAX = 3
"""If more windows wait for their first read, the oldest is judged without it, and is read later."""

WAITING_MAX = 1_000
TRANSACTION_KEYS_MAX = 100
"""Transactions use thousands of keys in a window. Only this many of them are read."""

ROUNDS_MAX = 3
"""The sample ends when this many rounds through all nodes have read no key."""

KEYS_PER_READER = 50
COMPARED_KEYS_MAX = 600


class _Retired(NamedTuple):
    number: int
    keys: list[str]
    time_ns: int


class Audits:
    """The auditors of a run in windows. `stop_load` ends the work of clients and the nemesis early."""

    def __init__(self, session: Session, windows: Windows, stop_load: Callable[[], None]) -> None:
        self._session, self._windows, self._stop_load = session, windows, stop_load
        self._world = session.world
        self._numbers = count()
        self._goes_on = True
        self._recent = deque[_Retired]()
        self._waiting = deque[_Retired](maxlen=WAITING_MAX)
        """The windows to read again."""
        self._sample: list[tuple[int, str]] = []
        """The keys with the highest random numbers, as a heap."""
        self._last_retired = -1

    @property
    def has_stopped_run(self) -> bool:
        """Whether an anomaly has ended the run early."""
        return self._session.test.fail_fast and bool(self._windows.anomaly)

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Reads keys in the background. At the end, waits for the reads in progress, and raises their errors."""
        steps = (self._retire, self._read_again, self._hear_judge)
        tasks = [self._world.spawn(self._repeat(step), name="audit") for step in steps]
        try:
            yield
            self._goes_on = False
            for task in tasks:
                await task
        finally:
            for task in tasks:
                task.cancel()

    async def choose_compared_keys(self) -> None:
        """Chooses the keys on which the nodes must agree after the heal."""
        self._windows.final_keys = (await self._list_unfinished())[:COMPARED_KEYS_MAX]
        self._windows.latest = await self._ask_judge(self._windows.follower.recall_latest)

    async def read_old_keys(self) -> None:
        """Reads the sample. Then chooses the keys for the final reads, including those that could not be read now."""
        waiting = [key for window in (*self._waiting, *self._recent) for key in window.keys]
        unread = [*dict.fromkeys([*waiting, *sorted(key for _, key in self._sample)])]
        failures = 0
        while unread and failures < ROUNDS_MAX:
            await self._world.sleep(LOOK_NS * failures)
            before, unread = unread, await self._read(unread)
            failures = failures + 1 if len(unread) == len(before) else 0
        self._session.recorder.observe(AUDITED, self._last_retired)
        chosen = [*self._windows.final_keys, *await self._list_unfinished(), *unread[:COMPARED_KEYS_MAX]]
        self._windows.final_keys = [*dict.fromkeys(chosen)]

    async def _list_unfinished(self) -> list[str]:
        last = [key for keys in self._windows.keys.values() for key in self._limit(keys)]
        return [*dict.fromkeys([*last, *await self._ask_judge(self._windows.follower.list_unsettled)])]

    async def _repeat(self, step: Callable[[], Any]) -> None:
        try:
            while self._goes_on:
                if not await step():
                    await self._world.sleep(LOOK_NS)
        except Exception:
            self._stop_load()  # the rest of the run could not be judged
            raise

    async def _retire(self) -> bool:
        if (ended := self._windows.retire()) is None:
            return False
        window = _Retired(ended[0], self._limit(ended[1]), self._world.now_ns())
        is_read = len(self._windows.keys) <= BACKLOG_MAX and not await self._read(window.keys)
        (self._recent if is_read else self._waiting).append(window)
        self._last_retired = max(self._last_retired, window.number)
        self._session.recorder.observe(AUDITED, window.number)
        for key in window.keys:
            add = heapq.heappush if len(self._sample) < SAMPLE_KEYS else heapq.heappushpop
            add(self._sample, (self._session.draw("audit", key), key))
        if self._session.test.fail_fast and self._session.test.world.deterministic:
            await self._ask_judge(
                lambda: self._hear(waits=True)
            )  # so each run of a seed stops at the same moment
        return True

    async def _read_again(self) -> bool:
        now_ns, session = self._world.now_ns(), self._session
        is_calm = not session.nemesis.standing and now_ns - self._windows.disturbed_ns >= CALM_NS
        while self._recent and (not is_calm or now_ns - self._recent[0].time_ns > RECENT_NS):
            self._waiting.append(self._recent.popleft())
        if not self._waiting or not (is_calm or now_ns - self._waiting[0].time_ns > PATIENCE_NS):
            return False
        window = self._waiting.popleft()
        if unread := await self._read(window.keys):
            self._waiting.append(_Retired(window.number, unread, self._world.now_ns()))
            await self._world.sleep(CALM_NS // 2)
        session.recorder.observe(AUDITED, window.number)
        return True

    async def _hear_judge(self) -> bool:
        if self._session.journal.is_cut:
            raise NodeProblem(
                "The disk is full, so the rest of the run could not be judged. Free some space."
            )
        if not (self._session.test.fail_fast and self._session.test.world.deterministic):
            self._hear(waits=False)
        return False

    def _hear(self, *, waits: bool) -> None:
        anomaly = self._windows.follower.find_anomaly(waits=waits)  # raises an error if the judge has died
        if anomaly != self._windows.anomaly:
            self._windows.anomaly = anomaly
            report_progress(self._session)
            if self.has_stopped_run:
                self._stop_load()

    async def _ask_judge(self, ask: Callable[[], T]) -> T:
        self._session.journal.flush()
        return ask() if self._session.test.world.simulated else await limits.in_thread(None, ask)

    def _limit(self, keys: list[str]) -> list[str]:
        if self._session.workload.final_f != "txn":
            return keys
        return keys[:: max(1, -(-len(keys) // TRANSACTION_KEYS_MAX))]

    async def _read(self, keys: Sequence[str]) -> list[str]:
        """Reads each key through any node. Gives up when no node answers, and returns the keys that are left."""
        waiting = deque(keys)
        readers = (
            1 if self._session.test.world.deterministic else min(READERS, len(keys) // KEYS_PER_READER + 1)
        )
        await asyncio.gather(*(self._read_some(waiting, reader) for reader in range(readers)))
        return [*waiting]

    async def _read_some(self, waiting: deque[str], reader: int) -> None:
        """Begins at another node for each reader, because a single node may have lost old data."""
        session, nodes = self._session, self._world.nodes
        at = reader + (nodes.index(session.recorder.answered) if session.recorder.answered in nodes else 0)
        failures = 0
        while waiting and failures < len(nodes) and (self._goes_on or session.recorder.phase == "final"):
            # Each connection is a session of its own, because it may see older data than the one before it.
            process, node = f"{AUDITOR}{next(self._numbers)}", nodes[at % len(nodes)]
            client = session.invoker(process, node)
            try:
                while waiting and await self._read_next(client, process, node, waiting):
                    failures = 0
            finally:
                client.close()
            at, failures = at + 1, failures + 1

    async def _read_next(self, client: Invoker, process: str, node: str, waiting: deque[str]) -> bool:
        workload, recorder, key = self._session.workload, self._session.recorder, waiting.popleft()
        options = self._session.test.workload_options if workload.final_f == "txn" else None
        value = workload.final_value(key, options) if options and isinstance(workload, PassThrough) else None
        op = client.prepare(Op(process, "invoke", workload.final_f, key, value, node=node))
        if recorder.complete(await client.invoke(recorder.invoke(op), recorder)).type == "ok":
            return True
        waiting.append(key)
        return False
