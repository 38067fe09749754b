"""Two builds are the same if they have the same bytes, or are made from the same source."""

import os
import subprocess
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from campaign_scenes import day, green, red, summarize
from msgspec.structs import replace
from tiny_projects import CALM, Project

from sunder.harness.campaign import build_parts, hashes
from sunder.harness.campaign.build_parts import BASE_OF, Part, read_part
from sunder.harness.campaign.hashes import Builds, Identity
from sunder.harness.campaign.records import Closed, Hashes, Started
from sunder.harness.campaign.source import watch_build
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.worlds.containers import compose, engine
from sunder.harness.worlds.containers.identity import hash_image

SERVER = "server on the nodes"
COMPILE = "date +%N > server"
COMMIT = "git add -A && git commit -qm Change"


def build(server: str, source: str, *, more: dict[str, str] | None = None, **fields: Any) -> Hashes:
    fields = {"built": (SERVER,), "options": hashes.hash_options([Settings()])} | fields
    return Hashes(hashes={SERVER: server, **(more or {})}, sources=(source,), **fields)


def list_same(*campaigns: list[Hashes], **first: Any) -> set[int]:
    """Returns the campaigns with the build of the last one. `first` has fields of the first one's `Started`."""
    usual: Any = {"name": "a", "at": day(1), "first_seed": 1, "configurations": {"a": Settings()}}
    started = {n: Started(**usual | (first if n == 1 else {})) for n in range(1, len(campaigns) + 1)}
    records = (replace(each, campaign=n) for n, own in enumerate(campaigns, 1) for each in own)
    return Builds(started, records).list_same(len(campaigns))


# What the log says


@pytest.mark.parametrize(
    ("then", "now", "is_same"),
    [
        (build("1", "a"), build("2", "a"), True),
        (build("1", "a"), build("1", "b"), True),
        (build("1", "a"), build("2", "b"), False),
        (build("1", "a"), build("2", "a", built=()), True),
        (build("1", "a", built=()), build("2", "a", built=()), False),
        (build("1", "a"), build("1", "a", options=("other",)), False),
        (build("1", "a", more={"db.env": "1"}), build("1", "a", more={"db.env": "2*"}), True),
        (build("1", "a", more={"db.env": "1*"}), build("1", "a", more={"db.env": "2*"}), False),
        (build("several", "a"), build("2", "a"), False),
        (build("1", "a", more={"release": "1"}), build("2", "a", more={"release": "2"}), False),
        (build("1", "a", more={"/opt/db": "1"}), build("2", "a", more={"/opt/db": "2"}), False),
        (build("1", "a", more={"/usr/lib/libc": "1"}), build("2", "a", more={"/usr/lib/libc": "2"}), False),
    ],
)
def test_only_built_parts_may_differ(then: Hashes, now: Hashes, is_same: bool) -> None:
    assert (1 in list_same([then], [now])) == is_same


def test_a_base_image_counts_if_both_machines_have_it() -> None:
    without, old, new = (
        [build("1", "a", more=more)] for more in ({}, {f"{BASE_OF}db": "1"}, {f"{BASE_OF}db": "2"})
    )
    assert list_same(without, old) == list_same(old, without) == {1, 2}
    assert list_same(old, new) == {2}


def test_a_rebuild_adds_to_the_rate_and_has_no_fix() -> None:
    first = [build("1", "a"), red("a"), green(), Closed(entry="lost", at=day(1))]
    summary = summarize(first, [build("2", "a"), green(), green()], reports=True)
    assert (summary.verdict, summary.entries[0].rate) == ("invalid", Rate(1, 4))
    assert summarize(first, [build("2", "b"), green()]).verdict == "valid"


# What a checkout says


