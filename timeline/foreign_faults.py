"""Finds the faults among the nemesis operations that another tool has recorded.

Jepsen records each operation as two events with the same name. Names differ from test to test, so this module recognises
the usual words, such as `start-partition` and `stop-partition`.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from sunder.history.history import History
from sunder.history.op import NEMESIS, Op

_FAMILY_WORDS = {
    "partition": r"partition|isolat|split|bridge|halves|majorit|cut off|grudge|^heal$",
    "pause": r"pause|resume|hammer|sigstop|freeze",
    "kill": r"kill|crash|restart|reboot|terminate",
    "clock": r"clock|skew|bump|strobe|drift|time",
    "network": r"packet|slow|flaky|latency|delay|loss|network|net\b",
    "disk": r"disk|file|corrupt|bitflip|truncate|fsync|wipe",
    "membership": r"member|join|leave|grow|shrink|(add|remove)-node",
}
"""The words that other tools use for each fault family, in names and values."""

_ENDS = re.compile(
    r"(stop|end|heal|reset|resume|restart|recover|restore|mend|repair|unpause|fast|reconnect)\b"
)
_BEGINS = re.compile(r"(start|begin|inject)\b-?")
_HARMLESS = re.compile(r"(check|read|log|phase|snapshot|noop|info)\b")
"""Matches names of operations that inject no fault, such as `check` and `log`."""


class ForeignFault(NamedTuple):
    """A fault, with the events that began it and those that ended it. Its family is `other` if no word names one."""

    family: str
    begun: Sequence[Op]
    ended: Sequence[Op] = ()

    @property
    def f(self) -> str:
        return self.begun[0].f

    @property
    def name(self) -> str:
        return _BEGINS.sub("", self.f) or ("fault" if self.family == "other" else self.family)


def list_foreign_faults(history: History) -> list[ForeignFault]:
    """Returns the faults in the order in which they began."""
    steps: list[list[Op]] = []
    for event in (e for e in history.harness_events if e.process == NEMESIS and e.type == "info"):
        if steps and steps[-1][0].f == event.f and len(steps[-1]) == 1:
            steps[-1].append(event)
        else:
            steps.append([event])
    found: list[ForeignFault] = []
    for step in steps:
        if _HARMLESS.match(f := step[0].f):
            continue
        family = _family_of([f, *(str(e.value).lower() for e in step)])
        ended = [i for i, fault in enumerate(found) if not fault.ended and _ends(f, family, fault)]
        for i in ended:
            found[i] = found[i]._replace(ended=step)
        if not ended and (f == "stop" or not _ENDS.match(f)):
            found.append(ForeignFault(family, step))
    return found


def _family_of(texts: Sequence[str]) -> str:
    """Returns the fault family of the first text that names one."""
    found = (family for text in texts for family, words in _FAMILY_WORDS.items() if re.search(words, text))
    return next(found, "other")


def _ends(f: str, family: str, fault: ForeignFault) -> bool:
    """Returns whether the operation `f` ended a fault.

    Usually, `start` begins a fault and `stop` ends it. But if a fault stopped the database, `start` restarts the
    database and ends the fault.
    """
    if f == "start":
        return fault.f in ("kill", "stop")
    if f == "stop":
        return fault.f == "start"
    return _ENDS.match(f) is not None and (_family_of([f]) == "other" or family == fault.family)
