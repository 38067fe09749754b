"""Merges ranges of events or of time."""

from collections.abc import Iterable


def merge_ranges(ranges: Iterable[tuple[int, int]], *, gap: int = 0) -> list[tuple[int, int]]:
    """Sorts ranges, and joins each to the one before it if it begins at most `gap` after that one's end.

    >>> merge_ranges([(4, 9), (0, 2), (2, 3), (6, 7)]), merge_ranges([(0, 3), (4, 9)], gap=1)
    ([(0, 3), (4, 9)], [(0, 9)])
    """
    merged: list[tuple[int, int]] = []
    for first, end in sorted(ranges):
        if merged and first <= merged[-1][1] + gap:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        else:
            merged.append((first, end))
    return merged
