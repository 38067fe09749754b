"""Compares the CPU time that two revisions need for the same work.

    python tests/benchmarks/compare.py [BASE] [HEAD]

BASE is by default the commit in the file `baseline`. HEAD is by default the current state of the files, with uncommitted
changes. The revisions take turns, because the speed of a machine changes from minute to minute. The ratio is the median
of all turns, followed by its range. Both revisions get the same requests and histories, through their commands and over
HTTP. So their code may be very different.
"""

import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import uvloop
from bench_http import PATIENT, NodeProcesses, measure, requests, scattered

ROOT = Path(__file__).parents[2]
BASELINE = Path(__file__).with_name("baseline")
TURNS = 5
STORE_SECONDS = 1.0
"""How long a store gets requests in each turn."""
OPERATIONS = 100_000
COMMANDS = {
    "simulated run of 10 s, ms": "run --workload register --nemesis partition,kill --time 10s --seed 1",
    "`sunder check`, 10 operations, ms": "check small.edn",
    f"`sunder check`, {OPERATIONS:,} operations, ms": "check large.edn",
}


class Revision:
    """The files of one revision."""

    def __init__(self, folder: Path) -> None:
        code = folder / "src" if (folder / "src").is_dir() else folder  # the baseline has no `src`
        # Without PYTHONSAFEPATH, Python would prefer the code in the current directory.
        self._environment = {**os.environ, "PYTHONPATH": str(code), "PYTHONSAFEPATH": "1"}

    def cpu_ms(self, arguments: str, folder: str) -> float:
        """Runs a command of sunder in this folder. Returns its CPU time."""
        command = [sys.executable, "-m", "sunder", *arguments.split()]
        before = os.times()
        subprocess.run(command, cwd=folder, env=self._environment, capture_output=True, check=True)
        after = os.times()
        return 1e3 * (
            after.children_user + after.children_system - before.children_user - before.children_system
        )

    def ring(self, directory: Path) -> NodeProcesses:
        directory.mkdir()
        ring = NodeProcesses(directory, **PATIENT)
        ring.environment = self._environment
        return ring


def checked_out(commit: str, folder: str) -> Revision:
    """Copies the files of a commit into this folder."""
    archive = subprocess.run(["git", "-C", str(ROOT), "archive", commit], stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return Revision(Path(folder))


def compare(what: str, cost: Callable[[int], float]) -> None:
    """Prints what the two revisions need, and the ratio. Calls `cost` with 0 or 1 for the revision."""
    pairs: list[tuple[float, float]] = []
    for turn in range(TURNS):
        costs = {revision: cost(revision) for revision in ((0, 1) if turn % 2 else (1, 0))}
        pairs.append((costs[0], costs[1]))
    ratios = sorted(head / base for base, head in pairs)
    base, head = (median(costs) for costs in zip(*pairs, strict=True))
    print(
        f"{what:<44}{base:8,.1f}{head:9,.1f}{median(ratios):7.2f}  ({ratios[0]:.2f} to {ratios[-1]:.2f})",
        flush=True,
    )


def compare_stores(revisions: list[Revision], folder: Path) -> None:
    """Lets one ring of each revision serve the same PUTs, and then GETs."""
    puts, gets = requests(100)
    written = [0, 0]

    def put(revision: int) -> float:
        unsent = puts[written[revision] :]
        measured, sent = uvloop.run(measure(rings[revision], unsent, b"204", STORE_SECONDS))
        written[revision] += sent
        return measured.node_cpu_seconds / measured.requests * 1e6

    def get(revision: int) -> float:
        order = scattered(gets, written[revision])
        measured, _ = uvloop.run(measure(rings[revision], order, b"200", STORE_SECONDS))
        return measured.node_cpu_seconds / measured.requests * 1e6

    with ExitStack() as running:
        rings = [
            running.enter_context(revision.ring(folder / str(number)))
            for number, revision in enumerate(revisions)
        ]
        compare("PUT of the store, µs", put)
        compare("GET of the store, µs", get)


def write_history(path: Path, operations: int) -> None:
    """Writes a valid history of registers in Jepsen's format. In each round, one client writes and four read."""
    lines: list[str] = []
    for number in range(operations // 5):
        key, value = divmod(number, 100)
        for kind, read in ("invoke", "nil"), ("ok", value):
            for client in range(5):
                operation = (
                    f":write, :value [{key} {value}]" if client == 0 else f":read, :value [{key} {read}]"
                )
                lines.append(f"{{:index {len(lines)}, :type :{kind}, :process {client}, :f {operation}}}\n")
    path.write_text("".join(lines))


def compare_commands(revisions: list[Revision], folder: str) -> None:
    write_history(Path(folder, "small.edn"), 10)
    write_history(Path(folder, "large.edn"), OPERATIONS)
    for what, arguments in COMMANDS.items():
        try:
            for revision in revisions:
                revision.cpu_ms(arguments, folder)  # compiles the code
        except subprocess.CalledProcessError as failed:
            print(f"{what:<44}not compared: {failed.stderr.decode().strip()[-300:]}")
        else:
            compare(what, lambda number: revisions[number].cpu_ms(arguments, folder))  # noqa: B023


def main() -> None:
    base, head = [*sys.argv[1:], "", ""][:2]
    base = base or BASELINE.read_text().split()[0]
    for commit in filter(None, (base, head)):
        found = ["git", "-C", str(ROOT), "cat-file", "-e", f"{commit}^{{commit}}"]
        if subprocess.run(found, capture_output=True, check=False).returncode:
            print(f"Nothing was compared, because this clone does not contain the commit {commit}.")
            return
    with ExitStack() as opened:
        folders = [opened.enter_context(TemporaryDirectory()) for _ in range(3)]
        revisions = [checked_out(base, folders[0]), checked_out(head, folders[1]) if head else Revision(ROOT)]
        print(f"{'CPU time':<44}{base[:8]:>8}{head[:8] or 'now':>9}  ratio")
        compare_stores(revisions, Path(folders[2]))
        compare_commands(revisions, folders[2])


if __name__ == "__main__":
    main()
