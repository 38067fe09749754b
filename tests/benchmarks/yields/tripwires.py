"""Reads the ledgers of the correct Raft store, and counts where each of its known mistakes would have mattered.

A tripwire follows the state that a build with the mistake would have. It is *hit* if that build would have lost a committed
entry, answered a stale read, had two leaders in a term, or crashed. So one run measures all mistakes. The idea is from
the canaries of Magma, a benchmark for fuzzers. Tripwires do not know whether a client would have seen the harm.

raft/tripwires.patch and `checkouts.LEDGER` write the lines. A *tip* is the index and the term of a log's last entry.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

from yields.campaigns import LEDGERS, Results, Subject, locate
from yields.checkouts import RAFT
from yields.intervals import Sample, compare_yields, compute_yield, sum_hits
from yields.known_bugs import build_raft

DURABILITY = (
    "follower-acks-early",
    "leader-does-not-sync",
    "log-rewritten-in-place",
    "log-before-snapshot",
    "torn-tail-kept",
    "read-error-ends-log",
    "always-truncates",
)
READS = ("read-unconfirmed", "late-answer-confirms", "read-before-commit")
COMMITS = {
    "eager-commit": "match-from-log-end",
    "old-commit": "commit-old-term",
    "blind-commit": "commit-beyond-match",
}
ELECTIONS = ("vote-by-length", "vote-not-saved", "late-vote-counts", "voter-expects-entry")
TRIPWIRES = (*DURABILITY, *READS, *COMMITS.values(), *ELECTIONS, "no-truncation", "replaced-write-acked")

LATE_SYNC_US = 10_000
"""How long `follower-acks-early` delays its sync."""

SUBJECTS = (
    Subject(
        name="tripwires",
        prepare=lambda folder: build_raft(RAFT / "tripwires.patch", folder),
        cpu_seconds=300,
        campaigns=4,
        variables={"LEDGER": LEDGERS},
    ),
)


class Entry(NamedTuple):
    term_before: int
    key: str
    proposed_us: int
    leader: str


class Loss(NamedTuple):
    """With a mistake, a node's log would end at the index `kept` instead of `tip`."""

    kept: int
    tip: tuple[int, int]
    term: int


@dataclass
class Compaction:
    old_snapshot: int
    keeps_entries: bool
    is_snapshot_saved: bool = False


@dataclass
class Process:
    """What a node forgets when it restarts."""

    appends: list[tuple[int, int]] = field(default_factory=list)
    """The time and the first index of its last appends as a follower."""
    synced: int | None = None
    """The last index before the entries that it has proposed, and would not have synced."""
    frozen_us: int | None = None
    is_rewriting: bool = False
    compaction: Compaction | None = None
    forgotten_vote: int | None = None
    """The term of the vote that it had saved before it started."""


@dataclass
class Node:
    tip: tuple[int, int] = (0, 0)
    snapshot: int = 0
    term: int = 0
    losses: dict[str, Loss] = field(default_factory=dict)
    finds_torn_tail: bool = False
    torn_at: int | None = None
    """The index after which its log would still have a torn line."""
    keeps_conflicts: bool = False
    process: Process = field(default_factory=Process)

    def lose(self, mistake: str, kept: int) -> None:
        if kept < self.tip[0]:
            self.losses[mistake] = Loss(kept, self.tip, self.term)


