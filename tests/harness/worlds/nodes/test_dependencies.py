"""Downloads of Python packages for other versions of Python."""

import zipfile
from pathlib import Path

import pytest

from sunder.harness.worlds.nodes.dependencies import fetch, requirements


def wheel(folder: Path, name: str, requirement: str = "") -> None:
    with zipfile.ZipFile(folder / f"{name}-1-py3-none-any.whl", "w") as file:
        described = f"{name}-1.dist-info"
        needed = f"Requires-Dist: {requirement}\n" if requirement else ""
        file.writestr(f"{name}.py", "")
        file.writestr(f"{described}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n{needed}")
        file.writestr(f"{described}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        file.writestr(f"{described}/RECORD", "")


def test_the_requirements_of_an_extra_are_included() -> None:
    assert [each.partition("<")[0] for each in requirements(["click"], "etcd")] == [
        "click",
        "grpcio",
        "protobuf",
    ]


@pytest.mark.nightly
@pytest.mark.parametrize("version, is_needed", [("3.11", True), ("3.12", False)])
def test_the_version_of_the_nodes_decides_which_packages_are_needed(
    version: str, is_needed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wheel(tmp_path, "driver", 'backport; python_full_version < "3.11.3"')
    wheel(tmp_path, "backport")
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    fetch(tmp_path / "site", version, wanted=["driver"])
    assert (tmp_path / "site" / "backport.py").exists() == is_needed
