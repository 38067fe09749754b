"""One bug has one entry, whichever of its failures a run shows. Merging never hides a second bug."""

from itertools import combinations_with_replacement
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from campaign_scenes import DIVERGED, LOST, PANIC, STALE, day, green, having, red, small, summarize
from click.testing import CliRunner
from failures import make_anomaly, make_failure
from msgspec.structs import replace
from tiny_projects import CALM, Project

from sunder.checkers.verdict import PRECEDENCE, Valid
from sunder.harness.campaign import commits
from sunder.harness.campaign import notes as notes_file
from sunder.harness.campaign.commits import REVERTS_MAX, Tracer, choose_run_to_revert
from sunder.harness.campaign.entries import select
from sunder.harness.campaign.log import open_log
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import (
    AnyRecord,
    Closed,
    Commit,
    Hashes,
    Outcome,
    Recheck,
    Reverted,
    Sighting,
    Started,
    Trace,
)
from sunder.harness.campaign.render import text
from sunder.harness.campaign.repository import Repository, copy_repository, git
from sunder.harness.campaign.small_runs import list_backlog
from sunder.harness.campaign.triage import Summary
from sunder.harness.cli.commands.bugs import bugs
from sunder.harness.config.settings import Settings
from sunder.harness.judging.failure import Failure, relate
from sunder.harness.reproduce.attempt_ids import ORIGINAL
from sunder.harness.reproduce.attempts import Attempt
from sunder.harness.reproduce.series import Series

FIRST, SECOND = (Commit(id=each, author="sunder", date="today", subject=each) for each in ("1a2b", "3c4d"))
BOTH, ALONE = red("a", LOST, STALE), red("b", STALE)
APART = red("c", LOST, STALE, related=((STALE.symptom,), (LOST.symptom,)))


def sort(*campaigns: list[AnyRecord], **more: Any) -> list[str]:
    """Returns the runs of each entry, each as one letter."""
    return ["".join(run.job.run for run in each.all_runs) for each in summarize(*campaigns, **more).entries]


def mute(summary: Summary, *names: str) -> dict[str, Note]:
    entries = [each for each in summary.unmerged if each.id in names]
    accepted = {each.failure.symptom for each in entries}
    return {each.id: replace(each.make_note(summary.started, accepted), muted=True) for each in entries}


def blame(run: str, failure: Failure, commit: Commit) -> Trace:
    return Trace(job=run, failure=failure, commit=commit)


def revert(run: str, *commits: Commit, still_fails: bool | None = True) -> Reverted:
    return Reverted(
        job=run.removeprefix("small-"),
        run=run,
        failure=LOST,
        commits=tuple(each.id for each in commits),
        still_fails=still_fails,
    )


def sight(source: str, failure: Failure) -> Sighting:
    fields: Any = {"configuration": "a", "settings": Settings(), "verdict": Valid.INVALID}
    return Sighting(**fields, run="s", source=source, failures=((failure, failure.kind),))


@pytest.mark.parametrize(
    ("anomalies", "groups"),
    [
        ("lost:x lost:y stale:y", ["stale lost"]),
        ("lost:x stale:y", ["stale", "lost"]),
        ("lost:x stale:y diverged:x diverged:y", ["diverged stale lost"]),
        ("lost:x diverged:y digests:", ["digests diverged", "lost"]),
        ("lost:x stale:y digests:", ["digests stale lost"]),
        ("stale:x phantom:y", ["phantom stale"]),
        ("diverged:x undelivered:y", ["diverged", "undelivered"]),
        ("lost: stale:", ["stale lost"]),
        ("lost:x stale:y outage:x outage:y", ["stale", "lost"]),
    ],
)
def test_failures_of_one_run_are_related_if_they_share_a_key(anomalies: str, groups: list[str]) -> None:
    failures = {"lost": LOST, "stale": STALE, "diverged": DIVERGED}
    failures["digests"] = make_failure("dynamo", "convergence", "digests-differ")
    failures["undelivered"] = make_failure("dynamo", "convergence", "undelivered")
    failures["phantom"] = make_failure("dynamo", "linearizability", "phantom")
    failures["outage"] = make_failure("dynamo", "availability", "unavailable-after-heal")
    pairs = ((failures[each.split(":")[0]], each.split(":")[1] or None) for each in anomalies.split())
    found = relate("dynamo", [make_anomaly(f.checker, kind=f.kind, key=key, message="") for f, key in pairs])
    assert found == tuple(tuple(failures[each].symptom for each in group.split()) for group in groups)


