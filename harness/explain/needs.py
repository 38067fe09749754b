"""What experiments have shown about a failure. The run folder saves these results for each anomaly that was examined."""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Annotated, Any

import msgspec

from sunder.checkers.verdict import Anomaly
from sunder.harness.common.wording import clock, join_items
from sunder.harness.explain.case import Case
from sunder.harness.explain.crashes import describe_disk
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.harness.judging.failure import Failure, Same
from sunder.history.capture import Time
from sunder.history.plural import count

LISTED_MAX = 4
FAILURES_MIN = 4
"""The number of attempts with a fault that must fail, while none without it does, before the fault counts as needed.

A fault that makes no difference passes this test by chance less than once in 16 times.
"""


class NeededFault(msgspec.Struct, frozen=True):
    """A fault that the failure needs.

    With the fault, `failed` of `attempts` replays with new random choices failed. Without it, none of the same number
    failed.
    """

    line: int
    """The history line at which the fault was injected."""
    failed: int
    attempts: int
    needs_loss: bool | None = None
    """For a power loss: True if the failure disappears when a plain kill replaces it. None if that is unknown."""


class Needs(msgspec.Struct, frozen=True, kw_only=True):
    """The results for one failure on one key. Faults are named by their history lines."""

    failure: Failure
    key: Any = None
    attempts: int
    """0 if only shrinking has found these results."""
    settings: dict[str, str] = {}
    """Settings that the failure may need: it disappeared when shrinking reset one of them to its default."""
    needed: list[NeededFault] = []
    unclear: list[int] = []
    """Faults without which the exact replay passes. That may be chance: no control experiment has confirmed it."""
    untested: list[int] = []
    needless: int = 0
    """The number of faults that were removed from a run that still failed in the same way."""
    certain_ns: Time | None = None
    """The time after which the failure seems inevitable: every attempt with new random choices from then on has failed."""
    pins: Annotated[list[str], msgspec.Meta(max_length=10)] = []
    """For a rare failure, the random choices that it needs."""
    shows_on_ext4: bool | None = None
    """Whether the failure also occurs with ext4's guarantees. None unless a power loss has lost more data than ext4 can lose."""

    def is_about(self, anomaly: Anomaly) -> bool:
        return anomaly.key == self.key and bool(self.failure.select([anomaly], Same.KIND))

    def select(self, faults: Sequence[FaultSpan]) -> list[FaultSpan]:
        """Returns the faults that may matter. Those with the best evidence come last."""
        spans = {each.line: each for each in faults}
        lines = (*self.untested, *self.unclear, *(each.line for each in self.needed))
        return [spans[line] for line in lines if line in spans]

    def describe(self, case: Case) -> Iterator[str]:
        spans = {each.line: each for each in case.run.faults}
        for each in [each for each in self.needed if each.line in spans][-LISTED_MAX:]:
            fault = spans[each.line]
            rate = f"{each.failed} of {each.attempts} attempts fail with it, none without"
            kill = {True: " or with a kill instead", False: "; a kill is enough", None: ""}[each.needs_loss]
            yield f"It needs {fault.label} at {clock(fault.start_ns)}: {rate}{kill}."
            if each.needs_loss is not False:
                end_ns = fault.healed_ns or fault.start_ns
                losses = (describe_disk(case, node, fault.start_ns, end_ns) for node in fault.effects)
                yield from islice(chain(*losses), LISTED_MAX)
        if unclear := [spans[line] for line in reversed(self.unclear) if line in spans]:
            yield f"This exact run passes without one of these, which may be chance: {_name_faults(unclear)}."
        if untested := [spans[line] for line in reversed(self.untested) if line in spans]:
            yield f"No experiment has decided on {_name_faults(untested)}."
        if settings := [f"{name}={value}" for name, value in self.settings.items()]:
            yield f"It may need {join_items(settings, LISTED_MAX)}: with the default, shrinking has lost the failure."
        if self.needless:
            yield f"It does not need {count(self.needless, 'other fault' if self.needed or unclear or untested else 'fault')}."
        if self.certain_ns is not None:
            yield f"From {clock(self.certain_ns)} on, it seems certain: all {FAILURES_MIN} attempts with new random choices have failed."
        if self.pins:
            yield f"It is rare, and needs these random choices: {'; '.join(self.pins)}."
        if self.shows_on_ext4:
            yield "It also shows on ext4."
        elif self.shows_on_ext4 is False:
            is_proved = any(each.needs_loss for each in self.needed)
            yield (
                "It needs a harsher file system than ext4." if is_proved else "This exact run passes on ext4."
            )


def _name_faults(faults: Sequence[FaultSpan]) -> str:
    return join_items([f"{each.label} at {clock(each.start_ns)}" for each in faults], LISTED_MAX)
