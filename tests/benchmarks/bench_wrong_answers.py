"""Measures what `sunder check` needs for a history in which most answers are wrong, compared with a correct one.

    python tests/benchmarks/bench_wrong_answers.py [--mb 20] [--models txn,set] [--ways stale,failed] [--keep FOLDER]

Each cell has the ratios of CPU time and of peak memory, from one run. A letter follows if the verdict is not invalid:
v for valid, u for unknown, and x for none within 20 times the CPU time. Exits with 1 if a ratio is above 3.
"""

import argparse
import json
import os
import resource
import subprocess
import sys
import tempfile
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from types import MappingProxyType
from typing import Any, NamedTuple

from sunder.history.formats.data_types import DATA_TYPES

CLIENTS, WRONG_SHARE, RATIO_MAX, COPIES = 5, 0.8, 3, 20

READS = "read", "poll", "dequeue", "generate"


class Call(NamedTuple):
    """An operation, with its correct result. `parts` maps the keys that it reads to their answers, and `show` formats these."""

    f: str
    asked: Any = None
    parts: Mapping[Any, Any] = MappingProxyType({})
    show: Callable[[dict[Any, Any]], Any] = lambda parts: parts[None]
    is_ok: bool = True
    client: int | None = None


def registers(random: Random, *, has_cas: bool = False) -> Iterator[Call]:
    held = dict.fromkeys(range(50))
    for new in count(1):
        if random.random() < 0.5 and held[key := random.randrange(50)]:
            yield Call("read", [key, None], {key: held[key]}, lambda parts: [*parts.popitem()])
        else:
            old, held[key] = held[key := random.randrange(50)], new
            yield Call("cas", [key, [old, new]]) if has_cas and old and new % 2 else Call("write", [key, new])


