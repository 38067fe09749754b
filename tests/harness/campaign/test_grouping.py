"""One entry for each bug: what a failure needs tells it from others, and a decision about a bug covers only this bug."""

from __future__ import annotations

import html
import json
import os
import re
import shlex
import shutil
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from commands import ROOT, printed, python, run_tests
from small_campaigns import plan

from sunder.checkers.verdict import Anomaly, Valid, Verdict
from sunder.harness.campaign import batch, grouping, notes, pool, small_runs, tracing
from sunder.harness.campaign.campaign import DATABASE, RunningCampaign
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes import message, summary
from sunder.harness.campaign.outcomes.database import Bug, Commit, Outcomes, run_name
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.worker import Request, Shrinking
from sunder.harness.config.configuration import encode_settings, resolve
from sunder.harness.judging import run_files
from sunder.harness.judging.failure_names import name_symptom
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import inputs, shrinking
from sunder.harness.reproduce.conditions import Conditions
from sunder.harness.results import environment
from sunder.nemeses.schedule import Schedule, TimedOp

LOST, DIVERGED = "lost_writes/lost", "convergence/diverged"
FOLDER = Path("runs/dynamo")
KILL, POWER = f"{LOST}+kill", f"{LOST}+power-loss"

Failed = tuple[str, Mapping[str, str | None]]
"""The conditions of a job, and what each of its failures needs. None if it was not shrunk. A job without conditions
has no folder."""


@pytest.fixture(autouse=True)
def elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def lost(had: str, needs: str | None = None) -> Failed:
    return had, {LOST: needs}


def write_run(folder: Path, conditions: str, *fingerprints: str) -> Result:
    words = [each.partition("=") for each in conditions.split()]
    result = Result(verdict=Valid.INVALID, message="Lost: all", fingerprints=fingerprints, path=str(folder))
    checks = tuple(
        Verdict(checker=checker, valid=Valid.INVALID, anomalies=(Anomaly(kind=kind, message=f"{kind}: all"),))
        for checker, kind in (each.split("/") for each in fingerprints)
    )
    checks += tuple(
        Verdict(checker=name, valid=Valid.VALID)
        for name in {"lost_writes", "convergence"} - {each.checker for each in checks}
    )
    files = {
        run_files.SETTINGS: encode_settings(resolve({"seed": 1})),
        run_files.RESULTS: {**msgspec.to_builtins(result), "results": checks},
        run_files.SCHEDULE: Schedule(),
        small_runs.CONDITIONS: Conditions(
            faults=tuple(name for name, _, value in words if not value),
            tuning={name: value for name, _, value in words if value},
            nodes=3,
            protections={"sync": ("power-loss",)} if "sync=" in conditions else {},
        ),
    }
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        (folder / name).write_bytes(msgspec.json.encode(content))
    return result


def store_campaign(*jobs: Failed, muted: str = "", **settings: Any) -> summary.Summary:
    FOLDER.mkdir(parents=True, exist_ok=True)
    with closing(Outcomes(FOLDER / DATABASE)) as outcomes:
        begun = outcomes.begin("2026-01-01T00:00:00Z", "aaa", len(jobs))
        for seed, (had, failures) in enumerate(jobs):
            result = write_run(folder := FOLDER / f"cart/{begun.id}-{seed}", had, *failures)
            result = result if had else msgspec.structs.replace(result, path=None)
            outcomes.record(begun, FinishedJob(Job(resolve({"seed": seed, **settings})), result))
            grouping.group_alike(outcomes, begun)  # for the page of the running campaign
            for name, needs in failures.items():
                if needs is not None:
                    write_run(small_runs.folder_of(folder, name), needs, name)
        grouping.group(
            outcomes,
            begun,
            FOLDER,
            tracing.Search(shrinking=Shrinking(muted=frozenset([name_symptom(muted)] if muted else []))),
        )
        grouping.group_alike(outcomes, begun)
        return summary.summarise(FOLDER, outcomes, begun, notes=notes.read(Path("dynamo.bugs.json")))


def red(*jobs: Failed) -> dict[str, int]:
    return {entry.bug.id: entry.jobs for entry in store_campaign(*jobs).red}


def list_bugs(*jobs: Failed) -> set[str]:
    return {entry.bug.id for entry in store_campaign(*jobs).entries if not entry.is_symptom}


