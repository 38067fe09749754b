"""For random histories of watches, the checker gives the same result as a search for a log that explains all answers."""

from collections import Counter
from itertools import combinations, permutations, product
from random import Random
from typing import Any

import sunder
from sunder.checkers.registers.watch import Watch
from sunder.checkers.verdict import Valid
from sunder.history.history import History, Operation
from sunder.history.op import Header, Op


def random_history(seed: int) -> History:
    """Three clients write two keys, and watch both. Some writes get no answer, and some watches give wrong answers."""
    random = Random(seed)
    log: list[tuple[int, str, int]] = []
    events: list[Op] = []
    running: dict[int, Op] = {}
    answers: dict[int, list[Any]] = {}
    reached = Counter[int]()
    left = random.randint(4, 8)
    while left or running:
        client = random.randrange(3)
        op = running.get(client)
        if op is None:
            if not left:
                continue
            left -= 1
            key = random.choice("xy")
            watch = random.random() < 0.4
            running[client] = (
                Op(client, "invoke", "watch", value=reached[client])
                if watch
                else Op(client, "invoke", "put", key, left)
            )
            events.append(running[client])
        elif client not in answers:
            answers[client] = []
            if op.f == "put" and random.random() < 0.95:
                log.append((2 * len(log) + 1, op.key, op.value))
            elif op.f == "watch":
                changes = [change for change in log if change[0] > op.value]
                place = random.randrange(len(log) + 1)
                match random.choice(("right", "right", "right", "right", "right", "missing", "twice")):
                    case "missing":
                        del changes[place : place + 1]
                    case "twice":
                        changes[place:place] = changes[place : place + 1]
                    case _:
                        changes = changes[: random.randint(1, 9)]
                answers[client] = changes
        else:
            del running[client]
            result = answers.pop(client)
            kind = random.choice(("ok", "ok", "ok", "info"))
            if op.f == "watch" and kind == "ok":
                reached[client] = max([reached[client], *(position for position, _, _ in result)])
            events.append(op.complete_as(kind, result))
    return History(Header(guarantees={"watch": True}), events)


def explained(history: History) -> bool:
    """Whether the writes have an order in which every answer is a part of the log."""
    writes = list(history.select("put"))
    unanswered = [op for op in writes if op.type == "info"]
    watches = [op for op in history.select("watch") if op.type == "ok"]
    for count in range(len(unanswered) + 1):
        for some in combinations(unanswered, count):
            done = [op for op in writes if op.type == "ok" or op in some]
            for order in permutations(done):
                late = any(b.end < a.index for a, b in combinations(order, 2))
                if not late and all(_fits(op, order, watches) for op in watches):
                    return True
    return False


def _fits(watch: Operation, order: tuple[Operation, ...], watches: list[Operation]) -> bool:
    """Whether a watch delivered the writes that follow its start position in this order."""
    places = [op.invoke.value for op in order]
    known = {position: value for each in watches for position, _, value in each.value}
    after = watch.invoke.value
    begin = places.index(known[after]) + 1 if after and known[after] in places else 0
    shown = [value for _, _, value in watch.value]
    return (
        shown == places[begin : begin + len(shown)]
        and [known[position] for position in sorted(known)] == [v for v in places if v in known.values()]
        and all(order[begin + i].index < watch.end for i in range(len(shown)))
    )


def test_a_watch_is_invalid_exactly_if_no_log_explains_the_answers() -> None:
    seen: Counter[bool] = Counter()
    for seed in range(400):
        history = random_history(seed)
        right = explained(history)
        valid = Watch().check(history).valid
        assert valid is not (Valid.INVALID if right else Valid.VALID), f"seed {seed}: {history.events}"
        seen[right] += 1
    assert min(seen.values()) > 50, seen


def changes(*positions: tuple[int, str, int], **more: Any) -> list[dict[str, Any]]:
    """Returns a history of three writes to `x` and one to `y`, and a watch that delivered these changes."""
    writes = [("x", 7), ("y", 8), ("x", 9)]
    puts = [
        {"process": 0, "type": kind, "f": "put", "key": key, "value": value}
        for (key, value), kind in product(writes, ("invoke", "ok"))
    ]
    watch = {"process": 1, "f": "watch", **more}
    return [*puts, {**watch, "type": "invoke", "value": 0}, {**watch, "type": "ok", "value": positions}]


def test_a_watch_without_a_key_delivers_the_changes_of_all_keys() -> None:
    assert sunder.check(changes((1, "x", 7), (2, "y", 8), (3, "x", 9))).verdict is Valid.VALID
    found = sunder.check(changes((1, "x", 7), (3, "x", 9)))
    assert found.message == "invalid: watch: 8 was written to y and acknowledged, but no watch delivered it"


def test_a_watch_of_one_key_delivers_no_changes_of_other_keys() -> None:
    assert sunder.check(changes((1, "x", 7), (3, "x", 9), key="x")).verdict is Valid.VALID
    found = sunder.check(changes((1, "x", 7), (2, "y", 8), (3, "x", 9), key="x"))
    assert found.anomalies[0].kind == "unrequested"


def test_a_write_makes_only_one_change() -> None:
    found = sunder.check(changes((1, "x", 7), (2, "y", 8), (3, "x", 9), (4, "x", 9)))
    assert found.message == "invalid: watch: 9 was written to x once, but has 2 positions"


def test_each_key_may_have_its_own_positions() -> None:
    def watch(key: str, *positions: tuple[int, str, int]) -> list[dict[str, Any]]:
        return changes(*positions, key=key)[-2:]

    puts = changes()[:-2]
    answers = [*watch("x", (1, "x", 7), (2, "x", 9)), *watch("y", (5, "y", 8))]
    assert sunder.check([*puts, *answers]).verdict is Valid.VALID


def test_a_write_that_only_the_latest_of_several_watches_has_passed_is_lost() -> None:
    events: list[Op] = []
    for value in range(1, 6):
        asked = [Op(0, "invoke", "put", "x", value), Op(1, "invoke", "watch", value=min(value - 1, 3))]
        events += [asked[0], asked[0].complete_as("ok", [])]
        events += [asked[1], asked[1].complete_as("ok", [(value, "x", value)])] if value != 4 else []
    verdict = Watch().check(History(Header(guarantees={"watch": True}), events))
    assert [each.kind for each in verdict.anomalies] == ["lost"]
