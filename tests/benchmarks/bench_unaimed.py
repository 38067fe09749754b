"""Measures which published bugs sunder finds if nobody aims, and updates README.md and docs/reference/score.md.

    python tests/benchmarks/bench_unaimed.py FOLDER [BUDGET]

Each release gets five independent campaigns of BUDGET, by default 5m, on one core and without shrinking. The control gets
six. The machine must be quiet, so that a minute is a minute of CPU. It needs Go.
FOLDER gets the releases and the campaigns. A campaign that has ended there does not run again. The class of the database
is frozen: if it has changed since then, use another folder.

The campaigns know nothing of the table below. It only says afterwards which bug a red run has shown.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from sunder.checkers.health.maintenance import group_attempts
from sunder.checkers.verdict import Anomaly
from sunder.harness.campaign.entries import list_jobs
from sunder.harness.campaign.log import open_log
from sunder.harness.common.processes import count_cores
from sunder.harness.results.run_folder import read_run
from sunder.history.history import History
from sunder.history.journal import read_journal

TOP = Path(__file__).parents[2]

CONTROL = "etcd-3.7.5"
"""The current release. The last ones of 3.5 still have one of the 13 bugs."""
CAMPAIGNS = {"etcd-3.5.2": 5, "etcd-3.5.5": 5, "etcd-3.5.17": 5, CONTROL: 6}

COST = "seconds"
"""The file that a campaign gets when it has ended, with its duration. `getrusage` reports about a sixth less for a busy core."""


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """A job of a campaign. `signs` are words for what it showed and for its settings, such as `watch/lost` and `one-node`."""

    release: str
    verdict: str
    campaign: int
    signs: frozenset[str] = frozenset()
    message: str = ""
    folder: str = ""


class Bug(msgspec.Struct, frozen=True):
    """A published bug. A run of one of `releases` shows it if it has all `signs`, and none of those that begin with `!`.

    A sign such as `a|b` stands for either. The signs must rule out the other bugs of these releases.
    """

    name: str
    harm: str
    releases: tuple[str, ...] = ()
    signs: str = ""
    lacking: str = "no crash met its window, so it needs more runs"
    """What a campaign lacks if it misses the bug."""

    def is_shown_by(self, run: Run) -> bool:
        wanted = ((not each.startswith("!"), each.lstrip("!").split("|")) for each in self.signs.split())
        return run.release in self.releases and all(
            run.signs.isdisjoint(either) != is_needed for is_needed, either in wanted
        )

    @property
    def link(self) -> str:
        return f"[{self.name}](https://github.com/etcd-io/etcd/issues/{self.name.removeprefix('etcd #')})"


OLD, MIDDLE, NEW = "etcd-3.5.2", "etcd-3.5.5", "etcd-3.5.17"
CRASH = "kill|power|failpoint"
LOSS = "set_full/lost|linearizability|watch/lost"

BUGS = (
    Bug("etcd #13766", "a member skips a write", (OLD,), f"member-behind {CRASH} !audit_lag !backup"),
    Bug("etcd #14370", "a single node loses a write", (OLD,), f"one-node {LOSS} {CRASH} !delete-missing"),
    Bug("etcd #14685", "writes are applied twice", (OLD, MIDDLE), f"member-ahead {CRASH} !audit_lag !authentication !backup",
        "a crash must happen inside a defragmentation, and a campaign has only a few such crashes"),
    Bug("etcd #14571", "a restarted member refuses writes that the others apply", (MIDDLE,),
        "member-behind authentication !audit_lag !backup",
        "a new member must start from a snapshot, in a job with authentication"),
    Bug("etcd #15220", "a progress notification overtakes changes", (OLD, MIDDLE), "watch/overtaken progress_requests !digests"),
    Bug("etcd #15271", "a watch goes back in time after a snapshot", (OLD, MIDDLE),
        "watch/repeated|watch/reordered !digests !in-future !one-node",
        "a member that stays alive must get a snapshot from a restarted leader"),
    Bug("etcd #17529", "a slow watch loses changes", lacking="clients would have to read many watches slowly through one stream"),
    Bug("etcd #17780", "the revision decreases", (OLD, MIDDLE), f"watch/stale-position {CRASH} !digests !one-node",
        "a crash must happen inside a compaction, while the last write was a delete"),
    Bug("etcd #18089", "a compaction drops a delete from a watch", (OLD, MIDDLE), "delete-missing !digests"),
    Bug("etcd #18667", "members differ after a transaction that reads a compacted revision", (NEW,), "digests audit_lag",
        "a job must draw `audit_lag`, and run `audit` soon after a compaction"),
    Bug("etcd #19179", "a watch misses a delete after a compaction and a restart", (NEW,), "delete-missing !digests",
        "a compaction must end at a delete, and the member must restart before the next one"),
    Bug("etcd #20221", "a watch in the future gets old changes", (NEW,), "watch/unrequested|watch/reordered in-future !digests",
        "a watch in the future must stay open on a member until this member gets a snapshot"),
    Bug("etcd #20418", "a read is stale after a pause", (NEW,), "linearizability pause|throttle|failpoint !digests",
        "a pause must begin within one round trip, and two messages must then arrive in the wrong order"),
)  # fmt: skip


def prepare(folder: Path) -> None:
    """Builds the missing releases, and freezes the class of the database."""
    for release in CAMPAIGNS:
        (place := folder / "releases" / release).mkdir(parents=True, exist_ok=True)
        if not (place / "etcdutl").exists():
            subprocess.run(
                [TOP / "examples/bugs/build-etcd", release.removeprefix("etcd-"), place.absolute()],
                check=True,
            )
    frozen, present = folder / "etcd.py", (TOP / "harness/databases/etcd.py").read_bytes()
    if frozen.exists() and frozen.read_bytes() != present:
        sys.exit(f"etcd's class differs from {frozen}, so this is another score: use another folder")
    frozen.write_bytes(present)


def run_campaign(folder: Path, release: str, number: int, budget: str) -> None:
    """Runs a campaign, unless it has ended before. A red one is no error."""
    if (runs := folder / release / str(number)).joinpath(COST).exists():
        return
    shutil.rmtree(runs, ignore_errors=True)  # a part of a campaign would be an extra chance
    words = f"campaign --system etcd --world lockstep --workers 1 --no-shrink --budget {budget}".split()
    words += ["--option", f"release={folder / 'releases' / release}", "--runs", str(runs)]
    began = time.monotonic()
    status = subprocess.run([sys.executable, "-m", "sunder", *words], check=False).returncode
    assert status in (0, 1, 2, 255), f"the campaign in {runs} did not end"
    (runs / COST).write_text(str(time.monotonic() - began))


def read_campaign(folder: Path, release: str, number: int) -> tuple[list[Run], Counter[str]]:
    """Returns the runs of a campaign, and its totals: `minutes`, `fault` and `maintenance`."""
    place = folder / release / str(number)
    runs, totals = list[Run](), Counter(minutes=float((place / COST).read_text()) / 60)
    with open_log(place / "etcd") as log:
        jobs = list_jobs(log.records)
    for job in (each for each in jobs if each.verdict is not None):
        totals.update({kind: sum(counts.values()) for kind, counts in job.coverage.items()})
        # A campaign keeps only some folders of the runs that look alike.
        run = place / "etcd" / job.run
        signs = frozenset(list_signs(run) if job.verdict == "invalid" and job.run else ())
        runs.append(
            Run(
                release=release,
                campaign=number,
                verdict=str(job.verdict),
                signs=signs,
                message=job.message,
                folder=str(run),
            )
        )
    return runs, totals


def list_signs(folder: Path) -> Iterator[str]:
    """Yields the signs of a red run: its faults, its changed options, and what its checkers have found."""
    saved = read_run(folder)
    assert saved.result is not None, folder
    history = read_journal((folder / "history.jsonl.gz").read_bytes())
    yield from saved.settings.nemesis
    audits = "audit" in group_attempts(history)
    yield from (name for name, value in saved.settings.options if value and (audits or name != "audit_lag"))
    yield from ["one-node"] * (saved.settings.nodes == 1)
    for verdict in saved.result.checks:
        for anomaly in verdict.anomalies:
            yield from (verdict.checker, f"{verdict.checker}/{anomaly.kind}")
            if anomaly.kind == "other-position":
                own, others = map(int, re.findall(r"at position (\d+)", anomaly.message)[:2])
                if own > others:
                    yield "member-ahead"
                elif re.search(r"but n\d+, ", anomaly.message):  # if no two agree, all others may be ahead
                    yield "member-behind"
            if (
                verdict.checker == "watch"
                and "compact" in group_attempts(history)
                and _misses_compacted_delete(history, anomaly)
            ):
                yield "delete-missing"
            if verdict.checker == "watch" and _is_in_future(history, anomaly):
                yield "in-future"


def _misses_compacted_delete(history: History, anomaly: Anomaly) -> bool:
    """Whether a watch began right after a compaction, and lacks the delete that came next."""
    operations = history.at(anomaly.witness)
    deleted = {op.meta.get("revision") for op in operations if op.f == "delete"}
    deleted |= {at for op in operations if op.f == "watch" for at, _, value in op.value if value is None}
    starts = {op.meta.get("compacted") or op.invoke.value for op in operations if op.f == "watch"}
    return anomaly.kind in ("lost", "late") and any(start + 1 in deleted for start in starts)


def _is_in_future(history: History, anomaly: Anomaly) -> bool:
    """Whether a watch began after a position that no write had reached when it delivered a change."""
    reached = [(op.index, op.meta.get("revision", 0)) for op in history.client]
    watches = (op for op in history.at(anomaly.witness) if op.f == "watch" and op.value)
    return any(op.invoke.value > max(at for index, at in reached if index < op.end) for op in watches)


def find_campaigns(bug: Bug, runs: Iterable[Run]) -> Counter[str]:
    """Counts the campaigns of each release that have shown a bug. Those of the control do not count."""
    found = {(run.release, run.campaign) for run in runs if bug.is_shown_by(run) and run.release != CONTROL}
    return Counter(release for release, _ in sorted(found))


def describe_score(runs: Sequence[Run]) -> str:
    """Returns a headline, and a table of the bugs that were found, and by how many campaigns."""
    rows = [
        f"| {bug.link} | {bug.harm} | "
        + ", ".join(
            f"{found[each]} of {CAMPAIGNS[each]} on {each.removeprefix('etcd-')}"
            for each in bug.releases
            if each != CONTROL
        )
        + " |"
        for bug in BUGS
        if (found := find_campaigns(bug, runs))
    ]
    headline = f"Five short campaigns on each of three releases found {len(rows)} of the {len(BUGS)} bugs"
    headline += " in the track record of etcd's own robustness tests."
    return "\n".join(
        [headline, "", "| published bug | what happens | campaigns that found it |", "|---|---|---|", *rows]
    )


def describe_rest(runs: Sequence[Run], totals: Mapping[str, Counter[str]]) -> str:
    """Returns the tables of the missed bugs and of all campaigns."""
    missed = [f"| {bug.link} | {bug.harm} | {bug.lacking} |" for bug in BUGS if not find_campaigns(bug, runs)]
    lines = ["| missed bug | what happens | what is lacking |", "|---|---|---|", *missed, ""]
    lines += [
        "| release | minutes on one core | faults | maintenance | runs | valid | invalid | of these, no bug above | unknown or error |",
        "|---|" + "--:|" * 8,
    ]
    for release, total in totals.items():
        own = [run for run in runs if run.release == release]
        counts = Counter(run.verdict for run in own)
        other = sum(run.verdict == "invalid" and not any(bug.is_shown_by(run) for bug in BUGS) for run in own)
        numbers = [
            total["minutes"],
            total["fault"],
            total["maintenance"],
            len(own),
            counts["valid"],
            counts["invalid"],
            other,
        ]
        numbers.append(len(own) - counts["valid"] - counts["invalid"])
        name = release.replace("-", " ") + " (control)" * (release == CONTROL)
        lines.append(f"| {name} | {' | '.join(f'{each:,.0f}' for each in numbers)} |")
    return "\n".join(lines)


def write_pages(runs: Sequence[Run], totals: Mapping[str, Counter[str]], top: Path) -> None:
    score = describe_score(runs)
    for name, text in (
        ("README.md", score),
        ("docs/reference/score.md", f"{score}\n\n{describe_rest(runs, totals)}"),
    ):
        before, _, rest = (top / name).read_text("utf-8").partition("<!-- unaimed -->\n")
        (top / name).write_text(
            f"{before}<!-- unaimed -->\n{text}\n{rest[rest.index('<!-- end -->') :]}", "utf-8"
        )


def main(folder: Path, budget: str = "5m") -> None:
    prepare(folder)
    campaigns = [
        (each, number) for number in range(1, 7) for each, count in CAMPAIGNS.items() if number <= count
    ]
    free = [*os.sched_getaffinity(0)]  # a campaign inherits the core of the thread that starts it
    with ThreadPoolExecutor(
        count_cores(), initializer=lambda: os.sched_setaffinity(0, {free.pop()})
    ) as cores:
        [*cores.map(lambda each: run_campaign(folder, *each, budget), campaigns)]
    runs, totals = list[Run](), {release: Counter[str]() for release in CAMPAIGNS}
    for release, number in campaigns:
        own, total = read_campaign(folder, release, number)
        runs += own
        totals[release] += total
    write_pages(runs, totals, TOP)
    print(
        describe_score(runs),
        describe_rest(runs, totals),
        "Trace one run of each bug to its cause:",
        sep="\n\n",
    )
    for run in (each for each in runs if each.verdict == "invalid"):
        names = ", ".join(bug.name for bug in BUGS if bug.is_shown_by(run))
        print(f"\n{names or 'no bug above'}: {run.folder}\n{run.message}")


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(Path(os.path.abspath(sys.argv[1])), *sys.argv[2:])