def test_losses_with_different_needs_are_different_bugs() -> None:
    found = store_campaign(
        lost("kill", "kill"), lost("kill power-loss", "power-loss"), lost("stop", "stop segment=4 log.MAX=1")
    )
    assert {entry.bug.id for entry in found.entries} == {KILL, POWER, f"{LOST}+stop+segment+knobs"}
    assert "Lost after power-loss" in message.text(found)
    assert "Needs stop, with segment=4, unusual internal constants." in message.markdown(found)


@pytest.mark.parametrize(
    ("failure", "needs", "bugs"),
    [
        (LOST, "pause", 1),
        (LOST, "clock kill", 1),
        (LOST, "kill segment=4", 1),
        (LOST, "clock", 2),
        (DIVERGED, "pause", 1),
        (DIVERGED, "kill log.MAX=1", 1),
        (DIVERGED, "kill segment=4", 2),
        (DIVERGED, "clock kill", 2),
        ("api/no-order", "clock kill", 1),
        ("api/no-order", "clock", 2),
    ],
)
def test_a_second_small_run_is_a_second_bug_only_if_it_is_told_apart(
    failure: str, needs: str, bugs: int
) -> None:
    found = store_campaign(lost("kill", "kill"), (needs, {failure: needs}))
    assert [entry.noun for entry in found.red] == ["bug", "bug" if bugs == 2 else "symptom"]


def test_a_small_run_that_also_fails_the_checker_of_a_bug_is_no_second_bug() -> None:
    write_run(small_runs.folder_of(FOLDER / "cart/1-1", DIVERGED), "clock", DIVERGED, LOST)
    assert list_bugs(lost("kill", "kill"), ("clock", {DIVERGED: None})) == {KILL}


def test_failures_that_were_not_shrunk_come_after_the_bugs_and_each_run_counts_once() -> None:
    both = ("kill", {LOST: None, DIVERGED: None})
    found = store_campaign(both, both, ("kill", {DIVERGED: None}), lost("kill", "kill"))
    assert [(entry.bug.id, entry.jobs) for entry in found.red] == [(KILL, 1), (LOST, 2), (DIVERGED, 1)]
    assert len({entry.command for entry in found.red}) == 3
    assert message.state(found) == "dynamo shows 1 new bug and 3 other failed runs."


def test_a_muted_symptom_hides_no_other_one_in_its_runs() -> None:
    printed(["bugs", "dynamo", *red(lost("kill")), "--mute"])
    assert "a new bug may hide in 1 failed run" in message.text(store_campaign(lost("kill")))
    assert red(("kill", {LOST: None, DIVERGED: None})) == {DIVERGED: 1}


def test_a_decision_covers_the_further_symptoms_of_its_entry_until_one_appears_alone() -> None:
    both = ("kill", {LOST: None, DIVERGED: None})
    assert red(both) == {LOST: 1}
    printed(["bugs", "dynamo", LOST, "--mute"])
    assert red(both) == red(lost("kill")) == {}
    assert red(("kill", {DIVERGED: None})) == {DIVERGED: 1}


def test_a_muted_bug_and_its_muted_symptom_hide_no_loss_that_needs_less() -> None:
    printed(["bugs", "dynamo", *red(lost("kill", "kill"), lost("kill")), "--mute"])
    assert red(lost("kill"), lost("clock")) == {LOST: 2}
    assert red(lost("kill"), lost("kill", "")) == {f"{LOST}+no-fault": 1}


def test_a_bug_is_not_called_fixed_while_a_run_has_its_symptom() -> None:
    store_campaign(lost("kill", "kill"))
    assert store_campaign(lost("kill")).gone == ()


def test_a_symptom_is_not_called_fixed_beside_its_older_bug() -> None:
    store_campaign(lost("kill", "kill"))
    store_campaign(lost("kill", "kill"), lost("kill"))
    third = store_campaign(lost("kill", "kill"))
    assert ([entry.bug.id for entry in third.entries], third.gone) == ([KILL], ())


def test_an_older_bug_that_is_muted_takes_no_symptom() -> None:
    store_campaign(lost("kill", "kill"))
    store_campaign(lost("kill", "kill"), lost("kill"), world="docker")
    assert LOST in {entry.bug.id for entry in store_campaign(lost("kill", "kill"), muted=LOST).entries}


def test_a_further_symptom_is_muted_only_under_its_faults() -> None:
    store_campaign(("kill", {LOST: None, DIVERGED: None}))
    printed(["bugs", "dynamo", DIVERGED, "--mute"])
    assert red(("kill", {DIVERGED: None})) == {}
    assert red(("clock", {DIVERGED: None})) == {DIVERGED: 1}


