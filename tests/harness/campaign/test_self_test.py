"""A campaign repeats a few jobs with a sabotage, and says what it has caught. These jobs count nowhere else."""

import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest
from campaign_scenes import LOST, green, job, red, summarize
from commands import python
from msgspec.structs import replace
from tiny_projects import Project, finish
from waiting import wait_for

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import config, log, self_test
from sunder.harness.campaign.job import name_run
from sunder.harness.campaign.records import AnyRecord, Effect, Sabotaged, SelfTestPlan
from sunder.harness.campaign.render import exports, junit, page, text
from sunder.harness.campaign.triage import Summary
from sunder.harness.common.errors import UsageError
from sunder.harness.config.settings import Settings
from sunder.machine.disk.sabotage import SABOTAGES

GROSS, FINE, FINEST, FOLDERS = SABOTAGES
PLAN = SelfTestPlan(share=0.05, sabotages={"dynamo": (*SABOTAGES,)})
WITH_POWER = Settings(world="lockstep", nemesis=("power",))
UNDONE = Effect(power_losses=2, has_syncs=True, undone=1, nodes_max=5)
OUTSIDE = "n1 writes to /tmp/log, which disk faults do not reach"

POWER_LOSS: dict[str, Any] = {
    "workloads": "register",
    "defaults": {"faults": "[{at: 1.5s, fault: power-loss, nodes: n1, for: 0.1s}]", "keys": 30, "rate": 100},
    "seeds": 1,
    "self_test": 1,
}


def sabotaged(name: str, verdict: Valid, effect: Effect = UNDONE, seed: int = 1, **more: Any) -> Sabotaged:
    more.setdefault("symptoms", (LOST.symptom,) if verdict is Valid.INVALID else ())
    more |= {"configuration": "a", "settings": Settings(seed=seed), "message": "why", "has_ended": True}
    return Sabotaged(sabotage=name, verdict=verdict, effect=effect, **more)


def sum_up(*records: AnyRecord) -> Summary:
    return summarize([green(settings=WITH_POWER, coverage={"fault": {"power": 1}}), *records], self_test=PLAN)


def test_the_sentence_tells_catches_from_misses_and_from_jobs_without_an_effect() -> None:
    s = sum_up(
        sabotaged(GROSS, Valid.INVALID),
        sabotaged(GROSS, Valid.VALID, seed=2),
        sabotaged(FINE, Valid.INVALID),
        sabotaged(FINEST, Valid.VALID),
        sabotaged(FINEST, Valid.UNKNOWN, seed=2),
        sabotaged(FOLDERS, Valid.VALID, Effect(power_losses=2, has_syncs=True)),
    )
    said = (
        "aught syncs that return 50 ms early (1 of 2 jobs) and 5 ms early (1 of 1), "
        "but not 0.5 ms early (0 of 1; 1 more without a result). "
        "No result for syncs of folders that do nothing: no power loss came soon enough after such a sync."
    )
    assert text.state(s) == "a found no bug."
    assert all(said in each for each in (text.markdown(s), page.render(s), exports.body(s, "", ())["text"]))


def test_sabotaged_jobs_change_nothing_else() -> None:
    plain = sum_up()
    s = sum_up(*(sabotaged(GROSS, each, seed=seed) for seed, each in enumerate(Valid)))
    assert (s.exit_code, s.entries, s.report) == (0, [], plain.report)
    assert (junit.xml(s), exports.metrics(s)) == (junit.xml(plain), exports.metrics(plain))


@pytest.mark.parametrize(
    ("effect", "warning"),
    [
        (UNDONE, "(not caught in 1 job): power losses destroyed synced data, but no checker noticed."),
        (Effect(power_losses=1, has_syncs=True, undone=1, nodes_max=2), "on more than 2 of 5 nodes."),
        (Effect(power_losses=1), "is blind to syncs that return 50 ms early: the nodes synced no file in"),
        (Effect(power_losses=1, unreached=OUTSIDE), f"is blind to syncs that return 50 ms early: {OUTSIDE}."),
        (
            Effect(),
            "may be blind to syncs that return 50 ms early (not caught in 1 job): no node lost power.",
        ),
    ],
)
def test_the_headline_says_why_even_the_grossest_sabotage_was_missed(effect: Effect, warning: str) -> None:
    s = sum_up(sabotaged(GROSS, Valid.VALID, effect))
    assert s.exit_code == 0 and warning in text.state(s)


