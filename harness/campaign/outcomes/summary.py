"""Summarises a campaign: which bugs it showed, and what it tested."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date
from pathlib import Path
from types import MappingProxyType

import msgspec
from msgspec.structs import replace

from sunder.checkers.obligations import HARNESS, decide
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import PRECEDENCE, Proof, Valid, Verdict, mark_met, mark_unmet
from sunder.checkers.witness.explanation import witness_lines
from sunder.harness.campaign import reach, small_runs
from sunder.harness.campaign.begun_jobs import TOO_LATE
from sunder.harness.campaign.jobs import Job, without_release
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.outcomes.database import (
    MISSED,
    Bug,
    Campaign,
    Count,
    Finding,
    LongestConvergence,
    LongestOutage,
    Outcomes,
    Row,
    Unfinished,
    run_name,
)
from sunder.harness.common import exits
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.judging import run_files
from sunder.harness.judging.failure_names import LOST_WRITE, is_alarm, is_loss, lasting_kind, severity
from sunder.harness.reproduce.conditions import name_bug
from sunder.harness.reproduce.series import read_series
from sunder.harness.results import run_folder
from sunder.harness.results.next_steps import loading, next_commands
from sunder.history.history import Malformed
from sunder.history.journal import read_journal
from sunder.history.stream import find_windowed_header

Counts = dict[Valid, int]

BUILDS_MAX = 20
WITNESS_LINES_MAX = 10

CAMPAIGN = "campaign"
"""The kind of the obligations that say what a campaign must test."""


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A bug or a symptom, and its results in one campaign.

    `shown` maps each affected configuration to the number of its jobs that showed the bug. `ran` is the number of all
    jobs with these configurations.
    """

    bug: Bug
    run: str | None = None
    """The folder of the smallest run, or else of a job that shows the bug, relative to the campaign's folder."""
    verdict: Valid = Valid.INVALID
    """INVALID for a bug of the system, HARNESS_ERROR for a problem with the harness or the machine, and UNKNOWN for a
    bug that may come from the main branch."""
    shown: Mapping[str, int] = MappingProxyType({})
    ran: int = 0
    jobs: int = 0
    """The number of jobs that showed it. A symptom counts only those that no earlier entry has."""
    also: tuple[Bug, ...] = ()
    """The symptoms that have no entry, because all their runs are listed already."""
    since: Campaign
    new: bool
    accepted: bool = False
    """Whether the campaign can pass despite this bug, because the bug is muted or known, or because the main branch has it
    too."""
    kinds: tuple[str, ...] = ()
    """The kinds of failures that a decision about it accepts."""
    note: Note = Note()
    note_id: str = ""
    """The id under which the note is stored. The bug may have had another one at that time."""
    command: str
    """The command that repeats the bug."""
    commit_page: str | None = None
    """The address of the guilty commit on the web, if it has one."""
    builds: tuple[str, ...] = ()
    """A line for each of the last builds on which the bug was repeated, with its rate and its errors."""

    @property
    def decision(self) -> str:
        """What people have decided about the bug, and why that does not apply, if it is so."""
        return f"{self.note}{'' if self.note.covers(options_of(self.shown)) else ' only with other options'}"

    @property
    def is_symptom(self) -> bool:
        """Whether neither shrinking nor a commit has identified the bug."""
        is_known = self.bug.is_final or self.bug.commit or self.bug.id.startswith(MISSED)
        return not is_known and self.verdict is not Valid.HARNESS_ERROR

    @property
    def noun(self) -> str:
        return "symptom" if self.is_symptom else "error" if self.verdict is Valid.HARNESS_ERROR else "bug"

    @property
    def unconfirmed(self) -> bool:
        """Whether the bug may be fixed: no job showed it, but its shrunk run was not repeated yet."""
        return self.bug.unconfirmed and not self.jobs


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """The summary of a campaign. `left` is the number of jobs without a result."""

    name: str
    campaign: Campaign
    entries: tuple[Entry, ...]
    """What is open. What makes the campaign fail comes first, and bugs come before symptoms."""
    gone: tuple[Bug, ...]
    """The bugs that were marked as fixed during this campaign."""
    counts: tuple[Count, ...]
    left: int
    not_run: tuple[str, ...]
    """The configurations without any result."""
    untested: dict[str, str]
    """The systems with jobs that could not run, each with the reason."""
    unfinished: tuple[Unfinished, ...] = ()
    omitted: tuple[str, ...] = ()
    """The workloads that the campaign has left out on purpose."""
    outages: tuple[LongestOutage, ...]
    """The longest outage for each system and type of fault."""
    convergence: tuple[LongestConvergence, ...]
    tallies: Mapping[str, Mapping[str, int]] = MappingProxyType({})
    """For each system, what its jobs did to the data."""
    undecided: Mapping[str, str] = MappingProxyType({})
    """The configurations with an unknown job that the other jobs do not make up for, each with its seed and reason."""
    coverage: Mapping[str, int] = MappingProxyType({})
    """The coverage goals, and how often the campaign reached each (harness/campaign/reach.py)."""
    settings: Mapping[str, Settings] = MappingProxyType({})
    """Maps the digest of each configuration to its settings as the user chose them for this campaign, including paths and
    hosts."""

    @property
    def never(self) -> list[str]:
        """The coverage goals that no job reached. No campaign can hit all failpoints, so these are left out."""
        missed = (name for name, times in self.coverage.items() if not times)
        return [name for name in missed if reach.split_name(name)[0] != reach.FAILPOINT]

    @property
    def unreached(self) -> list[str]:
        """The faults and maintenance operations that the seeds could choose, and that had no effect in any job."""
        return [name for name in self.never if reach.split_name(name)[0] in reach.REQUIRED]

    @property
    def avoided(self) -> dict[str, int]:
        """The faults and settings that jobs have avoided because of a frequent failure, each with the number of these jobs."""
        named = ((*reach.split_name(goal), jobs) for goal, jobs in Counter(self.coverage).most_common())
        return {name: jobs for kind, name, jobs in named if kind == reach.AVOIDED}

    @property
    def red(self) -> list[Entry]:
        """The bugs that make the campaign fail, because they are not `accepted`."""
        return [entry for entry in self.entries if not entry.accepted]

    @property
    def waived(self) -> list[str]:
        """What the user has waived in any configuration of the campaign."""
        found: list[str] = []
        for each in self.settings.values():
            found += [
                *(each.waive or ()),
                *(Checks.of(DATABASES[each.system]).waived if each.system in DATABASES else ()),
            ]
            found += [f"all guarantees but {', '.join(each.checkers)}"] if each.checkers else []
        return [*dict.fromkeys(found)]

    @property
    def clean(self) -> Counts:
        """The number of jobs by verdict. Leaves out jobs with a planted bug."""
        return total(count for count in self.counts if count.planted_bug is None)

    @property
    def repeated(self) -> int:
        """The number of jobs that ran twice and gave the same history."""
        return int(sum(count.repeated for count in self.counts))

    @property
    def systems(self) -> dict[str, Counts]:
        """The number of jobs by system and verdict. Leaves out jobs with a planted bug."""
        names = {*(c.system for c in self.counts if c.planted_bug is None), *self.untested}
        return {
            name: total(c for c in self.counts if c.planted_bug is None and c.system == name)
            for name in sorted(names)
        }

    @property
    def planted(self) -> dict[str, Counts]:
        """The number of jobs by planted bug and verdict."""
        names = sorted({c.planted_bug for c in self.counts if c.planted_bug is not None})
        return {name: total(c for c in self.counts if c.planted_bug == name) for name in names}

    @property
    def changed(self) -> bool:
        """Whether a bug appeared or disappeared since the previous campaign. Always true for the first campaign."""
        return self.campaign.id == 1 or bool(self.gone) or any(entry.new for entry in self.red)

    @property
    def exit_code(self) -> int:
        return exits.OF[self.verdict]

    @property
    def unpassed(self) -> list[str]:
        """The systems of which no job has passed. Failures that are accepted may then hide any other."""
        return [
            name
            for name, counts in self.systems.items()
            if Valid.VALID not in counts and name not in self.untested
        ]

    @property
    def verdict(self) -> Valid:
        """The verdict of the whole campaign. The function that decides a run decides it too."""
        proofs = [*self._prove_tests()]
        checks = [Verdict(checker=CAMPAIGN, valid=Valid.VALID, proofs=tuple(proofs))]
        checks += [Verdict(checker=f"bug {n}", valid=entry.verdict) for n, entry in enumerate(self.red)]
        checks += [Verdict(checker=HARNESS, valid=Valid.HARNESS_ERROR) for _ in self.untested]
        if not self.entries:  # if the disk was full, failures were not grouped into bugs
            failed = self.clean.keys() & {Valid.INVALID, Valid.HARNESS_ERROR}
            checks += [Verdict(checker=f"{verdict} jobs", valid=verdict) for verdict in failed]
        return decide((), checks).verdict

    def _prove_tests(self) -> Iterator[Proof]:
        """A campaign must test each configuration, reach each fault, and find each planted bug."""
        judged = Counter(dict.fromkeys((*self.not_run, *self.undecided), 0))
        for each in self.counts:
            if each.planted_bug is None:  # a configuration without a judged job must be listed too
                judged[each.label] += each.jobs if each.verdict in (Valid.VALID, Valid.INVALID) else 0
        for label, jobs in judged.items():
            name, reason = f"{CAMPAIGN}:{label}", self.undecided.get(label)
            yield mark_unmet(name, reason) if reason else mark_met(name, "it was tested", Scope(jobs, "jobs"))
        for bug, counts in self.planted.items():
            if self.left or Valid.INVALID in counts:  # otherwise, it is among the bugs of the campaign
                yield mark_met(
                    f"{CAMPAIGN}:{bug}", "it was found", Scope(counts.get(Valid.INVALID, 0), "jobs")
                )
        for goal in self.unreached:
            yield mark_unmet(f"{CAMPAIGN}:{goal}", "no job reached it")
        for system in self.unpassed:
            yield mark_unmet(f"{CAMPAIGN}:{system}", "no job passed")


