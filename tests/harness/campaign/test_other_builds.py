"""Passes on an older release or commit close no bug, and the command of a bug names its release."""

from contextlib import closing
from pathlib import Path

import pytest
from commands import printed, python

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.campaign import DATABASE
from sunder.harness.campaign.grouping import group
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes.database import Outcomes
from sunder.harness.campaign.repository import Repository, git
from sunder.harness.campaign.versions import Search
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Result

RED = Result(verdict=Valid.INVALID, message="invalid: cart: Lost item", fingerprints=("cart/lost",))
GREEN = Result(verdict=Valid.VALID, message="valid")


def count_open_bugs(folder: Path, results: list[Result], release: str, revision: str | None = None) -> int:
    """Stores a campaign on a release, and on a commit of the repository in its folder."""
    repositories = [Repository(root=folder, build="true")] if revision else []
    search = Search(own={("options", f"release={release}")}, revision=revision, repositories=repositories)
    with closing(Outcomes(folder / DATABASE)) as outcomes:
        campaign = outcomes.begin("2024-01-01T00:00:00Z", revision, len(results))
        for seed, result in enumerate(results):
            settings = Settings(system="etcd", world="docker", seed=seed, options=(("release", release),))
            outcomes.record(campaign, FinishedJob(Job(settings), result))
        group(outcomes, campaign, folder, search)
        return len(outcomes.bugs(campaign))


def test_only_passes_on_a_later_release_close_a_bug(tmp_path: Path) -> None:
    nights = (([RED], "db-3.10"), ([GREEN] * 5, "db-3.9"), ([GREEN], "db-3.11"), ([GREEN] * 4, "db-3.11"))
    assert [count_open_bugs(tmp_path, *each) for each in nights] == [1, 1, 1, 0]


def test_only_passes_on_a_later_commit_close_a_bug(tmp_path: Path) -> None:
    git(tmp_path, "init")
    for subject in ("Begin", "Break", "Mend"):
        git(tmp_path, "-c", "user.name=a", "-c", "user.email=a@a", "commit", "--allow-empty", "-m", subject)
    nights = (
        ([RED], "db", "HEAD~1"),
        ([GREEN] * 5, "db", "HEAD~2"),
        ([GREEN] * 5, "db", "HEAD~1"),
        ([GREEN], "db", "HEAD"),
        ([GREEN] * 4, "db", "HEAD"),
    )
    assert [count_open_bugs(tmp_path, *each) for each in nights] == [1, 1, 1, 1, 0]


@pytest.mark.parametrize(("release", "shown"), [("db-3.5", "db-3.5"), ("runs/theirs", "VALUE")])
def test_the_command_of_a_bug_names_its_release_unless_it_came_with_the_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, release: str, shown: str
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("runs/etcd", release):
        Path(name).mkdir(parents=True)
    count_open_bugs(Path("runs/etcd"), [RED], release)
    assert f"--option release={shown}" in printed(["bugs", "etcd"]).out


CLIENT = """
import sunder

class Client(sunder.Client):
    def read(self, key): ...
    def write(self, key, value): ...
"""
PROJECT = """
name: kv
client: client.py
command: exit 1
port: 8000
nightly: {seeds: 1, retries: 0, defaults: {world: lockstep, time: 1s}}
"""


@pytest.mark.slow
@pytest.mark.parametrize("build", ["", "build: 'true'"])
def test_a_campaign_is_resumed_only_on_the_same_code(alone: Path, build: str) -> None:
    def commit() -> None:
        git(alone, "add", "server", "sunder.*", "client.py")
        git(alone, "-c", "user.name=bea", "-c", "user.email=bea@example.org", "commit", "-m", "Change it")

    def resume_after_writing(file: str, text: str) -> str:
        Path(file).write_text(text)
        return python("-m", "sunder", "campaign", "--resume", at=alone).stderr

    Path("client.py").write_text(CLIENT)
    Path("sunder.yaml").write_text(PROJECT + build)
    Path("sunder.bugs.json").write_text("{}")
    Path("server").touch()
    git(alone, "init")
    commit()
    assert "campaign 1:" in resume_after_writing("server", "one edit")
    assert "campaign 1:" in resume_after_writing("sunder.bugs.json", "{ }")
    assert "but the code is now" in resume_after_writing("server", "another edit")
    commit()
    assert "but the code is now" in resume_after_writing("sunder.bugs.json", "{}")
