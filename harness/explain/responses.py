"""Traces a response back through the nodes that forwarded it, to the node that produced it."""

from itertools import islice
from typing import NamedTuple

from sunder.harness.common.wording import clock, duration, items, join_items
from sunder.harness.explain.case import Case, Finding, list_values
from sunder.harness.explain.conversations import REACTION_NS, SEARCHED_MAX, Traffic
from sunder.harness.explain.values import Pattern
from sunder.history.history import Operation
from sunder.timeline.operations import READS, get_written_value

HOPS_MAX, MESSAGES_MAX = 4, 6


class Origin(NamedTuple):
    """The message in which a node first sent an answer, and the time at which that node got the request."""

    answer: int
    asked_ns: int
    relays: tuple[str, ...] = ()
    """The nodes that only forwarded the answer."""


def find(case: Case) -> Finding:
    """Finds the node that produced the wrong answer (`case.wrong`), and the messages that it received just before."""
    op, traffic, events = case.wrong, case.traffic, case.events
    assert op is not None and op.node, case.anomaly
    doubts = _describe_other_reading(case, op)
    if (origin := find_origin(case, op)) is None:
        return Finding(clues=doubts, at_ns=op.end_ns)
    answer = events[origin.answer]
    passed = f", and {join_items(origin.relays, HOPS_MAX)} only passed it on" if origin.relays else ""
    clues = [
        f"{answer.node} made the answer `{case.wording.describe(op)}` at {clock(answer.at_ns)}{passed}.",
        *doubts,
    ]
    heard = traffic.list_arrivals(answer.node, origin.asked_ns, answer.at_ns)
    if not heard and traffic.nodes[1:]:
        earlier = traffic.find_last_arrival(answer.node, answer.at_ns)
        quiet_ns = 0 if earlier is None else origin.asked_ns - traffic.read_arrival_ns(earlier)
        since = f", nor in the {duration(quiet_ns)} before" if quiet_ns > REACTION_NS else ""
        clues.append(f"No message of another node reached it between the request and the answer{since}.")
        heard = [] if earlier is None else [earlier]
    own = (at for at in reversed(heard) if len(heard) == 1 or not case.is_other_work(at))
    exchanged = traffic.add_questions(islice(own, MESSAGES_MAX))
    return case.blame(origin.answer, clues, exchanged)


def _describe_other_reading(case: Case, read: Operation) -> list[str]:
    """Returns a clue if the read may be right after all, and a compare-and-set may be wrong instead.

    That is possible if the read returned the value of a compare-and-set that was concurrent with the missed write.
    """
    if (write := case.write) is None or read.f not in READS:
        return []
    shown = items(read.value) or [read.value]
    swaps = (o for o in case.witness if (o.f, o.type, o.key) == ("cas", "ok", write.key) and o is not write)
    return [
        f"The history allows a second reading: this answer is right, and `{case.wording.request(o)}` "
        f"wrongly succeeded after `{case.wording.request(write)}`. The two ran at the same time."
        for o in swaps
        if get_written_value(o) in shown and o.index < write.end and write.index < o.end
    ][:1]


def find_origin(case: Case, op: Operation) -> Origin | None:
    """Returns where the answer to an operation was produced, or None if the capture does not contain the answer."""
    traffic = case.traffic
    if (answer := traffic.find_answer(op)) is None:
        return None
    origin = Origin(answer, op.invoke.time)
    written = [op.invoke.value] if op.f not in READS else list_values(case.list_writes(op.key))
    while len(origin.relays) < HOPS_MAX and (hop := _find_hop(traffic, op, Pattern(op.key, written), origin)):
        request, reply = hop
        relays = (*origin.relays, case.events[origin.answer].node)
        origin = Origin(reply, traffic.read_arrival_ns(request), relays)
    return origin


def _find_hop(traffic: Traffic, op: Operation, written: Pattern, origin: Origin) -> tuple[int, int] | None:
    """If the node of `origin` only forwarded the operation, returns the forwarded request and its reply. Otherwise returns None.

    A forwarding node asks exactly one other node, and answers as soon as it has the reply. Replication of a write looks
    different: the node stores the write first, or sends it to several nodes, or sends it to a node that neither stores
    nor forwards it.
    """
    events, answer, is_read = traffic.events, traffic.events[origin.answer], op.f in READS
    during = [
        *islice(
            (at for at in traffic.between(origin.asked_ns, answer.at_ns) if at < origin.answer), SEARCHED_MAX
        )
    ]
    carrying = {at for at in during if traffic.has_value(at, written)}
    own = [at for at in during if events[at].node == answer.node]
    sent = [at for at in own if traffic.is_between_nodes(at) and events[at].target not in origin.relays]
    if is_read:
        sent = [at for at in sent if at not in carrying and traffic.has_key(at, written)]
    else:
        sent = [at for at in sent if at in carrying]
    if len({events[at].target for at in sent}) != 1:
        return None
    if not is_read:
        is_stored_first = any(at in carrying and events[at].kind == "write" and at < sent[0] for at in own)
        target = events[sent[0]].target
        if is_stored_first or not any(events[at].node == target for at in carrying):
            return None
    inputs = traffic.list_inputs(answer.node, answer.at_ns)
    hops = [(at, reply) for at in sent if (reply := traffic.find_reply(at)) is not None and reply in inputs]
    same = [each for each in hops if traffic.describe(each[1]) == traffic.describe(origin.answer)]
    return (same or hops)[-1] if hops else None