def total(counts: Iterable[Count]) -> Counts:
    """Returns the number of jobs with each verdict, the worst verdict first."""
    found = dict.fromkeys(PRECEDENCE, 0)
    for count in counts:
        found[count.verdict] += count.jobs
    return {verdict: jobs for verdict, jobs in found.items() if jobs}


def summarise(
    folder: Path,
    outcomes: Outcomes,
    campaign: Campaign,
    *,
    notes: Mapping[str, Note] = MappingProxyType({}),
    left: int = 0,
    planned: Iterable[Job] = (),
    omitted: tuple[str, ...] = (),
    forge: str = "",
) -> Summary:
    """Summarises a campaign, whose files are in `folder`.

    `left` is the number of jobs without a result. `planned` has one job of each configuration that the campaign should test.
    `forge` is the address of the web page of the tested repository.
    """
    planned = [*planned]
    settings = {job.digest: job.settings for job in planned}
    counts = tuple(outcomes.counts(campaign))
    untested = outcomes.find_untested_systems(campaign)
    day = date.fromisoformat(campaign.started[:10])

    findings = outcomes.findings(campaign)

    def entry(bug: Bug) -> Entry:
        # The run folder can be missing, for example if CI kept only the database.
        if bug.run is not None and not (folder / bug.run).is_dir():
            bug = replace(bug, run=None)
        since, example = outcomes.since(bug), outcomes.example(bug)
        shown, ran = outcomes.frequency(bug, campaign)
        runs = (folder / run_name(each.run) for each in findings if each.bug == bug.id and each.run)
        note = notes.get(note_id := _find_note(bug, notes, runs) or "", Note())
        kinds = bug.fingerprints or (bug.failure,)
        if any(_shows_lost_write(folder, each) for each in findings if each.bug == bug.id):
            kinds += (LOST_WRITE,)
        if (
            not bug.commit
            and any(map(is_loss, kinds))
            and not any(map(is_loss, note.list_fingerprints(note_id)))
        ):
            note = Note(owner=note.owner)  # nobody has accepted that data is lost
        command = replay_command(folder, example, settings) or repeat_command(example, settings)
        if bug.run:
            command = dict(next_commands(folder / bug.run, settings_of(example, settings)))["replay"]
        run = bug.run or (run_name(example.folder) if example.folder else None)
        verdict = Valid.UNKNOWN if bug.undecided else Valid.INVALID
        return Entry(
            bug=bug,
            run=run if run and _is_folder_in(folder, run) else None,
            verdict=Valid.HARNESS_ERROR if example.verdict is Valid.HARNESS_ERROR else verdict,
            shown=shown,
            ran=ran,
            jobs=sum(shown.values()),
            builds=_describe_builds(folder / run, bug.id) if run else (),
            since=since,
            new=since.id == campaign.id,
            accepted=note.accepts(day, options_of(shown)) or bug.inherited,
            kinds=kinds,
            note=note,
            note_id=note_id,
            commit_page=f"{forge}/commit/{bug.commit.id}"
            if forge and bug.commit and re.fullmatch(r"[0-9a-f]{7,40}", bug.commit.id)
            else None,
            command=command + (loading(plugins_of(folder / run)) if run else ""),
        )

    entries = [entry(bug) for bug in outcomes.bugs(campaign).values()]
    unfinished = tuple(outcomes.list_unfinished(campaign))
    tested = {count.label for count in counts}
    hung = {
        each.job: f"seed {each.seed}: {each.reason}"
        for each in unfinished
        if each.reason != TOO_LATE and each.job not in tested
    }
    return Summary(
        name=folder.name,
        campaign=campaign,
        entries=_list_each_run_once(entries, outcomes, campaign),
        gone=tuple(outcomes.find_fixed_bugs(campaign)),
        counts=counts,
        left=left,
        not_run=tuple(sorted({job.label for job in planned} - tested - hung.keys())),
        untested=untested,
        unfinished=unfinished,
        omitted=omitted,
        outages=tuple(outcomes.outages(campaign)),
        convergence=tuple(outcomes.convergence(campaign)),
        tallies=outcomes.tallies(campaign),
        undecided=outcomes.explain_open_jobs(campaign) | hung,
        coverage=outcomes.get_coverage(campaign),
        settings=settings,
    )


