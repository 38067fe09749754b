"""Uses running pods as the nodes of a test, and ends all faults in them afterwards."""

import contextlib
import logging
import time
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.shell_commands import sh
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.logs.log_lines import OPERATOR
from sunder.harness.core.spec.running_world import UNMOVABLE, Support
from sunder.harness.plugins.kubernetes.api_server import Cluster, KubernetesProblem, Pod, open_cluster
from sunder.harness.plugins.kubernetes.helpers import CUT_S, HEAL_S, START_S, Helpers
from sunder.harness.plugins.kubernetes.manifest import Objects
from sunder.harness.plugins.kubernetes.node import PodNode, PodShell
from sunder.harness.worlds.nodes import diagnosis
from sunder.harness.worlds.nodes.agents.traffic import TRAIN_PORT
from sunder.harness.worlds.nodes.lease import Tunnel
from sunder.harness.worlds.nodes.mechanism import common
from sunder.harness.worlds.nodes.mechanisms.disks import Disks
from sunder.harness.worlds.nodes.node import RunningNode, connection_problem
from sunder.harness.worlds.nodes.observer import probe_links
from sunder.harness.worlds.nodes.program import Program
from sunder.harness.worlds.nodes.provider import Provider
from sunder.harness.worlds.processes import mechanisms
from sunder.nemeses.fault import FAMILIES

LOGGER = logging.getLogger(__name__)

TRY_S = 60.0

NO_FAILPOINTS = "sunder puts no breakpoints into the programs of pods: use --world docker"


