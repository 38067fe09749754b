"""A campaign builds the user's repository, and searches its commits on real nodes, where failures are a matter of chance."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from pathlib import Path

import msgspec
import pytest
from commands import printed, python, refused
from containers import node_image
from test_bugs import Repository as Git

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import small_runs
from sunder.harness.campaign.jobs import FinishedJob
from sunder.harness.campaign.outcomes.database import Finding
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.repository import Checkout, Repository
from sunder.harness.campaign.tracing import Shape, Tracer, _find_shapes, _is_inherited
from sunder.harness.campaign.versions import Cause, Search, Versions
from sunder.harness.common import processes
from sunder.harness.config.configuration import encode_settings, resolve
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.attempts import Attempt, Build
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.reproduce.series import read_series
from sunder.harness.results.run_folder import read_run
from sunder.nemeses.schedule import Schedule, encode_schedule

LOST, CRASH = "linearizability/stale-read/db", "crashes/crash/db"


@pytest.fixture
def git(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Git:
    made = Git(tmp_path / "db")
    monkeypatch.chdir(made.folder)
    return made


# The search. A commit has a bug if it has a file with that name, and the build says which files it saw.

Chances = Callable[[list[str]], float | None]


def search(
    git: Git, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, chance: Chances, seed: int = 1
) -> tuple[Versions, Path, list[object]]:
    """Returns a search for LOST, its run, and the list of its attempts. `chance` gets the files of a build, and returns
    how often it fails, or None if it gives no verdict. Every attempt also shows CRASH."""
    draws, attempts = random.Random(seed), list[object]()

    def repeat(run: Path, build: Build, numbers: Sequence[int], *_: object) -> Iterator[Attempt]:
        for number in numbers:
            attempts.append(share := chance(Path(build.folder, "built").read_text().split()))
            shown = (CRASH, *([LOST] if draws.random() < (share or 0) else []))
            yield Attempt(number, "unknown" if share is None else "failed", "", shown)

    monkeypatch.setattr("sunder.harness.reproduce.attempts.repeat", repeat)
    for name in ("run", "copy"):
        (tmp_path / f"{name}-{seed}").mkdir()
    run = tmp_path / f"run-{seed}"
    (run / run_files.SETTINGS).write_bytes(msgspec.json.encode(encode_settings(resolve({"world": "docker"}))))
    repository = Repository(root=git.folder, build="test ! -e broken && ls >built")
    return Versions(Checkout(repository, tmp_path / f"copy-{seed}"), Search(), run, LOST), run, attempts


@pytest.mark.slow
@pytest.mark.parametrize(("share", "attempts_max"), [(1.0, 25), (0.4, 130)])
def test_a_failure_by_chance_is_traced_to_its_commit(
    git: Git, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, share: float, attempts_max: int
) -> None:
    commits = [git.commit(f"Add {name}", add=name) for name in ("a", "b", "c", "lost", "d", "e", "f")]
    found, run, attempts = search(git, tmp_path, monkeypatch, lambda files: share * ("lost" in files))
    assert [commit.id for commit in found.cause().commits] == [commits[3]]
    assert len(attempts) <= attempts_max
    attempts.clear()
    resumed = Versions(found.checkout, Search(), run, LOST)
    assert ([commit.id for commit in resumed.cause().commits], attempts) == ([commits[3]], [])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_no_commit_is_blamed_for_a_failure_that_all_of_them_have(
    git: Git, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    for name in "abc":
        git.commit(f"Add {name}", add=name)
    found, _, _ = search(git, tmp_path, monkeypatch, lambda files: 0.4, seed)
    assert found.cause().commits == ()


@pytest.mark.parametrize(
    ("main", "branch", "is_inherited"),
    [(0.0, 0.6, False), (0.6, 0.6, True), (None, 1.0, None), (0.6, None, None), (0.0, 0.0, None)],
)
def test_a_branch_is_compared_with_main_by_the_rate_of_one_failure(
    git: Git,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    main: float | None,
    branch: float | None,
    is_inherited: bool | None,
) -> None:
    base = git.git("rev-parse", "HEAD")
    git.commit("Change", add="change")
    found, _, _ = search(git, tmp_path, monkeypatch, lambda files: branch if "change" in files else main)
    assert found.is_inherited(base) is is_inherited


def test_the_failures_of_a_branch_are_compared_with_main_in_each_configuration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / run_files.SCHEDULE).write_bytes(encode_schedule(Schedule()))
    monkeypatch.setattr("sunder.harness.campaign.small_runs.showing", lambda job: {LOST: tmp_path})
    findings = [Finding(LOST, configuration, 1, "", "job", None) for configuration in (1, 2)]
    assert [len(_find_shapes(findings, tmp_path, of_branch=each)[0]) for each in (False, True)] == [1, 2]


def test_an_old_bug_excuses_no_configuration_that_was_not_compared(tmp_path: Path) -> None:
    (tmp_path / run_files.SETTINGS).write_bytes(
        msgspec.json.encode(encode_settings(resolve({"world": "docker"})))
    )
    old, other = (Finding(LOST, configuration, 1, "", None, None) for configuration in (1, 2))
    searched = [(Cause(inherited=True), Shape(tmp_path, 1, [old]))]
    assert Tracer([old], (), Search()).compare_with_main(LOST, searched).inherited
    assert Tracer([old, other], (), Search()).compare_with_main(LOST, searched).undecided
    tracer = Tracer([old], (), Search(), judged=[old.job])
    tracer.rates[LOST] = Rate(5, 50), Rate(6, 50)
    assert tracer.compare_with_main(LOST, []).inherited
    assert tracer.compare_with_main(LOST, [(Cause(undecided=True), Shape(tmp_path, 1, [old]))]).undecided
    tracer.rates[LOST] = Rate(1, 50), Rate(6, 50)
    assert tracer.compare_with_main(LOST, []).undecided


def test_a_rare_failure_is_not_excused_by_a_store_that_the_branch_has_not_changed(
    git: Git, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, _, _ = search(git, tmp_path, monkeypatch, lambda files: 1.0)
    assert store.is_inherited("main")
    whole, _, _ = search(git, tmp_path, monkeypatch, lambda files: 0.0, seed=2)
    assert _is_inherited([store, whole], "main") is None


def test_a_commit_that_cannot_be_built_is_neither_good_nor_bad(
    git: Git, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    broken = git.commit("Break the build", add="broken")
    git.commit("Mend it", remove="broken")
    found, run, attempts = search(git, tmp_path, monkeypatch, lambda files: 0.0)
    assert found.on("main").shows(5) is False
    attempts.clear()
    assert (found.on(broken).shows(5), attempts) == (None, [])
    assert "ls >built` ended with the status 1" in str([*read_series(run).values()][-1])


def write_job(folder: Path, seed: int = 1) -> str:
    """Writes the folder of a job in containers that was not shrunk."""
    folder.mkdir(parents=True)
    settings = resolve({"system": "etcd", "world": "docker", "seed": seed})
    written = encode_settings(msgspec.structs.replace(settings, compose="compose.yaml"))
    (folder / run_files.SETTINGS).write_bytes(msgspec.json.encode(written))
    (folder / run_files.HISTORY).touch()
    return str(folder)


def trace(
    git: Git,
    monkeypatch: pytest.MonkeyPatch,
    findings: Sequence[Finding],
    shown: Callable[[int, list[str]], str],
    since: str = "",
) -> list[tuple[str, Cause]]:
    """Returns the cause of each failure. `shown` returns the failure of a seed on a build with some files, or ""."""

    folders = count()

    def play(seed: int | None, build: Build) -> tuple[str, ...]:
        return tuple(filter(None, [shown(seed or 0, Path(build.folder, "built").read_text().split())]))

    def repeat(run: Path, build: Build, numbers: Sequence[int], *_: object) -> Iterator[Attempt]:
        found = play(read_run(run).settings.seed, build)
        yield from (Attempt(number, "failed" if found else "passed", "", found) for number in numbers)

    def run_jobs(
        queue: Queue, _: int, *, build: Build, runs: str = "", **__: object
    ) -> Iterator[FinishedJob]:
        while taken := queue.take(()):
            assert taken[0].settings.compose == "compose.yaml"
            found = play(taken[0].settings.seed, build)
            path = write_job(Path(runs, "db", f"again-{next(folders)}")) if runs else None
            verdict = Valid.INVALID if found else Valid.VALID
            yield FinishedJob(taken[0], Result(verdict=verdict, message="", fingerprints=found, path=path))

    monkeypatch.setattr("sunder.harness.reproduce.attempts.repeat", repeat)
    repositories, own = [Repository(root=git.folder, build="ls >built")], {("compose", "compose.yaml")}
    search = Search(repositories=repositories, own=own, run_jobs=run_jobs, since=since)
    tracer = Tracer(findings, (), search, judged=[each.job for each in findings])
    return [(shape.worst, cause) for shape, cause in tracer.causes(git.folder.parent)]


@pytest.mark.slow
def test_on_real_nodes_a_bug_is_found_behind_a_guilty_commit(
    git: Git, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hidden, guilty = (git.commit(f"Add {name}", add=name) for name in ("lost", "crash"))
    crash = Finding(CRASH, 1, 1, "", write_job(tmp_path / "jobs" / "job"), None)
    found = trace(
        git, monkeypatch, [crash], lambda _, files: CRASH if "crash" in files else LOST * ("lost" in files)
    )
    assert [(name, [each.id for each in cause.commits]) for name, cause in found] == [
        (CRASH, [guilty]),
        (LOST, [hidden]),
    ]


@pytest.mark.slow
def test_an_old_shrunk_failure_does_not_excuse_a_new_one_that_was_not_shrunk(
    git: Git, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    base, guilty = git.git("rev-parse", "HEAD"), git.commit("Change", add="change")
    old, new = (Finding(LOST, n, n, "", write_job(tmp_path / "jobs" / f"job-{n}", n), None) for n in (1, 2))
    small = Path(write_job(small_runs.folder_of(tmp_path / "jobs/job-1", LOST)))
    (small / run_files.SCHEDULE).write_bytes(encode_schedule(Schedule()))
    monkeypatch.setattr(small_runs, "showing", lambda job: {LOST: small} if job == small.parent else {})
    found = trace(
        git, monkeypatch, [old, new], lambda seed, files: LOST * (seed == 1 or "change" in files), base
    )
    assert [(cause.inherited, [each.id for each in cause.commits]) for _, cause in found] == [
        (True, []),
        (False, [guilty]),
    ]


@pytest.mark.nightly
def test_a_resumed_comparison_stays_with_its_run(
    git: Git, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs = [Finding(LOST, 1, n, "", write_job(tmp_path / "jobs" / f"job-{n}", n), None) for n in (2, 1)]
    for findings in (jobs[:1], jobs):
        trace(git, monkeypatch, findings, lambda *_: LOST, git.git("rev-parse", "HEAD"))
    assert [bool(read_series(Path(str(each.run)))) for each in jobs] == [True, False]


# The command

PLUGIN = """
import socket
from itertools import count
from pathlib import Path

