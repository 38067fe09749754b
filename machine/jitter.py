"""Jitter: messages between nodes are sometimes late, and syncs are sometimes slow.

Many bugs need an old message that arrives after a newer one, or a crash while a message is in flight. Jitter does not
count as a fault. It lasts for the whole run and stays far below the timeouts, so it needs no heal, and it excuses no
error.
"""

from sunder.machine.draws import Draws, table_of

JITTER_DRAWS = "weather"
"""The label from which the random numbers of jitter are derived. Another label would change every run."""

DOUBLINGS, PERMILLE_EACH = 7, 18
"""The distribution of the extra delays. About one delay in eight is not 0.

Those range from 1/128 of the longest delay to the longest, and each doubling of that range is equally likely.
"""

SPELL_LENGTH, CLOGS = 8, (0, 0, 1 / 16, 1 / 8)
"""A link stays congested (clogged) or free for a spell of SPELL_LENGTH. Each spell draws its minimum delay from CLOGS.

Both are in units of the longest delay.
"""


def list_delays_ns(longest_ns: int) -> list[int]:
    """Returns 1,024 equally likely delays in ascending order. They come on top of the usual ones.

    >>> list_delays_ns(1280)[863::40]
    [0, 14, 64, 284, 1245]
    """
    tail = [(1000 - PERMILLE_EACH * n, longest_ns >> n) for n in range(DOUBLINGS, -1, -1)]
    return table_of(((0, 0), (tail[0][0] - 1, 0), *tail))


def draw_clog_ns(draws: Draws, link: tuple[str, str], now_ns: int, longest_ns: int) -> int:
    """Returns the minimum delay of all messages on a link, in this direction and at this time.

    On a fast link, each answer arrives before the next message leaves. Only a congested link has many messages in
    flight at once.
    """
    spell = now_ns // max(1, SPELL_LENGTH * longest_ns)
    return int(longest_ns * CLOGS[draws("clog", *link, spell) % len(CLOGS)])
