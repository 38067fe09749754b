"""A database for the tests of lockstep: each node has the whole server, and only the first one stores values.

Run as a program, this file is the server. Imported, it is the plugin.
"""

import json
import os
import socket
import socketserver
import sys
import threading

PORT = 7000


def serve(primary, data, syncs):
    values, lock = {}, threading.Lock()
    log = os.open(f"{data}/log", os.O_CREAT | os.O_RDWR | os.O_APPEND)
    os.fsync(os.open(data, os.O_RDONLY))
    with open(f"{data}/log", "rb") as old:
        for line in old:
            if line.endswith(b"]\n") and line.count(b"[") == 1 and b"\0" not in line:  # others were torn
                values.update([json.loads(line)])
    os.write(log, b"\n")
    os.fsync(log)

    def store(key, *value):
        with lock:
            if value:
                line = json.dumps([key, *value]).encode() + b"\n"
                try:
                    if os.write(log, line) < len(line) or (syncs and os.fsync(log)):
                        os._exit(3)
                except OSError:
                    os._exit(3)
                values[key] = value[0]
            return values.get(key)

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            try:
                for line in self.rfile:
                    request = json.loads(line)
                    answer = ask(primary, *request) if primary else store(*request)
                    self.wfile.write(json.dumps(answer).encode() + b"\n")
            except (OSError, ValueError):
                pass

    socketserver.ThreadingTCPServer.allow_reuse_address = socketserver.ThreadingTCPServer.daemon_threads = (
        True
    )
    socketserver.ThreadingTCPServer.request_queue_size = 128
    print("the store is ready", flush=True)
    socketserver.ThreadingTCPServer(("", PORT), Handler).serve_forever()


def ask(host, *request):
    with socket.create_connection((host, PORT), timeout=0.5) as connection:
        connection.sendall(json.dumps(request).encode() + b"\n")
        return json.loads(connection.makefile().readline())


if __name__ == "__main__":
    serve(sys.argv[1].strip("-"), sys.argv[2], sys.argv[3] == "True")
else:
    from pathlib import Path

    import sunder

    class Client(sunder.Client):
        def open(self, node):
            self.name = node.name  # lockstep resolves the names of nodes
            socket.create_connection((self.name, PORT), timeout=0.5).close()

        def read(self, key):
            return ask(self.name, key)

        def write(self, key, value):
            ask(self.name, key, value)

    class Tiny(sunder.Database):
        port = PORT
        syncs = sunder.option("whether a write is synced before it is acknowledged", True)
        before = sunder.option("a shell command that runs before the server", "true")

        def files(self, node, nodes):
            return {"server.py": Path(__file__)}

        def command(self, node, nodes):
            primary = "-" if node == nodes[0] else nodes[0].name
            return f"{self.before}; python3 -S server.py {primary} {self.data} {self.syncs}"
