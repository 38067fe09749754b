"""Serializes a test for a controller that runs in another process: in lockstep, or inside a container engine.

The test is sent as its settings. The controller loads the user's plugins again, and rebuilds the test from them.
It writes its `Answer` to a file.
"""

from collections.abc import Iterable
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.config import configuration, plugins
from sunder.harness.config.build import label
from sunder.harness.config.objects import make_settings, make_test, strip_config
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.test import Test
from sunder.harness.core.spec.world import Diagnosis, World
from sunder.harness.judging.result import Recorded
from sunder.nemeses.schedule import encode_schedule, load_schedule

UNSAVED = (
    "lean",
    "stops_at",
    "keeps_nodes",
    "is_impatient",
    "tried_bytes_max",
    "trial_problem",
    "trial_saw_damage",
    "is_control_start",
)
"""The fields of a test that `make_test` cannot restore from the settings. `PackedTest` carries them separately."""


class PackedTest(msgspec.Struct, frozen=True):
    """A test as plain data."""

    settings: Settings
    schedule: bytes
    unsaved: dict[str, Any]

    def unpack(self, remedy: str, classes: Iterable[Any] = ()) -> Test:
        """Loads the plugins, registers `classes`, and builds the test.

        If a class is missing, raises UsageError, and appends the advice in `remedy` to its message.
        """
        try:
            plugins.load_all()
            for each in classes:
                plugins.register(each, replaces=True)
            configuration.check_names(self.settings)
        except UsageError as mistake:
            raise UsageError(f"{mistake}. {remedy}") from None
        schedule = load_schedule(self.schedule) if self.schedule else None
        return label(replace(make_test(self.settings, schedule), **self.unsaved))


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """Has the field that the controller's job asks for, or the message of a UsageError or a MachineProblem."""

    recorded: Recorded | None = None
    diagnosis: Diagnosis | None = None
    mistake: str = ""
    problem: str = ""


def read_answer(file: Path) -> Answer:
    """Raises UsageError or NodeProblem if the controller has reported one."""
    answer = msgspec.msgpack.decode(file.read_bytes(), type=Answer)
    if answer.mistake or answer.problem:
        raise UsageError(answer.mistake) if answer.mistake else NodeProblem(answer.problem)
    return answer


def pack(test: Test) -> PackedTest:
    """Returns the test as plain data. Omits the parts of its schedule that the controller does not read."""
    schedule = b"" if test.schedule is None else encode_schedule(strip_config(test.schedule))
    return PackedTest(make_settings(test), schedule, {name: getattr(test, name) for name in UNSAVED})


def move_inside(test: Test, inside: type[World], **more: Any) -> Test:
    """Returns the test with its world converted to the subclass `inside`. `more` has the additional fields of that subclass."""
    same = {each.name: getattr(test.world, each.name) for each in fields(test.world)}
    return replace(test, world=inside(**same, **more))
