"""What sunder asks the controller. The job and its answer are files in the folder that the controller sees as FOLDER."""

import msgspec

from sunder.harness.core.spec.progress import Progress
from sunder.harness.judging.live import Question
from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.lockstep.blueprint import Blueprint
from sunder.harness.worlds.packed_test import PackedTest

FOLDER = "/run/lockstep"
JOB, ANSWER, RUN = "job", "answer", "run"
"""The last one is the controller's run folder."""


class Job(msgspec.Struct, frozen=True, kw_only=True):
    test: PackedTest
    project: Project
    blueprints: dict[str, Blueprint]
    """The nodes, and the other services of a compose file."""
    classes: list[tuple[str, str, str]] = []
    """The user's classes that the test has, as `own_classes.find` returns them."""
    client: Blueprint | None = None
    """The machine of the client program, if that is in an image."""
    hellos: dict[str, str] = {}
    """The `HELLOS` of the client programs in images."""
    variables: dict[str, str]
    """The environment of the programs that the controller starts."""
    folder: str
    paths: list[str]
    """The controller's working directory, and its `sys.path`."""
    has_judge: bool = False


Event = Progress | Question
"""A line that the controller tells: the progress of a run, or a question for the live judge."""