def transactions(random: Random, *, write: str) -> Iterator[Call]:
    held = defaultdict[int, list[int]](list)
    for new in count(1):
        first, second, written = (new // 200 * 8 + each for each in random.sample(range(8), 3))
        parts = {
            key: [*held[key]] if write == "append" else [None, *held[key]][-1] for key in (first, second)
        }
        held[written].append(new)

        def show(parts: dict[Any, Any], last: Any = (write, written, new)) -> Any:
            return [*(["r", *each] for each in parts.items()), last]

        yield Call("txn", show(dict.fromkeys(parts)), parts, show)


def sets(random: Random) -> Iterator[Call]:
    for new in count(1):
        yield Call("add", new)
        if random.random() < 0.05:
            yield Call("read", None, {None: [*range(1, new + 1)]})


def counters(_: Random) -> Iterator[Call]:
    for total in count(1):
        yield from (Call("add", 1), Call("read", None, {None: total}))


def banks(random: Random) -> Iterator[Call]:
    balances = [1000] * 8
    while True:
        source, target = random.sample(range(8), 2)
        amount = min(balances[source], random.randint(1, 5))
        balances[source], balances[target] = balances[source] - amount, balances[target] + amount
        yield Call("transfer", {"from": source, "to": target, "amount": amount})
        yield Call("read", None, {None: [*balances]})


def queues(_: Random, *, batch: int = 1) -> Iterator[Call]:
    for new in count(1, batch):
        yield from (Call("enqueue", each) for each in range(new, new + batch))
        yield Call("dequeue", None, {None: [*range(new, new + batch)] if batch > 1 else new})


def logs(_: Random, *, batch: int = 3, consumers: int = 1) -> Iterator[Call]:
    def show_poll(parts: dict[Any, Any]) -> Any:
        return [["poll", {1: [[at, at] for at in parts[None]]}]]

    for new in count(0, batch):
        for at in range(new, new + batch):
            yield Call(
                "send", [["send", 1, at]], {"at": at}, lambda parts, at=at: [["send", 1, [parts["at"], at]]]
            )
        for client in range(consumers):
            yield Call(
                "poll", [["poll"]], {None: [*range(new, new + batch)]}, show_poll, client=CLIENTS + client
            )


def locks(_: Random) -> Iterator[Call]:
    for token in count(1):
        yield from (Call("acquire", None, {None: token}, client=CLIENTS), Call("acquire", is_ok=False))
        yield Call("release", client=CLIENTS)


def pairs(_: Random) -> Iterator[Call]:
    for key in count():
        yield from (Call("insert", [key, [1, None]]), Call("insert", [key, [None, 2]], is_ok=False))


MODELS: dict[str, Callable[[Random], Iterator[Call]]] = {
    "register": registers,
    **dict.fromkeys(("cas-register", "kv"), partial(registers, has_cas=True)),
    **dict.fromkeys(("lock", "lease"), locks),
    **dict.fromkeys(("set", "set-full", "g-set"), sets),
    **dict.fromkeys(("counter", "pn-counter", "g-counter"), counters),
    "txn": partial(transactions, write="append"),
    "txn/registers": partial(transactions, write="w"),
    **dict.fromkeys(("bank", "bank-overdraft"), banks),
    **dict.fromkeys(("queue", "fifo-queue"), queues),
    "queue/batches": partial(queues, batch=50),
    "log": logs,
    "log/consumers": partial(logs, batch=50, consumers=30),
    "write-skew": pairs,
    "unique-ids": lambda _: (Call("generate", None, {None: new}) for new in count(1)),
}
assert {name.partition("/")[0] for name in MODELS} == {*DATA_TYPES}

Way = Callable[[Any, list[Any], Random], Any]
"""Returns a wrong answer, from the right one and the earlier answers for the same key."""


def _of_lists(of_list: Way, of_number: Way) -> Way:
    return lambda right, *more: (of_list if isinstance(right, list) else of_number)(right, *more)


WAYS: dict[str, Way | None] = {
    "stale": lambda _, earlier, random: random.choice(earlier),
    "invented": _of_lists(
        lambda right, _, random: [random.randrange(10**7, 10**8) for _ in right],
        lambda _, __, random: random.randrange(10**7, 10**8),
    ),
    "repeated": _of_lists(lambda right, *_: right * COPIES, lambda _, earlier, __: earlier[:2][-1]),
    "lost": _of_lists(lambda right, *_: right[1::2], lambda *_: None),
    "flipped": None,  # a write that took effect reports a failure, and a refused one reports success
    "shuffled": _of_lists(
        lambda right, _, random: random.sample(right, len(right)),
        lambda right, _, random: max(1, (right or 0) + random.randint(-30, 30)),
    ),
}


def write_history(path: Path, model: str, way: str, size_bytes: float) -> None:
    """Writes operations that overlap, and a last one that is alone. With a `way`, most of their answers are wrong."""
    random, earlier, waiting = Random(1), defaultdict[Any, list[Any]](list), deque[dict[str, Any]]()
    spoil, clock, lines = WAYS.get(way), count(0, 1000), list[str]()

    def write(event: dict[str, Any]) -> int:
        lines.append(json.dumps({**event, "time": next(clock)}, separators=(",", ":")) + "\n")
        return len(lines[-1])

    for number, call in enumerate(MODELS[model](Random(2))):
        is_last = size_bytes < 0 and call.f in (*READS, "txn", "acquire", "insert")
        is_wrong, parts = bool(way) and (is_last or random.random() < WRONG_SHARE), dict(call.parts)
        for key, right in call.parts.items():
            earlier[key].append(right)
            parts[key] = spoil(right, earlier[key], random) if spoil and is_wrong else right
        is_ok = call.is_ok != (is_wrong and not spoil and call.f not in READS)
        event = {"process": call.client or number % CLIENTS, "f": call.f}
        event |= {"final?": True} if is_last and call.f == "read" else {}
        while len(waiting) > (not is_last) or any(each["process"] == event["process"] for each in waiting):
            size_bytes -= write(waiting.popleft())
        size_bytes -= write({**event, "type": "invoke", "value": call.asked})
        value = call.show(parts) if parts and is_ok else call.asked
        waiting.append({**event, "type": "ok" if is_ok else "fail", "value": value})
        if is_last:
            write(waiting.pop())
            break
    path.write_text("".join(lines))


def measure(path: Path, model: str, seconds_max: float) -> tuple[float, float, int]:
    """Returns the CPU seconds of `sunder check`, its peak memory in MB, and its exit code."""
    words = [sys.executable, "-m", "sunder", "check", str(path), "--model", model.partition("/")[0]]
    child = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    resource.prlimit(child.pid, resource.RLIMIT_CPU, (int(seconds_max) + 1,) * 2)
    _, status, used = os.wait4(child.pid, 0)
    child.returncode = os.waitstatus_to_exitcode(status)
    return used.ru_utime + used.ru_stime, used.ru_maxrss / 1024, child.returncode


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--mb", type=float, default=20)
    parser.add_argument("--models", default=",".join(MODELS))
    parser.add_argument("--ways", default=",".join(WAYS))
    parser.add_argument("--keep", type=Path, help="write the histories into this folder")
    arguments, worst = parser.parse_args(), 0.0
    ways = arguments.ways.split(",")
    print(f"{'':15}{'correct':>17}" + "".join(f"{way:>13}" for way in ways))
    with tempfile.TemporaryDirectory() as temporary:
        for model in arguments.models.split(","):
            seconds, mb = 30.0, 0.0
            print(f"{model:15}", end="")
            for way in ("", *ways):
                name = f"{model.replace('/', '-')}-{way or 'correct'}" if arguments.keep else "history"
                path = (arguments.keep or Path(temporary)) / f"{name}.json"
                if not (child := os.fork()):  # a child's peak memory includes that of this process
                    write_history(path, model, way, arguments.mb * 1e6)
                    os._exit(0)
                os.waitpid(child, 0)
                used_seconds, used_mb, code = measure(path, model, 20 * seconds)
                letter = {0: "v", 1: " ", 2: "u"}.get(code, "x")
                if way:
                    worst = max(worst, used_seconds / seconds, used_mb / mb)
                    print(f"{used_seconds / seconds:7.1f}{used_mb / mb:5.1f}{letter}", end="", flush=True)
                else:
                    seconds, mb = used_seconds, used_mb
                    print(f"{seconds:6.1f} s{mb:5.0f} MB{letter}", end="", flush=True)
            print()
    sys.exit(worst > RATIO_MAX)


if __name__ == "__main__":
    main()
