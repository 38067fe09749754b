"""A small replicated database with defects that can be switched on. Without a defect, it is correct.

The first node is the primary. It appends each write to a log on its disk. The other nodes copy this log, and pass writes
on to the primary. A read goes to the primary too, unless the client asks for the node's own copy. Each request and each
answer is one line of JSON.
"""

import asyncio
import itertools
import json
import os
import signal
import sys
import threading
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

PRIMARY, ME, FOLDER, DEFECT = sys.argv[1:]
PORT = 8000
LOG, STARTED = Path(FOLDER, "log"), Path(FOLDER, "started")
RESTARTED = STARTED.exists()
LINE_BYTES_MAX = 1 << 26

LOSING = ("loses-last-writes", "acknowledges-before-it-writes")

ALARMS = {
    "data-race": "==================\nWARNING: DATA RACE\nWrite at 0x00c000012345 by goroutine 7:\n"
    "  main.(*Log).append()\n      /src/log.go:41 +0x44\n==================",
    "heap-overflow": "==7==ERROR: AddressSanitizer: heap-buffer-overflow on address 0x602000000014\n"
    "    #0 0x4011d6 in append_entry /src/log.c:41\nSUMMARY: AddressSanitizer: heap-buffer-overflow",
    "rust-thread-panics": "thread 'replicator' panicked at src/log.rs:41:9:\nthe log has a gap",
}
"""What programs in other languages print before they go on."""

HARMLESS = (
    "WARN lost the connection to a peer, will try again\njava.io.IOException: Connection reset by peer\n"
    "\tat org.example.Peer.read(Peer.java:41)\nINFO option panic_on_error is off; 0 assertions failed"
)
"""What healthy databases print during faults."""


