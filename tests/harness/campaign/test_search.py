"""The rules of a campaign's search: dense rounds, the choice of worlds, and the failpoints that campaigns remember."""

import json
import re
import shutil
import sqlite3
import subprocess
import sys
from collections import Counter
from contextlib import closing
from itertools import chain, pairwise, takewhile
from pathlib import Path
from statistics import mode
from typing import Any
from unittest.mock import Mock

import pytest
from commands import ROOT, environment, printed, python, refused
from msgspec.structs import replace

import sunder
from sunder.harness.campaign import conclusion, unaimed
from sunder.harness.campaign.jobs import DATABASE, FinishedJob, Job
from sunder.harness.campaign.outcomes import message, summary
from sunder.harness.campaign.outcomes.database import Outcomes
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.worker import Request, work
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES, find_world
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import draw_settings
from sunder.history.history import History, Operation
from sunder.history.journal import read_journal

MS = 1_000_000


def run_dense(**more: Any) -> sunder.Result:
    usual = {
        "system": "txdb",
        "workload": "cas-register",
        "nodes": 3,
        "concurrency": 12,
        "keys": 3,
        "seed": 1,
    }
    return sunder.run(**{**usual, "nemesis": "partition,pause,kill", "time": "120s", "dense": True, **more})


@pytest.fixture(scope="module")
def result() -> sunder.Result:
    return run_dense()


@pytest.fixture(scope="module")
def history(result: sunder.Result) -> History:
    return result.history


def list_faults(history: History) -> list[Operation]:
    return [op for op in history.nemesis if not op.invoke.meta.get("heal")]


def list_requests(history: History, first_ns: int, last_ns: int) -> list[Operation]:
    return [
        op for op in history.client if isinstance(op.process, int) and first_ns <= op.invoke.time <= last_ns
    ]


# Dense rounds


@pytest.mark.slow
def test_a_correct_database_is_valid(result: sunder.Result) -> None:
    assert result.verdict == "valid"


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 3])
def test_the_schedule_of_a_dense_run_gives_the_same_history(seed: int) -> None:
    first = sunder.run(dense=True, nemesis="partition,kill", time="5s", seed=seed)
    assert [*sunder.replay(first).history.events] == [*first.history.events]


@pytest.mark.slow
def test_a_fault_costs_few_requests(history: History) -> None:
    usual = run_dense(dense=None, time="20s").history
    dense = [history, *(run_dense(seed=seed).history for seed in (2, 3))]  # seeds differ by a factor of two
    *costs, usual_cost = (len(each.client) / len(list_faults(each)) for each in (*dense, usual))
    assert sum(costs) / len(costs) < usual_cost / 4


def test_faults_aim_at_the_leader_and_at_the_last_victim(history: History) -> None:
    faults = list_faults(history)
    aims = Counter(op.invoke.meta.get("aim") for op in faults)
    assert aims["leader"] > len(faults) / 4 and aims["last victim"] > len(faults) / 32
    for first, then in pairwise(faults):
        if then.invoke.meta.get("aim") == "last victim" and "partition" not in (first.f, then.f):
            assert {*first.invoke.value["nodes"]} & {*then.invoke.value["nodes"]}


def test_every_member_leads_at_some_time(history: History) -> None:
    hit = (
        op.invoke.value.get("nodes", ()) for op in history.nemesis if op.invoke.meta.get("aim") == "leader"
    )
    assert {nodes[0] for nodes in hit if len(nodes) == 1} == {"n1", "n2", "n3"}


def test_the_lengths_of_faults_span_orders_of_magnitude(history: History) -> None:
    lengths = [
        b.invoke.time - a.invoke.time
        for a, b in pairwise(history.nemesis)
        if (a.f, b.f) == ("pause", "resume")
    ]
    assert max(lengths) > 50 * min(lengths)


def test_all_times_follow_the_election_timeout() -> None:
    words = "run --system etcd --dense --nemesis pause --seed 1 --dry-run --option"
    slow, fast = (printed([*words.split(), f"election_ms={ms}"]).out.count("pause") for ms in (1000, 100))
    assert fast > 5 * slow


