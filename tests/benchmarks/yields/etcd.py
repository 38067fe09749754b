"""Old releases of etcd with published bugs, and the score in docs/reference/score.md.

The campaigns know nothing of the table below. It only says afterwards which bug a red run has shown.
"""

import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from threading import Lock

import msgspec

from yields.campaigns import Campaign, Results, Subject
from yields.checkouts import HERE, TOP, Side
from yields.known_bugs import describe_finds

CONTROL = "etcd-3.7.5"
"""The current release. The last ones of 3.5 still have one of the 13 bugs."""
CAMPAIGNS = {"etcd-3.5.2": 5, "etcd-3.5.5": 5, "etcd-3.5.17": 5, CONTROL: 6}

_building = Lock()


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
    lacking: str = "no crash came at the right moment, so it needs more runs"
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
    Bug("etcd #13766", "a member skips a write", (OLD,), f"member-behind {CRASH} !audit_lag !backup !stray-file"),
    Bug("etcd #14370", "a single node loses a write", (OLD,), f"one-node {LOSS} {CRASH} !delete-missing"),
    Bug("etcd #14685", "writes are applied twice", (OLD, MIDDLE), f"member-ahead {CRASH} !audit_lag !authentication !backup",
        "a crash must happen inside a defragmentation, and a campaign has only a few such crashes"),
    Bug("etcd #14571", "a restarted member refuses writes that the others apply", (MIDDLE,),
        "member-behind authentication !audit_lag !backup !stray-file",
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
    Bug("etcd #20418", "a read is stale after a pause", (NEW,), "linearizability pause|throttle|failpoint !digests !stray-file",
        "a pause must begin within one round trip, and two messages must then arrive in the wrong order"),
)  # fmt: skip


def build_release(release: str, folder: Path) -> list[str]:
    place = folder.parents[1] / "releases" / release
    with _building:
        if not (place / "etcdutl").exists():
            place.mkdir(parents=True, exist_ok=True)
            subprocess.run(
                [TOP / "examples/bugs/build-etcd", release.removeprefix("etcd-"), place], check=True
            )
    return ["--system=etcd", f"--option=release={place}"]


SUBJECTS = tuple(
    Subject(name=release, prepare=partial(build_release, release), cpu_seconds=300, campaigns=count)
    for release, count in CAMPAIGNS.items()
)


def read_runs(side: Side, campaigns: Sequence[Campaign]) -> tuple[list[Run], dict[str, Counter[str]]]:
    """Returns the runs, and the totals of each release: `campaigns`, `minutes`, `fault` and `maintenance`."""
    runs, totals = list[Run](), defaultdict[str, Counter[str]](Counter)
    for each in campaigns:
        totals[each.subject].update(
            campaigns=1,
            minutes=each.cpu_seconds / 60,
            fault=each.count("fault"),
            maintenance=each.count("maintenance"),
        )
        runs += (
            Run(
                release=each.subject,
                campaign=each.number,
                verdict=str(job.verdict),
                signs=_read_signs(side, job.run) if job.verdict == "invalid" else frozenset(),
                message=job.message,
                folder=job.run,
            )
            for job in each.jobs
        )
    return runs, totals


def _read_signs(side: Side, run: str) -> frozenset[str]:
    if not (run and Path(run).exists()):  # a campaign keeps only some folders of the runs that look alike
        return frozenset()
    command = [sys.executable, "-P", HERE / "etcd_signs.py", run]
    return frozenset(subprocess.check_output(command, env=side.make_environment(), text=True).split())


def find_campaigns(bug: Bug, runs: Iterable[Run]) -> Counter[str]:
    """Counts the campaigns of each release that have shown a bug. Those of the control do not count."""
    found = {(run.release, run.campaign) for run in runs if bug.is_shown_by(run) and run.release != CONTROL}
    return Counter(release for release, _ in sorted(found))


def describe_found(runs: Sequence[Run], totals: Mapping[str, Counter[str]]) -> str:
    """Returns a table of the bugs that were found, and by how many campaigns."""
    rows = [
        f"| {bug.link} | {bug.harm} | "
        + ", ".join(
            f"{found[each]} of {totals[each]['campaigns']} on {each.removeprefix('etcd-')}"
            for each in bug.releases
            if each in totals
        )
        + " |"
        for bug in BUGS
        if (found := find_campaigns(bug, runs))
    ]
    return "\n".join(["| published bug | what happens | campaigns that found it |", "|---|---|---|", *rows])


def describe_rest(runs: Sequence[Run], totals: Mapping[str, Counter[str]]) -> str:
    """Returns the tables of the missed bugs and of all campaigns."""
    missed = [f"| {bug.link} | {bug.harm} | {bug.lacking} |" for bug in BUGS if not find_campaigns(bug, runs)]
    lines = ["| missed bug | what happens | what is lacking |", "|---|---|---|", *missed, ""]
    lines += [
        "| release | CPU minutes | faults | maintenance | runs | valid | invalid | of these, no bug above | unknown or error |",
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


def write_page(runs: Sequence[Run], totals: Mapping[str, Counter[str]], top: Path) -> None:
    found = sum(bool(find_campaigns(bug, runs)) for bug in BUGS)
    score = f"Five short campaigns on each of three releases found {found} of the {len(BUGS)} bugs"
    score += " in the track record of etcd's own robustness tests."
    text = f"{score}\n\n{describe_found(runs, totals)}\n\n{describe_rest(runs, totals)}"
    page = top / "docs/reference/score.md"
    before, _, rest = page.read_text("utf-8").partition("<!-- unaimed -->\n")
    page.write_text(f"{before}<!-- unaimed -->\n{text}\n{rest[rest.index('<!-- end -->') :]}", "utf-8")


def report(results: Results, *, writes_page: bool = False) -> Iterator[str]:
    """Yields the red runs and the score of each side, and compares their finds. A find is one bug in one campaign."""
    finds = dict[str, tuple[int, float]]()
    for side, campaigns in results.items():
        runs, totals = read_runs(side, campaigns)
        yield f"\n# {side.name}\n\nTrace one run of each bug to its cause:"
        for run in (each for each in runs if each.verdict == "invalid"):
            names = ", ".join(bug.name for bug in BUGS if bug.is_shown_by(run))
            yield f"\n{names or 'no bug above'}: {run.folder}\n{run.message}"
        yield f"\n{describe_found(runs, totals)}\n\n{describe_rest(runs, totals)}\n"
        seconds = sum(each.cpu_seconds for each in campaigns if each.subject != CONTROL)
        finds[side.name] = sum(find_campaigns(bug, runs).total() for bug in BUGS), seconds
        if writes_page and side.name == "head":
            write_page(runs, totals, TOP)
    yield from describe_finds(finds)
