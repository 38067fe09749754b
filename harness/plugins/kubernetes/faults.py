"""Faults that only Kubernetes has, such as a deleted pod, or a machine that is drained or cut off."""

from string.templatelib import Template
from typing import TYPE_CHECKING, ClassVar, cast

from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.client import Node
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.fault import Fault
from sunder.harness.plugins.kubernetes.world import Kubernetes
from sunder.harness.worlds.nodes.agents.host import BLOCKS

if TYPE_CHECKING:  # every run imports this file, because it knows the names of all faults
    from sunder.harness.plugins.kubernetes.node import PodNode

KUBELET_PORT = 10250
"""The port at which each machine accepts connections from the API server, to run commands in pods and to forward
ports."""


class PodFault(Fault):
    """A fault in the network of a pod or of its machine. The helper pod on the machine ends it if the harness dies."""

    world = Kubernetes
    affects = "links"
    chain: ClassVar[str]
    hooks: ClassVar[tuple[str, ...]] = ("OUTPUT",)

    def rules(self, pod: PodNode) -> list[Template]:
        """Returns the iptables rules that the fault adds to its chain."""
        raise NotImplementedError

    def inject(self, cluster: Cluster, node: Node) -> str:
        pod, chain = pod_of(cluster, node), self.chain
        rules = [t"$command -w -A {chain} {rule};" for rule in self.rules(pod)]
        script = t"""{self.preparation(pod)}
for command in iptables-legacy iptables; do
  $command -w -N {chain} 2>/dev/null || $command -w -F {chain} 2>/dev/null || continue
  for hook in {self.hooks}; do $command -w -D $hook -j {chain} 2>/dev/null; $command -w -I $hook 1 -j {chain} || continue 2; done
  ( set -e; {rules} ) && exit 0
done
exit 1"""
        return self.run(pod, script)

    def heal(self, cluster: Cluster, node: Node) -> str:
        script = t"""
for command in iptables-legacy iptables; do
  for hook in {self.hooks}; do $command -w -D $hook -j {self.chain}; done
  $command -w -F {self.chain}; $command -w -X {self.chain}
done 2>/dev/null
true"""
        return self.run(pod_of(cluster, node), script)

    def preparation(self, pod: PodNode) -> Template:
        """Returns a script to run before the rules are added."""
        return t""

    def run(self, pod: PodNode, script: Template) -> str:
        """Runs a script in the network namespace that the fault changes."""
        return pod.run_beside(script)


class BlockApi(PodFault):
    """The pod cannot reach the API server of Kubernetes."""

    name = "block-api"
    chain = BLOCKS[0]

    def rules(self, pod: PodNode) -> list[Template]:
        return [t"-p tcp -d {address} --dport {port} -j DROP" for address, port in pod.api_servers()]

    def observe(self, cluster: Cluster, node: Node) -> str:
        return api_server_from(pod_of(cluster, node))


class BlockDns(PodFault):
    """The pod gets no answer to its DNS requests."""

    name = "block-dns"
    chain = BLOCKS[1]

    def rules(self, pod: PodNode) -> list[Template]:
        return [t"-p {protocol} --dport 53 -j DROP" for protocol in ("udp", "tcp")]

    def observe(self, cluster: Cluster, node: Node) -> str:
        pod = pod_of(cluster, node)
        # Ask for the name servers of the root domain. Any answer shows that the server is reachable.
        question = r"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\x01"
        return pod.run_beside(
            t"server=$(awk '/^nameserver/ {{ print $2; exit }}' /proc/{pod.pid}/root/etc/resolv.conf)\n"
            t"exec 3<>/dev/udp/$server/53; printf {question} >&3 2>/dev/null\n"
            t"[ $(timeout 2 head -c 1 <&3 2>/dev/null | wc -c) = 1 ] && echo answers || echo silent"
        )