def test_some_crashes_at_a_failpoint_come_at_once_and_others_wait_for_a_flush() -> None:
    words = "run --system etcd --dense --nemesis failpoint --time 20s --seed 1 --dry-run"
    holds = [*map(float, re.findall(r"kill-at-failpoint.* hold: ([\d.]+)s", printed(words.split()).out))]
    assert min(holds) < 0.02 and max(holds) > 0.5


def test_requests_are_sent_right_around_most_faults_and_heals(history: History) -> None:
    steps = [op.invoke.time for op in history.nemesis if op.f != "settle"]
    assert sum(bool(list_requests(history, at - 2 * MS, at + 2 * MS)) for at in steps) > len(steps) / 2


def test_a_victim_is_asked_for_the_write_that_it_has_just_missed(history: History) -> None:
    def is_asked(heal: Operation) -> bool:
        at_ns, [victim] = heal.invoke.time, heal.invoke.value["nodes"]
        writes = (op for op in history.client if op.type == "ok" and op.f != "get" and op.node != victim)
        missed = {op.key for op in writes if at_ns - 6 * MS <= op.end_ns <= at_ns}
        return any(
            (op.f, op.node) == ("get", victim) and op.key in missed
            for op in list_requests(history, at_ns - 6 * MS, at_ns)
        )

    heals = [op for op in history.nemesis if op.f == "resume"]
    assert sum(map(is_asked, heals)) > len(heals) / 6


def test_nodes_lose_power_right_after_they_have_acknowledged_a_write() -> None:
    history = run_dense(nemesis="power", time="80s").history
    acknowledged = {op.end_ns for op in history.client if op.type == "ok" and op.f != "get"}
    assert (
        sum(any(0 <= op.invoke.time - at < 1000 for at in acknowledged) for op in list_faults(history)) >= 3
    )


def test_some_victims_miss_one_write_and_others_a_backlog(history: History) -> None:
    writes = [op.end for op in history.client if op.type == "ok" and op.f != "get"]
    brief = (pair for pair in pairwise(history.nemesis) if pair[1].f in ("resume", "restart"))
    missed = [sum(fault.end < at < heal.index for at in writes) for fault, heal in brief]
    assert min(missed) <= 1 and max(missed) >= 16


def test_nodes_that_are_too_few_to_acknowledge_get_writes_and_then_lose_their_data() -> None:
    result = sunder.run(dense=True, workload="register", nemesis="partition,wipe", time="15s", seed=3)

    def is_cornered(cut: Operation, wipe: Operation) -> bool:
        [victim], requests = (
            wipe.invoke.value["nodes"],
            list_requests(result.history, cut.end_ns, wipe.invoke.time),
        )
        is_alone = sum(victim in link for link in cut.invoke.value["blocked"]) == 8
        return is_alone and sum((op.f, op.node) == ("put", victim) for op in requests) >= 3

    pairs = ((a, b) for a, b in pairwise(result.history.nemesis) if (a.f, b.f) == ("partition", "wipe"))
    assert any(is_cornered(*pair) for pair in pairs) and result.verdict == "valid"


def test_weather_makes_some_requests_slow_and_lets_none_fail() -> None:
    calm, rough = (
        sunder.run(
            weather=each, workload="register", nemesis="none", options="r=3", nodes=3, time="2s", seed=1
        )
        for each in (False, True)
    )
    usual, slow = (
        sum(op.f == "get" and op.end_ns - op.invoke.time > 3 * MS for op in each.history.client)
        for each in (calm, rough)
    )
    assert slow > 2 * usual and {op.type for op in rough.history.client} == {"ok"}


# Rotations


@pytest.fixture(scope="module")
def rotation() -> History:
    return run_dense(nemesis="partition,kill", time="1s", keys=30).history


def list_turns(history: History) -> list[tuple[Operation, str]]:
    """Returns the partitions of the first round, each with the node that it cuts off."""
    steps = takewhile(lambda op: op.f != "settle", history.nemesis)
    return [(op, mode(chain(*op.invoke.value["blocked"]))) for op in steps if op.f == "partition"]


def test_a_rotation_takes_each_node_away_in_turn(rotation: History) -> None:
    assert {node for _, node in list_turns(rotation)} == {"n1", "n2", "n3"}


