"""Weather: messages between nodes are sometimes late, and syncs are sometimes slow.

Many bugs need an old message that arrives after a newer one, or a crash while one is on its way. Weather is no fault. It
lasts for the whole run and stays far below the timeouts, so it needs no heal, and it explains no error.
"""

from sunder.models.draws import table_of

DOUBLINGS, PERMILLE_EACH = 7, 18
"""One delay in eight is not 0. Each doubling from 1/128 of the longest delay is then equally likely."""


def list_delays_ns(longest_ns: int) -> list[int]:
    """Returns 1,024 equally likely delays in ascending order. They come on top of the usual ones.

    >>> list_delays_ns(1280)[863::40]
    [0, 14, 64, 284, 1245]
    """
    tail = [(1000 - PERMILLE_EACH * n, longest_ns >> n) for n in range(DOUBLINGS, -1, -1)]
    return table_of(((0, 0), (tail[0][0] - 1, 0), *tail))
