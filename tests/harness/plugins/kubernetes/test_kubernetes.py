"""Tests in a real Kubernetes cluster. `.ci/night kubernetes` starts one for the tests of faults.

The variable KUBERNETES_TEST_CONTEXT names the cluster. Its machines need the images sunder-node and sunder-test-tiny.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml
from commands import TESTS, environment, printed, python, refused
from foreign_image import IMAGE, PORT, Client, Tiny
from waiting import wait_for

import sunder
from sunder.harness.common import exits
from sunder.harness.config.build import build_test
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.nemesis.custom_faults import inject_custom
from sunder.harness.plugins.kubernetes.api_server import Cluster, open_cluster
from sunder.harness.plugins.kubernetes.helpers import RUN_LABEL
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.history.alarms import CONTROL
from sunder.history.journal import read_text
from sunder.nemeses import fault as faults
from sunder.nemeses.custom import Custom, EndCustom

CONTEXT = os.environ.get("KUBERNETES_TEST_CONTEXT", "")
NAME = "sunder-test"
NODES = tuple(f"{NAME}-{number}" for number in range(3))
HOUR_S = 3600

# The configuration of a test cluster may turn off the check of its certificate.
pytestmark = pytest.mark.filterwarnings("ignore::urllib3.exceptions.InsecureRequestWarning")
in_cluster = pytest.mark.skipif(
    not CONTEXT, reason="no Kubernetes cluster here: name its context in KUBERNETES_TEST_CONTEXT"
)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """A cluster with a StatefulSet of three nodes."""
    found = open_cluster(CONTEXT, "")
    container = {"name": "tiny", "image": IMAGE, "imagePullPolicy": "IfNotPresent"}
    container |= {
        "ports": [{"containerPort": PORT}],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    storage = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}}
    labels = {"app": NAME}
    described = {
        "metadata": {"name": NAME},
        "spec": {
            "serviceName": NAME,
            "replicas": len(NODES),
            "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [container], "terminationGracePeriodSeconds": 2},
            },
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": storage}],
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
        },
    }
    ports = [{"port": 80, "targetPort": PORT}]
    service = {"metadata": {"name": NAME}, "spec": {"selector": labels, "ports": ports}}
    found.ask("create_namespaced_stateful_set", found.namespace, described, api="AppsV1Api")
    found.ask("create_namespaced_service", found.namespace, service)
    try:
        wait_for(lambda: all(runs(found, name) for name in NODES), 120)
        yield found
    finally:
        found.ask("delete_namespaced_stateful_set", NAME, found.namespace, api="AppsV1Api")
        found.ask("delete_namespaced_service", NAME, found.namespace)


def runs(cluster: Cluster, name: str) -> str:
    """Returns the UID of a pod if it runs, and otherwise an empty text."""
    pod = cluster.pod(name)
    return pod.uid if pod and pod.id else ""


def made(monkeypatch: pytest.MonkeyPatch, **more: str) -> tuple[NodesWorld, sunder.Cluster]:
    class Pods(Tiny):
        image = ""

    monkeypatch.setitem(DATABASES, "tiny", Pods)
    defaults = {"system": "tiny", "kubernetes": NAME, "context": CONTEXT, "nemesis": "kill,pause,clock"}
    settings = resolve({**defaults, **more})
    system = RunningCluster.open(build_test(settings))
    world = system.world
    assert isinstance(world, NodesWorld)
    assert world.nodes == NODES
    return world, system


def ask(world: NodesWorld, node: str, text: str) -> int:
    client = Client()
    client.open(sunder.Node(node, *world.node(node).endpoint))
    try:
        return client.ask(text)
    finally:
        client.close()


def write_client(folder: Path) -> None:
    (folder / "client.py").write_text(
        f"import sys; sys.path.append({str(TESTS / 'support')!r})\nimport foreign_image\n"
        "class Own(foreign_image.Client):\n"
        "    values = {}  # the server has only one register, and sunder refuses a client that confuses keys\n"
        "    def read(self, key): super().read(key); return self.values.get(key)\n"
        "    def write(self, key, value): super().write(key, value); self.values[key] = value\n"
    )


def grant_role(manifest: Path) -> str:
    """Returns the path of a kubeconfig that has only the rights which `sunder role` prints."""
    call, kubectl = partial(subprocess.check_output, shell=True, text=True), f"kubectl --context {CONTEXT}"
    call(f"{kubectl} apply -f -", input=printed(["role", f"--manifest={manifest}"]).out)
    config = yaml.safe_load(call(f"{kubectl} config view --minify --flatten"))
    config["users"][0]["user"] = {"token": call(f"{kubectl} create token sunder")}
    (file := manifest.with_name("kubeconfig")).write_text(yaml.safe_dump(config))
    return str(file)


def left(cluster: Cluster) -> list[str]:
    """Returns the helpers that still exist."""
    found = cluster.ask("list_namespaced_pod", cluster.namespace, label_selector=RUN_LABEL)["items"]
    return [each["metadata"]["name"] for each in found]


@pytest.mark.nightly
@pytest.mark.docker
@in_cluster
def test_faults_have_an_effect_on_pods_and_continue_in_new_ones(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, third = NODES
    cut = ((first, second), (second, first), (first, third), (third, first))

    async def scene() -> None:
        await world.start()
        assert system.controls.passed["logs"] == [*NODES]
        assert [CONTROL in (await world.take_output(first)).text for _ in range(2)] == [True, False]
        assert (await world.inject(faults.Partition("isolate", cut))).verified
        assert (await world.inject(faults.Skew({first: HOUR_S * 1_000_000_000}))).verified
        assert (await world.inject(faults.Kill((first,)))).verified
        assert (await world.inject(faults.Restart((first,)))).verified
        old = cluster.pod(first)
        assert old is not None
        cluster.delete(first)
        wait_for(lambda: runs(cluster, first) not in ("", old.uid), 60)
        await world.cluster_state()
        assert [each.cause for each in world.node(first).exits] == ["sunder sent SIGKILL", ""]
        assert set((await world.cluster_state()).lost) == {f"{a}>{b}" for a, b in cut}
        assert abs(ask(world, first, "t") - time.time() - 3600) < 60
        assert (await world.inject(faults.HealPartition())).verified
        assert (await world.inject(faults.ResetClocks())).verified
        assert (await world.inject(faults.Pause((second,)))).verified
        with pytest.raises(TimeoutError):
            ask(world, second, "r")

    world, system = made(monkeypatch)
    world.run(scene())
    assert (world.output(first).text.count(CONTROL), world.output(first).problem) == (1, "")
    assert left(cluster) == []
    assert ask(world, second, "r") == ask(world, second, "r")


@pytest.mark.nightly
@pytest.mark.docker
@in_cluster
def test_faults_that_only_kubernetes_has_take_effect(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene() -> None:
        await world.start()
        # Clients reach the service at another port than the pods have.
        assert ask(world, NODES[0], "t")
        inject = partial(inject_custom, cluster=system)
        for name in ("block-api", "block-dns", "hang-volume", "cut-machine", "drain-machine"):
            evidence = await inject(Custom(NODES[:1], name))
            assert evidence.verified, (name, evidence)
            if name == "drain-machine":
                # The pod cannot return at once.
                wait_for(lambda: "anti-affinity" in cluster.events(HOUR_S, NODES[0]), 60)
            evidence = await inject(EndCustom(NODES[:1], name))
            assert evidence.verified, (name, evidence)
        wait_for(lambda: all(runs(cluster, name) for name in NODES), 60)
        assert (await inject(Custom(NODES[:1], "delete-pod", instant=True))).verified

    world, system = made(monkeypatch, service=NAME)
    world.run(scene())
    assert left(cluster) == []
    wait_for(lambda: all(runs(cluster, name) for name in NODES), 60)


@pytest.mark.nightly
@pytest.mark.docker
@in_cluster
def test_pods_are_healed_after_the_harness_was_killed(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "faults.yaml").write_text(
        f"- {{at: 100ms, fault: pause, nodes: {NODES[0]}}}\n- {{at: 100ms, fault: skew, offsets: {{{NODES[1]}: 1h}}}}\n"
    )
    write_client(tmp_path)
    words = f"run --client client.py --kubernetes {NAME} --context {CONTEXT} --faults faults.yaml --time 60s"
    with subprocess.Popen(
        [sys.executable, "-m", "sunder", *words.split()],
        cwd=tmp_path,
        env=environment(),
        stdout=subprocess.DEVNULL,
    ) as running:
        history = tmp_path / "runs/latest/history.jsonl.gz"
        wait_for(lambda: history.exists() and read_text(history).count(b'"verified":true') == 2, 60)
        running.send_signal(signal.SIGKILL)
    wait_for(lambda: not left(cluster), 90)
    for node, text in ((NODES[0], "r"), (NODES[1], "t")):
        pod = cluster.pod(node)
        assert pod is not None
        client = Client()
        client.open(sunder.Node(node, pod.address, PORT))
        answer = client.ask(text)
        client.close()
        assert text == "r" or abs(answer - time.time()) < 60


@pytest.mark.nightly
@pytest.mark.docker
@in_cluster
def test_a_database_from_a_manifest_is_removed_after_the_run_and_after_kill_9(tmp_path: Path) -> None:
    container: dict[str, Any] = {"name": "tiny", "image": IMAGE, "imagePullPolicy": "IfNotPresent"}
    container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    volumes: list[Any] = [{"name": "data", "emptyDir": {}}]
    labels = {"app": "created"}
    stateful_set = {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": "created"},
        "spec": {
            "serviceName": "created",
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {
                    "containers": [container],
                    "volumes": volumes,
                    "terminationGracePeriodSeconds": 2,
                },
            },
        },
    }
    settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "created"}}
    (tmp_path / "created.yaml").write_text(yaml.safe_dump_all([settings, stateful_set]))
    role = {"KUBECONFIG": grant_role(tmp_path / "created.yaml")}
    write_client(tmp_path)
    with (tmp_path / "client.py").open("a") as client:
        client.write("from sunder.harness.plugins.kubernetes import objects\nobjects.KEPT_S = 15\n")
    words = f"-m sunder run --client client.py --kubernetes app=created --manifest created.yaml --context {CONTEXT}"
    command = [*words.split(), "--checkers", "crashes", "--nemesis", "none", "--time"]
    with subprocess.Popen([sys.executable, *command, "60s"], cwd=tmp_path, env=environment(**role)) as run:
        history = tmp_path / "runs/latest/history.jsonl.gz"
        wait_for(lambda: history.exists() and b'"ok"' in read_text(history), 100)
        run.send_signal(signal.SIGKILL)
    # The next run waits until Kubernetes has removed the objects of the killed one.
    ended = python(*command, "2s", at=tmp_path, **role)
    assert ended.returncode == exits.VALID, ended.stdout + ended.stderr
    found = open_cluster(CONTEXT, "")
    assert found.ask("read_namespaced_stateful_set", "created", found.namespace, api="AppsV1Api") is None
    assert found.ask("read_namespaced_config_map", "created", found.namespace) is None
    assert found.pod("created-0") is None


def test_no_fault_hits_a_cluster_that_the_user_did_not_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUNDER_PLUGINS", "")  # later tests must not get this client
    (tmp_path / "client.py").write_text(
        "import sunder\nclass Own(sunder.Client):\n    port = 1\n    read = write = id\n"
    )
    said = refused(["run", "--client", str(tmp_path / "client.py"), "--kubernetes", "app=own"])
    assert "add --context NAME" in said


def test_the_role_has_only_rights_in_one_namespace() -> None:
    printed_role = printed(["role", "--namespace", "shop"]).out
    found = list(yaml.safe_load_all(printed_role))
    assert [each["kind"] for each in found] == ["ServiceAccount", "Role", "RoleBinding"]
    assert {each["metadata"]["namespace"] for each in found} == {"shop"}
