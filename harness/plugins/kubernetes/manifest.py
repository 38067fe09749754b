"""Creates the objects of a manifest for one run, and removes them afterwards.

All of them belong to a Job without pods. When this Job disappears, Kubernetes removes the objects too. The Job
disappears at the end of the run, or at its deadline, which the harness postpones regularly.
"""

import contextlib
import re
import threading
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any

from sunder.harness.common import screen
from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.common.yaml_text import read_documents
from sunder.harness.plugins.kubernetes.api_server import Cluster, KubernetesProblem
from sunder.harness.plugins.kubernetes.helpers import CUT_S, IMAGES, POLL_S, START_S, manifest

KEPT_S = CUT_S
"""How long the objects exist if the harness cannot postpone the deadline, for example because a fault cuts it off."""
RENEW_S = 5.0
QUIET_S = 15.0
"""The time after which `wait_until_running` says what it waits for."""
REMOVAL_S = 90.0
"""The maximum time until Kubernetes has removed all objects. Containers have 30 seconds to exit."""


def read_manifest(path: str) -> list[dict[str, Any]]:
    """Returns the objects that a manifest describes. Raises UsageError if it is invalid."""
    found: list[dict[str, Any]] = []
    for document in read_documents(Path(path)):
        try:
            found += document["items"] if document["kind"] == "List" else [document]
            assert all(each["apiVersion"] and each["kind"] and each["metadata"]["name"] for each in found)
        except AssertionError, KeyError, TypeError:
            raise UsageError(
                f"{path} is not a manifest: each object needs `apiVersion`, `kind` and a name in `metadata`"
            ) from None
    return found


def names_in_manifest(path: str, selector: str) -> tuple[str, ...]:
    """Returns the names of the pods that the chosen StatefulSets of a manifest will have. Raises UsageError if there are none."""
    wanted = {tuple(re.split("==?", each, maxsplit=1)) for each in selector.split(",")}
    found = [
        name
        for each in read_manifest(path)
        if each["kind"] == "StatefulSet"
        and (
            selector == each["metadata"]["name"]
            or wanted <= each["spec"]["template"]["metadata"].get("labels", {}).items()
        )
        for name in _pods(each)
    ]
    if not found:
        raise UsageError(
            f"{path} has no StatefulSet for --kubernetes {selector}: give its name, or a label of its pods such as app=etcd. If an "
            "operator creates the pods, apply the file with `kubectl`, and leave --manifest out"
        )
    return tuple(found)


def _pods(stateful_set: dict[str, Any]) -> list[str]:
    """Returns the names of the pods of a StatefulSet."""
    spec = stateful_set["spec"]
    first = spec.get("ordinals", {}).get("start", 0)
    return [f"{stateful_set['metadata']['name']}-{first + each}" for each in range(spec.get("replicas", 1))]


def plural(kind: str) -> str:
    """Returns the name of a kind of object in the URLs of the API server. kubectl guesses this name by the same rule.

    >>> plural("StatefulSet"), plural("NetworkPolicy"), plural("Ingress")
    ('statefulsets', 'networkpolicies', 'ingresses')
    """
    name = kind.lower()
    if name.endswith("y"):
        return name[:-1] + "ies"
    return name + ("es" if name.endswith("s") else "s")