class Node:
    def __init__(self) -> None:
        self.generation, self.entries, self.values = 0, [], {}
        self.is_primary = ME == PRIMARY or DEFECT == "never-joins"
        self.began, self.turns = time.monotonic(), itertools.count()
        self.is_cut_off, self.read, self.has_lost = False, set(), False
        self.older = {}
        self.writer = ThreadPoolExecutor(1)
        self.outside = Path("/tmp/wal").open("a")  # noqa: SIM115  it stays open, as the files of databases do

    def apply(self, entry: list) -> None:
        key, value, replaced = entry
        is_wrong = DEFECT == "copies-an-entry-wrongly" and not self.is_primary and len(self.entries) == 30
        self.entries.append([key, "wrong", replaced] if is_wrong else entry)
        if DEFECT == "ignores-deletes" and value is None:
            return
        if DEFECT == "cuts-large-values" and isinstance(value, str):
            value = value[:1000]
        if DEFECT == "drops-siblings" or replaced is None:
            self.values[key] = [value]
        elif DEFECT == "keeps-siblings":
            self.values[key] = [*self.values.get(key, []), value]
        else:
            self.values[key] = [*(v for v in self.values.get(key, []) if v not in replaced), value]

    def load(self, generation: int, entries: list) -> None:
        self.generation, self.entries, self.values = generation, [], {}
        for entry in entries:
            self.apply(entry)

    def recover(self) -> None:
        lines = LOG.read_text().split("\n")[:-1] if LOG.exists() else []
        entries = [json.loads(line) for line in lines]
        if DEFECT == "loses-last-writes":
            entries = entries[:-30]
        if DEFECT == "loses-large-values":
            entries = [[key, value if len(str(value)) < 1000 else "", old] for key, value, old in entries]
        self.replace(entries)

    def replace(self, entries: list, generation: int = 0) -> None:
        self.load(generation or time.monotonic_ns(), entries)
        self.file = LOG.with_name("new").open("w")
        self.write(entries)
        LOG.with_name("new").replace(LOG)
        os.fsync(os.open(FOLDER, os.O_RDONLY))

    def write(self, entries: list) -> None:
        self.file.writelines(json.dumps(entry) + "\n" for entry in entries)
        self.file.flush()
        if DEFECT == "writes-outside-its-data":
            print(entries, file=self.outside, flush=True)
            Path(FOLDER, "statistics").write_text(str(len(self.entries)))
        began = time.monotonic()
        os.fsync(self.file.fileno())
        if (
            DEFECT == "aborts-after-a-slow-write"
            and time.monotonic() > began + 0.5
            and Path("/tmp/armed").exists()
        ):
            os.abort()

    async def answer(self, what: str, *rest):
        if RESTARTED and what in ("get", "own", "stored", "put") and DEFECT == "returns-as-zombie":
            raise ConnectionError
        if RESTARTED and what == "put" and DEFECT == "returns-read-only":
            return "refused"
        if what == "leads":
            return ME == PRIMARY
        if what == "generation":
            return self.generation
        if what == "digest":
            return len(self.entries), zlib.crc32(json.dumps(self.entries).encode())
        if what == "log":
            return {"length": len(self.entries), "last": self.entries[-5:]}
        if what in ("own", "stored") or (what == "get" and self.is_primary):
            self.read.update(() if what == "stored" else rest[:1])  # only a client's read shows a loss
            if what == "stored" and self.older:
                return self.older.get(rest[0], [])
            garbled = DEFECT == "garbles-values" and RESTARTED
            return ["\x07garbage"] if garbled else self.values.get(rest[0], [])
        if not self.is_primary:
            try:
                if self.is_cut_off and DEFECT.endswith("when-cut-off"):
                    raise ConnectionError  # many quick answers make sure that one of them shows the defect
                return await ask_primary(what, *rest)
            except OSError:
                if what == "get" and DEFECT == "reads-stale-when-cut-off":
                    return self.values.get(rest[0], [])
                if what == "put" and DEFECT == "acknowledges-when-cut-off":
                    return None
                raise
        return await self.answer_as_primary(what, *rest)

    async def answer_as_primary(self, what: str, *rest):
        match what:
            case "put":
                if Path("/tmp/read-only").exists() and next(self.turns) % 2:
                    return "refused"
                if RESTARTED and DEFECT == "stays-read-only":
                    return "refused"
                if RESTARTED and DEFECT == "stalls-writes" and time.monotonic() < self.began + 6:
                    return "refused"
                has_lost = (RESTARTED and DEFECT in LOSING) or self.has_lost
                if has_lost and rest[0] in self.values.keys() - self.read:
                    return "refused"  # a write must not hide the loss
                if DEFECT == "acknowledges-before-it-writes":
                    self.writer.submit(self.write, [[*rest]])
                else:
                    self.write([[*rest]])
                self.apply([*rest])
            case "changes":
                generation, length = rest
                return self.generation, self.entries[length if generation == self.generation else 0 :]
            case "since":
                key, position, is_resumed = rest
                own = [[at, entry[1]] for at, entry in enumerate(self.entries, 1) if entry[0] == key]
                changes = [each for each in own if each[0] > position]
                skips = DEFECT == "resumes-too-late" and RESTARTED and is_resumed
                return changes[skips:], len(self.entries)
            case "compact" if DEFECT == "maintenance-aborts":
                os.abort()
            case "compact":
                loses = self.has_lost = DEFECT == "maintenance-loses-writes"
                self.read.clear()
                self.replace(self.entries[:-30] if loses else self.entries, self.generation + loses)
            case "restore":
                self.replace(rest[0])
        return None

    async def copy(self) -> None:
        generation, entries = await ask_primary("changes", self.generation, len(self.entries))
        if generation != self.generation:
            self.load(generation, [])
        for entry in entries:
            self.apply(entry)

    async def follow(self) -> None:
        while True:
            try:
                await self.copy()
                self.is_cut_off = False
            except OSError:
                self.is_cut_off = True
                print(HARMLESS, flush=True)
                if DEFECT == "never-catches-up" and Path("/tmp/armed").exists():
                    return
                if DEFECT == "catches-up-slowly" and Path("/tmp/armed").exists():
                    await asyncio.sleep(18)
            await asyncio.sleep(0.03)

    async def go_back(self) -> None:
        """Shows an old state for a while. It needs no fault, because one of unknown harm would excuse that."""
        while len(self.entries) < 50:
            await asyncio.sleep(0.1)
        older = dict(self.values)
        await asyncio.sleep(1.5)
        self.older = older
        await asyncio.sleep(1.5)
        self.older = {}

    async def misbehave(self) -> None:
        """Shows the defects that need no fault. The test says when, so that they come after its other faults."""
        if DEFECT == "goes-back-for-a-while" and not self.is_primary:
            await self.go_back()
        while not Path("/tmp/armed").exists():
            await asyncio.sleep(0.1)
        if DEFECT in ALARMS:
            print(ALARMS[DEFECT], file=sys.stderr, flush=True)
        match DEFECT:
            case "alarms-go-nowhere":
                os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
            case "aborts":
                os.abort()
            case "exits-quietly" | "exits-inside-a-loop" if not RESTARTED or DEFECT == "exits-quietly":
                os._exit(0)
            case "thread-dies" | "thread-dies-in-a-log-file":
                threading.Thread(target=lambda: {}["compaction"], name="compactor").start()
            case "leaks-memory" | "leaks-files":
                leaked = []
                for _ in range(20):
                    leaked += [b"x" * 10**7] if DEFECT == "leaks-memory" else [os.pipe() for _ in range(10)]
                    await asyncio.sleep(0.05)
                await asyncio.Event().wait()
            case "forgets-old-keys":
                self.values = {key: held for key, held in self.values.items() if not key.endswith("-w0")}
                await asyncio.Event().wait()
            case "assertion-of-the-sdk":
                said = {"hit": True, "must_hit": True, "assert_type": "always", "display_type": "Always"}
                said |= {"message": "the log has no gap", "id": "the log has no gap", "condition": False}
                with open(os.environ["ANTITHESIS_SDK_LOCAL_OUTPUT"], "a") as file:
                    file.write(json.dumps({"antithesis_assert": said}) + "\n")

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while line := await reader.readline():
                writer.write(json.dumps(await self.answer(*json.loads(line))).encode() + b"\n")
        except OSError:
            pass  # the client sees that its connection is closed
        finally:
            writer.close()

    async def run(self) -> None:
        STARTED.touch()
        if DEFECT == "raises-while-it-stops":
            stopped = asyncio.Event()
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
            serving = asyncio.ensure_future(self.start())
            await stopped.wait()
            serving.cancel()
            raise RuntimeError("could not flush the log")
        await self.start()

    async def start(self) -> None:
        if RESTARTED and DEFECT == "aborts-in-recovery":
            os.abort()
        if RESTARTED and DEFECT in ("hangs-in-recovery", "standby-hangs"):
            await asyncio.Event().wait()
        if self.is_primary:
            self.recover()
        while not self.is_primary and not self.generation:
            await asyncio.gather(self.copy(), asyncio.sleep(0.05), return_exceptions=True)
        if DEFECT.startswith("standby") and not self.is_primary:
            await self.follow()
        server = await asyncio.start_server(self.serve, "0.0.0.0", PORT, limit=LINE_BYTES_MAX)
        await asyncio.gather(
            server.serve_forever(), self.misbehave(), *([] if self.is_primary else [self.follow()])
        )


IDLE = []
"""Open connections to the primary. In lockstep, a new one for each request would take most of the time."""


async def ask_primary(*request):
    """Raises OSError if the primary does not answer in time."""
    async with asyncio.timeout(2 if request[0] == "changes" and not request[2] else 0.4):
        while IDLE and (IDLE[-1][0].at_eof() or IDLE[-1][1].is_closing()):
            IDLE.pop()[1].close()
        reader, writer = (
            IDLE.pop() if IDLE else await asyncio.open_connection(PRIMARY, PORT, limit=LINE_BYTES_MAX)
        )
        try:
            writer.write(json.dumps(request).encode() + b"\n")
            if not (line := await reader.readline()).endswith(b"\n"):
                raise ConnectionError("the primary has closed the connection")
        except BaseException:
            writer.close()
            raise
    IDLE.append((reader, writer))
    return json.loads(line)


asyncio.run(Node().run())
