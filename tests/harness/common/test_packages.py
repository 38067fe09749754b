"""Advice on missing packages works in every installation of sunder."""

import re
import shlex
import sys

import pytest
from commands import ROOT

from sunder.harness.common import own_code
from sunder.harness.common.packages import make_install_command


def test_an_extra_is_installed_by_its_requirements_with_this_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/my tools/bin/python")
    *command, first, second = shlex.split(make_install_command(extra="etcd"))
    assert command == ["/my tools/bin/python", "-m", "pip", "install"]
    assert re.fullmatch(r"grpcio[<>]\S+ protobuf[<>]\S+", f"{first} {second}")


def test_no_message_has_a_command_of_its_own() -> None:
    found = [name for name, file in own_code.list_modules().items() if "pip install" in file.read_text()]
    assert found == ["harness/common/packages.py"]


def test_no_page_asks_an_index_for_sunder() -> None:
    pages = [
        ROOT / "README.md",
        *(page for each in ("docs", "examples", "hunt") for page in (ROOT / each).rglob("*.md")),
    ]
    command = re.compile(r"""(install|add)( -\S+)* ['"]?sunder(-db)?[\['"=`\n](?!s )""")
    assert [page.name for page in pages if command.search(page.read_text())] == []
