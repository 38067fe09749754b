"""Runs the tests of the installed Go and of Debian's CPython through `sunder exec`, and compares them with Linux.

Only tests that pass on Linux run in lockstep. It fails if too few of them pass, if one hangs or crashes the supervisor,
or if suite-differences.toml lacks a difference. It needs root, and `.ci/install suites`.
"""

import argparse
import json
import os
import re
import select
import subprocess
import sys
import tomllib
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

from sunder.harness.common import exits

HERE = Path(__file__).resolve().parent
PYTHON = os.path.realpath("/usr/bin/python3")
"""Debian has a package with the tests of its Python. Most other builds leave them out."""

GO = "internal/poll net net/http os os/exec os/signal path/filepath sync syscall time"
CPYTHON = """epoll fcntl fileio glob mmap os pathlib poll posix resource select selectors shutil signal socket
subprocess tempfile threading time wait3 wait4"""
SUITES = [*(f"go:{each}" for each in GO.split()), *(f"py:test_{each}" for each in CPYTHON.split())]
PERCENT_MIN = 98.5

VARIABLES = (
    "PATH=/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME=/var/tmp",
    "TMPDIR=/var/tmp",
    "LANG=C.UTF-8",
    "PYTHONDONTWRITEBYTECODE=1",
)
RIGHTS = "chown dac_override fowner fsetid kill setgid setuid setpcap net_bind_service net_raw sys_chroot mknod setfcap"
CONTAINER = f"""
ip link set lo up; mount -t tmpfs none /var/tmp; hostname native
printf '127.0.0.1 localhost native\\n::1 localhost\\n' >/var/tmp/.hosts; mount --bind /var/tmp/.hosts /etc/hosts
[ ! -e /dev/vsock ] || mount --bind /dev/null /dev/vsock
mount --bind -o ro "$0" "$0"; ulimit -n 16384; ulimit -c 0
setpriv --bounding-set=-all,+{",+".join(RIGHTS.split())} "$@"; exit
"""
"""On Linux, tests run like root in a container: with only loopback, and Docker's capabilities. $0 is GOROOT."""

ENDS = {exits.UNKNOWN: "refused", exits.INTERRUPTED: "slow", exits.HARNESS_ERROR: "crash"}
"""The outcome of a test during which `sunder exec` ends, by its exit code."""


class Result(NamedTuple):
    outcome: str
    """pass, fail, skip, hang, or one of ENDS."""
    output: str


@cache
def ask_go(variable: str) -> str:
    return subprocess.check_output(["go", "env", variable], text=True).strip()


def prepare(suite: str, work: Path) -> tuple[Path, list[str]]:
    """Returns the folder for the files of a suite, and the command that runs its tests."""
    language, name = suite.split(":")
    version = ask_go("GOVERSION") if language == "go" else Path(PYTHON).name
    (folder := work / version / name).mkdir(parents=True, exist_ok=True)
    target, current = name, "/var/tmp"
    if language == "go":
        target, current = str(folder / f"{folder.name}.test"), f"{ask_go('GOROOT')}/src/{name}"
        if not os.path.exists(target):
            build = ["go", "test", "-vet=off", "-c", "-o", target, name]
            subprocess.run(build, env=os.environ | {"CGO_ENABLED": "0"}, check=True)
    return folder, [
        "env",
        "-i",
        "-C",
        current,
        *VARIABLES,
        PYTHON,
        str(HERE / "suite_runner.py"),
        language,
        target,
    ]


def read_cpu_s(pid: int) -> float:
    """Returns the CPU time of a process and all its descendants."""
    try:
        ticks = sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[11:15]))
        children = " ".join(each.read_text() for each in Path(f"/proc/{pid}/task").glob("*/children"))
    except OSError:  # it has just ended
        return 0
    return ticks / os.sysconf("SC_CLK_TCK") + sum(read_cpu_s(int(each)) for each in children.split())


def watch(command: Sequence[str], cpu_s_max: float) -> tuple[str, int]:
    """Returns the output and the exit code. Interrupts the command if one test needs too much CPU."""
    output, limit_s = bytearray(), float("inf")
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as child:
        assert child.stdout
        while True:
            if select.select([child.stdout], [], [], 1)[0]:
                if not (piece := os.read(child.stdout.fileno(), 1 << 20)):
                    return output.decode(errors="replace"), child.wait()
                output += piece
                if b"@@BEGIN " in piece:
                    limit_s = read_cpu_s(child.pid) + cpu_s_max
            if read_cpu_s(child.pid) > limit_s:
                child.terminate()
                limit_s = float("inf")


