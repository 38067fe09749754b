"""Runs the commands in the documentation, page by page, each page in its own empty folder.

The first line of a block decides what happens to it:
* ```sh: runs the commands. Each must end with exit code 0, or with the one in its comment (`exit code 1`).
* ```sh and another word: does not run the commands. `NOT_HERE` has the reasons. Readers do not see the word.
* ```text output: the first word of each line must also begin a line of the real output.
* ```yaml and ```python: writes the block to a file if it begins with a comment that contains the file's name.
* ```json FILE: writes the block to this file.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from commands import ROOT, python

from sunder.harness.results.report.glossary import TERMS

PAGES = [
    ROOT / "README.md",
    ROOT / "docs/README.md",
    *sorted(set(ROOT.glob("docs/*/*.md")) - set(ROOT.glob("docs/decisions/*"))),
]

DECISIONS = sorted(ROOT.glob("docs/decisions/*.md"))

TUTORIAL = ROOT / "docs/start/tutorial.md"
"""test_tutorial.py runs this page."""

NOT_HERE = {
    "tests": "runs tests of the project, this one among them",
    "hours": "takes half an hour or more",
    "system": "runs another system in containers for a minute or more: .ci/night does it",
    "containers": "runs the store in containers for minutes: a nightly test has those of the README",
    "machine": "changes the machine: images, packages, services, what other users have left",
    "hosts": "needs other machines: test_ssh_world.py and test_cluster.py have some",
    "given": "reads a file that the reader has and we have not",
}

SHORT = {"SUNDER_TIME": "8s", "SUNDER_NEMESIS_INTERVAL": "1s"}
"""Makes the runs of the README shorter."""

PREAMBLE = """
pip() { :; }  # what runs here is installed
ended() { printf '\\n<ended %s>\\n' $?; }
"""
ENDED = re.compile(r"\n<ended (\d+)>\n")
COMMANDS = ("sunder ", "pytest", "pip ", "python ", "curl ", "apt-get ", "docker ")


class Fence(NamedTuple):
    """A block of a page: the two words after its backquotes, its content, and its line in the page."""

    language: str
    word: str
    text: str
    line: int


def fences(page: Path) -> Iterator[Fence]:
    text = page.read_text("utf-8")
    for found in re.finditer(r"^```(\w*) *(\S*)\n(.*?)^```$", text, re.DOTALL | re.MULTILINE):
        yield Fence(found[1], found[2], found[3], text[: found.start()].count("\n") + 1)


def commands(block: str) -> list[str]:
    """Returns the commands of a block. Indented lines belong to the command before them."""
    return re.findall(r"^\S.*\n(?:[ \t].*\n)*", block, re.MULTILINE)


def code_of(command: str) -> int:
    said = re.search(r"#.*exit code (\d+)", command)
    return int(said[1]) if said else 0


def here(block: str, ports: dict[str, str]) -> str:
    """Replaces the ports in a block with ports that are free on this machine."""
    return re.sub(r"\b8\d{3}\b", lambda port: ports.setdefault(port[0], free_port()), block)


def free_port() -> str:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return str(free.getsockname()[1])


def play(page: Path, folder: Path, **variables: str) -> str:
    """Runs the shell commands in all code blocks of a page that begin with "```sh" alone. Returns the last block's output."""
    bare = {name: value for name, value in os.environ.items() if not name.startswith("SUNDER_")}
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**bare, "PATH": path, "SUNDER_SEED": "1", "COLUMNS": "200", **variables}
    ports: dict[str, str] = {}
    printed = ""
    # Readers run the commands in the repository.
    shutil.copytree(ROOT / "examples/campaigns", folder / "examples/campaigns", dirs_exist_ok=True)
    for fence in fences(page):
        where = f"{page.name}, line {fence.line}"
        if named := re.match(r"# (\S+\.(?:yaml|py))\n", fence.text):
            (folder / named[1]).write_text(fence.text)
        if fence.language == "json" and fence.word:
            (folder / fence.word).write_text(fence.text)
        if fence.word == "output" and printed:
            shown = [line.split()[0] for line in fence.text.splitlines() if line[:1].strip()]
            assert [w for w in shown if not re.search(rf"^{re.escape(w)}", printed, re.MULTILINE)] == [], (
                where
            )
        if fence.language != "sh" or fence.word:
            continue
        asked = commands(fence.text)
        script = PREAMBLE + "".join(f"{command}ended\n" for command in asked) + "pwd"
        run = subprocess.run(
            ["bash", "-c", here(script, ports)],
            cwd=folder,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        printed = run.stdout
        folder = Path(printed.rpartition(">\n")[2].partition("\n")[0])  # the block may have changed it
        assert "Traceback" not in printed, f"{where}:\n{printed}"
        codes = [int(code) for code in ENDED.findall(printed)]
        assert codes == [code_of(command) for command in asked], f"{where}:\n{fence.text}\n{printed}"
    return printed


def pages() -> list[Path]:
    return [page for page in PAGES if any(f.language == "sh" and not f.word for f in fences(page))]


@pytest.mark.slow
def test_the_examples_of_the_readme_work_and_the_red_one_loses_a_write(tmp_path: Path) -> None:
    assert re.search(r"lost writes: [1-9]", play(ROOT / "README.md", tmp_path, **SHORT))


@pytest.mark.nightly
@pytest.mark.docker
def test_the_readme_runs_a_night_in_containers_and_replays_a_bug_from_its_history(tmp_path: Path) -> None:
    blocks = [fence.text for fence in fences(ROOT / "README.md") if fence.word == "containers"]
    *nights, replay = commands(re.sub(r"--budget \w+", "--budget 3m", "".join(blocks)))
    page = tmp_path / "page.md"
    page.write_text(f"```sh\n{''.join(nights)}```\n")
    printed = play(page, tmp_path)
    assert (tmp_path / "runs/dynamo/index.html").is_file()

    run = tmp_path / re.findall(r"^next +sunder replay (\S+)", printed, re.MULTILINE)[-1]
    elsewhere = tmp_path / "elsewhere"
    (elsewhere / "RUN").mkdir(parents=True)
    shutil.copy(run / "history.jsonl.gz", elsewhere / "RUN")
    shutil.rmtree(tmp_path / "runs")
    page.write_text(f"```sh\n{replay}```\n")
    assert re.search(r"^REPRODUCED +invalid", play(page, elsewhere), re.MULTILINE)


@pytest.mark.slow
def test_the_example_of_the_python_api_prints_what_it_says(tmp_path: Path) -> None:
    play(ROOT / "docs/reference/api.md", tmp_path)
    assert python("cart.py", at=tmp_path).stdout == "valid 0\n"


def test_a_reader_has_few_terms_to_learn() -> None:
    """Before you add a term, look for a word that the field already has (docs/decisions/names.md)."""
    assert len(TERMS) <= 35


@pytest.mark.nightly
@pytest.mark.parametrize(
    "page", [page for page in pages()[1:] if page != TUTORIAL], ids=lambda page: page.stem
)
def test_every_command_in_the_docs_works(page: Path, tmp_path: Path) -> None:
    play(page, tmp_path)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_every_command_is_in_a_tested_block(page: Path) -> None:
    for fence in fences(page):
        where = f"{page.name}, line {fence.line}"
        if fence.language == "sh":
            assert fence.word in ("", *NOT_HERE), where
        if not fence.language:
            assert not fence.text.startswith(COMMANDS), f"{where}: blocks with commands must begin with ```sh"


@pytest.mark.parametrize(
    "page",
    sorted({*PAGES, *DECISIONS, *ROOT.glob("*.md"), *ROOT.glob("docs/*.md")}),
    ids=lambda page: page.stem,
)
def test_every_link_leads_somewhere(page: Path) -> None:
    text = page.read_text("utf-8")
    links = re.findall(r"\]\(([^)\s#]*)(?:#([^)\s]*))?\)", text)
    for target, heading in links:
        if target.startswith(("http:", "https:")):
            continue
        to = (page.parent / target) if target else page
        assert to.exists(), f"{page.name}: {target}"
        if heading:
            assert heading in anchors(to), f"{page.name}: {target}#{heading}"


def anchors(page: Path) -> set[str]:
    """Returns the anchors that GitHub creates for the headings."""
    headings = re.findall(r"^#+ +(.*)$", page.read_text("utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_the_table_of_contents_has_every_page() -> None:
    contents = (ROOT / "docs" / "README.md").read_text("utf-8")
    assert [
        page.name
        for page in PAGES[1:]
        if page.name != "README.md" and f"({page.parent.name}/{page.name})" not in contents
    ] == []
