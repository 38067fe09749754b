"""Checks that runs with the same seed are equal: repeats a run in a second process and finds the first difference.

A difference means that the harness or the code of the nodes depends on something other than the seed. It counts as an
error of the harness.

The second process uses another hash seed and other memory addresses, so a result that depends on them will differ.
"""

import gc
import math
import os
import random
import secrets
import sys
from collections.abc import Mapping
from contextlib import closing

import msgspec
from msgspec.structs import replace

from sunder.checkers.obligations import HARNESS, decide
from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.common import progress
from sunder.harness.config.build import run_settings
from sunder.harness.config.objects import make_settings
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.test import Test
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.executor import Build, NoAnswer, Task, Worker

SAME = "same"
EXCERPT_CHARACTERS = 160
REMEDY = (
    "Look for something that the seed does not control: the order of a set, hash() or id() used for sorting, real time, real "
    "randomness, or state left over from an earlier run. Until this is fixed, do not rely on the verdict of such a run."
)


def _difference(mine: Mapping[str, str], other: Mapping[str, str]) -> str:
    """Describes the first difference between the digests of two runs.

    >>> _difference({"a": "same\\nend\\n"}, {"a": "same\\nend\\nmore\\n"})
    'a differs in line 3: <same end> in the first run and <same end more> in the second'
    """
    name = next(name for name in {**mine, **other} if mine.get(name) != other.get(name))
    first, second = (run.get(name, "missing") for run in (mine, other))
    shorter = min(len(first), len(second))
    same = next((at for at in range(shorter) if first[at] != second[at]), shorter)
    start = max(0, same - EXCERPT_CHARACTERS // 4)
    one, two = (" ".join(text[start : start + EXCERPT_CHARACTERS].split()) for text in (first, second))
    line = first.count("\n", 0, same) + 1
    return f"{name} differs in line {line}: <{one}> in the first run and <{two}> in the second"


def confirm_failure(test: Test, result: Result) -> Result:
    """Repeats a failed run in a second process, if its world has recorded a trace. Returns the result with `again` set."""
    is_long = result.history.is_excerpt
    if is_long or not result.recorded.trace or result.verdict not in (Valid.INVALID, Valid.HARNESS_ERROR):
        return result
    with closing(SecondProcess()) as second, progress.line() as show:
        show(lambda: "running the same seed again, to check that it gives the same history")
        result = second.confirm(result, make_settings(test))
    if result.folder is not None and result.again == SAME:
        test.world.discard_evidence(result.folder)
    return result


def add_verdict(result: Result, difference: str) -> Result:
    """Adds a harness error to a run's result, because a second run with the same seed differed. An invalid run stays
    invalid.
    """
    reason = f"two runs with the same seed differ: {difference}"
    broken = Verdict(checker=HARNESS, valid=Valid.HARNESS_ERROR, reason=reason, evidence={"remedy": REMEDY})
    verdicts = (*result.checks, broken)
    if result.verdict in (Valid.INVALID, Valid.HARNESS_ERROR):
        also = "; also, a second run with the same seed differed, which is an error of the harness"
        return replace(result, message=result.message + also, checks=verdicts)
    error = decide((), [broken])
    return replace(result, verdict=error.verdict, message=error.message, checks=verdicts)


# The second process

HASH_SEED = "PYTHONHASHSEED"
HASH_SEEDS = 1 << 32

_POOLED_BYTES_MAX = 512
"""The maximum size of the objects that `scattered_memory` can move. Python allocates larger objects elsewhere."""


def digest(result: Result) -> dict[str, str]:
    """Returns everything that a run produced, by name. All values must be equal for all runs with the same seed."""
    # Of a run in windows, only an excerpt is in memory.
    history = result.recorded.journal or msgspec.json.Encoder().encode_lines(result.history.events)
    return {
        "the history": history.decode("utf-8", "replace"),
        **{f"the verdict of {v.checker}": msgspec.json.encode(v).decode() for v in result.checks},
        "the hash of all messages and disk writes": result.recorded.trace or "",
    }


class SecondRun(Task, frozen=True, kw_only=True):
    """Repeats a run, and returns its `digest`."""

    answer = dict[str, str]

    @property
    def seconds_max(self) -> float:
        return math.inf  # the first run has ended, and the caller can stop this one

    def run(self) -> dict[str, str]:
        gc.disable()  # the worker collects garbage only between runs
        blocks = scattered_memory(random.Random(os.environ.get(HASH_SEED)))
        result = run_settings(self.settings)
        del blocks
        return digest(result)


class SecondProcess:
    """Repeats runs in a second process, which is started when it is first needed."""

    def __init__(self) -> None:
        self._hash_seed = str(secrets.randbelow(HASH_SEEDS))
        self._worker = Worker()

    def confirm(self, result: Result, settings: Settings) -> Result:
        """Repeats a finished run. Returns its result with `again` set, and with a harness error if the runs differ."""
        again = self.compare(result, settings)
        return replace(result if again == SAME else add_verdict(result, again), again=again)

    def compare(self, result: Result, settings: Settings) -> str:
        """Repeats a finished run. Returns SAME, or a sentence about the first difference."""
        task = SecondRun(settings=settings)
        other = self._worker.run(task, Build(variables={HASH_SEED: self._hash_seed}))
        if isinstance(other, NoAnswer):
            return f"the second run did not finish: {other.message}"
        if (mine := digest(result)) == other:
            return SAME
        return f"{_difference(mine, other)}; the second run had {HASH_SEED}={self._hash_seed}"

    def close(self) -> None:
        """Ends the process. The next run starts a new one."""
        self._worker.close()


def scattered_memory(draw: random.Random) -> list[bytes]:
    """Leaves random gaps in the memory, so that new objects have different addresses than in the first run.

    The gaps remain as long as the caller keeps the returned blocks.
    """
    pooled = range(1, _POOLED_BYTES_MAX - sys.getsizeof(b"") + 1, 16)
    sizes = [size for size in pooled for _ in range(draw.randrange(40, 80))]
    draw.shuffle(sizes)
    blocks = [bytes(size) for size in sizes]
    draw.shuffle(blocks)
    return blocks[: len(blocks) // 2]
