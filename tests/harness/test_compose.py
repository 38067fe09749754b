"""Reading compose files without the plugin `docker compose`."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from sunder.harness.common.errors import UsageError
from sunder.harness.worlds.containers import compose
from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.containers.foreign import ForeignContainers


@pytest.fixture(autouse=True)
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Installs a fake `docker` command that has no plugin `compose`."""
    commands = tmp_path / "commands"
    commands.mkdir()
    script = commands / "docker"
    script.write_text("#!/bin/sh\nexit 1\n")
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{commands}:/usr/bin:/bin")
    return script


def read(folder: Path, text: str) -> Project:
    file = folder / "compose.yaml"
    file.write_text(text)
    return compose.read_project(file)


FULL = """
x-node: &node
  image: "db:${VERSION:-17}"
  environment: {SIZE: 3, FAST: true}
  depends_on: {seed: {condition: service_completed_successfully}}
services:
  db1:
    <<: *node
    command: ["--name", "db1"]
    volumes: ["./conf:/etc/db:ro", "data1:/var/lib/db", /tmp/db]
    ulimits: {nofile: 100}
    networks: {back: {aliases: [first], ipv4_address: 10.5.0.2}}
  db2:
    <<: *node
    command: --name db2
    ports: ["5432:5432"]
    restart: always
  seed:
    build: {context: seed, args: [WHO=me]}
    env_file: seed.env
    healthcheck: {test: ["CMD", "true"], interval: 1m30s, retries: 4}
volumes: {data1: {}}
"""


def test_the_usual_keys_become_options_of_the_engine(tmp_path: Path) -> None:
    (tmp_path / "seed.env").write_text("# a comment\nCOUNT=5 # another one\nexport NAME='a b'\n")
    project = read(tmp_path, FULL)
    first, second, seed = project.services.values()
    assert project.nodes == ("db1", "db2")
    assert (first.image, first.options["command"]) == ("db:17", ["--name", "db1"])
    assert first.options["environment"] == {"SIZE": "3", "FAST": "true"}
    assert first.volumes == (f"{tmp_path}/conf:/etc/db:ro", "data1:/var/lib/db", "/tmp/db")
    assert first.networks == {"back": {"aliases": ["first"], "ipv4_address": "10.5.0.2"}}
    assert first.options["ulimits"] == [{"Name": "nofile", "Soft": 100, "Hard": 100}]
    assert first.after == {"seed": "service_completed_successfully"}
    assert second.options["command"] == ["--name", "db2"]
    assert second.networks == {"default": {}}
    assert seed.build["path"] == f"{tmp_path}/seed" and seed.build["buildargs"] == {"WHO": "me"}
    assert seed.options["environment"] == {"COUNT": "5", "NAME": "a b"}
    assert seed.options["healthcheck"]["interval"] == 90_000_000_000


def test_a_service_with_replicas_becomes_several_nodes(tmp_path: Path) -> None:
    text = """
services:
  db: {image: "db:17", deploy: {replicas: 3}}
  client: {image: client, depends_on: {db: {condition: service_healthy}}}
"""
    project = read(tmp_path, text)
    assert project.nodes == ("db-1", "db-2", "db-3")
    assert project.services["db-3"].networks == {"default": {"aliases": ["db"]}}
    assert project.services["client"].after == dict.fromkeys(project.nodes, "service_healthy")


