"""A command starts cheaply, and a program that calls sunder keeps its own garbage collection."""

import gc
from pathlib import Path

from commands import printed, python

PROBE = """
import atexit, gc, os
from sunder.__main__ import main

def note_collection(phase, details):
    if not gc.get_freeze_count():
        print("collected during the imports")

def note_state():
    import numpy
    print("collects:", gc.get_threshold()[0] > 0, "threads:", len(os.listdir("/proc/self/task")))

atexit.register(note_state)
gc.collect()
gc.callbacks.append(note_collection)
main()
"""


def test_a_command_collects_garbage_only_after_its_imports_and_has_no_idle_threads(tmp_path: Path) -> None:
    said = python("-c", PROBE, "run", "--help", at=tmp_path).stdout
    assert "collected during the imports" not in said
    assert said.endswith("collects: True threads: 1\n")


def test_a_command_in_another_program_leaves_the_collector_alone() -> None:
    threshold, frozen = gc.get_threshold(), gc.get_freeze_count()
    printed(["check", "--help"])
    assert gc.get_threshold() == threshold
    assert gc.get_freeze_count() <= frozen
