"""Measures the claim of the README: a short campaign finds a published bug of etcd, and its printed command replays it.

    python tests/benchmarks/bench_first_bug.py [TIMES]

It runs the README's campaign TIMES times, by default 5, each with new seeds in a new folder. It needs Go, lockstep and etcd's
driver. The exit code is 1 if a replay differs, or unless most campaigns find the bug.
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

TOP = Path(__file__).parents[2]

REPLAY = re.compile(r"`(sunder replay ([^\s`]+).*)`")
SIGN = "a progress notification said"
"""The words of the anomaly that etcd #15220 causes."""


def call(command: str, folder: Path) -> str:
    return subprocess.run(
        command, shell=True, cwd=folder, stdout=subprocess.PIPE, text=True, check=False
    ).stdout


def main(folder: Path, times: int) -> int:
    readme = (TOP / "README.md").read_text("utf-8")
    [(build, campaign)] = re.findall(r"(examples/bugs/build-etcd .*)\n(.*)", readme)
    call(f"{TOP}/{build}", folder)
    found = exact = 0
    for _ in range(times):
        shutil.rmtree(folder / "runs", ignore_errors=True)  # a campaign learns from the earlier ones
        print(call(campaign, folder), flush=True)
        for command, run in REPLAY.findall((folder / "runs/etcd/summary.md").read_text()):
            if SIGN in (folder / run / "results.json").read_text():
                found += 1
                exact += "REPRODUCED  byte for byte" in call(command, folder)
                break
    print(f"{found} of {times} campaigns found the bug; {exact} of their commands replayed it byte for byte")
    return int(exact < found or 2 * found <= times)


if __name__ == "__main__":
    with TemporaryDirectory() as place:
        sys.exit(main(Path(place), int(sys.argv[1]) if sys.argv[1:] else 5))
