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

PARTITION = "- {at: 0.3s, fault: partition, between: [[n1, n2], [n3]], for: 1.2s}"
POWER_LOSS = "- {at: 1.8s, fault: power-loss, nodes: [n1, n2, n3], for: 0.2s}"
EARLIER_CLOCK = """
- {at: 0.5s, fault: kill, nodes: n1, for: 0.3s}
- {at: 0.6s, fault: skew, offsets: {n1: -10s}, for: 1.4s}
"""

BUGS = {
    **dict.fromkeys(("lww-wall-clock", "client-actor", "timestamp-actor"), ("--faults", PARTITION)),
    **dict.fromkeys(("no-dots", "zero-entries"), ("--faults", PARTITION)),
    **dict.fromkeys(
        ("exchange-overwrites", "repair-winner-only"), ("--faults", PARTITION, "--option", "hints=false")
    ),
    "tombstone-hides-sibling": ("--faults", PARTITION, "--workload", "deletes"),
    **dict.fromkeys(
        ("server-skips-fsync", "server-truncates-on-open", "ack-before-fsync"), ("--faults", POWER_LOSS)
    ),
    "clock-back-drops-write": ("--faults", EARLIER_CLOCK),
}
"""Each bug with the options that aim at it."""

SEEDS = range(1, 5)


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
    """Yields each bug with its verdicts without and with the methods."""
    for bug, words in BUGS.items():
        python(ROOT / "examples/dynamo-as-yours/plant.py", bug, folder / bug, at=folder).check_returncode()
        example = folder / bug / "examples/dynamo-as-yours"
        client = (example / "client.py").read_text()
        with_methods = search(example, words)
        (example / "client.py").write_text(f"{client}\n    read_replica = replicas = digest = None\n")
        yield bug, search(example, words), with_methods


def search(folder, words):
    """Returns the first verdict that is not valid. The methods change the timing, so one seed may miss a race."""
    for seed in SEEDS:
        load = ("--seed", str(seed), "--time", "2s", "--rate", "60")
        if code := python("-m", "sunder", "run", *load, *words, at=folder).returncode:
            return {1: "invalid", 2: "unknown"}.get(code, "error")
    return "valid"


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
