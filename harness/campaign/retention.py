"""Chooses and deletes what goes from the folder `runs`, for `sunder prune` and for the disk budget of a campaign.

Runs go in the order of their `Worth`, and then the oldest first. These never go:

- the last evidence of an open failure (evidence.py), the logs, and the page of each folder's last campaign
- a failed run that no campaign has made, and a run with a failure that its campaign has not recorded yet
- a run that a command is using or writing, and anything in the folder of another running campaign
- whatever sunder has not named or cannot read, and whatever is behind a link
- a run that the user has moved, has linked to, or has put a file into (run_tree.py)

A campaign measures and deletes only its own runs and pages. Only `prune` looks at the whole folder.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

from rich.filesize import decimal as file_size

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import compaction, evidence, log, notes, run_tree, self_test
from sunder.harness.campaign.config import label
from sunder.harness.campaign.entries import list_reports, select
from sunder.harness.campaign.job import name_run
from sunder.harness.campaign.records import Outcome, Sabotaged, Started
from sunder.harness.campaign.render.page import dead_links, file_of
from sunder.harness.common import run_locks
from sunder.harness.common.errors import UsageError
from sunder.harness.common.paths import shorten_path
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import list_failures
from sunder.harness.reproduce.other_failures import list_attempts
from sunder.harness.results import run_folder
from sunder.harness.results.recording import discard_folder
from sunder.history.plural import count

JOB_DEPTH = 3
"""A job's folder is this far below `runs`: the campaign, the title, the run."""


class Worth(IntEnum):
    NOTHING = -1
    """The remains of a run that a killed command was deleting."""
    PASSED = 0
    """A run that has shown no failure, or only one that was planted on purpose by the self-test."""
    CLOSED = 1
    """A run whose failures are all closed, or that had a planted bug."""
    SPARE = 2
    """Any other failed job, or an older page. Only a budget deletes these."""


WORDS = {
    Worth.NOTHING: ("half-deleted run", "half-deleted runs"),
    Worth.PASSED: ("run without a failure", "runs without a failure"),
    Worth.CLOSED: ("run of a closed or planted failure", "runs of closed or planted failures"),
    Worth.SPARE: ("further run of an open failure", "further runs of open failures"),
}


class Item(NamedTuple):
    """A run folder or a page that may be deleted."""

    worth: Worth
    time: str
    """As in the name of a run folder."""
    path: Path
    kind: object = None
    """`keep` counts the runs of each kind."""

    @property
    def is_page(self) -> bool:
        return self.path.suffix == ".html"


@dataclass
class Cleaned:
    used_bytes: int
    """The disk space that runs and campaigns take afterwards."""
    deleted: dict[Item, int] = field(default_factory=dict[Item, int])
    """The disk space of each run folder and page that has gone."""
    failed: dict[Path, str] = field(default_factory=dict[Path, str])
    """What could not be deleted, with the reason."""
    skipped: list[str] = field(default_factory=list[str])
    """A sentence for each run or campaign that was left alone."""


class OpenCampaign(NamedTuple):
    """The folder of a campaign, which no other campaign can enter meanwhile."""

    log: log.Log
    notes: Mapping[str, notes.Note]
    busy: Collection[Path] = ()
    """The run folders that its own workers use."""


def clean(
    root: Path, *, keep: int | None = None, budget_bytes: int | None = None, is_dry: bool = False
) -> Cleaned:
    """Deletes all but the `keep` newest passing or closed runs of each kind, and then more until the budget is kept.

    Also compacts the logs of all campaigns.
    """
    tree = run_tree.read_tree([root := root.resolve()], None)
    sizes, cleaned = _measure(root, tree)
    with ExitStack() as stack:
        opened = {folder: each for folder in tree.campaigns if (each := _open(folder, stack, cleaned))}
        if not is_dry:
            cleaned.used_bytes -= sum(map(compact, opened.values()))
        items = [item for f, each in opened.items() for item in _list_items(f, each, tree.runs, root)]
        by_hand = (each for each in tree.runs if each.parent.parent not in tree.campaigns)
        items += filter(None, (_judge_unlogged(each, is_job=False) for each in by_hand))
        for item in _choose(items, tree, cleaned, keep, budget_bytes):
            _delete(item, sizes.get(item.path) or run_tree.measure(item.path), cleaned, is_dry=is_dry)
        for each in opened.values():
            each.log.find_gone_runs()
        for folder in () if is_dry else {*opened, *{*tree.with_pages}.difference(tree.campaigns)}:
            dead_links.mend_pages(folder)
    return cleaned