@pytest.mark.parametrize(
    ("records", "reason"),
    [
        ([red("real"), sabotaged(GROSS, Valid.INVALID)], "its failure also appears without sabotage"),
        ([sabotaged(GROSS, Valid.INVALID, symptoms=())], "a job failed although no sync had been undone"),
        ([sabotaged(GROSS, Valid.UNKNOWN)], "a job had no verdict (why)"),
    ],
)
def test_a_real_bug_is_no_catch_and_an_unknown_job_is_no_miss(records: list[AnyRecord], reason: str) -> None:
    s = sum_up(*records)
    assert f"Self-test: no result for syncs that return 50 ms early: {reason}" in text.markdown(s)
    assert "blind" not in text.state(s)


@pytest.mark.parametrize("jobs", [1, 20])
@pytest.mark.parametrize(
    ("record", "reason"),
    [
        (green(settings=Settings(world="lockstep")), "no job has power losses"),
        (job(Valid.UNKNOWN, settings=WITH_POWER, unreached=f"{OUTSIDE}. Move it"), OUTSIDE),
        (job(Valid.UNKNOWN, settings=WITH_POWER, gaps=("fault:power",)), "no power loss has had an effect"),
    ],
)
def test_ordinary_jobs_can_show_that_the_test_is_blind(record: AnyRecord, reason: str, jobs: int) -> None:
    s = summarize([record] * jobs, self_test=PLAN)
    said = f"he test is blind to syncs that return early: {reason}."
    assert said in page.render(s) and text.markdown(s).count(said) == 1
    assert (said in text.state(s)) == (jobs == 20)
    assert ("Let power losses reach the data" in page.render(s)) == (reason == OUTSIDE)


def test_only_the_page_says_that_a_campaign_was_too_short() -> None:
    assert "needs a longer campaign" in page.render(s := sum_up())
    assert "Self-test" not in text.markdown(s)


def test_each_system_gets_its_own_sabotages_or_a_reason() -> None:
    parts = [{"systems": ["dynamo", "txdb"]}, {"systems": "etcd", "worlds": "lockstep"}, {"systems": "redis"}]
    plan = config.plan({"parts": parts}, name="a", source="a")
    own = self_test.make_plan(plan)
    assert own.sabotages == {**self_test.PLANTED, "etcd": (*SABOTAGES,)}
    assert own.skipped == {"redis": "it needs short jobs in lockstep"}
    with pytest.raises(UsageError, match="sabotage cannot be set"):
        config.plan({"systems": "etcd", "defaults": {"sabotage": GROSS}}, name="a", source="a")


def test_the_self_test_keeps_to_its_share_and_begins_with_the_best_job(tmp_path: Path) -> None:
    plan = config.plan({"systems": "etcd", "worlds": "lockstep", "nemeses": "power"}, name="a", source="a")
    ((label, s),) = plan.labelled.items()
    with log.open_log(tmp_path) as opened:
        chooser, chosen = self_test.SelfTest(plan, self_test.make_plan(plan), opened), list[object]()
        for seed in range(1, 41):
            own = replace(s, seed=seed)
            losses = {"fault": {"power": {3: 9, 7: 8}.get(seed, 1)}}
            chooser.add(green(configuration=label, settings=own, seconds=10, coverage=losses))
            if begun := chooser.choose(()):
                chosen.append((seed, begun.settings.seed, begun.settings.sabotage))
    assert chosen == [(19, 3, GROSS), (38, 7, GROSS)]


