"""The two commands of CI: `.ci/run` before every landing, and `.ci/night` for everything else."""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

import changes
import records
from execution import CLEAN_UP_SECONDS, run_part
from parts import NIGHT, PARTS, ROOT, RUN, Part
from records import ATTEMPT, Entry
from summary import Result, clock, write_summary

RUN_SECONDS = 25 * 60
"""The time for all of `.ci/run`. The step `changes` gets only what the others have left of it."""
CHANGES_SECONDS_MAX = 10 * 60
SPARE_SECONDS = 90
"""Time for what happens before and after the steps, such as the clean-up of interrupted tests."""

CHANGES = Part("changes", "the slow tests of the worlds and databases that have changed", ())
NIGHTS = ROOT / "build" / "nights"


def run(arguments: Sequence[str]) -> int:
    """Runs the checks that every commit must pass, in 25 minutes. The exit code is 1 if a step fails or hangs."""
    parser = make_parser("run", run.__doc__, (*RUN, CHANGES))
    parser.add_argument("--since", default="", metavar="COMMIT", help="the last commit that has landed")
    options, chosen = parse(parser, arguments, (*RUN, CHANGES))
    began = time.monotonic()
    try:
        recent = changes.changed_files(options.since) if CHANGES in chosen else ("", [])
    except subprocess.CalledProcessError as problem:
        parser.error(f"git cannot list the recent changes: {problem.stderr.strip().splitlines()[0]}")
    with tempfile.TemporaryDirectory() as folder:
        results = [attempt(part, Path(folder), began) for part in chosen if part is not CHANGES]
        failed = any(result.status != "passed" for result in results)
        if CHANGES in chosen:
            deadline = min(time.monotonic() + CHANGES_SECONDS_MAX, began + RUN_SECONDS - SPARE_SECONDS)
            results += run_changes(*recent, Path(folder), deadline)
    failed |= any(result.status == "failed" for result in results)
    print("\n" + write_summary(f".ci/run has {'failed' if failed else 'passed'}", results))
    print(count_all(results))
    return int(failed)


def run_changes(description: str, files: Sequence[str], folder: Path, deadline: float) -> Iterator[Result]:
    """Runs the slow tests for changed files, in the order of the files, until the deadline."""
    selections = changes.select(files)
    print(f"\n=== changes {description}: {', '.join(map(str, selections)) or 'no world and no database'}")
    for number, selection in enumerate(selections):
        own = folder / str(number)
        own.mkdir()
        record = own / f"{selection.part}.jsonl"
        if deadline - time.monotonic() > 2 * CLEAN_UP_SECONDS:
            print(f"\n=== changes: {selection}", flush=True)
            # The first part must leave time for another one, and the next commit should try other tests.
            is_shared = number == 0 and len(selections) > 1
            share = time.monotonic() + CHANGES_SECONDS_MAX / 2 if is_shared else deadline
            options = ("-k", selection.keyword, "--rotate", changes.current_commit())
            run_part(PARTS[selection.part], own, min(share, deadline), options=options)
        else:
            records.append(
                record, [Entry(ATTEMPT, reason=f"no time was left; run `.ci/night {selection.part}`")]
            )
        yield Result.read(f"changes: {selection}", record)


def night(arguments: Sequence[str]) -> int:
    """Runs everything that .ci/run leaves out. Each night has a folder in build/nights, with logs and summary.md.

    The exit code is 1 unless every test of the chosen parts has passed.
    """
    parser = make_parser("night", night.__doc__, NIGHT)
    parser.add_argument(
        "--resume", action="store_true", help="continue the last night: run what has not passed"
    )
    options, chosen = parse(parser, arguments, NIGHT)
    if not options.resume:
        folder = NIGHTS / f"{datetime.now(UTC):%Y%m%dT%H%M%S.%f}"[:-3]
        folder.mkdir(parents=True)
    elif not (folder := max(NIGHTS.glob("2*"), default=None)):
        parser.error(f"there is no night to resume in {NIGHTS}. Begin one without --resume.")
    os.environ["CI_NIGHT"] = str(folder)
    began = time.monotonic()
    try:
        for part in chosen:
            before = Result.read(part.name, folder / f"{part.name}.jsonl")
            # Another commit may have new tests.
            if before.status != "passed" or changes.current_commit() not in before.commits:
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
        return {"run": run, "night": night}[command](arguments)
    except KeyboardInterrupt:
        print("Interrupted." + (" `.ci/night --resume` continues." if command == "night" else ""))
        return 130


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
