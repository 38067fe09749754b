"""Describes a fault in a few words: a label for the whole fault, and its effect on each node."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache

import msgspec

from sunder.harness.common.wording import cut, duration, join_with_and, plain
from sunder.history.history import Operation
from sunder.history.values import as_mapping
from sunder.nemeses import fault as faults
from sunder.nemeses.base import Link
from sunder.nemeses.failpoint import FailpointFault, describe_injection

TEXT_MAX = 160

_list_fields = cache(msgspec.structs.fields)


def read_fault(o: Operation) -> faults.Action | None:
    """Returns the fault of a nemesis operation. Returns None if another tool recorded the operation in its own format."""
    if o.f not in faults.FAULTS:
        return None
    try:
        # To convert to the union of all faults would be far slower.
        fault = msgspec.convert({**as_mapping(o.invoke.value), "fault": o.f}, faults.FAULTS[o.f])
    except msgspec.ValidationError, UnicodeEncodeError:
        return None
    if isinstance(fault, FailpointFault) and o.complete is not None:
        reached = as_mapping(as_mapping(o.complete.value).get("after")).get("failpoint")
        return msgspec.structs.replace(fault, failpoint=reached if isinstance(reached, str) else "")
    return fault


def label(o: Operation) -> str:
    """Describes an operation of the nemesis: the fault or heal, and the nodes that it affects."""
    fault = read_fault(o)
    if fault is not None:
        return describe_fault(fault, ())[1]
    return o.f if o.invoke.value is None else f"{o.f} {plain(o.invoke.value, TEXT_MAX)}"


def describe_fault(fault: faults.Action, nodes: Sequence[str]) -> tuple[dict[str, str], str]:
    """Returns the fault's effect on each node, and a label for the whole fault."""
    name = faults.tag_of(fault)
    links: Iterable[Link] = getattr(fault, "blocked", getattr(fault, "links", ()))
    nodes = nodes or sorted({node for link in links for node in link})
    match fault:
        case faults.Partition():
            return _partition(fault, nodes)
        case faults.Impair():
            said = impairment(fault)
            effects, where = _on_links(set(fault.links), nodes, said or "links impaired")
            kind = name if fault.kind == "custom" else fault.kind  # a written fault need not have a kind
            return effects, f"{kind} {where}{f' ({said})' if said else ''}"
        case faults.ResetConnections():
            effects, where = _on_links(set(fault.links), nodes, fault.effect)
            return effects, f"{name} {where}"
        case faults.Join(node=node) | faults.Leave(node=node):
            return {node: f"{name}s"}, f"{name} {node}"
        case faults.Replace(dead=dead, node=node):
            return {dead: f"replaced by {node}", node: f"replaces {dead}"}, f"replace {dead} by {node}"
        case faults.Skew():
            words = {n: format_signed(ns) for n, ns in fault.offsets_ns.items() if ns}
            return {n: f"{fault.effect} {word}" for n, word in words.items()}, _join_nodes(name, words)
        case faults.Drift():
            words = {n: f"{ppm:+,} ppm" for n, ppm in fault.rates_ppm.items() if ppm}
            return {n: f"{fault.effect} {word}" for n, word in words.items()}, _join_nodes(name, words)
        case faults.SlowFsync() if fault.hangs:
            return dict.fromkeys(fault.nodes, "disk hangs"), f"the disk of {' '.join(fault.nodes)} hangs"
        case _ if isinstance(fault, FailpointFault) and fault.failpoint:
            said = cut(describe_injection(fault), TEXT_MAX)
            return dict.fromkeys(fault.nodes, said), f"{' '.join(fault.nodes)} {said}"
        case faults.KillInFirstStart() | faults.PowerLossInFirstStart():
            said = f"{fault.effect} at file operation {fault.skip + 1} of its first start"
            return dict.fromkeys(fault.nodes, said), f"{' '.join(fault.nodes)} {said}"
        case faults.Custom() | faults.EndCustom():
            values = ", ".join(f"{option} {value}" for option, value in getattr(fault, "values", ()))
            ends = "end of " if isinstance(fault, faults.EndCustom) else ""
            said = f"{ends}{fault.family} {' '.join(fault.nodes)}{f' ({values})' if values else ''}"
            return dict.fromkeys(fault.nodes, fault.family) if not ends else {}, said
        case _:
            hit = getattr(fault, "nodes", ())
            effects: dict[str, str] = (
                dict.fromkeys(hit, fault.effect) if isinstance(fault, faults.Disruption) else {}
            )
            return effects, " ".join((name, *hit)) + _parameters(fault)


def format_signed(ns: int) -> str:
    return f"{'+' if ns >= 0 else '−'}{duration(abs(ns))}"


def _join_nodes(fault: str, words: Mapping[str, str]) -> str:
    return " ".join((fault, *(f"{node} {word}" for node, word in words.items())))