class Objects:
    """The objects of one run. All methods block."""

    def __init__(self, cluster: Cluster, path: str, run: str, nodes: Collection[str]) -> None:
        """`nodes` are the pods of the database."""
        self._cluster = cluster
        self._path = path
        self._run = run
        self._nodes = nodes
        self._described = read_manifest(path)
        self.ended = threading.Event()
        """Set at the end of the run, so that the harness stops postponing the Job's deadline."""

    def must_be_new(self) -> None:
        """Raises KubernetesProblem if an object exists already. First waits until earlier runs' objects are removed."""
        namespace = self._cluster.namespace
        for each in self._described:
            if (other := each["metadata"].get("namespace", namespace)) != namespace:
                raise KubernetesProblem(
                    f"{_name_object(each)} of {self._path} belongs to the namespace {other}: add --namespace {other}."
                )
        if kept := self._remaining():
            raise KubernetesProblem(
                f"{kept} exists already in the namespace {namespace}, and sunder does not change it: choose another namespace, or "
                "leave --manifest out to test the database that runs there."
            )

    def create(self) -> None:
        """Creates the objects. Raises KubernetesProblem if this fails. Call `end` even after an error."""
        described = ", ".join(map(_name_object, self._described))
        screen.note(
            f"creating in {self._cluster.context}, namespace {self._cluster.namespace}, until the end of the run: {described}"
        )
        owner = self._start_job()
        for each in self._described:
            each["metadata"]["ownerReferences"] = [owner]
            if each["kind"] == "StatefulSet":
                each["spec"]["persistentVolumeClaimRetentionPolicy"] = {"whenDeleted": "Delete"}
            if self._call("create", each, body=each) is None:
                raise KubernetesProblem(
                    f"{_name_object(each)} of {self._path} does not belong to a namespace, or its kind is unknown. So sunder cannot "
                    "remove it after the run: move it to another file, and apply that file with `kubectl`."
                )

    def wait_until_running(self) -> None:
        """Waits until all pods of the database run. Raises KubernetesProblem if one does not start."""
        said = ""
        for node in self._nodes:
            began = time.monotonic()  # a pod may start only after the one before it
            while not ((pod := self._cluster.pod(node)) and pod.id) and not self.ended.wait(POLL_S):
                owners = [each["metadata"]["name"] for each in self._described]
                why = pod.obstacle if pod else self._cluster.refusal(owners) or "Kubernetes did not create it"
                seconds = time.monotonic() - began
                if "Image" in why.partition(":")[0] or seconds > START_S:
                    raise KubernetesProblem(f"The pod {node} of {self._path} does not start: {why}.")
                if seconds > QUIET_S and why != said:
                    screen.note(f"waiting for {node}: {why}")
                    said = why

    def end(self) -> bool:
        """Waits until Kubernetes has removed the objects, after their Job was deleted. Returns whether all are gone."""
        return not self._remaining()

    def _start_job(self) -> dict[str, Any]:
        """Starts the Job that owns the objects. Returns the reference to it."""
        described = manifest(self._run, "", IMAGES[0], self._nodes)
        described["spec"] |= {"parallelism": 0, "activeDeadlineSeconds": KEPT_S}
        began = time.monotonic()
        namespace = self._cluster.namespace
        made = self._cluster.ask("create_namespaced_job", namespace, described, api="BatchV1Api")["metadata"]

        def renew() -> None:
            while not self.ended.wait(RENEW_S):
                # The deadline counts from the start of the Job.
                deadline = {"spec": {"activeDeadlineSeconds": int(time.monotonic() - began) + KEPT_S}}
                with contextlib.suppress(NodeProblem):  # the next renewal may succeed
                    self._cluster.ask(
                        "patch_namespaced_job", made["name"], namespace, deadline, api="BatchV1Api"
                    )

        threading.Thread(target=renew, name="manifest", daemon=True).start()
        return {"apiVersion": "batch/v1", "kind": "Job", "name": made["name"], "uid": made["uid"]}

    def _remaining(self) -> str:
        """Waits until the objects, their pods and their volumes are gone. Returns the name of one that stays, or ""."""
        deadline = time.monotonic() + REMOVAL_S
        made = [_describe_object("Pod", node) for node in self._nodes]
        for each in self._described:
            if each["kind"] == "StatefulSet":
                templates = each["spec"].get("volumeClaimTemplates", ())
                volumes = [
                    f"{template['metadata']['name']}-{pod}" for template in templates for pod in _pods(each)
                ]
                made += [_describe_object("PersistentVolumeClaim", volume) for volume in volumes]
        for each in (*self._described, *made):
            while found := self._call("read", each, name=each["metadata"]["name"]):
                # Wait for objects that are being deleted, and for objects with an owner, which Kubernetes removes after
                # the owner.
                is_leaving = found["metadata"].keys() & {"deletionTimestamp", "ownerReferences"}
                if not is_leaving or time.monotonic() > deadline:
                    return _name_object(each)
                time.sleep(POLL_S)
        return ""

    def _call(self, verb: str, described: dict[str, Any], **options: Any) -> Any:
        """Creates or reads an object. Returns None if it does not exist, or if objects of its kind do not belong to a
        namespace.
        """
        group, _, version = described["apiVersion"].rpartition("/")
        options["namespace"] = self._cluster.namespace
        if group:
            options |= {"group": group, "version": version, "plural": plural(described["kind"])}
            verb = {"read": "get"}.get(verb, verb)
            return self._cluster.ask(f"{verb}_namespaced_custom_object", api="CustomObjectsApi", **options)
        kind = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", described["kind"]).lower()
        return self._cluster.ask(f"{verb}_namespaced_{kind}", **options)


def _describe_object(kind: str, name: str) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}}


def _name_object(described: dict[str, Any]) -> str:
    return f"{described['kind']} {described['metadata']['name']}"
