"""Measures how much a campaign finds in its CPU time, and compares two checkouts side by side.

    python tests/benchmarks/bench_yield.py FOLDER INSTRUMENT [SUBJECT...] [--base CHECKOUT] [--head CHECKOUT]
        [--campaigns N] [--seconds S] [--arm base|head|classic]...

The instruments:

    tripwires   The correct Raft store notes where each of 19 mistakes would have mattered. This is the most precise
                one, but it is blind to the checkers, to maintenance and to membership.
    sabotage    Syncs of the correct Raft store return too early. This measures only durability.
    mistakes    The Raft store has one of the patches in raft/. The subject `none` has none, and must never be red.
    dynamo      The Dynamo store has one of its planted bugs, and the campaign is the default one, without the checker
                `invariants`. `none` is as above.
    held-out    Likewise, with the mistakes in dynamo/, on which the search was not tuned.
    as-yours    Its real server, described by a sunder.yaml, has a bug that needs an old key or a long absence.
    ring        The store in ring/ has one of the mistakes in ring/mistakes/, and the campaign is the default one.
                `none-siblings`, `none-last-write-wins` and `none-sloppy` have none.
    ring-set-aside  Likewise, with twelve mistakes that stay unread. The output has only their numbers and times.
    etcd        Old releases with published bugs. Without subjects and other options than --base, this rewrites the
                score in docs/reference/score.md.
    zookeeper   Likewise, with one bug for each campaign. It needs Maven.
    aimed       Runs the written schedules of the mistakes and of ZooKeeper, which prove that these can be found.

The head is by default this checkout, with uncommitted changes. Each side gets N campaigns for each subject. A campaign
ends after S CPU seconds of all its processes. One runs on each core; `taskset` limits the cores. Both sides get the same
seeds, which come from the path of FOLDER: confirm a tuned rule in a new one. Intervals have 90 %, so one in ten is wrong.

With --arm, only these arms run, and the report takes the others from FOLDER as they are. The arm `classic` is for the
store in ring/, and needs Docker. It repeats tests with one round of random faults in containers, with the head's code,
for S seconds of wall time.

FOLDER gets the releases, and for each side a copy of its code and its campaigns. A campaign that has ended there runs
again only if the code or S has changed. It needs lockstep, Go, and the right to create cgroups.
"""

import argparse
import signal
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from yields import classic, dynamo, etcd, known_bugs, ring, tripwires
from yields.campaigns import Campaign, Results, Subject, locate, read_result, run_all
from yields.checkouts import ALWAYS, EARLY_SYNC, LEDGER, TOP, Edit, Side, copy_checkout


class Instrument(NamedTuple):
    subjects: Sequence[Subject]
    report: Callable[[Results], Iterable[str]]
    edits: Sequence[Edit] = ()


INSTRUMENTS = {
    "tripwires": Instrument(tripwires.SUBJECTS, tripwires.report, LEDGER),
    "sabotage": Instrument(known_bugs.SABOTAGE, known_bugs.report, EARLY_SYNC),
    "mistakes": Instrument(known_bugs.MISTAKES, known_bugs.report),
    "dynamo": Instrument(dynamo.PLANTED, known_bugs.report, [dynamo.WAIVE_INVARIANTS]),
    "held-out": Instrument(
        dynamo.MISTAKES, known_bugs.report, [dynamo.WAIVE_INVARIANTS, *dynamo.ADD_HELD_OUT]
    ),
    "as-yours": Instrument(dynamo.AS_YOURS, known_bugs.report),
    "ring": Instrument(ring.MISTAKES, ring.report),
    "ring-set-aside": Instrument(ring.SET_ASIDE, ring.report),
    "etcd": Instrument(etcd.SUBJECTS, etcd.report),
    "zookeeper": Instrument(known_bugs.ZOOKEEPER, known_bugs.report),
    "aimed": Instrument(known_bugs.AIMED, known_bugs.report),
}


ARMS = "base", "head", classic.ARM