def test_a_new_majority_is_asked_for_the_latest_write_before_it_gets_another(rotation: History) -> None:
    def is_asked(turn: Operation, away: str) -> bool:
        written = [
            op.key for op in rotation.client if op.f != "get" and op.type == "ok" and op.index < turn.end
        ]
        later = list_requests(rotation, turn.end_ns + 20 * MS, rotation.last_ns)
        first = next(op for op in later if op.node != away)
        return first.f == "get" and first.key in written[-3:]

    turns = list_turns(rotation)
    assert sum(is_asked(*each) for each in turns) > len(turns) / 2


def test_a_node_that_was_just_cut_off_gets_writes(rotation: History) -> None:
    left = (
        [
            op.node for op in list_requests(rotation, turn.end_ns, turn.end_ns + 100_000) if op.f != "get"
        ].count(node)
        for turn, node in list_turns(rotation)
    )
    assert max(left) >= 2


def test_the_node_that_two_majorities_share_crashes_at_a_moment() -> None:
    words = "run --system etcd --dense --nemesis partition,kill,failpoint --time 20s --seed 1 --dry-run"
    assert re.search(r"kill-at-failpoint.*any moment.*\n.*partition", printed(words.split()).out)


def test_a_crashed_pivot_comes_back_only_after_the_turn_so_that_nobody_can_repair_it() -> None:
    words = "run --system etcd --dense --nemesis partition,power,failpoint --time 100s --seed 1 --dry-run"
    plan = printed(words.split()).out
    assert plan.count("any moment") > 10 and not re.search(r"any moment.*\n.*restart", plan)


@pytest.mark.parametrize("more", ["--rounds 1", "--outage-max 3s", "--time 2h"])
def test_what_needs_a_steady_load_is_refused(more: str) -> None:
    assert "--dense" in refused(["run", "--dense", *more.split()])


# Liveness

STORE = '''
import sunder

S = 10**9


class Server:
    """All nodes share one disk. A restarted node reports an old position for five seconds."""

    def __init__(self, database, runtime):
        self.database, self.runtime, self.values = database, runtime, database.disk
        self.ready_ns = runtime.clock.mono_ns() + 5 * S * bool(self.values and database.says)

    async def start(self):
        self.runtime.spawn(self.work(), name="work")

    async def work(self):
        while True:
            self.database.beats[self.runtime.node] = max(self.database.beats.values(), default=0) + 1
            if self.runtime.clock.mono_ns() < self.ready_ns:
                self.runtime.log(self.database.says.format(self.database.beats[self.runtime.node]))
            await self.runtime.sleep(S // 10)

    async def http(self, request):
        method, key, _ = request.split(b" ", 2)
        beats = self.database.beats.values()
        if method == b"PUT" and self.database.needs_all and max(beats) - min(beats) > 3:
            if self.runtime.clock.mono_ns() > self.database.since * S:
                return b"HTTP/1.1 %d Busy\\r\\n\\r\\n" % self.database.status
        if method == b"PUT":
            self.values[key] = request.partition(b"\\r\\n\\r\\n")[2]
        position = len(self.values) - (self.runtime.clock.mono_ns() < self.ready_ns)
        return b"HTTP/1.1 200 OK\\r\\n\\r\\n" + (b"%d" % position if key == b"/" else self.values.get(key, b""))


class Client(sunder.Client):
    is_on_this_machine = False

    async def open(self, node): ...

    async def read(self, key):
        return await self.ask(f"GET /{key} HTTP/1.1\\r\\n\\r\\n") or None

    async def write(self, key, value):
        await self.ask(f"PUT /{key} HTTP/1.1\\r\\n\\r\\n{value}")

    async def digest(self):
        position = int(await self.read(""))
        return position, f"{position} keys"

    async def ask(self, request):
        answer = await self.transport.request(request.encode(), S)
        if b"503" in answer[:13]:
            raise sunder.Definite("no quorum")
        if b"504" in answer[:13]:
            raise sunder.Indefinite("timed out")
        return answer.partition(b"\\r\\n\\r\\n")[2]


class Claim(sunder.Tolerance):
    @property
    def fails_over(self):
        return self.database.claims


class Shared(sunder.Database, sunder.Simulated):
    tolerance = Claim()
    claims = sunder.option("whether it guarantees a failover", True)
    needs_all = sunder.option("whether writes need all nodes", False)
    since = sunder.option("the second from which they do", 0)
    status = sunder.option("how a write fails then", 503)
    says = sunder.option("what a node logs while it is behind", "")

    def simulate(self, node, nodes, runtime):
        vars(self).setdefault("disk", {})
        vars(self).setdefault("beats", {})
        return Server(self, runtime)
'''


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("search") / "shared_store.py"
    path.write_text(STORE)
    return path


