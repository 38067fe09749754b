"""Notices a member that finishes the same work again and again, and stays behind, as in a loop of snapshots.

Such a member may recover by chance. A long wait is no evidence, and neither is a line that only says that work goes on.
"""

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

import msgspec

from sunder.checkers.health.digests import LOOP, Digest, Loop
from sunder.harness.core.logs.log_lines import moment
from sunder.harness.core.session import Session
from sunder.harness.core.spec.declared_lines import Declared
from sunder.history.generator import SECOND

REPEATS_MIN = 10
LINE_MAX = 500

_WORK = re.compile(r"snapshot|resync|full sync|state transfer|catch.?up", re.IGNORECASE)
_FINISHED = re.compile(
    r"\b(installed|restored|applied|loaded)\b|(sync|transfer|up)\W+(finished|completed?)\b", re.IGNORECASE
)
_PARTLY = re.compile(
    r"\b(chunks?|parts?|files?|segments?|batch|blocks?|entry|entries|wait\w*|fail\w*|not?|already|last)\b(?![-=])",
    re.IGNORECASE,
)
_STAMP = re.compile(r"\d\d:\d\d:\d\d([.,]\d+)?|\b1\d{9}\.\d+")


@dataclass
class _Stall:
    position: int
    since_ns: int
    looked_ns: int
    before: Counter[str] | None = None
    """The finished work when it was first counted."""
    repeated: tuple[str, int] = ("", 0)
    """The line that has been repeated most since then, and how often."""


class LoopWatch:
    """Follows one comparison of the members. No fault may be active, and clients must rest."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._stalls: dict[str, _Stall] = {}
        self._has_found = False

    @property
    def is_counting(self) -> bool:
        """Whether a member has finished some work without progress."""
        return any(each.repeated[1] for each in self._stalls.values())

    async def note(self, answers: Mapping[str, Digest]) -> None:
        """Takes the latest answers. Reads the log of a member for each second in which it stays at the same position."""
        world, recorder = self._session.world, self._session.recorder
        now_ns, ahead = world.now_ns(), max(each.position or 0 for each in answers.values())
        for node, said in answers.items():
            if self._has_found or said.position is None or said.position == ahead:
                continue
            stall = self._stalls.get(node)
            if stall is None or stall.position != said.position:
                self._stalls[node] = _Stall(said.position, now_ns, now_ns)
            elif stall.repeated[1] >= REPEATS_MIN:  # this answer is later than all of these lines
                loop = Loop(*stall.repeated, stall.position, ahead, (now_ns - stall.since_ns) / 1e9)
                recorder.observe(LOOP, msgspec.to_builtins(loop), node=node)
                self._has_found = True
            elif now_ns - stall.looked_ns >= SECOND:
                work, stall.looked_ns = await self._count_work(node), now_ns
                stall.before = work if stall.before is None else stall.before
                stall.repeated = next(iter((work - stall.before).most_common(1)), stall.repeated)

    async def _count_work(self, node: str) -> Counter[str]:
        """Counts the lines of finished work. They keep their numbers, because other numbers show progress."""
        await self._session.world.copy_logs()
        output, declared = self._session.world.output(node), Declared.of(self._session.test)
        lines = (line for log in (output, *output.files.values()) for line in log.text.splitlines())
        finished = (
            line
            for line in filter(_WORK.search, lines)
            if _FINISHED.search(line) and not _PARTLY.search(line)
        )
        texts = ((moment(line) or (0, 0, line))[2] for line in finished if not declared.knows(line))
        return Counter(_STAMP.sub("", text).strip()[:LINE_MAX] for text in texts)
