"""How a search divides its time, in cases that would take a real campaign many minutes."""

import time
from collections import Counter
from collections.abc import Callable

import pytest
from failures import make_failure
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import config, unaimed
from sunder.harness.campaign.budget import Budget
from sunder.harness.campaign.job import Job
from sunder.harness.campaign.planner import Planner
from sunder.harness.campaign.records import Outcome
from sunder.harness.campaign.workarounds import find_suspects
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import draw_settings, list_families
from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce.executor import NoAnswer
from sunder.nemeses.dense import CORE

WORKLOADS = ["register", "set", "cart"]


def search(answer: Callable[[Job], Outcome | NoAnswer], world: str = "sim", **defaults: str) -> list[Job]:
    """Returns the first jobs of a search in which each gets this answer."""
    content = {"workloads": WORKLOADS, "worlds": world, "defaults": {"dense": True, **defaults}}
    plan = config.plan(content, name="a", source="a.yaml")
    planner = Planner(
        replace(plan, shares={config.Search(world, each): 1 / 3 for each in WORKLOADS}), 1, [], Counter()
    )
    jobs = list[Job]()
    while len(jobs) < 12 and (job := planner.choose(())):
        jobs.append(job := replace(job, folder="nowhere"))
        planner.add(job.judge(answer(job)))
    return jobs


def passes(job: Job) -> Outcome:
    return Outcome(configuration=job.configuration, settings=job.settings, verdict=Valid.VALID, seconds=10)


def count_workloads(cart: NoAnswer) -> Counter[str]:
    jobs = search(lambda job: cart if job.settings.workload == "cart" else passes(job))
    return Counter(each.settings.workload for each in jobs)


def test_a_workload_that_hangs_gets_only_its_share_of_the_time() -> None:
    assert count_workloads(NoAnswer("hung", "it hangs"))["cart"] == 1


def test_a_broken_workload_ends_alone() -> None:
    jobs = count_workloads(NoAnswer("crashed", "it is broken"))
    assert (jobs["cart"], jobs.total()) == (3, 12)


def test_an_error_of_all_workloads_ends_them_all() -> None:
    assert len(search(lambda job: NoAnswer("crashed", "it is broken"))) < 2 * len(WORKLOADS)


def test_jobs_go_on_after_a_known_failure_even_if_it_takes_all_the_time() -> None:
    failures = ((make_failure("dynamo", "cart", "stale"), ""),)
    jobs = search(lambda job: replace(passes(job), verdict=Valid.INVALID, failures=failures), "lockstep")
    assert [each.settings.go_on_after for each in jobs[:3]] == [(), ("cart/stale",), ("cart/stale",)]
    assert jobs[2].settings.fail_fast