class CutMachine(PodFault):
    """The machine of the pod loses its connection to all other machines, but its pods still reach each other."""

    name = "cut-machine"
    chain = BLOCKS[2]
    hooks = ("INPUT", "OUTPUT", "FORWARD")
    effect_seconds = 10.0

    def rules(self, pod: PodNode) -> list[Template]:
        # The harness needs the connections from the API server to the machine, to end the fault and to forward ports.
        kept = [t"-p tcp --{side}port {KUBELET_PORT} -j RETURN" for side in ("d", "s")]
        if own := pod.own_address():
            port = pod.program.port
            kept += [t"-p tcp -s {own} --dport {port} -j RETURN", t"-p tcp -d {own} --sport {port} -j RETURN"]
        return [*kept, t"-i $outside -j DROP", t"-o $outside -j DROP"]

    def preparation(self, pod: PodNode) -> Template:
        # Never cut off the machine of the harness or of the API server.
        addresses = (pod.own_address(), *(address for address, _ in pod.api_servers()))
        own = [address for address in addresses if address and not address.startswith("127.")]
        return t"""
outside=$(ip -o -4 addr show to {pod.pod.machine_address} | awk '{{ print $2; exit }}')
[ "$outside" ] || {{ echo "the machine has no interface with the address "{pod.pod.machine_address}; exit 1; }}
! grep -qsxE 'kube-apiserver|k3s-server|kubelite' /proc/[0-9]*/comm || {{ echo "this machine runs the API server"; exit 1; }}
for each in {own}; do
  [ -z "$(ip -o -4 addr show to $each | grep -v kube-ipvs)" ] || {{ echo "this machine runs the API server or sunder"; exit 1; }}
done
"""

    def run(self, pod: PodNode, script: Template) -> str:
        return pod.run_on_machine(script)

    def inject(self, cluster: Cluster, node: Node) -> str:
        from sunder.harness.plugins.kubernetes.helpers import CUT_S

        pod_of(cluster, node).extend_lease(CUT_S)
        return super().inject(cluster, node)

    def heal(self, cluster: Cluster, node: Node) -> str:
        pod = pod_of(cluster, node)
        if not pod.machine_was_changed():
            return "it was never cut off"
        super().heal(cluster, node)
        pod.extend_lease(0)
        return "connected"

    def observe(self, cluster: Cluster, node: Node) -> str:
        machine = pod_of(cluster, node).pod.machine
        there = [pod.name for pod in pods_of(cluster) if pod.pod.machine == machine]
        return f"{api_server_from(pod_of(cluster, node))} from {machine} with {', '.join(there)}"


class DeletePod(Fault):
    """The pod is deleted. Kubernetes starts it again, perhaps on another machine."""

    name = "delete-pod"
    world = Kubernetes
    affects = "processes"

    def inject(self, cluster: Cluster, node: Node) -> str:
        return pod_of(cluster, node).delete()

    def observe(self, cluster: Cluster, node: Node) -> str:
        return pod_of(cluster, node).life()


class DrainMachine(Fault):
    """The pods of the database leave the machine of the node, and may not return to it until the fault ends."""

    name = "drain-machine"
    world = Kubernetes
    reverts = False  # the pods stay on their new machines
    effect_seconds = 120.0
    call_seconds = 120.0

    def inject(self, cluster: Cluster, node: Node) -> str:
        return pod_of(cluster, node).drain(pods_of(cluster))

    def heal(self, cluster: Cluster, node: Node) -> str:
        return pod_of(cluster, node).end_drain()

    def observe(self, cluster: Cluster, node: Node) -> str:
        return pod_of(cluster, node).place() or "no machine"


class HangVolume(Fault):
    """Writes to the volume of the pod hang, as if its storage did not answer."""

    name = "hang-volume"
    world = Kubernetes

    def inject(self, cluster: Cluster, node: Node) -> str:
        return pod_of(cluster, node).change_volume("freeze")

    def heal(self, cluster: Cluster, node: Node) -> str:
        return pod_of(cluster, node).thaw_volumes()

    def observe(self, cluster: Cluster, node: Node) -> str:
        return pod_of(cluster, node).change_volume("probe")


def api_server_from(pod: PodNode) -> str:
    """Returns whether the pod can reach the API server."""
    address, port = pod.api_servers()[0]
    connect = sh(t"</dev/tcp/{address}/{port}")
    return pod.run_beside(t"timeout 2 bash -c {connect} 2>/dev/null && echo reachable || echo unreachable")


def pods_of(cluster: Cluster) -> list[PodNode]:
    return [pod_of(cluster, node) for node in cluster.nodes]


def pod_of(cluster: Cluster, node: Node) -> PodNode:
    return cast("PodNode", cluster.running(node.name))


FAULTS = (DeletePod, DrainMachine, CutMachine, BlockApi, BlockDns, HangVolume)
