"""Measures how well a campaign groups its failures: it should have one entry for each bug.

    python tests/benchmarks/bench_entries.py FOLDER [--base CHECKOUT] [--dynamo N] [--raft N] [--commits] [--tuning]

Plants sets of four bugs in the Dynamo store and in the Raft store, and runs a campaign on each set. The causes of a
failure are the bugs without which a replay of its run no longer shows it. A bug is *triggered* if it causes a failure
of any run. It has *an entry of its own* if it causes the failure in the run that an entry offers to the user, and that
entry counts for no other bug.

With --commits, each bug comes with a commit of its own, which the campaign can search for. Otherwise, the store has no history.

Half of the bugs are for tuning (--tuning), and the other half for the figures. The path of FOLDER chooses the sets and
the seeds. A set that has ended there does not run again, unless the code has changed. It needs lockstep and Go.
"""

import argparse
import json
import shutil
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random

import msgspec
import networkx as nx
from yields.bug_sets import (
    BugSet,
    Causes,
    DynamoBugs,
    Failures,
    RaftBugs,
    draw_sets,
    hash_witnesses,
    read_failures,
)
from yields.checkouts import TOP, Side, copy_checkout

STORES = {"dynamo": DynamoBugs, "raft": RaftBugs}

BUGS_PER_SET = 4


class Score(msgspec.Struct):
    code: str
    triggered: set[str]
    entries: dict[str, set[str]]
    """The causes of each entry, by its id."""

    def count_own_entries(self) -> int:
        graph = nx.Graph(
            [((entry,), bug) for entry, causes in self.entries.items() for bug in causes & self.triggered]
        )
        return len(nx.max_weight_matching(graph))


def measure(bug_set: BugSet, first_seed: int, *, has_commits: bool) -> Score:
    file = bug_set.folder / "score.json"
    with suppress(FileNotFoundError):
        if (score := msgspec.json.decode(file.read_bytes(), type=Score)).code == bug_set.side.digest:
            return score
    shutil.rmtree(bug_set.folder, ignore_errors=True)
    bug_set.folder.mkdir(parents=True)
    shutil.rmtree(bug_set.source / ".git", ignore_errors=True)
    bug_set.plant(bug_set.bugs)
    keys = {
        "name": "night",
        "workers": 1,
        "again": 0,
        "self_test": 0,
        **bug_set.describe_campaign(first_seed),
    }
    if has_commits:
        bug_set.commit()
        keys["budget"] = "10m"
    (bug_set.folder / "night.yaml").write_text(json.dumps(keys))
    ended = bug_set.call("-m", "sunder", "campaign", "night.yaml", *bug_set.options)
    (bug_set.folder / "output.txt").write_text(ended.stdout + ended.stderr)
    file.write_bytes(msgspec.json.encode(score := judge(bug_set, bug_set.folder / "runs/night")))
    return score


def judge(bug_set: BugSet, results: Path) -> Score:
    listed = json.loads((results / "summary.json").read_bytes())["bugs"]
    entries = {each["id"]: each for each in listed if each["verdict"] == "invalid"}
    examples = {name: (results / each["report"]).parent for name, each in entries.items()}
    jobs = (each.parent for each in results.glob("*/2*/results.json"))
    shown = {run: failures for run in sorted({*jobs, *examples.values()}) if (failures := read_failures(run))}
    causes = find_causes(bug_set, {run: shown[run] for run in examples.values()})

    def explain(name: str) -> set[str]:
        of_run, others = causes[examples[name]], [each + "/" for each in entries[name]["also"]]
        own = [each for each in of_run if not any(other.startswith(each + "/") for other in others)]
        return set[str]().union(*(of_run[each] for each in own or of_run))

    triggered, others = list_triggered(causes), sorted(shown.keys() - causes.keys())
    for bug in {*bug_set.bugs} - triggered:
        triggered.update([bug] if any(is_cause(bug_set, bug, run, shown[run]) for run in others) else [])
    return Score(bug_set.side.digest, triggered, {name: explain(name) for name in entries})