def run_tests(command: Sequence[str], tests: Sequence[str], cpu_s_max: float) -> dict[str, Result]:
    """Starts the command again after each test that ends it."""
    results: dict[str, Result] = {}
    while left := [each for each in tests if each not in results]:
        output, code = watch([*command, *left], cpu_s_max)
        if not (parts := output.split("\n@@BEGIN ")[1:]):
            sys.exit(f"No test has begun:\n{output}")
        for part in parts:
            test, _, text = part.partition("\n")
            outcome = end[1] if (end := re.search(r"\n@@END (\w+)", text)) else ENDS.get(code, "fail")
            results[test] = Result("skip" if f"--- SKIP: {test} " in text else outcome, text)
    return results


def list_passing_on_linux(command: Sequence[str], kept: Path) -> list[str]:
    if not kept.exists():
        isolated = [
            "unshare",
            "-numipf",
            "--kill-child",
            "--mount-proc",
            "sh",
            "-ec",
            CONTAINER,
            ask_go("GOROOT"),
            *command,
        ]
        tests = re.findall(r"@@LIST (\S+)", subprocess.check_output(isolated, text=True))
        kept.write_text(json.dumps(run_tests(isolated, tests, float("inf"))))
    return [test for test, (outcome, _) in json.loads(kept.read_text()).items() if outcome == "pass"]


def find_reason(reasons: Mapping[str, list[str]], name: str) -> str:
    return next(
        (reason for reason, patterns in reasons.items() if any(fnmatchcase(name, each) for each in patterns)),
        "",
    )


def compare(suite: str, options: argparse.Namespace) -> tuple[Counter[str], int]:
    """Prints the differences. Returns how often each outcome occurred in lockstep, and how many were unexpected."""
    expected = tomllib.loads((HERE / "suite-differences.toml").read_text())
    folder, command = prepare(suite, options.folder.resolve())
    chosen = [
        each
        for each in list_passing_on_linux(command, folder / "linux.json")
        if re.search(options.only, each)
    ]
    tests = [each for each in chosen if not find_reason(expected["exempt"], f"{suite} {each}")]
    in_lockstep = [sys.executable, "-m", "sunder", "exec", f"--seed={options.seed}", "--", *command]
    outcomes, unexpected = Counter[str](), 0
    for test, result in run_tests(in_lockstep, tests, options.cpu_max).items():
        outcomes[result.outcome] += 1
        if result.outcome != "pass":
            (log := folder / f"{test}.log").write_text(result.output)
            if not (reason := find_reason(expected["known"], f"{suite} {test}")):
                unexpected += 1
            print(f"  {result.outcome:8}{suite} {test}: {reason or f'UNEXPECTED, see {log}'}")
    print(
        f"{suite}: {outcomes['pass']} of {len(tests)} pass; {len(chosen) - len(tests)} more are exempt",
        flush=True,
    )
    return outcomes, unexpected


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "folder", type=Path, help="keeps the binaries, the results on Linux, and the output of differences"
    )
    parser.add_argument("suites", nargs="*", default=SUITES, help="such as go:net/http or py:test_os")
    parser.add_argument("--only", default="", metavar="REGEX", help="run only these tests in lockstep")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--cpu-max", type=float, default=120, metavar="SECONDS", help="for one test in lockstep"
    )
    options = parser.parse_intermixed_args()
    if any(each.is_relative_to("/var/tmp") for each in (HERE, options.folder.resolve())):
        parser.error("the tests get an empty /var/tmp: keep the checkout and the folder elsewhere")
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        compared = list(pool.map(partial(compare, options=options), options.suites))
    outcomes = sum((each for each, _ in compared), Counter[str]())
    unexpected = sum(each for _, each in compared)
    if not outcomes:
        sys.exit("No test has run in lockstep: choose other suites or tests.")
    percent = 100 * outcomes["pass"] / outcomes.total()
    print(
        f"Of {outcomes.total()} tests that pass on Linux and are not exempt, {percent:.2f} % pass in lockstep."
    )
    print(
        f"{', '.join(f'{count} {name}' for name, count in outcomes.most_common())}; {unexpected} unexpected"
    )
    return 1 if percent < PERCENT_MIN or unexpected or outcomes["hang"] or outcomes["crash"] else 0


if __name__ == "__main__":
    sys.exit(main())