@pytest.mark.parametrize(
    ("log", "entries"),
    [
        ([BOTH, ALONE], ["ab"]),
        ([red("a"), ALONE], ["a", "b"]),
        ([APART], ["c", "c"]),
        ([BOTH, BOTH, APART], ["aac", "c"]),
        ([BOTH, BOTH, BOTH, APART], ["aaac"]),
        ([BOTH, replace(ALONE, configuration="other")], ["a", "b"]),
        ([BOTH, ALONE, replace(ALONE, configuration="other")], ["abb"]),
        ([red("a", LOST, DIVERGED), red("b", DIVERGED, STALE), red("d", STALE)], ["abd"]),
        ([red("a", LOST, PANIC), red("b", PANIC)], ["a", "ab"]),
        ([BOTH, ALONE, small("a", having("kill")), small("b", having("pause"), STALE)], ["ab"]),
        ([BOTH, ALONE, small("a", having("wipe")), small("b", having("clock"), STALE)], ["a", "b"]),
        ([BOTH, ALONE, small("b", having("pause"), STALE, passes={LOST.checker: True})], ["b", "a"]),
        ([BOTH, ALONE, blame("a", LOST, FIRST), blame("b", STALE, SECOND)], ["a", "b"]),
        ([red("a"), red("b", PANIC), blame("a", LOST, FIRST), blame("b", PANIC, FIRST)], ["ab"]),
        ([red("a"), sight("a", STALE)], ["as"]),
        ([red("a"), sight("z", STALE)], ["a", "s"]),
        ([red("a"), sight("a", PANIC)], ["a", "s"]),
    ],
)
def test_entries_merge_only_with_evidence_of_one_cause(log: list[AnyRecord], entries: list[str]) -> None:
    assert sort(log) == entries


@pytest.mark.parametrize(
    ("first_needs", "second_has", "second_needs", "entries"),
    [
        ("rot", "rot kill", "", ["ab"]),
        ("rot", "rot kill", "rot", ["ab"]),
        ("rot", "rot kill", "kill", ["a", "b"]),
        ("rot", "kill", "", ["a", "b"]),
        ("kill", "rot kill", "", ["a", "b"]),
        ("kill", "rot kill", "kill", ["a", "b"]),
    ],
)
def test_errors_after_damaged_files_are_one_entry(
    first_needs: str, second_has: str, second_needs: str, entries: list[str]
) -> None:
    other = make_failure("dynamo", "logs", "panic", "decode")
    log: list[AnyRecord] = [red("b", other, conditions=having(*second_has.split()))]
    log += [red("a", PANIC, conditions=having("rot", "kill")), small("a", having(first_needs), PANIC)]
    log += [small("b", having(second_needs), other)] if second_needs else []
    assert sorted("".join(sorted(each)) for each in sort(log)) == entries