def _list_each_run_once(
    entries: Sequence[Entry], outcomes: Outcomes, campaign: Campaign
) -> tuple[Entry, ...]:
    """Sorts the entries. A run with several symptoms counts for the first, and an accepted entry never takes a red one."""
    runs = {e.bug.id: outcomes.list_runs(e.bug, campaign) for e in entries}
    latest = {name: {run for run in own if run[0] == campaign.id} or own for name, own in runs.items()}

    def inherit(entry: Entry) -> Entry:
        """A decision also covers the further symptoms that its entry listed, but only in the runs of this entry."""
        deciding = (e for e in entries if e.accepted and {*entry.kinds} <= {*e.note.fingerprints})
        covered = {run for e in deciding for run in runs[e.bug.id]}
        return (
            replace(entry, accepted=True) if entry.is_symptom and latest[entry.bug.id] <= covered else entry
        )

    def rank(e: Entry) -> tuple[object, ...]:
        kind = e.accepted, PRECEDENCE.index(e.verdict), not e.jobs, e.is_symptom, e.accepted and not e.note_id
        return *kind, not (e.is_symptom or e.new), min(map(severity, e.kinds)), -e.jobs

    listed, taken = list[Entry](), set[tuple[int, int, int]]()
    for entry in sorted(map(inherit, entries), key=rank):
        own = latest[entry.bug.id]
        if not entry.is_symptom:
            listed.append(entry)
        elif own - taken:
            listed.append(replace(entry, jobs=min(entry.jobs, len(own - taken))))
        else:
            for place, host in enumerate(listed):
                if own & runs[host.bug.id]:
                    listed[place] = replace(
                        host, also=(*host.also, entry.bug), kinds=(*host.kinds, *entry.kinds)
                    )
        taken |= runs[entry.bug.id]
    return tuple(listed)


