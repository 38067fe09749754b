"""A nemesis that watches the database: it waits until clients are served, and then strikes without delay.

The plan still comes from the seed. It has no pauses between its bursts, and the first event of each burst has the mark
`watches`. Only the times at which the bursts begin depend on the database. The history records them, so a replay needs
no watching.
"""

from collections.abc import Callable, Sequence

import msgspec

from sunder.history.generator import NEMESIS_THREAD, PENDING, Context, Generator, Pending, Step, bit
from sunder.nemeses.schedule import Schedule, TimedFault, follow_schedule

POLL_NS = 50_000_000

Watch = Callable[[], Callable[[], bool]]
"""Begins to watch the clients. Returns a function that says whether they have been served since then."""


class _Bursts(msgspec.Struct, frozen=True):
    waiting: tuple[TimedFault, ...]
    """The events of the bursts that have not begun."""
    watch: Watch
    unhurried: bool
    end_ns: int
    struck: frozenset[str] = frozenset()
    """The families of the bursts that have begun."""
    burst: Generator | None = None
    is_served: Callable[[], bool] | None = None

    def op(self, ctx: Context) -> Step | None:
        if self.burst is not None and (step := self.burst.op(ctx)) is not None:
            return step[0], msgspec.structs.replace(self, burst=step[1])
        is_owed = any(each.fault.family not in self.struck for each in self.waiting)
        if ctx.time >= self.end_ns and not is_owed:
            return None
        if not self.waiting:
            return Pending(self.end_ns), self
        if ctx.busy & bit(NEMESIS_THREAD):  # the last heal has not ended
            return PENDING, self
        is_served = self.is_served or self.watch()
        if not is_served():
            return Pending(ctx.time + POLL_NS), msgspec.structs.replace(self, burst=None, is_served=is_served)
        events, rest = split_burst(self.waiting)
        shift_ns = ctx.time - events[0].time
        now = tuple(msgspec.structs.replace(each, time=each.time + shift_ns) for each in events)
        burst = follow_schedule(Schedule(faults=now), unhurried=self.unhurried)
        struck = self.struck | {each.fault.family for each in events}
        return _Bursts(tuple(rest), self.watch, self.unhurried, self.end_ns, struck, burst).op(ctx)


def follow_bursts(planned: Sequence[TimedFault], watch: Watch, end_ns: int, *, unhurried: bool) -> Generator:
    """Injects one burst after another, each as soon as clients are served. `unhurried` is as in `follow_schedule`.

    After `end_ns`, a burst begins only if a family has not struck yet.
    """
    return _Bursts(tuple(planned), watch, unhurried, end_ns)


def split_burst(planned: Sequence[TimedFault]) -> tuple[Sequence[TimedFault], Sequence[TimedFault]]:
    """Returns the events of the first burst, and all later ones."""
    end = next((place for place, each in enumerate(planned) if place and each.watches), len(planned))
    return planned[:end], planned[end:]
