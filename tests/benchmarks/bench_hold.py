"""Prints whether red runs in lockstep survive a closer look, and how far they shrink.

    python tests/benchmarks/bench_hold.py RUN... [--option NAME=VALUE] [--verbose NAME=VALUE] [--rebuild] [--shrink SECONDS]

`--project` is the folder to work in, such as one that bench_yield.py has left. Each variant gets one attempt, from the run's
schedule. A failure survives if the same anomaly shows on the same key or node. `--verbose` is the option that switches on
debug logs. `--rebuild` adds other log lines to the Raft store instead.
"""

import argparse
import os
import subprocess
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from sunder.harness.config import plugins
from sunder.harness.config.build import run_settings
from sunder.harness.reproduce import inputs, shrinking
from sunder.harness.reproduce.replaying import has_same_anomaly

LOGGED = {
    "\tbody, _ := json.Marshal(m)\n": 'log.Printf("sending %s to %s: %s", path, node, body)\n',
    "\tvar answer []byte\n": 'defer func() { log.Printf("answered %s: %q, %v", q.URL, answer, err) }()\n',
}
"""Lines of the Raft store, each with the line that a rebuild adds after it."""


@contextmanager
def rebuilt() -> Generator[None]:
    code = changed = (file := Path("server/main.go")).read_text()
    for line, added in LOGGED.items():
        assert line in code, line
        changed = changed.replace(line, line + added)
    try:
        file.write_text(changed)
        subprocess.run(["make", "--silent"], check=True)
        yield
    finally:
        file.write_text(code)
        subprocess.run(["make", "--silent"], check=True)


def check_survival(source: inputs.Input, options: list[str]) -> str:
    replay = inputs.plan_replay(source, {"options": ",".join(options) or None}, "lockstep")
    result = run_settings(replay.settings, replay.schedule)
    return "survives" if has_same_anomaly(result, source) else "LOST"


def shrink(source: inputs.Input, options: list[str], seconds: float) -> str:
    began, own = sum(os.times()[:4]), {"options": ",".join(options) or None}
    _, shrunk = shrinking.shrink(source, own, source.list_failures(), seconds)
    rate = "rare" if shrunk.is_rare else "pinned" if shrunk.schedule.pins else "frequent"
    size = f"{len(shrunk.schedule.events)} ({rate})" if shrunk.result else "NOT REPRODUCED"
    cost = f"{shrunk.attempts} attempts, {sum(os.times()[:4]) - began:.0f} s of CPU"
    return f"from {len(source.schedule.events)} to {size} in {cost}"


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("runs", nargs="+", type=Path)
    parser.add_argument("--option", action="append", default=[])
    parser.add_argument("--verbose")
    parser.add_argument("--rebuild", action="store_true")
    parser.add_argument("--shrink", type=float)
    parser.add_argument("--project", default=".")
    chosen = parser.parse_args()
    os.chdir(chosen.project)
    if Path("sunder.yaml").exists():
        plugins.load("sunder.yaml")
    for source in map(inputs.read, chosen.runs):
        print(f"{source.name}: {source.list_failures()[0]}", flush=True)
        if chosen.verbose:
            print("  unchanged:", check_survival(source, chosen.option))
            print("  with debug logs:", check_survival(source, [*chosen.option, chosen.verbose]))
        if chosen.rebuild:
            with rebuilt():
                print("  rebuilt:", check_survival(source, chosen.option))
        if chosen.shrink:
            print("  shrinks", shrink(source, chosen.option, chosen.shrink))


if __name__ == "__main__":
    main()
