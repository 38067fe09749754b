"""Cuts links between nodes with iptables, and checks the effect by probing every link.

The rules are in the chain SUNDER of the receiving node. The module traffic.py uses another chain for impaired links.
`iptables-restore --noflush` replaces all rules of one chain atomically.

The rules match every address of the sending node, in all its networks. IPv6 rules also match its hardware address, because
a node may get new IPv6 addresses at any time. Packets from clients are never blocked. The rules count the packets of the
database that they stop, which proves that the database had no other path.
"""

import re
from collections.abc import Collection, Iterable
from string.templatelib import Template
from typing import ClassVar, NamedTuple

from sunder.harness.common.tasks import concurrently
from sunder.harness.core.spec.running_world import Support
from sunder.harness.worlds.links import PartitionFaults
from sunder.harness.worlds.nodes.agent import Agent
from sunder.harness.worlds.nodes.agents.traffic import TRAIN_PORT
from sunder.harness.worlds.nodes.mechanism import Mechanism, common
from sunder.harness.worlds.nodes.node import Peer, RunningNode
from sunder.harness.worlds.nodes.observer import probe_links
from sunder.nemeses.base import Link
from sunder.nemeses.fault import Evidence
from sunder.nemeses.partition import Mode, PartitionFault

CHAIN = "SUNDER"
MECHANISM = "iptables chain SUNDER in each receiver's INPUT"

ADDRESSES = """\
ip -o addr show 2>/dev/null | awk '$2 != "lo" { sub("/.*", "", $4); print "address", $4 }'
[ ! -d /run/sshd ] || ss -Htnp state established |
  awk '/"sshd/ { sub(":[0-9]+$", "", $4); gsub(/[][]|::ffff:|%.*/, "", $4); print "caller", $4 }'"""
"""Prints the addresses of a node, and those of its SSH clients."""

PROBES = f"-p udp --dport {TRAIN_PORT} -j DROP"
"""The iptables rule that drops the harness's own datagrams. It comes first, so that the next rule counts only other packets."""


class Tables(NamedTuple):
    """The iptables commands that work on a node, such as `iptables-legacy`. Empty if none works."""

    ipv4: str
    ipv6: str


class Firewall(Mechanism):
    """A mechanism that has an iptables chain on every node."""

    table: ClassVar[str]
    chain: ClassVar[str]

    def __post_init__(self) -> None:
        self._tables: dict[str, Tables] = {}

    async def set_up(self) -> None:
        await concurrently(map(self._create_chain, self.nodes.values()))
        self.supported = common({name: self.supports(each.ipv4) for name, each in self._tables.items()})

    async def put_back(self, node: RunningNode) -> None:
        """Creates the chain again after a restart, if the restart has removed it."""
        if not node.keeps_network:
            await self._create_chain(node)
            await self._renew()

    async def follow_addresses(self) -> None:
        await self._renew()

    async def _create_chain(self, node: RunningNode) -> None:
        self._tables[node.name] = tables((await node.remote.run(self.probe)).output)

    async def _renew(self) -> None:
        """Adds the rules of the active fault again."""
        raise NotImplementedError

    def _replace_rules(self, node: str, rules: tuple[list[str], list[str]]) -> Template:
        """Returns a bash script that replaces the IPv4 and the IPv6 rules of the chain."""
        chain, steps = self.chain, list[Template]()
        for command, added in zip(self._tables[node], rules, strict=True):
            if command:
                lines = [f"*{self.table}", f":{chain} - [0:0]", *(f"-A {chain} {rule}" for rule in added)]
                steps.append(
                    t"{command}-restore --noflush -w <<<{'\n'.join([*lines, 'COMMIT'])} || failed=1;"
                )
        return t'failed=; {steps} [ -z "$failed" ]'


def create_chain(table: str, chain: str, rule: Template = t"") -> Template:
    """Returns a bash script that creates a chain for IPv4 and one for IPv6. For each, it prints the iptables command
    that works, or `none`. `tables` reads this output.

    A command works if it can add `rule` to the chain. The script replaces an older chain with the same name. It prefers
    iptables-legacy, which is much faster.
    """
    return t"""\
create() {{
  for command in "$@"; do
    table="$command -w -t "{table}
    $table -D INPUT -j {chain}; $table -F {chain}; $table -X {chain}
    $table -N {chain} && $table -A {chain} {rule} && $table -F {chain} && $table -I INPUT 1 -j {chain} && echo $command && return
  done 2>/dev/null
  echo none
}}
create iptables-legacy iptables
if grep -qsv ' lo$' /proc/net/if_inet6
then create ip6tables-legacy ip6tables
else echo none
fi"""


def tables(printed: str) -> Tables:
    """Reads the output of `create_chain`."""
    ipv4, ipv6 = ("" if word == "none" else word for word in [*printed.split(), "none", "none"][:2])
    return Tables(ipv4, ipv6)