def test_one_fix_closes_a_bug_and_the_runs_that_only_had_its_symptom() -> None:
    assert red(lost("kill", "kill"), lost("kill pause")) == {KILL: 1, LOST: 1}
    assert [*red()] == [KILL]


@pytest.mark.parametrize("forgets", [False, True])
@pytest.mark.parametrize("needs", ["kill", None])
def test_a_muted_bug_stays_muted_and_hides_no_other(needs: str | None, forgets: bool) -> None:
    [name] = red(lost("clock kill", needs))
    printed(["bugs", "dynamo", name, "--mute"])
    for jobs, expected in (
        ([lost("kill pause", needs)], {}),
        ([lost("pause")], {LOST: 1}),
        ([lost("kill", "kill"), *[lost("power-loss", "power-loss")] * 2], {POWER: 2}),
    ):
        if forgets:  # as a CI job does that keeps only the notes
            shutil.rmtree(FOLDER)
        assert red(*jobs) == expected


def test_a_muted_loss_does_not_hide_one_with_a_setting_that_should_prevent_it() -> None:
    printed(["bugs", "dynamo", *red(lost("power-loss")), "--mute"])
    assert red(lost("power-loss segment=4")) == {}
    assert red(lost("power-loss sync=always")) == {LOST: 1}


def test_the_bug_of_a_commit_takes_no_failure_with_other_needs() -> None:
    begun = store_campaign(
        lost("power-loss", "power-loss"), lost("kill", "kill"), lost("pause power-loss")
    ).campaign
    with closing(Outcomes(FOLDER / DATABASE)) as outcomes:
        traced = msgspec.structs.replace(outcomes.bugs(begun)[POWER], id="abc", commit=Commit(id="abc"))
        outcomes.assign(begun, traced, [each for each in outcomes.findings(begun) if each.seed == 0])
        grouping.group_alike(outcomes, begun)
        assert {each.seed: each.bug for each in outcomes.findings(begun)} == {0: "abc", 1: KILL, 2: LOST}


def test_a_bug_stays_inherited_when_a_smaller_run_replaces_its_example() -> None:
    begun = store_campaign(lost("kill", "kill"), lost("kill", "kill")).campaign
    longer = Schedule(ops=(TimedOp(time=0, thread=0, f="get"),))
    (small_runs.folder_of(FOLDER / "cart/1-0", LOST) / run_files.SCHEDULE).write_bytes(
        msgspec.json.encode(longer)
    )
    with closing(Outcomes(FOLDER / DATABASE)) as outcomes:
        grouping.group_alike(outcomes, begun, {LOST: Bug(id=LOST, failure=LOST, message="", inherited=True)})
        assert outcomes.bugs(begun)[KILL].inherited


def test_jobs_on_real_nodes_with_different_faults_are_traced_apart() -> None:
    begun = store_campaign(lost("kill"), lost("power-loss"), lost("kill")).campaign
    for run in FOLDER.glob("cart/*"):
        (run / run_files.HISTORY).touch()
        (run / run_files.SETTINGS).write_bytes(
            msgspec.json.encode(encode_settings(resolve({"seed": 1})) | {"world": "docker"})
        )
    with closing(Outcomes(FOLDER / DATABASE)) as outcomes:
        traced = tracing.Tracer(outcomes.findings(begun), [], tracing.Search()).causes(FOLDER)
        assert sorted(len(shape.findings) for shape, _ in traced) == [1, 2]


def test_a_job_with_drawn_settings_is_repeated_from_its_folder() -> None:
    assert store_campaign(lost("kill"), vary="all").red[0].command == "sunder replay runs/dynamo/cart/1-0"


def test_a_muted_bug_does_not_take_a_lone_failure_whose_folder_is_lost() -> None:
    printed(["bugs", "dynamo", *red(lost("kill", "kill")), "--mute"])
    assert red(lost("")) == {LOST: 1}


def test_a_muted_stale_read_does_not_hide_a_lost_write() -> None:
    stale = "linearizability/stale-read"
    printed(["bugs", "dynamo", *red(("kill", {stale: None})), "--mute"])
    assert red(("kill", {stale: None})) == {}
    write_run(FOLDER / "cart/2-0", "kill", "linearizability/lost")
    assert "muted" not in printed(["bugs", "dynamo"]).out
    printed(["bugs", "dynamo", stale, "--mute"])
    assert "muted" in printed(["bugs", "dynamo"]).out


