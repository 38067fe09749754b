"""The links between nodes: their delays, and the faults that cut or impair them."""

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from itertools import permutations

from sunder.lockstep.supervisor.clock import MS, US
from sunder.lockstep.supervisor.scheduler import Node, Scheduler, Thread, spread
from sunder.machine.jitter import JITTER_DRAWS, draw_clog_ns
from sunder.machine.links import Impairment, Quality, Train
from sunder.nemeses.base import Link
from sunder.nemeses.fault import Impair
from sunder.nemeses.partition import Mode

LOOPBACK_NS = 10 * US
OUTLIER_SHARE = 1 / 500
"""A healthy link takes 0.1 to 0.4 ms. This share of its packets takes 1 to 16 ms."""


@dataclass
class Countdown:
    """Counts the messages between some nodes."""

    nodes: Collection[str]
    left: int
    until_ns: int
    last: Link | None = None
    """The link of the message that has ended the count."""


class Links:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.cut: frozenset[Link] = frozenset()
        self._mode: Mode = "drop"
        self._held: dict[tuple[Node, Node], list[Callable[[], object]]] = {}
        """For each link, the functions that try again to deliver what a partition holds back."""
        self.countdowns: dict[Thread, Countdown] = {}
        """Each wakes its thread at its end."""
        self.blocked: frozenset[Link] = frozenset()
        """Further links that carry nothing. They are no part of a partition."""
        self.unplugged: set[Node] = set()
        """The machines without power."""
        self.stopped = 0
        """The number of packets that the current partition has stopped."""
        self._impairments: dict[Link, Impairment] = {}
        self.on_message: Callable[[Node, Node, int], None] = lambda source, target, silence_ns: None
        self._sent_ns: dict[Link, int] = {}

    def partition(self, cut: frozenset[Link], mode: Mode) -> int:
        """Replaces the partition. Returns how many packets the previous one has stopped."""
        stopped, held = self.stopped, self._held
        self.cut, self._mode, self.stopped, self._held = cut, mode, 0, {}
        for link, deliveries in held.items():
            due_ns = self._scheduler.now_ns + self.draw_delay_ns(*link)
            for deliver in deliveries:
                self._scheduler.call_at(due_ns, deliver)
        return stopped

    def hold(self, source: Node, target: Node, deliver: Callable[[], object]) -> bool:
        """Returns whether the partition holds back a packet that it has stopped. If so, it calls `deliver` at its end."""
        if is_held := self._mode == "hold" and self._is_cut_either_way(source, target):
            self._held.setdefault((source, target), []).append(deliver)
        return is_held

    def _is_cut_either_way(self, source: Node, target: Node) -> bool:
        return (source.name, target.name) in self.cut or (target.name, source.name) in self.cut

    def carries(self, source: Node, target: Node) -> bool:
        link = source.name, target.name
        return link not in self.cut and link not in self.blocked and self._has_power(source, target)

    def is_healthy(self, one: Node, other: Node) -> bool:
        """Whether no fault affects either direction."""
        links = (one, other), (other, one)
        return all(self.carries(*link) and not self.find_impairment(*link) for link in links)

    def is_rejecting(self, source: Node, target: Node) -> bool:
        return (
            self._mode == "reject"
            and (source.name, target.name) in self.cut
            and self._has_power(source, target)
        )

    def _has_power(self, source: Node, target: Node) -> bool:
        return source is target or self.unplugged.isdisjoint((source, target))

    def count_loss(self, source: Node, target: Node) -> None:
        """Counts a packet without an answer, if the partition is a reason for that."""
        self.stopped += self._is_cut_either_way(source, target)

    def draw_delay_ns(self, source: Node, target: Node) -> int:
        """Returns the time that a packet needs on a healthy link."""
        if source is target:
            return LOOPBACK_NS
        random = self._scheduler.get_stream("link", source.name, target.name)
        return spread(random, MS, 4) if random.random() < OUTLIER_SHARE else spread(random, 100 * US, 2)

    def send(self, source: Node, target: Node) -> int:
        """Notes that a program sends a message. Returns the time that it needs on a healthy link, in the present jitter."""
        delay_ns = self.draw_delay_ns(source, target)
        source.messages += 1
        target.messages += 1
        if source is target:
            return delay_ns
        link, now_ns = (source.name, target.name), self._scheduler.now_ns
        self.on_message(source, target, now_ns - self._sent_ns.get(link, 0))
        self._sent_ns[link] = now_ns
        for thread, countdown in self.countdowns.items():
            countdown.left -= source.name in countdown.nodes and target.name in countdown.nodes
            if not (countdown.left or countdown.last):
                countdown.last = link
                self._scheduler.wake(thread)
        if source.jitter_ns and target.jitter_ns:
            late_ns = self._scheduler.get_stream(JITTER_DRAWS, *link).choice(source.jitter_ns)
            (one, other), then_ns = self._scheduler.find_roles(*link), now_ns + self._scheduler.skipped_ns
            draws = self._scheduler.find_draws(JITTER_DRAWS, source.name)
            delay_ns += max(late_ns, draw_clog_ns(draws, (one, other), then_ns, source.jitter_ns[-1]))
        return delay_ns

    def find_impairment(self, source: Node, target: Node) -> Impairment | None:
        return self._impairments.get((source.name, target.name))

    def impair(self, fault: Impair | None) -> Counter[str]:
        """Replaces the impairment. Returns how many packets the previous one has affected, by kind."""
        hits = sum((each.hits for each in self._impairments.values()), Counter[str]())
        now_ns, draws = self._scheduler.now_ns, partial(self._scheduler.find_draws, "impair")
        self._impairments = (
            {link: Impairment(fault, *link, now_ns, draws(link[0])) for link in fault.links} if fault else {}
        )
        return hits

    def measure(self, names: list[str], train: Train) -> dict[Link, Quality]:
        """Calculates how test packets would arrive on each link between these nodes."""

        def send(link: Link) -> Quality:
            if link in self.cut:
                return Quality(train.packets, lost=train.packets)
            return (
                self._impairments[link].train(train) if link in self._impairments else Quality(train.packets)
            )

        return {link: send(link) for link in permutations(names, 2)}
