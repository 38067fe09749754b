"""Talks to a Kubernetes cluster: finds pods, runs commands in them, and connects to their ports. All methods block."""

import contextlib
import json
import selectors
import socket
import sys
import threading
import time
from collections.abc import Collection, Sequence
from datetime import UTC, datetime
from functools import cache
from importlib import import_module
from typing import Any, cast
from urllib.parse import urlsplit

import msgspec
import urllib3

from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.common.packages import make_install_command
from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.running_world import Reply
from sunder.harness.plugins.kubernetes import EVENT

ANSWER_S = 10.0
"""The maximum time for an answer of the API server."""

COMMAND_S = 60.0
"""The maximum time for a command in a container."""

UNANSWERED_MS = 15_000
"""The maximum time until sent data is acknowledged. After this time, the connection breaks, and the caller opens a new
one."""

CHUNK_BYTES = 65_536
RENAMED = ("ReplicaSet", "Job", "DaemonSet")
"""The kinds of owners that replace a deleted pod with a pod of another name."""
STORAGE = ("persistentVolumeClaim", "ephemeral", "hostPath")
"""The kinds of volumes that can contain data of a database. The most likely one comes first."""
PORT_FRAMES = 2
"""A forwarded connection begins with this many frames that contain only the port number."""


class KubernetesProblem(NodeProblem):
    """A problem with the cluster. The message says what to do."""


class Pod(msgspec.Struct, frozen=True):
    """What the API server knows about a pod and its container with the database."""

    name: str
    uid: str
    machine: str
    """The name of the machine that runs the pod. Empty if the pod is not scheduled yet."""
    machine_address: str
    address: str
    shares_network: bool
    """Whether the pod uses the network of its machine."""
    comes_back: bool
    """Whether the pod gets its name and its data back after it was deleted."""
    is_ending: bool
    """Whether the pod was deleted, although its processes may still run for a while."""
    is_delayed: bool
    """Whether Kubernetes waits before it starts the container again, because it has exited several times."""
    container: str
    """The name of the container."""
    id: str
    """The id of the running container. Empty if it is not running."""
    images: dict[str, str]
    obstacle: str
    """Why the container does not run. Empty if it runs."""
    exit: str
    """How the container last exited. Empty if it has never exited."""
    lacked_memory: bool
    """Whether the container last exited because it used too much memory."""
    labels: dict[str, str]
    volume: str
    """The folder in the container where its volume with data is mounted. Empty if there is none."""
    exited_id: str = ""
    """The id of the container that exited last."""