def describe(campaign: Campaign, subject: Subject) -> str:
    seconds = (
        f"{campaign.cpu_seconds:.0f} s"
        if campaign.cpu_seconds
        else f"{campaign.wall_seconds:.0f} s of wall time"
    )
    text = f"{campaign.subject}-{campaign.number}: {seconds}"
    if subject.is_secret:
        return f"{text}, {'not found' if campaign.found is None else 'found'}"
    verdicts = sorted(Counter(str(job.verdict) for job in campaign.jobs).items())
    jobs = ", ".join(f"{count} {verdict}" for verdict, count in verdicts) or "none has ended"
    text += f", {campaign.count('fault')} faults" if campaign.cpu_seconds else ""
    text += f"; jobs: {jobs}"
    return f"{text}; found: {campaign.found}" if campaign.found else text


def read_arm(side: Side, subjects: Sequence[Subject]) -> list[Campaign]:
    """Returns the campaigns that have ended in the folder of an arm."""
    folders = (
        locate(side, each.name, number) for each in subjects for number in range(1, each.campaigns + 1)
    )
    return [campaign for each in folders if (campaign := read_result(each))]


def run_arms(
    sides: Sequence[Side], running: Sequence[str], subjects: Sequence[Subject]
) -> Iterator[tuple[Side, Campaign]]:
    """Runs the campaigns, and then the classic tests, which need a quiet machine."""
    base, head, tests = sides
    yield from run_all([each for each in (base, head) if each.name in running], subjects)
    if tests.name in running:
        for number in range(1, max(each.campaigns for each in subjects) + 1):
            for subject in (each for each in subjects if number <= each.campaigns):
                yield tests, classic.run_tests(tests, subject, number)


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__.replace("%", "%%"))
    parser.add_argument("folder", type=lambda text: Path(text).resolve())
    parser.add_argument("instrument", choices=INSTRUMENTS)
    parser.add_argument("subjects", nargs="*")
    parser.add_argument("--base", type=Path)
    parser.add_argument("--head", type=Path)
    parser.add_argument("--campaigns", type=int)
    parser.add_argument("--seconds", type=int)
    parser.add_argument("--arm", action="append", choices=ARMS, dest="arms")
    options = parser.parse_intermixed_args()
    signal.signal(
        signal.SIGTERM, signal.default_int_handler
    )  # ends the campaigns too, which have no deadline
    instrument = INSTRUMENTS[options.instrument]
    known = {each.name: each for each in instrument.subjects}
    if unknown := {*options.subjects} - {*known}:
        parser.error(f"there is no subject {min(unknown)}: choose among {', '.join(known)}")
    subjects = [
        replace(
            each,
            campaigns=options.campaigns or each.campaigns,
            cpu_seconds=options.seconds or each.cpu_seconds,
        )
        for each in (known[name] for name in dict.fromkeys(options.subjects) or known)
    ]
    edits = *ALWAYS, *instrument.edits
    running = options.arms or (["base", "head"] if options.base else ["head"])
    if "base" in running and not options.base:
        parser.error("the arm base needs --base CHECKOUT")
    if classic.ARM in running and not all(each.classic_workloads for each in subjects):
        parser.error("the arm classic is only for the instruments ring and ring-set-aside")

    def make_side(name: str) -> Side:
        code = options.folder / name / f"code-{options.instrument}"
        if name not in running:
            return Side(name, code.parent, code, digest="")
        return copy_checkout(options.base if name == "base" else options.head or TOP, code, edits)

    sides = [make_side(name) for name in ARMS]
    results = {
        side: [] if side.name in running else read_arm(side, subjects)
        for side in sides
        if side.name in running or (options.arms and read_arm(side, subjects))
    }
    for side, campaign in run_arms(sides, running, subjects):
        print(side.name, describe(campaign, known[campaign.subject]), flush=True)
        results[side].append(campaign)
    is_score = subjects == [*etcd.SUBJECTS] and not options.head
    print("", *(etcd.report(results, writes_page=True) if is_score else instrument.report(results)), sep="\n")


if __name__ == "__main__":
    main()
