"""The sources that ask a database's own inspector: about differences, hints and unfinished repairs."""

from collections.abc import Collection, Mapping

from sunder.checkers.health.agreement import After
from sunder.harness.core.spec.inspector import OBSERVE_EVERY_NS, Inspector, Lag, Source
from sunder.history.generator import NEVER


class Comparison(Source):
    """Compares quiet replicas while the nodes recover. Set `ready_ns` when they are back.

    By itself, it has nothing to compare.
    """

    def __init__(self) -> None:
        super().__init__()
        self.ready_ns = NEVER

    async def poll(self, *, is_last: bool) -> None:
        self.known_ns = 0

    @property
    def difference(self) -> str:
        """Says what still differs, or is empty."""
        behind = [lag for lag in self.lags if lag.arrived_ns is None]
        return self.describe(behind[0], "write") if behind else ""

    def is_settled(self, key: str) -> bool:
        """Whether an acknowledged write is certainly lost if a read of this key lacks it after the comparison."""
        return False

    @property
    def settled_quorum(self) -> Mapping[str, int]:
        """The quorum that such a read needs."""
        return {}


class Differences(Comparison):
    """Asks which parts of the data differ.

    Unless the database `repairs_itself`, no agreement is expected once its hints are delivered. If the comparison `settles`
    keys, it also finds those that have no hint.
    """

    means, unit = "digests", "token ranges"
    counts_once = False
    """Whether each part only has to be equal once."""

    def __init__(self, inspector: Inspector, *, repairs_itself: bool = True, settles: bool = False) -> None:
        super().__init__()
        self._inspector, self._now_ns = inspector, inspector.cluster.world.now_ns
        self._repairs_itself, self._settles = repairs_itself, settles
        self.nodes = inspector.cluster.world.nodes
        self._unsettled: Collection[str] | None = None

    async def poll(self, *, is_last: bool) -> None:
        inspector = self._inspector
        if self.ready_ns != NEVER and not self._repairs_itself:
            self.is_hopeless = await self._has_finished_repairs()
        await self._compare()
        if self._settles and self.has_agreed:
            # A hint may reach its replica at any time, so the replicas must be equal after the hints were seen.
            unsettled = await inspector.find_pending_keys()
            differing = await inspector.find_differences()
            self._unsettled = None if differing is None or differing else unsettled

    async def _has_finished_repairs(self) -> bool:
        return await self._inspector.is_settled()

    async def _compare(self) -> None:
        asked_ns = self._now_ns()
        if (found := await self._inspector.find_differences()) is not None:
            _note_parts(self, found, asked_ns, self._now_ns(), counts_once=self.counts_once)

    def describe(self, lag: Lag, after: After) -> str:
        more = sum(each.lacked_ns == lag.lacked_ns for each in self.lags) - 1
        return f"the replicas of {lag.key}{f' (and {more} more)' if more else ''} still differed"

    def is_settled(self, key: str) -> bool:
        return self._unsettled is not None and key not in self._unsettled

    @property
    def settled_quorum(self) -> Mapping[str, int]:
        return self._inspector.settled_quorum


class DifferencesUnderLoad(Differences):
    """The same while clients write. Then the parts are never all equal, and new hints keep coming."""

    counts_once = True

    async def _has_finished_repairs(self) -> bool:
        return True


class Hints(Source):
    """Asks for the keys with writes outside the replicas, until each has once had none. It first asks after `delay_ns`."""

    pause_ns_min = OBSERVE_EVERY_NS // 2

    def __init__(self, inspector: Inspector, delay_ns: int = 0) -> None:
        super().__init__()
        self._inspector, self._now_ns = inspector, inspector.cluster.world.now_ns
        self.ready_ns = self._now_ns() + delay_ns

    async def poll(self, *, is_last: bool) -> None:
        asked_ns = self._now_ns()
        if asked_ns >= self.ready_ns and (found := await self._inspector.find_pending_keys()) is not None:
            _note_parts(self, found, asked_ns, self._now_ns(), counts_once=True)


class Repairs(Source):
    """Asks whether the nodes have finished their repairs."""

    pause_ns_min = OBSERVE_EVERY_NS

    def __init__(self, inspector: Inspector) -> None:
        super().__init__()
        self._inspector = inspector

    async def poll(self, *, is_last: bool) -> None:
        if await self._inspector.is_settled() and await self._inspector.is_settled():
            self.known_ns = 0


def _note_parts(
    source: Source, parts: Collection[str], asked_ns: int, answered_ns: int, *, counts_once: bool
) -> None:
    """Updates the lags of a source from the parts that are behind now. If it `counts_once`, only the first ones count."""
    lags = {lag.key: lag for lag in source.lags}
    if source.known_ns is None or not counts_once:
        lags |= {part: Lag("", part, asked_ns) for part in sorted(parts)}
    for part, lag in lags.items():
        if lag.arrived_ns is None and part in parts:
            lag.lacked_ns = asked_ns
        elif lag.arrived_ns is None:
            lag.arrived_ns = answered_ns
    source.lags, source.known_ns = [*lags.values()], source.known_ns or answered_ns
