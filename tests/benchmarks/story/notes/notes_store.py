"""A small store with vector clocks, in which each node has all keys: `notes_store.py NODE ADDRESS DIRECTORY ADDRESSES`.

A node acknowledges a write once it is on its own disk. It sends each changed record to its peers in a datagram, and
repeats that until they answer with the same record. Clients send lines of JSON over TCP.
"""

import asyncio
import contextlib
import json
import os
import re
import struct
import sys
import time
import zlib
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

NODE, ADDRESS, DIRECTORY, ADDRESSES = sys.argv[1:]
PEERS = [each for each in ADDRESSES.split(",") if each != ADDRESS]
CLIENT_PORT, PEER_PORT, RETRY_SECONDS = 6400, 6401, 0.25
HEADER = struct.Struct(">II")
"""The length and the checksum of an entry of the journal."""

Clock = dict[str, int]


class Record(NamedTuple):
    clock: Clock
    notes: dict[str, int | None]
    """The values by their dots, such as `n1.3`. A tombstone is None."""


EMPTY = Record({}, {})
_occasions = Counter[str]()


def fire_once(node: str, key: str, value: int | None, skip: int = 0) -> bool:
    """Does for the patches of this store what `guilt.fire_once` does for the Dynamo store."""
    if node != NODE or value is None or not re.fullmatch(r"k\d+", key):
        return False
    _occasions[node] += 1
    if _occasions[node] != skip + 1:
        return False
    os.write(2, f"GUILTY {time.time_ns()} {key} {value}\n".encode())
    return True


def covers(clock: Clock, dot: str) -> bool:
    node, _, counter = dot.partition(".")
    return clock.get(node, 0) >= int(counter)


def join(a: Clock, b: Clock) -> Clock:
    return {node: max(a.get(node, 0), b.get(node, 0)) for node in sorted(a | b)}


def merge(a: Record, b: Record) -> Record:
    notes = {dot: value for dot, value in a.notes.items() if dot in b.notes or not covers(b.clock, dot)}
    notes |= {dot: value for dot, value in b.notes.items() if not covers(a.clock, dot)}
    return Record(join(a.clock, b.clock), notes)


def add(record: Record, value: int | None, context: Clock) -> Record:
    """Returns the record after a write of this node."""
    clock = join(record.clock, context)
    clock[NODE] = clock.get(NODE, 0) + 1
    kept = {dot: old for dot, old in record.notes.items() if not covers(context, dot)}
    return Record(clock, kept | {f"{NODE}.{clock[NODE]}": value})


class Store(asyncio.DatagramProtocol):
    def __init__(self) -> None:
        self.records: dict[str, Record] = {}
        self.unconfirmed: set[tuple[str, str]] = set()
        """Pairs of a peer and a key."""

    def recover(self) -> None:
        """Reads the journal, and cuts off a torn entry."""
        path = Path(DIRECTORY, "journal")
        self.journal = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        content, end = path.read_bytes(), 0
        while end + HEADER.size <= len(content):
            size, checksum = HEADER.unpack_from(content, end)
            entry = content[end + HEADER.size :][:size]
            if not entry or zlib.crc32(entry) != checksum:
                break
            key, _, record = entry.partition(b"\0")
            self.records[key.decode()] = Record(*json.loads(record))
            end += HEADER.size + size
        os.ftruncate(self.journal, end)
        os.fsync(self.journal)
        os.fsync(os.open(DIRECTORY, os.O_RDONLY))
        self.unconfirmed = {(peer, key) for peer in PEERS for key in self.records}

    def save(self, key: str, record: Record) -> None:
        entry = f"{key}\0{json.dumps(record)}".encode()
        os.write(self.journal, HEADER.pack(len(entry), zlib.crc32(entry)) + entry)
        os.fsync(self.journal)
        self.records[key] = record
        self.unconfirmed |= {(peer, key) for peer in PEERS}

    def send(self, peer: str, key: str, verb: str = "offer") -> None:
        self.transport.sendto(json.dumps([verb, key, self.records[key]]).encode(), (peer, PEER_PORT))

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        verb, key, fields = json.loads(data)
        held, offered = self.records.get(key, EMPTY), Record(*fields)
        merged = merge(held, offered)
        if merged != held:
            self.save(key, merged)
        if merged == offered:
            self.unconfirmed.discard((addr[0], key))
        if verb == "offer":
            self.send(addr[0], key, "answer")

    def write(self, key: str, value: int | None, context: Clock) -> None:
        record = add(self.records.get(key, EMPTY), value, context)
        self.save(key, record)
        for peer in PEERS:
            self.send(peer, key)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, ValueError), contextlib.closing(writer):
            async for line in reader:
                request: dict[str, Any] = json.loads(line)
                if "value" in request:
                    self.write(request["key"], request["value"], request["context"] or {})
                writer.write(json.dumps(self.records.get(request["key"], EMPTY)).encode() + b"\n")

    async def run(self) -> None:
        self.recover()
        loop = asyncio.get_running_loop()
        self.transport, _ = await loop.create_datagram_endpoint(lambda: self, (ADDRESS, PEER_PORT))
        await asyncio.start_server(self.serve, ADDRESS, CLIENT_PORT)
        while True:
            await asyncio.sleep(RETRY_SECONDS)
            for peer, key in sorted(self.unconfirmed):
                self.send(peer, key)


asyncio.run(Store().run())
