"""Decides whether a build still has a failure that only earlier builds have shown.

First, the failure's run is repeated on this build. If it fails, the failure is still there. If it passes, that proves
little, because any change alters the timing. So the campaign then compares this build with the commit that had the
failure, as `sunder fixed` does. Only the answer FIXED closes the entry. After any other, the campaign cannot be valid.

Both builds are measured anew in each campaign. Attempts of earlier nights may come from another machine or another load,
and a failure that has become rare for that reason would look fixed.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property, partial
from pathlib import Path

from msgspec.structs import replace

from sunder.harness.campaign import old_runs
from sunder.harness.campaign.commits import on_checkout, on_commit
from sunder.harness.campaign.entries import Entry
from sunder.harness.campaign.records import Closed, Recheck
from sunder.harness.campaign.repository import Checkout, Repository
from sunder.harness.campaign.triage import Summary
from sunder.harness.config.registry import options_of_system
from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce import inputs, variations
from sunder.harness.reproduce.attempt_ids import ORIGINAL
from sunder.harness.reproduce.attempts import RED, Repeater
from sunder.harness.reproduce.changes import check_scheduling
from sunder.harness.reproduce.comparison import TIMES_MIN, TOO_RARE, Comparison, repeat_whole_run
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.reproduce.executor import Build
from sunder.harness.reproduce.old_failures import Others, read_original
from sunder.harness.reproduce.series import UNSEEN_MAX, Make, Series, make_key
from sunder.harness.results.environment import commit_of
from sunder.harness.results.recording import discard_folder
from sunder.harness.results.run_folder import read_run

VARIATIONS = 6
"""The number of variations of a small run that look for the failure before the builds are compared."""

RARE = "it is too rare for a proof, even on the commit that had it"


@dataclass(frozen=True)
class OpenFailure:
    """An entry that the tested build has not shown, and the means to repeat its run."""

    entry: Entry
    summary: Summary
    repeater: Repeater
    repository: Repository | None
    build: Build
    places: Mapping[str, str]
    """The paths and hosts of this campaign."""
    identity: object
    """Identifies this campaign and its build, so that only a resumed campaign continues its attempts."""

    @cached_property
    def own(self) -> Mapping[str, str]:
        """The settings that replace those of the run. Raises UsageError if it cannot be read.

        A run does not record the options that had their default. If that value is no longer the default, but still one
        that campaigns try, the run keeps it. Otherwise, a new order of the values would look like a fix.
        """
        saved = read_run(self.repeater.run).settings
        known, chosen = options_of_system(saved.system) or {}, dict(saved.options)
        kept = [
            f"{name}={then}"
            for name, then in self.entry.example.job.defaults.items()
            if (option := known.get(name)) and name not in chosen
            if then != option.text(option.default) and then in map(option.text, option.varies)
        ]
        options = ",".join(filter(None, (*kept, self.places.get("options"))))
        return {**self.places, "options": options} if kept else self.places

    def recheck(self) -> Recheck | None:
        """Repeats the run with new seeds, and a small run also with variations. Returns None if the time was too short.

        Raises UsageError if the run cannot be read.
        """
        saved, others = read_run(self.repeater.run), self._list_other_symptoms()
        series = self._open_new(self.repeater, partial(self.repeater.repeat, self.build, self.own))
        series.failure, series.ignored = self.entry.failure, others
        if self.entry.example.small:
            passes = series.passes(Rate()) and series.survives(VARIATIONS)
        else:
            passes = repeat_whole_run(series)
        ours = [self.entry.failure, *(each for each in self.entry.also if each.symptom not in others)]
        for attempt in series.attempts.values():
            if any(each.is_among(attempt.failures) for each in ours):
                return Recheck(run=self.entry.example.folder, passes=False, message=str(attempt))
        if not passes and self.repeater.is_late():
            return None
        is_too_rare = bool(self.entry.recheck and self.entry.recheck.is_too_rare)
        problem = check_scheduling(saved) if passes else series.find(*RED) or series.find_void()
        return Recheck(
            run=self.entry.example.folder,
            passes=True if passes and not problem else None,  # another failure has an entry of its own
            message=str(problem or ""),
            doubt=RARE if is_too_rare else self._explain_missing_commit(),
            is_too_rare=is_too_rare,
        )

    def compare(self, checkout: Checkout) -> Recheck | Closed | None:
        """Applies the measure of `sunder fixed`. Returns None if the time was too short.

        Call it after a `recheck` without a `doubt`. Raises UsageError if the run cannot be read.
        """
        assert self.entry.recheck is not None, self.entry
        repeater, asked, source = self.repeater, self.entry.failure, inputs.read(self.repeater.run)
        commit, *without = (checkout.repository.find_commit(each) for each in self._name_old_commits())
        seen_on_old, symptoms = dict[Path, str](), {asked.symptom}

        def notice_on_old(attempt: Path, build: str) -> None:
            """Keeps only the first attempt with each other symptom, because the old build may fail hundreds of times."""
            if (shown := {each.symptom for each in inputs.read(attempt).list_failures()}) <= symptoms:
                discard_folder(attempt)
            else:
                seen_on_old[attempt] = build
                symptoms.update(shown)

        def open_old(run: Path, failure: Failure) -> Series:
            there = replace(repeater, run=run, failure=failure, notice=notice_on_old)
            series = on_commit(there, self.own, checkout, commit, without)
            series.key = make_key(series.key, self.identity)
            return series

        def open_new(run: Path, failure: Failure) -> Series:
            here = replace(repeater, run=run, failure=failure)
            return self._open_new(here, on_checkout(here, self.own, [checkout], self.build))

        job, entries = self.entry.example.job.run, self.summary.unmerged
        others = Others(
            asked,
            open_old(repeater.run, asked),
            open_new(repeater.run, asked),
            original=read_original(source),
            is_shrunk=bool(self.entry.example.small),
            entries=old_runs.select_other_entries(entries, job, asked),
            open_old=open_old,
        )
        comparison = Comparison(others, variations.COUNT)
        if _never_fails(others.old):
            answer, rates = TOO_RARE, str(others.old)
        else:
            answer = comparison.decide(TIMES_MIN, lambda: not repeater.is_late())
            rates = "; ".join(map(str, comparison.measured))
        if answer.word == "fixed":
            companions = old_runs.select_companions(self.summary.folder, [self.entry], asked)
            gone = sorted({each.symptom for each in comparison.list_gone(companions, open_new)})
            return Closed(entry=self.entry.id, at=datetime.now(UTC), symptoms=tuple(gone), proof=rates)
        for attempt, build in seen_on_old.items():  # without a fix, this build may have these failures too
            repeater.notice(attempt, build)
        if failed := others.new.find("failed"):
            return Recheck(run=self.entry.example.folder, passes=False, message=str(failed))
        if repeater.is_late():
            return None
        doubt = RARE if answer is TOO_RARE else answer.reason
        return replace(self.entry.recheck, message=rates, doubt=doubt, is_too_rare=answer is TOO_RARE)

    def _open_new(self, repeater: Repeater, make: Make) -> Series:
        return Series("this build", make, repeater.run, make_key(self.identity, repeater.failure))

    def _list_other_symptoms(self) -> set[str]:
        others = {each.failure.symptom for each in self.summary.unmerged if each.id != self.entry.id}
        return others.union(*(note.symptoms for note in self.summary.notes.values() if note.is_decision))

    def _name_old_commits(self) -> list[str]:
        """Returns the commit that has last shown the failure, followed by those that were taken out of it."""
        if named := re.findall(r"\b[0-9a-f]{8}\b", self.entry.example.other_build):
            return named
        last = self.entry.last_seen
        return [commit_of(last.revision)] if last.builds_commits and last.revision else []

    def _explain_missing_commit(self) -> str:
        """Says why no earlier commit can be compared with this build, or returns ""."""
        repository, commits = self.repository, self._name_old_commits()
        if not (repository and repository.covers(self.entry.failure.system) and commits):
            return "sunder cannot build the version that had it"
        if missing := [each for each in commits if not repository.find_commit(each)]:
            return f"this clone lacks commit {missing[0]}, which had it"
        if commits == [self.summary.started.revision]:
            return "the same commit has shown it"
        return ""


def _never_fails(old: Series) -> bool:
    """Whether the old build passes all that could show the failure. The builds then need not take turns, which is slow."""
    old.extend([ORIGINAL])
    return old.shows(UNSEEN_MAX) is False and old.select_new_runs("failed").shows(UNSEEN_MAX) is False
