"""Each bug has one entry, which shows who introduced it, in which campaigns it appeared, and what people decided about it."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from types import MappingProxyType
from typing import Any

import msgspec
import pytest
from commands import printed, refused

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import grouping, notes, small_runs, versions
from sunder.harness.campaign import repository as repositories
from sunder.harness.campaign.campaign import DATABASE
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes import exports, junit, message, summary
from sunder.harness.campaign.outcomes.database import Bug, Campaign, Commit, Outcomes
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.repository import Checkout, own_repositories
from sunder.harness.campaign.versions import Cause, Releases, Search, Versions
from sunder.harness.cli.main import call
from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import encode_settings, resolve
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import attempts
from sunder.harness.reproduce.attempts import Attempt, Build
from sunder.harness.reproduce.confidence import Rate
from sunder.nemeses import schedule as schedules
from sunder.nemeses.schedule import Schedule, TimedOp

LOST, DIVERGED = "lost_writes/lost", "convergence/diverged"
UNSHRUNK = "convergence/unshrunk"
"""A failure whose run still has many operations."""


class Repository:
    """A git repository in which each file stands for a bug. A run fails if there is a file with the run's name."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.mkdir()
        self.git("init", "--quiet", "--initial-branch", "main")
        self.commit("Begin", "readme")

    def git(self, *words: str) -> str:
        names = {f"GIT_{who}_{what}": "Bea" for who in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")}
        done = subprocess.run(
            ["git", *words],
            cwd=self.folder,
            env={**os.environ, **names},
            check=True,
            capture_output=True,
            text=True,
        )
        return done.stdout.strip()

    def commit(self, subject: str, add: str = "", remove: str = "") -> str:
        """Makes a commit, and returns its short hash."""
        if add:
            (self.folder / add).write_text(f"{add}\n")
        if remove:
            (self.folder / remove).unlink()
        self.git("add", "--all")
        self.git("commit", "--quiet", "--allow-empty", "--message", subject)
        return self.git("rev-parse", "--short", "HEAD")


def fail_at_rate(monkeypatch: pytest.MonkeyPatch, repeats: Callable[..., Rate | None]) -> None:
    """Replaces all attempts. `repeats` gets the run and the variables of a build, and returns None if it cannot run."""

    def repeat(run: Path, build: Build, numbers: Sequence[int], *_: object) -> Iterator[Attempt]:
        rate = repeats(run, build.variables)
        for n in numbers:
            yield Attempt(
                n, "error" if rate is None else "failed" if n % rate.times < rate.matched else "passed"
            )

    monkeypatch.setattr(attempts, "repeat", repeat)


@pytest.fixture
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Repository:
    made = Repository(tmp_path / "repository")

    def repeats(
        run: Path, variables: Mapping[str, str] = MappingProxyType({}), *_: object, **_more: object
    ) -> Rate | None:
        (tree,) = map(Path, variables.values() or [made.folder])
        shown = 20 * any(tree.glob(f"{run.name}*"))
        return None if (tree / "broken").exists() else Rate(shown, 20)

    monkeypatch.setattr(repositories, "top", lambda: made.folder)
    fail_at_rate(monkeypatch, repeats)
    return made


def cause(tmp_path: Path, name: str, **search: Any) -> Cause:
    copy = tmp_path / f"copy-{name}-{len(list(tmp_path.iterdir()))}"
    copy.mkdir()
    small_run(run := tmp_path / f"run-of-{copy.name}" / name)
    return Versions(Checkout(own_repositories()[-1], copy), Search(**search), run).cause()


def culprit(tmp_path: Path, name: str) -> str | None:
    """The commit that causes a failure, or None if it is unknown."""
    commits = cause(tmp_path, name).commits
    return commits[0].id if commits else None


@pytest.mark.slow
@pytest.mark.parametrize("later", [0, 1, 7, 40])
def test_the_commit_that_brought_a_failure_is_found(
    repository: Repository, tmp_path: Path, later: int
) -> None:
    for number in range(12):
        repository.commit(f"Before {number}")
    guilty = repository.commit("Simplify hints", add="lost")
    for number in range(later):
        repository.commit(f"After {number}")
    assert culprit(tmp_path, "lost") == guilty


@pytest.mark.slow
def test_commits_that_cannot_run_are_skipped(repository: Repository, tmp_path: Path) -> None:
    repository.commit("Break the build", add="broken")
    repository.commit("Mend the build", remove="broken")
    guilty = repository.commit("Simplify hints", add="lost")
    repository.commit("Break the build again", add="broken")
    repository.commit("Mend it again", remove="broken")
    assert culprit(tmp_path, "lost") == guilty


@pytest.mark.slow
def test_nobody_is_blamed_if_the_commits_before_cannot_run(repository: Repository, tmp_path: Path) -> None:
    repository.commit("Break the build", add="broken")
    repository.commit("Simplify hints", add="lost")
    repository.commit("Mend the build", remove="broken")
    assert culprit(tmp_path, "lost") is None


@pytest.mark.slow
def test_a_commit_on_a_merged_branch_is_found(repository: Repository, tmp_path: Path) -> None:
    repository.git("checkout", "--quiet", "-b", "feature")
    repository.commit("Prepare")
    guilty = repository.commit("Simplify hints", add="lost")
    repository.git("checkout", "--quiet", "main")
    repository.commit("Something else")
    repository.git("merge", "--quiet", "--no-edit", "feature")
    assert culprit(tmp_path, "lost") == guilty


@pytest.mark.slow
def test_a_commit_that_was_reverted_is_innocent(repository: Repository, tmp_path: Path) -> None:
    repository.commit("Simplify hints", add="lost")
    repository.commit("Revert: Simplify hints", remove="lost")
    for number in range(20):
        repository.commit(f"Between {number}")
    guilty = repository.commit("Simplify hints again", add="lost")
    for number in range(20):
        repository.commit(f"After {number}")
    assert culprit(tmp_path, "lost") == guilty


@pytest.mark.slow
def test_a_commit_without_a_parent_is_not_named(repository: Repository, tmp_path: Path) -> None:
    repository.git("checkout", "--quiet", "--orphan", "imported")
    repository.commit("Import the history of hints", add="lost")
    repository.git("checkout", "--quiet", "main")
    repository.commit("Something else", add="other")
    repository.git("merge", "--quiet", "--no-edit", "--allow-unrelated-histories", "imported")
    found = cause(tmp_path, "lost")
    assert found.commits == ()
    assert found.between


@pytest.mark.slow
def test_a_commit_may_have_no_message(repository: Repository, tmp_path: Path) -> None:
    (repository.folder / "lost").write_text("")
    repository.git("add", "--all")
    repository.git("commit", "--quiet", "--allow-empty-message", "--message", "")
    (commit,) = cause(tmp_path, "lost").commits
    assert (commit.author, commit.subject) == ("Bea", "")


@pytest.mark.parametrize("matched", [1, 4])
def test_a_rare_failure_is_not_blamed_on_the_latest_commits(
    repository: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, matched: int
) -> None:
    repository.commit("Something else", add="other")
    repository.commit("Explain hints", add="lost")

    def repeats(run: Path, variables: Mapping[str, str], *_: object) -> Rate:
        (tree,) = map(Path, variables.values())
        return Rate(matched * (tree / "lost").exists(), 200)

    fail_at_rate(monkeypatch, repeats)
    assert cause(tmp_path, "lost") == versions.UNKNOWN


@pytest.mark.slow
def test_the_search_ends_with_the_budget(
    repository: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(30):
        repository.commit(f"Before {number}", add=f"file-{number}")
    repository.commit("Simplify hints", add="lost")
    tried: list[Path] = []

    def repeats(run: Path, variables: Mapping[str, str], *_: object) -> Rate:
        (tree,) = map(Path, variables.values())
        tried.append(tree)
        return Rate(20 * (tree / "lost").exists(), 20)

    fail_at_rate(monkeypatch, repeats)
    assert cause(tmp_path, "lost", go_on=lambda: len(tried) < 2) == versions.UNKNOWN
    assert len(tried) == 2


@pytest.mark.slow
def test_two_commits_can_cause_the_same_failure(repository: Repository, tmp_path: Path) -> None:
    first = repository.commit("Simplify hints", add="lost-hint")
    repository.commit("Something else")
    second = repository.commit("Simplify reads", add="lost-read")
    repository.commit("Something else")
    assert {commit.id for commit in cause(tmp_path, "lost").commits} == {first, second}


@pytest.mark.slow
def test_a_commit_that_cannot_be_taken_out_is_not_named(repository: Repository, tmp_path: Path) -> None:
    good = repository.git("rev-parse", "--short", "HEAD")
    bad = repository.commit("Simplify hints", add="lost")
    (repository.folder / "lost").write_text("later changes build on it")
    repository.commit("Use the simple hints")
    found = cause(tmp_path, "lost")
    assert (found.commits, found.between) == ((), f"{good}..{bad}")


@pytest.mark.slow
def test_the_author_of_a_new_check_is_not_blamed_for_what_it_finds(
    repository: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (repository.folder / "checkers").mkdir()
    good = repository.git("rev-parse", "--short", "HEAD")
    check = repository.commit("Look at hints too", add="checkers/hints")
    repository.commit("Something else", add="other")

    def repeats(run: Path, variables: Mapping[str, str], *_: object) -> Rate:
        (tree,) = map(Path, variables.values())
        return Rate(20 * (tree / "checkers/hints").exists(), 20)

    fail_at_rate(monkeypatch, repeats)
    found = cause(tmp_path, "lost")
    assert (found.commits, found.between) == ((), f"{good}..{check}")


@pytest.mark.slow
def test_binary_files_and_settings_of_git_do_not_hide_the_cause(
    repository: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (settings := tmp_path / "gitconfig").write_text("[diff]\n noprefix = true\n[color]\n ui = always\n")
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(settings))
    files = {"lost-binary": b"\0\1", "lost-latin-1": b"caf\xe9\n", "lost-windows": b"one\r\ntwo\r\n"}
    for name, content in files.items():
        (repository.folder / name).write_bytes(content)
        guilty = repository.commit(f"Add {name}")
        repository.commit("Something else")
        assert culprit(tmp_path, name) == guilty


@pytest.mark.slow
def test_the_search_leaves_the_checkout_alone_in_a_git_hook(
    repository: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    guilty = repository.commit("Simplify hints", add="lost")
    repository.commit("Something else")
    with monkeypatch.context() as hook:
        hook.setenv("GIT_DIR", str(repository.folder / ".git"))
        assert culprit(tmp_path, "lost") == guilty
    assert repository.git("branch", "--show-current") == "main"
    assert repository.git("status", "--porcelain") == ""


@pytest.mark.slow
def test_a_failure_without_a_commit_has_no_culprit(repository: Repository, tmp_path: Path) -> None:
    (repository.folder / "lost").write_text("")  # not committed
    assert culprit(tmp_path, "lost") is None
    repository.commit("Too early to find anything", add="always")
    repository.git("checkout", "--quiet", "--orphan", "new")
    repository.git("commit", "--quiet", "--message", "All of it")
    assert culprit(tmp_path, "always") is None


def test_a_commit_that_cannot_be_imported_is_neither_good_nor_bad(tmp_path: Path) -> None:
    small_run(run := tmp_path / "run")
    (package := tmp_path / "broken" / "sunder").mkdir(parents=True)
    (package / "__init__.py").write_text("raise ImportError")
    [attempt] = attempts.repeat(run, Build(variables={"PYTHONPATH": str(package.parent)}), [1])
    assert attempt.outcome == "error" and "ImportError" in attempt.message


def test_a_run_is_repeated_only_on_hosts_that_the_user_chose(tmp_path: Path) -> None:
    small_run(run := tmp_path / "run")
    settings = encode_settings(resolve({"seed": 1})) | {"world": "ssh", "hosts": "theirs.yaml"}
    (run / run_files.SETTINGS).write_bytes(msgspec.json.encode(settings))
    builds = [versions.find_build(run, Search(own={("hosts", own)})) for own in ("mine.yaml", "theirs.yaml")]
    assert [each.own for each in builds] == [{}, {"hosts": "theirs.yaml"}]


def test_a_run_of_an_old_release_is_repeated_on_that_of_the_campaign(tmp_path: Path) -> None:
    small_run(run := tmp_path / "run")
    settings = encode_settings(resolve({"seed": 1, "system": "etcd"})) | {"options": {"release": "old"}}
    (run / run_files.SETTINGS).write_bytes(msgspec.json.encode(settings))
    assert versions.find_build(run, Search(own={("options", "release=new")})).own == {
        "options": "release=new"
    }
    assert versions.find_build(run, Search(own={("options", "arguments=--safe,release=new")})).own == {}


@pytest.mark.parametrize(("failures", "is_gone"), [(1, None), (20, True)])
def test_a_few_passes_prove_the_fix_only_of_a_frequent_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failures: int, is_gone: bool | None
) -> None:
    small_run(run := tmp_path / "run")
    fail_at_rate(monkeypatch, lambda *_: Rate(failures, 20))
    versions.on_build(run, Build(), "old", Search()).measure_at(20)
    fail_at_rate(monkeypatch, lambda *_: Rate(0, 20))
    assert versions.is_gone(run, Search(), needs_proof=True) is is_gone


@pytest.mark.parametrize(("first_bad", "found"), [(0, None), (1, "1.1"), (2, "1.2"), (4, "1.4"), (5, None)])
def test_the_version_of_a_database_that_brought_a_failure_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first_bad: int, found: str | None
) -> None:
    names = ("1.0", "1.1", "1.2", "1.3", "1.4")

    def repeats(run: Path, variables: Mapping[str, str], **_: object) -> Rate:
        return Rate(5 * (names.index(variables["DB"]) >= first_bad), 5)

    fail_at_rate(monkeypatch, repeats)
    small_run(run := tmp_path / "run")
    cause = Releases("DB", names).cause(run, Search())
    assert cause.commits == ((Commit(id=f"DB={found}"),) if found else ())


def test_the_search_for_a_version_ends_with_the_budget(tmp_path: Path) -> None:
    small_run(run := tmp_path / "run")
    assert Releases("DB", ("1.0", "1.1")).cause(run, Search(go_on=lambda: False)) == versions.UNKNOWN


# Campaigns


class Campaigns:
    """Stores campaigns in one folder. Their jobs fail with the bugs that the test chooses."""

    def __init__(self, folder: Path, outcomes: Outcomes) -> None:
        self.folder = folder
        self.outcomes = outcomes

    def run(self, *jobs: tuple[str, ...] | None, **search: Any) -> summary.Summary:
        """Runs a campaign. Each of the `jobs` lists the fingerprints of its failures, or is None if it has no verdict. Writes a
        small run for each failure.

        `search` has the fields of `grouping.Search`, such as `since`.
        """
        campaign = self.outcomes.begin(
            f"2026-01-{len(self.outcomes.campaigns()) + 1:02d}T00:00:00Z", "aaa", len(jobs)
        )
        for seed, fingerprints in enumerate(jobs, 1):
            folder = self.folder / "cart" / f"{campaign.id}-{seed}"
            for fingerprint in fingerprints or ():
                small_run(small_runs.folder_of(folder, fingerprint))
                (folder / run_files.SETTINGS).write_bytes(
                    msgspec.json.encode(encode_settings(resolve({"seed": seed})))
                )
            answer = Result(
                verdict=Valid.UNKNOWN
                if fingerprints is None
                else Valid.INVALID
                if fingerprints
                else Valid.VALID,
                message="Lost: everything" if fingerprints else "not lost",
                fingerprints=fingerprints or (),
                path=str(folder) if fingerprints else None,
            )
            self.outcomes.record(campaign, FinishedJob(Job(resolve({"seed": seed})), answer))
        grouping.group(
            self.outcomes, campaign, self.folder, Search(repositories=own_repositories(), **search)
        )
        grouping.group_alike(self.outcomes, campaign)  # as the command does before each summary
        return self.summary(campaign)

    def summary(self, campaign: Campaign) -> summary.Summary:
        return summary.summarise(self.folder, self.outcomes, campaign)


def small_run(folder: Path) -> None:
    """Writes a small run, but only the files that are needed to group failures into bugs."""
    folder.mkdir(parents=True)
    (folder / small_runs.TEST).write_text("")
    settings = resolve({"seed": 1})
    found = Result(
        verdict=Valid.INVALID,
        message=f"{folder.name}: all of it",
        seed=1,
        fingerprints=(folder.name.replace("-", "/", 1),),
    )
    (folder / run_files.SETTINGS).write_bytes(msgspec.json.encode(encode_settings(settings)))
    (folder / run_files.RESULTS).write_bytes(msgspec.json.encode(found))
    ops = 100 if folder.name == UNSHRUNK.replace("/", "-") else 1
    schedule = Schedule(ops=(TimedOp(time=0, thread=0, f=folder.name),) * ops)
    (folder / run_files.SCHEDULE).write_bytes(schedules.encode_schedule(schedule))


@pytest.fixture
def campaigns(tmp_path: Path, repository: Repository) -> Iterator[Campaigns]:
    folder = tmp_path / "nightly"
    folder.mkdir()
    with closing(Outcomes(folder / DATABASE)) as outcomes:
        yield Campaigns(folder, outcomes)


def named(bugs: summary.Summary) -> dict[str, tuple[int, bool]]:
    """For each open bug, the number of its jobs and whether it is new."""
    return {entry.bug.id: (entry.jobs, entry.new) for entry in bugs.entries}


@pytest.mark.slow
def test_a_bug_whose_small_run_was_removed_is_repeated_by_its_job(
    repository: Repository, campaigns: Campaigns
) -> None:
    repository.commit("Simplify hints", add="lost_writes-lost")
    [entry] = campaigns.run((LOST,)).entries
    assert entry.command.startswith("sunder replay ")
    shutil.rmtree(campaigns.folder / "cart")
    [entry] = campaigns.summary(campaigns.outcomes.campaigns()[0]).entries
    assert entry.command.startswith("sunder run ")


@pytest.mark.parametrize("run", ["/srv/theirs", "../theirs"])
def test_a_bug_names_no_run_outside_the_folder_of_the_campaign(campaigns: Campaigns, run: str) -> None:
    campaign = campaigns.outcomes.begin("2026-01-01T00:00:00Z", "aaa", 1)
    answer = Result(verdict=Valid.INVALID, message="lost", fingerprints=(LOST,))
    campaigns.outcomes.record(campaign, FinishedJob(Job(resolve({"seed": 1})), answer))
    campaigns.outcomes.assign(
        campaign, Bug(id=LOST, message="lost", run=run), campaigns.outcomes.findings(campaign)
    )
    assert campaigns.outcomes.bugs(campaign)[LOST].run is None


@pytest.mark.nightly
def test_three_campaigns_show_three_bugs_and_then_one(repository: Repository, campaigns: Campaigns) -> None:
    assert campaigns.run((), ()).entries == ()
    files = {name: name.replace("/", "-") for name in (LOST, DIVERGED, "siblings/unresolved", "causal/cycle")}
    one = repository.commit("Simplify hints", add=files[LOST])
    # This bug is reported by two checkers.
    (repository.folder / files["causal/cycle"]).write_text("")
    two = repository.commit("Merge clocks sooner", add=files[DIVERGED])
    repository.commit("Explain clocks")
    three = repository.commit("Store one clock", add=files["siblings/unresolved"])
    second = campaigns.run((LOST,), (LOST, DIVERGED), ("causal/cycle",), ("siblings/unresolved",), ())
    assert named(second) == {one: (2, True), two: (2, True), three: (1, True)}
    assert second.exit_code == 1
    assert message.state(second) == "nightly shows 3 new bugs."
    (repository.folder / files["causal/cycle"]).unlink()
    repository.commit("Mend clocks", remove=files[DIVERGED])
    repository.commit("Store all clocks", remove=files["siblings/unresolved"])
    third = campaigns.run((LOST,), (), (), (), ())
    assert named(third) == {one: (1, False)}
    assert {bug.id for bug in third.gone} == {two, three}
    assert message.text(third) == (
        f'nightly shows 1 bug (not new). To fix: Lost_writes-lost (since commit {one} by Bea, "Simplify hints").'
        f" Fixed since the last campaign: {', '.join(f'{message.title(bug)} ({bug.id})' for bug in third.gone)};"
        " 4 of 5 jobs passed."
    )


@pytest.mark.slow
def test_an_interrupted_search_keeps_the_causes_that_it_found(
    repository: Repository, campaigns: Campaigns
) -> None:
    guilty = repository.commit("Merge clocks sooner", add="convergence-diverged")
    repository.commit("Simplify hints", add="lost_writes-lost")

    def interrupt(progress: str) -> None:
        if "2 of 2" in progress:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        campaigns.run((LOST,), (DIVERGED,), tell=interrupt)
    assert [*campaigns.outcomes.bugs(campaigns.outcomes.campaigns()[0])] == [guilty]


@pytest.mark.nightly
def test_each_cause_of_a_failure_has_all_its_jobs(repository: Repository, campaigns: Campaigns) -> None:
    one = repository.commit("Simplify hints", add="lost_writes-lost-hint")
    two = repository.commit("Simplify reads", add="lost_writes-lost-read")
    assert named(campaigns.run((LOST,), (LOST,), (LOST,), ())) == {one: (3, True), two: (3, True)}
    repository.commit("Mend hints", remove="lost_writes-lost-hint")
    assert named(campaigns.run((LOST,), ()))[two] == (1, False)


@pytest.mark.slow
@pytest.mark.parametrize(("job", "shown"), [((LOST,), 2), (None, 1)])
@pytest.mark.parametrize("hidden", [LOST, DIVERGED])
def test_a_bug_is_found_behind_another_one(
    repository: Repository,
    campaigns: Campaigns,
    monkeypatch: pytest.MonkeyPatch,
    hidden: str,
    job: tuple[str, ...] | None,
    shown: int,
) -> None:
    """Every job shows only the first bug, or has no verdict because of it. Without it, they show the second one."""
    first = repository.commit("Simplify hints", add="hint")
    second = repository.commit("Simplify reads", add="read")

    def repeats(run: Path, variables: Mapping[str, str], *_: object, **_more: object) -> Rate:
        (tree,) = map(Path, variables.values())
        return Rate(20 * (tree / ("read" if "again" in run.parent.name else "hint")).exists(), 20)

    def run_jobs(
        queue: Queue, workers: int, *, runs: str, build: Build, **_: object
    ) -> Iterator[FinishedJob]:
        (tree,) = map(Path, build.variables.values())
        while job := queue.take(()):
            folder = Path(runs) / "cart" / f"again-{job[0].settings.seed}"
            if not (tree / "hint").exists() and (tree / "read").exists():
                small_run(small_runs.folder_of(folder, hidden))
                (folder / run_files.SETTINGS).write_bytes(
                    msgspec.json.encode(encode_settings(job[0].settings))
                )
                answer = Result(
                    verdict=Valid.INVALID, message="lost", fingerprints=(hidden,), path=str(folder)
                )
            else:
                answer = Result(verdict=Valid.VALID, message="valid")
            yield FinishedJob(job[0], answer)

    fail_at_rate(monkeypatch, repeats)
    found = campaigns.run((LOST,), job, run_jobs=run_jobs)
    assert named(found) == {first: (shown, True), second: (2, True)}
    assert all((campaigns.folder / (entry.bug.run or "")).is_dir() for entry in found.entries)


@pytest.mark.slow
def test_jobs_run_only_once_without_the_same_commit(repository: Repository, campaigns: Campaigns) -> None:
    """The job fails even without the guilty commit, but the search finds only this commit again."""
    guilty = repository.commit("Simplify hints", add="lost_writes-lost")
    ran: list[Path] = []

    def run_jobs(queue: Queue, workers: int, *, runs: str, **_: object) -> Iterator[FinishedJob]:
        while job := queue.take(()):
            ran.append(folder := Path(runs) / "cart" / f"again-{len(ran)}")
            small_run(small_runs.folder_of(folder, LOST))
            (folder / run_files.SETTINGS).write_bytes(msgspec.json.encode(encode_settings(job[0].settings)))
            answer = Result(verdict=Valid.INVALID, message="lost", fingerprints=(LOST,), path=str(folder))
            yield FinishedJob(job[0], answer)

    assert named(campaigns.run((LOST,), run_jobs=run_jobs)) == {guilty: (1, True)}
    assert len(ran) == 1


@pytest.mark.slow
def test_a_bug_that_no_job_shows_stays_open_while_its_small_run_fails(
    repository: Repository, campaigns: Campaigns
) -> None:
    guilty = repository.commit("Simplify hints", add="lost_writes-lost")
    campaigns.run((LOST,), ())
    assert named(campaigns.run((), ())) == {guilty: (0, False)}
    repository.commit("Mend hints", remove="lost_writes-lost")
    assert campaigns.run((), ()).entries == ()
    assert campaigns.run((), ()).gone == ()


@pytest.mark.slow
def test_a_bug_without_time_to_confirm_its_fix_is_not_shown_as_seen(
    repository: Repository, campaigns: Campaigns, monkeypatch: pytest.MonkeyPatch
) -> None:
    repository.commit("Simplify hints", add="lost_writes-lost")
    campaigns.run((LOST,), ())
    repository.commit("Mend hints", remove="lost_writes-lost")

    def too_late(*_: object, **_more: object) -> None:
        return None

    with monkeypatch.context() as late:
        fail_at_rate(late, too_late)
        second = campaigns.run((), ())
    assert message.text(second) == (
        "nightly shows no new bug. Not seen in this campaign, but not yet confirmed as fixed: Lost_writes-lost;"
        " 2 of 2 jobs passed."
    )
    assert "fix not confirmed yet" in message.markdown(second)
    assert len(campaigns.run((), ()).gone) == 1


@pytest.mark.slow
def test_a_branch_fails_only_for_the_bugs_that_it_brought(
    repository: Repository, campaigns: Campaigns
) -> None:
    main = repository.commit("An old bug of the main branch", add="lost_writes-lost")
    repository.git("checkout", "--quiet", "-b", "feature")
    assert campaigns.run((LOST,), (), since=main).exit_code == 0
    guilty = repository.commit("Merge clocks sooner", add="convergence-diverged")
    found = campaigns.run((LOST,), (DIVERGED,), since=main)
    assert [(entry.bug.id, entry.accepted) for entry in found.entries] == [(guilty, False), (LOST, True)]
    assert found.exit_code == 1


@pytest.mark.slow
def test_the_summary_shows_why_the_main_branch_could_not_be_compared(
    repository: Repository, campaigns: Campaigns
) -> None:
    main = repository.commit("Break the build", add="broken")
    repository.commit("Simplify hints", add="lost_writes-lost", remove="broken")
    found = campaigns.run((LOST,), (), since=main)
    assert found.exit_code == 2
    assert f"commit {main}: no attempt gave a verdict; attempt 1: error" in message.markdown(found)


def test_a_branch_is_compared_with_the_commit_where_it_began(repository: Repository) -> None:
    begun = repository.git("rev-parse", "HEAD")
    repository.git("branch", "feature")
    repository.commit("Something else", add="other")
    assert own_repositories()[0].find_branch_point("feature") == begun
    repository.git("checkout", "--quiet", "--orphan", "shallow")
    repository.commit("Without history")
    with pytest.raises(UsageError, match="no common commit"):
        own_repositories()[0].find_branch_point("main")


@pytest.mark.slow
def test_a_branch_answers_for_the_failures_of_its_checkers(
    repository: Repository, campaigns: Campaigns, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a changed checker, even the store of the main branch fails."""
    main = repository.commit("A good main branch", add="other")
    repository.commit("Tighten the checker", add="lost_writes-lost")

    def repeats(run: Path, variables: Mapping[str, str], *_: object, **_more: object) -> Rate:
        old = variables.get("PYTHONPATH")
        return Rate(20 * (old is None or (Path(old) / run.name).exists()), 20)

    fail_at_rate(monkeypatch, repeats)
    assert campaigns.run((LOST,), since=main).exit_code == 1


@pytest.mark.slow
def test_a_failure_of_a_branch_does_not_join_a_bug_of_the_main_branch(
    repository: Repository, campaigns: Campaigns
) -> None:
    main = repository.commit("An old bug of the main branch", add="lost_writes-lost")
    repository.commit("Merge clocks sooner", add="convergence-diverged")
    (repository.folder / "convergence-diverged").write_text("later changes build on it")
    repository.commit("Use the new clocks")  # so the guilty commit cannot be taken out
    found = campaigns.run((LOST, DIVERGED), (LOST,), since=main)
    assert [(entry.bug.id, entry.accepted) for entry in found.entries] == [(DIVERGED, False), (LOST, True)]
    assert found.exit_code == 1


def test_a_branch_is_not_valid_if_old_bugs_fail_every_job(
    repository: Repository, campaigns: Campaigns
) -> None:
    main = repository.commit("An old bug of the main branch", add="lost_writes-lost")
    found = campaigns.run((LOST,), (LOST,), since=main)
    assert found.exit_code == 2
    assert "no job passed, and known failures may hide new ones" in message.text(found)


@pytest.mark.slow
def test_a_branch_is_undecided_if_the_time_runs_out(repository: Repository, campaigns: Campaigns) -> None:
    main = repository.commit("An old bug of the main branch", add="lost_writes-lost")
    repository.commit("A harmless change", add="other")
    found = campaigns.run((LOST,), (), since=main, go_on=lambda: False)
    assert found.exit_code == 2
    assert message.text(found).startswith("nightly shows 1 failed run that may come from the main branch.")
    assert campaigns.run((LOST,), (), since=main).exit_code == 0


def jobs_that_fail(failures: Callable[[Path, int], tuple[str, ...]]) -> Any:
    """Returns a `run_jobs`. `failures` gets the files of the tested version and the seed of a job."""

    def run_jobs(
        queue: Queue, workers: int, *, build: Build, runs: str = "", **_: object
    ) -> Iterator[FinishedJob]:
        (tree,) = map(Path, build.variables.values())
        while taken := queue.take(()):
            settings = taken[0].settings
            shown, folder = failures(tree, settings.seed or 0), Path(runs, "cart", f"again-{settings.seed}")
            for fingerprint in shown if runs else ():
                small_run(small_runs.folder_of(folder, fingerprint))
                (folder / run_files.SETTINGS).write_bytes(msgspec.json.encode(encode_settings(settings)))
            verdict = Valid.INVALID if shown else Valid.VALID
            yield FinishedJob(
                taken[0], Result(verdict=verdict, message="", fingerprints=shown, path=str(folder))
            )

    return run_jobs


@pytest.mark.slow
@pytest.mark.parametrize(("failing", "code"), [(3, 0), (19, 1)])
def test_a_branch_must_not_make_an_old_failure_more_frequent(
    repository: Repository, campaigns: Campaigns, failing: int, code: int
) -> None:
    """The shrunk runs show only the old bug, which fails with other seeds on the main branch."""
    main = repository.commit("An old bug of the main branch", add="lost_writes-lost")
    run_jobs = jobs_that_fail(
        lambda tree, seed: (LOST,) if seed > 17 and (tree / "lost_writes-lost").exists() else ()
    )
    jobs = [((LOST,) if seed < failing else ()) for seed in range(20)]
    assert campaigns.run(*jobs, since=main, run_jobs=run_jobs).exit_code == code


@pytest.mark.slow
@pytest.mark.parametrize(
    ("jobs", "on_main", "code"), [(6, (LOST,), 1), (1, (LOST,), 2), (6, (LOST, DIVERGED), 0)]
)
def test_a_failure_without_a_shrunk_run_is_compared_by_its_jobs(
    repository: Repository,
    campaigns: Campaigns,
    monkeypatch: pytest.MonkeyPatch,
    jobs: int,
    on_main: tuple[str, ...],
    code: int,
) -> None:
    main = repository.commit("An old bug of the main branch", add="lost_writes-lost")
    showing = small_runs.showing
    monkeypatch.setattr(small_runs, "showing", lambda job: {LOST: showing(job)[LOST]})
    run_jobs = jobs_that_fail(
        lambda tree, seed: on_main * (seed <= jobs and (tree / "lost_writes-lost").exists())
    )
    assert campaigns.run(*[(LOST, DIVERGED)] * jobs, (), since=main, run_jobs=run_jobs).exit_code == code


@pytest.mark.slow
def test_a_new_bug_is_not_named_after_an_old_one_in_the_same_jobs(
    repository: Repository, campaigns: Campaigns, monkeypatch: pytest.MonkeyPatch
) -> None:
    main = repository.commit("An old bug of the main branch", add="lost_writes-lost")
    showing = small_runs.showing
    monkeypatch.setattr(small_runs, "showing", lambda job: {LOST: showing(job)[LOST]} if showing(job) else {})
    run_jobs = jobs_that_fail(lambda tree, _: (LOST,) if (tree / "lost_writes-lost").exists() else ())
    found = campaigns.run(*[(DIVERGED, LOST)] * 6, since=main, run_jobs=run_jobs)
    assert [(entry.bug.failure, entry.accepted) for entry in found.entries] == [(DIVERGED, False)]


@pytest.mark.slow
def test_a_new_bug_is_found_behind_an_old_one_with_the_same_failure(
    repository: Repository, campaigns: Campaigns, monkeypatch: pytest.MonkeyPatch
) -> None:
    main = repository.commit("Simplify hints", add="hint")
    guilty = repository.commit("Simplify reads", add="read")

    def repeats(run: Path, variables: Mapping[str, str], *_: object, **_more: object) -> Rate:
        (tree,) = map(Path, variables.values())
        return Rate(20 * (tree / ("read" if "again" in run.parent.name else "hint")).exists(), 20)

    fail_at_rate(monkeypatch, repeats)
    run_jobs = jobs_that_fail(
        lambda tree, _: (LOST,) if (tree / "hint").exists() or (tree / "read").exists() else ()
    )
    found = campaigns.run((LOST,), (LOST,), since=main, run_jobs=run_jobs)
    assert (found.exit_code, [entry.bug.id for entry in found.red]) == (1, [guilty])


def test_only_campaigns_with_since_accept_the_bugs_of_the_main_branch(
    repository: Repository, campaigns: Campaigns
) -> None:
    main = repository.commit("An old bug of the main branch", add="lost_writes-lost")
    (repository.folder / "lost_writes-lost").write_text("later changes build on it")
    repository.commit("Use it")
    assert campaigns.run((LOST,), (), since=main).exit_code == 0
    assert campaigns.run((), ()).exit_code == 1


@pytest.mark.parametrize("file", [run_files.SCHEDULE, run_files.RESULTS])
def test_a_damaged_small_run_does_not_cost_the_summary(
    repository: Repository, campaigns: Campaigns, file: str
) -> None:
    repository.commit("Simplify hints", add="lost_writes-lost")
    campaign = campaigns.outcomes.begin("2026-01-01T00:00:00Z", "aaa", 1)
    small_run(folder := small_runs.folder_of(campaigns.folder / "cart" / "1", LOST))
    (folder / file).write_text("{}")
    answer = Result(verdict=Valid.INVALID, message="lost", fingerprints=(LOST,), path="cart/1")
    campaigns.outcomes.record(campaign, FinishedJob(Job(resolve({"seed": 1})), answer))
    grouping.group(campaigns.outcomes, campaign, campaigns.folder, Search(repositories=own_repositories()))
    assert [entry.bug.id for entry in campaigns.summary(campaign).entries] == [LOST]


@pytest.mark.slow
def test_a_bug_is_named_after_its_worst_failure_in_all_jobs(
    repository: Repository, campaigns: Campaigns
) -> None:
    stale, diverged, lost = "sessions/stale-read", "convergence/diverged", "lost_writes/vanished"
    for failure in (stale, diverged):
        (repository.folder / failure.replace("/", "-")).write_text("")
    guilty = repository.commit("Simplify hints", add="lost_writes-vanished")
    titles = [
        message.title(entry.bug)
        for jobs in ([(stale,)], [(stale,), (lost, stale), (stale,)], [(diverged,)])
        for entry in campaigns.run(*jobs).entries
    ]
    assert titles == ["Sessions-stale-read", "Lost_writes-vanished", "Lost_writes-vanished"]
    found = campaigns.summary(campaigns.outcomes.campaigns()[-1])
    assert [bug["title"] for bug in exports.body(found, "")["bugs"]] == titles[-1:]
    assert f'bug="{guilty}",title="Lost_writes-vanished"}} 1' in exports.metrics(found)
    assert f"Lost_writes-vanished ({guilty})" in junit.xml(found)


def test_a_failure_that_was_not_shrunk_is_named_beside_the_bug_of_its_run(
    repository: Repository, campaigns: Campaigns
) -> None:
    repository.commit("Merge clocks sooner", add="convergence-diverged")
    campaign = campaigns.outcomes.begin("2026-01-01T00:00:00Z", "aaa", 1)
    small_run(campaigns.folder / "cart" / "1" / "convergence-diverged")
    answer = Result(
        verdict=Valid.INVALID,
        message="invalid: lost_writes: Lost write: `put 7`; also invalid: convergence",
        fingerprints=("lost_writes/vanished", DIVERGED),
        path="cart/1",
    )
    campaigns.outcomes.record(campaign, FinishedJob(Job(resolve({"seed": 1})), answer))
    grouping.group(campaigns.outcomes, campaign, campaigns.folder, Search(repositories=own_repositories()))
    [entry] = campaigns.summary(campaign).entries
    assert message.describe(entry).endswith("Also: Lost write.")


@pytest.mark.slow
def test_failures_that_were_not_shrunk_stay_symptoms_beside_a_guilty_commit(
    repository: Repository, campaigns: Campaigns
) -> None:
    guilty = repository.commit("Simplify hints", add="lost_writes-lost")
    campaign = campaigns.outcomes.begin("2026-01-01T00:00:00Z", "aaa", 3)
    small_run(campaigns.folder / "cart" / "1" / "lost_writes-lost")
    for seed, (folder, fingerprints) in enumerate(
        [("cart/1", (LOST, DIVERGED)), (None, (LOST,)), (None, ("staleness/old/redis",))], 1
    ):
        answer = Result(verdict=Valid.INVALID, message="lost", fingerprints=fingerprints, path=folder)
        campaigns.outcomes.record(campaign, FinishedJob(Job(resolve({"seed": seed})), answer))
    grouping.group(campaigns.outcomes, campaign, campaigns.folder, Search(repositories=own_repositories()))
    assert named(campaigns.summary(campaign)) == {
        guilty: (1, True),
        LOST: (1, True),
        "staleness/old/redis": (1, True),
    }


# Decisions


@pytest.fixture
def red(repository: Repository, campaigns: Campaigns, monkeypatch: pytest.MonkeyPatch) -> str:
    """Stores a campaign that found a bug, and creates its campaign file in the working directory. Returns the commit that
    introduced the bug."""
    guilty = repository.commit("Simplify hints", add="lost_writes-lost")
    campaigns.run((LOST,), ())
    monkeypatch.chdir(campaigns.folder.parent)
    Path("nightly.yaml").write_text("seeds: 2\n")
    return guilty


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "code"),
    [
        (["--assign", "bea"], 1),
        (["--known-until", "2026-01-01"], 0),
        (["--known-until", "2025-12-31"], 1),
        (["--mute"], 0),
    ],
)
def test_a_bug_can_be_assigned_accepted_and_muted(
    red: str, campaigns: Campaigns, words: list[str], code: int
) -> None:
    def exit_code() -> int:
        (campaign,) = campaigns.outcomes.campaigns()
        decided = notes.read(notes.file_for(Path("nightly.yaml")))
        s = summary.summarise(campaigns.folder, campaigns.outcomes, campaign, notes=decided)
        assert f'failures="{s.exit_code}"' in junit.xml(s)
        return s.exit_code

    assert exit_code() == 1
    assert call(["bugs", "nightly.yaml", red, *words, "--runs", "."]) == 0
    assert exit_code() == code
    assert red in printed(["bugs", "nightly.yaml", "--runs", "."]).out
    assert call(["bugs", "nightly.yaml", red, "--clear", "--runs", "."]) == 0
    assert exit_code() == 1


def test_a_campaign_file_cannot_name_a_folder_elsewhere(tmp_path: Path) -> None:
    file = tmp_path / "nightly.yaml"
    file.write_text("name: ../elsewhere\n")
    assert "cannot be used for a folder" in refused(["bugs", str(file)])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["nope", "--mute"], "unknown bug 'nope'"),
        (["--assign", "bea"], "--assign needs a bug"),
        (["--mute"], "--mute needs a bug"),
        (["--clear"], "--clear needs a bug"),
        (["x", "--known-until", "soon"], "is not a date"),
    ],
)
def test_wrong_decisions_are_refused(red: str, words: list[str], told: str) -> None:
    assert told in refused(["bugs", "nightly.yaml", *words, "--runs", "."])
