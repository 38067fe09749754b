"""Measures how often `sunder explain` finds the decisive event, on bugs whose guilty step is known.

    python tests/benchmarks/bench_story.py FOLDER [NAME...] [--base CHECKOUT]

The bugs in story/ are held out: if you work on the analysis, read neither them nor the files in FOLDER. The verdicts:

    RIGHT       The decisive event is on the guilty node. It is the guilty step, or at most a second that contains it.
    WRONG TIME  It is on the guilty node, but is another step or a longer interval.
    INNOCENT    It is on another node.
    NO EVENT    The explanation names none.

`value` says whether the life of the key shows the anomaly's value. `fault` says whether it shows the fault that the bug
needed. If the bug needed none, any life of the key counts, so that the output does not tell these bugs apart.

This checkout, with uncommitted changes, and the base each make and explain their own runs. FOLDER keeps the runs, so use
a new one after a change of what a run records. It needs Docker and lockstep.
"""

import argparse
import gzip
import json
import re
import shlex
import shutil
import subprocess
import zlib
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from yields.checkouts import TOP, Edit, Side, copy_checkout

from sunder.harness.planted_bugs.apply import command
from sunder.harness.planted_bugs.catalog import patches

STORY = Path(__file__).absolute().with_name("story")
SEEDS, INTERVAL_NS_MAX = 8, 1_000_000_000
TOLERANCE_NS = {"sim": 1_000_000, "lockstep": 10_000_000, "docker": 50_000_000}
"""How far an event may be from the guilty step, and still be that step. Its write to the disk follows a little later."""
CONFESSION = re.compile(rb"(?m)^(?:([+-][\d.]+) )?.*GUILTY (\d+) (\S+) (\d+)\n?")
"""The log line of a guilty step: the run's time in the simulator, the wall-clock time, the key and the value."""


class Truth(msgspec.Struct):
    node: str
    at_ns: int
    tolerance_ns: int
    key: str
    value: int
    fault_line: int | None
    """The line of the history that injects the fault which the bug needed."""


class Claim(NamedTuple):
    """What an explanation says. The node is empty if it names no decisive event."""

    node: str
    begin_ns: int
    end_ns: int
    key: str | None
    values: set[str]
    fault_lines: set[int]


def read_claim(page: dict[str, Any]) -> Claim:
    """Reads the JSON of `sunder explain`. In older checkouts, only the first clue names the decisive event of real nodes."""
    node, at_ns = page["node"], page["at_ns"]
    if (
        "period_ns" not in page
        and not node
        and (clue := re.match(r"At ([\d.]+) s, (\w+) ", "".join(page["clues"][:1])))
    ):
        node, at_ns = clue[2], round(float(clue[1]) * 1e9)
    life = page.get("life") or {}
    rows = life.get("rows", [])
    titles = " ".join([life.get("followed", ""), *(each["title"] for each in life.get("boxes", []))])
    values = {*re.findall(r"\w+", titles), *(str(value) for each in rows for value in each["holds"] or ())}
    lines = {each["fault_line"] for each in rows if each["kind"] == "fault"}
    begin_ns, end_ns = page.get("period_ns") or (at_ns, at_ns)
    return Claim(node, begin_ns, end_ns, life.get("key"), values, lines)


def judge(claim: Claim, truth: Truth) -> tuple[str, bool, bool]:
    """Returns the verdict, and whether the life of the key has the value and the fault."""
    is_near = claim.begin_ns - truth.tolerance_ns <= truth.at_ns <= claim.end_ns + truth.tolerance_ns
    if claim.node != truth.node:
        verdict = "INNOCENT" if claim.node else "NO EVENT"
    else:
        verdict = "RIGHT" if is_near and claim.end_ns - claim.begin_ns <= INTERVAL_NS_MAX else "WRONG TIME"
    has_key, has_fault = claim.key == truth.key, truth.fault_line in {None, *claim.fault_lines}
    return verdict, has_key and str(truth.value) in claim.values, has_key and has_fault


@contextmanager
def plant(diff: str, code: Path) -> Generator[bool]:
    """Changes the copy of a checkout for a while. Yields whether the diff fits."""
    hunks = [(code / each.file, each) for each in patches(diff)]
    originals = {file: file.read_text() for file, _ in hunks}
    try:
        for file, hunk in hunks:
            file.write_text(file.read_text().replace(hunk.old, hunk.new))
        yield all(originals[file].count(hunk.old) == 1 for file, hunk in hunks)
    finally:
        for file, text in originals.items():
            file.write_text(text)


def find_truth(run: Path, needs: str | None) -> Truth | None:
    """Returns None unless the run has exactly one guilty step."""
    steps = [(log.stem, m) for log in run.glob("nodes/*.log") for m in CONFESSION.findall(log.read_bytes())]
    if len(steps) != 1:
        return None
    node, (seconds, wall_ns, key, value) = steps[0]
    header, *events = map(json.loads, gzip.decompress((run / "history.jsonl.gz").read_bytes()).splitlines())
    world, environment = header["world"], json.loads((run / "environment.json").read_text())
    at_ns = round(float(seconds) * 1e9) if world == "sim" else int(wall_ns) - environment["began_ns"]
    faults = (each for each in events if each.get("process") == "nemesis" and each["type"] == "invoke")
    lines = [each["index"] for each in faults if each["f"] == needs and each["time"] <= at_ns]
    if needs and not lines:
        return None
    return Truth(node, at_ns, TOLERANCE_NS[world], key.decode(), int(value), max(lines, default=None))