class Tripwires:
    """Follows one run."""

    def __init__(self) -> None:
        self.hits = set[tuple[str, int]]()
        """Each tripwire counts once for each leader, so that a long outage is not many hits."""
        self._majority = 0
        self._nodes = defaultdict[str, Node](Node)
        self._entries: dict[tuple[int, int], Entry] = {}
        self._committed = [0]
        """The term of each committed entry, by its index."""
        self._false_commits = set[tuple[str, int, int]]()
        self._leaders: dict[int, str] = {}
        self._false_leaders = set[tuple[str, int, str]]()
        self._votes = defaultdict[tuple[int, str], set[str]](set)
        self._votes_by_length = defaultdict[tuple[int, int], set[str]](set)
        self._writes = defaultdict[str, list[tuple[int, int]]](list)
        """The index and the time of each commit, by the key."""
        self._reads: dict[object, tuple[str, int]] = {}
        """The key and the beginning of each client's open read."""
        self._false_acks: dict[str, int] = {}

    def feed(self, line: str) -> None:
        now, name, *words = map(_parse_word, line.split())
        node = self._nodes[name]
        if words[0] == "boot":
            self._boot(name, node, words[1:])
        self._follow_clients(now, name, words)
        self._follow_log(now, name, node, words)
        self._follow_elections(name, node, words)
        self._follow_files(node, words)
        self._follow_faults(now, node, words)

    def _follow_clients(self, now: int, name: str, words: list[Any]) -> None:
        match words:
            case ["op", process, "get", key]:
                self._reads[process] = f"/{key}", now
            case ["done", process, result] if process in self._reads:
                key, began = self._reads.pop(process)
                if result == "ok" and self._false_acks.get(key, inf) < began:
                    del self._false_acks[key]
                    self._hit("replaced-write-acked")
            case ["replaced", key, True]:
                own = (each for each in self._entries.values() if (each.key, each.leader) == (key, name))
                proposed = max((each.proposed_us for each in own), default=0)
                if all(at < proposed for _, at in self._writes[key]):  # an overlapping write would hide it
                    self._false_acks[key] = now
            case ["early-read", kind, key, applied]:
                began = max((at for each, at in self._reads.values() if each == key), default=0)
                if any(index > applied and at < began for index, at in self._writes[key]):
                    self._hit(READS[kind])

    def _follow_log(self, now: int, name: str, node: Node, words: list[Any]) -> None:
        process = node.process
        match words:
            case ["propose", index, term, term_before, key]:
                self._entries[index, term] = Entry(term_before, key, now, name)
                node.tip, node.term, process.appends = (index, term), term, []
                if process.synced is None:
                    process.synced = index - 1
                if self._majority == 1:
                    node.losses.clear()
            case ["append", first, index, term, own_term]:
                node.tip, node.term, process.synced = (index, term), own_term, None
                process.appends = [*process.appends[-9:], (now, first)]
                # The same leader never sends an entry again that the node has acknowledged.
                node.losses = {
                    mistake: loss for mistake, loss in node.losses.items() if loss.term == own_term
                }
                node.losses.pop("always-truncates", None)
            case ["commit", index, term, _]:
                self._commit(now, index, term)
            case [kind, index, term] if kind in COMMITS:
                self._false_commits.add((COMMITS[kind], index, term))
            case ["truncate", index, term]:
                node.keeps_conflicts |= node.tip[0] > index + 1  # the new leader's first entry is empty
                node.tip = index, term
            case ["late-append", end, _]:
                node.lose("always-truncates", end)

    def _commit(self, now: int, index: int, term: int) -> None:
        terms = list[int]()
        while index >= len(self._committed):
            entry = self._entries[index, term]
            self._writes[entry.key].append((index, now))
            self._false_acks.pop(entry.key, None)
            terms, index, term = [term, *terms], index - 1, entry.term_before
        self._committed += terms
        decided = {each for each in self._false_commits if each[1] < len(self._committed)}
        self._false_commits -= decided
        for mistake, claimed_index, claimed_term in decided:
            if self._committed[claimed_index] != claimed_term:
                self._hit(mistake)

    def _follow_elections(self, name: str, node: Node, words: list[Any]) -> None:
        match words:
            case ["asked", term, who, index, last_term, own_term, vote, own_last, is_fresh] if (
                term == own_term
            ):
                if not vote and index >= own_last:
                    (votes := self._votes_by_length[term, who]).add(name)
                    wins = not is_fresh and len(votes) + 1 >= self._majority
                    if wins and self._count_committed(index, last_term) < len(self._committed) - 1:
                        self._hit("vote-by-length")
                if node.process.forgotten_vote == term and vote != who and is_fresh:
                    self._elect_falsely("vote-not-saved", term, f"n{who}")
            case ["got-vote", term, who, own_term, False]:
                (votes := self._votes[term, name]).add(f"n{who}")
                if term != own_term and len(votes) + 1 == self._majority:
                    self._elect_falsely("late-vote-counts", own_term, name)
            case ["lead", term]:
                self._elect(term, name, node)

    def _elect_falsely(self, mistake: str, term: int, name: str) -> None:
        self._false_leaders.add((mistake, term, name))
        if self._leaders.get(term, name) != name:
            self._hit(mistake)

    def _elect(self, term: int, name: str, node: Node) -> None:
        self._leaders[term] = name
        for mistake, false_term, other in self._false_leaders:
            if false_term == term and other != name:
                self._hit(mistake)
        voters = [self._nodes[each] for each in {name, *self._votes[term, name]}]
        for mistake in DURABILITY:  # would all voters lack a committed entry?
            losses = [each.losses[mistake] for each in voters if mistake in each.losses]
            needed = max((self._count_committed(*each.tip) for each in losses), default=0)
            if needed and all(self._count_kept(each, mistake) < needed for each in voters):
                self._hit(mistake)
        if node.keeps_conflicts:
            self._hit("no-truncation")
        node.losses, node.keeps_conflicts = {}, False

    def _follow_files(self, node: Node, words: list[Any]) -> None:
        process = node.process
        match words:
            case ["compact", index, last, term, is_installed]:
                process.compaction = Compaction(node.snapshot, keeps_entries=last > index)
                node.snapshot, node.tip = index, (last, term)
                if is_installed:
                    node.losses, node.keeps_conflicts = {}, False
            case ["rewriting" | "rewritten" as step, *_]:
                process.is_rewriting = step == "rewriting"
            case ["renaming", "snapshot"] if process.compaction:
                process.compaction.is_snapshot_saved = True
            case ["renaming", "log"]:
                process.is_rewriting, process.compaction, process.synced = False, None, None
                process.appends, node.torn_at, node.finds_torn_tail = [], None, False
            case ["read-error", kept]:
                node.lose("read-error-ends-log", kept)
            case ["torn"]:
                node.finds_torn_tail = not node.torn_at

    def _follow_faults(self, now: int, node: Node, words: list[Any]) -> None:
        process = node.process
        match words:
            case ["frozen"] | ["SIGSTOP"] | ["disk", "cut-power"]:
                process.frozen_us = process.frozen_us or now
            case ["SIGCONT"]:
                process.frozen_us = None
            case ["SIGKILL"]:
                process.frozen_us = process.frozen_us or now
                if process.is_rewriting:
                    node.lose("log-rewritten-in-place", node.snapshot)
                if (compaction := process.compaction) and compaction.is_snapshot_saved:
                    node.lose("log-before-snapshot", compaction.old_snapshot)
                    if compaction.keeps_entries:  # the log would have a gap
                        self._hit("log-before-snapshot")
            case ["disk", "lose-unsynced"]:
                since = (process.frozen_us or now) - LATE_SYNC_US
                if recent := [first for at, first in process.appends if at > since]:
                    node.lose("follower-acks-early", min(recent) - 1)
                if process.synced is not None:
                    node.lose("leader-does-not-sync", process.synced)

    def _boot(self, name: str, node: Node, words: list[Any]) -> None:
        size, term, vote, node.snapshot, index, last_term = words
        self._majority, node.process, node.tip = size // 2 + 1, Process(), (index, last_term)
        if node.finds_torn_tail:
            node.torn_at, node.finds_torn_tail = index, False
        elif node.torn_at:
            node.lose("torn-tail-kept", node.torn_at)
        if vote and f"n{vote}" != name:
            node.process.forgotten_vote = term
            if last_term != term:
                self._hit("voter-expects-entry")

    def _count_committed(self, index: int, term: int) -> int:
        """Returns how many committed entries a log with this tip has."""
        while index and self._committed[index : index + 1] != [term]:
            index, term = index - 1, self._entries[index, term].term_before
        return index

    def _count_kept(self, node: Node, mistake: str) -> int:
        count = self._count_committed(*node.tip)
        return min(count, node.losses[mistake].kept) if mistake in node.losses else count

    def _hit(self, mistake: str) -> None:
        self.hits.add((mistake, len(self._leaders)))


