"""The client of the store if it keeps siblings."""

import json
import socket

import sunder


class Refused(Exception):
    """The write has had no effect."""


class Failed(Exception):
    """The request may have had its effect."""


class Client(sunder.Client):
    definite = (Refused,)

    def open(self, node):
        self.socket = socket.create_connection((node.address, node.port), timeout=2)
        self.lines = self.socket.makefile("rb")

    def close(self):
        self.lines.close()
        self.socket.close()

    def send(self, op, key="", **fields):
        self.socket.sendall(json.dumps({"op": op, "key": str(key), **fields}).encode() + b"\n")
        if not (line := self.lines.readline()).endswith(b"\n"):
            raise ConnectionResetError("the node has closed the connection")
        reply = json.loads(line)
        if error := reply.get("error"):
            raise Refused(error) if error == "refused" else Failed(error)
        return reply

    def set_up(self):
        self.send("ready")

    def replicas(self, key):
        return self.send("replicas", key)["nodes"]

    def read(self, key):
        return decode(self.send("read", key))

    def read_replica(self, key):
        return decode(self.send("read-replica", key))

    def write(self, key, value, context):
        self.send("write", key, value=json.dumps(value), context=context)

    def delete(self, key, context):
        self.send("write", key, context=context)


def decode(reply):
    found = reply.get("object", {})
    values = [json.loads(each["value"]) for each in found.get("versions", ())]
    return sunder.Siblings(values, context=found.get("clock"))
