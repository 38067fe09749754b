"""A primary that sends its values to a follower. It makes the one mistake that its option names.

Run as a program, this file is the server. Imported, it is the plugin.
"""

import ctypes
import json
import os
import socket
import sqlite3
import sys
import threading
import time
from contextlib import suppress

PORT, FEED_PORT, MESSAGE_BYTES = 7000, 7001, 20_000
IO_URING_SETUP = 425


def ask(host, *request):
    with socket.create_connection((host, PORT), timeout=0.5) as connection:
        connection.sendall(json.dumps(request).encode() + b"\n")
        return json.loads(connection.makefile().read())


def has_io_uring():
    return ctypes.CDLL(None, use_errno=True).syscall(IO_URING_SETUP, 1, ctypes.create_string_buffer(120)) >= 0


class Server:
    def __init__(self, primary, data, mistake):
        self.primary, self.mistake, self.followers = primary.strip("-"), mistake, []
        self.disk = sqlite3.connect(f"{data}/db", isolation_level=None)
        self.disk.executescript(
            "PRAGMA synchronous = EXTRA; CREATE TABLE IF NOT EXISTS kv (k PRIMARY KEY, v)"
        )
        self.values, self.lock = dict(self.disk.execute("SELECT * FROM kv")), threading.Lock()
        self.requests = 0

    def serve(self):
        if self.mistake in ("io-uring-at-start", "crash-after-probe") and not has_io_uring():
            print(f"no io_uring: {os.strerror(ctypes.get_errno())}")
            if self.mistake == "io-uring-at-start":
                os.abort()
        if self.mistake == "io-uring-in-recovery" and not has_io_uring() and self.values:
            raise OSError(os.strerror(ctypes.get_errno()))
        while self.mistake == "io-uring-retried" and self.values and not has_io_uring():
            print(f"cannot recover: {os.strerror(ctypes.get_errno())}")
            time.sleep(5)
        if self.mistake == "io-uring-awaited" and not has_io_uring():
            time.sleep(1000)
        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, self.mistake != "no-reuseaddr")
        listener.bind(("", PORT))
        listener.listen()
        threading.Thread(target=self.follow if self.primary else self.lead, daemon=True).start()
        while True:
            with listener.accept()[0] as client, suppress(OSError, ValueError):
                client.settimeout(1)
                client.sendall(json.dumps(self.answer(*json.loads(client.makefile().readline()))).encode())

    def answer(self, key, *value):
        self.requests += 1
        if self.requests == 25 and (
            self.mistake == "crash-after-probe" or (self.mistake == "io-uring-later" and not has_io_uring())
        ):
            os.abort()
        # Errors before a client's first success need no cause, and the formation takes about 35 requests.
        if self.mistake == "io-uring-for-requests" and self.requests in range(45, 60) and not has_io_uring():
            raise ValueError(key)
        if value and self.primary:
            return ask(self.primary, key, *value)
        if value:
            self.disk.execute("REPLACE INTO kv VALUES (?, ?)", (key, *value))
            self.values[key] = value[0]
            self.publish()
        return self.values.get(key)

    def publish(self):
        with self.lock:
            for each in self.followers:
                with suppress(OSError):
                    each.sendall(json.dumps(self.values).encode().ljust(MESSAGE_BYTES))

    def lead(self):
        door = socket.create_server(("", FEED_PORT))
        while True:
            self.followers.append(door.accept()[0])
            self.publish()

    def follow(self):
        while True:
            with (
                suppress(OSError, ValueError),
                socket.create_connection((self.primary, FEED_PORT), 0.5) as feed,
            ):
                if self.mistake == "no-timeout":
                    feed.settimeout(None)
                read = feed.recv if self.mistake == "one-read" else feed.makefile("rb").read
                while message := read(MESSAGE_BYTES):
                    if self.mistake == "one-read" and self.requests > 10 and len(message) < MESSAGE_BYTES:
                        os.abort()
                    self.values = json.loads(message)
            time.sleep(0.05)


if __name__ == "__main__":
    Server(*sys.argv[1:]).serve()
else:
    from pathlib import Path

    import sunder

    class Client(sunder.Client):
        def open(self, node):
            self.address = node.address

        def read(self, key):
            return ask(self.address, key)

        def write(self, key, value):
            ask(self.address, key, value)

    class Careless(sunder.Database):
        port = PORT
        guarantees = {"register": "no lost writes, converges within 2 s"}  # noqa: RUF012  the base class declares it
        mistake = sunder.option("what the server does wrong", "nothing")

        def files(self, node, nodes):
            return {"server.py": Path(__file__)}

        def command(self, node, nodes):
            primary = "-" if node == nodes[0] else nodes[0].address
            return f"python3 -S server.py {primary} {self.data} {self.mistake}"
