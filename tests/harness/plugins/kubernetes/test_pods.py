"""How pods are chosen and described, without a cluster."""

import errno
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import yaml

from sunder.harness.common.errors import UsageError
from sunder.harness.plugins.kubernetes.api_server import Cluster, KubernetesProblem
from sunder.harness.plugins.kubernetes.helpers import Helpers, manifest
from sunder.harness.plugins.kubernetes.manifest import Objects, names_in_manifest
from sunder.harness.plugins.kubernetes.node import PodNode
from sunder.harness.worlds.nodes.agents import host, pods
from sunder.harness.worlds.nodes.program import Program


class Answering(Cluster):
    """A cluster whose API server always gives the same answer."""

    def __init__(self, answer: Any) -> None:
        self.namespace = "default"
        self.answer = answer
        self.asked: dict[str, Any] = {}

    def ask(self, method: str, *arguments: Any, api: str = "CoreV1Api", **options: Any) -> Any:
        self.asked = options
        return self.answer


def pod(name: str, **more: Any) -> dict[str, Any]:
    owner = {"kind": more.get("owner", "StatefulSet"), "name": name.rpartition("-")[0]}
    state = more.get("state", {"running": {}})
    return {
        "metadata": {"name": name, "uid": "u1", "ownerReferences": [owner]},
        "spec": {
            "nodeName": "m1",
            "containers": [{"name": "proxy"}, {"name": "db", "ports": [{"containerPort": 5432}]}],
            "volumes": [{"name": "data", more.get("volume", "persistentVolumeClaim"): {}}],
        },
        "status": {
            "phase": more.get("phase", "Running"),
            "podIP": "10.0.0.7",
            "containerStatuses": [
                {
                    "name": "db",
                    "containerID": "containerd://abc",
                    "image": "db:1",
                    "imageID": "x",
                    "state": state,
                }
            ],
        },
    }


def test_pods_are_chosen_by_a_label_or_by_their_stateful_set() -> None:
    cluster = Answering({"items": [pod("db-0"), pod("other-0"), pod("db-1", phase="Succeeded")]})
    assert cluster.pods("db") == ("db-0",)
    assert cluster.asked == {}
    assert cluster.pods("app=db") == ("db-0", "other-0")
    assert cluster.asked == {"label_selector": "app=db"}


def written(folder: Path, *objects: dict[str, Any]) -> str:
    (folder / "db.yaml").write_text(yaml.safe_dump_all(objects))
    return str(folder / "db.yaml")


def stateful_set(name: str, **spec: Any) -> dict[str, Any]:
    template = {"metadata": {"labels": {"app": name, "tier": "data"}}}
    return {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": name},
        "spec": {"template": template, **spec},
    }


def test_the_nodes_of_a_manifest_are_known_before_they_exist(tmp_path: Path) -> None:
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db"}}
    listed = {"kind": "List", "items": [stateful_set("other", replicas=2, ordinals={"start": 5})]}
    path = written(tmp_path, service, stateful_set("db"), listed)
    assert names_in_manifest(path, "db") == ("db-0",)
    assert names_in_manifest(path, "app=other,tier==data") == ("other-5", "other-6")
    assert names_in_manifest(path, "tier=data") == ("db-0", "other-5", "other-6")
    with pytest.raises(UsageError, match="has no StatefulSet for --kubernetes app=cache"):
        names_in_manifest(path, "app=cache")
    with pytest.raises(UsageError, match="is not a manifest"):
        names_in_manifest(written(tmp_path, {"kind": "StatefulSet"}), "db")


def test_a_manifest_changes_no_object_that_exists_already(tmp_path: Path) -> None:
    path = written(tmp_path, stateful_set("db"))
    existing = Answering({"metadata": {"name": "db"}})
    with pytest.raises(KubernetesProblem, match="StatefulSet db exists already"):
        Objects(existing, path, "run", ["db-0"]).must_be_new()
    Objects(Answering(None), path, "run", ["db-0"]).must_be_new()


def test_a_manifest_with_an_object_outside_of_a_namespace_is_refused(tmp_path: Path) -> None:
    class Empty(Answering):
        """A cluster without objects, which uses the official client."""

        def __init__(self) -> None:
            super().__init__(None)
            self.context, self._client = "test", None
            self._sdk = SimpleNamespace(client=SimpleNamespace(CoreV1Api=lambda _: object()))

        def ask(self, method: str, *arguments: Any, api: str = "CoreV1Api", **options: Any) -> Any:
            if api == "BatchV1Api":
                return {"metadata": {"name": "owner", "uid": "u1"}}
            return Cluster.ask(self, method, *arguments, api=api, **options)

    path = written(tmp_path, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}})
    objects = Objects(Empty(), path, "run", [])
    objects.must_be_new()
    with pytest.raises(KubernetesProblem, match=r"Namespace shop of .* does not belong to a namespace"):
        objects.create()
    objects.ended.set()


def test_only_an_operator_is_chosen_by_its_deployment() -> None:
    cluster = Answering({"items": [pod("db-6f7d-x", owner="ReplicaSet")]})
    assert cluster.pods("db") == ()
    assert cluster.pods("db", of_deployment=True) == ("db-6f7d-x",)


def test_the_volume_of_a_database_is_its_claim_and_not_a_folder_of_the_machine() -> None:
    seen = pod("db-0")
    seen["spec"]["volumes"].insert(0, {"name": "zone", "hostPath": {"path": "/etc/localtime"}})
    mounts = [{"name": "zone", "mountPath": "/etc/localtime"}, {"name": "data", "mountPath": "/data"}]
    seen["spec"]["containers"][1]["volumeMounts"] = mounts
    found = Answering(seen).pod("db-0", 5432)
    assert found is not None
    assert found.volume == "/data"
    assert (found.container, found.id, found.machine, found.address) == ("db", "abc", "m1", "10.0.0.7")