class Cluster:
    """A namespace of a cluster. `context` is the name of the cluster in the configuration of kubectl."""

    def __init__(self, context: str, namespace: str) -> None:
        """Raises UsageError if the context is unknown."""
        try:
            import kubernetes  # pyright: ignore[reportMissingImports]  it is an extra
        except ModuleNotFoundError:
            raise UsageError(
                f"Kubernetes needs a Python package: run `{make_install_command(extra='kubernetes')}`"
            ) from None
        self._sdk = cast("Any", kubernetes)
        self._connect = import_module("kubernetes.stream").stream
        self.context = context
        self._configuration = self._sdk.client.Configuration()
        config = self._sdk.config
        try:
            known, _ = config.list_kube_config_contexts()
            config.load_kube_config(context=context, client_configuration=self._configuration)
        except config.ConfigException as problem:
            raise UsageError(
                f"the context {context!r} cannot be used: {problem}. `kubectl config get-contexts` lists the contexts"
            ) from None
        usual = next(each for each in known if each["name"] == context)["context"].get("namespace")
        self.namespace = namespace or usual or "default"
        if not self._configuration.verify_ssl:  # the user chose this in the configuration of kubectl
            urllib3.disable_warnings(urllib3.exceptions.InsecureRequestWarning)
        self._client = self._sdk.client.ApiClient(self._configuration)

    def ask(self, method: str, *arguments: Any, api: str = "CoreV1Api", **options: Any) -> Any:
        """Calls a method of the official client, and returns the answer as JSON or text. Returns None if the object does not
        exist, or if the API has no such objects. Raises KubernetesProblem if the server refuses the request or does not answer.
        """
        call = getattr(getattr(self._sdk.client, api)(self._client), method, None)
        if call is None:  # a manifest may have a Namespace, which does not belong to a namespace itself
            return None
        try:
            answer = call(*arguments, _preload_content=False, _request_timeout=ANSWER_S, **options)
            content = answer.data.decode(errors="replace")
        except (self._sdk.client.ApiException, urllib3.exceptions.HTTPError, OSError) as problem:
            if (status := getattr(problem, "status", 0)) == 404:
                return None
            if status:
                raise self._refusal(getattr(problem, "body", "")) from None
            raise KubernetesProblem(
                f"The API server of {self.context} did not answer ({type(problem).__name__}: {problem}): check it with "
                f"`{sh(t'kubectl --context {self.context} get pods')}`."
            ) from None
        if answer.status == 404:
            return None
        if answer.status >= 400:
            raise self._refusal(content)
        # Do not decode a log, even if its lines are JSON.
        is_json = answer.headers.get("Content-Type", "").startswith("application/json")
        return json.loads(content) if is_json else content

    def _refusal(self, content: Any) -> KubernetesProblem:
        said = content.decode(errors="replace") if isinstance(content, bytes) else str(content)
        said = json.loads(said).get("message", said) if said.startswith("{") else said
        return KubernetesProblem(
            f"The API server of {self.context} refused a request: {said}. `sunder role` prints the rights that a test needs."
        )

    def pods(self, selector: str, *, of_deployment: bool = False) -> tuple[str, ...]:
        """Returns the names of the chosen pods. The selector is a label such as `app=etcd`, or the name of a
        StatefulSet.

        With `of_deployment`, it can also be the name of a Deployment.
        """
        labels = {"label_selector": selector} if set(selector) & set("=!(,") else {}
        found: list[str] = []
        for each in self.ask("list_namespaced_pod", self.namespace, **labels)["items"]:
            # The pods of a Deployment belong to a ReplicaSet, whose name is that of the Deployment with a suffix.
            owners = [
                owner["name"].rpartition("-")[0]
                if of_deployment and owner["kind"] == "ReplicaSet"
                else owner["name"]
                for owner in each["metadata"].get("ownerReferences", ())
            ]
            if (labels or selector in owners) and each["status"].get("phase") not in ("Succeeded", "Failed"):
                found.append(each["metadata"]["name"])
        return tuple(found)

    def pod(self, name: str, port: int = 0) -> Pod | None:
        """Returns a pod, or None if it does not exist. If it has several containers, describes the one with this port."""
        seen = self.ask("read_namespaced_pod", name, self.namespace)
        if seen is None:
            return None
        containers, status = seen["spec"]["containers"], seen["status"]
        usual = seen["metadata"].get("annotations", {}).get("kubectl.kubernetes.io/default-container")
        container = next(
            (c for c in containers if port in [each["containerPort"] for each in c.get("ports", ())]),
            next((c for c in containers if c["name"] == usual), containers[0]),
        )
        chosen, mounted = container["name"], container.get("volumeMounts", ())
        volumes = {each["name"]: each for each in seen["spec"].get("volumes", ())}
        with_data = [
            each["mountPath"] for kind in STORAGE for each in mounted if kind in volumes.get(each["name"], ())
        ]
        states = {each["name"]: each for each in status.get("containerStatuses", ())}
        state = states.get(chosen, {})
        ended: dict[str, Any] = {}
        for each in (state.get("lastState", {}), state.get("state", {})):
            ended = each.get("terminated") or ended
        return Pod(
            name=name,
            uid=seen["metadata"]["uid"],
            machine=seen["spec"].get("nodeName", ""),
            machine_address=status.get("hostIP", ""),
            address=status.get("podIP", ""),
            shares_network=seen["spec"].get("hostNetwork", False),
            comes_back=any("persistentVolumeClaim" in volume for volume in seen["spec"].get("volumes", ()))
            and any(each["kind"] not in RENAMED for each in seen["metadata"].get("ownerReferences", ())),
            is_ending="deletionTimestamp" in seen["metadata"],
            is_delayed=state.get("state", {}).get("waiting", {}).get("reason") == "CrashLoopBackOff",
            container=chosen,
            id=state.get("containerID", "").rpartition("/")[2] if "running" in state.get("state", {}) else "",
            images={state["image"]: state["imageID"]} if state else {},
            obstacle=_obstacle(state.get("state", {}), status),
            exit=f"exit status {ended['exitCode']}" if ended else "",
            exited_id=ended.get("containerID", "").rpartition("/")[2],
            lacked_memory=ended.get("reason") == "OOMKilled",
            labels=seen["metadata"].get("labels", {}),
            volume=next(iter(with_data), ""),
        )

    @property
    def endpoint(self) -> tuple[str, int]:
        """The host and the port of the API server, from the configuration of kubectl."""
        url = urlsplit(str(self._configuration.host))
        return url.hostname or "", url.port or 443

    def delete(self, pod: str) -> None:
        """Deletes a pod gracefully: its processes first get SIGTERM."""
        self.ask("delete_namespaced_pod", pod, self.namespace)

    def evict(self, pod: str) -> None:
        """Deletes a pod as `kubectl drain` does. Raises KubernetesProblem if a PodDisruptionBudget forbids this."""
        described = {"metadata": {"name": pod, "namespace": self.namespace}}
        self.ask("create_namespaced_pod_eviction", pod, self.namespace, described)

    def events(self, since_s: float, pod: str = "") -> str:
        """Returns the events of the last `since_s` seconds, one on each line. Each line begins with the time.

        Returns only the events of `pod` if it is given, otherwise those of all objects except pods.
        """
        wanted = f"involvedObject.name={pod}" if pod else "involvedObject.kind!=Pod"
        found = self.ask("list_namespaced_event", self.namespace, field_selector=wanted)["items"]
        began = datetime.fromtimestamp(time.time() - since_s, UTC).strftime("%Y-%m-%dT%H:%M:%S")
        lines: list[str] = []
        for each in found:
            # Programs that report events may leave out most fields.
            at = each.get("lastTimestamp") or each.get("eventTime") or each["metadata"]["creationTimestamp"]
            about = each["involvedObject"]
            name = "" if pod else f"{about.get('kind', '')} {about.get('name', '')}: "
            if at >= began:
                message = " ".join(each.get("message", "").split())
                lines.append(f"{at} {EVENT}{name}{each.get('reason', '')}: {message}\n")
        return "".join(sorted(lines))

    def refusal(self, owners: Collection[str]) -> str:
        """Returns why Kubernetes could not create a pod for one of these Jobs or StatefulSets. Returns "" if it could."""
        events = self.ask("list_namespaced_event", self.namespace, field_selector="reason=FailedCreate")[
            "items"
        ]
        return next(
            (each.get("message", "") for each in events if each["involvedObject"].get("name") in owners), ""
        )

    def log(self, pod: Pod, since_s: int, *, previous: bool = False, stamped: bool = False) -> str:
        """Returns the log of a pod's container, or of the container that ran before it. With `stamped`, each line
        begins with its time."""
        return str(
            self.ask(
                "read_namespaced_pod_log",
                pod.name,
                self.namespace,
                container=pod.container,
                since_seconds=max(1, since_s),
                previous=previous,
                timestamps=stamped,
            )
            or ""
        )

    def execute(self, pod: str, container: str, command: Sequence[str]) -> Reply:
        """Runs a command in a container. Raises KubernetesProblem if this is impossible."""
        running = self._stream("exec", pod, container=container, command=[*command], stdout=True, stderr=True)
        running.run_forever(timeout=COMMAND_S)
        running.sock.shutdown()  # the client leaves the socket open
        if running.is_open():
            raise KubernetesProblem(f"A command in the pod {pod} took more than {COMMAND_S:g} s.")
        return Reply(running.returncode, running.read_all())

    def start(self, pod: str, container: str, command: Sequence[str]) -> socket.socket:
        """Starts a command in a container. Returns a socket for its standard input and output (not standard error)."""
        running = self._stream(
            "exec", pod, container=container, command=[*command], stdin=True, stdout=True, stderr=False
        )
        ours, theirs = socket.socketpair()
        _pass_on(running.sock, theirs, 1)
        return ours

    def forward(self, client: socket.socket, pod: str, port: int) -> None:
        """Connects the socket `client` to a port of a pod."""

        def connect() -> None:
            try:
                websocket = self._stream("portforward", pod, ports=str(port)).sock
                for _ in range(PORT_FRAMES):
                    websocket.recv_data_frame()
            except Exception:  # the client sees a broken connection
                client.close()
            else:
                _pass_on(websocket, client, 0)

        threading.Thread(target=connect, daemon=True).start()

    def _stream(self, kind: str, pod: str, **options: Any) -> Any:
        # The SDK's `stream` changes the API client that it uses, so create a new client for each call.
        api = self._sdk.client.CoreV1Api(self._sdk.client.ApiClient(self._configuration))
        method = getattr(api, f"connect_get_namespaced_pod_{kind}")
        try:
            opened = self._connect(method, pod, self.namespace, _preload_content=False, **options)
            if sys.platform == "linux":
                opened.sock.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNANSWERED_MS)
            return opened
        except self._sdk.client.ApiException as problem:
            raise KubernetesProblem(f"No connection to the pod {pod}: {problem.reason}") from None


