"""Follows the copies of one write through the files of one node: written, synced, moved and destroyed."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from sunder.history.capture import Event
from sunder.history.history import NEVER

COPIES_MAX = 1_000

UNLINKED = " (deleted)"
"""Linux appends this to the path of a file that was deleted while it is still open."""

_PLAIN = re.compile(rb"[ -~\t\r\n]*\0*")

Span = tuple[int, int]

Locate = Callable[[int, bool], Mapping[Span, bool]]
"""Returns where the content of an event has copies, each with its `is_exact`. Also gets whether the node has had a copy."""


@dataclass
class Extent:
    """Some bytes of a file that hold a copy, and the events that wrote and destroyed them."""

    path: str
    start: int
    end: int
    written: int
    is_exact: bool
    """False if the bytes hold the value of a later or concurrent write, which may have replaced the followed one."""
    synced_ns: int = NEVER
    can_sync: bool = True
    """False after a failed sync. A later sync does not make the bytes durable."""
    destroyed: int = NEVER


@dataclass
class BinaryFile:
    """A file with writes that are binary or only partly captured. It may hold an undetected copy until the event `removed`."""

    path: str
    writes: list[int] = field(default_factory=list[int])
    removed: int = NEVER


class Files:
    """The copies on one node. `apply` must get the node's events in order.

    A partial capture shows neither what a fault has destroyed, nor that the power failed. For such a capture,
    `find_cut_ns` returns when the power may first have failed after a write.
    """

    def __init__(
        self, events: Sequence[Event], locate: Locate, find_cut_ns: Callable[[Event], int] | None = None
    ) -> None:
        self._events, self._locate, self._find_cut_ns = events, locate, find_cut_ns
        self.copies: list[Extent] = []
        self.nameless: int | None = None
        """The first write of the value to an open file that was already deleted. No later process can open that file."""
        self.binary: dict[str, BinaryFile] = {}
        self.removed: list[BinaryFile] = []
        self._links: list[set[str]] = []
        """For each file with hard links, the set of its names. `copies` has separate entries for each name."""

    def holds(self, at: int) -> bool:
        """Whether the node has a copy just after the event `at`."""
        return any(each.written <= at < each.destroyed for each in self.copies)

    @property
    def destroyed(self) -> int:
        """The event that destroyed the last copy. NEVER if one is left, or if there was none."""
        return max((each.destroyed for each in self.copies), default=NEVER)

    def apply(self, at: int) -> None:
        event = self._events[at]
        live = [each for each in self.copies if each.destroyed == NEVER]
        names = self._list_names(event.target)
        linked = [each for each in live if each.path in names]
        match event.kind:
            case "write" | "loss":  # a fault's `loss` has its own event for each hard link
                for name in sorted(names) if event.kind == "write" else [event.target]:
                    self._overwrite([each for each in live if each.path == name], at, name)
            case "truncate":
                _destroy([each for each in linked if each.end > event.offset], at)
            case "unlink" if event.done_ns is not None:
                self._remove(live, event.target, at)
            case "rename" | "exchange" if event.done_ns is not None:
                self._rename(live, at)
            case "link" if event.done_ns is not None:
                self._link(live, event)
            case "sync" if event.done_ns is not None:
                for each in linked if event.target else live:
                    if self._is_covered(each, event):
                        each.synced_ns = min(each.synced_ns, event.done_ns)
            case "disk":  # in a partial capture, no `loss` says which copies the fault has spared
                for each in live if self._find_cut_ns and not event.target else linked:
                    each.can_sync = False
            case _:
                pass

    def _list_names(self, path: str) -> set[str]:
        return next((each for each in self._links if path in each), {path})

    def _is_covered(self, copy: Extent, sync: Event) -> bool:
        if self._find_cut_ns and sync.at_ns > self._find_cut_ns(self._events[copy.written]):
            return False
        return copy.can_sync and (not sync.size or sync.offset <= copy.start < sync.offset + sync.size)

    def _overwrite(self, own: list[Extent], at: int, path: str) -> None:
        event = self._events[at]
        found = self._locate(at, bool(self.copies)).items()
        spans = {(event.offset + start, event.offset + end): is_exact for (start, end), is_exact in found}
        hit = [each for each in own if each.start < event.offset + event.size and event.offset < each.end]
        _destroy([each for each in hit if (each.start, each.end) not in spans], at)
        new = spans.keys() - {(each.start, each.end) for each in hit}
        if event.kind == "loss":  # the beginning of a torn value is no copy
            new = {(a, b) for a, b in new if not any(each.start == a and b < each.end for each in hit)}
        if event.target.endswith(UNLINKED):
            self.nameless = at if any(spans.values()) and self.nameless is None else self.nameless
            return
        synced_ns = event.at_ns if event.kind == "loss" else NEVER
        is_full = len(self.copies) >= COPIES_MAX
        if not is_full:
            self.copies += (Extent(path, *each, at, spans[each], synced_ns) for each in sorted(new))
        is_cut = event.size > len(event.content)
        if event.kind == "write" and ((is_full and new) or is_cut or not _PLAIN.fullmatch(event.content)):
            self.binary.setdefault(event.target, BinaryFile(event.target)).writes.append(at)

    def _remove(self, live: list[Extent], path: str, at: int) -> None:
        _destroy([each for each in live if each.path == path], at)
        self._list_names(path).discard(path)
        if file := self.binary.pop(path, None):
            self.removed.append(replace(file, removed=at))

    def _rename(self, live: list[Extent], at: int) -> None:
        old, new = self._events[at].content.decode(errors="replace"), self._events[at].target
        moves = {old: new}
        if self._events[at].kind == "exchange":
            moves[new] = old
        elif new != old:
            self._remove(live, new, at)

        def move(path: str) -> str:
            moved = (b + path.removeprefix(a) for a, b in moves.items() if f"{path}/".startswith(f"{a}/"))
            return next(moved, path)

        for each in live:
            each.path = move(each.path)
        self.binary = {move(path): replace(file, path=move(path)) for path, file in self.binary.items()}
        self._links = [{*map(move, each)} for each in self._links if len(each) > 1]

    def _link(self, live: list[Extent], event: Event) -> None:
        old, new = event.content.decode(errors="replace"), event.target
        names = self._list_names(old)
        self._links = [*(each for each in self._links[-COPIES_MAX:] if each is not names), names | {new}]
        if len(self.copies) < COPIES_MAX:
            self.copies += [replace(each, path=new) for each in live if each.path == old]
        if file := self.binary.get(old):
            self.binary[new] = replace(file, path=new)


def _destroy(copies: Sequence[Extent], at: int) -> None:
    for each in copies:
        each.destroyed = at
