"""What the user's machine and the controller in the engine send to each other."""

import msgspec

from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.packed_test import PackedTest

REQUEST, ANSWER = "request", "answer"
"""The names of two files in a folder that both sides see."""


class Nodes(msgspec.Struct, frozen=True, kw_only=True):
    """Which nodes to start, and which clients."""

    test: PackedTest
    project: Project
    """The content of the compose file, with images that are built already."""


class Record(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Asks for a run, as `World.record` does."""

    nodes: Nodes
    folder: str | None


class Diagnose(msgspec.Struct, frozen=True, tag=True):
    """Asks which faults work."""


Job = Record | Diagnose


class Request(msgspec.Struct, frozen=True, kw_only=True):
    job: Job
    owner: str
    """The `unique_id` of the process that asks."""
    environment: dict[str, str]