@pytest.mark.parametrize(
    ("errors", "entries"),
    [
        ("f:no-table-users f:no-table-carts f:no-table-items", ["abc"]),
        ("f:no-table-users f:no-table-carts f:no-table-items f:no-such-member", ["abc", "d"]),
        ("f:no-member f:no-leader", ["a", "b"]),
        ("f:KeyError f:ValueError f:OSError", ["a", "b", "c"]),
        ("f:no-table-users f:no-table-carts g:no-table-items", ["a", "b", "c"]),
    ],
)
def test_an_error_with_a_word_that_varies_is_one_entry(errors: str, entries: list[str]) -> None:
    pairs = (each.replace("-", " ").split(":") for each in errors.split())
    failures = (make_failure("dynamo", "logs", "panic", origin, error=error) for origin, error in pairs)
    assert (
        sorted("".join(sorted(each)) for each in sort([*map(red, "abcd", failures, strict=False)])) == entries
    )


@pytest.mark.parametrize(("has_passed", "entries"), [(False, ["a"]), (True, ["a", "a"])])
def test_an_outage_that_shrinking_cannot_part_from_a_loss_is_its_part(
    has_passed: bool, entries: list[str]
) -> None:
    outage = make_failure("dynamo", "availability", "unavailable-after-heal")
    shrunk = small("a", having("kill"), outage, passes={LOST.checker: has_passed})
    assert sort([red("a", LOST, outage), shrunk]) == entries


def test_an_entry_says_why_it_includes_another() -> None:
    [entry] = (summary := summarize([BOTH, ALONE])).entries
    assert text.list_also(entry, summary) == [
        "It includes linearizability/stale-read, because other runs show both failures together: stale-read."
    ]


def test_an_entry_names_only_the_failures_that_are_related_to_it() -> None:
    related = (LOST.symptom,), (DIVERGED.symptom, STALE.symptom)
    summary = summarize([red("a", LOST, DIVERGED, STALE, related=related)])
    assert [[*summary.list_also(each)] for each in summary.entries] == [[], [STALE]]


def test_a_failure_is_no_part_of_a_newer_bug_or_of_one_that_is_gone() -> None:
    assert sort([ALONE], [BOTH, ALONE]) == ["a", "bb"]
    assert sort([BOTH], [ALONE, Recheck(run="a", passes=False)]) == ["ab"]
    assert sort([BOTH], [ALONE, Recheck(run="a", passes=True)]) == ["b", "a"]


def test_a_part_that_is_not_proved_fixed_keeps_the_campaign_from_passing() -> None:
    fixes = [Closed(entry=each, at=day(2), symptoms=(each,)) for each in (LOST.symptom, STALE.symptom)]
    assert [summarize([BOTH, ALONE], [green(), *fixes[:n]]).verdict for n in (1, 2)] == ["unknown", "valid"]


def test_a_second_bug_in_the_runs_of_a_muted_one_is_red() -> None:
    for log in ([APART], [BOTH, APART], [BOTH, ALONE]):
        notes = mute(summarize(log), "lost")
        assert [each.id for each in summarize(log, log, notes=notes).red] == [STALE.symptom]


def test_merging_keeps_the_verdict_and_muting_all_entries_turns_the_same_jobs_green() -> None:
    jobs: list[Outcome] = [BOTH, ALONE, APART, red("d", STALE, DIVERGED), red("e", LOST, PANIC)]
    for some in combinations_with_replacement(jobs, 3):
        summary = summarize(log := [green(), *some * 8])
        names = [each.id for each in summary.unmerged]
        for number in range(len(names)):
            after = summarize(log, notes=mute(summary, *names[:number]))
            verdicts = (each.verdict for each in after.unmerged if not each.is_accepted)
            assert after.verdict == min(verdicts, key=PRECEDENCE.index) == "invalid"
        assert summarize(log, log, notes=mute(summary, *names)).verdict == "valid", some


# Runs that the guilty commit does not explain

TRACED = [red("a"), red("b"), red("c"), blame("a", LOST, FIRST)]