import sunder


class Db(sunder.Database):
    port = 8000
    command = lambda self, node, nodes: "python3 server.py"
    files = lambda self, node, nodes: {"server.py": Path(__file__).parent / "built.py"}


class Client(sunder.Client):
    def open(self, node):
        self.address = node.address, node.port

    def ask(self, *words):
        with socket.create_connection(self.address, timeout=4) as server:
            server.sendall(" ".join(map(str, words)).encode())
            return server.recv(100).decode() or None

    def read(self, key):
        return self.ask(key)

    def write(self, key, value):
        self.ask(key, value)
"""

SERVER = """
import socket

values, listener = {}, socket.create_server(("", 8000))
while True:
    with listener.accept()[0] as client:
        key, _, value = client.recv(100).decode().partition(" ")
        if value:
            values[key] = value
        client.sendall(values.get(key, "").encode())
"""


def commit_campaign(git: Git, build: str, more: str = "") -> None:
    Path("db.py").write_text(PLUGIN)
    Path("campaign.yaml").write_text(f"build: {json.dumps(build)}\nsystems: db\n{more}")
    Path(".gitignore").write_text("built.py\nruns\n__pycache__\n")
    git.commit("Test it with sunder")


def test_the_build_command_of_a_stranger_does_not_run(git: Git) -> None:
    Path("theirs.yaml").write_text("build: touch ran\n")
    assert "git add theirs.yaml" in refused(["campaign", "theirs.yaml", "--plugin", "db.py"])
    git.commit("Keep their file")
    assert "uses no code of" in refused(["campaign", "theirs.yaml"])
    assert "build: touch ran" in printed(["campaign", "theirs.yaml", "--compose", "c.yaml", "--dry-run"]).out
    assert not Path("ran").exists()


def test_the_git_settings_of_a_stranger_run_no_command(git: Git) -> None:
    Path("theirs.yaml").write_text("build: make\n")
    git.commit("Add their file")
    git.git("config", "core.fsmonitor", "touch ran; false")
    assert "uses no code of" in refused(["campaign", "theirs.yaml", "--dry-run"])
    assert not Path("ran").exists()


def test_a_build_has_the_mark_by_which_reap_finds_it_after_a_kill(git: Git) -> None:
    Repository(root=git.folder, build=f'printf %s "${processes.PARENT_VARIABLE}" >owner').run_build()
    assert Path("owner").read_text() == processes.unique_id()


def test_a_failed_build_says_why_and_leaves_no_summary_of_an_earlier_campaign(git: Git) -> None:
    commit_campaign(git, "echo main.go:7: undefined: x; exit 3")
    (summary := Path("runs/campaign/summary.md")).parent.mkdir(parents=True)
    summary.write_text("campaign found no bug.")
    said = printed(["campaign", "campaign.yaml", "--plugin", "db.py"], 254).err
    assert "status 3" in said and said.count("main.go:7: undefined: x") >= 3
    assert not summary.exists()


@pytest.mark.slow
def test_a_clean_clone_is_built_before_the_campaign(git: Git) -> None:
    commit_campaign(git, "cat forgotten.go", "seeds: wrong")  # this ends the command before its first job
    Path("forgotten.go").touch()
    said = python("-m", "sunder", "campaign", "campaign.yaml", "--plugin", "db.py", at=git.folder).stderr
    assert "in a clean clone" in said and "forgotten.go: No such file" in said


def test_a_build_ends_with_the_budget(git: Git) -> None:
    commit_campaign(git, "sleep 600")
    said = printed(["campaign", "campaign.yaml", "--plugin", "db.py", "--budget", "100ms"], 254).err
    assert "the budget was spent" in said


def test_since_needs_a_build_command_for_another_database(git: Git) -> None:
    Path("campaign.yaml").write_text("systems: etcd\nworkloads: register\n")
    assert "add its build command" in refused(["campaign", "campaign.yaml", "--since", "main"])


@pytest.mark.nightly
@pytest.mark.docker
def test_a_pull_request_fails_for_its_commit_although_main_is_older_than_the_test(git: Git) -> None:
    node_image()
    Path("server.py").write_text(SERVER)
    git.commit("Write the server")
    git.git("checkout", "--quiet", "-b", "feature")
    Path("server.py").write_text(SERVER.replace("values[key] = value", "values.setdefault(key, value)"))
    guilty = git.commit("Write faster")
    settings = "defaults: {nodes: 1, time: 1s, nemesis: none, keys: 1, concurrency: 1}"
    commit_campaign(git, "cp server.py built.py", f"seeds: 1\nshrink: false\n{settings}")
    git.git("remote", "add", "origin", "git@example.org:bea/db.git")
    words = ("-m", "sunder", "campaign", "campaign.yaml", "--plugin", "db.py", "--since", "main")
    done = python(*words, at=git.folder)
    assert done.returncode == 1, done.stderr
    campaign = json.loads(Path("runs/campaign/summary.json").read_text())
    assert [bug["commit"]["url"] for bug in campaign["bugs"]] == [
        f"https://example.org/bea/db/commit/{guilty}"
    ]
    assert git.git("rev-parse", "HEAD").startswith(campaign["revision"])
    assert git.git("status", "--porcelain") == ""
    [saved] = Path("runs/campaign").glob("*/2*/attempts.jsonl")
    Path("server.py").write_text(SERVER)
    words = ("fixed", str(saved.parent), "--plugin", "db.py", "--build", "cp server.py built.py")
    done = python(
        "-m", "sunder", *words, "--before", "HEAD", "--times", "5", "--variations", "3", at=git.folder
    )
    assert done.stdout.startswith("FIXED"), done.stdout + done.stderr
    assert "commit " not in done.stderr  # the campaign has made the attempts on HEAD already
