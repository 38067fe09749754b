"""Checks that histories of other projects get their published verdicts: `python tests/support/foreign_samples.py FOLDER`.

This is no test, because we may not distribute these histories. The `manifest.json` in FOLDER lists the files of each subfolder
under `sets`. Each file has its verdict under `linearizable` or `valid`. The exit code is 1 if a verdict differs.
"""

import json
import sys
from pathlib import Path

from commands import command

WITHOUT_READS = "jepsen/counter.edn"
"""A history that was published as valid, although no client ever read the counter."""


def main(top: Path) -> int:
    wrong = judged = 0
    for folder, kept in json.loads((top / "manifest.json").read_bytes())["sets"].items():
        for name, expected in kept["files"].items() if isinstance(kept["files"], dict) else ():
            good = expected.get("linearizable", expected.get("valid"))
            if good is None or not (top / folder / name).is_file():
                continue
            output = command(["check", "--json", str(top / folder / name)])[1]
            found = [json.loads(line)["verdict"] for line in output.splitlines()]
            right = "unknown" if f"{folder}/{name}" == WITHOUT_READS else "valid" if good else "invalid"
            judged += 1
            if found != [right]:
                wrong += 1
                print(f"{folder}/{name} should be {right}, but sunder says {found}")
    print(f"{judged} histories were judged, {wrong} of them wrongly")
    return int(bool(wrong) or not judged)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])) if len(sys.argv) == 2 else __doc__)
