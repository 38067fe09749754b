"""A part of a long history, in which events keep their indexes."""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from operator import attrgetter

from sunder.history.history import History, Operation
from sunder.history.op import Header, Op

_INDEX = attrgetter("index")


class Excerpt(History):
    """Some events of a history. It must have the completion of each of its invocations, if there is one.

    >>> part = Excerpt(Header(), [Op(0, "ok", "put", index=9), Op(0, "invoke", "put", index=4)])
    >>> len(part), [(o.index, o.end) for o in part.operations], part.event(7).index
    (10, [(4, 9)], 4)
    """

    is_excerpt = True

    weights: Mapping[int, int] | None = None
    """If the operations are a sample: for how many each one stands, by its index. Those that are missing stand for none."""

    gaps: Mapping[str, Collection[int]] | None = None
    """If the operations are a sample: for each kind, the successes after which none of this kind succeeded for a while."""

    def __init__(self, header: Header, events: Iterable[Op]) -> None:
        """The events may come in any order, but each only once."""
        self.header = header
        self.torn = ""
        self.events = tuple(sorted(events, key=_INDEX))

    def __len__(self) -> int:
        return self.events[-1].index + 1 if self.events else 0

    @property
    def suits_kernels(self) -> bool:
        return False

    @property
    def suits_columns(self) -> bool:
        return False

    def event(self, index: int) -> Op:
        return self.events[max(0, bisect_right(self.events, index, key=_INDEX) - 1)]

    def between(self, first: int, end: int) -> Sequence[Op]:
        return self.events[
            bisect_left(self.events, first, key=_INDEX) : bisect_left(self.events, end, key=_INDEX)
        ]

    def with_events(self, events: Iterable[Op], header: Header | None = None) -> History:
        return Excerpt(header or self.header, events)

    def weigh(self, op: Operation) -> int:
        return 1 if self.weights is None else self.weights.get(op.index, 0)

    def may_precede_gap(self, op: Operation, kind: str) -> bool:
        return self.gaps is None or op.index in self.gaps.get(kind, ())