def list_triggered(causes: dict[Path, Causes]) -> set[str]:
    triggered = set[str]()
    for bugs in sorted((bugs for of_run in causes.values() for bugs in of_run.values()), key=len):
        if bugs.isdisjoint(triggered):  # a failure that needs several bugs at once counts as one
            triggered.update(sorted(bugs)[:1])
    return triggered


def is_cause(bug_set: BugSet, bug: str, run: Path, failures: Failures) -> bool:
    """Whether a failure of a run needs this bug, and no other. That takes at most two replays, instead of eight."""
    if (known := locate_causes(bug_set, run)).exists():
        return bug in list_triggered({run: msgspec.json.decode(known.read_bytes(), type=Causes)})
    if not (file := known.with_suffix(f".{bug}")).exists():
        alone = failures & bug_set.replay([run], {bug})[run]
        needs_it = alone and alone - bug_set.replay([run], {*bug_set.bugs} - {bug})[run]
        file.write_text(json.dumps(bool(needs_it)))
    return json.loads(file.read_text())


def find_causes(bug_set: BugSet, shown: dict[Path, Failures]) -> dict[Path, Causes]:
    files = {run: locate_causes(bug_set, run) for run in shown}
    for run, causes in bug_set.find_causes(
        {run: shown[run] for run in shown if not files[run].exists()}
    ).items():
        files[run].write_bytes(msgspec.json.encode(causes))
    return {run: msgspec.json.decode(file.read_bytes(), type=Causes) for run, file in files.items()}


def locate_causes(bug_set: BugSet, run: Path) -> Path:
    """Returns the file that keeps the causes of a run for the other sides, whose jobs mostly have the same witnesses."""
    (folder := bug_set.side.folder.parent / "causes" / bug_set.folder.name).mkdir(parents=True, exist_ok=True)
    return folder / hash_witnesses(run)


def describe(scores: Sequence[Score]) -> str:
    bugs, entries = sum(len(each.triggered) for each in scores), sum(len(each.entries) for each in scores)
    own = sum(each.count_own_entries() for each in scores)
    ratios = f" ({entries / bugs:.2f} entries for each, {own / bugs:.0%} with their own)" if bugs else ""
    return f"{bugs} bugs triggered, {entries} entries, {own} bugs with an entry of their own{ratios}"


def list_sets(options: argparse.Namespace) -> Iterator[tuple[str, tuple[str, ...]]]:
    for name, store in STORES.items():
        half = sorted(store.list_bugs())[options.tuning :: 2]
        for bugs in draw_sets(store, half, BUGS_PER_SET, getattr(options, name), str(options.folder)):
            yield name, bugs


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("folder", type=lambda text: Path(text).resolve())
    parser.add_argument("--base", type=Path)
    parser.add_argument("--head", type=Path, default=TOP)
    parser.add_argument("--dynamo", type=int, default=7)
    parser.add_argument("--raft", type=int, default=3)
    parser.add_argument("--commits", action="store_true")
    parser.add_argument("--tuning", action="store_true")
    options = parser.parse_args()
    sets = [*list_sets(options)]

    def measure_all(side: Side) -> Iterator[str]:
        scores = {name: list[Score]() for name in STORES}
        for store, bugs in sets[
            :: -1 if side.name.startswith("base") else 1
        ]:  # so that each side finds half of the causes
            name, seed = "+".join(bugs), Random(f"{options.folder} {bugs}").randrange(10**9)
            bug_set = STORES[store](side, side.folder / name, bugs)
            scores[store].append(score := measure(bug_set, seed, has_commits=options.commits))
            print(f"{side.name}, {name}: {describe([score])}", flush=True)
        scores["both stores"] = [score for own in scores.values() for score in own]
        return (f"{side.name}, {store}: {describe(own)}" for store, own in scores.items())

    checkouts = {"base": options.base, "head": options.head}
    suffix = "-with-commits" if options.commits else ""
    sides = [
        copy_checkout(each, options.folder / (name + suffix) / "code", ())
        for name, each in checkouts.items()
        if each
    ]
    with ThreadPoolExecutor() as threads:
        print("", *(line for lines in threads.map(measure_all, sides) for line in lines), sep="\n")


if __name__ == "__main__":
    main()