def test_a_bug_stays_muted_in_another_release_but_not_with_other_options() -> None:
    def with_options(**options: str) -> summary.Summary:
        Path(options["release"]).mkdir(exist_ok=True)
        return store_campaign(lost("kill", "kill"), system="etcd", options=options)

    with_options(release="old")
    printed(["bugs", "dynamo", KILL, "--mute"])
    assert not with_options(release="new").red
    assert "muted only with other options" in message.text(with_options(release="new", arguments="--fast"))


def test_a_muted_bug_that_begins_to_lose_data_needs_a_new_decision() -> None:
    printed(["bugs", "dynamo", *red(("kill", {DIVERGED: "kill"})), "--mute"])
    write_run(small_runs.folder_of(FOLDER / "cart/2-0", LOST), "kill", LOST, DIVERGED)
    [name] = red(lost("kill"))
    printed(["bugs", "dynamo", name, "--mute"])
    assert red(lost("kill", "kill")) == {}


@pytest.mark.parametrize(
    "text", [None, '{"x":' + "[" * 50_000, '{"faults": 1}', r'{"faults": ["\u001b[2J<img>"]}'], ids=range(4)
)
def test_a_hostile_file_with_needs_is_only_shown(text: str | None) -> None:
    write_run(run := small_runs.folder_of(FOLDER / "cart/1-0", LOST), "kill", LOST)
    (file := run / small_runs.CONDITIONS).unlink()
    file.write_text(text) if text else os.mkfifo(file)
    found = store_campaign(lost("kill"))
    assert found.exit_code == 1 and "<img" not in message.markdown(found)
    assert "\x1b" not in message.text(found) + printed(["bugs", "dynamo"]).out


@pytest.mark.parametrize("stored", ["a/../other", "/other"])
def test_a_stored_folder_cannot_lead_out_of_the_campaign(stored: str) -> None:
    assert run_name(stored) == "other"


def test_symptoms_are_one_bug_if_one_tiny_run_shows_both() -> None:
    write_run(small_runs.folder_of(FOLDER / "cart/1-0", DIVERGED), "kill pause", DIVERGED, LOST)
    assert red(("kill pause", {LOST: "kill", DIVERGED: None})) == {KILL: 1}


def test_a_symptom_that_becomes_a_bug_is_neither_new_nor_fixed() -> None:
    store_campaign(lost("clock kill"))
    second = store_campaign(lost("kill", "kill"))
    assert ([(entry.bug.id, entry.new) for entry in second.entries], second.gone) == ([(KILL, False)], ())


def test_a_failure_that_no_bug_explains_is_shrunk_first() -> None:
    backlog, order = small_runs.Backlog(), list[str]()
    for number, had in enumerate([*["kill"] * 9, "clock pause"]):
        write_run(Path(str(number)), had)
        backlog.add(Job(resolve({})), Path(str(number)), [LOST])
    while task := backlog.take():
        order.append(task.conditions.faults[-1])
        write_run(small_runs.folder_of(task.folder, LOST), order[-1])
        backlog.finish(task)
    assert order == ["kill", "pause", "kill", "kill", "kill"]


@pytest.mark.slow
def test_failures_that_resemble_a_muted_bug_are_shrunk_sooner_and_longer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    order = list[str]()

    def fail(_: pool.Worker, request: Request) -> FinishedJob:
        order.extend([request.failure.fingerprint] if request.failure else [])
        folder = FOLDER / f"cart/{request.settings.seed}"
        return FinishedJob(Job(request.settings), write_run(folder, "kill", LOST, DIVERGED))

    monkeypatch.setattr(pool.Worker, "run", fail)
    Path("dynamo.yaml").write_text("seeds: 6\nworkers: 1")
    printed(["bugs", "dynamo.yaml", f"{DIVERGED}+kill", "--mute"])
    printed(["campaign", "dynamo.yaml"], 1)
    assert order == [DIVERGED, LOST, *[DIVERGED] * 5, *[LOST] * 3]


def test_another_machine_stops_shrinking_in_time_to_send_the_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    limits, job = list[float](), Job(resolve({"seed": 1}))

    def fail(_: pool.Worker, request: Request) -> FinishedJob:
        limits.extend([request.failure.seconds] if request.failure else [])
        return FinishedJob(job, write_run(FOLDER, "kill", LOST))

    monkeypatch.setattr(pool.Worker, "run", fail)
    request = pool.Pool(queue=Queue([]), size=1, runs="runs", seconds_left=lambda: 50).build_request(job)
    batch.run(environment.build(), "unused", batch.pack([request]), 60)
    assert len(limits) == 1 and limits[0] < 25


