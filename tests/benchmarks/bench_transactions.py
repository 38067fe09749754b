"""Measures how long `sunder check` takes for a large Jepsen history. If the history has transactions, also measures the
checker adya.

    python tests/benchmarks/bench_transactions.py [OPERATIONS] [--rounds 3] [--workload append|wr|register]

`append` and `wr` are transactions on lists and on registers, as JSON lines. `register` has single reads and writes of 100 keys, in
EDN. Install adya with `cargo install adya --no-default-features`. In each round, both tools judge the same file, one after the
other. Prints the medians of CPU seconds, the peak memory, and the ratio within the rounds.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from random import Random
from statistics import median

CLIENTS, STEPS, KEYS, WRITES_MAX = 15, 4, 10, 32


def write_transactions(path: Path, transactions: int, *, registers: bool, is_broken: bool = False) -> None:
    """Writes the history of a strictly serializable database. A new key replaces each key after 32 writes.

    A broken one forgets every other write.
    """
    random = Random(1).random
    write = "w" if registers else "append"
    active, writes, content = list(range(KEYS)), [0] * KEYS, dict.fromkeys(range(KEYS), "")
    asked: list[list[tuple[int, int]]] = [[] for _ in range(CLIENTS)]
    answers = [""] * CLIENTS
    begun = ended = events = 0
    with path.open("w", 1 << 20) as file:
        while ended < transactions:
            client = int(random() * CLIENTS)
            if answers[client]:
                kind, value = "ok", answers[client]
                answers[client], asked[client] = "", []
                ended += 1
            elif asked[client]:
                steps: list[str] = []
                for key, written in asked[client]:
                    if written:
                        new = f"{written}" if registers else f"{content[key]},{written}".lstrip(",")
                        content[key] = content[key] if is_broken and written % 2 else new
                        steps.append(f'["{write}",{key},{written}]')
                    else:
                        held = content.get(key, "")
                        steps.append(f'["r",{key},{(held or "null") if registers else f"[{held}]"}]')
                answers[client] = ",".join(steps)
                continue
            elif begun < transactions:
                begun += 1
                for _ in range(STEPS):
                    slot = int(random() * KEYS)
                    key, writing = active[slot], random() < 0.5
                    writes[slot] += writing
                    asked[client].append((key, writes[slot] if writing else 0))
                    if writes[slot] == WRITES_MAX:
                        active[slot], writes[slot] = len(content), 0
                        content[len(content)] = ""
                kind = "invoke"
                value = ",".join(
                    f'["{write}",{key},{written}]' if written else f'["r",{key},null]'
                    for key, written in asked[client]
                )
            else:
                continue
            file.write(
                f'{{"index":{events},"type":"{kind}","f":"txn","process":{client},"value":[{value}]}}\n'
            )
            events += 1


def write_registers(path: Path, operations: int, *, is_broken: bool = False) -> None:
    """Writes the history of linearizable registers, with 10 clients. Broken ones forget every other write."""
    random = Random(1)
    held: dict[int, int] = {}
    open_: dict[int, tuple[str, int, int]] = {}
    begun = events = 0
    with path.open("w", 1 << 20) as file:
        while begun < operations or open_:
            client = random.randrange(10)
            if client in open_:
                kind, (f, key, value) = "ok", open_.pop(client)
                if f == "write" and not (is_broken and value % 2):
                    held[key] = value
                shown = value if f == "write" else held.get(key, "nil")
            elif begun < operations:
                begun += 1
                f, key = random.choice(("read", "write")), random.randrange(100)
                kind, shown = "invoke", "nil" if f == "read" else begun
                open_[client] = (f, key, begun)
            else:
                continue
            file.write(
                f"{{:type :{kind}, :f :{f}, :value [{key} {shown}], :time {events * 1000}, :process {client}, :index {events}}}\n"
            )
            events += 1


def measure(words: list[str]) -> tuple[float, float]:
    """Runs a command. Returns its CPU seconds and its peak memory in GB."""
    child = subprocess.Popen(words, stdout=subprocess.DEVNULL)
    _, status, used = os.wait4(child.pid, 0)
    child.returncode = os.waitstatus_to_exitcode(status)
    if child.returncode:
        sys.exit(f"{' '.join(words)} ended with exit code {child.returncode}")
    return used.ru_utime + used.ru_stime, used.ru_maxrss * 1024 / 1e9


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("operations", nargs="?", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--workload", choices=("append", "wr", "register"), default="append")
    arguments = parser.parse_args()
    tools = {"sunder": ["sunder", "check"]}
    adya = shutil.which("adya", path=f"{os.environ['PATH']}:{Path.home()}/.cargo/bin")
    if adya and arguments.workload != "register":
        tools["adya"] = [adya, "check", "-m", "rw-register" if arguments.workload == "wr" else "list-append"]
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "history"
        if arguments.workload == "register":
            write_registers(path, arguments.operations)
        else:
            write_transactions(path, arguments.operations, registers=arguments.workload == "wr")
        print(
            f"{arguments.operations:,} operations of {arguments.workload}, {path.stat().st_size / 1e6:.0f} MB"
        )
        measure([*tools["sunder"], str(path)])  # compiles the kernels if needed
        rounds = [
            {tool: measure([*words, str(path)]) for tool, words in tools.items()}
            for _ in range(arguments.rounds)
        ]
    for tool in tools:
        seconds, memory = zip(*(each[tool] for each in rounds), strict=True)
        print(
            f"{tool:8} {median(seconds):6.2f} s of CPU ({min(seconds):.2f} to {max(seconds):.2f}), {max(memory):.2f} GB"
        )
    if "adya" in tools:
        ratios = [each["adya"][0] / each["sunder"][0] for each in rounds]
        print(f"adya takes {median(ratios):.1f} times as long ({min(ratios):.1f} to {max(ratios):.1f})")


if __name__ == "__main__":
    main()