def _find_note(bug: Bug, notes: Mapping[str, Note], runs: Iterable[Path]) -> str | None:
    """Returns the id of the note that applies. `runs` are the folders of the entry's jobs.

    A note about a symptom ends if a run has none of the faults that the earlier ones shared. Until a bug with this symptom
    has a note of its own, it also covers a bug that needs only such faults.
    """
    if (needs := bug.conditions) is None or bug.commit or is_alarm(bug.id):
        return bug.id if bug.id in notes else None
    if not bug.is_final:
        if (then := notes.get(bug.id, Note()).conditions) and then.faults:
            for now in filter(None, map(small_runs.read_conditions, runs)):
                if now.implied.isdisjoint(then.faults) or now.protect_from(then):
                    return None
        return bug.id if bug.id in notes else None
    decided = {name.partition("+")[0] for name in notes if "+" in name}
    symptoms = (
        name
        for name in bug.fingerprints
        if name not in decided and (had := notes.get(name, Note()).conditions) and had.satisfy(needs)
    )
    names = (bug.id, *(name_bug(each, needs) for each in bug.fingerprints), *symptoms)
    return next((name for name in names if name in notes), None)


def _shows_lost_write(folder: Path, finding: Finding) -> bool:
    """Whether a stale read was really a loss. Both have one fingerprint, but only one may have been accepted."""
    checker, kind = LOST_WRITE.split("/")
    if tuple(finding.fingerprint.split("/")[:2]) != lasting_kind(checker, kind):
        return False
    if finding.run and _is_folder_in(folder, run_name(finding.run)):
        with suppress(UsageError):
            if result := run_folder.read_run(folder / run_name(finding.run)).result:
                return any(a.kind == kind for v in result.checks if v.checker == checker for a in v.anomalies)
    return "Lost write" in finding.message


