"""A small leaderless database for the simulator. A node answers from its own copy, and sends each write to the others once."""

import json
from typing import Any

from log_store import MS, Client

import sunder
from sunder.workloads import WORKLOADS

DEFECTS = ("none", "loses-a-write", "holds-back-a-write", "n3-keeps-k0-empty", "keeps-a-failed-write")
DEFECTS += "loses-deletes", "holds-back-deletes"

ARMED_MS = 300
"""A defect that concerns one write hits the first that n2 gets after this time."""


class Server:
    def __init__(self, database: "GossipStore", runtime: Any, nodes: tuple[str, ...]) -> None:
        self.options, self.runtime, self.nodes = database, runtime, nodes
        self.records: dict[str, Any] = {}
        """For each key, its values and the values that were replaced, or else a timestamp and a value."""
        self.is_armed = False

    async def start(self) -> None:
        self.runtime.net.on_message(self.receive)
        self.runtime.spawn(self.repair(), name="repair")
        self.runtime.call_later(ARMED_MS * MS, setattr, self, "is_armed", True)

    async def repair(self) -> None:
        await self.runtime.sleep(self.options.repair_from_ms * MS)
        while True:
            self.send(self.records)
            await self.runtime.sleep(100 * MS)

    def list_replicas(self, key: str) -> list[str]:
        first = sum(key.encode()) % len(self.nodes)
        return [*(self.nodes * 2)[first : first + 3]]

    def send(self, records: dict[str, Any]) -> None:
        for node in self.nodes:
            if node != self.runtime.node:
                self.runtime.net.send(node, json.dumps(records).encode())

    def receive(self, source: str, frame: bytes) -> None:
        for key, record in json.loads(frame).items():
            self.merge(key, record)

    def merge(self, key: str, record: Any) -> None:
        old = self.records.get(key, record)
        if self.options.keeps_siblings:
            replaced = {*old[1], *record[1]}
            self.records[key] = sorted({*old[0], *record[0]} - replaced), sorted(replaced)
        else:
            self.records[key] = max(old, record, key=lambda each: each[0])

    def show(self, key: str) -> Any:
        return self.records.get(key, ([], []) if self.options.keeps_siblings else (0, None))

    def publish(self, key: str, record: Any) -> None:
        self.merge(key, record)
        self.runtime.call_later(self.options.delay_ms * MS, self.send, {key: self.records[key]})

    def execute(self, f: str, key: str, value: Any, context: Any) -> Any:
        node, defect = self.runtime.node, self.options.defect
        if f == "name":
            return node
        if f == "replicas":
            return self.list_replicas(key)
        if f == "digest":
            return str(sorted((key, list(record)) for key, record in self.records.items()))
        if f == "own":
            is_stored = node in self.list_replicas(key) and (defect, node, key) != (DEFECTS[3], "n3", "k0")
            return self.show(key if is_stored else "")
        if f == "get":
            if self.options.reads_repair and key in self.records:
                self.send({key: self.records[key]})
            return self.show(key)
        record = [self.runtime.clock.wall_ns(), value]
        if self.options.keeps_siblings:
            record = [[] if value is None else [str(value)], context or []]
        if value is None and defect == "holds-back-deletes":
            self.runtime.call_later(3000 * MS, self.publish, key, record)
        if value is None and defect in ("loses-deletes", "holds-back-deletes"):
            return None
        if node == "n2" and value is not None and self.is_armed:
            self.is_armed = False
            if defect == "holds-back-a-write":
                self.runtime.call_later(3000 * MS, self.publish, key, record)
            if defect == "keeps-a-failed-write":
                self.merge(key, record)
                return "unanswered"
            if defect in ("loses-a-write", "holds-back-a-write"):
                return None
        return self.publish(key, record)

    async def http(self, request: bytes) -> bytes:
        asked = json.loads(request.partition(b"\r\n\r\n")[2] or '["get", "", null, null]')
        body = json.dumps(["ok", self.execute(*asked)]).encode()
        return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)

    def exposition(self) -> bytes:
        return b""

    async def stop(self) -> None:
        pass


class Plain(Client):
    def decode(self, record: Any) -> Any:
        return record[1]

    async def read(self, key: str) -> Any:
        return self.decode(await self.ask("get", key, None, None))

    async def write(self, key: str, value: Any) -> None:
        if await self.ask("put", key, value, None):
            raise sunder.Indefinite("too few replicas answered", error_class="unavailable")

    async def delete(self, key: str) -> None:
        await self.ask("put", key, None, None)

    async def read_replica(self, key: str) -> Any:
        return self.decode(await self.ask("own", key, None, None))

    async def replicas(self, key: str) -> Any:
        return await self.ask("replicas", key, None, None)

    async def digest(self) -> Any:
        return await self.ask("digest", "", None, None)


class WithSiblings(Plain):
    def decode(self, record: Any) -> Any:
        return sunder.Siblings(record[0], context=[*record[0], *record[1]])

    async def write(self, key: str, value: Any, context: Any, ttl_seconds: int | None = None) -> None:
        await self.ask("put", key, value, context)  # values may expire, but none does

    async def delete(self, key: str, context: Any) -> None:
        await self.ask("put", key, None, context)


class GossipStore(sunder.Database, sunder.Simulated):
    client = Plain
    defect = sunder.option("what is wrong", *DEFECTS)
    keeps_siblings = sunder.option("whether concurrent values stay", False)
    reads_repair = sunder.option("whether a read sends its value to the other nodes", False)
    repair_from_ms = sunder.option("when the nodes begin to exchange all their data", 0)
    delay_ms = sunder.option("how long a node waits before it sends a write", 0)

    def simulate(self, node: str, nodes: tuple[str, ...], runtime: Any) -> Any:
        return Server(self, runtime, nodes)


HEALED_MS, NEVER_MS = 1_500, 10**7
CUT = "- {at: 0.7s, fault: partition, between: [[n1, n2], [n3]], mode: reject, for: 0.8s}\n"

WITHOUT = {"replica reads": (), "digests": ("read_replica",), "answers": ("read_replica", "digest")}
"""The methods that a client must lack, so that sunder uses this source."""


def make_store(source, guarantee="eventual within 2 s", methods=None, **options):
    base = WithSiblings if options.get("keeps_siblings") else Plain
    client = type("Own", (base,), dict.fromkeys(WITHOUT[source]) | (methods or {}))
    return type("Mine", (GossipStore,), {"client": client, "guarantees": {"register": guarantee}})(**options)


def check(database, faults=CUT, workload="register", **more):
    usual = {"world": sunder.Simulator(nodes=3), "seed": 1, "time_seconds": 1.6, "keys": 100, "rate": 30}
    usual |= {
        "workload": WORKLOADS[workload],
        "script": sunder.FaultScript(faults),
        "recovery_time_seconds": 5,
    }
    return sunder.run(sunder.Test(database=database, **usual | more))