def _obstacle(state: dict[str, Any], status: dict[str, Any]) -> str:
    """Returns why a container does not run, from its state and the status of its pod. Returns "" if it runs."""
    if "running" in state:
        return ""
    unmet = [each for each in status.get("conditions", ()) if each["status"] == "False"]
    for each in (state.get("waiting", {}), *unmet):
        if "reason" in each:
            return ": ".join(each[key] for key in ("reason", "message") if each.get(key))
    return str(status.get("phase", ""))


def _pass_on(websocket: Any, local: socket.socket, channel: int) -> None:
    """Copies bytes in both directions until one end closes the connection. Runs in a new thread.

    `channel` is the number of the channel with the output. The input has number 0.
    """

    def copy() -> None:
        with (
            contextlib.suppress(Exception),
            contextlib.closing(local),
            selectors.DefaultSelector() as selector,
        ):
            selector.register(websocket.sock, selectors.EVENT_READ)
            selector.register(local, selectors.EVENT_READ)
            while True:
                # Decrypted data may wait in the TLS connection, where the selector does not see it.
                has_more = getattr(websocket.sock, "pending", lambda: 0)()
                ready = [websocket.sock] if has_more else [key.fileobj for key, _ in selector.select()]
                if websocket.sock in ready:
                    opcode, frame = websocket.recv_data_frame(control_frame=True)
                    if opcode == frame.OPCODE_CLOSE:
                        break
                    if opcode in (frame.OPCODE_BINARY, frame.OPCODE_TEXT) and frame.data[0] == channel:
                        local.sendall(frame.data[1:])
                if local in ready:
                    if not (received := local.recv(CHUNK_BYTES)):
                        break
                    websocket.send_binary(b"\0" + received)
        websocket.shutdown()

    threading.Thread(target=copy, name="kubernetes", daemon=True).start()


@cache
def open_cluster(context: str, namespace: str) -> Cluster:
    """Returns a cluster. All runs of this process share it, because the Kubernetes client is slow to load."""
    return Cluster(context, namespace)


@cache
def names_of_pods(context: str, namespace: str, selector: str) -> tuple[str, ...]:
    """Returns the names of the chosen pods. Raises UsageError if there are none."""
    cluster = open_cluster(context, namespace)
    found = cluster.pods(selector)
    if not found:
        listing = sh(t"kubectl --context {context} --namespace {cluster.namespace} get pods --show-labels")
        raise UsageError(
            f"no pod matches --kubernetes {selector}: name a label or a StatefulSet; `{listing}` lists the pods"
        )
    return found
