"""What finds bugs that nobody aimed at: maintenance, settings that vary, a nemesis that watches, and one command."""

import json
from contextlib import closing
from itertools import islice, pairwise
from pathlib import Path
from typing import Any

import pytest
from building import make_test
from commands import command, printed, python, refused
from msgspec.structs import replace

import sunder
from sunder.databases import Etcd
from sunder.harness.campaign import conclusion, unaimed
from sunder.harness.campaign.campaign import RunningCampaign
from sunder.harness.campaign.jobs import FinishedJob
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.outcomes import message
from sunder.harness.campaign.reach import measure_coverage
from sunder.harness.campaign.repository import Repository
from sunder.harness.campaign.worker import Request, work
from sunder.harness.config import plugins
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.variation import draw_settings
from sunder.harness.core.cluster.backup import Backup
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.planning import plan_faults
from sunder.harness.judging.result import Result
from sunder.nemeses import MEMBERSHIP
from sunder.nemeses.fault import tag_of

DATABASE = '''
import sunder


class Server:
    """Keeps its values on a perfect disk. It serves nobody for a while after its start."""

    def __init__(self, database, runtime):
        self.database, self.runtime, self.values = database, runtime, database.disk
        self.ready_ns = runtime.clock.mono_ns() + database.warm_up_ms * 1_000_000 * bool(self.values)

    async def start(self): ...

    async def http(self, request):
        method, key, _ = request.split(b" ", 2)
        if self.runtime.clock.mono_ns() < self.ready_ns:
            return b"HTTP/1.1 503 Busy\\r\\n\\r\\n"
        if method == b"PUT":
            self.values[key] = request.partition(b"\\r\\n\\r\\n")[2]
        if method == b"POST" and self.database.defect == "loses" and self.database.segment < 100:
            self.values.clear()
        return b"HTTP/1.1 200 OK\\r\\n\\r\\n" + self.values.get(key, b"")


class Client(sunder.Client):
    timeout_seconds = 0

    async def open(self, node): ...

    async def read(self, key):
        return await self.ask(f"GET /{key} HTTP/1.1\\r\\n\\r\\n") or None

    async def write(self, key, value):
        await self.ask(f"PUT /{key} HTTP/1.1\\r\\n\\r\\n{value}")

    @sunder.maintenance
    async def compact(self):
        await self.ask("POST /compact HTTP/1.1\\r\\n\\r\\n")

    async def ask(self, request):
        answer = await self.transport.request(request.encode(), 1_000_000_000)
        if b"503" in answer[:13]:
            raise sunder.Definite("busy")
        return answer.partition(b"\\r\\n\\r\\n")[2]


class Tiny(sunder.Database, sunder.Simulated):
    replication = sunder.Replication(read_every_node=False)
    checks = sunder.Checks(waived={"formation": "all nodes share one disk"})
    tolerance = sunder.Tolerance(
        excluded_faults={name: "it has no such part" for name in ("partition", "network", "clock", "disk-full", "slow-disk", "client")},
    )
    defect = sunder.option("what is wrong", "none", "loses", "typo", "refuses", "idle")
    warm_up_ms = sunder.option("time without service after a restart", 0)
    segment = sunder.option("entries in a segment", 1000, varies=(10,))
    cache = sunder.option("entries in the cache", 1000, varies=(1,))

    def simulate(self, node, nodes, runtime):
        vars(self).setdefault("disk", {})
        return Server(self, runtime)

    @sunder.maintenance
    def take_checkpoint(self, cluster, node):
        if self.defect == "refuses":
            raise RuntimeError("no permission")
        return self.checkpoint_number if self.defect == "typo" else self.defect != "idle"
'''

SMALL = {"nodes": 1, "time": "12s", "rate": 30, "keys": 2, "concurrency": 2, "seed": 1}


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("unaimed") / "tiny_database.py"
    path.write_text(DATABASE)
    return path