@pytest.mark.parametrize(
    "is_killed",
    [pytest.param(False, marks=pytest.mark.slow), pytest.param(True, marks=pytest.mark.nightly)],
)
def test_a_campaign_catches_early_syncs_and_stays_green(tmp_path: Path, is_killed: bool) -> None:
    project = Project(tmp_path, "tiny_c", "", POWER_LOSS)
    if is_killed:
        running = project.start("campaign", "--workers", "1", "--no-shrink")
        wait_for(lambda: any(project.results.glob("self-test/*/settings.json")))
        os.killpg(running.pid, signal.SIGKILL)
        finish(running)
    said = project.campaign("--resume", "--no-shrink", code=0).said
    assert "tiny found no bug. 1 of 1 job passed. Lost writes: 0 of " in said
    assert "Self-test: caught syncs that return 50 ms early (1 of 1 job)" in said
    assert (project.entries, project.junit_failures) == ([], 0)
    assert project.summary["self_test"][0]["sabotages"][FOLDERS]["result"] == "no effect"
    runs = sorted(project.results.glob("self-test/*"))
    assert len(runs) == len(SABOTAGES) and not (project.results / "latest").exists()
    run = next(each for each in runs if json.loads((each / "settings.json").read_text())["sabotage"] == GROSS)
    notice = "sunder has sabotaged this run with syncs that return 50 ms early"
    assert f"<b>{notice}" in (run / "report.html").read_text()
    said = project.sunder("replay", str(run), code=0).said
    assert "REPRODUCED byte for byte" in said and notice in said


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("keys", "code", "said"),
    [
        ({"command": "./server /tmp"}, 2, "blind to syncs that return early: n1 writes to /tmp/log"),
        (
            {"tolerance": {"excluded_faults": {"power": "no"}}},
            0,
            "because the database excludes power losses",
        ),
        ({"guarantees": {"register": "converges"}}, 0, "because the database guarantees no durability"),
    ],
)
def test_the_page_says_why_no_job_was_sabotaged(
    tmp_path: Path, keys: dict[str, Any], code: int, said: str
) -> None:
    calm = {"workloads": "register", "nemeses": "none", "seeds": 1, "self_test": 1}
    project = Project(tmp_path, "tiny_c", "", POWER_LOSS if code else calm)
    project.configure(**keys)
    project.campaign("--no-shrink", code=code)
    assert said in (project.results / "index.html").read_text()


@pytest.mark.nightly
@pytest.mark.parametrize("preset", ["register-power", "append"])
def test_a_campaign_in_the_simulator_catches_planted_bugs(tmp_path: Path, preset: str) -> None:
    (tmp_path / "own.yaml").write_text(json.dumps({"presets": preset, "seeds": 1, "self_test": 1}))
    done = python("-m", "sunder", "campaign", "own.yaml", "--workers", "1", at=tmp_path)
    assert done.returncode == 0 and "Self-test: caught the planted bug" in done.stdout, done.stdout
    run = next(tmp_path.glob("runs/own/self-test/*"))
    assert "sunder has planted the bug" in python("-m", "sunder", "check", str(run), at=tmp_path).stderr


@pytest.mark.nightly
@pytest.mark.parametrize(("defects", "is_catch"), [("", True), ("-DFORGETS=10", False)])
def test_a_begun_job_is_judged_by_its_folder_and_an_earlier_failure_is_no_catch(
    tmp_path: Path, defects: str, is_catch: bool
) -> None:
    project = Project(tmp_path, "tiny_c", defects, POWER_LOSS)
    words = "--keys", "30", "--rate", "100", "--seed", "1", "--fail-fast", "--set", f"sabotage={GROSS}"
    project.sunder("run", "--faults", POWER_LOSS["defaults"]["faults"], *words, code=1)
    run = (project.folder / "runs/latest").resolve()
    (run / "results.json").unlink()
    with log.open_log(run.parents[1]) as opened:
        begun = Sabotaged(sabotage=GROSS, configuration="a", settings=Settings(), run=name_run(str(run)))
        opened.append(begun)
        self_test.judge_begun_jobs(opened)
        ended = opened.select(Sabotaged)[-1]
    assert (ended.verdict, bool(ended.symptoms)) == (Valid.INVALID, is_catch)