class Partitioner(Firewall):
    families = ("partition",)
    table, chain = "filter", CHAIN
    probe = create_chain(table, chain)

    def __post_init__(self) -> None:
        super().__post_init__()
        self._faults = PartitionFaults(MECHANISM, self.now_ns, self._replace, self._carrying)
        self._stopped = 0
        """How many packets were stopped before the rules were last renewed. A renewal resets the counters."""

    @staticmethod
    def supports(printed: str) -> dict[str, Support]:
        if tables(printed).ipv4:
            return {"partition": Support("partition", MECHANISM)}
        remedy = (
            "iptables does not work on the nodes: load the kernel modules on this machine (modprobe nf_tables ip_tables), and allow "
            "containers to use NET_ADMIN."
        )
        return {"partition": Support("partition", remedy=remedy)}

    async def _create_chain(self, node: RunningNode) -> None:
        await super()._create_chain(node)
        printed = await node.remote.run(  # without the command `ip`, the interface is taken to be eth0
            t"link=$(ip -o -4 addr show to {node.address} 2>/dev/null | awk '{{ print $2; exit }}')\n"
            t"cat /sys/class/net/${{link:-eth0}}/address\n{ADDRESSES:raw}"
        )
        node.peer = peer_of(node.address, printed.output)
        agent = Agent(node, "traffic")  # measures the links
        await agent.ensure_running()
        await agent.ask()

    async def inject(self, fault: PartitionFault) -> Evidence:
        return await self._faults.inject(fault)

    @property
    def blocked(self) -> frozenset[Link]:
        return self._faults.blocked

    async def _renew(self) -> None:
        if self.blocked:
            self._stopped = await self._replace(self.blocked, self._faults.mode)

    async def _replace(self, blocked: frozenset[Link], mode: Mode) -> int:
        """Replaces the rules on all nodes. Returns the number of packets that the old rules blocked."""
        listings = await concurrently(
            node.remote.check_output(self._script(node.name, blocked, mode))
            for node in self.nodes.values()
            if node.has_network
        )
        earlier, self._stopped = self._stopped, 0
        return earlier + sum(map(blocked_packets, listings))

    def _script(self, node: str, blocked: frozenset[Link], mode: Mode) -> Template:
        """Returns a bash script that prints the counters of the node's old rules, and then replaces the rules."""
        lists = [t"{command} -w -nvxL {CHAIN};" for command in self._tables[node] if command and self.blocked]
        sources = [self.nodes[source].peer for source in blocked_sources(blocked, node)]
        rules = blocking_rules([each.seen_from(self.nodes[node].peer) for each in sources], mode)
        return t"{lists} {self._replace_rules(node, rules)}"

    async def _carrying(self, expected_lost: Collection[Link]) -> dict[Link, bool]:
        probed = await probe_links(self.nodes, expected_lost)
        return {link: not seen.dead for link, seen in probed.links.items()}


def peer_of(address: str, printed: str) -> Peer:
    """Reads a hardware address and the output of ADDRESSES. Ignores all else, because the addresses go into rules."""
    macs = re.findall(r"(?m)^(?:[0-9a-f]{2}:){5}[0-9a-f]{2}$", printed)
    own, callers = (re.findall(rf"(?m)^{word} ([0-9a-f.:]+)$", printed) for word in ("address", "caller"))
    others = tuple(each for each in dict.fromkeys(own) if each != address)
    return Peer(address, next(iter(macs), ""), others, tuple(callers))


def sources_of(peer: Peer) -> tuple[list[str], list[str]]:
    """Returns the conditions of the IPv4 and IPv6 rules that match all packets from a node."""
    by_hardware = [f"-m mac --mac-source {peer.mac}"] if peer.mac else []
    return [f"-s {each}/32" for each in peer.ipv4], [*by_hardware, *(f"-s {each}/128" for each in peer.ipv6)]


def blocked_sources(blocked: Iterable[Link], node: str) -> list[str]:
    """Returns the nodes whose packets to `node` are blocked."""
    return sorted(source for source, destination in blocked if destination == node)


def blocking_rules(sources: Iterable[Peer], mode: Mode) -> tuple[list[str], list[str]]:
    """Returns the IPv4 and IPv6 rules that block packets from `sources`.

    >>> blocking_rules([Peer("10.1.0.3", "02:42:0a:01:00:03")], "drop")[0]
    ['-s 10.1.0.3/32 -p udp --dport 8009 -j DROP', '-s 10.1.0.3/32 -j DROP']
    """

    def verdicts(icmp: str) -> list[str]:
        # The kernel itself sends ICMPv6 for neighbour discovery. A separate rule keeps these packets out of the count.
        of_kernel = [f"-p {icmp} -j DROP"] if icmp == "icmpv6" else []
        if mode != "reject":
            return [*of_kernel, "-j DROP"]
        # Accept the packets with which the other node refuses connections. Without them, connections would time out
        # instead of being refused if both directions are cut.
        refusals = [f"-p {icmp} --{icmp}-type destination-unreachable", "-p tcp --tcp-flags RST RST"]
        return [
            *(f"{refusal} -j RETURN" for refusal in refusals),
            *of_kernel,
            "-p tcp -j REJECT --reject-with tcp-reset",
            "-j REJECT",
        ]

    matches = [sources_of(peer) for peer in sources]
    ipv4 = [
        f"{match} {each}" for four, _ in matches for match in four for each in [PROBES, *verdicts("icmp")]
    ]
    ipv6 = [f"{match} {each}" for _, six in matches for match in six for each in verdicts("icmpv6")]
    return ipv4, ipv6


def blocked_packets(listing: str) -> int:
    """Adds up the packets in the output of `iptables -nvxL`, except for the harness's own packets and ICMPv6.

    >>> blocked_packets('''Chain SUNDER (1 references)
    ...     pkts      bytes target     prot opt in     out     source               destination
    ...        3       84 DROP       17   --  *      *       10.1.0.3             0.0.0.0/0     udp dpt:8009
    ...        7      588 DROP       0    --  *      *       10.1.0.3             0.0.0.0/0''')
    7
    """
    caught = re.findall(
        r"(?m)^\s*(\d+)\s+\d+\s+(?:DROP|REJECT)\b(?!\s+(?:58|icmpv6|ipv6-icmp)\b)(.*)$", listing
    )
    return sum(int(count) for count, rest in caught if f"dpt:{TRAIN_PORT}" not in rest)
