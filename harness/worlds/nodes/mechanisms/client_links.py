"""Cuts nodes off from clients, but not from other nodes. Each node has an iptables chain for this."""

from collections.abc import Mapping

from sunder.harness.common.tasks import concurrently, from_each
from sunder.harness.core.spec.running_world import Support
from sunder.harness.worlds.nodes.mechanisms.links import Firewall, create_chain, sources_of, tables
from sunder.harness.worlds.nodes.node import SILENT, RunningNode, connection_problem
from sunder.nemeses.client import ClientLinkFault, CutOffClients
from sunder.nemeses.fault import Evidence

CHAIN = "SUNDER-CLIENTS"

ATTEMPTS = 5
"""How often to connect to a node after a heal. On a busy machine, one attempt may time out."""


class ClientLinks(Firewall):
    families = ("client",)
    table, chain = "filter", CHAIN
    probe = create_chain(table, chain)
    mechanism = f"iptables chain {CHAIN} in each node's INPUT"

    def __post_init__(self) -> None:
        super().__post_init__()
        self._cut: tuple[str, ...] = ()
        self._unreached: tuple[str, ...] = ()
        """The nodes that clients could not reach after the last heal."""

    @staticmethod
    def supports(printed: str) -> dict[str, Support]:
        mechanism = "SIGSTOP or SIGKILL for clients, or iptables rules on the nodes that block them"
        remedy = "iptables does not work on the nodes: allow containers to use NET_ADMIN."
        works = bool(tables(printed).ipv4)
        return {"client": Support("client", mechanism) if works else Support("client", remedy=remedy)}

    async def inject(self, fault: ClientLinkFault) -> Evidence:
        """Cuts clients off from these nodes, and reconnects them to all others. A cut is verified if none of these
        nodes accepts connections any more, and at least one did before. A heal is verified if they answer again.
        """
        cuts = isinstance(fault, CutOffClients)
        nodes = [self.nodes[name] for name in (fault.nodes if cuts else (*self._cut, *self._unreached))]
        before = await self._problems(nodes)
        self._cut = fault.nodes if cuts else ()
        for name, node in self.nodes.items():
            node.is_cut_off = name in self._cut
        await self._renew()
        injected_ns = self.now_ns()
        after = await self._problems(nodes)
        if not cuts:
            self._unreached = tuple([node.name for node in nodes if await _drops_clients(node)])
        verified = all(after.values()) and not all(before.values()) if cuts else not self._unreached
        return Evidence(
            verified,
            self.mechanism,
            injected_ns,
            self.now_ns(),
            _describe_problems(before),
            _describe_problems(after),
        )

    async def _problems(self, nodes: list[RunningNode]) -> dict[str, str]:
        return await from_each(nodes, lambda node: connection_problem(*node.endpoint))

    async def _renew(self) -> None:
        await concurrently(
            node.remote.run(self._replace_rules(name, self._rules(node) if name in self._cut else ([], [])))
            for name, node in self.nodes.items()
            if node.has_network
        )

    def _rules(self, node: RunningNode) -> tuple[list[str], list[str]]:
        """Returns the IPv4 and IPv6 rules that close the port for all but the nodes."""
        peers = [sources_of(each.peer) for each in self.nodes.values()]
        ipv4, ipv6 = (
            [
                "-i lo -j RETURN",
                *(f"{match} -j RETURN" for peer in peers for match in peer[version]),
                f"-p tcp --dport {node.program.port} -j DROP",
            ]
            for version in (0, 1)
        )
        return ipv4, ipv6


async def _drops_clients(node: RunningNode) -> bool:
    """Whether a node runs, but neither accepts nor refuses connections."""
    for _ in range(ATTEMPTS):
        if await node.state() != "running" or SILENT not in await connection_problem(*node.endpoint):
            return False
    return True


def _describe_problems(problems: Mapping[str, str]) -> dict[str, object]:
    return {name: problem or "accepts clients" for name, problem in problems.items()}