def _parameters(fault: faults.Action) -> str:
    """Describes the fields of a fault or heal that differ from their defaults, except for its nodes."""
    said: list[str] = []
    for field in _list_fields(type(fault)):
        value, name = getattr(fault, field.name), field.name.removesuffix("_ns").replace("_", " ")
        if field.name != "nodes" and value != field.default:
            shown = (
                duration(value)
                if field.name.endswith("_ns")
                else " ".join(map(str, value))
                if field.name == "clients"
                else str(value)
                if isinstance(value, str)
                else f"{value:,}"
            )
            said.append(name if value is True else f"{name} {shown}")
    return f" ({', '.join(said)})" if said else ""


def impairment(fault: faults.Impair) -> str:
    """Describes what a network fault does to packets.

    >>> impairment(faults.Impair("slow", (), delay_ms=80, jitter_ms=20, loss_percent=2.5))
    'delayed 80 ms ± 20 ms, 2.5 % lost'
    """
    delay = " ± ".join(f"{amount:g} ms" for amount in (fault.delay_ms, fault.jitter_ms) if amount)
    shares = {
        "lost": fault.loss_percent,
        "duplicated": fault.duplicate_percent,
        "reordered": fault.reorder_percent,
    }
    said = [f"delayed {delay}"] if delay else []
    said += [f"{share:g} % {word}" for word, share in shares.items() if share]
    if fault.bandwidth_kbit:
        said.append(f"{fault.bandwidth_kbit:,} kbit/s")
    return ", ".join(said)


def _by_node(
    links: Collection[Link], nodes: Sequence[str], both: str, sending: str, receiving: str
) -> dict[str, str]:
    """Describes the affected links of each node, in phrases such as "cannot reach"."""
    found: dict[str, str] = {}
    for node in nodes:
        out, back = {n for n in nodes if (node, n) in links}, {n for n in nodes if (n, node) in links}
        groups = ((both, out & back), (sending, out - back), (receiving, back - out))
        if parts := [f"{word} {' '.join(n for n in nodes if n in group)}" for word, group in groups if group]:
            found[node] = ", ".join(parts)
    return found


def _on_links(links: Collection[Link], nodes: Sequence[str], said: str) -> tuple[dict[str, str], str]:
    """Returns the effect on each node's links, and a short description of the affected links."""
    effects = _by_node(links, nodes, "with", "to", "from")
    return {n: f"{said} {where}" for n, where in effects.items()}, _where(links, nodes)


def _where(links: Collection[Link], nodes: Sequence[str]) -> str:
    """Describes links in a few words."""
    sources, targets = sorted({a for a, _ in links}), sorted({b for _, b in links})
    if len(links) == len(nodes) * (len(nodes) - 1):
        return "all links"
    if sources == targets and len(links) == len(sources) * (len(sources) - 1):
        return f"between {' '.join(sources)}"
    if len(links) == len(sources) * len(targets):
        return f"{' '.join(sources)} → {' '.join(targets)}"
    drawn = [f"{a} ↔ {b}" for a, b in sorted(links) if a < b and (b, a) in links]
    for a in sources:
        if receivers := [b for b in targets if (a, b) in links and (b, a) not in links]:
            drawn.append(f"{a} → {' '.join(receivers)}")
    return cut(", ".join(drawn), TEXT_MAX)


def _partition(fault: faults.Partition, nodes: Sequence[str]) -> tuple[dict[str, str], str]:
    blocked = set(fault.blocked)
    effects = _by_node(blocked, nodes, "cut from", "cannot reach", "not reached by")
    both = {(a, b) for a, b in blocked if (b, a) in blocked}
    said = "; ".join(
        (
            *_describe_blocked_links(both, nodes),
            *_describe_blocked_links(blocked - both, nodes, "cannot reach"),
        )
    )
    mode = {"drop": "", "reject": "; connections are refused", "hold": "; messages arrive at its end"}[
        fault.mode
    ]
    return effects, f"{'' if both else 'one-way '}partition ({cut(said, TEXT_MAX)}{mode})"


def _describe_blocked_links(links: Collection[Link], nodes: Sequence[str], verb: str = "") -> Iterator[str]:
    """Describes all blocked links in a few sentences. Without `verb`, the links are blocked in both directions.

    >>> list(_describe_blocked_links({("n1", "n3"), ("n2", "n3"), ("n3", "n1"), ("n3", "n2")}, ("n1", "n2", "n3")))
    ['n3 is cut off from n1 and n2']
    """
    unreachable = {node: tuple(n for n in nodes if (node, n) in links) for node in nodes}
    said: set[Link] = set()
    for far in sorted(dict.fromkeys(unreachable.values()), key=len, reverse=True):
        near = [node for node in nodes if unreachable[node] == far]
        if not {(a, b) for a in near for b in far} <= said:
            said |= {link for a in near for b in far for link in ((a, b), (b, a))}
            cut_off = f"{'is' if len(near) == 1 else 'are'} cut off from"
            yield f"{join_with_and(near)} {verb or cut_off} {join_with_and(far)}"