@pytest.mark.parametrize(
    ("volume", "copies"),
    [
        ("./data:/data", {"/data": "data"}),
        ("./db.conf:/etc/db.conf:rw", {"/etc/db.conf": "db.conf"}),
        ({"type": "bind", "source": "./data", "target": "/data"}, {"/data": "data"}),
        ("/devel/data:/data", {"/data": "/devel/data"}),
        ("/run/project/data:/data", {"/data": "/run/project/data"}),
        ("/run/media/me/disk/data:/data", {"/data": "/run/media/me/disk/data"}),
        ("/media/disk/data:/data", {"/data": "/media/disk/data"}),
        ("/dev/shm/project/data:/data", {"/data": "/dev/shm/project/data"}),
        ("./data:/data:ro", {}),
        ({"type": "bind", "source": "./data", "target": "/data", "read_only": True}, {}),
        ("data:/data", {}),
        ("/data", {}),
        ("/sys/fs/cgroup:/sys/fs/cgroup", {}),
        ("/dev/shm:/dev/shm", {}),
    ],
)
def test_a_run_copies_files_that_the_database_could_change(
    volume: object, copies: dict[str, str], tmp_path: Path
) -> None:
    [service] = read(
        tmp_path, json.dumps({"services": {"db": {"image": "x", "volumes": [volume]}}})
    ).services.values()
    assert service.copies == {target: tmp_path / source for target, source in copies.items()}
    assert len(service.volumes) == (not copies)


@pytest.mark.parametrize(
    ("written", "read_as"),
    [
        ("$ONE", "1"),
        ("${ONE}", "1"),
        ("${NONE:-usual}", "usual"),
        ("${EMPTY:-usual}", "usual"),
        ("${EMPTY-usual}", ""),
        ("${ONE:+set}", "set"),
        ("${NONE:+set}", ""),
        ("$$ONE", "$ONE"),
    ],
)
def test_variables_are_replaced(
    written: str, read_as: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ONE", "1")
    (tmp_path / ".env").write_text("ONE=overridden\nEMPTY=\n")
    project = read(tmp_path, f"services: {{db: {{image: x, hostname: '{written}'}}}}")
    assert project.services["db"].options["hostname"] == read_as


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("a: 1", "has no services: give a compose file"),
        ("services: {db: {image: x, deploy: {replicas: 0}}}", "has no services: give a compose file"),
        (
            "services: {db: {image: x, deploy: {replicas: many}}}",
            "`replicas` of the service db must be a number",
        ),
        ("services: {db: {command: x}}", "the service db has no image"),
        (
            "services: {db: {image: x, secrets: [a]}}",
            "the service db uses `secrets`, which sunder does not support",
        ),
        (
            "services: {db: {image: '${NOT_SET:?say which}'}}",
            "needs the environment variable NOT_SET: say which",
        ),
        ("services: {db: {image: x, env_file: lost}}", "there is no .*lost, which the service db needs"),
    ],
)
def test_a_file_that_cannot_be_used_is_one_sentence(text: str, problem: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=problem):
        read(tmp_path, text)


def test_the_plugin_resolves_the_file_first(tmp_path: Path, docker: Path) -> None:
    resolved = (
        '{"name": "x", "services": {"db": {"image": "db:1", "command": null, "networks": {"default": null}}}}'
    )
    docker.write_text(f"#!/bin/sh\n[ \"$2\" = -f ] && echo '{resolved}'\n")
    project = read(tmp_path, "include: [other.yaml]")
    assert project.services["db"].image == "db:1"
    assert project.services["db"].networks == {"default": {}}


def test_disk_faults_cannot_change_a_read_only_file_of_the_user(tmp_path: Path) -> None:
    mounts = [
        {"Name": "files", "Source": "/var/lib/docker/volumes/files", "Destination": "/data", "RW": True},
        {"Source": "/home/me/db.conf", "Destination": "/data/db.conf", "RW": False},
        {"Source": "/home/me", "Destination": "/home/me", "RW": True},
    ]

    def inspect_container(_id: str) -> dict[str, Any]:
        return {"Mounts": mounts}

    nodes: Any = ForeignContainers(["db"], "", tmp_path, data="/data", families=("wipe",))
    nodes._ids["db"] = "1"
    binds = nodes._data_volumes(SimpleNamespace(inspect_container=inspect_container), "db")
    assert binds == ["files:/data:rw", "/home/me/db.conf:/data/db.conf:ro"]
