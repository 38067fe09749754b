"""Checks that `read_replica`, `replicas` and `digest` never turn a red run green.

    python tests/benchmarks/bench_instruments.py FOLDER [rows|bugs]

`rows` runs each red row of tests/fooling that lockstep can have, with these methods. Its recorded history lacks them.
`bugs` runs planted bugs through the example `dynamo-as-yours`, with and without them.
"""

import sys
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))
sys.path.insert(0, str(Path(__file__).parents[1] / "fooling"))

import test_fooling
from commands import ROOT, python
from rows import ROWS, VARIANTS

BUGS = (
    *("lww-wall-clock", "exchange-overwrites", "client-actor", "no-dots", "timestamp-actor", "zero-entries"),
    *("server-skips-fsync", "server-truncates-on-open", "tombstone-hides-sibling", "repair-winner-only"),
    *("ack-before-fsync", "refused-but-written"),
)
SEEDS = range(1, 3)


def compare_rows(folder):
    """Yields each row with its verdicts without and with the methods."""
    for name, row in ROWS.items():
        variant = VARIANTS[row[0]]
        if variant.verdict == "invalid" and variant.world == "lockstep" and not variant.control:
            clients = dict.fromkeys(filter(None, (*variant.client.split(", "), "WithReplicas", "WithDigest")))
            VARIANTS[row[0]] = replace(variant, client=", ".join(clients))
            (own := folder / name).mkdir(parents=True)
            done = test_fooling.run(row, own)
            yield (
                name,
                "invalid",
                "error" if done.returncode else test_fooling.read_saved(own, "results.json")["verdict"],
            )


def compare_bugs(folder):
    """Yields each bug with its verdicts for the first seed that is red without the methods, or else for the last one."""
    for bug in BUGS:
        python(ROOT / "examples/dynamo-as-yours/plant.py", bug, folder / bug, at=folder).check_returncode()
        example = folder / bug / "examples/dynamo-as-yours"
        client = (example / "client.py").read_text()
        (example / "client.py").write_text(f"{client}\n    read_replica = replicas = digest = None\n")
        for seed in SEEDS:
            if (without := run_example(example, seed)) == "invalid":
                break
        (example / "client.py").write_text(client)
        yield bug, without, run_example(example, seed)


def run_example(folder, seed):
    faults = ("--nemesis", "partition,kill,power,clock", "--dense", "--time", "5s")
    done = python("-m", "sunder", "run", "--seed", str(seed), *faults, at=folder)
    return {0: "valid", 1: "invalid", 2: "unknown"}.get(done.returncode, "error")


def main(folder, *parts):
    (folder := Path(folder).absolute()).mkdir(parents=True, exist_ok=True)
    for part in parts or ("rows", "bugs"):
        found = []
        for name, without, with_methods in {"rows": compare_rows, "bugs": compare_bugs}[part](folder):
            print(f"{name}: {without} without the methods, {with_methods} with them", flush=True)
            found += [with_methods == "invalid"] if without == "invalid" else []
        print(f"{part}: {sum(found)} of {len(found)} that are red without the methods are red with them")


if __name__ == "__main__":
    main(*sys.argv[1:])
