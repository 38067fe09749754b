"""Measures links with packet trains, and decides whether the links are impaired.

A packet train is a number of packets sent back to back. A packet's lateness is the receiver's clock at its arrival
minus the sender's clock at its departure. The two clocks differ by an unknown amount, so only trains on the same link
can be compared.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from sunder.history.cluster_state import SLOW_NS
from sunder.machine.links import Quality, Train
from sunder.nemeses.base import Link
from sunder.nemeses.fault import Impair

HITS_EXPECTED = 20
"""A packet train is so long that a random fault, such as packet loss, should affect this many packets in total."""
TRAIN_MS_MAX = 400
"""The maximum duration of a packet train. On links with little bandwidth, the packets are smaller to stay within this
time."""
PACKET_BYTES_MIN = 60
PACKET_BYTES_MAX = 1_000

NOISE_MS = 1.0
"""On a busy machine, a measured delay can be wrong by up to this much."""


def faster(
    one: Mapping[Link, Quality], other: Mapping[Link, Quality], fault: Impair | None = None
) -> dict[Link, Quality]:
    """Compares two measurements of each link, and returns the more accurate one.

    A busy machine also loses and delays packets. So the measurement with fewer lost packets is more accurate. If both
    lost the same number, the measurement with less delay is more accurate. On links where `fault` itself drops packets,
    only the delays are compared.
    """
    lossy = fault.links if fault is not None and fault.loss_percent else ()

    def rank(link: Link, seen: Quality) -> tuple[int, float]:
        return seen.dead if link in lossy else seen.lost, seen.slowest_ms

    return {link: min(seen, other.get(link, seen), key=partial(rank, link)) for link, seen in one.items()}


PACKETS_MAX = 5_000
"""The maximum length of a packet train. An impairment that is too rare to show in so many packets cannot be verified."""


def train_for(fault: Impair) -> Train:
    """Chooses a packet train that is long enough to show this impairment."""
    links = max(1, len(set(fault.links)))
    needed = (round(HITS_EXPECTED / share / links) for share in _shares(fault).values() if share > 0)
    packets = min(PACKETS_MAX, max([Train().packets, *needed]))
    if not fault.bandwidth_kbit:
        return Train(packets)
    size = fault.bandwidth_kbit * TRAIN_MS_MAX // 8 // packets
    return Train(packets, min(PACKET_BYTES_MAX, max(PACKET_BYTES_MIN, size)))


def train_ms(fault: Impair, sent: Train) -> float:
    """Returns how long it takes to send the packet train at the fault's bandwidth."""
    return sent.packets * sent.size * 8 / fault.bandwidth_kbit if fault.bandwidth_kbit else 0.0


def shows_fault(
    fault: Impair, sent: Train, before: Mapping[Link, Quality], after: Mapping[Link, Quality]
) -> bool:
    """Whether the injection has impaired all links of the fault, but no other links.

    Ignores links that an earlier partition had already cut.
    """
    links = [link for link in after if not before[link].dead]
    impaired = [link for link in links if link in fault.links]
    others = [link for link in links if link not in fault.links]
    return (
        bool(impaired)
        and (_is_slow(fault) or any(_shares(fault).values()))
        and all(_slower(fault, sent, before[link], after[link]) for link in impaired)
        and not any(_slower(fault, sent, before[link], after[link]) for link in others if _is_slow(fault))
        and all(
            _share(impaired, after, what) >= share / 3 and _share(others, after, what) < share / 3
            for what, share in _shares(fault).items()
            if share > 0
        )
    )


def shows_recovery(
    fault: Impair, sent: Train, healthy: Mapping[Link, Quality], after: Mapping[Link, Quality]
) -> bool:
    """Whether all links carry packets again, and no link is impaired any more.

    `healthy` contains the results from before the impairment. Ignores links that carried no packets even then, because
    they were cut by a partition.
    """
    links = [link for link in after if not healthy[link].dead]
    return (
        not any(after[link].dead for link in links)
        and not any(_slower(fault, sent, healthy[link], after[link]) for link in links if _is_slow(fault))
        and all(_share(links, after, what) < share / 3 for what, share in _shares(fault).items() if share > 0)
    )


def trains_summary(
    trains: Mapping[Link, Quality], healthy: Mapping[Link, Quality] | None = None
) -> dict[str, object]:
    """Describes the delays and lost packets of each link, as evidence.

    `healthy` has the results from before the fault. If it is given, only the additional delays are shown.
    """
    described: dict[str, object] = {}
    for (source, destination), seen in sorted(trains.items()):
        if seen == Quality(seen.sent):
            continue
        normal = healthy.get((source, destination)) if healthy else None
        late_ms = seen.late_ms - (normal.late_ms if normal else 0.0)
        # The difference is negative if the link was slower before the fault, for example because the machine was busy.
        least_ms, most_ms = max(0.0, late_ms), max(0.0, late_ms + seen.spread_ms)
        parts = [] if seen.dead else [f"{least_ms:.1f} to {most_ms:.1f} ms late"]
        counts = {"lost": seen.lost, "duplicated": seen.duplicated, "reordered": seen.reordered}
        parts += [f"{count} {what}" for what, count in counts.items() if count]
        described[f"{source}>{destination}"] = ", ".join(parts)
    return described | {"packets": max((seen.sent for seen in trains.values()), default=0)}


def link_states(trains: Mapping[Link, Quality], late_ns: Callable[[Link], int]) -> dict[str, Any]:
    """Returns the fields of ClusterState that describe links. `late_ns` returns the delay of a link."""
    slow = {f"{a}>{b}": late_ns((a, b)) for a, b in trains}
    arrived = {
        f"{a}>{b}": (seen.sent - seen.lost + seen.duplicated, seen.sent) for (a, b), seen in trains.items()
    }
    return {
        "lost": tuple(link for link, (count, _) in arrived.items() if not count),
        "slow": {link: ns for link, ns in slow.items() if ns > SLOW_NS},
        "lossy": {link: (count, sent) for link, (count, sent) in arrived.items() if 0 < count != sent},
    }


def _shares(fault: Impair) -> dict[str, float]:
    """Returns the expected shares of lost, duplicated and reordered packets, as numbers from 0 to 1."""
    arrives = 1 - fault.loss_percent / 100
    return {
        "lost": fault.loss_percent / 100,
        "duplicated": fault.duplicate_percent / 100 * arrives,
        "reordered": fault.reorder_percent / 100 * arrives,
    }


def _is_slow(fault: Impair) -> bool:
    return bool(fault.delay_ms or fault.jitter_ms or fault.bandwidth_kbit)


def _slower(fault: Impair, sent: Train, before: Quality, after: Quality) -> bool:
    """Whether the additional delay is at least half of what the fault should cause."""
    if after.dead:
        return fault.loss_percent >= 100
    if not _is_slow(fault):
        return True
    later_ms = after.late_ms - before.late_ms
    # The slowest packet has an extra delay: nearly the full jitter, or the time that it queued behind the earlier
    # packets.
    slowest_ms = fault.delay_ms + max(fault.jitter_ms, train_ms(fault, sent))
    return later_ms >= fault.delay_ms / 2 - NOISE_MS and later_ms + after.spread_ms >= slowest_ms / 2


def _share(links: list[Link], trains: Mapping[Link, Quality], what: str) -> float:
    sent = sum(trains[link].sent for link in links)
    return sum(getattr(trains[link], what) for link in links) / sent if sent else 0.0
