"""Checks that all members report the same digest of their data once the clients have stopped.

The harness calls the client's method `digest` on every node: once before the clients start, and repeatedly after each
round and after the last recovery (harness/core/replicas/member_digests.py). It records each answer that differs from the node's
previous one, and the last answer of each node if time runs out. A member that only lags gets time: a difference counts only
if it stays for the whole limit. Only the comparison at the end proves the obligation.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from sunder.checkers.guarantees import DigestsGuarantee, guarantee_of
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Proof,
    Verdict,
    anomaly,
    conclude,
    mark_met,
    mark_unmet,
)
from sunder.history.history import History, Operation
from sunder.timeline.observations import read_observations

OBSERVATION, LOOP = "member-digest", "repeated-work"

WAIVE = "change the client's method `digest`, or remove it with `digest = None`"


class Digest(msgspec.Struct, frozen=True, omit_defaults=True):
    """One node's answer to `digest`. It is the value of the observation `member-digest`."""

    digest: str = ""
    """Empty if the node gave none."""
    position: int | None = None
    error: str = ""
    """Why the node gave no answer."""
    away: str = ""
    """Why the node was not asked, for example because it has left the cluster."""

    def __str__(self) -> str:
        at = "" if self.position is None else f" at position {self.position}"
        return self.error or f"{self.digest or 'no digest'}{at}"


class Loop(msgspec.Struct, frozen=True):
    """Work that a member has repeated without progress. It is the value of the observation `repeated-work`."""

    line: str
    count: int
    position: int
    ahead: int
    """The position of a member that was further ahead."""
    seconds: float


class Catchup(msgspec.Struct, frozen=True, array_like=True):
    """How one member caught up with the others in one comparison. The verdict's evidence `progress` lists them."""

    at_seconds: float
    """When the comparison got its first answer, since the start of the run."""
    seconds: float | None
    """How long the member took to catch up. 0 if it had caught up in its first answer, and None if it never did."""
    first: int | None
    last: int | None
    """The positions in its first and its last answer."""
    waited_seconds: float = 0
    """How long the comparison lasted."""
    is_silent: bool = False
    """Whether its last answer had no digest."""


class _Answer(NamedTuple):
    op: Operation
    said: Digest


def find_common_digest(answers: Mapping[str, Sequence[Digest]]) -> Digest | None:
    """Returns a digest that each of these nodes has reported.

    They need not report it at the same time, because some databases change their data even without clients.
    """
    first, *others = [*answers.values()] or [()]
    return next((each for each in reversed(first) if each.digest and all(each in o for o in others)), None)


def find_arrivals(answers: Mapping[str, Sequence[Digest]], *, by_position: bool = False) -> dict[str, int]:
    """Returns for each node the index of the first answer with which it has caught up. Leaves out those that have not.

    All have caught up when they have a common digest. With `by_position`, it is enough to reach the highest position
    among the first answers. That suits a cluster whose clients write.

    >>> answers = {"n1": [Digest("c", 3), Digest("e", 5)], "n2": [Digest("a", 1), Digest("d", 4)]}
    >>> find_arrivals(answers), find_arrivals(answers, by_position=True)
    ({}, {'n1': 0, 'n2': 1})
    """
    if common := find_common_digest(answers):
        return {node: own.index(common) for node, own in answers.items()}
    if not by_position:
        return {}
    firsts = (next((e.position for e in own if e.position is not None), None) for own in answers.values())
    goal = max((position for position in firsts if position is not None), default=0)
    reached = {
        node: [at for at, each in enumerate(own) if each.position is not None and each.position >= goal]
        for node, own in answers.items()
    }
    return {node: indexes[0] for node, indexes in reached.items() if indexes}


