"""The commands of CI: `.ci/run` before every landing, `.ci/night` for the other tests, and `.ci/measure` for figures."""

from __future__ import annotations

import argparse
import os
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from execution import current_commit, run_part
from parts import MEASURE, NIGHT, PARTS, ROOT, RUN, Part
from summary import Result, clock, write_summary

NIGHTS = ROOT / "build" / "nights"


def run(arguments: Sequence[str]) -> int:
    """Runs the checks that every commit must pass. The exit code is 1 if a step fails or hangs."""
    _, chosen = parse(make_parser("run", run.__doc__, RUN), arguments, RUN)
    with tempfile.TemporaryDirectory() as folder:
        return run_once("run", chosen, Path(folder))


def measure(arguments: Sequence[str]) -> int:
    """Runs benchmarks and scores, which need a quiet machine. Each call has a folder in build/measurements."""
    _, chosen = parse(make_parser("measure", measure.__doc__, MEASURE), arguments, MEASURE)
    folder = make_folder(ROOT / "build" / "measurements")
    os.environ["CI_FOLDER"] = str(folder)
    return run_once("measure", chosen, folder)


def run_once(command: str, parts: Sequence[Part], folder: Path) -> int:
    began = time.monotonic()
    results = [attempt(part, folder, began) for part in parts]
    failed = any(result.status != "passed" for result in results)
    print("\n" + write_summary(f".ci/{command} has {'failed' if failed else 'passed'}", results))
    print(count_all(results))
    return int(failed)


def make_folder(parent: Path) -> Path:
    (folder := parent / f"{datetime.now(UTC):%Y%m%dT%H%M%S.%f}"[:-3]).mkdir(parents=True)
    return folder


def night(arguments: Sequence[str]) -> int:
    """Runs the tests that .ci/run leaves out. Each night has a folder in build/nights, with logs and summary.md.

    The exit code is 1 unless every test of the chosen parts has passed.
    """
    parser = make_parser("night", night.__doc__, NIGHT)
    parser.add_argument(
        "--resume", action="store_true", help="continue the last night: run what has not passed"
    )
    options, chosen = parse(parser, arguments, NIGHT)
    if not options.resume:
        folder = make_folder(NIGHTS)
    elif not (folder := max(NIGHTS.glob("2*"), default=None)):
        parser.error(f"there is no night to resume in {NIGHTS}. Begin one without --resume.")
    os.environ["CI_FOLDER"] = str(folder)
    began = time.monotonic()
    try:
        for part in chosen:
            before = Result.read(part.name, folder / f"{part.name}.jsonl")
            # Another commit may have new tests.
            if before.status != "passed" or current_commit() not in before.commits:
                attempt(part, folder, began)
                summarize_night(folder)
    finally:
        results = [result for result in summarize_night(folder) if PARTS[result.name] in chosen]
        print(f"\n{(folder / 'summary.md').read_text('utf-8')}\nThis summary and the logs are in {folder}.")
        print(count_all(results))
    return int(any(result.status != "passed" for result in results))


def summarize_night(folder: Path) -> list[Result]:
    """Writes summary.md. Returns the results of all parts."""
    results = [Result.read(part.name, folder / f"{part.name}.jsonl") for part in NIGHT]
    title = f"The night of {datetime.fromisoformat(folder.name):%Y-%m-%d}"
    (folder / "summary.md").write_text(write_summary(title, results), "utf-8")
    return results


def attempt(part: Part, folder: Path, began: float) -> Result:
    """Runs a part within its own time limit."""
    print(f"\n=== {part.name}: {part.description} (at {clock(time.monotonic() - began)})", flush=True)
    run_part(part, folder, time.monotonic() + 60 * part.minutes_max)
    result = Result.read(part.name, folder / f"{part.name}.jsonl")
    print(f"=== {part.name}: {result.status} after {clock(result.seconds)}", flush=True)
    return result


def count_all(results: Sequence[Result]) -> str:
    """Returns the closing line, which counts all tests and commands."""
    outcomes = ("passed", "failed", "skipped")
    return ", ".join(f"{sum(result.counts[each] for result in results)} {each}" for each in outcomes)


def make_parser(name: str, description: str | None, parts: Sequence[Part]) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=f".ci/{name}",
        description=(description or "").replace("\n    ", "\n"),
        epilog="parts:\n" + "\n".join(f"  {part.name:<18}{part.description}" for part in parts),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="PART", help="run only these parts")
    return parser


def parse(
    parser: argparse.ArgumentParser, arguments: Sequence[str], parts: Sequence[Part]
) -> tuple[argparse.Namespace, list[Part]]:
    """Returns the options, and the chosen parts in their usual order."""
    options, known = parser.parse_intermixed_args(arguments), [part.name for part in parts]
    if unknown := [name for name in options.names if name not in known]:
        parser.error(f"there is no part {unknown[0]!r}. Choose from: {', '.join(known)}.")
    return options, [part for part in parts if part.name in (options.names or known)]


def main(command: str, *arguments: str) -> int:
    # SIGINT too, because shells start background commands with it ignored. The tests would inherit this.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        return {"run": run, "night": night, "measure": measure}[command](arguments)
    except KeyboardInterrupt:
        print("Interrupted." + (" `.ci/night --resume` continues." if command == "night" else ""))
        return 130


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