@pytest.fixture
def run(file: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(DATABASES, "data", dict(DATABASES.data))
    monkeypatch.setenv("SUNDER_PLUGINS", "")
    return lambda **more: sunder.run(**{"client": str(file), "world": "sim", **SMALL, **more})


def status_of(result: sunder.Result, name: str) -> tuple[str, str]:
    return next((each.status, each.text) for each in result.obligations if each.name == name)


def list_actions(result: sunder.Result) -> list[sunder.Op]:
    return [e for e in result.history.events if e.process == "nemesis" and e.type == "invoke"]


# Maintenance


def test_maintenance_of_the_client_and_of_the_database_runs_under_load(run: Any) -> None:
    result = run(nemesis="maintenance")
    status, text = status_of(result, "fault:maintenance")
    assert (result.verdict, status) == ("valid", "met")
    assert "compact" in text and "take-checkpoint" in text
    assert sunder.check(result.history).obligations == result.obligations


@pytest.mark.slow
def test_maintenance_that_loses_data_is_found_and_replayed(run: Any) -> None:
    options = {"defect": "loses", "segment": 10}
    assert run(nemesis="none", options=options).verdict == "valid"
    result = run(nemesis="maintenance", options=options)
    assert result.verdict == "invalid"
    assert sunder.replay(result).reproduced


@pytest.mark.parametrize(("defect", "reason"), [("typo", "AttributeError"), ("refuses", "no permission")])
def test_an_operation_that_never_works_leaves_the_run_unknown(run: Any, defect: str, reason: str) -> None:
    result = run(nemesis="maintenance", options={"defect": defect})
    assert result.verdict == "unknown"
    assert "take-checkpoint was tried" in result.message and reason in result.message


def test_an_operation_with_nothing_to_do_is_shown_as_not_judged(run: Any) -> None:
    result = run(nemesis="maintenance", options={"defect": "idle"})
    assert result.verdict == "valid"
    assert "take-checkpoint, because it never worked" in " ".join(each.not_judged for each in result.checks)


@pytest.mark.parametrize(
    ("second", "reason"),
    [
        ({"operation": "compcat"}, "no maintenance operation 'compcat'"),
        ({"nodes": "all"}, "name only one"),
    ],
)
def test_each_operation_of_a_schedule_must_begin(run: Any, second: dict[str, str], reason: str) -> None:
    first = {"at": "1s", "fault": "maintenance", "operation": "compact", "nodes": "n1"}
    assert run(faults=[first], nodes=3, time="3s").verdict == "valid"
    result = run(faults=[first, {**first, "at": "2s", **second}], nodes=3, time="3s")
    assert result.verdict == "unknown"
    assert reason in result.message


@pytest.mark.slow
def test_kills_are_aimed_at_maintenance_on_the_same_node(run: Any) -> None:
    actions = list_actions(run(nemesis="kill,maintenance", nodes=3, time="40s"))
    aimed = [
        dict(first.value["values"])["awaited"]
        for first, then in pairwise(actions)
        if (first.f, then.f) == ("custom", "kill") and then.time - first.time <= 200_000_000
        if first.value["nodes"][0] in then.value["nodes"]
    ]
    assert {*aimed} == {True, False}, "some come during the operation, and some right after it"


def test_an_operation_repeats_until_the_next_fault(run: Any) -> None:
    faults = [
        {"at": "1s", "fault": "maintenance", "operation": "compact", "nodes": "n1", "repeated": True},
        {"at": "3s", "fault": "pause", "nodes": "n1", "for": "1s"},
    ]
    attempts = run(faults=faults).history.select_observations("maintenance")
    assert len(attempts) > 20
    assert max(each.value["began_ns"] for each in attempts) - attempts[0].value["began_ns"] < 2_100_000_000


def test_a_fault_at_a_failpoint_is_aimed_at_an_operation_that_repeats() -> None:
    words = ["run", "--system", "etcd", "--nemesis", "failpoint,maintenance", "--seed", "1", "--dry-run"]
    lines = printed(words).out.splitlines()
    assert any("repeated" in first and "failpoint" in then for first, then in pairwise(lines)), lines


@pytest.mark.slow
def test_each_run_in_rounds_leaves_out_other_operations() -> None:
    words = ["run", "--system", "etcd", "--nemesis", "kill,maintenance", "--dry-run"]
    plans = [printed([*words, "--seed", str(seed)]).out for seed in range(8)]
    uses = [sum(name in plan for plan in plans) for name in declaration.list_maintenance(Etcd)]
    assert 0 < min(uses) < len(plans)


def test_a_backup_is_never_restored_while_a_node_has_left() -> None:
    test = make_test(Etcd(), world=sunder.Docker(nodes=5), faults=[Backup, MEMBERSHIP], time_seconds=300)
    planned = [tag_of(each.fault) for each in plan_faults(test)][:-1]  # the end may cut off the last round
    assert {"leave", "end-custom"} <= {*planned}
    assert {then for first, then in pairwise(planned) if first == "leave"} == {"settle-ring"}
    assert {then for first, then in pairwise(planned) if first == "custom"} == {"end-custom"}


@pytest.mark.slow
def test_in_a_dense_run_the_node_of_an_operation_gets_requests_meanwhile(run: Any) -> None:
    result = run(nemesis="maintenance", dense=True, time="30s")
    began = [op.time for op in list_actions(result) if op.meta.get("family") == "maintenance"]
    sent = [sum(0 <= op.invoke.time - at < 100_000_000 for op in result.history.client) for at in began]
    assert sent and sum(sent) > 2 * len(sent)


def test_a_database_without_maintenance_says_how_to_add_it() -> None:
    assert "@sunder.maintenance" in refused(["run", "--nemesis", "maintenance"])


# Rounds wait for service


@pytest.mark.slow
@pytest.mark.parametrize("warm_up_ms", [0, 4000])
def test_a_round_injects_soon_after_clients_are_served(run: Any, warm_up_ms: int) -> None:
    result = run(nemesis="power", time="30s", options={"warm_up_ms": warm_up_ms})
    actions = list_actions(result)
    gaps = [(b.time - a.time) / 1e9 for a, b in pairwise(actions) if (a.f, b.f) == ("restart", "power-loss")]
    assert len(gaps) >= 2
    # After a long outage, clients get time to make up for it.
    assert all(warm_up_ms / 1000 < gap < 1.5 * warm_up_ms / 1000 + 1.5 for gap in gaps), gaps
    assert sunder.replay(result).history.events[-1].time == result.history.events[-1].time


def test_a_round_does_not_wait_for_a_rate_that_the_database_cannot_reach() -> None:
    slow = {"workload": "lock", "hold": "5s", "concurrency": 3, "rate": 300}
    result = sunder.run(nemesis="kill", time="12s", seed=1, **slow)
    assert result.history.nemesis[0].invoke.time < 6_000_000_000


def test_a_run_goes_on_until_each_family_was_injected(run: Any) -> None:
    actions = list_actions(run(nemesis="power,kill,pause", time="1s", options={"warm_up_ms": 8000}))
    firsts = [min(each.time for each in actions if each.f == f) for f in ("power-loss", "kill", "pause")]
    assert max(firsts) > 4_000_000_000


@pytest.mark.slow
def test_nodes_die_in_stages_and_come_back_one_by_one(run: Any) -> None:
    actions = list_actions(run(nemesis="kill", nodes=3, time="120s", rate=20))
    actions = [each for each in actions if each.f != "settle"]
    steps = [(each.f, len(each.value["nodes"])) for each in actions]
    stages = [("kill", 1), ("kill", 2), ("restart", 1), ("restart", 1), ("restart", 2)]
    starts = [i for i in range(len(steps)) if steps[i : i + 5] == stages]
    assert starts
    assert all(actions[i].value["nodes"] == actions[i + 2].value["nodes"] for i in starts)


# What the seed chooses


@pytest.mark.slow
def test_all_lets_each_seed_choose_a_few_families_that_are_possible(run: Any) -> None:
    chosen = [run(nemesis="all", time="1s", seed=seed).history.header.families for seed in range(16)]
    assert {len({*each} - {"maintenance"}) for each in chosen} == {1, 2, 3, 4}
    assert 8 < sum("maintenance" in each for each in chosen) < 16
    assert {name for each in chosen for name in each} == {
        "kill",
        "stop",
        "pause",
        "power",
        "throttle",
        "maintenance",
    }


@pytest.mark.slow
def test_the_seed_varies_everything_that_the_user_has_not_chosen(run: Any) -> None:
    free = {"nodes": None, "concurrency": None, "options": {"cache": 1000}}
    configs = [
        run(nemesis="none", time="0.1s", vary="all", seed=n, **free).history.header.config for n in range(24)
    ]
    assert {each["nodes"] for each in configs} == {1, 3, 5}
    assert {each["options"].get("segment") for each in configs} == {None, 10}
    assert {(each["keys"], each["options"].get("cache")) for each in configs} == {(2, None)}


@pytest.mark.slow
def test_the_printed_command_names_what_the_seed_has_chosen(tmp_path: Path) -> None:
    words = [
        "run",
        "--nemesis",
        "all",
        "--vary",
        "nodes",
        "--time",
        "2s",
        "--seed",
        "4",
        "--runs",
        str(tmp_path),
    ]
    repeat = next(
        line for line in command([*words, "--verbose"])[1].splitlines() if line.startswith("repeat")
    )
    assert "all" not in repeat.split() and "--vary" not in repeat


def test_an_unknown_setting_cannot_vary() -> None:
    assert "concurrency" in refused(["run", "--vary", "concurency"])


@pytest.mark.slow
def test_a_failure_is_shrunk_to_the_operation_and_the_setting_that_it_needs(run: Any, tmp_path: Path) -> None:
    options = {"defect": "loses", "segment": 10, "cache": 1}
    result = run(nemesis="maintenance", nodes=3, options=options, runs=tmp_path)
    out = printed(["shrink", str(result.folder), "--runs", str(tmp_path)], code=0).out
    assert "with the option segment = 10" in out and "cache" not in out
    assert "operation compact" in out or "operation: compact" in out
    assert "checkpoint" not in out
    assert "on 1 node instead of 3" in out
    again = sunder.replay(next(line for line in out.splitlines() if line.startswith("next")).split()[3])
    assert (again.reproduced, again.history.header.nodes) == (True, ("n1",))


# One command


def test_a_campaign_needs_exactly_one_thing_to_test() -> None:
    assert "--system NAME" in refused(["campaign"])


def test_a_campaign_for_a_named_database_uses_all_its_workloads() -> None:
    lines = printed(["campaign", "--system", "dynamo", "--budget", "1m", "--dry-run"]).out.splitlines()
    assert len(lines) == len(declaration.list_workloads(DATABASES["dynamo"]))
    assert all("nemesis=all" in line and "vary=all" in line for line in lines)


@pytest.mark.slow
def test_a_client_file_is_enough_for_a_campaign(file: Path, tmp_path: Path) -> None:
    ended = python("-m", "sunder", "campaign", "--client", file, "--dry-run", at=tmp_path)
    assert ended.stdout.startswith("system=tiny workload=register nemesis=all"), ended.stderr


def test_a_campaign_on_one_node_need_not_reach_the_maintenance_of_followers(run: Any) -> None:
    settings = resolve({"system": "etcd", "nodes": 1, "nemesis": "maintenance", "seed": 1})
    coverage = measure_coverage(settings, settings, run(nemesis="none", time="1s"))
    assert "maintenance: defragment" in coverage and "maintenance: move-leader" not in coverage


@pytest.mark.nightly
def test_a_campaign_is_not_green_before_it_has_reached_every_fault(file: Path, tmp_path: Path) -> None:
    settings = "{system: tiny, nemesis: all, vary: segment, nodes: 1, time: 30s, rate: 30}"
    (tmp_path / "short.yaml").write_text(f"defaults: {settings}\nseeds: 1\n")
    ended = python("-m", "sunder", "campaign", "short.yaml", "--plugin", file, at=tmp_path)
    assert (ended.returncode, "or without effect: fault" in ended.stdout) == (2, True), (
        ended.stdout + ended.stderr
    )
    campaign = json.loads((tmp_path / "runs/short/summary.json").read_text())
    assert "maintenance: compact" in campaign["reached"]
    settings = [
        sum(name.startswith("setting: segment=") for name in campaign[key]) for key in ("reached", "never")
    ]
    assert settings == [1, 1]
    assert "Maintenance" in (tmp_path / "runs/short/index.html").read_text()


# What a campaign makes of its jobs


@pytest.mark.parametrize(
    ("asked", "drawn", "verdict"),
    [("all", "kill,power", "valid"), ("all", "power", "unknown"), ("power,all", "kill,power", "unknown")],
)
def test_a_job_counts_although_its_seed_has_chosen_one_family_in_vain(
    run: Any, asked: str, drawn: str, verdict: str
) -> None:
    result = run(nemesis=drawn, time="2s")
    assert result.verdict == "unknown", "the disk is perfect, so a power loss has no effect"
    done = work(
        Request(settings=resolve({"system": "tiny", "nemesis": asked, **SMALL})), lambda *_, **__: result
    )
    assert (done.verdict, done.gaps, done.coverage["fault: power"]) == (verdict, ("fault:power",), 0)
    assert ("fault:kill" in done.proved) == (verdict == "valid")


@pytest.mark.slow
@pytest.mark.usefixtures("run")
def test_most_jobs_avoid_what_a_frequent_failure_needs(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "sunder.harness.campaign.campaign._now", lambda: "2026-01-01T00:00:00Z"
    )  # the first seed
    monkeypatch.setattr(unaimed, "JOBS_MAX", 200)
    faults = [{"at": "0.3s", "fault": "maintenance", "operation": "compact", "nodes": "n1", "repeated": True}]
    usual = {
        **SMALL,
        "time": "1s",
        "nemesis": None,
        "faults": faults,
        "dense": None,
        "options": {"defect": "loses"},
    }
    del usual["seed"]
    header = {"defaults": usual, "workers": 1}
    plan = unaimed.make_plan(
        plugins.system_in(str(file)), "1h", "sim", print, header=header, runs=str(tmp_path)
    )
    with closing(RunningCampaign(plan, resume=False)) as running:
        exposed = ["segment=10" in done.drawn for done in islice(running.results(), 28)]
        assert "avoided to get past a failure: segment=10 (" in message.text(
            conclusion.summarise_campaign(running)
        )
    assert 0 < sum(exposed[-16:]) <= 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("budget", "is_muted", "goes_on"), [("5m", False, False), ("5m", True, True), ("10m", False, True)]
)
def test_a_new_failure_ends_the_jobs_of_a_short_campaign_that_can_find_its_commit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, budget: str, is_muted: bool, goes_on: bool
) -> None:
    def run_jobs(queue: Any, *_: Any, go_on: Any, **__: Any) -> Any:
        failed = Result(
            verdict=sunder.Valid.INVALID, message="", fingerprints=("cart/lost",), path=str(plan.folder)
        )
        yield FinishedJob(queue.take(())[0], failed)
        assert go_on() == goes_on

    monkeypatch.setattr(Repository, "revision", lambda _: "aaa")
    plan = unaimed.make_plan("txdb", budget, "sim", print, runs=str(tmp_path))
    plan = replace(
        plan, repository=Repository(root=tmp_path, build="make"), notes={"cart/lost": Note(muted=is_muted)}
    )
    with closing(RunningCampaign(plan, resume=False, run_jobs=run_jobs)) as running:
        assert len([*running.results()]) == 1


@pytest.mark.nightly  # only these tests have the drivers
def test_the_seed_does_not_cut_the_power_with_a_setting_that_is_declared_unsafe(tmp_path: Path) -> None:
    (tmp_path / "nats-server").write_text("store_dir sync_interval")

    def list_intervals(seeds: int, **asked: str) -> set[str]:
        usual = {"system": "nats", "world": "lockstep", "options": {"release": str(tmp_path)}}
        drawn = (draw_settings(resolve({**usual, **asked, "seed": seed})) for seed in range(seeds))
        return {dict(each.options).get("sync_interval", "2m") for each in drawn if "power" in each.nemesis}

    assert list_intervals(24, nemesis="all", vary="sync_interval") == {"always"}
    assert list_intervals(4, nemesis="power", vary="sync_interval") == {"always"}
    assert list_intervals(1, nemesis="power") == {"2m"}, "the user has asked for it"