class Digests(Checker):
    name = "digests"
    claim = "all members report the same digest of their data whenever the clients rest"
    subject = "run"
    guarantee = bool | DigestsGuarantee
    needs_recovery = True
    rank = (
        Kind("diverged", "Members differ", Category.DIVERGENCE),
        Kind("other-position", "Members differ", Category.DIVERGENCE),
        Kind(LOOP, category=Category.OUTAGE),
    )

    def check(self, history: History) -> Verdict:
        limit_ns = guarantee_of(history, self.name, DigestsGuarantee).seconds_max * 1e9
        before, rounds, after = history.once(_sort_answers)
        found: dict[object, Anomaly] = {}
        unheard = Counter[str]()
        for when, answers in {
            **{f"round {n}": each for n, each in rounds.items()},
            "the recovery": after,
        }.items():
            members = _leave_out_absent(answers)
            for each in (
                ()
                if find_common_digest(_list_digests(members))
                else _find_differences(members, limit_ns, when)
            ):
                found.setdefault((each.kind, each.key), each)
            unheard.update(
                node for node, own in members.items() if answers is not after and not own[-1].said.digest
            )
        members = _leave_out_absent(after)
        evidence: dict[str, Any] = {
            "digests": {node: str(own[-1].said) for node, own in members.items() if own},
            "progress": msgspec.to_builtins(read_catchups(history)),
        }
        unjudged = [
            f"the digest of {node}: {own[-1].said.away}" for node, own in after.items() if node not in members
        ]
        unjudged += [
            f"the digest of {node} after {n} of the rounds: it gave none" for node, n in unheard.items()
        ]
        return conclude(
            history,
            self,
            [*found.values(), *_list_loops(history)],
            evidence=evidence,
            not_judged=unjudged,
            proofs=[_prove_agreement(members, find_common_digest(_list_digests(members)), before)],
        )


_Answers = dict[str, list[_Answer]]
"""The answers of each node in one comparison."""


def _sort_answers(history: History) -> tuple[list[Digest], dict[str, _Answers], _Answers]:
    """Returns the digests before the clients started, the answers after each round, and those after the recovery."""
    before: list[Digest] = []
    rounds: dict[str, _Answers] = {}
    after: _Answers = {node: [] for node in history.header.serving}
    for op, said in read_observations(history, OBSERVATION, Digest):
        if op.meta.get("stage") == "before":
            before.append(said)
        else:
            answers = rounds.setdefault(str(op.meta["round"]), {}) if "round" in op.meta else after
            answers.setdefault(str(op.node), []).append(_Answer(op, said))
    return before, rounds, after


def read_catchups(history: History) -> dict[str, list[Catchup]]:
    """Returns how each member has caught up in each comparison. Raises Undecidable if an observation is damaged."""
    _, rounds, after = history.once(_sort_answers)
    found: dict[str, list[Catchup]] = {}
    for answers in (*rounds.values(), after):
        for node, catchup in _measure_catchups(_leave_out_absent(answers)):
            found.setdefault(node, []).append(catchup)
    return found


def _list_loops(history: History) -> Iterator[Anomaly]:
    for op, loop in read_observations(history, LOOP, Loop):
        message = (
            f"Work without progress: {op.node} logged `{loop.line}` {loop.count} times within {loop.seconds:.0f} s without "
            f"faults, but stayed at position {loop.position} while another member was at {loop.ahead}"
        )
        yield anomaly(LOOP, op.node, message, [(op, "it was still behind after this work")], node=op.node)


def _leave_out_absent(answers: Mapping[str, Sequence[_Answer]]) -> dict[str, Sequence[_Answer]]:
    return {node: own for node, own in answers.items() if not (own and own[-1].said.away)}


def _list_digests(members: Mapping[str, Sequence[_Answer]]) -> dict[str, list[Digest]]:
    return {node: [each.said for each in own] for node, own in members.items()}


def _measure_catchups(members: Mapping[str, Sequence[_Answer]]) -> Iterator[tuple[str, Catchup]]:
    """Yields how each member has caught up in one comparison."""
    members = {node: own for node, own in members.items() if own}
    digests = {node: own for node, own in _list_digests(members).items() if own[-1].digest}
    is_loaded = any(own[0].op.meta.get("stage") == "loaded" for own in members.values())
    has_positions = any(own[-1].position is not None for own in digests.values())
    if len(members) < 2 or not digests or (is_loaded and not has_positions):
        return
    arrivals = find_arrivals(digests, by_position=is_loaded)
    if not arrivals:  # the others should have followed those that are furthest ahead, or else the majority
        highest = max(own[-1].position or 0 for own in digests.values())
        ahead = [own[-1] for own in digests.values() if (own[-1].position or 0) == highest]
        usual, count = Counter(ahead).most_common(1)[0]
        arrivals = find_arrivals(
            {node: own for node, own in digests.items() if own[-1] == usual and 2 * count > len(ahead)}
        )
    began_ns = min(own[0].op.end_ns for own in members.values())
    waited = round((max(own[-1].op.end_ns for own in members.values()) - began_ns) / 1e9, 3)
    for node, own in members.items():
        at, positions = arrivals.get(node), (own[0].said.position, own[-1].said.position)
        seconds = None if at is None else round((own[at].op.end_ns - own[0].op.end_ns) / 1e9, 3)
        yield node, Catchup(round(began_ns / 1e9, 3), seconds, *positions, waited, node not in digests)


