"""Prints what `sunder fixed` says about the right fix and the wrong fixes of a bug of the Raft store.

    python tests/benchmarks/bench_fixed.py FOLDER BUG RUN [FIX...]

RUN is a failure of this bug, best a shrunk one; bench_yield.py finds one. The wrong fixes are in raft/wrong-fixes/BUG, and
`right` takes the bug out. FOLDER gets the builds. Exits with 1 unless exactly the right fix is FIXED.
"""

import subprocess
import sys
import time
from pathlib import Path

from yields.checkouts import RAFT
from yields.known_bugs import PATCHES, build_raft

RIGHT = "right"


def main(folder: str, bug: str, run: str, *chosen: str) -> int:
    place, mistakes = Path(folder, bug), 0

    def git(*words: str) -> None:
        subprocess.run(
            ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *words], cwd=place, check=True
        )

    if not place.exists():
        build_raft(PATCHES[bug], place)
        git("init", "--quiet")
        git("add", ".")
        git("commit", "--quiet", "--message", bug)
    fixes = {each.stem: [str(each)] for each in sorted(RAFT.glob(f"wrong-fixes/{bug}/*.patch"))}
    fixes[RIGHT] = ["--reverse", str(PATCHES[bug])]
    for name in chosen or fixes:
        git("checkout", "--quiet", ".")
        git("apply", *fixes[name])
        words, began = (
            ["fixed", Path(run).resolve(), "--plugin=sunder.yaml", "--before=HEAD"],
            time.monotonic(),
        )
        code = subprocess.run([sys.executable, "-m", "sunder", *words], cwd=place, check=False).returncode
        print(f"{bug}, {name}: exit code {code} after {time.monotonic() - began:.0f} s\n", flush=True)
        mistakes += code not in ((0,) if name == RIGHT else (1, 2))
    return min(mistakes, 1)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if sys.argv[3:] else __doc__)
