"""`sunder init`: writes sunder.yaml, a client and a CI job into the repository of a database."""

import re
import shutil
from importlib.resources import files
from pathlib import Path
from string import Template
from typing import NamedTuple

import click

from sunder.harness.cli.installation import WHEELS, make_wheel_command, pack_sunder
from sunder.harness.cli.options import option, writing
from sunder.harness.common import exits, scratch, screen
from sunder.harness.common.build_command import BuildFailed
from sunder.harness.common.errors import UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.config.project.file import TODO
from sunder.harness.config.project.place import CLIENT_FOLDER, FILE
from sunder.harness.config.registry import DATABASES, DEFAULTS, WORLDS
from sunder.harness.worlds.containers.world import Docker


class Toolchain(NamedTuple):
    build: str
    program: str
    """Where the build leaves the server."""
    runner: str = ""
    setup: str = ""
    """The step of the workflow that installs it. GitHub's machines have Rust and make already."""


SETUP_GO = "      - uses: actions/setup-go@v7\n        with: {go-version-file: go.mod}\n"
SETUP_JAVA = (
    '      - uses: actions/setup-java@v6\n        with: {distribution: temurin, java-version: "25"}\n'
)

TOOLCHAINS = {
    "go.mod": Toolchain("go build -o bin/ ./...", f"bin/{TODO}", setup=SETUP_GO),
    "Cargo.toml": Toolchain("cargo build --release", f"target/release/{TODO}"),
    "pom.xml": Toolchain("mvn -q package -DskipTests", f"target/{TODO}.jar", "java -jar ", SETUP_JAVA),
    "gradlew": Toolchain("./gradlew assemble", f"build/libs/{TODO}.jar", "java -jar ", SETUP_JAVA),
    "Makefile": Toolchain("make", TODO),
}
"""The usual build of a repository that has this file."""

COMPOSE_FILES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
CLIENTS = {"python": Path("sunder_client.py"), "go": Path(CLIENT_FOLDER, "main.go")}
WALL_CLOCKS = "# tolerance: {excluded_faults: {clock: timestamps order the writes}}   # if wrong clocks may lose writes\n"
WORKFLOW = Path(".github/workflows/sunder.yml")
LOCKSTEP = "lockstep"


class _Template(Template):
    delimiter = "@"  # the files have variables with $


@click.command()
@option(
    "--language",
    "language of the client  [default: go if there is a go.mod]",
    "python|go",
    type=click.Choice([*CLIENTS]),
)
@option("--no-compose", "start your program itself, although there is a compose file")
@option(
    "--leaderless conflicts",
    "for a store without a leader: what becomes of concurrent writes",
    "siblings|last-write-wins",
    type=click.Choice(["siblings", "last-write-wins"]),
)
def init(language: str | None, no_compose: bool, conflicts: str | None) -> int:
    """Describe your database in sunder.yaml.

    Run it in the top folder of your repository. It also writes a client to fill in, a job for GitHub Actions, and the wheel
    of sunder that this job installs. Existing files are never overwritten.

    \b
        sunder init
        sunder init --language python
        sunder init --leaderless siblings
    """
    if Path(FILE).exists():
        raise UsageError(f"{FILE} exists already: change it, and check it with `sunder try`")
    language = language or ("go" if Path("go.mod").exists() else "python")
    compose = "" if no_compose else next((each for each in COMPOSE_FILES if Path(each).exists()), "")
    values, client = _guess_values(language, compose, _choose_world()), CLIENTS[language]
    values |= _describe_replication(conflicts, client.suffix)
    if not WORKFLOW.exists():
        _write_wheel(WORKFLOW.parent.parent)
    for path, template in (
        (client, f"{'leaderless' if conflicts else 'client'}{client.suffix}"),
        (WORKFLOW, "workflow.yml"),
        (Path(FILE), FILE),
    ):
        if path.exists():
            screen.out(f"kept     {path}")
            continue
        with writing(path):
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("x", encoding="utf-8") as file:
                file.write(_fill(template, **values))
        screen.out(f"wrote    {path}")
    screen.prose(
        f"next     Replace each {TODO} in {FILE}, adapt {client}, and run `sunder try`. "
        "Let git ignore the folder runs, and what the build makes. "
        f"`sunder docs {'leaderless' if conflicts else 'your-database'}` explains each step."
    )
    return exits.VALID


