"""Impairs links between real nodes, and breaks their connections.

Impairments are verified with packet trains, and broken connections with lists of sockets.

On each receiver, iptables rules send the packets of impaired links to a program (agents/traffic.py), with one kernel
queue for each source. The rules are in the chain SUNDER-SHAPE of the table `mangle`. This table comes before `filter`,
so partitions also stop delayed packets. The rules match only the addresses of nodes, so packets of clients are not
affected.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

from sunder.harness.common.tasks import concurrently
from sunder.harness.core.spec.running_world import Support, Unsupported
from sunder.harness.worlds.link_quality import train_ms
from sunder.harness.worlds.links import Impairments
from sunder.harness.worlds.nodes.agent import Agent
from sunder.harness.worlds.nodes.agents import traffic as program
from sunder.harness.worlds.nodes.mechanisms.links import Firewall, create_chain, sources_of, tables
from sunder.harness.worlds.nodes.node import Peer, RunningNode
from sunder.harness.worlds.nodes.observer import send_trains
from sunder.machine.links import Quality, Train
from sunder.nemeses.base import Link
from sunder.nemeses.fault import Evidence
from sunder.nemeses.network import Impair, NetworkFault, ResetConnections, RestoreLinks

CHAIN = program.CHAIN
FIRST_QUEUE = 21_000
"""The number of the first kernel queue. It is high, because other programs usually take small numbers."""

BY_QUEUE = f"NFQUEUE in each receiver's INPUT (chain {CHAIN})"
BY_SOCKET = "ss -K, which destroys the sockets at both ends"
MECHANISM = f"{BY_QUEUE}; connections by ss -K"
NO_QUEUE = "iptables cannot send packets to a program (table mangle, target NFQUEUE)"
REMEDY = (
    "Links cannot be impaired: {}. Load the kernel modules (modprobe iptable_mangle xt_NFQUEUE nfnetlink_queue), and install "
    "python3, iptables and iproute2."
)
NO_RESETS = (
    "Connections cannot be broken, because the kernel lacks CONFIG_INET_DIAG_DESTROY or the module tcp_diag."
)


def queueing_rules(sources: Mapping[int, Peer]) -> tuple[list[str], list[str]]:
    """Returns the IPv4 and IPv6 rules that queue packets. `sources` maps queue numbers to sending nodes.

    >>> queueing_rules({21000: Peer("10.1.0.3", "02:42:0a:01:00:03")})[0]
    ['! -i lo -s 10.1.0.3/32 -j NFQUEUE --queue-num 21000 --queue-bypass']
    """
    queue = "-j NFQUEUE --queue-num {} --queue-bypass"
    # Skip the loopback interface, through which duplicated packets arrive. They must not be delayed again.
    matches = {queue.format(number): sources_of(peer) for number, peer in sources.items()}
    ipv4 = [f"! -i lo {match} {target}" for target, (four, _) in matches.items() for match in four]
    ipv6 = [f"{match} {target}" for target, (_, six) in matches.items() for match in six]
    return ipv4, ipv6


def _pairs(listing: str) -> set[str]:
    return {" ".join(line.split()[2:4]) for line in listing.strip().splitlines() if len(line.split()) >= 4}


class Traffic(Firewall):
    families = ("network",)
    table, chain = "mangle", CHAIN
    probe = create_chain(table, chain, t"-j NFQUEUE --queue-num 1 --queue-bypass")

    def __post_init__(self) -> None:
        super().__post_init__()
        self._impairments = Impairments(BY_QUEUE, self.now_ns, self._replace, self._trains)
        self._hit: Counter[str] = Counter()
        """How many packets were affected before the rules were last renewed. A renewal resets the counters on the
        nodes.
        """

    @staticmethod
    def supports(printed: str) -> dict[str, Support]:
        if not tables(printed).ipv4:
            return {"network": Support("network", remedy=REMEDY.format(NO_QUEUE))}
        return {"network": Support("network", MECHANISM)}

    async def inject(self, fault: NetworkFault) -> Evidence:
        match fault:
            case Impair() | RestoreLinks():
                return await self._impairments.inject(fault)
            case ResetConnections(links):
                return await self._reset(links)

    async def _replace(self, fault: Impair | None) -> Counter[str]:
        """Impairs the links of this fault, and repairs all other links. Returns how many packets the previous
        impairment has affected."""
        queues = {name: FIRST_QUEUE + index for index, name in enumerate(self.nodes)}
        figures: dict[str, float] = {}
        if fault is not None:
            figures = {name: getattr(fault, name) for name in program.FIGURES if getattr(fault, name)}
        for node in self.nodes.values():
            node.late_ms = fault.delay_ms + fault.jitter_ms if fault is not None else 0

        async def impair(node: RunningNode) -> None:
            agent = Agent(node, "traffic")
            await agent.ensure_running()
            names = sorted({a for a, b in fault.links if b == node.name}) if fault is not None else []
            sources = {queues[a]: self.nodes[a].peer.seen_from(node.peer) for a in names}
            # Create the queues before the rules. If a rule's queue does not exist, the packets are not affected.
            answer = await agent.ask(queues=dict.fromkeys(sources, figures))
            await node.remote.check_output(self._replace_rules(node.name, queueing_rules(sources)))
            self._hit.update(answer["hit"])

        await concurrently(impair(node) for node in self.nodes.values() if node.has_network)
        hit, self._hit = self._hit, Counter()
        return hit

    async def _trains(self, sent: Train, fault: Impair | None, dead: frozenset[Link]) -> dict[Link, Quality]:
        return (await send_trains(self.nodes, sent, dead, longest_ms(fault, sent) if fault else 0)).links

    async def _reset(self, links: Iterable[Link]) -> Evidence:
        peers: dict[str, set[str]] = {}
        for a, b in links:
            if not (self.nodes[a].has_network and self.nodes[b].has_network):
                continue
            peers.setdefault(a, set()).add(b)
            peers.setdefault(b, set()).add(a)

        async def reset(name: str) -> tuple[set[str], set[str]]:
            """Breaks a node's connections with its peers. Returns its connections before and after this."""
            others = [self.nodes[each].peer.seen_from(self.nodes[name].peer) for each in sorted(peers[name])]
            addresses = [each for peer in others for each in (*peer.ipv4, *map("[{}]".format, peer.ipv6))]
            where = f"( {' or '.join(f'dst {each}' for each in addresses)} )"
            listing = t"ss -Htn state established {where}"
            printed = await self.nodes[name].remote.check_output(
                t"{listing}; echo ==; ss -K -Htn {where} >/dev/null; {listing}"
            )
            before, _, after = printed.partition("==")
            return _pairs(before), _pairs(after)

        listed = await concurrently(map(reset, peers))
        injected_ns = self.now_ns()
        existed: dict[str, int] = {}
        left: dict[str, int] = {}
        broken: set[frozenset[str]] = set()
        for name, (before, after) in zip(peers, listed, strict=True):
            existed[name], left[name] = len(before), len(before & after)
            broken |= {frozenset(each.split()) for each in before - after}
        if any(existed.values()) and not broken:
            raise Unsupported(NO_RESETS)
        return Evidence(
            verified=bool(broken) and not any(left.values()),
            mechanism=BY_SOCKET,
            injected_ns=injected_ns,
            verified_ns=self.now_ns(),
            before={"connections": existed},
            after={"connections": left},
            fired=len(broken),
        )

    async def _renew(self) -> None:
        if self._impairments.active is not None:
            self._hit = await self._replace(self._impairments.active)


def longest_ms(fault: Impair, sent: Train) -> float:
    """Returns the greatest delay that the last packet of a train can have."""
    backlog_ms = program.BACKLOG_NS_MAX / 1e6 if fault.bandwidth_kbit else 0
    reorder_ms = program.REORDER_NS_MAX / 1e6 if fault.reorder_percent else 0
    return fault.delay_ms + fault.jitter_ms + reorder_ms + max(train_ms(fault, sent), backlog_ms)