@pytest.fixture
def with_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets the built-in store stand for a database with a leader."""
    monkeypatch.setattr("sunder.harness.core.spec.test.Test.periods_ns", property(lambda test: ()))


def test_a_job_without_a_leader_has_only_some_core_families() -> None:
    jobs = [{*each.settings.nemesis} for each in search(passes, "lockstep", nemesis="all", vary="keys")]
    assert all({*CORE} - each and {*CORE} & each for each in jobs)


def plan_usual_jobs(system: str, count: int) -> list[Settings]:
    plan = unaimed.make_plan(system, "10m", "lockstep" if system == "dynamo" else None, lambda _: None)
    planner, jobs = Planner(plan, 1, [], Counter()), []
    for _ in range(count):
        jobs.append(job := planner.choose(()))
        planner.add(passes(job))
    return [each.settings for each in jobs]


def test_without_a_leader_a_campaign_begins_with_plays_and_then_runs_the_other_workloads_too() -> None:
    jobs = plan_usual_jobs("dynamo", 20)
    assert all(each.plays and "partition" in each.nemesis for each in jobs[:5])
    assert 10 < sum(each.plays for each in jobs) < 18
    assert {"register", "deletes"} <= {each.workload for each in jobs if not each.plays}


def test_a_database_with_a_leader_gets_no_plays() -> None:
    assert not any(each.plays for each in plan_usual_jobs("txdb", 4))


def test_a_family_without_effect_is_repeated_at_once_until_it_has_had_its_tries() -> None:
    def answer(job: Job) -> Outcome:
        return replace(
            passes(job), coverage={"fault": {n: int(n != "partition") for n in job.settings.nemesis}}
        )

    has_it = [
        "partition" in each.settings.nemesis
        for each in search(answer, "lockstep", nemesis="all", vary="keys")
    ]
    assert "".join("x" if each else "." for each in has_it).strip(".").startswith("xxxx.")


def test_the_first_job_of_the_real_server_has_the_faults_that_the_simulator_lacks() -> None:
    content = {
        "workloads": "set",
        "worlds": ["sim", "lockstep"],
        "defaults": {"nemesis": "all", "vary": "keys"},
    }
    plan = replace(
        config.plan(content, name="a", source="a"),
        shares={config.Search("sim", "set"): 0.1, config.Search("lockstep", "set"): 0.9},
    )
    for seed in range(5):
        planner = Planner(plan, seed, [], Counter())
        jobs = (planner.choose(()).settings for _ in range(50))
        assert "failpoint" in next(each for each in jobs if each.world == "lockstep").nemesis


@pytest.mark.usefixtures("with_a_leader")
def test_each_job_has_the_core_families_and_those_that_have_had_the_fewest_effects() -> None:
    def answer(job: Job) -> Outcome:
        effects = {each: 0 if each == "disk-full" else 20 for each in job.settings.nemesis}
        return replace(passes(job), coverage={"fault": effects})

    jobs = [each.settings for each in search(answer, "lockstep", nemesis="all", vary="keys,concurrency")]
    assert all({*each.nemesis} >= {*CORE} for each in jobs if each.nodes > 1)
    assert {name for each in jobs[:9] for name in each.nemesis} >= {*list_families(jobs[0])}
    counts = Counter(name for each in jobs for name in each.nemesis if name not in CORE)
    assert counts["disk-full"] > counts["network"]


@pytest.mark.usefixtures("with_a_leader")
def test_errors_of_the_first_jobs_do_not_cost_all_later_ones_their_core_families() -> None:
    def answer(job: Job) -> Outcome | NoAnswer:
        is_broken = "pause" in job.settings.nemesis
        return NoAnswer("crashed", "it is broken") if is_broken else replace(passes(job), traits=job.traits)

    last = search(answer, "lockstep", nemesis="all")[-1].settings
    assert {*last.nemesis} & {*CORE} == {*CORE} - {"pause"}


def test_an_error_that_only_a_crashed_start_has_had_is_avoided() -> None:
    error = Outcome(
        configuration="a",
        settings=Settings(),
        verdict=Valid.HARNESS_ERROR,
        failures=((Failure("dynamo", "", "error"), ""),),
        traits=("a crashed start", "file systems harsher than ext4"),
    )
    assert find_suspects([error]) == ["a crashed start"]


def test_a_known_failure_gets_one_mild_workaround_after_the_other_and_costs_no_fault_or_setting() -> None:
    def fail(*traits: str) -> Outcome:
        return Outcome(
            configuration="a",
            settings=Settings(nemesis=CORE),
            verdict=Valid.INVALID,
            failures=((make_failure("dynamo", "cart", "stale"), ""),),
            traits=(*CORE, "batch=True", *traits),
            seconds=10,
        )

    start, file_system = "an unsynced start", "file systems harsher than ext4"
    jobs = [fail(start, file_system), fail(start, file_system), fail(file_system), fail()]
    assert [find_suspects(jobs[:n]) for n in range(1, 5)] == [[], [start], [file_system], []]


def test_a_lagging_family_does_not_rule_out_single_nodes() -> None:
    effects = {"fault": {"partition": 1, "kill": 600}}
    etcd = {"system": "etcd", "nemesis": "all", "vary": "nodes", "dense": True}
    plan = config.plan(
        {"workloads": "register", "worlds": "lockstep", "defaults": etcd}, name="a", source="a"
    )
    planner, sizes = (
        Planner(replace(plan, shares={config.Search("lockstep", "register"): 1}), 9, [], Counter()),
        [],
    )
    while len(sizes) < 11 and (job := planner.choose(())):
        planner.add(replace(passes(job), coverage=effects))
        sizes.append(job.settings.nodes)
    assert 1 in sizes[1:]


def test_a_short_search_begins_with_its_largest_share_and_shortens_the_others() -> None:
    plan = unaimed.make_plan("etcd", "5m", "lockstep", lambda _: None)
    seconds = {each.workload: each.time_seconds for each in plan.configurations}
    assert (job := Planner(plan, 1, [], Counter()).choose(())) and job.settings.workload == "watch"
    assert seconds["watch"] > 2 * seconds["lock"]


@pytest.mark.parametrize(("budget", "seconds"), [("1m", 20), ("270s", 40), ("9m", 80), ("8h", 80)])
def test_jobs_grow_with_the_time_that_their_workload_gets(budget: str, seconds: int) -> None:
    plan = unaimed.make_plan("etcd", budget, "lockstep", lambda _: None)
    lengths = {each.workload: each.time_seconds for each in plan.configurations}
    assert lengths["watch"] == seconds


def test_a_first_campaign_leaves_three_quarters_to_searching_and_shrinking(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: 30)  # the preparation has taken this long
    budget = Budget(began=0, seconds=400)
    assert [budget.allow_tracing(is_first=each) for each in (True, False)] == [70, 160]


def test_shrink_true_means_the_default() -> None:
    plan = config.plan({"workloads": "cart", "shrink": True}, name="a", source="a.yaml")
    assert (plan.shrinks, plan.shrink_seconds) == (True, None)


def test_a_search_resumed_with_another_budget_replaces_its_errors() -> None:
    short, long = (unaimed.make_plan("dynamo", each, "sim", lambda _: None) for each in ("1s", "1h"))
    assert short.configurations != long.configurations
    job = Planner(short, 1, [], Counter()).choose(())
    assert job
    error = replace(job, folder="nowhere").judge(NoAnswer("lost", "it was killed"))
    again = Planner(long, 1, [error], Counter()).choose(())
    assert again
    assert passes(again).key == error.key


def test_a_job_whose_worker_was_lost_gets_as_many_retries_as_the_file_says() -> None:
    planner = Planner(
        config.plan({"workloads": "cart", "retries": 2}, name="a", source="a"), 1, [], Counter()
    )
    job = planner.choose(())
    assert job
    lost = replace(job, folder="nowhere").judge(NoAnswer("lost", "it was killed"))
    assert [planner.retry(job, lost) for _ in range(3)] == [True, True, False]


def plan_night(budget: str = "1h") -> config.Plan:
    return unaimed.make_plan("dynamo", budget, None, lambda text: None)


def test_the_night_varies_the_options_the_size_and_the_length_of_the_stores_jobs() -> None:
    [usual] = (each for each in plan_night("10s").configurations if each.workload == "deletes")
    jobs = [draw_settings(replace(usual, seed=seed)) for seed in range(16)]
    changed = {name for each in jobs for name, _ in each.options}
    assert changed >= {"mode", "sloppy", "anti_entropy", "read_repair", "reap_after", "hinted_handoff", "w"}
    assert sum(each.nodes > 3 for each in jobs) > len(jobs) / 2  # only these have a fallback node
    assert max(each.time_seconds for each in jobs) > 4 * min(each.time_seconds for each in jobs)


def test_a_third_of_the_stores_night_tests_its_server_once_that_share_has_paid_for_a_job(monkeypatch) -> None:
    monkeypatch.setattr(find_world("lockstep"), "why_unavailable", classmethod(lambda _: ""))
    assert {each.world for each in plan_night("1m").configurations} == {"sim"}
    planner, worlds = Planner(plan_night(), 1, [], Counter()), list[str]()
    while len(worlds) < 24 and (job := planner.choose(())):
        worlds.append(job.settings.world)
        planner.add(replace(passes(job), seconds=20 if job.settings.world == "lockstep" else 5))
    assert worlds.index("lockstep") == 4
    assert 20 * worlds.count("lockstep") == pytest.approx(5 * worlds.count("sim") / 2, abs=20)


def test_the_figures_of_a_night_leave_out_what_the_options_of_a_job_have_given_up(tmp_path) -> None:
    asked = Settings(workload="set", nemesis=("partition",), time_seconds=2, rate=30, seed=1)

    def run(base: Settings | None, **options) -> Outcome:
        drawn = replace(asked, options=(*options.items(),))
        return Job(asked=base or drawn, settings=drawn).with_folder(tmp_path).run()

    drawn, chosen = run(asked, mode="lww"), run(None, mode="lww")
    assert drawn.writes is None and drawn.convergence and chosen.writes
    without_repair = run(asked, anti_entropy=False)
    assert without_repair.writes and not without_repair.convergence


@pytest.mark.parametrize("replicas", [3, 5])
def test_the_jobs_of_the_server_are_small_and_short_and_break_its_links_and_disks(monkeypatch, replicas):
    monkeypatch.setattr(find_world("lockstep"), "why_unavailable", classmethod(lambda _: ""))
    plan = unaimed.make_plan("dynamo", "1h", None, lambda _: None, options={"n": replicas})
    server = next(each for each in plan.configurations if each.world == "lockstep" and not each.plays)
    for job in (draw_settings(replace(server, seed=seed)) for seed in range(6)):
        assert job.nodes == replicas and {"partition", "power"} <= {*job.nemesis}
        assert job.time_seconds <= server.time_seconds / 2


def test_many_nodes_shorten_a_job_only_in_simulated_time() -> None:
    def list_lengths(world: str) -> set[float]:
        asked = Settings(world=world, dense=True, vary=("nodes",), nemesis=("kill",), time_seconds=40)
        return {draw_settings(replace(asked, seed=seed)).time_seconds for seed in range(12)}

    assert (list_lengths("docker"), len(list_lengths("sim"))) == ({40}, 2)
