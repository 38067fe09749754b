"""Measures which published bugs sunder finds if nobody aims, and updates README.md and docs/reference/score.md.

    python tests/benchmarks/bench_unaimed.py FOLDER [BUDGET]

For each release, this runs `sunder campaign --system NAME --budget BUDGET`, by default for 30m. It needs Docker and Go.
FOLDER gets the releases and the nights. A release whose night is already there does not run again.

The campaigns know nothing of the table below. It only says afterwards which bug a red run has shown.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from sunder.checkers.verdict import Anomaly
from sunder.harness.campaign.campaign import DATABASE
from sunder.harness.campaign.outcomes.database import Outcomes, run_name
from sunder.harness.results.run_folder import read_run
from sunder.history.history import History
from sunder.history.journal import read_journal

TOP = Path(__file__).parents[2]

CONTROL, NATS = "etcd-3.5.37", "nats-2.10.22"
RELEASES = ("etcd-3.5.2", "etcd-3.5.5", "etcd-3.5.17", CONTROL, NATS)

BUILD = {
    "etcd": "go mod init etcd && go get go.etcd.io/etcd/server/v3@v$1 && go build -o etcd go.etcd.io/etcd/server/v3",
    "nats": "GOBIN=$PWD go install github.com/nats-io/nats-server/v2@v$1",
}


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """A job of a night. `signs` are words for what it showed and for its settings, such as `watch/lost` and `one-node`."""

    release: str
    verdict: str
    seconds: float
    """The time from the beginning of the night until the run's verdict."""
    signs: frozenset[str] = frozenset()
    message: str = ""


class Bug(msgspec.Struct, frozen=True):
    """A published bug. A run of one of `releases` shows it if it has all `signs`, and none of those that begin with `!`.

    A sign such as `a|b` stands for either. The signs must rule out the other bugs of these releases.
    """

    name: str
    harm: str
    releases: tuple[str, ...] = ()
    signs: str = ""
    lacking: str = "no crash met its window, so it needs more runs"
    """What a night lacks if it misses the bug."""

    def is_shown_by(self, run: Run) -> bool:
        wanted = ((not each.startswith("!"), each.lstrip("!").split("|")) for each in self.signs.split())
        return run.release in self.releases and all(
            run.signs.isdisjoint(either) != is_needed for is_needed, either in wanted
        )

    @property
    def link(self) -> str:
        number = self.name.removeprefix("etcd #")
        page = (
            f"github.com/etcd-io/etcd/issues/{number}"
            if number.isdigit()
            else "jepsen.io/analyses/nats-2.12.1"
        )
        return f"[{self.name}](https://{page})"


OLD, MIDDLE, NEW = "etcd-3.5.2", "etcd-3.5.5", "etcd-3.5.17"
CRASH = "kill|power|point"
LOSS = "set_full/lost|linearizability|watch/lost"

BUGS = (
    Bug("etcd #13766", "a member skips a write", (OLD,), f"member-behind {CRASH} !audit_lag"),
    Bug("etcd #14370", "a single node loses a write", (OLD,), f"one-node {LOSS} {CRASH} !delete-missing"),
    Bug("etcd #14685", "writes are applied twice", (OLD, MIDDLE), f"member-ahead {CRASH} !audit_lag !authentication",
        "a crash must strike inside a defragmentation, and a night has only a few such crashes"),
    Bug("etcd #14571", "a restarted member refuses writes that the others apply", (MIDDLE,), "member-behind authentication !audit_lag",
        "a new member must start from a snapshot, which this release sends only after 5,000 entries"),
    Bug("etcd #15220", "a progress notification overtakes changes", (OLD, MIDDLE), "watch/overtaken progress_requests !digests"),
    Bug("etcd #15271", "a watch goes back in time after a snapshot", (OLD, MIDDLE),
        "watch/repeated|watch/reordered !digests !progress_requests",
        "a member must fall 5,000 entries behind, and these releases have no setting that lowers this"),
    Bug("etcd #17529", "a slow watch loses changes", lacking="clients would have to read many watches slowly through one stream"),
    Bug("etcd #17780", "the revision decreases", (OLD, MIDDLE), f"watch/stale-position {CRASH} !digests !one-node",
        "a crash must strike inside a compaction, while the last write was a delete"),
    Bug("etcd #18089", "a compaction drops a delete from a watch", (OLD, MIDDLE), "delete-missing !digests"),
    Bug("etcd #18667", "members differ after a transaction that reads a compacted revision", (NEW, CONTROL), "digests audit_lag"),
    Bug("etcd #19179", "a watch misses a delete after a compaction and a restart", (NEW,), "delete-missing !digests",
        "a compaction must end at a delete, and the member must restart before the next one"),
    Bug("etcd #20221", "a watch in the future gets old changes", (NEW,), "watch/unrequested !digests",
        "a watch in the future must stay open on a member until this member gets a snapshot"),
    Bug("etcd #20418", "a read is stale after a pause", (NEW,), "linearizability pause|throttle|point !digests",
        "no run met its window, which is a few instructions wide"),
    Bug("NATS, Jepsen 2025", "a power loss destroys acknowledged writes", (NATS,), f"{LOSS} power"),
)  # fmt: skip


def run_night(folder: Path, release: str, budget: str) -> None:
    """Builds a release if it is missing, and runs a night. A red night is no error."""
    system, _, version = release.partition("-")
    programs = folder / "releases" / release
    if not programs.exists():
        programs.mkdir(parents=True)
        subprocess.run(["sh", "-c", BUILD[system], "build", version], cwd=programs, check=True)
    words = [
        "--system",
        system,
        "--option",
        f"release={programs}",
        "--budget",
        budget,
        "--runs",
        folder / release,
    ]
    subprocess.run([sys.executable, "-m", "sunder", "campaign", *words], check=False)


