"""A controller loads its code once, until a file of it changes."""

import sys
from pathlib import Path

import pytest
from msgspec.structs import replace
from supervised import supervise

from sunder.lockstep import Mount, Start

CONTROLLER = """
import sys
sys.path.append(sys.argv[1])
import greeting
from sunder.lockstep import connect
large = bytearray(1 << 20)
connect().checkpoint()
large += bytes(1 << 22)
import decimal, os
print(greeting.WORD, decimal.Decimal(len(large)), os.urandom(4).hex())
"""


@pytest.mark.slow
def test_a_later_run_begins_at_the_checkpoint_and_sees_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (project := tmp_path / "project").mkdir()

    def show_project(start: Start) -> Start:
        mounts = (*start.machine.mounts, Mount(str(project), (str(project),)))
        return replace(start, machine=replace(start.machine, mounts=mounts), has_checkpoint=True)

    def run(seed: int) -> list[str]:
        end = supervise(
            sys.executable, "-Buc", CONTROLLER, str(project), seed=seed, change=show_project, HOME="/"
        )
        assert end.status == 0 and str(project / "greeting.py") in {path for _, path, _ in end.inputs}
        return capfd.readouterr().err.splitlines()

    (project / "greeting.py").write_text("print('loading'); WORD = 'hello'")
    loading, said = run(1)
    assert (loading, run(1)) == ("loading", [said])
    assert run(2) != [said], "the seed decides what follows"

    (project / "greeting.py").write_text("print('loading'); WORD = 'howdy'")
    assert run(1) == ["loading", said.replace("hello", "howdy")]
