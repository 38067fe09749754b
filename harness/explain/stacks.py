"""The stack at a decisive event, or the grouped stacks of a hung node. A replay takes them, and the run folder keeps them."""

from collections import Counter
from collections.abc import Iterator, Sequence
from textwrap import wrap
from typing import Annotated, NamedTuple

import msgspec

from sunder.harness.common.wording import clock, cut
from sunder.history.capture import Time
from sunder.history.plural import count

FRAMES_MAX, FUNCTIONS_MAX, GROUPS_MAX, COMMON_GROUPS = 12, 16, 11, 3
STACK_LINES_MAX, WIDTH, NAME_MAX = 6, 140, 60
"""With these limits, the text has at most 14 lines."""

ARROW = " \N{LEFTWARDS ARROW} "
ONLY_LIBRARIES = (
    "It has only libraries: the database's own code has already returned, or runs in another thread."
)

Number = Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]


class Moment(msgspec.Struct, frozen=True):
    """Where a replay stops."""

    node: str
    at_ns: Time
    event: Number | None = None
    """The index of an event in the capture. If it is None, the replay takes the stacks of all threads."""
    offset: Number = 0
    """The offset of the decisive byte in the event's content. One event may combine several writes to a pipe."""


class Frame(msgspec.Struct, frozen=True):
    function: str
    file: str = ""
    line: Number = 0

    def __str__(self) -> str:
        is_short = self.file.count("/") < 3 and not self.file.startswith(("/", "."))
        file = cut(self.file if is_short else self.file.rpartition("/")[2], NAME_MAX)
        place = f" ({file}:{self.line})" if file else f" (line {self.line})" if self.line else ""
        return cut(self.function, NAME_MAX) + place


Frames = Annotated[tuple[Frame, ...], msgspec.Meta(max_length=FRAMES_MAX + 1)]
"""The innermost frame comes first. A longer stack is cut to its FRAMES_MAX innermost frames and its outermost one."""


class Thread(NamedTuple):
    """A thread, a goroutine or a task. The innermost frames come first."""

    own: tuple[Frame, ...]
    """The frames of the database's own code."""
    library: tuple[Frame, ...] = ()
    """The library frames that the innermost frame of `own` has called. If `own` is empty, this is the whole stack."""
    state: str = ""
    """Such as `waits for a lock`."""
    is_cause: bool = False
    waits_for_lock: bool = False


class Group(msgspec.Struct, frozen=True):
    """Threads with the same frames in the database's own code."""

    count: Number
    state: str
    frames: Frames
    waits_for_lock: bool = False


class Stacks(msgspec.Struct, frozen=True):
    moment: Moment
    program: str = ""
    frames: Frames = ()
    """The frames of the database's own code in the thread that causes the event."""
    library: Frames = ()
    """If `frames` is empty, the library frames of that thread."""
    functions: Annotated[tuple[str, ...], msgspec.Meta(max_length=FUNCTIONS_MAX + 1)] = ()
    """If `frames` is empty, the last functions of the database that any thread entered in that instant, in order of first call."""
    groups: Annotated[list[Group], msgspec.Meta(max_length=GROUPS_MAX)] = []
    omitted: Number = 0
    """How many threads in the database's own code are not covered by `groups`."""
    lacks: str = ""
    """Says what is missing, and what to do. A command has a line of its own."""
    may_improve: bool = False
    """Whether another replay may show more, for example after a debugger was installed."""

    @property
    def title(self) -> str:
        where = " on ".join(cut(each, NAME_MAX) for each in (self.program, self.moment.node) if each)
        if self.frames or self.library:
            return f"Stack of {where} at {clock(self.moment.at_ns)}"
        return f"Threads of {where} at {clock(self.moment.at_ns)}" if self.groups else "No stack"

    def write_lines(self) -> Iterator[str]:
        """Yields what follows the title."""
        if self.frames:
            yield from _chain(self.frames, STACK_LINES_MAX)
        elif self.functions:
            names = ", ".join(cut(each, NAME_MAX) for each in self.functions[-FUNCTIONS_MAX:])
            earlier = "…, " if self.functions[FUNCTIONS_MAX:] else ""
            yield ONLY_LIBRARIES
            yield "Earlier in that instant, the process had entered these functions, in order of their first calls:"
            yield from wrap(earlier + names, WIDTH, max_lines=STACK_LINES_MAX, placeholder=" …")
        elif self.library:
            yield ONLY_LIBRARIES
            yield from _chain(self.library, 2)
        else:
            for each in self.groups:
                state = each.state and f"{cut(each.state, NAME_MAX)}: "
                yield from _chain(each.frames, 1, f"{each.count:>4,} x {state}")
        if self.omitted:
            yield f"and {count(self.omitted, 'more thread')} in its own code: `sunder debug --stacks` prints all"
        yield from (cut(each, 3 * WIDTH) for each in self.lacks.splitlines()[:2])


def _chain(frames: Sequence[Frame], lines_max: int, prefix: str = "") -> list[str]:
    """Formats a stack, innermost frame first. If it does not fit, omits outer frames, but keeps the outermost one."""
    names = [*map(str, frames)]
    for kept in range(min(len(names), FRAMES_MAX), 0, -1):
        shown = names if kept == len(names) else [*names[: max(kept - 1, 1)], "…", names[-1]]
        lines = [prefix + shown[0]]
        for each in shown[1:]:
            if len(lines[-1] + ARROW + each) <= WIDTH:
                lines[-1] += ARROW + each
            else:
                lines.append(ARROW.lstrip() + each)
        if len(lines) <= lines_max:
            return lines
    return [prefix + ARROW.join(names if len(names) < 3 else [names[0], "…", names[-1]])]


def _trim(frames: tuple[Frame, ...]) -> tuple[Frame, ...]:
    return (*frames[:FRAMES_MAX], *frames[FRAMES_MAX:][-1:])


def summarize(
    moment: Moment, program: str, threads: Sequence[Thread], functions: Sequence[str] = ()
) -> Stacks:
    """Returns the stack of the thread that caused the event. Without an event, groups the threads in the database's own code."""
    if moment.event is None:
        counts = Counter((each.state, _trim(each.own), each.waits_for_lock) for each in threads if each.own)
        groups = _choose([Group(n, *alike) for alike, n in counts.most_common()])
        lacks = "" if groups else f"No thread of {moment.node} was in the database's own code."
        omitted = counts.total() - sum(each.count for each in groups)
        return Stacks(moment, program, groups=groups, omitted=omitted, lacks=lacks)
    cause = next((each for each in threads if each.is_cause), Thread(()))
    if cause.own:
        return Stacks(moment, program, _trim(cause.own))
    if cause.library:
        return Stacks(moment, program, (), _trim(cause.library), (*functions[-FUNCTIONS_MAX - 1 :],))
    return Stacks(moment, program, lacks="The thread that causes this event has no frames that can be named.")


def _choose(groups: Sequence[Group]) -> list[Group]:
    """Returns the most common groups of threads, and the rare ones that may be blocking them.

    `groups` begins with the most common. Among the rare groups, it prefers those inside a function in which other
    threads wait for a lock, because the holder of the lock is often there. It also prefers deep stacks, because an idle
    loop has few frames.
    """
    contested = {each.frames[0].function for each in groups if each.waits_for_lock}
    common = [each for each in groups[:COMMON_GROUPS] if each.count > 1]

    def rank(group: Group) -> tuple[bool, bool, int]:
        is_near = any(each.function in contested for each in group.frames)
        return not is_near, group.waits_for_lock, -len(group.frames)

    return [*common, *sorted(groups[len(common) :], key=rank)][:GROUPS_MAX]