def read_night(folder: Path, release: str) -> Iterator[Run]:
    night_folder = folder / release / release.partition("-")[0]
    outcomes = Outcomes(night_folder / DATABASE)
    night = outcomes.last()
    assert night is not None, night_folder
    for row in outcomes.rows(night):
        run = night_folder / run_name(row.folder or "")
        began = re.match(r"\d{8}T\d{6}Z", run.name)
        start = datetime.strptime(began[0], "%Y%m%dT%H%M%S%z") if began else datetime.now(UTC)
        seconds = (start - datetime.fromisoformat(night.started)).total_seconds() + row.seconds
        signs = frozenset(list_signs(run) if row.verdict == "invalid" else ())
        yield Run(release=release, verdict=row.verdict, seconds=seconds, signs=signs, message=row.message)
    outcomes.close()


def list_signs(folder: Path) -> Iterator[str]:
    """Yields the signs of a red run: its faults, its changed options, and what its checkers have found."""
    saved = read_run(folder)
    assert saved.result is not None, folder
    history = read_journal((folder / "history.jsonl.gz").read_bytes())
    yield from saved.settings.nemesis
    yield from (name for name, value in saved.settings.options if value)
    yield from ["one-node"] * (saved.settings.nodes == 1)
    for verdict in saved.result.checks:
        for anomaly in verdict.anomalies:
            yield from (verdict.checker, f"{verdict.checker}/{anomaly.kind}")
            if anomaly.kind == "other-position":
                own, others = map(int, re.findall(r"at position (\d+)", anomaly.message)[:2])
                yield "member-behind" if own < others else "member-ahead"
            if verdict.checker == "watch" and _misses_compacted_delete(history, anomaly):
                yield "delete-missing"


def _misses_compacted_delete(history: History, anomaly: Anomaly) -> bool:
    """Whether a watch began right after a compaction, and lacks the delete that came next."""
    operations = history.at(anomaly.witness)
    deleted = {op.meta.get("revision") for op in operations if op.f == "delete"}
    deleted |= {at for op in operations if op.f == "watch" for at, _, value in op.value if value is None}
    starts = {op.meta.get("compacted") or op.invoke.value for op in operations if op.f == "watch"}
    return anomaly.kind in ("lost", "late") and any(start + 1 in deleted for start in starts)


def find_first(bug: Bug, runs: Iterable[Run]) -> Run | None:
    return min((run for run in runs if bug.is_shown_by(run)), key=lambda run: run.seconds, default=None)


def describe_score(runs: Sequence[Run]) -> str:
    """Returns the table of the README: the bugs that were found, and the time to each."""
    found = [(bug, first) for bug in BUGS if (first := find_first(bug, runs))]
    of_etcd = [sum(bug.name.startswith("etcd") for bug in each) for each in ([bug for bug, _ in found], BUGS)]
    rows = (
        f"| {bug.link} | {bug.harm} | {first.release.replace('-', ' ')} | {max(1, round(first.seconds / 60))} min |"
        for bug, first in found
    )
    headline = f"One night on each release found {of_etcd[0]} of the {of_etcd[1]} bugs in the track record of etcd's own robustness tests."
    return "\n".join(
        [headline, "", "| published bug | what happens | release | found after |", "|---|---|---|--:|", *rows]
    )


def describe_rest(runs: Sequence[Run]) -> str:
    """Returns the tables of the missed bugs and of all nights."""
    missed = [f"| {bug.link} | {bug.harm} | {bug.lacking} |" for bug in BUGS if not find_first(bug, runs)]
    lines = ["| missed bug | what happens | what is lacking |", "|---|---|---|", *missed, ""]
    lines += [
        "| release | runs | valid | invalid | of these, no bug above | unknown or error |",
        "|---|--:|--:|--:|--:|--:|",
    ]
    for release in RELEASES:
        own = [run for run in runs if run.release == release]
        counts = Counter(run.verdict for run in own)
        other = sum(run.verdict == "invalid" and not any(bug.is_shown_by(run) for bug in BUGS) for run in own)
        name, rest = (
            release.replace("-", " ") + " (control)" * (release == CONTROL),
            len(own) - counts["valid"] - counts["invalid"],
        )
        lines.append(f"| {name} | {len(own)} | {counts['valid']} | {counts['invalid']} | {other} | {rest} |")
    return "\n".join(lines)


def write_pages(runs: Sequence[Run], top: Path) -> None:
    score = describe_score(runs)
    for name, text in (
        ("README.md", score),
        ("docs/reference/score.md", f"{score}\n\n{describe_rest(runs)}"),
    ):
        before, _, rest = (top / name).read_text("utf-8").partition("<!-- unaimed -->\n")
        (top / name).write_text(
            f"{before}<!-- unaimed -->\n{text}\n{rest[rest.index('<!-- end -->') :]}", "utf-8"
        )


def main(folder: Path, budget: str = "30m") -> None:
    for release in RELEASES:
        if not (folder / release).exists():
            run_night(folder, release, budget)
    runs = [run for release in RELEASES for run in read_night(folder, release)]
    write_pages(runs, TOP)
    print(describe_score(runs), describe_rest(runs), sep="\n\n")
    for run in runs:
        if run.verdict == "invalid" and not any(bug.is_shown_by(run) for bug in BUGS):
            print(f"\nno bug above: {run.release}: {run.message}")


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(Path(os.path.abspath(sys.argv[1])), *sys.argv[2:])
