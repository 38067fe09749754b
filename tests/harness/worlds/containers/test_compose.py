"""Reading compose files through Docker Compose, choosing the roles of their services, and a run's private copy."""

import asyncio
import json
import re
import socket
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from commands import printed
from containers import needs_compose
from foreign_image import Tiny

from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import resolve
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import DATABASES
from sunder.harness.reproduce.inputs import check_schedule
from sunder.harness.worlds.containers import compose
from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.containers.compose_run import ComposeContainers
from sunder.harness.worlds.containers.foreign import ForeignContainers
from sunder.harness.worlds.containers.roles import choose_roles
from sunder.harness.worlds.nodes import host_names
from sunder.nemeses.process import Kill, PowerLoss
from sunder.nemeses.schedule import Schedule, TimedFault


def read(folder: Path, text: str) -> Project:
    file = folder / "compose.yaml"
    file.write_text(text)
    return compose.read_project(file)


@needs_compose
def test_compose_resolves_the_file_and_each_replica_becomes_a_service(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("VERSION=17\n")
    (tmp_path / "other.yaml").write_text("services: {db: {image: 'db:${VERSION}', deploy: {replicas: 2}}}")
    text = """
name: shop
include: [other.yaml]
services:
  web: {image: web, container_name: front, depends_on: {db: {condition: service_healthy}}}
  bench: {image: bench, profiles: [bench]}
"""
    services = read(tmp_path, text).services
    assert [*services] == ["db-1", "db-2", "web"]
    assert services["db-2"]["image"] == "db:17"
    assert services["db-2"]["networks"] == {"default": {"aliases": ["db", "shop-db-2"]}}
    assert services["web"]["networks"] == {"default": {"aliases": ["web", "front"]}}
    assert [*services["web"]["depends_on"]] == ["db-1", "db-2"]


@needs_compose
@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("services: {db: {image: x, deploy: {replicas: 0}}}", "has no service that starts"),
        (
            "services: {db: {image: '${NOT_SET:?say which}'}}",
            "Docker Compose cannot read .*NOT_SET.*say which",
        ),
    ],
)
def test_a_file_that_cannot_be_used_is_one_sentence(text: str, problem: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=problem):
        read(tmp_path, text)


def test_a_user_without_compose_gets_one_sentence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "compose.yaml").write_text("services: {db: {image: x}}")
    (tmp_path / "docker-compose").write_text("#!/bin/sh\nexit 1  # as version 1 does\n")
    (tmp_path / "docker-compose").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setattr(compose, "PLUGIN_FOLDERS", ())
    monkeypatch.setitem(DATABASES, "tiny", Tiny)
    said = printed(["run", "--system", "tiny", "--compose", str(tmp_path / "compose.yaml")], 254).err
    assert "needs Docker Compose 2 or later, which is not installed" in " ".join(said.split())


def project_of(text: str, **more: dict[str, Any]) -> Project:
    """Makes a project from words such as `db1,db2@postgres:5432`: services, their image, and a port that they publish."""
    services: dict[str, Any] = {}
    for word in text.split():
        names, _, rest = word.partition("@")
        image, _, port = rest.partition(":")
        ports = [{"target": int(port)}] if port else []
        for name in names.split(","):
            services[name] = {
                "image": image,
                "ports": ports,
                "networks": {"default": {}},
                **more.get(name, {}),
            }
    return Project(services=services, networks={"default": {}, "back": {}})


def list_roles(project: Project, *named: str) -> list[str]:
    roles = choose_roles(project, 5432, named)
    return [" ".join(name for name in roles if roles[name] == role) for role in ("node", "support", "other")]


@pytest.mark.parametrize(
    ("services", "nodes", "supporting", "others"),
    [
        ("db1,db2,init@db", "db1 db2", "", "init"),
        ("primary,replica-1,replica-2@db", "primary replica-1 replica-2", "", ""),
        ("db1@old db2@new web@grafana", "db1 db2", "", "web"),
        ("broker@db:5432 zoo1,zoo2,zoo3@zookeeper:2181", "broker", "zoo1 zoo2 zoo3", ""),
        ("sql1,sql2@db:5432 kv1,kv2,kv3@db lb@haproxy:80", "sql1 sql2", "kv1 kv2 kv3 lb", ""),
    ],
)
def test_the_roles_follow_from_names_and_ports(
    services: str, nodes: str, supporting: str, others: str
) -> None:
    assert list_roles(project_of(services)) == [nodes, supporting, others]


def test_a_service_whose_end_another_one_awaits_gets_no_faults() -> None:
    waiting = {"depends_on": {"certs": {"condition": "service_completed_successfully"}}}
    assert list_roles(project_of("db,certs@db", db=waiting)) == ["db", "", "certs"]


@pytest.mark.parametrize(
    ("services", "question"),
    [
        ("etcd1,etcd2,etcd3,pg1,pg2@all", "are the nodes that clients use: .* --set roles=pg1=node,pg2=node"),
        ("pg1,pg2@db front@haproxy:5432", "are the nodes that clients use"),
        ("pg1,pg2@db:5432 magic@db", "whether faults should hit magic: .* --set roles=magic=other"),
    ],
)
def test_sunder_asks_if_the_roles_are_not_clear(services: str, question: str) -> None:
    with pytest.raises(UsageError, match=question):
        list_roles(project_of(services))


