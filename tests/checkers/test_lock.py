"""For random histories of a lock, the checker gives the same result as a search for a valid order."""

import random
from itertools import combinations, pairwise, permutations
from typing import Any

import pytest

from sunder.checkers.registers.lock import Lock
from sunder.checkers.verdict import Valid
from sunder.history.history import History
from sunder.history.op import Header, Op


def random_history(seed: int, *, fenced: bool) -> History:
    """Three clients acquire and release a lock, sometimes without holding it. The answers are random."""
    rng = random.Random(seed)
    events: list[Op] = []
    asked: dict[int, str] = {}
    for _ in range(11):
        client = rng.randrange(3)
        if client in asked:
            answer = rng.choice(("ok", "ok", "ok", "fail", "info"))
            f = asked.pop(client)
            token = len(events) // 2 + rng.randint(0, 2) if fenced and f == "acquire" else None
            events.append(Op(client, answer, f, value=token))  # pyright: ignore[reportArgumentType]
        else:
            asked[client] = rng.choice(("acquire", "release"))
            events.append(Op(client, "invoke", asked[client]))
    return History(Header(guarantees={"lock": True}), events)


def explained(history: History) -> bool:
    """Whether the operations have an order in which acquires and releases alternate, and fencing tokens increase."""
    done = [op for op in history.operations if op.type == "ok"]
    unanswered = [op for op in history.operations if op.type == "info"]
    for some in (c for n in range(len(unanswered) + 1) for c in combinations(unanswered, n)):
        for order in permutations([*done, *some]):
            tokens = [op.value for op in order if op.value is not None]
            if (
                all(op.f == ("release" if i % 2 else "acquire") for i, op in enumerate(order))
                and not any(b.end < a.index for a, b in combinations(order, 2))
                and all(a < b for a, b in pairwise(tokens))
            ):
                return True
    return False


@pytest.mark.slow
@pytest.mark.parametrize("fenced", [False, True])
def test_a_lock_is_invalid_exactly_if_no_order_explains_the_answers(*, fenced: bool) -> None:
    seen = {True: 0, False: 0}
    for seed in range(300):
        history = random_history(seed, fenced=fenced)
        right = explained(history)
        assert (Lock().check(history).valid is not Valid.INVALID) is right, f"seed {seed}"
        seen[right] += 1
    assert min(seen.values()) > 30


@pytest.mark.parametrize(
    ("last", "error", "valid"),
    [
        ([("release", "ok")], "`acquire` changed nothing", Valid.UNKNOWN),
        ([("release", "ok")], "no leader", Valid.VALID),
        ([("release", "info")], "`acquire` changed nothing", Valid.VALID),
        ([("release", "ok"), ("acquire", "info")], "`acquire` changed nothing", Valid.VALID),
    ],
    ids=["leaked", "unavailable", "perhaps still held", "perhaps held again"],
)
def test_a_free_lock_that_nobody_gets_ends_the_test(
    last: list[tuple[str, Any]], error: str, valid: Valid
) -> None:
    steps: list[tuple[str, Any]] = [("acquire", "ok"), ("release", "ok"), ("acquire", "ok"), *last]
    events = [Op(0, kind, f, "a") for f, outcome in steps for kind in ("invoke", outcome)]
    events += [Op(1, "invoke", "acquire", "a"), Op(1, "fail", "acquire", "a", error=error)] * 10
    assert Lock().check(History(Header(guarantees={"lock": True}), events)).valid is valid
