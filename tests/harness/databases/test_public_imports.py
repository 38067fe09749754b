"""Each shipped database stands alone: it needs no other one, and only what users may import."""

import ast
from pathlib import Path

import pytest

import sunder

FOLDER = Path(sunder.__file__).parent / "harness/databases"
BUILT_IN = ("txdb",)
SHARED = ("sunder.harness.databases._", "sunder.harness.databases.apis.", "sunder.databases")
"""Helpers of the cloud services, and the clients for the workload `api`."""


@pytest.mark.parametrize("name", sorted({path.stem for path in FOLDER.glob("*.py")} - {*BUILT_IN}))
def test_a_shipped_database_uses_only_the_public_interface(name: str) -> None:
    used: set[str] = set()
    for node in ast.walk(ast.parse((FOLDER / f"{name}.py").read_text())):
        match node:
            case ast.ImportFrom(module=str(module)):
                used.add(module)
            case ast.Import(names=names):
                used |= {each.name for each in names}
            case _:
                pass
    assert [each for each in used if each.startswith("sunder.") and not each.startswith(SHARED)] == []
