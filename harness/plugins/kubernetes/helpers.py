"""Starts the pods that inject faults: one on each machine that runs a node of the database.

These pods are privileged. Each belongs to a Job, which Kubernetes removes when the pod has exited. When the run ends or
the harness dies, the pod ends all faults and then exits (nodes/agents/pods.py).
"""

import contextlib
import logging
import socket
import threading
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from sunder.harness.common.shell_commands import Script, sh
from sunder.harness.plugins.kubernetes.api_server import Cluster, KubernetesProblem, Pod
from sunder.harness.worlds.nodes.agent import pack_agents
from sunder.harness.worlds.nodes.agents.host import HOME, LEASE, RUN
from sunder.harness.worlds.nodes.agents.pods import MACHINE, SERVICE_PORT
from sunder.harness.worlds.nodes.lease import LEASE_S, Lease

LOGGER = logging.getLogger(__name__)

RUN_LABEL = "sunder.run"
MACHINE_LABEL = "sunder.machine"
DRAINED_LABEL = "sunder.drained"
"""A label of pods that keep the database's pods away from a machine. Its value is the name of the machine."""
NODES = "sunder.nodes"
"""An annotation with the names of the pods that a run tests."""

CONTAINER = "helper"
START_S = 300.0
"""The maximum time until a helper runs. Its machine may have to pull the image first."""
HEAL_S = 60
"""The maximum time until a helper has ended all faults."""
CUT_S = 150
"""After this many seconds without a connection to the harness, the helper on a machine that was cut off ends all
faults.

This time must be longer than the fault should last, because the fault itself may break the connection.
"""
POLL_S = 0.2

IMAGES = ("sunder-node:latest", "python:3.15-slim-bookworm")
"""The images to try for helpers. The first one works only if the machine already has it. The second one is public."""

READY = "/var/lib/sunder-ready"
"""A file that exists when a helper has all programs that it needs."""

GUARD = "/var/lib/sunder-guard"
"""A file with the PID of the program that ends all faults of a machine."""

AGENTS = ("python3", "-S", "-m", "agents.pods")
WAIT = t"""
trap exit TERM
echo $BASHPID >{GUARD}
command -v iptables >/dev/null && command -v ip >/dev/null ||
  ( apt-get -qq update && apt-get -qq install --yes --no-install-recommends iptables iproute2 ) >&2
touch {READY}
for poll in $(seq 600); do [ -e {LEASE} ] && cd {HOME} && exec {AGENTS} guard {LEASE_S:g}; sleep 0.1; done
"""
"""Installs the missing Debian packages, waits until the harness has copied the agents, and starts the agent that ends
all faults.

The script must not contain `$$`, because Kubernetes replaces this with `$`.
"""

INSTALL = t"""
mkdir -p {HOME} {RUN} && tar -xz --no-same-owner -C {HOME}
until [ -e {READY} ]; do sleep 0.1; done
touch {LEASE} && echo installed"""
RENEW = t"while read -r seconds; do echo $seconds >{LEASE}.new; mv {LEASE}.new {LEASE}; done"


def manifest(run: str, machine: str, image: str, nodes: Collection[str] = ()) -> dict[str, Any]:
    """Returns the Job that starts a helper on one machine."""
    labels = {"app.kubernetes.io/managed-by": "sunder", RUN_LABEL: run, MACHINE_LABEL: machine}
    container = {
        "name": CONTAINER,
        "image": image,
        "imagePullPolicy": "Never" if image == IMAGES[0] else "IfNotPresent",
        "command": ["bash", "-c", sh(WAIT)],
        "securityContext": {"privileged": True, "runAsUser": 0},
    }
    pod = {
        "nodeName": machine,
        "hostPID": True,
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": HEAL_S,
        "automountServiceAccountToken": False,
        "tolerations": [{"operator": "Exists"}],
        "containers": [container],
    }
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "generateName": "sunder-",
            "labels": labels,
            "annotations": {NODES: ",".join(nodes)},
        },
        "spec": {
            "backoffLimit": 0,
            # This limit removes the Job if the harness dies before the pod runs. When the pod runs, `_launch` removes
            # the limit.
            "activeDeadlineSeconds": int(START_S),
            "ttlSecondsAfterFinished": 0,
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }


class _MissingImage(KubernetesProblem):
    """A machine does not have the helper's image, and cannot pull it. The message says why."""