def clean_own(campaign: OpenCampaign, root: Path, budget_bytes: int) -> Cleaned:
    """Deletes runs and pages of a campaign until its folder is within the budget. Links below `root` keep their runs."""
    root, here = root.resolve(), campaign.log.folder.resolve()
    roots = [root] if here.parent == root else [root, here]  # the user may have made it a link
    tree = run_tree.read_tree(roots, JOB_DEPTH).select(here)
    sizes, cleaned = _measure(here, tree)
    if cleaned.used_bytes > budget_bytes:
        for item in _choose(_list_items(here, campaign, tree.runs, here), tree, cleaned, None, budget_bytes):
            _delete(item, sizes.get(item.path) or run_tree.measure(item.path), cleaned, is_dry=False)
        campaign.log.find_gone_runs()
        dead_links.mend_pages(here)
    return cleaned


def _measure(root: Path, tree: run_tree.Tree) -> tuple[dict[Path, int], Cleaned]:
    """Returns the size of each run, and the state before anything is deleted."""
    sizes = {each: run_tree.measure(each) for each in (*tree.runs, *tree.remains)}
    around = {root, *(each.parent for each in sizes)}.difference(tree.campaigns)
    files = sum(run_tree.measure_files(each) for each in tree.campaigns if each != root.parent)
    return sizes, Cleaned(sum(sizes.values()) + files + run_tree.count_bytes(around))


def _choose(
    items: Iterable[Item], tree: run_tree.Tree, cleaned: Cleaned, keep: int | None, budget_bytes: int | None
) -> Iterator[Item]:
    """Yields what must go, the least valuable first. The caller deletes each item before it asks for the next."""
    items = [each for each in items if each.path not in tree.linked]
    remains = [Item(Worth.NOTHING, each.name, each) for each in tree.remains]
    surplus = {*remains, *_find_surplus(items, keep)}
    for item in sorted((*remains, *items), key=lambda each: (each not in surplus, *each[:3])):
        if item in surplus or (budget_bytes is not None and cleaned.used_bytes > budget_bytes):
            yield item


def compact(campaign: OpenCampaign) -> int:
    """Leaves in the log only what later campaigns need. Returns the bytes that this has freed."""
    opened, before = campaign.log, run_tree.measure_files(campaign.log.folder)
    with suppress(log.NotWritten):  # the log stays as it is
        evidence.save_copies(opened, evidence.list_all_entries(opened.records, campaign.notes))
        opened.compact(lambda records: compaction.count_kept(records, campaign.notes))
    return before - run_tree.measure_files(opened.folder)


def describe_deleted(deleted: Mapping[Item, int]) -> str:
    """Returns words such as `3 runs without a failure, 1 page (4.2 MB)`."""
    kinds = Counter(("page", "pages") if each.is_page else WORDS[each.worth] for each in deleted)
    said = ", ".join(count(number, *words) for words, number in kinds.items())
    return f"{said} ({file_size(sum(deleted.values()))})"


def explain_excess(root: Path, used_bytes: int, budget_bytes: int) -> str:
    return (
        f"{shorten_path(root)} takes {file_size(used_bytes)}, more than its budget of {file_size(budget_bytes)}. "
        "sunder keeps the last evidence of each open failure, the logs, runs in use, and your own runs and files"
    )


def _open(folder: Path, stack: ExitStack, cleaned: Cleaned) -> OpenCampaign | None:
    """Returns None if the campaign is running, or if its log or its notes cannot be read."""
    try:
        stack.enter_context(log.lock(folder, is_brief=True))
        opened = stack.enter_context(log.open_log(folder))
        return OpenCampaign(opened, notes.read(file) if (file := opened.find_notes()) else {})
    except log.Running:
        cleaned.skipped.append(f"skipped {shorten_path(folder)}: a campaign is running there")
    except (UsageError, log.NotWritten) as problem:
        cleaned.skipped.append(f"skipped {shorten_path(folder)}: {problem}")
    return None