def _parse_word(word: str) -> Any:
    return int(word) if word.removeprefix("-").isdigit() else {"true": True, "false": False}.get(word, word)


def count_hits(lines: Iterable[str]) -> Counter[str]:
    tripwires = Tripwires()
    for line in lines:
        tripwires.feed(line)
    return Counter(mistake for mistake, _ in tripwires.hits)


def read_samples(folder: Path, began: Mapping[str, float], cpu_seconds: float) -> Iterator[Sample]:
    """Yields a sample for each seed. Together, they have all `cpu_seconds` of the campaign.

    `began` has the CPU seconds at the beginning of each ledger. Only the longest ledger of a seed has its hits. The others are
    second runs, or short trials before the job, such as that of large values. They only cost time.
    """
    names, runs = sorted(began), defaultdict[str, list[tuple[str, float]]](list)
    times = [0, *(began[each] for each in names[1:]), cpu_seconds]
    for name, (start, end) in zip(names, pairwise(times), strict=False):
        runs[name.partition("-")[2]].append((name, end - start))
    for same_seed in runs.values():
        text = max(((folder / name).read_text() for name, _ in same_seed), key=len)
        *lines, _unfinished = text.split("\n")
        yield Sample(sum(seconds for _, seconds in same_seed), count_hits(lines))


def report(results: Results) -> Iterator[str]:
    """Yields the hits of each tripwire, and the yield of each side."""
    samples = {
        side.name: [
            sample
            for each in campaigns
            for sample in read_samples(
                locate(side, each.subject, each.number) / LEDGERS, each.ledgers, each.cpu_seconds
            )
        ]
        for side, campaigns in results.items()
    }
    hits = [sum_hits(each) for each in samples.values()]
    rows = {
        "hits": [*samples],
        **{tripwire: [each[tripwire] for each in hits] for tripwire in TRIPWIRES},
        "all": [each.total() for each in hits],
        "runs": [len(each) for each in samples.values()],
        "CPU seconds": [round(sum(each.cpu_seconds for each in own)) for own in samples.values()],
        "yield": [f"{compute_yield(each, TRIPWIRES):.2f}" for each in samples.values()],
    }
    for title, cells in rows.items():
        yield f"{title:24}" + "".join(f"{each:>8}" for each in cells)
    if len(samples) == 2:
        yield f"Yield of head over base: {compare_yields(samples['base'], samples['head'], TRIPWIRES)}"
    for side, campaigns in results.items():
        for job in (job for each in campaigns for job in each.jobs if job.verdict == "invalid"):
            yield f"The correct store was red on {side.name}, which may be a false alarm: {job.run}"
