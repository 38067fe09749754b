"""A small database for the simulator. n1 keeps a log. The others forward requests to it, and pull a copy of the log."""

import json
from typing import Any

import sunder

MS, SECOND = 10**6, 10**9

DEFECTS = (
    "none",
    "version-wraps",
    "skips-gap",
    "serves-before-replay",
    "stuck-for-a-minute",
    "fixed-rows",
    "refuses-reads-after-restart",
    "applies-one-write-late",
    "panics-after-restart",
)


class Server:
    def __init__(self, database: "LogStore", runtime: Any) -> None:
        self.options, self.defect, self.runtime = database, database.defect, runtime
        self.leads, self.began_ns = runtime.node == "n1", runtime.clock.mono_ns()
        self.log: list[Any] = []
        self.data: dict[str, Any] = {}
        self.writes: dict[str, int] = {}
        self.waiting: dict[str, Any] = {}
        self.requests = 0

    @property
    def age_ns(self) -> int:
        return self.runtime.clock.mono_ns() - self.began_ns

    async def start(self) -> None:
        disk = self.runtime.disk
        self.runtime.net.on_message(self.receive)
        disk.append("starts", b".")
        self.starts = disk.size("starts")
        if self.defect == "panics-after-restart" and self.starts == 2:
            self.runtime.log("panic: the index is out of range")
        if not self.leads:
            self.runtime.spawn(self.pull(), name="pull")
        elif "log" in disk.names():
            self.log = [json.loads(line) for line in disk.read("log").splitlines()]
            late_ns = 1500 * MS * (self.defect == "serves-before-replay")
            self.runtime.call_later(
                late_ns, self.data.update, dict(self.log)
            ) if late_ns else self.data.update(self.log)

    async def pull(self) -> None:
        await self.runtime.sleep(self.options.catch_up_ms * MS * (self.starts > 1))
        position, heard_ns = 0, self.age_ns
        while True:
            status, entries = await self.forward(["pull", "", position])
            if status == "ok":
                self.apply(entries, after_gap=self.age_ns - heard_ns > 400 * MS)
                position, heard_ns = position + len(entries), self.age_ns
            await self.runtime.sleep(50 * MS)

    def apply(self, entries: list[Any], *, after_gap: bool) -> None:
        self.log += entries
        keys = [key for key, _ in entries]
        late = [key for key in keys if keys.count(key) == 1][
            : after_gap and self.defect == "applies-one-write-late"
        ]
        for key in late:
            self.runtime.call_later(20 * SECOND, lambda key=key: self.data.update({key: dict(self.log)[key]}))
        if not (after_gap and self.defect == "skips-gap"):
            self.data.update(each for each in entries if each[0] not in late)

    def execute(self, f: str, key: str, value: Any) -> tuple[str, Any]:
        is_starting = self.starts > 1 and self.age_ns < 6 * SECOND
        if f == "cas" or (
            self.defect == "refuses-reads-after-restart" and f == "get" and key and is_starting
        ):
            return "refused", None
        if f in ("pull", "get"):
            return "ok", self.log[value:] if f == "pull" else self.data.get(key)
        self.writes[key] = self.writes.get(key, 0) + 1
        if (self.defect == "version-wraps" and self.writes[key] > 127) or (
            self.defect == "fixed-rows" and "-" in key
        ):
            return "ok", None
        self.data[key] = value
        self.log.append([key, value])
        self.runtime.disk.append("log", json.dumps([key, value]).encode() + b"\n")
        return "ok", None

    async def forward(self, request: list[Any]) -> Any:
        self.requests += 1
        number = f"{self.starts}.{self.requests}"
        future = self.waiting[number] = self.runtime.future()
        self.runtime.net.send("n1", json.dumps([number, request]).encode())
        self.runtime.call_later(300 * MS, self.answer, number, ("silence", None))
        return await future

    def answer(self, number: str, answer: Any) -> None:
        if future := self.waiting.pop(number, None):
            future.set_result(answer)

    def receive(self, source: str, frame: bytes) -> None:
        number, content = json.loads(frame)
        if self.leads:
            self.runtime.net.send(source, json.dumps([number, self.execute(*content)]).encode())
        else:
            self.answer(number, content)

    async def http(self, request: bytes) -> bytes:
        f, key, _ = asked = json.loads(request.partition(b"\r\n\r\n")[2] or '["get", "", null]')
        if self.defect == "stuck-for-a-minute" and self.starts == 2 and key and self.age_ns < 60 * SECOND:
            answer = "refused", None
        elif f == "digest":
            answer = "ok", [len(self.log), str(sorted(self.data.items()))]
        elif self.leads:
            answer = self.execute(*asked)
        else:
            is_local = f == "get" and self.options.reads == "local"
            answer = ("ok", self.data.get(key)) if is_local else await self.forward(asked)
        body = json.dumps(answer).encode()
        return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)

    def exposition(self) -> bytes:
        return b""

    async def stop(self) -> None:
        pass


class Client(sunder.Client):
    is_on_this_machine = False

    async def open(self, node: sunder.Node) -> None:
        pass

    async def ask(self, *words: Any) -> Any:
        body = json.dumps(words).encode()
        request = b"POST / HTTP/1.1\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)
        status, value = json.loads((await self.transport.request(request, SECOND)).partition(b"\r\n\r\n")[2])
        if status != "ok":
            raise (sunder.Definite if status == "refused" else sunder.Indefinite)(status)
        return value

    async def read(self, key: str) -> Any:
        return await self.ask("get", key, None)

    async def write(self, key: str, value: Any) -> None:
        await self.ask("put", key, value)


class LogStore(sunder.Database, sunder.Simulated):
    client = Client
    defect = sunder.option("what is wrong", *DEFECTS)
    reads = sunder.option("where reads are answered", "primary", "local")
    catch_up_ms = sunder.option("how long a restarted copy waits before it pulls the log", 0)

    def simulate(self, node: str, nodes: tuple[str, ...], runtime: Any) -> Any:
        return Server(self, runtime)


class EventualLogStore(LogStore):
    guarantees = {"register": "no lost writes, converges within 10 s"}  # noqa: RUF012
    tolerance = sunder.Tolerance(protected=("n1",))
