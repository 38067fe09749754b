"""Decides whether a run is judged in windows, and when each window ends. harness/judging/windows.py judges them."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

from sunder.checkers.obligations import checker_of, waiver_of
from sunder.checkers.registry import OF_EVERY_SYSTEM
from sunder.harness.core import guarantees
from sunder.harness.judging.resource_limits import free_bytes
from sunder.harness.judging.verdicts import prepare_header
from sunder.history.history import History
from sunder.history.op import BACKUP, NEMESIS, Header, Op, Process
from sunder.history.stored import EVENT_BYTES
from sunder.workloads.windows import list_keys, window_of

if TYPE_CHECKING:
    from sunder.harness.core.test import Test
    from sunder.harness.judging.follower import Follower

OPERATIONS_MIN = 200_000
"""A run that plans more operations is judged in windows, if it can be."""

USUAL_RATE_MAX = 5_000
"""The operations a second to expect from `--rate max`."""

WINDOW_NS = 2_000_000_000
OPERATIONS_PER_KEY_MIN = 10
"""A window ends after this time, once its keys have had this many operations on average."""

LAG_EVENTS_MAX = 60_000
"""At the highest rate, clients wait while the judge is this many events behind."""


def uses_windows(test: Test) -> bool:
    """Whether the run of this test is judged in windows."""
    is_long = test.rate * test.time_seconds > OPERATIONS_MIN
    is_wanted = test.fail_fast or (is_long if test.windows is None else test.windows)
    return is_wanted and test.schedule is None and not explain_obstacle(test)


def explain_obstacle(test: Test) -> str:
    """Says why a test cannot be judged in windows, or returns ""."""
    from sunder.harness.judging.windows import can_judge_windows

    if not getattr(test.workload, "window_operations_max", 0):
        return f"the workload {test.workload.name} cannot move to new keys"
    if whole := [name for name in _list_checkers(test) if not can_judge_windows(name)]:
        return f"the checker {whole[0]} needs the whole history"
    if BACKUP in test.families:
        return "a restore changes the keys of earlier windows"
    if test.world.deterministic and not test.world.simulated:
        return "the emulated machine hands over its history only at the end"
    return ""


def _list_checkers(test: Test) -> list[str]:
    """Returns the checkers whose verdicts count."""
    header = Header(
        workload=test.workload.name,
        system=test.database.name,
        guarantees=guarantees.collect(test.database, test.workload),
        waived=dict(test.database.waived),
    )
    header = prepare_header(header, test.checker_names, test.waive)
    counted = [name for name in header.obligations if waiver_of(name, header.waived) is None]
    return [*dict.fromkeys(map(checker_of, counted))]


def find_problems(test: Test) -> Iterator[str]:
    """Yields the reasons why a test cannot be judged as the user wants, or does not fit into the memory."""
    if test.fail_fast and test.windows is False:
        yield "--fail-fast needs windows to judge the run while it lasts: leave out --windows off"
    if test.schedule is not None or uses_windows(test):
        return
    if test.fail_fast or test.windows:
        option = "--fail-fast" if test.fail_fast else "--windows"
        yield f"{option} judges the run while it lasts, but {explain_obstacle(test)}: leave it out"
    elif (needed := _estimate_bytes(test)) > (free_bytes() or math.inf) and _count_operations(
        test
    ) > OPERATIONS_MIN:
        why = explain_obstacle(test) or "--windows is off"
        yield (
            f"judging this run would need about {needed / 1e9:,.0f} GB of memory, because {why}: "
            "lower --time or --rate (see `sunder docs soak`)"
        )


def describe_judging(test: Test) -> str:
    """Says how a long run is judged, and what this leaves out. Returns "" for an ordinary run."""
    if uses_windows(test):
        from sunder.harness.judging.windows import ACROSS_KEYS, ON_LAST_WINDOWS

        names = _list_checkers(test)
        during = [name for name in names if name not in (*OF_EVERY_SYSTEM, *ON_LAST_WINDOWS)]
        said = [
            f"Keys retire every few seconds, and are judged during the run by {', '.join(during) or 'no checker'}."
        ]
        said += [f"The checker {name} sees no order across windows." for name in names if name in ACROSS_KEYS]
        said += [f"The checker {name} sees only the last keys." for name in names if name in ON_LAST_WINDOWS]
        return " ".join([*said, "Crashes, logs, faults and outages are judged at the end."])
    if test.schedule is None and _count_operations(test) > OPERATIONS_MIN:
        return (
            f"This run is judged only at its end, and needs about {_estimate_bytes(test) / 1e9:.1f} GB of memory for that, "
            f"because {explain_obstacle(test) or '--windows is off'}."
        )
    return ""


def _count_operations(test: Test) -> float:
    return (USUAL_RATE_MAX if math.isinf(test.rate) else test.rate) * test.time_seconds


def _estimate_bytes(test: Test) -> float:
    return _count_operations(test) * 2 * EVENT_BYTES


class Windows:
    """The windows of a running test. `note` must get all events of the history."""

    def __init__(self, test: Test, follower: Follower, now_ns: Callable[[], int]) -> None:
        self.follower = follower
        self._now_ns = now_ns
        self._operations_min = OPERATIONS_PER_KEY_MIN * test.keys
        self._operations_max = max(getattr(test.workload, "window_operations_max", 0), self._operations_min)
        self._current = self._operations = self._events = 0
        self._began_ns: int | None = None
        self._running: dict[Process, int] = {}
        self._numbers: dict[str, int] = {}
        self.keys: dict[int, list[str]] = {}
        """The keys of each window that has not retired."""
        self.disturbed_ns = -math.inf
        """The time of the nemesis's latest event."""
        self.final_keys: list[str] = []
        self.latest = History(Header(), ())
        """The last windows, once the clients have ended."""
        self.anomaly = ""
        """The first anomaly, in one sentence."""

    def current(self) -> int:
        """Returns the window for the next operation."""
        now_ns = self._now_ns()
        self._began_ns = now_ns if self._began_ns is None else self._began_ns
        is_old = now_ns - self._began_ns >= WINDOW_NS and self._operations >= self._operations_min
        if is_old or self._operations >= self._operations_max:
            self._current, self._operations, self._began_ns = self._current + 1, 0, now_ns
        return self._current

    def is_judge_behind(self) -> bool:
        return self._events - self.follower.events > LAG_EVENTS_MAX

    def note(self, events: Sequence[Op]) -> None:
        running, numbers = self._running, self._numbers
        for event in events:
            if event.process.__class__ is not int:
                if event.process == NEMESIS and event.f != "phase":
                    self.disturbed_ns = event.time
            elif event.type == "invoke":
                self._operations += event.process not in running
                running[event.process] = (
                    numbers[event.key] if event.key in numbers else self._note_keys(event)
                )
            else:
                running.pop(event.process, None)
        self._events += len(events)

    def _note_keys(self, invocation: Op) -> int:
        number = self._current
        for key in list_keys(invocation):
            if key not in self._numbers and (own := window_of(key)) is not None:
                self._numbers[key] = own
                self.keys.setdefault(own, []).append(key)
            number = self._numbers.get(key, number)
        return number

    def retire(self) -> tuple[int, list[str]] | None:
        """Returns the oldest window that all clients have left, with its keys. Returns None if there is none."""
        oldest = min(self.keys, default=None)
        if oldest is None or oldest >= min([max(self.keys), *self._running.values()]):
            return None
        keys = self.keys.pop(oldest)
        for key in keys:
            del self._numbers[key]
        return oldest, keys
