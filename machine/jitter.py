"""Jitter: messages between nodes are sometimes late, and syncs are sometimes slow.

Many bugs need an old message that arrives after a newer one, or a crash while one is on its way. Jitter is no fault. It
lasts for the whole run and stays far below the timeouts, so it needs no heal, and it explains no error.
"""

from sunder.machine.draws import Draws, table_of

JITTER_DRAWS = "weather"
"""The purpose of its random numbers. Another name would change the run of every seed."""

DOUBLINGS, PERMILLE_EACH = 7, 18
"""One delay in eight is not 0. Each doubling from 1/128 of the longest delay is then equally likely."""

SPELL_LENGTH, CLOGS = 8, (0, 0, 1 / 16, 1 / 8)
"""How long a link stays clogged or free, and its equally likely delays meanwhile. The unit is the longest delay."""


def list_delays_ns(longest_ns: int) -> list[int]:
    """Returns 1,024 equally likely delays in ascending order. They come on top of the usual ones.

    >>> list_delays_ns(1280)[863::40]
    [0, 14, 64, 284, 1245]
    """
    tail = [(1000 - PERMILLE_EACH * n, longest_ns >> n) for n in range(DOUBLINGS, -1, -1)]
    return table_of(((0, 0), (tail[0][0] - 1, 0), *tail))


def draw_clog_ns(draws: Draws, link: tuple[str, str], now_ns: int, longest_ns: int) -> int:
    """Returns the least delay of all messages in this direction at this time.

    On a fast link, each answer arrives before the next message leaves. Only a clogged one has many on their way at once.
    """
    spell = now_ns // max(1, SPELL_LENGTH * longest_ns)
    return int(longest_ns * CLOGS[draws("clog", *link, spell) % len(CLOGS)])
