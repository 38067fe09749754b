"""A job is judged as far as it got, however it ends. The budget holds, and a campaign without a passed job is not green."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import fake_runner
import pytest
from commands import printed
from dask_machines import machines
from small_campaigns import campaign
from waiting import wait_for

from sunder.harness.campaign import begun_jobs, pool, unaimed
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.worker import Request, work
from sunder.harness.common import cpu_clock, screen
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.results.recording import Recording

DATABASE = '''
import json, os, pathlib, sunder

BUG, THEN = os.environ["BUG"], os.environ.get("THEN")

class Server:
    """One node with a log. After its second restart, it does what THEN says."""

    def __init__(self, runtime):
        self.disk = runtime.disk

    async def start(self):
        self.disk.append("starts", b".")
        if THEN and len(self.disk.read("starts")) > 2:
            with open("stuck", "a") as file:
                file.write(".")
            while THEN == "spins":
                pass
            os._exit(3)
        lines = self.disk.read("log").splitlines() if "log" in self.disk.names() else []
        self.data = dict(map(json.loads, {"drops-last": lines[:-1], "drops-all": []}.get(BUG, lines)))

    async def http(self, request):
        key, value = json.loads(request.partition(b"\\r\\n\\r\\n")[2] or '["", null]')
        if value is not None:
            self.data[key] = value
            self.disk.append("log", json.dumps([key, value]).encode() + b"\\n")
        body = json.dumps(self.data.get(key)).encode()
        return b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n" % len(body) + body

    def exposition(self):
        return b""

    async def stop(self):
        pass

class Client(sunder.Client):
    is_on_this_machine = False

    async def open(self, node):
        pass

    async def ask(self, *words):
        body = json.dumps(words).encode()
        request = b"POST / HTTP/1.1\\r\\nContent-Length: %d\\r\\n\\r\\n" % len(body) + body
        return json.loads((await self.transport.request(request, 10**9)).partition(b"\\r\\n\\r\\n")[2])

    async def read(self, key):
        return await self.ask(key, None)

    async def write(self, key, value):
        await self.ask(key, value)

class Forgetful(sunder.Database, sunder.Simulated):
    def simulate(self, node, nodes, runtime):
        return Server(runtime)
'''

CAMPAIGN = """
{systems: forgetful, worlds: sim, seeds: 1, shrink: false, again: 0, workers: 1, defaults: {nodes: 1, time: 6s, rate: 30,
 keys: 8, faults: [{at: 1s, fault: kill, nodes: n1, for: 0.1s}, {at: 5s, fault: kill, nodes: n1, for: 0.1s}]}}
