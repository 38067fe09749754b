"""The system calls of files, on a disk that can lose power."""

import json
import subprocess
import sys
from pathlib import Path

import file_scenes
import pytest
from supervised import supervise


@pytest.mark.slow
def test_files_behave_as_in_linux(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    real = subprocess.check_output([sys.executable, file_scenes.__file__, "real"], cwd=tmp_path)
    supervise(sys.executable, file_scenes.__file__, "control")
    printed = capfd.readouterr().err
    assert printed.startswith("{"), printed
    assert json.loads(printed) == json.loads(real) | {
        "an_owner_may_have_a_large_id": [2**31, 2**32 - 2],
        "no_time_comes_from_the_host": [0, 1],
        "the_times_of_files_lag_until_the_next_tick_or_much_work": [True, True],
        "msync_keeps_only_its_range": "oono",
        "a_write_that_syncs_itself_keeps_only_its_pages": "ono",
        "a_new_name_syncs_no_content": ["", ""],
        "sendfile_needs_a_sync": "kept",
        "holes_need_a_sync": ["\0b\0\0", "ab\0\0"],
        "synced_links_and_attributes_survive": ["target", ["user.a", "user.b"], "1"],
        "a_file_can_be_created_through_a_link": "kept",
        "only_fsync_keeps_the_name_of_a_recycled_file": [True, False],
    }


@pytest.mark.slow
def test_an_attribute_that_the_host_refuses_is_a_gap(capfd: pytest.CaptureFixture[str]) -> None:
    """/proc answers as a tmpfs did before Linux 6.6."""
    end = supervise(sys.executable, "-S", "-c", "import os; os.setxattr('/proc/self/comm', 'user.a', b'')")
    assert "Operation not supported" in capfd.readouterr().err
    assert any("that the host refuses" in each.feature and each.failed_ns for each in end.gaps)
