"""A store with one node and one log, for the simulator. The build plants the defects that the file `defects` names."""

import json
import os
import re
import signal
from pathlib import Path

from built import DEFECTS

import sunder

MS, SECOND = 10**6, 10**9


class Server:
    def __init__(self, runtime):
        self.runtime, self.values, self.older, self.reads = runtime, {}, {}, 0
        self.began = runtime.clock.mono_ns()
        self.has_hung, self.writes, self.places, self.garbles = False, 0, {}, False

    def has(self, defect, one_in=1):
        """Whether the store has a defect, and this run is one that shows it."""
        return defect in DEFECTS and self.runtime.draw(defect) % one_in == 0

    async def start(self):
        disk = self.runtime.disk
        disk.append("log", b"")
        await disk.fsync("log")
        await disk.fsync_dir()
        whole = re.match(rb'(?:\["[\w-]+", \d+\]\n)*', disk.read("log"))[0]  # a power loss may tear the rest
        disk.truncate("log", len(whole))
        await disk.fsync("log")
        self.values = dict(map(json.loads, whole.splitlines()))
        self.garbles = bool(whole) and self.has("garbles-after-restart")
        if self.has("forgets-at-start"):
            self.values.clear()
        self.runtime.log("serving")
        if self.has("lazy-sync"):
            self.runtime.spawn(self.sync_often(), name="sync")

    async def sync_often(self):
        while True:
            await self.runtime.sleep(SECOND)
            await self.runtime.disk.fsync("log")

    async def stop(self):
        await self.runtime.disk.fsync("log")

    def read(self, key, is_early):
        self.reads += 1
        if self.garbles and self.reads % 5 == 0:
            return 999_999
        if is_early and self.reads % 5 == 0:
            if self.has("stale-catchup", one_in=5):
                self.runtime.log("WARN catchup failed, too many retries")
                return self.older.get(key)
            if (
                self.has("stale-cache", one_in=2)
                or self.has("stale-copy", one_in=4)
                or self.has("stale-always")
            ):
                return self.older.get(key)
        return self.values.get(key)

    async def write(self, key, value):
        self.runtime.disk.append("log", json.dumps([key, value]).encode() + b"\n")
        self.writes = place = self.writes + 1
        if not (self.has("no-sync") or self.has("lazy-sync")):
            await self.runtime.disk.fsync("log")
        if place > self.places.get(key, 0):  # syncs may end in another order than that of the log
            self.older[key], self.values[key], self.places[key] = self.values.get(key), value, place

    async def http(self, request):
        key, value = json.loads(request.partition(b"\r\n\r\n")[2] or '["", null]')
        is_early = 200 * MS < self.runtime.clock.mono_ns() - self.began < SECOND
        if is_early and not self.has_hung and (self.has("rare-timeout", one_in=8) or self.has("timeout")):
            self.has_hung = True
            await self.runtime.sleep(60 * SECOND)
        body = json.dumps(
            self.read(key, is_early) if value is None else await self.write(key, value)
        ).encode()
        return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body) + body

    def exposition(self):
        return b""


class Client(sunder.Client):
    is_on_this_machine = False

    async def open(self, node):
        pass

    async def ask(self, key, value):
        body = json.dumps([key, value]).encode()
        request = b"POST / HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % len(body) + body
        return json.loads((await self.transport.request(request, 200 * MS)).partition(b"\r\n\r\n")[2])

    async def read(self, key):
        return await self.ask(key, None)

    async def write(self, key, value):
        await self.ask(key, value)


class Tiny(sunder.Database, sunder.Simulated):
    timing = sunder.Timing(election_seconds=0.1)
    threads = sunder.option("threads that serve clients", 1, varies=(4,))

    def simulate(self, node, nodes, runtime):
        if not runtime.disk.names():  # the first start of a run
            with open(os.environ["TINY_SEEDS"], "a") as file:
                file.write(f"{self.test.seed} {self.threads}\n")
            runs = len((seeds := Path(os.environ["TINY_SEEDS"])).read_text().splitlines())
            if (victim := seeds.with_name(f"kill-at-{runs}")).exists():
                os.kill(int(victim.read_text()), signal.SIGKILL)
        is_first = (
            "first-job-spins" in DEFECTS and len(Path(os.environ["TINY_SEEDS"]).read_text().splitlines()) == 1
        )
        if is_first or ("spins" in DEFECTS and self.threads > 1):
            raise RuntimeError("a thread spins")
        return Server(runtime)