def read_witness(folder: Path, entry: Entry) -> list[str]:
    """Returns the lines that prove an entry, or nothing if its run is missing, damaged, or too long to load."""
    if entry.run is None:
        return []
    with suppress(OSError, UsageError, Malformed, LookupError):
        run_folder.refuse_links(run := folder / entry.run)
        result, file = run_folder.read_run(run).result, run_files.find_history(run)
        for anomaly in result.anomalies if result and not find_windowed_header(file) else ():
            if anomaly.message == entry.bug.message:
                lines = witness_lines(anomaly, read_journal(file), proof=False)
                return [*lines[:WITNESS_LINES_MAX], "..."] if lines[WITNESS_LINES_MAX:] else [*lines]
    return []


def _describe_builds(run: Path, bug: str) -> tuple[str, ...]:
    # If a small run fails too rarely, the search continues with its job. The job of a hidden bug shows another one.
    places = (run,) if run.name.endswith(f"-{bug}") else (run, run.parent)
    return tuple(str(each) for place in places for each in read_series(place).values())[-BUILDS_MAX:]


def options_of(configurations: Iterable[str]) -> tuple[str, ...]:
    """Returns the different options of the database in these configurations, without `release`.

    >>> options_of(["system=etcd option=reads=stale nemesis=kill", "system=etcd option=reads=stale nemesis=pause", "system=etcd"])
    ('', 'reads=stale')
    """
    words = (f" {each}".partition(" option=")[2].partition(" ")[0] for each in configurations)
    return tuple(sorted({*map(without_release, words)}))


def plugins_of(run: Path) -> Iterable[str]:
    """Returns the names of the plugins that a saved run used. Returns nothing if its folder is missing or damaged."""
    try:
        return run_folder.read_run(run).plugins
    except UsageError:
        return ()


def settings_of(row: Row, chosen: Mapping[str, Settings]) -> Settings:
    """Returns the settings of a job.

    `chosen` maps the digests of this campaign's configurations to the settings that the user chose. For other
    configurations, returns the settings from the database, but without paths and hosts, because a stranger may have
    written the database.
    """
    if (own := chosen.get(row.job.partition("-")[0])) is not None:
        return replace(own, seed=row.settings["seed"])
    return configuration.read_saved_settings(row.settings, source=row.label)


def repeat_command(row: Row, chosen: Mapping[str, Settings]) -> str:
    """Returns the command that runs a job again. `chosen` is as in `settings_of`."""
    return run_folder.command_of(settings_of(row, chosen))


def replay_command(folder: Path, row: Row, chosen: Mapping[str, Settings]) -> str:
    """Returns the command that replays a job with drawn settings and a run folder, and "" for other jobs.

    Its seed is not enough, because the campaign in `folder` has also given it failpoints and faults.
    """
    if (
        row.verdict is not Valid.HARNESS_ERROR
        and row.settings.get("vary")
        and row.folder
        and _is_folder_in(folder, run_name(row.folder))
    ):
        return dict(next_commands(folder / run_name(row.folder), settings_of(row, chosen)))["replay"]
    return ""


def _is_folder_in(folder: Path, name: str) -> bool:
    return os.path.isdir(folder / name) and folder.resolve() in (folder / name).resolve().parents
