"""Notes where clients connect to, because a client that ignores its node would test only one node, or another database.

Python reports each connection of a driver that uses the module `socket`. Connections of drivers in C are not seen, so
nothing is reported about them. A client that answers from its own memory is noticed with any driver, because the kernel
counts packets.
"""

import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from typing import Any, NamedTuple, cast

from sunder.harness.core.spec.client import Node
from sunder.timeline.formation import Connections

THREAD = "client"
"""The name of the threads of clients. Each client has its own."""

ASKING = (
    "read",
    "write",
    "delete",
    "cas",
    "add",
    "txn",
    "transfer",
    "balances",
    "enqueue",
    "send",
    "acquire",
)
"""The methods that must send a request to the database.

Other methods may return something that the database has sent earlier, such as a message or an id.
"""

THREADS_MAX = 500

MEMORY_NS = 5_000_000
"""Only an answer faster than this counts as coming from the client's memory.

A slower one may have reached the database without packets, for example through `docker exec`.
"""


@dataclass
class _Traffic:
    """What the clients have done since the beginning of a run."""

    nodes: tuple[Node, ...] = ()
    first_packets: int = 0
    places: dict[threading.Thread, set[tuple[str, int]]] = field(
        default_factory=dict[threading.Thread, set[tuple[str, int]]]
    )
    """The hosts and ports to which each thread has connected."""
    unsent: str = ""
    direct: set[bool] = field(default_factory=set[bool])
    """For the clients in other processes, whether they connected to only one node."""


_traffic = _Traffic()
_counters: list[Callable[[], int]] = []

_seen: set[tuple[str, int]] = set()
"""The hosts and ports to which this process has connected since the last call of `watch`."""


@cache  # Python cannot remove an audit hook, so add it only once
def _listen() -> None:
    def note(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "socket.connect" and isinstance(arguments[1], tuple):
            place = cast("tuple[str, int]", arguments[1][:2])
            _seen.add(place)
            _traffic.places.setdefault(threading.current_thread(), set()).add(place)
            if len(_traffic.places) > THREADS_MAX:
                _forget_ended_threads()

    sys.addaudithook(note)


def _forget_ended_threads() -> None:
    """Drops the connections of threads that have ended, and keeps only their summary.

    A long run opens too many connections to keep them all.
    """
    ended = [thread for thread in [*_traffic.places] if not thread.is_alive()]
    _traffic.direct |= report()[0]
    for thread in ended:
        _traffic.places.pop(thread, None)


def watch() -> None:
    """Begins to note connections."""
    _listen()
    _seen.clear()


def begin(nodes: tuple[Node, ...]) -> None:
    """Begins a run on these nodes. Forgets what clients have done in earlier runs, and while the nodes were set up."""
    _listen()
    vars(_traffic).update(vars(_Traffic(nodes, _count_packets())))


class Call(NamedTuple):
    """The first call of a new client. This client cannot have cached any answer yet."""

    packets: int
    began_ns: int

    @classmethod
    def begin(cls) -> Call | None:
        """Returns None unless a run is being watched."""
        return cls(_count_packets(), time.monotonic_ns()) if _traffic.nodes else None

    def note(self, method: str, answer: Any) -> None:
        """Notes whether the client has stored or returned data, although this machine has sent no packet."""
        has_data = answer is not False and (answer is not None or method != "read")
        is_quick = time.monotonic_ns() - self.began_ns < MEMORY_NS
        # Some kernels have counters that never move.
        if (
            method in ASKING
            and has_data
            and is_quick
            and _traffic.first_packets < self.packets == _count_packets()
        ):
            _traffic.unsent = _traffic.unsent or method


def count_packets_with(counter: Callable[[], int]) -> None:
    """Replaces the kernel's counters in this process, for a world that has a cheaper one."""
    _counters[:] = [counter]


def _count_packets() -> int:
    """Returns how many IP packets this machine has sent, or 0 if this is unknown."""
    if _counters:
        return _counters[0]()
    count = 0
    with suppress(OSError, ValueError):
        names, numbers = map(str.split, _read_counters("snmp").splitlines()[:2])
        count = int(numbers[names.index("OutRequests")])
        words = _read_counters("snmp6").split()
        count += int(words[words.index("Ip6OutRequests") + 1])
    return count


def _read_counters(name: str) -> str:
    """Reads a file in /proc/net with fewer system calls than `open` makes. In lockstep, each call costs a ptrace stop."""
    fd = os.open(f"/proc/net/{name}", os.O_RDONLY)
    try:
        return os.read(fd, 1 << 16).decode()
    finally:
        os.close(fd)


def summarize() -> Connections:
    """Returns what the clients have done since `begin`, and stops watching them."""
    (direct, unsent), _traffic.nodes = report(), ()
    return Connections(direct == {True}, unsent)


def report() -> tuple[set[bool], str]:
    """Returns whether the clients so far connected to only one node each, and a method that sent no packet."""
    own = {(node.address, node.port) for node in _traffic.nodes}
    hosts = {host for host, _ in own}
    # A driver that finds its nodes itself connects to several of them, or does so in threads of its own.
    direct = {
        thread.name == THREAD and len(places) == 1 and places <= own
        for thread, places in _traffic.places.copy().items()
        if thread.name == THREAD or any(host in hosts for host, _ in places.copy())
    }
    return direct | _traffic.direct, _traffic.unsent


def add(direct: Iterable[bool], unsent: str) -> None:
    """Adds the `report` of another process."""
    _traffic.direct.update(direct)
    _traffic.unsent = _traffic.unsent or unsent


def begin_client() -> None:
    """Says that the next connections of this thread belong to another client."""
    _traffic.direct |= report()[0]
    _traffic.places.pop(threading.current_thread(), None)


def find_unreached_nodes(nodes: Iterable[Node]) -> tuple[str, ...]:
    """Returns the nodes to which no client has connected, although clients were seen to connect to the database's port."""
    nodes = [*nodes]
    seen = {
        place
        for host, port in _seen.copy()
        if port in {n.port for n in nodes}
        for place in _places(host, port)
    }
    return tuple(node.name for node in nodes if seen and seen.isdisjoint(_places(node.address, node.port)))


def _places(host: str, port: int) -> set[tuple[str, int]]:
    found = {host}
    with suppress(OSError):
        found |= {str(each[4][0]) for each in socket.getaddrinfo(host, port)}
    return {(address.removeprefix("::ffff:"), port) for address in found}