@pytest.mark.parametrize(
    ("more", "slowdown", "expected"),
    [
        ("budget: 9h", 1, [60, 180]),
        ("budget: 9h", 2, [120, 360]),
        ("", 1, [60]),
        ("budget: 9h\nshrink: 5s", 2, [5]),
    ],
)
@pytest.mark.usefixtures("fake_workers")
def test_shrinking_gets_more_time_on_a_busy_machine_and_a_second_turn_within_a_budget(
    monkeypatch: pytest.MonkeyPatch, more: str, slowdown: int, expected: list[int]
) -> None:
    limits = list[float]()

    def fail(_: pool.Worker, request: Request) -> FinishedJob:
        if request.failure:
            limits.append(request.failure.seconds)
            write_partly_shrunk(LOST)
        return FinishedJob(Job(request.settings), write_run(FOLDER / "cart/1-0", "kill", LOST))

    monkeypatch.setattr(pool.Worker, "run", fail)
    monkeypatch.setattr(pool.CpuShare, "slowdown", slowdown)
    Path("dynamo.yaml").write_text(f"seeds: 1\nworkers: 1\n{more}")
    printed(["campaign", "dynamo.yaml"], 1)
    assert limits == expected


@pytest.mark.parametrize(("events", "jobs_seconds"), [("", 1000), ("1 put", 800)])
def test_a_campaign_keeps_time_to_repeat_the_small_run_of_an_open_bug(events: str, jobs_seconds: int) -> None:
    begun = store_campaign(lost("kill", "kill")).campaign
    with closing(Outcomes(FOLDER / DATABASE)) as outcomes:
        outcomes.assign(begun, msgspec.structs.replace(outcomes.bugs(begun)[KILL], events=events), [])
        outcomes.finish(begun, begun.started)
    with closing(RunningCampaign(plan(name="dynamo", seeds=1, budget="1000s"), resume=False)) as running:
        running.end = 1000
        assert running.jobs_end == jobs_seconds


def write_partly_shrunk(*fingerprints: str) -> Path:
    write_run(run := small_runs.folder_of(FOLDER / "cart/1-0", LOST), "kill", *fingerprints)
    (run / small_runs.CONDITIONS).rename(run / small_runs.TEST)
    return run


