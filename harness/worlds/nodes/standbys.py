"""Finds out whether a standby without an open port is alive. A hung process still exists, so this looks at its traffic.

A standby is alive if it opens connections or sends datagrams, or if it has read everything that another machine has sent.
"""

import asyncio
import re
import time
from typing import NamedTuple

from sunder.harness.worlds.nodes.node import POLL_S_MAX, RunningNode

SHOW_TRAFFIC = "ss -Htanp 2>/dev/null | grep -v '\"sshd'; grep -E '^(Tcp|Udp):' /proc/net/snmp"

_LOOPBACK = re.compile(r"127\.|\[::1]|\[::ffff:127\.")


class Traffic(NamedTuple):
    """The sockets and counters of a node at one moment."""

    is_reading: bool
    """Whether a connection to another machine has no unread data."""
    is_accepting: bool
    """Whether no connection waits until the program accepts it."""
    sent: int
    """The number of opened connections and sent datagrams."""
    received: int
    """The number of connections that others have opened."""

    def shows_life(self, earlier: Traffic) -> bool:
        return (
            self.is_reading
            or self.sent > earlier.sent
            or (self.received > earlier.received and self.is_accepting)
        )


def read_traffic(printed: str) -> Traffic:
    """Reads the output of SHOW_TRAFFIC.

    >>> read_traffic("ESTAB 0 0 10.0.0.2:41 10.0.0.1:80").is_reading, read_traffic("ESTAB 7 0 10.0.0.2:41 10.0.0.1:80").is_reading
    (True, False)
    """
    sockets = re.findall(r"(?m)^(ESTAB|LISTEN) +(\d+) +\d+ +\S+ +(\S+)", printed)
    rows = [line.split() for line in re.findall(r"(?m)^(?:Tcp|Udp):(.*)$", printed)]
    counts = {
        name: int(count)
        for names, numbers in zip(rows[::2], rows[1::2], strict=False)
        for name, count in zip(names, numbers, strict=False)
    }
    return Traffic(
        any(
            state == "ESTAB" and unread == "0" and not _LOOPBACK.match(peer)
            for state, unread, peer in sockets
        ),
        all(unread == "0" for state, unread, _ in sockets if state == "LISTEN"),
        counts.get("ActiveOpens", 0) + counts.get("OutDatagrams", 0),
        counts.get("PassiveOpens", 0),
    )


async def await_life(node: RunningNode, limit_s: float) -> str:
    """Waits until a ready node has an open port, or shows traffic. Returns "", or a message if it does neither in time."""
    end = time.monotonic() + limit_s
    while await node.refuses():  # `refuses` may open a connection, which must not count as traffic
        earlier = read_traffic((await node.remote.run(SHOW_TRAFFIC)).output)
        await asyncio.sleep(0 if earlier.is_reading else 5 * POLL_S_MAX)
        if read_traffic((await node.remote.run(SHOW_TRAFFIC)).output).shows_life(earlier):
            break
        if time.monotonic() > end:
            return f"this standby has no open port, and talked to no other machine for {limit_s:g} s, so it may hang"
    return ""