def test_a_run_that_fails_without_the_guilty_commit_is_another_bug() -> None:
    log = [*TRACED, revert("b", FIRST), revert("c", FIRST, still_fails=False)]
    summary = summarize(log, notes=mute(summarize(TRACED), "lost"))
    [other] = summary.red
    assert (other.id, other.example.job.run) == ("lost+not-1a2b", "b")
    assert "also fails without commit 1a2b" in text.describe(other, summary)
    assert sort(log) == ["ac", "b"]
    log += [blame("b", LOST, SECOND), red("d"), revert("d", FIRST), revert("d", FIRST, SECOND)]
    assert [each.id for each in summarize(log).entries] == ["lost", "lost+not-1a2b", "lost+not-1a2b+not-3c4d"]


def test_an_entry_says_if_its_commit_can_no_longer_be_reverted() -> None:
    for still_fails, is_said in {None: True, False: False}.items():
        summary = summarize([*TRACED, revert("b", FIRST, still_fails=still_fails)])
        assert ("can no longer be reverted" in text.describe(summary.entries[0], summary)) == is_said


def test_a_small_run_that_has_kept_only_the_known_bug_does_not_stand_for_the_other() -> None:
    for still_fails, folder in {True: "small-b", False: "b"}.items():
        log = [
            revert("b", FIRST),
            small("b", having("kill")),
            revert("small-b", FIRST, still_fails=still_fails),
        ]
        known, other = summarize([*TRACED, *log]).entries
        assert (known.id, other.example.folder, other.example.fails_without_innocent) == (
            "lost",
            folder,
            True,
        )


def test_a_campaign_reverts_the_commit_for_a_few_runs_and_the_most_unusual_first() -> None:
    def choose(*log: AnyRecord) -> str | None:
        run = choose_run_to_revert(summarize([*log]).entries[0], select(log, Reverted), 60)
        return run and run.job.run

    assert choose(*TRACED, red("d", conditions=having("clock"))) == "d"
    assert choose(*TRACED, revert("b", FIRST, still_fails=False)) == "c"
    assert choose(*TRACED, revert("b", FIRST, still_fails=None)) is None
    assert choose(*TRACED[:-1]) is None
    assert choose(TRACED[0], TRACED[-1], red("d", seconds=61)) is None
    for fails in (False, True):  # a run that still fails leaves the entry, but counts too
        tried = [
            e for n in range(REVERTS_MAX) for e in (red(f"{n}"), revert(f"{n}", FIRST, still_fails=fails))
        ]
        assert (choose(*TRACED, *tried[2:]), choose(*TRACED, *tried)) == ("b", None)


def test_the_next_campaign_still_lists_the_other_bug() -> None:
    [_, other] = summarize([*TRACED, revert("b", FIRST)], [red("d"), Recheck(run="b", passes=False)]).entries
    assert (other.id, other.status, other.since.at) == ("lost+not-1a2b", "still open", day(1))


KILL, CLOCK, WIPE = having("kill"), having("clock"), having("wipe")
EITHER = having("clock", "wipe")
WIPED = [red("a", conditions=WIPE), small("a", WIPE), blame("a", LOST, FIRST)]
SPLIT = [*WIPED, red("b", conditions=EITHER), revert("b", FIRST), blame("b", LOST, SECOND)]


def mute_all(*campaigns: list[AnyRecord]) -> dict[str, Note]:
    summary = summarize(*campaigns)
    return mute(summary, *(each.id for each in summary.unmerged))


def test_a_run_that_one_muted_bug_does_not_explain_joins_another_that_may() -> None:
    first = [*WIPED, red("b", conditions=CLOCK), small("b", CLOCK), blame("b", LOST, SECOND)]
    second = [green(), red("c", conditions=EITHER), revert("c", FIRST)]
    assert summarize(first, second, notes=mute_all(first)).verdict == "valid"
    [third] = summarize(first, [*second, revert("c", FIRST, SECOND)], notes=mute_all(first)).red
    assert third.id == "lost+not-1a2b+not-3c4d"