class Helpers:
    """The helpers of one run. All methods block, and may be called from any thread."""

    def __init__(self, cluster: Cluster, run: str, image: str, nodes: Collection[str]) -> None:
        self.cluster = cluster
        self._run = run
        self._images = (image,) if image else IMAGES
        self._image_on: dict[str, str] = {}
        """Maps each machine to the image of its helper."""
        self._nodes = nodes
        self._pods: dict[str, str] = {}
        """Maps each machine to its helper."""
        self._leases: dict[str, Lease] = {}
        self._serving: dict[str, socket.socket] = {}
        """The output of the programs that forward connections."""
        self._starting = threading.Lock()
        self._is_open = True

    def wait_for_others(self) -> None:
        """Waits until no other run tests the same pods. The wait ends even if the other run was killed, because its
        helpers end its faults and exit.
        """
        deadline = time.monotonic() + CUT_S + HEAL_S
        is_waiting = False
        while True:
            jobs = self._jobs(label_selector=RUN_LABEL)
            used = {name for job in jobs for name in job["annotations"].get(NODES, "").split(",")}
            if not used & {*self._nodes}:
                return
            if not is_waiting:
                LOGGER.warning("Another run tests the same pods. Waiting until it has ended all faults.")
                is_waiting = True
            if time.monotonic() > deadline:
                raise KubernetesProblem(
                    f"Another run tests {', '.join(sorted(used & {*self._nodes}))}: wait until it ends."
                )
            time.sleep(POLL_S * 5)

    def start(self, machine: str) -> str:
        """Returns the helper on a machine, and starts it first if there is none. Raises KubernetesProblem if this fails."""
        with self._starting:
            if machine not in self._pods:
                if not self._is_open:
                    raise KubernetesProblem("The run has ended.")
                pod = self._create(machine)
                self._install(pod)
                self._leases[machine] = Lease(machine, lambda: self._shell(pod, RENEW))
                self._pods[machine] = pod
            return self._pods[machine]

    def enter(self, pod: Pod) -> socket.socket:
        """Opens a shell in the network namespace of a pod. Returns a socket for its input and output."""
        command = ["env", "-C", HOME, *AGENTS, "enter", pod.uid, pod.id, "bash", "--noprofile", "--norc"]
        return self.cluster.start(self.start(pod.machine), CONTAINER, command)

    def serve(self, machine: str, service: str, port: int) -> Callable[[socket.socket], None]:
        """Returns a function that connects a socket to a service, as a pod on this machine would.

        Raises KubernetesProblem if the helper cannot forward connections.
        """
        pod = self.start(machine)
        with self._starting:  # two nodes can be on the same machine
            if machine not in self._serving:
                command = ["env", "-C", HOME, *AGENTS, "serve", service, str(port)]
                serving = self.cluster.start(pod, CONTAINER, command)
                serving.settimeout(START_S)
                if not serving.recv(1):
                    raise KubernetesProblem(
                        f"The pod that injects faults on {machine} cannot forward connections."
                    )
                self._serving[machine] = serving
        return partial(self.cluster.forward, pod=pod, port=SERVICE_PORT)

    def run(self, machine: str, command: Sequence[str]) -> str:
        """Runs a command in the helper of a machine, and returns its output. Raises KubernetesProblem if it fails."""
        reply = self.cluster.execute(self.start(machine), CONTAINER, ["env", "-C", HOME, *command])
        if reply.status:
            raise KubernetesProblem(
                f"A command on the machine {machine} failed: {reply.output.strip()[-300:]}"
            )
        return reply.output.strip()

    def extend_lease(self, machine: str, seconds: int) -> None:
        """Sets how long a machine's helper keeps the faults after it has lost the connection to the harness.

        0 stands for the default, LEASE_S.
        """
        self.start(machine)
        self._leases[machine].seconds = seconds
        # The harness sends the new duration when it renews the lease, every few seconds. Wait until it has arrived.
        wait = sh(t"until [ $(<{LEASE}) = {seconds} ]; do sleep 0.1; done")
        self.run(machine, ["timeout", "20", "bash", "-c", wait])

    def is_cut_off(self, machine: str) -> bool:
        return machine in self._leases and self._leases[machine].seconds > 0

    def keep_away(self, machine: str, labels: dict[str, str]) -> None:
        """Keeps new pods with these labels away from a machine until `admit` is called or the machine's helper exits.

        To do so, starts a pod on the machine. The anti-affinity of this pod excludes the labels.
        """
        guard = self.run(machine, ["cat", GUARD])
        job = manifest(self._run, machine, self._image_on[machine], self._nodes)
        template = job["spec"]["template"]
        template["metadata"]["labels"] = {RUN_LABEL: self._run, DRAINED_LABEL: machine}
        job["metadata"]["labels"] = template["metadata"]["labels"]
        excluded = {"labelSelector": {"matchLabels": labels}, "topologyKey": "kubernetes.io/hostname"}
        template["spec"]["affinity"] = {
            "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [excluded]}
        }
        template["spec"]["containers"][0]["command"] = ["tail", f"--pid={guard}", "-f", "/dev/null"]
        self._launch(machine, job)

    def admit(self, machine: str) -> None:
        """Ends `keep_away`. Waits until Kubernetes can start the pods on this machine again."""
        label = f"{RUN_LABEL}={self._run},{DRAINED_LABEL}={machine}"
        self._delete_jobs(label)
        self._wait_until_gone(label)

    def end(self) -> bool:
        """Ends all faults and removes the helpers. Returns whether all helpers have exited in time."""
        with self._starting:
            self._is_open = False
            for lease in self._leases.values():
                lease.ended.set()
            for serving in self._serving.values():
                serving.close()
            for machine, lease in self._leases.items():
                if lease.seconds:  # a machine that is cut off does not learn that its helper is deleted
                    with contextlib.suppress(Exception):
                        heal = ["env", "-C", HOME, *MACHINE, *AGENTS, "reconnect"]
                        self.cluster.execute(self._pods[machine], CONTAINER, heal)
            mine = f"{RUN_LABEL}={self._run}"
            self._delete_jobs(mine)
            return self._wait_until_gone(mine)

    def _wait_until_gone(self, label: str) -> bool:
        """Waits until no pod has this label. Kubernetes removes a pod after its program has exited."""
        deadline = time.monotonic() + HEAL_S
        while self.cluster.ask("list_namespaced_pod", self.cluster.namespace, label_selector=label)["items"]:
            if time.monotonic() > deadline:
                return False
            time.sleep(POLL_S)
        return True

    def _create(self, machine: str) -> str:
        """Starts a helper with the first image that the machine can get. Returns the name of its pod."""
        problems: list[str] = []
        for image in self._images:
            try:
                pod = self._launch(machine, manifest(self._run, machine, image, self._nodes))
                self._image_on[machine] = image
                return pod
            except _MissingImage as problem:
                problems.append(f"{image}: {problem}")
                self._delete_jobs(f"{RUN_LABEL}={self._run},{MACHINE_LABEL}={machine}")
        raise KubernetesProblem(
            f"The machine {machine} has no image for the pod that injects faults ({'; '.join(problems)}): build one with `sunder "
            "image`, push it to a registry that the cluster can reach, and name it with --set helper_image=IMAGE."
        )

    def _launch(self, machine: str, job: dict[str, Any]) -> str:
        """Creates a Job, and waits until its pod runs. Returns the name of the pod. Raises _MissingImage."""
        namespace = self.cluster.namespace
        name = self.cluster.ask("create_namespaced_job", namespace, job, api="BatchV1Api")["metadata"]["name"]
        pod = self._running(machine, name)
        unlimited = {"spec": {"activeDeadlineSeconds": None}}
        self.cluster.ask("patch_namespaced_job", name, namespace, unlimited, api="BatchV1Api")
        return pod

    def _delete_jobs(self, label: str) -> None:
        self.cluster.ask(
            "delete_collection_namespaced_job",
            self.cluster.namespace,
            api="BatchV1Api",
            propagation_policy="Background",
            label_selector=label,
        )

    def _running(self, machine: str, job: str) -> str:
        """Waits until the pod of a Job runs. Returns the name of the pod. Raises _MissingImage."""
        deadline = time.monotonic() + START_S
        why = "Kubernetes did not create it"
        while time.monotonic() < deadline:
            pods = self.cluster.ask(
                "list_namespaced_pod", self.cluster.namespace, label_selector=f"job-name={job}"
            )["items"]
            # Kubernetes removes the Job when its pod has exited.
            if not pods and not self._jobs(field_selector=f"metadata.name={job}"):
                raise KubernetesProblem(f"The pod that injects faults on {machine} has exited.")
            for each in pods:
                if each["status"].get("phase") == "Running":
                    return str(each["metadata"]["name"])
                waiting: dict[str, str] = {}
                for state in each["status"].get("containerStatuses", ()):
                    waiting = state["state"].get("waiting", {})
                why = waiting.get("message") or waiting.get("reason") or each["status"].get("phase", "")
                if "Image" in waiting.get("reason", ""):
                    raise _MissingImage(why)
            if why.startswith("Kubernetes") and (refused := self._refusal()):
                raise KubernetesProblem(
                    f"Kubernetes refused the pod that injects faults: {refused}. It must be privileged: see `sunder docs kubernetes`."
                )
            time.sleep(POLL_S)
        raise KubernetesProblem(f"The pod that injects faults did not start on {machine}: {why}.")

    def _refusal(self) -> str:
        """Returns why a Job of this run could not create its pod, or ""."""
        return self.cluster.refusal(
            [job["name"] for job in self._jobs(label_selector=f"{RUN_LABEL}={self._run}")]
        )

    def _jobs(self, **selector: str) -> list[dict[str, Any]]:
        """Returns the metadata of all Jobs that a selector matches."""
        found = self.cluster.ask("list_namespaced_job", self.cluster.namespace, api="BatchV1Api", **selector)
        return [job["metadata"] for job in found["items"]]

    def _install(self, pod: str) -> None:
        content = pack_agents()
        with self._shell(pod, t"head -c {len(content)} | ( {INSTALL} ) 2>&1") as shell:
            shell.settimeout(START_S)
            shell.sendall(content)
            said = b""
            while b"installed" not in said and (received := shell.recv(1024)):
                said += received
        if b"installed" not in said:
            raise KubernetesProblem(f"The pod that injects faults does not work: {said.decode().strip()}")

    def _shell(self, pod: str, command: Script) -> socket.socket:
        return self.cluster.start(pod, CONTAINER, ["bash", "-c", sh(command)])