def test_events_may_lack_most_fields() -> None:
    created = {"creationTimestamp": "2999-01-01T00:00:00Z"}
    bare = {"metadata": created, "involvedObject": {}, "lastTimestamp": None, "eventTime": None}
    said = Answering({"items": [bare, {**bare, "reason": "Moved", "message": "to n2"}]}).events(1, "db-0")
    assert [line.split(" ", 1)[0] for line in said.splitlines()] == [created["creationTimestamp"]] * 2
    assert "Moved: to n2" in said


class Forwarding(Answering):
    """A cluster whose helpers need a moment before they forward connections."""

    def __init__(self) -> None:
        super().__init__(None)
        self.started: list[tuple[socket.socket, socket.socket]] = []

    def start(self, pod: str, container: str, command: Any) -> socket.socket:
        ours, theirs = socket.socketpair()
        self.started.append((ours, theirs))
        threading.Timer(0.1, theirs.sendall, [b"listening"]).start()
        return ours


def test_two_nodes_on_one_machine_share_the_program_that_forwards_connections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def helper(_self: Helpers, machine: str) -> str:
        return f"helper-{machine}"

    monkeypatch.setattr(Helpers, "start", helper)
    cluster = Forwarding()
    helpers = Helpers(cluster, "run", "", ())
    with ThreadPoolExecutor(2) as threads:
        for each in [threads.submit(helpers.serve, "m1", "db", 1) for _ in range(2)]:
            each.result()
    for each in cluster.started:
        each[0].close()
        each[1].close()
    assert len(cluster.started) == 1


def test_a_volume_is_thawed_where_it_was_frozen() -> None:
    seen = pod("db-0")
    seen["spec"]["containers"][1]["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    first = Answering(seen).pod("db-0", 5432)
    seen["metadata"]["uid"], seen["spec"]["nodeName"] = "u2", "m2"
    second = Answering(seen).pod("db-0", 5432)
    assert first is not None
    assert second is not None
    calls: list[tuple[str, list[str]]] = []

    def run(machine: str, command: list[str]) -> str:
        calls.append((machine, command[4:6]))
        return ""

    helpers = SimpleNamespace(cluster=None, run=run)
    node = PodNode(first, cast("Any", helpers), Program(port=5432, ready=cast("Any", None)))
    node.change_volume("freeze")
    node.shell.pod = second
    node.thaw_volumes()
    assert calls == [("m1", ["freeze", "u1"]), ("m1", ["thaw", "u1"])]


@pytest.mark.parametrize(("problem", "still_hangs"), [(errno.EINVAL, False), (errno.EIO, True)])
def test_a_volume_that_still_hangs_is_not_forgotten(
    problem: int, still_hangs: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(problem, "refused")

    def places(_device: str) -> list[str]:
        return ["/data"]

    monkeypatch.setattr(pods, "PODS", str(tmp_path))
    monkeypatch.setattr(pods, "_places", places)
    monkeypatch.setattr(pods, "_control", refuse)
    record = tmp_path / "u1.volume"
    record.write_text("7:1")
    if still_hangs:
        with pytest.raises(OSError, match="refused"):
            pods.thaw("u1")
    else:
        pods.thaw("u1")
    assert record.exists() is still_hangs


def test_the_volume_of_an_exited_process_proves_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="/data cannot be changed"):
        pods.probe("0", "/data")
    with pytest.raises(SystemExit, match="the container has exited"):
        pods.freeze("pod", "0", "/data")
    assert capsys.readouterr().out == ""


def test_a_process_that_exits_while_it_is_examined_is_not_found(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def gone(_container: str) -> list[int]:
        return [0]

    monkeypatch.setattr(pods, "in_container", gone)
    pods.find("abc")
    assert capsys.readouterr().out == ""


def test_an_exited_container_has_no_id_and_says_how_it_exited() -> None:
    state = {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}
    found = Answering(pod("db-0", state=state)).pod("db-0", 5432)
    assert found is not None
    assert (found.id, found.exit, found.lacked_memory) == ("", "exit status 137", True)


@pytest.mark.parametrize(
    ("more", "comes_back"), [({}, True), ({"volume": "emptyDir"}, False), ({"owner": "ReplicaSet"}, False)]
)
def test_only_pods_that_keep_their_name_and_data_may_be_deleted(
    more: dict[str, str], comes_back: bool
) -> None:
    found = Answering(pod("db-0", **more)).pod("db-0", 5432)
    assert found is not None
    assert found.comes_back is comes_back


def test_a_helper_disappears_when_it_has_ended_the_faults() -> None:
    job = manifest("run", "m1", "image", ["db-0"])
    assert job["spec"]["ttlSecondsAfterFinished"] == 0
    assert job["spec"]["template"]["spec"]["nodeName"] == "m1"


def test_a_longer_time_in_the_lease_delays_its_end(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lease = tmp_path / "lease"
    lease.write_text("3600\n")
    monkeypatch.setattr(host, "LEASE", str(lease))
    pauses: list[float] = []
    monkeypatch.setattr(host, "time", SimpleNamespace(monotonic=lambda: 1 + sum(pauses), sleep=pauses.append))
    host.wait_for_expiry(5)
    assert 3600 <= sum(pauses) < 3605