def _find_differences(
    members: Mapping[str, Sequence[_Answer]], limit_ns: float, when: str
) -> Iterator[Anomaly]:
    """Finds the members whose answer has differed from that of another member for the whole limit."""
    answered = {node: own for node, own in members.items() if own and own[-1].said.digest}
    since = {node: _find_last_change(own) for node, own in answered.items()}
    still = {
        node: own[-1]
        for node, own in answered.items()
        if own[-1].op.end_ns - since[node].op.end_ns >= limit_ns
    }
    counts = Counter(last.said for last in still.values())
    usual = max(counts, key=lambda said: (counts[said], said.position or 0), default=None)
    for node, last in still.items():
        if last.said != usual:
            others = [other for other in still if still[other].said == usual]
            proof = [since[others[0]], still[others[0]]]
        else:
            # The digests of the other members may keep changing. It is then enough that one of them was ahead of this
            # node at least `limit_ns` earlier.
            proof = [
                each
                for other, own in answered.items()
                for each in own
                if other not in still
                and _is_ahead(each.said, last.said)
                and last.op.end_ns - each.op.end_ns >= limit_ns
            ][:1]
            others = [str(each.op.node) for each in proof]
        if proof:
            theirs, seconds = proof[0].said, (last.op.end_ns - since[node].op.end_ns) / 1e9
            kind = "diverged" if theirs.position == last.said.position else "other-position"
            message = (
                f"Members differ: {node} reported {last.said}, but {', '.join(others)} reported {theirs}. "
                f"The answer of {node} did not change for {seconds:.0f} s after {when}"
            )
            steps = [
                (each.op, f"{each.op.node} reported {each.said}") for each in (since[node], last, *proof)
            ]
            yield anomaly(kind, node, message, steps, node=node)


def _find_last_change(own: Sequence[_Answer]) -> _Answer:
    """Returns the first answer in the node's final series of identical answers."""
    return own[max((at + 1 for at, each in enumerate(own) if each.said != own[-1].said), default=0)]


def _is_ahead(one: Digest, other: Digest) -> bool:
    return one.position is not None and other.position is not None and one.position > other.position


def _prove_agreement(
    members: Mapping[str, Sequence[_Answer]], common: Digest | None, before: Sequence[Digest]
) -> Proof:
    names, earlier = ", ".join(members), {each.digest for each in before if not each.error}
    silent = [node for node, own in members.items() if not own or not own[-1].said.digest]
    if not any(members.values()):
        reason = "no member was asked for its digest after the recovery"
    elif len(members) < 2:
        reason = f"only {names} was still a running member, so there was nothing to compare"
    elif common is None and silent:
        own = members[silent[0]]
        why = (own[-1].said.error or "`digest` returned nothing") if own else "it was not asked"
        reason = f"{', '.join(silent)} gave no digest after the recovery ({why})"
    elif common is None:
        reason = (
            f"{names} never reported the same digest, but their digests still changed: raise --recovery-time"
        )
    elif not earlier:
        why = f" ({before[-1].error})" if before else ""
        reason = f"no node gave a digest before the clients started{why}, so it may be a constant: {WAIVE}"
    elif common.digest in earlier:
        reason = f"the digest {common.digest} is the same as before the clients wrote, so it proves nothing: {WAIVE}"
    else:
        return mark_met(
            Digests.name,
            f"{names} all reported {common}",
            Scope.of((each.op for own in members.values() for each in own), "digests"),
        )
    return mark_unmet(Digests.name, reason)
