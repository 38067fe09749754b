"""Clients in different folders may have files with the same names."""

from pathlib import Path

import pytest
from case_folders import Case, copy_case
from commands import python

SIBLINGS = """

def test_each_client_has_its_own_sibling(sunder_run):
    for folder, file in [("first", "client"), ("second", "client"), ("first", "mine"), ("second", "client")]:
        result = sunder_run(client=f"{folder}/{file}.py", world="sim", workload="register", nemesis="none", time="1s")
        assert result.history.header.system == folder
"""


@pytest.fixture
def case(tmp_path: Path) -> Case:
    case = copy_case(tmp_path, "ok-pytest-two-clients-of-one-name")
    for folder, name in (("first", "Tiny"), ("second", "Other")):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "client.py").write_text(
            (tmp_path / "simdb.py").read_text().replace("Tiny", name)
        )
    return case


@pytest.mark.nightly
def test_pytest_runs_both_clients_each_with_its_own_sibling(case: Case) -> None:
    for folder in (case.folder / "first", case.folder / "second"):
        (folder / "names.py").write_text(f"NAME = {folder.name!r}")
        code = f"import names\n{(folder / 'client.py').read_text()}\n    name = names.NAME\n"
        for file in ("client.py", "mine.py"):
            (folder / file).write_text(code)
    (case.folder / "test_it.py").write_text((case.folder / "two_tests.py").read_text() + SIBLINGS)
    ended = python("-m", "pytest", "-q", "test_it.py", at=case.folder)
    assert "3 passed" in ended.stdout, ended.stdout


@pytest.mark.slow
def test_one_command_cannot_use_both(case: Case) -> None:
    ended = case.sunder("run --client first/client.py --plugin second/client.py")
    assert ended.returncode == 254 and "rename one" in " ".join(ended.stderr.split())