@pytest.mark.parametrize(
    ("services", "nodes"),
    [
        ("lb@nginx:5432 store@db", ["store"]),
        ("front1,front2,front3@haproxy:5432 pg1,pg2@db", ["pg1 pg2"]),
        ("east,west@db:5432", ["east west"]),
        ("east@old:5432 west@new:5432 gate@envoy:5432", ["east west"]),
        ("east,west@db lb@haproxy:5432", ["east west"]),
        ("red@red blue@blue", ["red", "blue", "red blue"]),
        ("meta1,meta2,meta3@etcd store@db", ["store", "meta1 meta2 meta3"]),
        ("east@db:5432 west@db", ["east west", "east", "east"]),
        ("db1,db2@db:5432 magic@wand", ["db1 db2", "db1 db2", "db1 db2 magic"]),
    ],
)
def test_each_answer_that_the_question_offers_settles_the_roles(services: str, nodes: list[str]) -> None:
    with pytest.raises(UsageError) as question:
        list_roles(project := project_of(services))
    answers = re.findall(r"--set roles=(\S+)", str(question.value))
    assert [list_roles(project, *each.split(","))[0] for each in answers] == nodes


def test_the_user_names_the_nodes() -> None:
    project = project_of("etcd1,etcd2,pg1,pg2,magic@all")
    assert list_roles(project, "pg*=node") == ["pg1 pg2", "etcd1 etcd2", "magic"]
    assert list_roles(project, "*=support", "pg1=node") == ["pg1", "etcd1 etcd2 pg2 magic", ""]
    with pytest.raises(UsageError, match="unknown service 'pg3'"):
        list_roles(project, "pg3=node")
    with pytest.raises(UsageError, match="write pg1=ROLE"):
        list_roles(project, "pg1")


@needs_compose
def test_a_schedule_with_faults_on_supporting_nodes_can_be_replayed(tmp_path: Path) -> None:
    read(tmp_path, "services: {db: {image: db}, zookeeper: {image: zookeeper}}")
    test = make_test(
        resolve({"system": "etcd", "compose": str(tmp_path / "compose.yaml"), "roles": "db=node"})
    )
    check_schedule("run", Schedule(faults=(TimedFault(0, Kill(("zookeeper",))),)), test)
    with pytest.raises(UsageError, match="unknown node 'zookeeper'"):
        check_schedule("run", Schedule(faults=(TimedFault(0, PowerLoss(("zookeeper",))),)), test)


def test_drivers_may_name_the_arguments_of_a_connection() -> None:
    with closing(host_names.Loop()) as loop, socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with host_names.resolving({"db": ["127.0.0.1"]}):
            opening = loop.create_connection(protocol_factory=asyncio.Protocol, host="db", port=port)
            loop.run_until_complete(opening)[0].close()
        loop.run_until_complete(asyncio.sleep(0))


@pytest.mark.parametrize(
    ("second", "problem"),
    [
        ({"network_mode": "host"}, "has `network_mode: host`"),
        ({"networks": {"back": {}}}, "shares no network"),
    ],
)
def test_a_node_needs_a_network_for_its_faults(second: dict[str, Any], problem: str) -> None:
    with pytest.raises(UsageError, match=f"db2 {problem}"):
        list_roles(project_of("db1,db2@db", db2=second))


@pytest.mark.parametrize(
    ("source", "read_only", "is_copied"),
    [
        ("/devel/data", (False, False), True),
        ("/devel/data", (False, True), True),
        ("/run/project/data", (False, False), True),
        ("/run/media/me/disk/data", (False, False), True),
        ("/dev/shm/project/data", (False, False), True),
        ("/devel/data", (True, True), False),
        ("/sys/fs/cgroup", (False, False), False),
        ("/dev/shm", (False, False), False),
    ],
)
def test_services_share_a_copy_of_a_directory_that_one_of_them_could_change(
    source: str, read_only: tuple[bool, bool], is_copied: bool, tmp_path: Path
) -> None:
    services = {
        name: {"volumes": [{"type": "bind", "source": source, "target": "/files", "read_only": each}]}
        for name, each in zip("ab", read_only, strict=True)
    }
    roles = dict.fromkeys(services, "node")
    run: Any = ComposeContainers(Project(services=services), roles, "", tmp_path, start_seconds=1)
    [a], [b] = (each["volumes"] for each in run._make_private_copy().services.values())
    assert (a["type"], a["source"]) == (b["type"], b["source"])
    assert a["type"] == ("volume" if is_copied else "bind")


def test_a_volume_cannot_lead_to_the_data_of_the_user(tmp_path: Path) -> None:
    volumes = {
        "old": {"external": True, "name": "mine"},
        "bound": {"driver_opts": {"o": "bind", "device": "/mine"}},
    }
    run: Any = ComposeContainers(Project(volumes=volumes), {}, "", tmp_path, start_seconds=1)
    assert "mine" not in json.dumps(run._make_private_copy().volumes)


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
