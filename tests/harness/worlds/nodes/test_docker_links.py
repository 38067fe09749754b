"""The iptables rules that make a partition."""

from sunder.harness.worlds.nodes import diagnosis
from sunder.harness.worlds.nodes.agents import host
from sunder.harness.worlds.nodes.mechanisms import links
from sunder.harness.worlds.nodes.node import Peer

A = Peer("10.213.0.2", "02:42:0a:d5:00:02")
B = Peer("10.213.0.3", "02:42:0a:d5:00:03")


def test_a_dropping_partition_has_a_rule_for_each_source_in_ipv4_and_ipv6() -> None:
    four, six = links.blocking_rules([A, B], "drop")
    assert four == [
        "-s 10.213.0.2/32 -p udp --dport 8009 -j DROP",
        "-s 10.213.0.2/32 -j DROP",
        "-s 10.213.0.3/32 -p udp --dport 8009 -j DROP",
        "-s 10.213.0.3/32 -j DROP",
    ]
    assert six[1] == "-m mac --mac-source 02:42:0a:d5:00:02 -j DROP"


def test_a_partition_blocks_every_address_of_a_node_that_the_receiver_can_do_without() -> None:
    printed = "02:42:0a:d5:00:02\n" + "".join(
        f"address {each}\n"
        for each in ("10.213.0.2", "10.9.0.2", "172.17.0.1", "192.168.0.5", "fd00::2", "$(x)")
    )
    receiver = links.peer_of("10.213.0.3", "address 172.17.0.1\ncaller 192.168.0.5\n")
    four, six = links.blocking_rules([links.peer_of("10.213.0.2", printed).seen_from(receiver)], "drop")
    assert {rule.split()[1] for rule in four} == {"10.213.0.2/32", "10.9.0.2/32"}
    assert "-s fd00::2/128 -j DROP" in six


def test_a_rejecting_partition_lets_only_the_refusals_of_the_other_side_pass() -> None:
    four, _ = links.blocking_rules([A], "reject")
    assert four[1:] == [
        "-s 10.213.0.2/32 -p icmp --icmp-type destination-unreachable -j RETURN",
        "-s 10.213.0.2/32 -p tcp --tcp-flags RST RST -j RETURN",
        "-s 10.213.0.2/32 -p tcp -j REJECT --reject-with tcp-reset",
        "-s 10.213.0.2/32 -j REJECT",
    ]


def test_the_end_of_a_run_removes_every_chain() -> None:
    firewalls = [each for each in diagnosis.MECHANISMS if issubclass(each, links.Firewall)]
    # Kubernetes' own faults have chains too.
    assert {each.chain: each.table for each in firewalls}.items() <= host.CHAINS.items()


LISTING = """\
Chain SUNDER (1 references)
    pkts      bytes target     prot opt in     out     source               destination
      99     2772 DROP       17   --  *      *       10.213.0.2           0.0.0.0/0            udp dpt:8009
      12      720 REJECT     6    --  *      *       10.213.0.2           0.0.0.0/0            reject-with tcp-reset
       3      180 REJECT     0    --  *      *       10.213.0.2           0.0.0.0/0            reject-with icmp-port-unreachable
       5      360 DROP       58   --  *      *       fd00::2              ::/0
 4000000000 9999999999 DROP       0    --  *      *       10.213.0.3           0.0.0.0/0
"""


def test_packets_are_summed_over_all_rules_except_those_for_probes() -> None:
    assert links.blocked_packets(LISTING) == 4000000015
    assert (
        links.blocked_packets("Chain SUNDER (1 references)\n    pkts      bytes target     prot opt in\n")
        == 0
    )