def test_a_resumed_campaign_continues_with_the_partly_shrunk_run(monkeypatch: pytest.MonkeyPatch) -> None:
    run = write_partly_shrunk(LOST)
    shown = {("lost_writes", "lost"): None}
    monkeypatch.setattr(inputs, "read", lambda folder: Mock(folder=folder, signatures=lambda: shown))
    monkeypatch.setattr(shrinking, "shrink", shrink := Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        small_runs.shrink(small_runs.Order(str(run.parent), LOST, 1, 1), resolve({}))
    assert shrink.call_args.args[0].folder == run
    shrink.side_effect = AssertionError("a short campaign must keep the run, and its attempts")
    small_runs.shrink(small_runs.Order(str(run.parent), LOST, 1, 1, is_hurried=True), resolve({}))


def test_a_symptom_gives_up_a_run_that_no_longer_shows_its_failure() -> None:
    run = write_partly_shrunk(LOST, DIVERGED)
    found = store_campaign(("kill", {LOST: None, DIVERGED: None}))
    assert {FOLDER / str(entry.run) for entry in found.entries} == {run}
    write_partly_shrunk(LOST)
    with closing(Outcomes(FOLDER / DATABASE)) as outcomes:
        grouping.group_alike(outcomes, found.campaign)
        assert outcomes.bugs(found.campaign)[DIVERGED].run == "cart/1-0"


@pytest.mark.slow
@pytest.mark.parametrize(("words", "jobs_seconds"), [([], 800), (["--no-shrink"], 1000)])
def test_shrinking_gets_at_most_a_fifth_of_the_budget(
    monkeypatch: pytest.MonkeyPatch, words: list[str], jobs_seconds: int
) -> None:
    seen: list[object] = []

    def results(running: RunningCampaign, **_: Any) -> None:
        running.failed_at, running.end = 0, 1000
        seen.append((running.jobs_end, running.shrinking.total_seconds))
        raise KeyboardInterrupt

    monkeypatch.setattr(RunningCampaign, "results", results)
    told = printed(["campaign", "--system", "txdb", "--budget", "1000s", *words], 130).err
    [resume] = re.findall(r"`sunder\s([^`]+)`", told)
    printed(resume.split(), 130)
    assert seen == [(jobs_seconds, 200)] * 2


# Whole campaigns

THREE_BUGS = '''
import sunder, tiny_store

class Buggy(tiny_store.Tiny):
    """It never syncs, deletes its log at SIGTERM, and cannot read a log of small segments."""

    client = tiny_store.Client
    segment = sunder.option("records in a segment", 1000, varies=(4,))
    cache = sunder.option("cached records", 1000, varies=(1,) * 99)

    def problems(self):
        if (self.segment, self.cache) != (1000, 1000) and self.before == "true":
            yield "this needs --option before=COMMAND, which no file may set, like a release"

    def files(self, node, nodes):
        stop = "import os, signal\\nsignal.signal(15, lambda *_: (os.truncate(sys.argv[2] + '/log', 0), os._exit(0)))\\n"
        return {"server.py": stop + open(tiny_store.__file__).read()}

    def command(self, node, nodes):
        primary = "-" if node == nodes[0] else nodes[0].name
        return f"rm -f {self.data}/log; " * (self.segment < 9) + f"exec python3 -S server.py {primary} {self.data} False"
'''


def sunder(command: str, *codes: int) -> str:
    done = python("-m", *shlex.split(command), at=Path.cwd(), COLUMNS="500")
    assert done.returncode in codes, command + done.stdout + done.stderr
    return done.stdout + done.stderr


def run_buggy_campaign(keys: str, *bugs: tuple[str, int]) -> tuple[str, list[dict[str, Any]]]:
    """Runs a job for each fault and size of segments. Each job also has a pause and a drawn option, which no bug needs."""
    shutil.copy(ROOT / "tests/harness/worlds/lockstep/tiny_store.py", ".")
    Path("buggy.py").write_text(THREE_BUGS)
    pause = {"at": "0.1s", "fault": "pause", "nodes": "n1", "for": "0.1s"}
    settings = [
        {"faults": [pause, {**pause, "at": "0.9s", "fault": fault}], "options": {"segment": segment}}
        for fault, segment in bugs
    ]
    Path("campaign.yaml").write_text(
        f"systems: buggy\nseeds: 1\n{keys}\nsettings: {json.dumps(settings)}\n"
        "defaults: {world: lockstep, nodes: 1, time: 1s, rate: 30, concurrency: 2, keys: 4, vary: cache}"
    )
    told = sunder("sunder campaign campaign.yaml --plugin buggy.py --option before=pwd --workers 1", 1)
    return told, json.loads(Path("runs/campaign/summary.json").read_text())["bugs"]


def list_commands(told: str, *files: Path) -> set[str]:
    text = "\n".join([told, *(html.unescape(file.read_text()) for file in files)])
    return {
        each.strip() for each in re.findall(r"sunder [a-z-]+ (?:--|runs/)[^\n`<]+?(?=\"[,}]|[\n`<])", text)
    }


@pytest.mark.nightly
def test_three_bugs_that_lose_writes_in_lockstep_have_three_entries() -> None:
    told, bugs = run_buggy_campaign("", ("power-loss", 1000), ("stop", 1000), ("stop", 4))
    assert sorted(bug["id"].partition("+")[2] for bug in bugs) == ["kill+segment", "power-loss", "stop"]
    assert "Needs kill, with segment=4." in told
    assert "Needs kill, with segment=4." in Path("runs/campaign/index.html").read_text()
    for bug in bugs:
        assert "REPRODUCED  byte for byte" in sunder(bug["command"], 0)
    assert (
        "3 failed"
        in run_tests(
            "--import-mode=importlib",
            *map(str, Path("runs/campaign").glob("buggy*/2*/*/test_bug.py")),
            at=Path.cwd(),
        ).stdout
    )


@pytest.mark.nightly
def test_each_command_of_a_campaign_works_with_a_drawn_option_that_needs_one_of_the_user() -> None:
    told, [bug] = run_buggy_campaign("shrink: false", ("kill", 4))
    assert bug["symptom"] and bug["conditions"]["tuning"] == {"cache": "1", "segment": "4"}
    files = (Path("runs/campaign", name) for name in ("index.html", "summary.md", bug["report"]))
    commands = list_commands(told, *files)
    assert {each.split()[1] for each in commands} >= {
        "run",
        "replay",
        "shrink",
        "explain",
        "capsule",
    }
    for each in sorted(commands):
        # The client needs the names that lockstep resolves.
        dry = " --dry-run" if "--world docker" in each else ""
        sunder(each + dry, 1 if each.split()[1] in ("run", "explain", "check") else 0)