def hide_truth(run: Path) -> None:
    """Removes the guilty step's log line from a run, and the pages that may quote it."""
    for name in ("report.html", "why.txt", "stacks.json"):
        (run / name).unlink(missing_ok=True)
    for log in run.rglob("*.log"):
        log.write_bytes(CONFESSION.sub(b"", log.read_bytes()))
    for file in run.glob("capture*"):
        stream = zlib.decompressobj(wbits=31)  # the version of the format follows the first gzip member
        zero_ns, events = msgspec.msgpack.decode(stream.decompress(file.read_bytes()))
        for each in (each for each in events if each[1] == "log"):
            each[4] = CONFESSION.sub(b"", each[4])
        kept = [each for each in events if each[1] != "log" or each[4]]
        file.write_bytes(gzip.compress(msgspec.msgpack.encode((zero_ns, kept))) + stream.unused_data)
    for file in (each for each in run.rglob("*") if each.is_file()):
        content = gzip.decompress(file.read_bytes()) if file.suffix == ".gz" else file.read_bytes()
        assert not CONFESSION.search(content), f"{file.name} still has the truth"


def call(side: Side, fields: dict[str, str], place: Path, *words: str) -> subprocess.CompletedProcess[bytes]:
    """Runs sunder. Its messages go to a file, because they describe the bug."""
    line = command(*words, *(["--plugin=sunder.yaml"] if "folder" in fields else []))
    cwd, env = side.code / fields.get("folder", ""), side.make_environment()
    with (place / "messages.txt").open("ab") as messages:
        return subprocess.run(line, cwd=cwd, env=env, stdout=subprocess.PIPE, stderr=messages, check=False)


def make_run(side: Side, fields: dict[str, str], place: Path) -> bool:
    """Tries some seeds, until a run has anomalies only of its guilty step's key, or of convergence. Saves it with its truth."""
    (place / "faults.yaml").write_text(fields["faults"])
    words = ["run", "--workload=register", *shlex.split(fields["options"]), f"--faults={place}/faults.yaml"]
    for seed in range(int(fields["seed"]), int(fields["seed"]) + SEEDS):
        shutil.rmtree(place / "runs", ignore_errors=True)
        if call(side, fields, place, *words, f"--seed={seed}", f"--runs={place}/runs").returncode != 1:
            continue
        run = (place / "runs/latest").resolve()
        checks = [c for c in json.loads((run / "results.json").read_text())["results"] if c["judged"]]
        keys = {anomaly.get("key") or each["checker"] for each in checks for anomaly in each["anomalies"]}
        if (truth := find_truth(run, fields.get("needs"))) and keys <= {truth.key, "convergence"}:
            hide_truth(run)
            (place / "truth.json").write_bytes(msgspec.json.encode(truth))
            return True
    return False


def measure(side: Side, bug: Path) -> tuple[str, bool, bool]:
    """Returns what `judge` does, or why there is no verdict."""
    description, _, diff = bug.read_text().partition("\n\n")
    fields, place = dict(line.split(": ", 1) for line in description.splitlines()), side.folder / bug.stem
    place.mkdir(exist_ok=True)
    with plant(diff, side.code) as fits:  # `explain` needs the bug too, because it may replay the run
        if not fits:
            return "does not fit", False, False
        if not ((place / "truth.json").exists() or make_run(side, fields, place)):
            return "no red run", False, False
        shutil.rmtree(copy := place / "explained", ignore_errors=True)
        shutil.copytree(place / "runs/latest", copy)  # `explain` adds files to a run
        done = call(side, fields, place, "explain", str(copy), "--budget", "0", "--json")
    if done.returncode != 1 or not done.stdout:
        return "cannot explain", False, False
    truth = msgspec.json.decode((place / "truth.json").read_bytes(), type=Truth)
    return judge(read_claim(json.loads(done.stdout.splitlines()[0])), truth)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--base", type=Path)
    options = parser.parse_args()
    bugs = [each for each in sorted(STORY.glob("*.patch")) if each.stem in options.names or not options.names]
    edits = [Edit("store/guilt.py", "", (STORY / "guilt.py").read_text())]
    for name, checkout in {"head": TOP, **({"base": options.base} if options.base else {})}.items():
        side = copy_checkout(checkout, options.folder.resolve() / name / "code", edits)
        shutil.copytree(STORY / "notes", side.code / "notes")
        shutil.copytree(TOP / "examples", side.code / "examples", dirs_exist_ok=True)  # a base may lack some
        totals = Counter(dict.fromkeys(("RIGHT", "WRONG TIME", "INNOCENT", "NO EVENT", "value", "fault"), 0))
        for bug in bugs:
            verdict, *found = measure(side, bug)
            totals.update({verdict: 1, "value": found[0], "fault": found[1]})
            value, fault = ("yes" if each else "no" for each in found)
            print(f"{name}  {bug.stem:9} {verdict:15} value {value:4} fault {fault}", flush=True)
        print(f"{name}, of {len(bugs)}: {', '.join(f'{what} {n}' for what, n in totals.items())}", flush=True)


if __name__ == "__main__":
    main()
