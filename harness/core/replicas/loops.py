"""Detects a member that completes the same catch-up work again and again but stays behind, as in a loop of snapshots.

Such a member may still recover by chance. Only repeated log lines about finished work count as evidence. A long wait
does not, and neither does a line which only says that work is in progress.
"""

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

import msgspec

from sunder.checkers.health.digests import LOOP, Digest, Loop
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.logs.log_lines import moment
from sunder.harness.core.spec.declared_lines import Declared
from sunder.history.generator import SECOND
from sunder.history.recorder import Recorder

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
    """How often each line about finished work was in the log when the lines were first counted."""
    repeated: tuple[str, int] = ("", 0)
    """The line that has been repeated most since then, and how often."""


class LoopWatch:
    """Watches for such loops during one comparison of the members.

    No fault may be active, and clients must send nothing.
    """

    def __init__(self, cluster: RunningCluster, recorder: Recorder) -> None:
        self._cluster, self._recorder = cluster, recorder
        self._stalls: dict[str, _Stall] = {}
        self._has_found = False

    @property
    def is_counting(self) -> bool:
        """Whether a member has logged finished work although its position has not advanced."""
        return any(each.repeated[1] for each in self._stalls.values())

    async def note(self, answers: Mapping[str, Digest]) -> None:
        """Notes the latest digests.

        While a member is behind and stays at the same position, reads its log once per second.
        """
        world, recorder = self._cluster.world, self._recorder
        now_ns, ahead = world.now_ns(), max(each.position or 0 for each in answers.values())
        for node, said in answers.items():
            if self._has_found or said.position is None or said.position == ahead:
                continue
            stall = self._stalls.get(node)
            if stall is None or stall.position != said.position:
                self._stalls[node] = _Stall(said.position, now_ns, now_ns)
            elif stall.repeated[1] >= REPEATS_MIN:  # it is still behind after logging all these lines
                loop = Loop(*stall.repeated, stall.position, ahead, (now_ns - stall.since_ns) / 1e9)
                recorder.observe(LOOP, msgspec.to_builtins(loop), node=node)
                self._has_found = True
            elif now_ns - stall.looked_ns >= SECOND:
                work, stall.looked_ns = await self._count_work(node), now_ns
                stall.before = work if stall.before is None else stall.before
                stall.repeated = next(iter((work - stall.before).most_common(1)), stall.repeated)

    async def _count_work(self, node: str) -> Counter[str]:
        """Counts each log line of a node that reports finished work.

        Removes timestamps but keeps other numbers, because lines with different numbers show progress.
        """
        await self._cluster.world.copy_logs()
        output, declared = self._cluster.world.output(node), Declared.of(self._cluster.test)
        lines = (line for log in (output, *output.files.values()) for line in log.text.splitlines())
        finished = (
            line
            for line in filter(_WORK.search, lines)
            if _FINISHED.search(line) and not _PARTLY.search(line)
        )
        texts = ((moment(line) or (0, 0, line))[2] for line in finished if not declared.knows(line))
        return Counter(_STAMP.sub("", text).strip()[:LINE_MAX] for text in texts)