class Runners:
    """Clones a project in the subfolder `db` of a repository, and builds it."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder, self.monkeypatch = folder, monkeypatch
        for who in ("AUTHOR", "COMMITTER"):
            monkeypatch.setenv(f"GIT_{who}_NAME", "Bea")
            monkeypatch.setenv(f"GIT_{who}_EMAIL", "bea@example.org")
        monkeypatch.setattr(hashes, "list_test_parts", dict)
        monkeypatch.setattr(hashes, "list_node_parts", self.list_parts)
        monkeypatch.chdir(folder)
        shell(f"git init -q origin; cd origin; mkdir db; echo a >db/main.c; echo 1 >db/version; {COMMIT}")

    def list_parts(self, _: object) -> dict[str, Part]:
        return {SERVER: read_part(Path("server").absolute())}

    def night(self, name: str, command: str = COMPILE, before: str = "") -> list[Hashes]:
        if not (clone := self.folder / name).exists():
            shell(f"git clone -q --depth 1 file://{self.folder}/origin {clone}; git -C {clone} checkout -qd")
        self.monkeypatch.chdir(clone / "db")
        shell(before)
        source = watch_build(clone, Path("results"), command, lambda: shell(command))
        return Identity([Settings()], source).records


def shell(command: str) -> None:
    subprocess.run(["sh", "-ec", command], check=True, capture_output=True)


@pytest.fixture
def runners(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Runners:
    return Runners(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("change", "is_same"),
    [
        ("mkdir runs results v __pycache__; touch runs/a results/a v/pyvenv.cfg __pycache__/a a.log", True),
        (f"echo a >../README.md; echo {{}} >sunder.bugs.json; {COMMIT}", True),
        ("touch main.c", True),
        ("echo b >main.c", False),
        ("echo b >main.c; git add main.c", False),
        ("rm main.c", False),
        ("echo b >'../new \"\n\\é.h'", False),
        ("ln -s gone link", False),
    ],
)
def test_another_clone_has_the_same_source_unless_code_has_changed(
    runners: Runners, change: str, is_same: bool
) -> None:
    assert (1 in list_same(runners.night("a"), runners.night("b", before=change))) == is_same


def test_a_rotated_secret_makes_no_new_build(runners: Runners) -> None:
    first, rotated, changed = (
        runners.night(f"clone{i}", before=f"echo 'PASSWORD={password}\nMODE={mode}' >prod.env")
        for i, (password, mode) in enumerate(("ax", "bx", "ay"))
    )
    assert (list_same(first, rotated), list_same(first, changed)) == ({1, 2}, {2})


def test_committing_the_tested_changes_makes_no_new_build(runners: Runners) -> None:
    first = runners.night("a", before="echo /db/server >>../.git/info/exclude; echo b | tee main.c new.c")
    assert list_same(first, runners.night("a", before=COMMIT)) == {1, 2}


def test_a_build_may_write_tracked_and_untracked_files(runners: Runners) -> None:
    stamp = f"{COMPILE}; date +%N | tee main.o version"
    nights = [runners.night(name, stamp) for name in "aab"]
    assert (list_same(*nights[:2]), list_same(*nights)) == ({1, 2}, {1, 3})
    assert list_same(*nights, runners.night("a", stamp, before="echo fixed >version")) == {4}


@pytest.mark.parametrize(
    ("command", "before"),
    [("true", "date +%N >server"), (f"{COMPILE}; touch -d 2020-01-01 server", "")],
    ids=["before the build", "unpacked by the build"],
)
def test_a_download_is_not_made_from_the_source(runners: Runners, command: str, before: str) -> None:
    before = f"echo server >>../.git/info/exclude; {before}"
    assert list_same(*(runners.night(name, command, before) for name in "ab")) == {2}


def test_the_variables_of_the_command_choose_a_build(runners: Runners) -> None:
    nights: list[list[Hashes]] = []
    for name, flags in ("a", "-O1"), ("b", "-O2"), ("c", "-O1"):
        runners.monkeypatch.setenv("FLAGS", flags)
        runners.monkeypatch.setenv("NPM_TOKEN", name)
        runners.monkeypatch.setenv("GITHUB_RUN_ID", name)
        nights.append(runners.night(name, f"{COMPILE}; : $FLAGS ${{NPM_TOKEN}} $GITHUB_RUN_ID"))
    assert list_same(*nights) == {1, 3}


def test_a_submodule_is_source_whether_it_is_checked_out_or_not(runners: Runners) -> None:
    submodule = "git -c protocol.file.allow=always submodule"
    shell(f"git clone -q origin library; cd origin; {submodule} add {runners.folder}/library lib; {COMMIT}")
    update = f"{submodule} update --init ../lib"
    nights = [runners.night("a", f"{update}; {COMPILE}"), runners.night("b", before=update)]
    assert list_same(*nights) == {1, 2}
    assert list_same(*nights, runners.night("b", before="echo b >../lib/db/main.c")) == {3}


@pytest.mark.slow
def test_a_campaign_resumes_on_a_runner_that_has_built_the_source_before(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", CALM | {"seeds": 1})
    make = 'test -e built.py || echo "DEFECTS = []  # $(date +%N)" > built.py'
    project.configure(build=make)
    project.commit("Stamp the build")
    for words in ("--no-shrink",), ("--resume",):
        subprocess.run(f"rm -f built.py; {make}", shell=True, cwd=project.folder, check=True)
        project.campaign(*words, code=0)


# Images


def test_an_image_is_known_by_its_layers_and_configuration() -> None:
    def describe(layer: str = "a", **config: Any) -> str:
        return hash_image({"Id": os.urandom(8).hex(), "RootFS": {"Layers": [layer]}, "Config": config})

    assert describe() == describe(User="", Labels={"com.docker.compose.project": "clone"})
    assert len({describe(), describe("b"), describe(Cmd=["db"]), describe(Labels={"a": "b"})}) == 4


@pytest.mark.parametrize(
    ("more", "base"), [({}, "db:1"), ({"args": {"TAG": "2"}}, "db:2"), ({"target": "tools"}, "go")]
)
def test_the_base_image_is_that_of_the_last_stage(tmp_path: Path, more: dict[str, Any], base: str) -> None:
    steps = 'ARG TAG="1"', "FROM --platform=a db:${TAG} as db", "FROM go AS tools", "from \\", " db"
    (tmp_path / "Dockerfile").write_text("\r\n".join(steps), "utf-8-sig")
    assert compose.find_base({"context": str(tmp_path)} | more) == base


@pytest.mark.parametrize(("base", "is_same"), [("db:1", False), ("sunder-node:latest", True)])
def test_a_rebuilt_base_image_has_changed_unless_it_is_that_of_sunder(
    monkeypatch: pytest.MonkeyPatch, base: str, is_same: bool
) -> None:
    def inspect(name: str) -> dict[str, Any]:
        layers, labels = [os.urandom(8).hex()], {"sunder.content": "1"}
        return {"Id": "a", "RepoTags": [name], "RootFS": {"Layers": layers}, "Config": {"Labels": labels}}

    world = Mock()
    image = {"context": ".", "dockerfile_inline": f"FROM {base}"}
    world.read_project.return_value = compose.Project(services={"db": {"image": "built", "build": image}})
    monkeypatch.setattr(compose, "build_images", lambda project: project)
    monkeypatch.setattr(engine, "open_engine", lambda: nullcontext(Mock(**{"api.inspect_image": inspect})))
    first, second = (dict(build_parts._list_images(world, Mock(image=""))) for _ in range(2))
    assert (first[f"{BASE_OF}db"] == second[f"{BASE_OF}db"]) == is_same


def test_a_composed_image_is_made_from_the_source_and_the_ignored_files_that_it_copies(
    runners: Runners,
) -> None:
    def night(name: str, release: str = "1", **args: str) -> list[Hashes]:
        image = {"context": str(runners.folder / name / "db"), "args": args}
        image["dockerfile_inline"] = "FROM a\nCOPY . /src\ncopy --chown=1 \\\n ./vendor /db"
        runners.monkeypatch.setattr(hashes, "list_node_parts", lambda _: {"image": Part(name, build=image)})
        shell(f"git clone -q {runners.folder}/origin {runners.folder / name}")
        runners.monkeypatch.chdir(image["context"])
        shell(f"echo vendor >>../.git/info/exclude; mkdir vendor; echo {release} >vendor/db")
        assert compose.list_copied(image) == [".", "vendor"]
        return Identity([Settings()], None).records

    assert list_same(night("a"), night("b", release="2"), night("c", TAG="2"), night("d")) == {1, 4}
