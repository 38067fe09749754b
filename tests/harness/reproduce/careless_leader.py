"""A store whose leader reads without asking the others. If it is silent, the next node takes over.

Run as a program, this file is the server. Imported, it is the client.
"""

import json
import socket
import sys
import threading
import time

PORT, NODES, ELECTION_S = 7000, ("n1", "n2", "n3"), 0.3


def ask(host, *request, timeout=0.5):
    with socket.create_connection((host, PORT), timeout=timeout) as connection:
        connection.sendall(json.dumps(request).encode() + b"\n")
        return json.loads(connection.makefile().readline())


class Server:
    def __init__(self, name):
        self.name, self.term, self.values, self.lock = name, 0, {}, threading.Lock()
        self.heard = self.ticked = time.monotonic() + 1

    def replicate(self, values):
        """Sends all values to the others. Returns whether the next leader has accepted them."""
        accepted = []
        for other in (NODES[(self.term + step) % 3] for step in (1, 2)):
            try:
                accepted.append(ask(other, "copy", self.term, values, timeout=0.06))  # longer than a stall
            except (OSError, ValueError):
                accepted.append(False)
        return accepted[0]

    def tick(self):
        while True:
            with self.lock:
                if time.monotonic() - self.ticked > ELECTION_S:  # this node was paused
                    self.heard = time.monotonic()
                elif NODES[self.term % 3] == self.name:
                    self.replicate(self.values)
                elif NODES[(self.term + 1) % 3] == self.name and time.monotonic() - self.heard > ELECTION_S:
                    self.term += 1
                self.ticked = time.monotonic()
            time.sleep(0.1)

    def answer(self, f, key=None, value=None):
        if f == "copy":
            if key >= self.term:
                self.term, self.values, self.heard = key, value, time.monotonic()
            return key == self.term
        if f == "leader":
            return NODES[self.term % 3]
        if NODES[self.term % 3] != self.name:
            return "refused"
        if f == "read":
            return self.values.get(key)
        with self.lock:
            if not self.replicate(values := {**self.values, key: value}):
                return "unknown"
            self.values = values
        return None

    def serve(self, connection):
        with connection:
            try:
                answer = self.answer(*json.loads(connection.makefile().readline()))
                connection.sendall(json.dumps(answer).encode() + b"\n")
            except (OSError, ValueError):
                pass


if __name__ == "__main__":
    server, listener = Server(sys.argv[1]), socket.create_server(("", PORT))
    threading.Thread(target=server.tick).start()
    while True:
        threading.Thread(target=server.serve, args=listener.accept()[:1]).start()
else:
    import sunder

    class Client(sunder.Client):
        follow_leader = "half"

        def open(self, node):
            self.address = node.address

        def call(self, *request):
            if (answer := ask(self.address, *request)) == "refused":
                raise sunder.Definite("not the leader")
            if answer == "unknown":
                raise TimeoutError
            return answer

        def read(self, key):
            return self.call("read", key)

        def write(self, key, value):
            self.call("write", key, value)

        def leader(self):
            return self.call("leader")
