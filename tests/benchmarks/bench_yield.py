"""Measures how much a campaign finds in its CPU time, and compares two checkouts side by side.

    python tests/benchmarks/bench_yield.py FOLDER INSTRUMENT [SUBJECT...] [--base CHECKOUT] [--head CHECKOUT]
        [--campaigns N] [--seconds S]

The instruments:

    tripwires   The correct Raft store notes where each of 19 mistakes would have mattered. This is the most precise
                one, but it is blind to the checkers, to maintenance and to membership.
    sabotage    Syncs of the correct Raft store return too early. This measures only durability.
    mistakes    The Raft store has one of the patches in raft/. The subject `none` has none, and must never be red.
    dynamo      The Dynamo store has one of its planted bugs, and the campaign is the default one. `none` is as above.
    held-out    Likewise, with the mistakes in dynamo/, on which the search was not tuned.
    as-yours    Its real server, described by a sunder.yaml, has a bug that needs an old key or a long absence.
    etcd        Old releases with published bugs. Without subjects and other options than --base, this rewrites the
                score in docs/reference/score.md.
    zookeeper   Likewise, with one bug for each campaign. It needs Maven.
    aimed       Runs the written schedules of the mistakes and of ZooKeeper, which prove that these can be found.

The head is by default this checkout, with uncommitted changes. Each side gets N campaigns for each subject. A campaign
ends after S CPU seconds of all its processes. One runs on each core; `taskset` limits the cores. Both sides get the same
seeds, which come from the path of FOLDER: confirm a tuned rule in a new one. Intervals have 90 %, so one in ten is wrong.

FOLDER gets the releases, and for each side a copy of its code and its campaigns. A campaign that has ended there runs
again only if the code or S has changed. It needs lockstep, Go, and the right to create cgroups.
"""

import argparse
import signal
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from yields import dynamo, etcd, known_bugs, tripwires
from yields.campaigns import Campaign, Results, Subject, run_all
from yields.checkouts import ALWAYS, EARLY_SYNC, LEDGER, TOP, Edit, copy_checkout


class Instrument(NamedTuple):
    subjects: Sequence[Subject]
    report: Callable[[Results], Iterable[str]]
    edits: Sequence[Edit] = ()


INSTRUMENTS = {
    "tripwires": Instrument(tripwires.SUBJECTS, tripwires.report, LEDGER),
    "sabotage": Instrument(known_bugs.SABOTAGE, known_bugs.report, EARLY_SYNC),
    "mistakes": Instrument(known_bugs.MISTAKES, known_bugs.report),
    "dynamo": Instrument(dynamo.PLANTED, known_bugs.report),
    "held-out": Instrument(dynamo.MISTAKES, known_bugs.report, dynamo.ADD_HELD_OUT),
    "as-yours": Instrument(dynamo.AS_YOURS, known_bugs.report),
    "etcd": Instrument(etcd.SUBJECTS, etcd.report),
    "zookeeper": Instrument(known_bugs.ZOOKEEPER, known_bugs.report),
    "aimed": Instrument(known_bugs.AIMED, known_bugs.report),
}


def describe(campaign: Campaign) -> str:
    verdicts = sorted(Counter(str(job.verdict) for job in campaign.jobs).items())
    jobs = ", ".join(f"{count} {verdict}" for verdict, count in verdicts) or "none has ended"
    text = f"{campaign.subject}-{campaign.number}: {campaign.cpu_seconds:.0f} s, {campaign.count('fault')} faults; jobs: {jobs}"
    return f"{text}; found: {campaign.found}" if campaign.found else text


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__.replace("%", "%%"))
    parser.add_argument("folder", type=lambda text: Path(text).resolve())
    parser.add_argument("instrument", choices=INSTRUMENTS)
    parser.add_argument("subjects", nargs="*")
    parser.add_argument("--base", type=Path)
    parser.add_argument("--head", type=Path)
    parser.add_argument("--campaigns", type=int)
    parser.add_argument("--seconds", type=int)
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
    results = {
        copy_checkout(checkout, options.folder / name / f"code-{options.instrument}", edits): list[Campaign]()
        for name, checkout in (("base", options.base), ("head", options.head or TOP))
        if checkout
    }
    for side, campaign in run_all([*results], subjects):
        print(side.name, describe(campaign), flush=True)
        results[side].append(campaign)
    is_score = subjects == [*etcd.SUBJECTS] and not options.head
    print("", *(etcd.report(results, writes_page=True) if is_score else instrument.report(results)), sep="\n")


if __name__ == "__main__":
    main()
