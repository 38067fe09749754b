"""The identity of a failure. Campaigns, replays, shrinking, `sunder fixed` and the search for a commit all compare it."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence

import msgspec

from sunder.checkers.registry import CHECKERS, find_checker
from sunder.checkers.verdict import LOST, Anomaly, Verdict
from sunder.history.op import BUILT_IN

ALARMS = "logs"
"""The checker name in the identity of every alarm.

So a panic is the same failure, whether `logs` or `crashes` reports it.
"""


class Failure(msgspec.Struct, frozen=True, omit_defaults=True):
    """What went wrong in a run, without its keys, nodes and times."""

    system: str
    checker: str
    kind: str
    origin: str = ""
    """The cause, if the run's own output identifies it. For a crash, these are the top frames of its stack trace."""
    log_lines: tuple[str, ...] = msgspec.field(default=(), name="marks")
    """Templates of log lines that distinguish this failure from others with the same symptom.

    Only a campaign finds them.
    """

    @classmethod
    def of(cls, system: str, checker: str, anomaly: Anomaly) -> Failure:
        if not anomaly.origin:
            return cls(system, checker, anomaly.kind)
        kind, _, origin = anomaly.origin.partition("/")
        return cls(system, ALARMS, kind, origin)

    @property
    def fingerprint(self) -> str:
        """The name that users read and write. It leaves out the log lines, and the name of the built-in store.

        >>> Failure("dynamo", "lost_writes", "lost").fingerprint, Failure("redis", "set_full", "lost").fingerprint
        ('lost_writes/lost', 'set_full/lost/redis')
        """
        return self._join(self.checker, self.kind, self.origin)

    @property
    def symptom(self) -> str:
        """Like `fingerprint`, but all kinds of lost data in one system get the same name, whichever workload noticed the loss.

        >>> Failure("redis", "cart", "lost").symptom, Failure("redis", "lost_writes", "vanished").symptom
        ('lost/redis', 'lost/redis')
        """
        return self._join("lost") if self.is_loss else self.fingerprint

    @property
    def is_loss(self) -> bool:
        return self.kind in LOST

    @property
    def is_alarm(self) -> bool:
        """Whether the database itself has named this failure, with a stack trace or a message."""
        return self.checker == ALARMS

    @property
    def severity(self) -> tuple[bool, bool, bool, bool, int]:
        """A sort key that puts the worst failure first: lost data before all others, as in a report."""
        traits, place = find_checker(self.checker), [*CHECKERS, self.checker].index(self.checker)
        finds = traits.finds
        return (
            not self.is_loss,
            finds != "loss",
            finds not in ("alarm", "crash"),
            traits.subject == "run",
            place,
        )

    def is_among(self, shown: Iterable[Failure]) -> bool:
        """Whether one of the failures in `shown` has the same symptom as this one, and all of its log lines."""
        return any(each.symptom == self.symptom and {*self.log_lines} <= {*each.log_lines} for each in shown)

    def is_named(self, names: Container[str]) -> bool:
        """Whether one of these names is its fingerprint or its symptom."""
        return self.fingerprint in names or self.symptom in names

    def __str__(self) -> str:
        return " with the log line ".join((self.fingerprint, *(f"`{each}`" for each in self.log_lines)))

    def _join(self, *parts: str) -> str:
        return "/".join(filter(None, (*parts, self.system if self.system != BUILT_IN else "")))


def list_failures(system: str, verdicts: Sequence[Verdict]) -> dict[Failure, str]:
    """Maps the failures of all invalid verdicts, in their order, to the first message of each.

    Leaves out outages if a node has crashed, because they are probably a result of the crash.
    """
    failed = [each for each in verdicts if each.fails]
    if any(find_checker(each.checker).finds == "crash" for each in failed):
        failed = [each for each in failed if find_checker(each.checker).finds != "outage"]
    found: dict[Failure, str] = {}
    for verdict in failed:
        for anomaly in verdict.anomalies or (Anomaly(kind="invalid", message=verdict.reason),):
            found.setdefault(Failure.of(system, verdict.checker, anomaly), anomaly.message)
    return found