"""
COMMAND = ["campaign", "night.yaml", "--plugin", "forgetful.py"]
FOLDER = Path("runs/night")

IMPATIENT = """
import os
from sunder.harness.campaign import campaign, pool
from sunder.harness.cli.main import main
pool.END_SECONDS, pool.STOP_ATTEMPTS = 0.1, 0
is_stuck = lambda: os.path.exists("stuck")
{}
main()
"""
"""Runs the command line. The test adds a line that lets some time be over as soon as the node spins."""

ENDS = {
    "budget": "campaign.RunningCampaign.search_start = property(lambda _: 0 if is_stuck() else 1e18)",
    "limit": "pool.CpuClock = lambda _: lambda: 1e9 if is_stuck() else 0",
}


@pytest.fixture(autouse=True)
def _files(alone: Path) -> None:
    Path("forgetful.py").write_text(DATABASE)
    Path("night.yaml").write_text(CAMPAIGN)


def start(*words: str, end: str = "", **variables: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", IMPATIENT.format(ENDS.get(end, "")), *COMMAND, *words]
    return subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE, text=True)


def finish(process: subprocess.Popen[str], code: int) -> str:
    out, _ = process.communicate()
    assert process.returncode == code, out
    return out


@pytest.mark.parametrize(
    "end",
    [
        *(pytest.param(each, marks=pytest.mark.slow) for each in ("budget", "SIGKILL")),
        *(pytest.param(each, marks=pytest.mark.nightly) for each in ("limit", "SIGTERM", "crash")),
    ],
)
def test_a_campaign_is_red_if_its_job_is_stopped_after_the_proof(end: str) -> None:
    process = start(end=end, BUG="drops-all", THEN="exits" if end == "crash" else "spins")
    if end.startswith("SIG"):
        wait_for(Path("stuck").exists)
        process.send_signal(signal.Signals[end])
    if end == "SIGKILL":
        finish(process, -signal.SIGKILL)
        process = start("--resume", BUG="none")
    assert (out := finish(process, 1)).startswith("INVALID  night shows 1 failed run.")
    assert " via n1 " in out and " via n1 " in (FOLDER / "index.html").read_text(), "both show the witness"
    assert Path("stuck").read_text() == ".", "the seed must not run again"
    assert 'failures="1"' in (FOLDER / "junit.xml").read_text()
    [found] = json.loads((FOLDER / "summary.json").read_text())["bugs"]
    assert (FOLDER / found["report"]).is_file()


@pytest.mark.nightly
@pytest.mark.parametrize("end", ENDS)
def test_a_stopped_job_without_a_proof_is_unfinished_until_it_is_resumed(end: str) -> None:
    assert "tested nothing" in finish(start(end=end, BUG="none", THEN="spins"), 2)
    assert 'errors="1"' in (FOLDER / "junit.xml").read_text()
    assert "Unfinished, with no failure so far" in (FOLDER / "index.html").read_text()
    assert "1 of 1 job passed." in finish(start("--resume", BUG="none"), 0)


@pytest.mark.slow
@pytest.mark.usefixtures("fake_workers")
def test_an_unfinished_job_does_not_make_the_campaign_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    def clock() -> float:
        return 1e9 if Path("notes").exists() and " 16 " in Path("notes").read_text() else 0

    monkeypatch.setattr(pool, "CpuClock", lambda _: clock)
    assert "1 of 1 job passed; 1 job hung, or ran too long." in campaign("seeds: [1, 16]").out


@pytest.mark.nightly
def test_a_configuration_whose_jobs_all_hang_is_unknown_for_this_reason() -> None:
    out = finish(start(end="limit", BUG="none", THEN="spins"), 2)
    assert "a node or client may hang" in out and "did not run" not in out
    [job] = json.loads((FOLDER / "summary.json").read_text())["unfinished"]
    assert (FOLDER / job["run"] / "report.html").is_file()


@pytest.mark.nightly
def test_a_stopped_campaign_judges_the_jobs_of_other_machines(alone: Path) -> None:
    variables = {"BUG": "drops-all", "THEN": "spins"}
    with machines(alone, SUNDER_PLUGINS=str(alone / "forgetful.py"), **variables) as dask:
        dask.worker()
        process = start("--cluster", dask.address, **variables)
        wait_for(Path("stuck").exists)
        process.terminate()
        assert finish(process, 1).startswith("INVALID  night shows 1 failed run.")


@pytest.mark.slow
def test_an_error_of_the_harness_does_not_hide_an_earlier_proof() -> None:
    def trip(settings: Settings, folder: Path) -> None:
        run_settings(settings, folder=folder)
        raise RuntimeError("tripped")

    weak = resolve(
        {
            "seed": 1,
            "workload": "register",
            "checkers": "linearizability",
            "options": "r=1,w=1",
            "nemesis": "none",
            "time": "1s",
            "keys": 1,
        }
    )
    result = work(Request(settings=weak, runs=str(FOLDER)), trip).result
    assert result.verdict == "invalid" and "tripped" in result.error


def test_the_run_of_a_killed_job_still_names_its_release() -> None:
    Path("old").mkdir()
    job = Job(resolve({"system": "etcd", "seed": 1, "options": {"release": "old"}}))
    run = Recording.begin(job.settings, campaign=str(FOLDER)).folder
    fake_runner.run(job.settings, folder=run)
    begun_jobs.remember(FOLDER, job, run)
    assert [done.job for done in begun_jobs.judge_all(FOLDER, {job.key: job})] == [job]
    assert (run / "results.json").is_file() and '"release"' in (run / "settings.json").read_text()
    (run / "report.html").unlink()  # as if it was killed a little later
    begun_jobs.remember(FOLDER, job, run)
    assert [*begun_jobs.judge_all(FOLDER, {})] and (run / "report.html").is_file()


@pytest.mark.nightly
def test_a_muted_bug_does_not_hide_a_worse_one_that_fails_every_job() -> None:
    Path("night.yaml").write_text(CAMPAIGN.replace("seeds: 1, shrink: false", "seeds: 3"))
    finish(start(BUG="drops-last"), 1)
    printed(
        [
            "bugs",
            "night.yaml",
            *(each["id"] for each in json.loads((FOLDER / "summary.json").read_text())["bugs"]),
            "--mute",
        ]
    )
    assert "no job passed, and known failures may hide new ones" in finish(start(BUG="drops-all"), 2)


@pytest.mark.slow
def test_preparation_is_shown_and_ends_with_the_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("endless.py").write_text("import time\ntime.sleep(3600)")
    monkeypatch.setattr(screen, "PLAIN_SECONDS", 0)
    monkeypatch.setattr(screen, "BEAT_SECONDS", 0.01)
    told = campaign("seeds: 1", "--plugin", "endless.py", "--budget", "1s", code=254).err
    assert "of 1s] preparing: loading endless.py" in told and "so nothing was tested" in told


def test_a_smoke_test_that_takes_too_long_leaves_the_jobs_in_simulated_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(unaimed, "run_settings", lambda *_, **__: time.sleep(3600))
    plan = unaimed.make_plan("etcd", "3m", None, print, smoke_test_seconds=0.01)
    assert {each.world for each in plan.configurations} == {"lockstep"}


def test_waiting_for_a_core_counts_for_no_limit_but_a_deadlock_does(monkeypatch: pytest.MonkeyPatch) -> None:
    wall = cpu = 0.0
    monkeypatch.setattr(cpu_clock, "time", SimpleNamespace(monotonic=lambda: wall))
    monkeypatch.setattr(cpu_clock, "read_cpu_seconds", lambda _: cpu)
    monkeypatch.setattr(os, "getloadavg", lambda: (999, 0, 0))
    clock, share = cpu_clock.CpuClock([1]), cpu_clock.CpuShare()
    clock()
    wall, cpu = 440, 6
    assert clock() == 6
    share.measure()
    assert share.explain_delay().startswith("the machine is busy: sunder gets only 1% ")
    for waits, expected in ((True, 6.01), (False, 6.01 + cpu_clock.STEP_SECONDS)):
        monkeypatch.setattr(cpu_clock, "is_runnable", Mock(return_value=waits))
        wall, cpu = wall + cpu_clock.STEP_SECONDS, cpu + 0.01
        assert clock() == pytest.approx(expected)


def test_the_cpu_time_of_a_process_includes_its_running_children() -> None:
    with subprocess.Popen(["timeout", "600", "sh", "-c", "while :; do :; done"]) as parent:
        try:
            wait_for(lambda: cpu_clock.read_cpu_seconds(parent.pid) > 0.05)
            wait_for(lambda: cpu_clock.is_runnable(parent.pid))
        finally:
            parent.terminate()
