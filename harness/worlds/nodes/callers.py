"""Reads from a real node's kernel which peers are connected to it, and how many TCP segments they have sent."""

import re

from sunder.harness.core.spec.running_world import Callers
from sunder.harness.worlds.nodes.remote import print_file

PRINT_TABLES = t"ss -Htni state listening state established && {print_file('/proc/net/snmp')}"

SSH = "22"


def read_callers(tables: str) -> Callers | None:
    """Reads what PRINT_TABLES has printed. Returns None if the kernel counts no connections.

    >>> read_callers('''LISTEN 0 5 *:8000 *:*
    ... ESTAB 0 0 [::ffff:10.0.0.2]:8000 [::ffff:10.0.0.1]:50001
    ...      cubic segs_in:5 data_segs_in:3
    ... ESTAB 0 0 10.0.0.2:8000 10.0.0.1:50002
    ...      cubic segs_in:2
    ... ESTAB 0 0 10.0.0.2:50003 10.0.0.3:8000
    ...      cubic segs_in:9 data_segs_in:8
    ... Tcp: ActiveOpens PassiveOpens
    ... Tcp: 1 7''')
    Callers(accepted=7, segments={('10.0.0.1', 50001): 3, ('10.0.0.1', 50002): 0})
    """
    counters = [line.split() for line in re.findall(r"(?m)^Tcp:.*", tables)]
    accepted = dict(zip(*counters, strict=False)).get("PassiveOpens", "0") if len(counters) == 2 else "0"
    ports = {*re.findall(r"(?m)^LISTEN +\d+ +\d+ +\S+:(\d+)", tables)} - {SSH}
    rows: list[tuple[str, str, str, str]] = re.findall(
        r"(?m)^ESTAB +\d+ +\d+ +\S+:(\d+) +\[?(?:::ffff:)?(\S+?)\]?:(\d+) *$(?:\n\s.*data_segs_in:(\d+))?",
        tables,
    )
    segments = {
        (address, int(port)): int(count or 0)
        for own, address, port, count in rows
        if own in ports and not (address.startswith("127.") or address == "::1")
    }
    return Callers(int(accepted), segments) if int(accepted) else None
