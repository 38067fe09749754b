"""No line of a file with assertions vanishes unnoticed."""

import os
from pathlib import Path

import pytest

from sunder.harness.core.logs.assertions import read_assertions
from sunder.harness.worlds.nodes.agents.logs import Tail
from sunder.harness.worlds.nodes.assertion_files import AssertionFiles
from sunder.history.alarms import CONTROL_ASSERTION

FAILED = '{"antithesis_assert": {"hit": true, "assert_type": "always", "message": "a"}}\n'


def test_an_assertion_that_overwrites_the_control_is_read() -> None:
    files, control = AssertionFiles(), f"{CONTROL_ASSERTION}\n"
    for content in (control, FAILED + control[len(FAILED) :]):
        files.add_content("/sdk", content, 1, 0)
    found = read_assertions(files.lines)
    assert ([each.text for each in found.failed], found.problems) == (["not true: a"], [])
    assert files.controlled == {"/sdk"}


@pytest.mark.parametrize(("pid", "gaps"), [(1, 1), (2, 0)])
def test_only_a_new_start_may_empty_a_file(pid: int, gaps: int) -> None:
    files = AssertionFiles()
    files.add_content("/sdk", "{}\n", 1, 0)
    files.add_content("/sdk", "", pid, 0)
    assert len(read_assertions(files.lines).problems) == gaps


@pytest.mark.parametrize("is_in_time", [True, False])
def test_the_agent_has_a_line_or_reports_a_gap(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], is_in_time: bool
) -> None:
    path = tmp_path / "sdk"
    tail = Tail("gap in ", [str(path)])
    with path.open("a", buffering=1) as server:
        tail.poll(searches=True)
        server.write("failed\n")
        if is_in_time:
            tail.poll(searches=False)
        path.write_text("")
        tail.poll(searches=False)
    os.close(tail.inotify)
    assert capfd.readouterr().out == f"{path}\t{'failed' if is_in_time else f'gap in {path}'}\n"
