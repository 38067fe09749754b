"""A command starts cheaply, and this changes nothing for plugins and for programs that call sunder."""

import gc
from pathlib import Path

import pytest
from commands import printed, python

PROBE = """
import atexit, gc, os
from sunder.__main__ import main

def note_collection(phase, details):
    if gc.get_freeze_count() <= frozen:
        print("collected during the imports")

def note_state():
    import numpy
    print("collects:", gc.isenabled(), "threads:", len(os.listdir("/proc/self/task")))
    print("inherited:", os.environ.get("OPENBLAS_NUM_THREADS"))

atexit.register(note_state)
gc.collect()
frozen = gc.get_freeze_count()
gc.callbacks.append(note_collection)
main()
"""


def test_a_command_collects_garbage_only_after_its_imports_and_has_no_idle_threads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("OPENBLAS_NUM_THREADS", raising=False)
    said = python("-c", PROBE, "run", "--help", at=tmp_path).stdout
    assert "collected during the imports" not in said
    assert said.endswith("collects: True threads: 1\ninherited: None\n")


@pytest.mark.parametrize("name", ["check", "run"])
def test_a_file_that_a_plugin_has_left_open_is_written_at_the_exit(tmp_path: Path, name: str) -> None:
    (tmp_path / "notes.py").write_text(
        "notes = open('notes.txt', 'w')\ndef note(text): notes.write(text)\nnote('loaded')\n"
    )
    python("-m", "sunder", name, "--help", at=tmp_path, SUNDER_PLUGINS="notes.py")
    assert (tmp_path / "notes.txt").read_text() == "loaded"


def test_a_command_in_another_program_leaves_the_collector_alone() -> None:
    threshold, frozen = gc.get_threshold(), gc.get_freeze_count()
    printed(["check", "--help"])
    assert gc.get_threshold() == threshold
    assert gc.get_freeze_count() <= frozen