def _list_items(folder: Path, campaign: OpenCampaign, runs: Iterable[Path], root: Path) -> Iterator[Item]:
    """Yields what may be deleted in the folder of a campaign."""
    records = campaign.log.records
    campaign.log.find_gone_runs()
    entries = evidence.list_all_entries(records, campaign.notes)
    closed = {run.job.run for each in entries if each.is_closed for run in each.all_runs}
    closed -= {run.job.run for each in entries if not each.is_closed for run in each.all_runs}
    jobs = {each.run: each for each in records if isinstance(each, Outcome | Sabotaged)}
    kept = evidence.find_evidence(entries)
    kept |= {name_run(str(each)) for each in (*campaign.busy, *(j.folder for j in campaign.log.list_begun()))}
    kept |= {run for run, each in jobs.items() if isinstance(each, Sabotaged) and not each.has_ended}
    known = {failure.symptom for each in records if isinstance(each, Outcome) for failure, _ in each.failures}
    began = {each.campaign: each.at for each in select(records, Started)}
    last_start = max(began.values(), default=datetime.now(UTC))
    spans = [(_stamp(began[each.campaign]), _stamp(each.at)) for each in list_reports(records)]
    for path in (each for each in runs if each.parent.parent == folder and name_run(str(each)) not in kept):
        job, time = jobs.get(name_run(str(path))), path.name.partition("-")[0]
        attempts = (each for run in (path, *path.glob("*/")) for each in list_attempts(run, last_start))
        if not all(_read_symptoms(each) <= known for each in attempts):
            continue  # the next campaign will record what another command has found
        if job is None:
            if item := _judge_unlogged(path, is_job=True):
                yield item
            elif any(start <= time <= end for start, end in spans) and set() < _read_symptoms(path) <= known:
                yield Item(Worth.SPARE, path.name, path)  # an older cache has brought a deleted job back
        elif isinstance(job, Sabotaged) or not job.failures:
            yield _make_item(Worth.PASSED, path, job.settings, job.verdict)
        else:
            is_closed = job.run in closed or job.settings.planted_bug
            yield _make_item(Worth.CLOSED if is_closed else Worth.SPARE, path, job.settings, job.verdict)
    for number, at in began.items():
        page = folder / file_of(number)
        if number < campaign.log.campaign and root in page.parents and dead_links.is_page(page):
            yield Item(Worth.SPARE, _stamp(at), page)


def _stamp(at: datetime) -> str:
    return f"{at:%Y%m%dT%H%M%SZ}"


def _read_symptoms(path: Path) -> set[str]:
    with suppress(UsageError):
        if (run := run_folder.read_run(path)).result and run.result.verdict is Valid.INVALID:
            return {each.symptom for each in list_failures(run.settings.system, run.result.checks)}
    return set()


def _judge_unlogged(path: Path, *, is_job: bool) -> Item | None:
    """Reads a run that no log has. Returns None if it must stay. The log forgets jobs without a failure first."""
    with suppress(UsageError):
        run = run_folder.read_run(path)
        is_moved = not path.parent.name.startswith((run.settings.title, self_test.FOLDER))
        # Without a report, it is still being written.
        if run.result and (path / run_files.REPORT).is_file() and not is_moved:
            verdict = run.result.verdict
            if verdict is Valid.VALID or (is_job and (verdict is Valid.UNKNOWN or run.settings.sabotage)):
                return _make_item(Worth.PASSED, path, run.settings, verdict, is_job=is_job)
            if run.settings.sabotage or (verdict is Valid.INVALID and run.settings.planted_bug):
                return _make_item(Worth.CLOSED, path, run.settings, verdict, is_job=is_job)
    return None


def _make_item(worth: Worth, path: Path, s: Settings, verdict: Valid | None, *, is_job: bool = True) -> Item:
    """A campaign draws most settings of a job, so nearly each job would be a kind of its own if these counted.

    Other verdicts and the self-test count apart, so that they do not take the places of the passing runs.
    """
    of_job = path.parent.parent, s.system, s.world, s.workload, verdict, bool(s.sabotage or s.planted_bug)
    return Item(worth, path.name, path, of_job if is_job else (label(s), s.withheld))


def _find_surplus(items: Iterable[Item], keep: int | None) -> set[Item]:
    seen, surplus = Counter[object](), set[Item]()
    for item in sorted(items, key=lambda each: each.time, reverse=True):
        if keep is not None and item.worth is not Worth.SPARE:
            seen[item.kind] += 1
            surplus.update([item] if seen[item.kind] > keep else [])
    return surplus


def _delete(item: Item, size: int, cleaned: Cleaned, *, is_dry: bool) -> None:
    path = item.path
    try:
        if path.is_dir():
            with run_locks.claiming(path) as is_free:
                file = None if item.worth is Worth.NOTHING else run_tree.find_own_file(path)
                if file or not is_free:
                    why = f"it has your {file.relative_to(path)}" if file else "another command is using it"
                    cleaned.skipped.append(f"skipped {shorten_path(path)}: {why}")
                    return
                if not is_dry:
                    discard_folder(path)
        elif not is_dry:
            path.unlink()
        cleaned.deleted[item] = size
    except FileNotFoundError:  # another command was faster
        pass
    except OSError as problem:
        cleaned.failed[path] = problem.strerror or str(problem)
        return
    cleaned.used_bytes -= size
