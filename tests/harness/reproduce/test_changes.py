"""What a replay says about the code and the files that have changed since its run."""

import gzip
import shutil
from pathlib import Path
from typing import Any

import pytest
from commands import printed

import sunder
from sunder.harness.reproduce import replaying
from sunder.harness.reproduce.changes import compare_inputs
from sunder.harness.results import environment

THEN = {"inputs": {"db.py": "1", "/old/server": "2", "the package": "3"}, "input_names": {"the package": "a"}}


@pytest.mark.parametrize(
    ("inputs", "names", "changed", "different"),
    [
        ({"/project/db.py": "1", "/tmp/x/renamed": "2"}, "a", [], []),
        ({"db.py": "9", "/new/server": "8"}, "a", ["db.py", "/new/server"], []),
        ({"db.py": "1", "/etc/hosts": "7"}, "a", [], ["/etc/hosts"]),
        ({"the package": "9"}, "a", ["the package"], []),
        ({"the package": "9"}, "b", [], ["the package"]),
    ],
)
def test_only_a_file_that_both_runs_have_read_with_other_content_has_changed(
    inputs: dict[str, str], names: str, changed: list[str], different: list[str]
) -> None:
    now = {"inputs": inputs, "input_names": {"the package": names}}
    assert compare_inputs(THEN, now) == (changed, different)
    assert compare_inputs({}, now) == ([], [])


def test_not_reproduced_says_that_the_code_differs_even_for_a_history_without_its_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def be_at(revision: str, commit: str | None) -> None:
        project: dict[str, Any] = {"project": {"file": "sunder.yaml", "commit": commit}}
        monkeypatch.setattr(environment, "revision", lambda: revision)
        monkeypatch.setattr(environment, "_describe_project", lambda _: project)

    def replay(path: Path) -> list[str]:
        lines = printed(["replay", str(path)], 1).out.replace("\n     ", " ").splitlines()
        return [" ".join(each.split()[1:]) for each in lines if each.startswith("    code ")]

    be_at("aaa", "111-dirty-x")
    folder = sunder.run(time="0.1s", seed=1, nemesis="none", runs=tmp_path).folder
    assert folder is not None
    alone = Path(shutil.copy(folder / "history.jsonl.gz", tmp_path))
    (unpacked := tmp_path / "history.jsonl").write_bytes(gzip.decompress(alone.read_bytes()))
    monkeypatch.setattr(replaying, "_reproduces", lambda *_: False)
    assert replay(alone) == []
    be_at("bbb-dirty-y", "111-dirty-z")
    was = "the project was at revision 111 with uncommitted changes for this run, and"
    assert (
        replay(alone)
        == replay(folder)
        == [
            f"{was} has other uncommitted changes now",
            "sunder was at revision aaa for this run, and is at bbb with uncommitted changes now",
        ]
    )
    be_at("aaa", None)
    assert replay(alone) == [f"{was} git does not know its revision now"]
    assert replay(unpacked) == ["the run does not name its revision, so it may come from other code"]