class Pods(Provider):
    def __init__(
        self,
        nodes: Iterable[str],
        run_folder: Path,
        cluster: Cluster,
        image: str,
        families: tuple[str, ...] = (),
        service: str = "",
        operator: str = "",
        manifest: str = "",
    ) -> None:
        """`nodes` are the names of pods. `image` is the image of the pods that inject the faults.

        Clients connect to `service` if it is given. `operator` is the namespace and the name of the Deployment whose
        log the report shows. `manifest` is a file with the objects to create for this run. Without it, the pods must
        already be running.
        """
        super().__init__(nodes, run_folder)
        self._cluster = cluster
        self._families = families
        self._service = service
        self._operator = operator
        self.other_logs = (OPERATOR,) if operator else ()
        self._helpers = Helpers(cluster, self.run_id, image, self._nodes)
        self._objects = Objects(cluster, manifest, self.run_id, self._nodes) if manifest else None
        self._made: dict[str, PodNode] = {}
        self._tunnels: list[Tunnel] = []
        self._is_clean = True
        self._began = time.monotonic()

    def examine(self) -> dict[str, Support]:
        """Returns the faults that usually work. `prepare` tries them on the machines."""
        supports = {
            family: Support(family, "a privileged pod on the machine of the node") for family in FAMILIES
        }
        processes = mechanisms(PodNode.mechanisms)
        supports |= {family: Support(family, mechanism) for family, mechanism in processes.items()}
        supports[UNMOVABLE.family] = UNMOVABLE
        supports["failpoint"] = Support("failpoint", remedy=NO_FAILPOINTS)
        remedy = "disk faults could destroy the data of pods that sunder did not create"
        return supports | {family: Support(family, remedy=remedy) for family in Disks.families}

    async def prepare(self) -> dict[str, str]:
        self._folder.mkdir(parents=True, exist_ok=True)
        if self._operator:
            await limits.in_thread(TRY_S, self._operator_pods)
        await limits.in_thread(None, self._helpers.wait_for_others)
        if self._objects:
            await limits.in_thread(None, self._objects.must_be_new)
        self._is_clean = False
        if self._objects:
            await self._change(limits.in_thread(TRY_S, self._objects.create))
            await limits.in_thread(None, self._objects.wait_until_running)
        pods = {node: await limits.in_thread(TRY_S, self._pod, node) for node in self._nodes}
        for machine in dict.fromkeys(pod.machine for pod in pods.values()):
            await self._change(limits.in_thread(START_S + TRY_S, self._helpers.start, machine))
        await self._try_faults({pod.machine: pod for pod in pods.values()}.values())
        return {node: pod.address for node, pod in pods.items()}

    async def machine(self, node: str, program: Program) -> PodNode:
        pod = await limits.in_thread(TRY_S, self._pod, node, program.port)
        made = self._made[node] = PodNode(pod, self._helpers, program)
        await made.launch()
        if await connection_problem(pod.address, program.port):
            # This machine is not in the network of the pods, or the database is not ready yet.
            forward = partial(self._cluster.forward, pod=node, port=program.port)
            self._tunnels.append(Tunnel(node, forward))
            made.tunnel_port = self._tunnels[-1].port
        if self._service:
            # Clients always connect from the machine where the pod is now, even if the pod moves to another one.
            serve = partial(self._helpers.serve, pod.machine, self._service, program.port)
            self._tunnels.append(Tunnel(self._service, await limits.in_thread(START_S, serve)))
            made.service_port = self._tunnels[-1].port
        return made

    async def check(self, nodes: Mapping[str, RunningNode]) -> None:
        # The iptables rules of a partition match the addresses of pods, so they miss packets that went through NAT.
        seen = await probe_links(nodes)
        if lost := [f"{a} to {b}" for (a, b), quality in seen.links.items() if quality.dead]:
            raise KubernetesProblem(
                f"Packets from {', '.join(lost)} do not arrive with the address of their pod, so partitions would not work: allow "
                f"UDP port {TRAIN_PORT} between the pods in your network policies, and turn off NAT between them."
            )

    async def copy_log(self, node: str) -> None:
        if node == OPERATOR:
            try:
                log = await limits.in_thread(TRY_S, self._operator_log)
            except (NodeProblem, TimeoutError) as trouble:
                log = f"the log could not be read: {trouble}\n"
            self.log(node).write_text(log)
            return
        made = self._made.get(node)
        if made is None:
            return
        try:
            await made.fetch_lines(is_whole=True)
            # Add the events to the log, because the report shows the log lines from around each anomaly.
            events = await made.events()
        except NodeProblem as trouble:
            self.unread[node] = str(trouble)
            events = f"the log could not be read: {trouble}\n"
        lines = sorted(made.lines, key=lambda line: line.partition(" ")[0])
        self._save_log(node, "\n".join(lines).encode())
        with self.log(node).open("a") as file:
            file.write(events)

    async def take_log(self, node: str) -> bytes:
        """Asks only for the new lines, and not for events."""
        made = self._made[node]
        with contextlib.suppress(NodeProblem):  # `collect` reports a log that cannot be read
            await made.fetch_lines(is_whole=False)
        lines = [*made.lines]
        new, self._taken[node] = lines[self._taken.get(node, 0) :], len(lines)
        return "".join(f"{line.partition(' ')[2]}\n" for line in new).encode()

    def _operator_pods(self) -> list[tuple[Cluster, Pod]]:
        """Returns the pods of the operator, each with the `Cluster` of its namespace. Raises KubernetesProblem if there
        are none.
        """
        namespace, _, name = self._operator.rpartition("/")
        cluster = open_cluster(self._cluster.context, namespace or self._cluster.namespace)
        found = [
            (cluster, pod) for each in cluster.pods(name, of_deployment=True) if (pod := cluster.pod(each))
        ]
        if not found:
            raise KubernetesProblem(
                f"--set operator={self._operator} has no pods: give the namespace and the name of a Deployment, such as "
                f"cnpg-system/cnpg-controller-manager. `{sh(t'kubectl --context {cluster.context} get deployments -A')}` lists them."
            )
        return found

    def _operator_log(self) -> str:
        """Returns what the operator has printed, and the events of all objects except pods."""
        since_s = int(time.monotonic() - self._began) + 1
        parts: list[str] = []
        for cluster, pod in self._operator_pods():
            for previous in (True, False):
                with contextlib.suppress(
                    KubernetesProblem
                ):  # there is no previous container, or its machine is cut off
                    parts.append(cluster.log(pod, since_s, previous=previous))
        return "".join([*parts, self._cluster.events(since_s)])

    def release(self) -> None:
        while self._tunnels:
            self._tunnels.pop().close()
        if self._is_clean:
            return
        self._is_clean = True  # further calls would only fail in the same way
        if self._objects:
            self._objects.ended.set()
        try:
            if limits.call_with_limit(2 * HEAL_S, self._helpers.end) and (
                not self._objects or self._objects.end()
            ):
                return
            problem = "they still run"
        except (NodeProblem, TimeoutError) as trouble:
            problem = str(trouble) or "no answer"
        LOGGER.warning(
            "The pods that sunder has started could not be removed (%s). They end all faults within %g s, and then disappear.",
            problem,
            CUT_S,
        )

    def _pod(self, node: str, port: int = 0) -> Pod:
        """Returns a node's pod. Raises KubernetesProblem if the pod does not run, or if its network is unsuitable."""
        pod = self._cluster.pod(node, port)
        if pod is None or not pod.address:
            raise KubernetesProblem(f"The pod {node} is not running: `kubectl describe pod {node}` says why.")
        if ":" in pod.address:
            raise KubernetesProblem(f"The pod {node} has only an IPv6 address, but partitions need IPv4.")
        if pod.shares_network:
            raise KubernetesProblem(
                f"The pod {node} uses the network of its machine (`hostNetwork`), so faults would hit the whole machine: give it "
                "a network of its own."
            )
        return pod

    async def _try_faults(self, pods: Iterable[Pod]) -> None:
        """Tries the faults of this run on each machine. Raises KubernetesProblem if one does not work."""

        async def attempt(pod: Pod) -> tuple[str, dict[str, Support]]:
            with contextlib.closing(PodShell(pod, self._helpers)) as shell:
                return pod.machine, await diagnosis.try_faults(shell)

        found = common(dict(await concurrently(map(attempt, pods))))
        wanted = [
            found[family] for family in self._families if family in found and family not in Disks.families
        ]
        if missing := [each for each in wanted if not each.mechanism]:
            raise KubernetesProblem(
                f"{', '.join(each.family for each in missing)} cannot be injected: {' '.join(each.remedy for each in missing)}"
            )