@pytest.mark.parametrize("shrunk", [[], [small("b", CLOCK)]])
def test_later_runs_of_a_muted_split_bug_join_it(shrunk: list[AnyRecord]) -> None:
    notes, later = mute_all(first := [*SPLIT, *shrunk]), [green(), red("c", conditions=CLOCK)]
    assert summarize(first, later, notes=notes).verdict == "valid"
    if shrunk:  # a muted symptom is never shrunk
        assert summarize(first, [*later, small("c", CLOCK)], notes=notes).verdict == "valid"
        assert summarize(first, [green(), red("c", conditions=KILL)], notes=notes).verdict == "invalid"


def test_a_muted_split_bug_stays_muted_when_the_bug_that_hid_it_is_closed() -> None:
    greens, reds = [green()] * 50, [red(f"{n}", conditions=EITHER) for n in range(50)]
    first, second = [*SPLIT, *reds, *greens], [*reds, *greens]
    notes = mute_all(first) | {"lost+wipe": Note(closed=day(1))}
    summary = summarize(first, second, notes=notes, reports=True)
    assert (summary.verdict, [each.id for each in summary.entries]) == ("valid", ["lost+not-1a2b"])
    [back] = summarize(first, [*second, revert("0", SECOND)], notes=notes).red
    assert back.id == "lost+wipe"


def test_a_muted_split_bug_does_not_hide_that_another_closed_bug_is_back() -> None:
    first = [
        *WIPED,
        red("b", conditions=WIPE),
        revert("b", FIRST),
        red("z", conditions=CLOCK),
        small("z", CLOCK),
    ]
    notes = mute_all(first) | {"lost+clock": Note(closed=day(1))}
    assert [e.id for e in summarize(first, [red("c", conditions=CLOCK)], notes=notes).red] == ["lost+clock"]


def test_a_muted_variant_does_not_cover_a_run_that_fails_without_its_commit() -> None:
    notes = mute_all(first := [red("z")])
    second = [red(each, log=["ERROR full"]) for each in "ab"] + [blame("a", LOST, FIRST)]
    [variant] = (summary := summarize(first, second, notes=notes)).red
    notes |= mute(summary, variant.id)
    assert not summarize(first, second, notes=notes).red
    assert [e.id for e in summarize(first, [*second, revert("b", FIRST)], notes=notes).red] == [
        "lost+not-1a2b"
    ]


def test_a_commit_that_the_code_does_not_contain_is_not_proved_innocent(tmp_path: Path) -> None:
    def commit(*flags: str) -> str:
        git(tmp_path, "-c", "user.name=a", "-c", "user.email=a@b", "commit", "--allow-empty", *flags)
        return git(tmp_path, "rev-parse", "HEAD")

    git(tmp_path, "init")
    commit("-m", "first")
    guilty, latest = commit("-m", "second"), commit("--amend", "-m", "reworded")
    run, unused = summarize(TRACED).entries[0].runs[1], cast("Any", None)
    with copy_repository(Repository(root=tmp_path)) as checkout:
        found = Tracer(unused, {}, checkout, latest).revert(run, guilty)
    assert found and found.still_fails is None


def test_a_split_run_whose_small_run_was_dropped_is_not_shrunk_every_night() -> None:
    first = [*TRACED, revert("b", FIRST), small("b", KILL), revert("small-b", FIRST, still_fails=False)]
    assert not list_backlog(summarize(first, [Recheck(run="b", passes=False)]), [])


def test_an_entry_is_seen_if_one_of_its_parts_is() -> None:
    build = Hashes(hashes={"server": "1"}, options=("",))
    [entry] = (summary := summarize([build, BOTH, ALONE], [build, ALONE])).entries
    assert entry.is_seen and text.describe(entry, summary) == "In 1 run, since 2027-01-01."


