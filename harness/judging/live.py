"""The interface for judging a run while it is in progress. judge_process.py and prefix_judge.py implement it.

A run knows only this interface, so a world that runs the controller elsewhere can pass the questions on.
"""

from typing import Literal, Protocol

import msgspec

from sunder.history.op import Op

DISK_FULL = "The disk is full, so the rest of the run could not be judged. Free some space."

Question = Literal["anomaly", "any anomaly", "nodes", "unsettled", "latest"]
"""The questions that a run can ask its judge.

`anomaly` judges the clients' answers so far, and `nodes` the exits and alarms. `any anomaly` judges both, and also counts
what would not stop a run, such as a stale read that may later turn out to be a lost write. `unsettled` and `latest` ask
for the field of `Findings` with that name.
"""


class Findings(msgspec.Struct, frozen=True):
    """The answer to a question."""

    anomaly: str = ""
    """The first anomaly so far, in one sentence."""
    unsettled: list[str] = []
    """The keys that need final reads, the most important first."""
    latest: list[Op] = []
    """The phases and the events of the last windows, if lost writes are judged."""


class JudgeFailed(RuntimeError):
    """The process that judges the run has crashed, or was killed."""


class LiveJudge(Protocol):
    """Judges a run while it is in progress. It begins at the first question. Its methods may raise JudgeFailed."""

    @property
    def events(self) -> int:
        """The number of events that the judge has read."""
        ...

    def poll(self) -> str:
        """Returns the first anomaly so far, or "". Does not wait, so the answer may depend on the real clock."""
        ...

    def ask(self, question: Question) -> Findings:
        """Waits until the judge has read what is in the file, and answers. Any thread may call this."""
        ...
