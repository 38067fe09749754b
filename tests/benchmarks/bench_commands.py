"""Times each command and the Python API, on a usual input and on one of ten times that size, green and red.

    python tests/benchmarks/bench_commands.py FOLDER [WORD...]

With words, it measures only the rows whose names contain one of them. It prints the CPU seconds and the peak memory,
and how much each has grown with the input. For a history, it also prints the CPU time without the extra `large`.

Commands that wait for containers or a debugger are left out: image, try, diff, compare, debug, exec and first-difference.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from bench_transactions import write_registers, write_transactions

HOT_KEY = Path(__file__).resolve().parents[2] / "examples/hot-key.yaml"
SCALES = (1, 10)
SECONDS, OPERATIONS, JOBS = 10, 10_000, 4
"""The usual sizes of a run, a history and a campaign."""

BUGS = {"green": "", "red": "--plant no-dots"}
HISTORIES = ("register", "append", "wr")
COMPILE = "-c \"import sunder, sunder.history.compiled as c; c.COMPILING_EVENTS_MIN = 0; sunder.check('{}')\""
"""Fills the cache of the kernels that a history needs."""


class Row(NamedTuple):
    name: str
    commands: tuple[str, ...]
    """The arguments of `python`, for each scale. A command without an input has only one."""


class Cost(NamedTuple):
    seconds: float
    megabytes: float
    code: int


def scaled(name: str, command: str) -> Row:
    """In the command, {n} stands for the scale, and {s} for the seconds of a run."""
    return Row(name, tuple(command.format(n=n, s=n * SECONDS) for n in SCALES))


def list_rows() -> Iterator[Row]:
    """A row may need the files of an earlier one."""
    for color, bug in BUGS.items():
        run = f"{color}-{{n}}/latest"
        options = f"--workload register --nemesis partition,kill --seed 1 --time {{s}}s {bug}"
        yield scaled(f"run {color}", f"-m sunder run {options} --runs {color}-{{n}}")
        for command in ("check", "report", "replay --runs replays", "capsule"):
            yield scaled(f"{command.split()[0]} {color}", f"-m sunder {command} {run}")
        yield scaled(f"sunder.check {color}", f"-c \"import sunder; sunder.check('{run}')\"")
        campaign = f"--runs {color}-campaign-{{n}}"
        yield scaled(
            f"campaign {color}", f"-m sunder campaign campaign-{{n}}.yaml --workers 1 {bug} {campaign}"
        )
        yield scaled(f"bugs {color}", f"-m sunder bugs campaign-{{n}}.yaml {campaign}")
        yield scaled(f"prune {color}", f"-m sunder prune {color}-campaign-{{n}}")
    yield scaled("explain red", "-m sunder explain red-{n}/latest --budget 0")
    yield scaled("shrink red", "-m sunder shrink red-{n}/latest --runs shrunk")
    yield scaled(
        "sunder.run green", "-c \"import sunder; sunder.run(workload='register', seed=1, time='{s}s')\""
    )
    yield scaled("sunder.replay green", "-c \"import sunder; sunder.replay('green-{n}/latest')\"")
    yield scaled("run hot key", f"-m sunder run --config {HOT_KEY} --seed 1 --time {{s}}s")
    yield scaled("export", "-m sunder export register-green-{n} --edn -o exported-{n}.edn")
    for kind in HISTORIES:
        for color in BUGS:
            yield scaled(f"check {kind} history {color}", f"-m sunder check {kind}-{color}-{{n}}")
    for command in (
        "--version",
        "docs tutorial",
        "doctor --world sim",
        "new checker mine",
        "role",
        "reap --dry-run",
        "init",
    ):
        yield Row(command, (f"-m sunder {command}",))


def write_inputs(folder: Path) -> None:
    for n in SCALES:
        jobs = (
            f"workloads: [register]\nnemeses: [[partition]]\nseeds: {n * JOBS} new\ndefaults: {{time: 3s}}\n"
        )
        (folder / f"campaign-{n}.yaml").write_text(jobs)
        for color in BUGS:
            size, is_broken = n * OPERATIONS, color == "red"
            write_registers(folder / f"register-{color}-{n}", size, is_broken=is_broken)
            for kind in ("append", "wr"):
                path = folder / f"{kind}-{color}-{n}"
                write_transactions(path, size, registers=kind == "wr", is_broken=is_broken)
    (folder / "without-large").mkdir()
    (folder / "without-large/numba.py").write_text("raise ImportError\n")


def measure(folder: Path, command: str, *, has_large: bool = True) -> Cost:
    paths = [os.environ.get("PYTHONPATH"), None if has_large else str(folder / "without-large")]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, paths))}
    with (folder / "output.txt").open("ab") as output:
        words = [sys.executable, *shlex.split(command)]
        child = subprocess.Popen(words, cwd=folder, env=environment, stdout=output, stderr=output)
    _, status, used = os.wait4(child.pid, 0)
    child.returncode = os.waitstatus_to_exitcode(status)
    return Cost(used.ru_utime + used.ru_stime, used.ru_maxrss / 1000, child.returncode)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("words", nargs="*")
    options = parser.parse_args()
    folder = options.folder.resolve() / "commands"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    write_inputs(folder)
    print(f"{'':30}{'usual':>21}{'ten times':>21}{'CPU':>7}{'memory':>8}  without large")
    for name, commands in list_rows():
        if options.words and not any(word in name for word in options.words):
            continue
        if is_history := " history " in name:
            measure(folder, COMPILE.format(commands[-1].split()[-1]))
        costs = [measure(folder, each) for each in commands]
        line = f"{name:30}" + "".join(f"{e.seconds:7.2f} s{e.megabytes:6.0f} MB{e.code:3}" for e in costs)
        for usual, large in pairwise(costs):
            line += f"{large.seconds / usual.seconds:6.1f}x{large.megabytes / usual.megabytes:7.1f}x"
        for command in commands if is_history else ():
            line += f"{measure(folder, command, has_large=False).seconds:7.2f} s"
        print(line, flush=True)
    print("The number after each memory is the exit code.")


if __name__ == "__main__":
    main()