@pytest.fixture
def run(store: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(DATABASES, "data", dict(DATABASES.data))
    monkeypatch.setenv("SUNDER_PLUGINS", "")
    return lambda **more: sunder.run(
        client=str(store), world="sim", nodes=3, seed=1, recovery_time="10s", **more
    )


@pytest.mark.parametrize(
    ("options", "verdict"),
    [
        ("needs_all=true", "invalid"),
        ("needs_all=true,status=504", "invalid"),
        ("needs_all=true,since=1", "invalid"),  # a later turn stalls, and is repeated in a settled cluster
        ("needs_all=false", "valid"),
        ("needs_all=true,claims=false", "valid"),
    ],
)
def test_the_others_must_serve_while_one_node_is_away(run: Any, options: str, verdict: str) -> None:
    result = run(dense=True, nemesis="pause", time="1s", options=options)
    assert result.verdict == verdict, result
    assert ("No failover: while only n" in sunder.check(result.history).message) == (verdict == "invalid")


@pytest.mark.parametrize(
    ("line", "known", "verdict"),
    [
        ("installed the snapshot at 7", None, "invalid"),
        ("installed the snapshot at 7", "installed the snapshot", "valid"),
        ("installed the snapshot of shard {}", None, "valid"),
        ("waiting until a snapshot is installed", None, "valid"),
    ],
)
def test_work_without_progress_is_a_finding_although_the_member_recovers(
    run: Any, line: str, known: str | None, verdict: str
) -> None:
    faults = [{"at": "1s", "fault": "kill", "nodes": "n2", "for": "0.5s"}, {"at": "2s", "fault": "settle"}]
    result = run(faults=faults, time="4s", options={"says": line}, known_lines=known)
    assert result.verdict == verdict, result
    assert ("Work without progress: n2 logged" in result.message) == (verdict == "invalid")


# The campaign


@pytest.mark.slow
def test_each_kind_of_fault_gets_its_share() -> None:
    words = ["run", "--nemesis", "all", "--vary", "all", "--dense", "--time", "1s", "--dry-run", "--seed"]
    plans = [printed([*words, str(seed)]).out for seed in range(40)]
    assert sum("partition" in plan for plan in plans) >= 15
    assert all(any(kind in plan for plan in plans) for kind in ("kill", "pause", "power", "wipe", "stop"))
    assert sum("power" in plan for plan in plans) >= 24  # most crashes of rotations


@pytest.mark.slow
def test_the_values_of_a_setting_take_turns_and_most_jobs_have_weather() -> None:
    asked = {"system": "txdb", "dense": True, "vary": "all"}
    drawn = [draw_settings(resolve({**asked, "seed": seed})) for seed in range(12)]
    assert Counter(each.concurrency for each in drawn) == {5: 2, 15: 6, 30: 4}
    assert Counter(each.weather for each in drawn) == {True: 9, None: 3}


def test_workloads_share_the_time_of_a_campaign_although_their_jobs_cost_differently() -> None:
    plan = unaimed.make_plan("etcd", "1h", "lockstep", print)
    queue, spent = Queue([*plan.jobs().values()], plan.shares), Counter[str]()
    while spent.total() < 3000:
        job, _ = queue.take(()) or pytest.fail("the jobs have run out")
        queue.charge(job, seconds := 100 if job.settings.workload == "api" else 10)
        spent[job.settings.workload] += seconds
    assert spent == {workload: round(3000 * share) for (_, workload), share in plan.shares.items()}


def test_containers_get_only_their_share_although_several_workers_are_free(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for world in ("docker", "lockstep"):
        monkeypatch.setattr(find_world(world), "why_unavailable", staticmethod(lambda: ""))
    monkeypatch.setattr(unaimed, "count_cores", lambda: 2)
    plan = unaimed.make_plan("etcd", "20m", None, print)
    queue = Queue([*plan.jobs().values()], plan.shares)
    taken = [queue.take((), eager=True) for _ in range(100)]
    assert 5 <= [each and each[0].settings.world for each in taken].count("docker") <= 15


def test_a_short_campaign_leaves_out_a_heavy_workload_and_names_the_budget_that_it_needs() -> None:
    words = ["campaign", "--system", "etcd", "--world", "lockstep", "--dry-run", "--budget"]
    short = printed([*words, "5s"])
    assert "workload=api" not in short.out and "the workload api is not tested" in short.err
    assert "workload=api" in printed([*words, short.err.split("--budget")[1].split()[0]]).out


def test_the_summary_of_a_campaign_names_the_workloads_that_it_left_out(tmp_path: Path) -> None:
    plan = unaimed.make_plan("etcd", "5s", "lockstep", print)
    with closing(Outcomes(tmp_path / "c.sqlite")) as outcomes:
        campaign = outcomes.begin("2026-01-01", None, 1)
        summary = conclusion.summarise_campaign(
            Mock(plan=plan, outcomes=outcomes, campaign=campaign, left=1, untested={})
        )
    assert "workloads left out: api" in message.markdown(summary)


@pytest.mark.slow
def test_the_page_of_a_campaign_counts_its_faults(tmp_path: Path) -> None:
    (tmp_path / "campaign.yaml").write_text(
        "{seeds: 2, workers: 1, defaults: {dense: true, nemesis: pause, time: 15s, nodes: 3}}"
    )
    assert python("-m", "sunder", "campaign", "campaign.yaml", at=tmp_path).returncode == 0
    runs = [sunder.run(dense=True, nemesis="pause", time="15s", nodes=3, seed=seed) for seed in (1, 2)]
    pauses = sum(len(list_faults(each.history)) for each in runs)
    assert (
        json.loads((tmp_path / "runs/campaign/summary.json").read_text())["counts"]["fault: pause"] == pauses
    )
    assert f"pause ({pauses})" in (tmp_path / "runs/campaign/index.html").read_text()


@pytest.mark.nightly
@pytest.mark.docker
def test_a_campaign_counts_backups_that_are_the_only_faults_of_a_job(tmp_path: Path) -> None:
    usual = "{system: etcd, world: lockstep, nemesis: backup, nodes: 1, rate: 20, time: 4s}"
    (tmp_path / "campaign.yaml").write_text(f"{{seeds: 1, again: 0, defaults: {usual}}}")
    assert python("-m", "sunder", "campaign", "campaign.yaml", at=tmp_path).returncode == 0
    assert json.loads((tmp_path / "runs/campaign/summary.json").read_text())["counts"]["fault: backup"] >= 1


@pytest.mark.docker
def test_a_campaign_runs_in_lockstep_with_a_share_in_containers_and_says_so() -> None:
    said = printed(["campaign", "--system", "etcd", "--dry-run"])
    assert "world=lockstep" in said.out and "world=docker" not in said.out.splitlines()[0]
    assert "world=lockstep" not in said.out.splitlines()[-1] and "% of the time" in said.out.splitlines()[-1]
    assert "most jobs run in lockstep" in said.err
    assert "lockstep" not in printed(["campaign", "--system", "etcd", "--world", "docker", "--dry-run"]).out


@pytest.fixture
def place(tmp_path: Path) -> Path:
    shutil.copy(ROOT / "tests/harness/worlds/lockstep/tiny_store.py", tmp_path)
    return tmp_path


@pytest.mark.nightly
@pytest.mark.docker
def test_a_database_that_lockstep_cannot_run_gets_containers(place: Path) -> None:
    unmodelled = "before=python3 -c 'import ctypes; ctypes.CDLL(None).syscall(321)'"
    # A short budget would cut the smoke test off on a busy machine. So end the campaign at its first job.
    words = [sys.executable, "-m", "sunder", "campaign", "--client", "tiny_store.py", "--option", unmodelled]
    with subprocess.Popen(
        words, cwd=place, env=environment(COLUMNS="500"), stderr=subprocess.PIPE, text=True
    ) as process:
        told = "".join(takewhile(lambda line: "; running " not in line, process.stderr or ()))
        process.terminate()
        process.communicate()
    assert "none can run in lockstep" in told and "system call 321" in told


@pytest.mark.nightly
def test_the_next_campaign_in_lockstep_prefers_the_failpoints_that_were_hit_least(place: Path) -> None:
    usual = "{system: tiny, world: lockstep, nemesis: failpoint, vary: keys, nodes: 1, concurrency: 3, dense: true, time: 4s}"
    (place / "campaign.yaml").write_text(f"{{seeds: 1, again: 0, defaults: {usual}}}")
    words = ("-m", "sunder", "campaign", "campaign.yaml", "--plugin", "tiny_store.py")
    python(*words, at=place)
    counts = json.loads((place / "runs/campaign/summary.json").read_text())["counts"]
    known = {name.removeprefix("failpoint: ") for name in counts if name.startswith("failpoint: ")}
    with closing(sqlite3.connect(place / "runs/campaign/campaign.sqlite")) as database, database:
        database.executemany(
            "INSERT INTO coverage VALUES (1, ?, 1000)", [(f"failpoint: worn{n}",) for n in range(50)]
        )
    python(*words, at=place)
    first, second = (
        json.loads(each.read_text()) for each in sorted(place.glob("runs/campaign/tiny-*/2*/settings.json"))
    )
    with closing(Outcomes(place / "runs/campaign" / DATABASE)) as outcomes:
        green = replace(outcomes.select("campaign = 2")[0], verdict=sunder.Valid.VALID)
    assert summary.replay_command(place / "runs/campaign", green, {}).startswith("sunder replay ")
    assert known and not first.get("failpoints") and {*second["failpoints"][: len(known)]} <= known


@pytest.mark.parametrize(
    ("world", "jobs", "adds"),
    [("lockstep", 7, False), ("lockstep", 8, True), ("lockstep", 48, False), ("sim", 8, False)],
)
def test_jobs_add_a_fault_that_the_campaign_has_not_reached(
    tmp_path: Path, world: str, jobs: int, adds: bool
) -> None:
    def choose(seed: int) -> Settings:
        return resolve({"world": world, "nemesis": "all", "vary": "keys", "seed": seed})

    passed = sunder.Result(verdict=sunder.Valid.VALID, message="")
    with closing(Outcomes(tmp_path / DATABASE)) as outcomes:
        for reached in (1, 0):  # the first campaign proves nothing for the second
            campaign = outcomes.begin("2026-01-01", None, jobs)
            for seed in range(jobs):
                outcomes.record(
                    campaign, FinishedJob(Job(choose(seed)), passed, coverage={"fault: throttle": reached})
                )
    execute = Mock(side_effect=RuntimeError)
    for seed in range(5):
        work(Request(settings=choose(seed), runs=str(tmp_path)), execute)
    assert (sum("throttle" in each.args[0].nemesis for each in execute.call_args_list) == 5) == adds


@pytest.mark.nightly
@pytest.mark.parametrize("world", ["lockstep", pytest.param("docker", marks=pytest.mark.docker)])
def test_a_thread_is_held_across_a_fault_and_its_heal(place: Path, world: str) -> None:
    (place / "faults.yaml").write_text(
        "- {at: 0.2s, fault: hold-at-failpoint, nodes: n1, failpoint: before sync log, hold: 5s, lasting: true}\n"
        "- {at: 0.6s, fault: pause, nodes: n1, for: 0.3s}"
    )
    words = f"run --client tiny_store.py --world {world} --nodes 1 --rate 20 --time 10s --faults faults.yaml --seed 1"
    python("-m", "sunder", *words.split(), at=place)
    history = read_journal((place / "runs/latest/history.jsonl.gz").read_bytes())
    hold, _, heal = history.nemesis[:3]
    served_ns = min(op.end_ns for op in history.client if op.type == "ok" and op.index > hold.end)
    assert hold.value["verified"] and heal.f == "resume"
    assert heal.end_ns < hold.invoke.time + 5000 * MS < served_ns
