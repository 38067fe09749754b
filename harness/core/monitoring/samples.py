"""Samples the metrics of every node at a fixed interval during a run."""

import math
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from sys import intern

import msgspec

from sunder.harness.common.errors import UsageError
from sunder.harness.core.spec.running_world import RunningWorld, Unsupported
from sunder.history import limits
from sunder.history.journal import UNDECODABLE, Mask

FILE = "metrics.jsonl"
PERIOD_NS = 500_000_000
"""The time between two samples. In a long run, it is a multiple of this."""
ROUNDS_MAX, DENSE_ROUNDS_MAX = 1_000, 30
"""The number of samples of each node in a long run, and in a dense one, whose CPU time belongs to the search."""
LINE_BYTES_MAX = 64 << 20
VALUES_MAX = 2_000_000
CACHED_SERIES_MAX = 1 << 16

_ESCAPES = str.maketrans({"\\": r"\\", "\n": r"\n", '"': r"\""})


class Sample(msgspec.Struct, frozen=True):
    """One node's metrics at one time. `values` is None if the node did not answer."""

    time: int
    node: str
    values: dict[str, float] | None
    """The value of each series, by its name, such as `name{label="value"}`."""


class _StoredSample(msgspec.Struct):
    time: int
    node: str
    values: dict[str, float | None] | None
    """Saved runs may have null for an infinite value."""


def parse_metrics(page: bytes) -> dict[str, float]:
    """Reads a page in Prometheus' text format. Ignores timestamps, invalid lines, and values that are not finite.

    >>> parse_metrics(b'# TYPE a gauge\\na{b="c d"} 2\\ne NaN\\ng +Inf\\nf_total 1.5e3\\n')
    {'a{b="c d"}': 2.0, 'f_total': 1500.0}
    """
    values: dict[str, float] = {}
    for line in page.decode(errors="replace").split("\n"):
        # The parser gets no `# TYPE` lines, because it would add `_total` to the names of counters.
        if line and line[0] != "#":
            # The parser is slow, and most lines differ from the last page only in their last word.
            start, _, last = line.rpartition(" ")
            try:
                if "\t" not in last and (series := _name_series(start)):
                    value = float(last)
                else:
                    series, value, _ = _parse_line(line)
            except ValueError:
                continue
            if math.isfinite(value):
                values[series] = value
    return values


@lru_cache(CACHED_SERIES_MAX)
def _name_series(text: str) -> str:
    """Returns the name of a series if the text is only that, and otherwise ""."""
    try:
        series, _, has_timestamp = _parse_line(f"{text} 0")
    except ValueError:
        return ""
    return "" if has_timestamp else series


def _parse_line(line: str) -> tuple[str, float, bool]:
    """Returns the series, its value, and whether the line has a timestamp. Raises ValueError if it has no sample."""
    from prometheus_client.parser import text_string_to_metric_families

    try:
        (family,) = text_string_to_metric_families(line)
        (sample,) = family.samples
        value = float(sample.value)
    except (IndexError, OverflowError) as problem:
        raise ValueError(line) from problem
    labels = ",".join(f'{name}="{text.translate(_ESCAPES)}"' for name, text in sample.labels.items())
    return f"{sample.name}{{{labels}}}" if labels else sample.name, value, sample.timestamp is not None


async def collect(
    world: RunningWorld, node: str, take: Callable[[Sample], None], planned_ns: int, *, is_dense: bool = False
) -> None:
    """Samples the metrics of a node until the task is cancelled. Does nothing if the system has no metrics."""
    rounds_max = DENSE_ROUNDS_MAX if is_dense else ROUNDS_MAX
    period_ns = PERIOD_NS * max(1, -(-planned_ns // (rounds_max * PERIOD_NS)))
    due_ns = world.now_ns()
    while True:
        asked_ns = world.now_ns()
        try:
            page = await world.scrape(node)
        except Unsupported:
            return
        take(Sample(asked_ns, node, None if page is None else parse_metrics(page)))
        # If the answer was slow, skip the samples that were due in the meantime.
        due_ns += period_ns * max(1, -(-(world.now_ns() - due_ns) // period_ns))
        await world.sleep(due_ns - world.now_ns())


class Writer:
    """Writes each sample to a file immediately.

    If the disk is full, drops all further samples without an error, because the verdict does not depend on them.
    """

    def __init__(self, path: Path, mask: Mask = bytes) -> None:
        self._file, self._mask = path.open("ab", buffering=0), mask
        self._full = False

    def take(self, sample: Sample) -> None:
        line = self._mask(msgspec.json.encode(sample)) + b"\n"
        try:
            self._full = self._full or self._file.write(line) != len(line)
        except OSError:
            self._full = True

    def close(self) -> None:
        self._file.close()


def read_samples(path: Path, wanted: Callable[[str], bool] = bool) -> list[Sample]:
    """Returns the samples in a file, with only the wanted series. Ignores an incomplete last line.
    Stops after VALUES_MAX values.

    Raises UsageError if the file is damaged, and OSError if it is no ordinary file.
    """
    decode, found, kept = msgspec.json.Decoder(_StoredSample).decode, list[Sample](), 0
    with limits.regular(path, follow_links=False) as file:
        while (line := file.readline(LINE_BYTES_MAX)).endswith(b"\n") or len(line) == LINE_BYTES_MAX:
            try:
                sample = decode(line)
            except UNDECODABLE as problem:
                raise UsageError(
                    f"{path} is damaged ({problem}): use an undamaged copy, or delete the file"
                ) from None
            stored = (sample.values or {}).items()
            values = {intern(name): v for name, v in stored if v is not None and wanted(name)}
            found.append(Sample(sample.time, sample.node, None if sample.values is None else values))
            if (kept := kept + 1 + len(values)) > VALUES_MAX:
                break
    return found
