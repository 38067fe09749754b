"""Finds out who is connected to a real node, from the tables of its kernel. This needs no tool on the node."""

import re
import struct
from ipaddress import IPv6Address, ip_address

from sunder.harness.core.world import Callers
from sunder.harness.worlds.nodes.remote import print_file

PRINT_TABLES = "; echo; ".join(
    f"{print_file(f'/proc/net/{name}')} 2>/dev/null" for name in ("snmp", "tcp", "tcp6")
)

ESTABLISHED, LISTENING, SSH = "01", "0A", "0016"


def read_callers(tables: str) -> Callers | None:
    """Reads what PRINT_TABLES has printed. Returns None if the kernel counts no connections.

    >>> read_callers('''Tcp: ActiveOpens PassiveOpens
    ... Tcp: 1 7
    ... 0: 00000000:1F40 00000000:0000 0A
    ... 1: 0200000A:1F40 0100000A:C001 01
    ... 2: 0200000A:C002 0300000A:1F40 01''')
    Callers(accepted=7, addresses=frozenset({'10.0.0.1'}))
    """
    counters = [line.split() for line in re.findall(r"(?m)^Tcp:.*", tables)]
    accepted = dict(zip(*counters, strict=False)).get("PassiveOpens", "0") if len(counters) == 2 else "0"
    rows: list[tuple[str, str, str]] = re.findall(r"(?m)^ *\d+: \w+:(\w{4}) (\w+):\w{4} (\w\w)", tables)
    ports = {port for port, _, state in rows if state == LISTENING} - {SSH}
    peers = [_read_address(peer) for port, peer, state in rows if state == ESTABLISHED and port in ports]
    outside = frozenset(each for each in peers if not ip_address(each).is_loopback)
    return Callers(int(accepted), outside) if int(accepted) else None


def _read_address(digits: str) -> str:
    words = [int(digits[at : at + 8], 16) for at in range(0, len(digits), 8)]
    found = ip_address(struct.pack(f"<{len(words)}I", *words))
    return str(found.ipv4_mapped or found if isinstance(found, IPv6Address) else found)
