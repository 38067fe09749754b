"""Tells sunder the two ways to start the store."""

from pathlib import Path

import sunder


class Client(sunder.ClientProgram):
    command = "./bin/client"


class Compose(sunder.Database):
    """The cluster of compose.yaml, as you would deploy it."""

    compose = "compose.yaml"


class Program(sunder.Database):
    """The bare server on sunder's own file system, which can lose power."""

    diagnostics = sunder.Diagnostics(collect=("cover",))

    def files(self, node, nodes):
        return {"kv": Path(__file__).parent / "bin/kv"}

    def command(self, node, nodes):
        addresses = " ".join(f"{each.address}:{each.port}" for each in nodes)
        return f"mkdir -p cover; GOCOVERDIR=cover exec ./kv {self.data} {addresses}"