def test_a_compacted_job_counts_for_all_its_jobs_when_a_clue_is_weighed() -> None:
    notes = mute_all(first := [*[green()] * 6, red("a")])
    for jobs in ([red("")] * 9, [red("", times=9)]):
        rare = [red(each, log=["repairing"]) for each in "bcd"]
        listed = summarize(first, [*jobs, *rare], [green()], notes=notes).unproved
        assert [each.clue for each in listed] == ["repairing"]


@pytest.mark.nightly
def test_a_second_bug_that_looks_like_a_muted_one_is_red_and_gets_its_own_commit(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", CALM | {"seeds": "1..16"})
    project.configure(build="""echo "DEFECTS = '$(echo $(cat defects*))'.split()" > built.py""")
    project.commit("Read several files")
    first = project.commit("Read from the cache", "stale-cache\n")
    project.campaign(code=1)
    [bug] = project.entries
    project.sunder("bugs", bug["id"], "--mute", code=0)
    project.campaign(code=0)

    (project.folder / "defects-too").write_text("stale-copy\n")
    second = project.commit("Read from a copy")
    assert f"also fails without commit {first}" in project.campaign(code=1).said
    assert [(each["commit"]["id"], each["accepted"]) for each in project.entries] == [
        (second, False),
        (first, True),
    ]


def test_a_decision_about_an_entry_applies_to_its_parts(tmp_path: Path) -> None:
    file = tmp_path / "a.bugs.json"
    with open_log(tmp_path) as opened:
        opened.append(Started(name="a", at=day(1), first_seed=1, notes_file=file.name), begins_campaign=True)
        for seed, each in enumerate((BOTH, ALONE)):
            opened.append(replace(each, settings=Settings(seed=seed)))
    listed = CliRunner().invoke(bugs, [str(tmp_path)]).output
    assert listed.count("  (symptom)") == 1 and f"For {STALE.symptom}: sunder run --seed 1" in listed
    CliRunner().invoke(bugs, [str(tmp_path), "lost", "--mute"])
    assert {name for name, note in notes_file.read(file).items() if note.muted} == {"lost", STALE.symptom}


@pytest.mark.nightly
def test_a_commit_that_makes_a_muted_bug_worse_is_red_until_it_is_muted_again(tmp_path: Path) -> None:
    night = CALM | {
        "seeds": 4,
        "shrink": "1s",
        "budget": "5m",
        "defaults": {"keys": 40, "time": "1s", "rate": 200},
    }
    project = Project(tmp_path, "tiny_c", "-DFORGETS=20", night)
    project.campaign(code=1)
    [bug] = project.entries
    project.sunder("bugs", bug["id"], "--mute", code=0)
    guilty = project.commit("Forget more", "-DFORGETS=2")
    assert guilty in project.campaign(code=1).said
    project.sunder("bugs", bug["id"], "--mute", code=0)
    project.campaign(code=2)


@pytest.mark.parametrize("has_pins", [False, True])
def test_a_trace_lists_the_rates_that_were_measured(monkeypatch: pytest.MonkeyPatch, has_pins: bool) -> None:
    def on_commit(_repeater: Any, _own: Any, _checkout: Any, commit: str, _without: Any) -> Series:
        def make(ids: Any) -> Any:
            return (Attempt(each, "failed", failures=(LOST,), pinned_ns=has_pins) for each in ids)

        return Series(commit, make)

    def search(tracer: Tracer) -> tuple[None, str]:
        tracer._on("latest").measure_at(3)
        tracer._open("unmeasured").extend([ORIGINAL])
        return None, ""

    monkeypatch.setattr(commits, "on_commit", on_commit)
    monkeypatch.setattr(Tracer, "_search", search)
    repeater = SimpleNamespace(failure=LOST, is_late=lambda: False)
    checkout = SimpleNamespace(repository=Repository(root=Path(), build="make"))
    [build] = Tracer(cast("Any", repeater), {}, cast("Any", checkout), "latest").trace("job", ()).builds
    assert "failed in" in build and ("random choices" in build) == has_pins