def _choose_world() -> str:
    """Returns the world for runs on this machine. The workflow has its own, because it runs on another machine."""
    if not (reason := WORLDS[LOCKSTEP].why_unavailable()):
        return LOCKSTEP
    screen.note(
        f"{FILE} gets `world: {Docker.name}`, and only the workflow uses {LOCKSTEP}, which cannot run here: {reason}"
    )
    return Docker.name


def _write_wheel(folder: Path) -> None:
    """Packs sunder for the workflow. If that fails, says how to do it later, because the other files work without it."""
    if kept := next(folder.glob(WHEELS), None):
        screen.out(f"kept     {kept}")
        return
    with scratch.folder("wheel") as empty, writing(folder):
        try:
            wheel = pack_sunder(empty)
        except BuildFailed:
            command = make_wheel_command(folder)
            screen.note(f"sunder could not pack itself: run `{command}` before you use the workflow")
            return
        folder.mkdir(exist_ok=True)
        shutil.move(wheel, folder)
    screen.out(f"wrote    {folder / wheel.name}   (commit it too: the workflow installs it)")


def _guess_values(language: str, compose: str, world: str) -> dict[str, str]:
    """Returns the values for the templates, from the files of this folder."""
    tools = next((each for name, each in TOOLCHAINS.items() if Path(name).exists()), Toolchain("", TODO))
    steps = [] if compose else [tools.build]  # Compose builds its images itself
    if language == "go" and steps != [TOOLCHAINS["go.mod"].build]:
        steps.append(f"go build -o bin/sunder-client {CLIENTS[language]}")
    if not compose and Path("go.mod").exists():  # `./...` leaves out nested modules
        modules = sorted(each.parent for each in Path().glob("cmd/*/go.mod"))
        steps += [sh(t"(cd {each} && go build -o ../../bin/)") for each in modules]
    build = " && ".join(filter(None, steps))
    name = "-".join(re.findall("[a-z][a-z0-9]*", Path.cwd().name.lower())) or "db"
    start = tools.runner + ("" if "/" in tools.program else "./") + tools.program
    setup = tools.setup
    if language == "go" and setup != SETUP_GO:
        setup += SETUP_GO.replace("go-version-file: go.mod", "go-version: stable")
    return {
        "name": f"my-{name}" if name in (*DATABASES.keys() - DEFAULTS.keys(), "latest") else name,
        "build": f"build: {build}"
        if build
        else "build: exit 0   # the command that builds a commit, if it needs one",
        "client": "./bin/sunder-client" if language == "go" else str(CLIENTS[language]),
        "nodes": _fill(
            "compose.yaml" if compose else "program.yaml", compose=compose, program=tools.program, start=start
        ),
        "world": world,
        "faults": "partition, kill, pause" + ("" if compose and world == Docker.name else ", power"),
        "http": _fill("http.go"),
        "tools": setup,
    }


def _describe_replication(conflicts: str | None, suffix: str) -> dict[str, str]:
    """Returns the values for the templates that depend on how the store settles `conflicts`: None means by a leader."""
    if not conflicts:
        return {"guarantees": _fill("leader.yaml"), "time": "at least 20 elections"}
    return {
        "guarantees": _fill("leaderless.yaml", clocks="" if conflicts == "siblings" else WALL_CLOCKS),
        "time": "how long clients work in one run",
        "operations": _fill(f"{conflicts}{suffix}"),
    }


def _fill(template: str, /, **values: str) -> str:
    text = (files("sunder.harness.cli") / "templates" / f"{template}.txt").read_text("utf-8")
    return _Template(text).safe_substitute(values)
