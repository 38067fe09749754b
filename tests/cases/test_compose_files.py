"""The compose file holds during faults, and the end of every process counts."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import yaml
from case_folders import Case, copy_case, select_obligations
from containers import needs_compose

from sunder.harness.common import exits
from sunder.history.history import Operation
from sunder.history.journal import read_journal
from sunder.timeline.observations import list_exits

pytestmark = needs_compose

LIVE = (pytest.mark.docker, pytest.mark.nightly)
in_both_worlds = pytest.mark.parametrize(
    "world", [pytest.param(each, marks=LIVE) for each in ("docker", "lockstep")]
)

RUN = "run --compose compose.yaml --seed 1 --rate 15 --concurrency 3 --keys 3 --recovery-time 5s"


def judge(case: Case, world: str, faults: str, seconds: int = 6, **variables: str) -> dict[str, Any]:
    line = f"{RUN} --client client.py --world {world} --time {seconds}s --faults '[{faults}]'"
    return case.judge(line.replace("--keys 3", "--keys 16") if "nodes: all" in faults else line, **variables)


def change(case: Case, service: str, **settings: Any) -> None:
    """Changes or adds a service. None removes a setting."""
    file = case.folder / "compose.yaml"
    services = yaml.safe_load(file.read_text())["services"]
    merged = {**services.get(service, {"image": "${BASE}"}), **settings}
    services[service] = {key: value for key, value in merged.items() if value is not None}
    file.write_text(yaml.safe_dump({"services": services}))


def read_faults(case: Case) -> Sequence[Operation]:
    return read_journal(case.folder / "runs/latest/history.jsonl.gz").nemesis


def edit(case: Case, old: str, new: str) -> None:
    file = case.folder / "server.py"
    file.write_text(file.read_text().replace(old, new))


# Stops

STOP = "{at: 1s, fault: stop, nodes: all, for: 1s}"


@in_both_worlds
def test_a_stop_has_the_signal_and_the_grace_period_of_the_file(tmp_path: Path, world: str) -> None:
    case = copy_case(tmp_path, "slow-orderly-stop")
    edit(case, "SIGTERM", "SIGINT")
    change(case, "db", stop_signal="SIGINT")
    result = judge(case, world, STOP, 26)
    assert result["verdict"] == "valid", result["message"]
    assert "saved" in (tmp_path / "runs/latest/nodes/db.log").read_text()


@pytest.mark.docker
@pytest.mark.nightly
@pytest.mark.parametrize(
    ("grace", "status", "reason"),
    [("4m", "met", ""), ("2s", "broken", "Lost write"), (None, "open", "sunder killed db 16 s after")],
)
def test_a_kill_after_a_stop_counts_only_if_the_file_asks_for_it(
    tmp_path: Path, grace: str | None, status: str, reason: str
) -> None:
    case = copy_case(tmp_path, "slow-orderly-stop")
    edit(case, "sleep(20)", "sleep(200)")
    change(case, "db", stop_grace_period=grace)
    result = judge(case, "lockstep", STOP.replace("at: 1s", "at: 4s"))
    assert reason in select_obligations(result, status)["linearizability"]
    assert ("no orderly stop of db" in str(select_obligations(result, "open"))) == (status != "met")


@pytest.mark.docker
@pytest.mark.nightly
def test_services_stop_in_reverse_order_and_run_their_hooks(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "seed-must-start-first")
    hooks = {
        name: [{"command": ["bash", "-c", f"sleep 1; : >/dev/tcp/db1/8000 && echo {name} >/proc/1/fd/1"]}]
        for name in ("post_start", "pre_stop")
    }
    change(case, "db2", **hooks)
    assert judge(case, "docker", STOP, 12)["verdict"] == "valid"
    assert (tmp_path / "runs/latest/nodes/db2.log").read_text().count("post_start\n") == 2
    assert "pre_stop" in (tmp_path / "runs/latest/nodes/db2.log").read_text()


# Restarts

KILL = "{at: 1s, fault: kill, nodes: all, for: 1s}"


@in_both_worlds
def test_a_node_restarts_after_its_seed_even_if_its_own_heal_comes_first(tmp_path: Path, world: str) -> None:
    later = "{at: 9s, fault: kill, nodes: all}, {at: 10s, fault: restart, nodes: db2}, {at: 12s, fault: restart, nodes: db1}"
    result = judge(copy_case(tmp_path, "seed-must-start-first"), world, f"{KILL}, {later}", 20)
    assert result["verdict"] == "valid", result["message"]
    assert "ended its process twice" in select_obligations(result, "met")["node:db2"]


@pytest.mark.docker
@pytest.mark.nightly
def test_a_crash_after_a_start_against_the_file_proves_nothing(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "seed-must-start-first")
    edit(case, "sleep(4)", 'sleep(80 if os.path.exists("/tmp/values") else 0)')
    result = judge(case, "lockstep", KILL)
    assert "in spite of `depends_on`" in select_obligations(result, "open")["node:db2"]


@in_both_worlds
def test_a_kill_keeps_a_node_down_that_was_about_to_restart(tmp_path: Path, world: str) -> None:
    case = copy_case(tmp_path, "seed-must-start-first")
    change(case, "db2", restart="always", depends_on=None)
    edit(case, "sleep(4)", "sleep(0)")
    faults = "{at: 1s, fault: kill, nodes: all}, {at: 2s, fault: restart, nodes: db2}, {at: 9s, fault: kill, nodes: db2}"
    judge(case, world, faults, 18)
    _, _, kill, heal, *_ = read_faults(case)
    ended = list_exits(read_journal(tmp_path / "runs/latest/history.jsonl.gz"))
    times = [each.at_ns for each in ended if each.how == "exit status 1"]
    assert times and not [each for each in times if kill.end_ns + 10**9 < each < heal.invoke.time]


@in_both_worlds
def test_a_health_check_must_pass_again_and_deviations_are_named(tmp_path: Path, world: str) -> None:
    case = copy_case(tmp_path, "seed-must-start-first")
    edit(case, "sleep(4)", "sleep(0)")
    edit(case, "import ", 'print(file=open("/tmp/starts", "a"), flush=True)\nimport ')
    check = {"test": "[ $$(wc -l </tmp/starts) = 1 ]", "interval": "1s"}
    how = {"condition": "service_healthy", "restart": True, "required": False}
    change(case, "db2", healthcheck=check, depends_on={"db1": how})
    faults = "{at: 1s, fault: stop, nodes: db1, for: 6s}, {at: 2s, fault: kill, nodes: db2, for: 1s}"
    result = judge(case, world, faults, 10)
    assert "its health check passed before" in select_obligations(result, "open")["node:db2"]
    assert "node:db1" in select_obligations(result, "met")
    assert "in spite of `restart: true`" in str(result) and "in spite of `required: false`" in str(result)


# New addresses

MOVE = "{at: 2s, fault: new-address, nodes: db1, for: 1s}"


@in_both_worlds
def test_names_clients_and_partitions_follow_a_new_address(tmp_path: Path, world: str) -> None:
    case = copy_case(tmp_path, "seed-must-start-first")
    edit(case, "sleep(4)", "sleep(0)")
    cut = "{at: 1s, fault: partition, blocked: [db1>db2], for: 7s}"
    again = "{at: 10s, fault: stop, nodes: db1}, {at: 11s, fault: restart, nodes: db1, new_address: true}"
    result = judge(case, world, f"{cut}, {MOVE}, {again}", 15)
    assert result["verdict"] == "valid", result["message"]
    first, second, same, third = (
        op.value[when]["addresses"]["db1"]
        for op in read_faults(case)
        for when in ("before", "after")
        if "addresses" in op.value[when]
    )
    assert second == same and len({first, second, third}) == 3


@pytest.mark.docker
@pytest.mark.nightly
def test_a_node_that_keeps_the_address_of_its_peer_is_caught(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "seed-must-start-first")
    edit(case, "sleep(4)", "sleep(0)")
    edit(case, "(sys.argv[1],", "(socket.gethostbyname(sys.argv[1]),")
    result = judge(case, "lockstep", MOVE)
    assert result["verdict"] == "invalid" and "db2" in result["message"], result["message"]


@pytest.mark.slow
def test_a_world_with_fixed_addresses_refuses_new_ones(tmp_path: Path) -> None:
    refused = Case(tmp_path).sunder("run --faults '[{at: 1s, fault: rolling-restart, new_address: true}]'")
    assert refused.returncode == exits.USAGE and "can get new addresses" in refused.stderr


# Processes that end


@pytest.mark.docker
@pytest.mark.parametrize("world", [pytest.param("docker", marks=pytest.mark.nightly), "lockstep"])
def test_the_crash_of_a_service_without_faults_counts_but_not_the_end_of_a_job(
    tmp_path: Path, world: str
) -> None:
    case = copy_case(tmp_path, "node-named-bootstrap-panics")
    change(case, "init", entrypoint=["true"])
    change(case, "setup", entrypoint=["sleep", "6"])
    result = case.judge(f"{RUN} --client kv.py --world {world} --time 7s --nemesis none")
    broken, met = (select_obligations(result, status) for status in ("broken", "met"))
    assert result["verdict"] == "invalid"
    assert "panic: index out of range" in broken["node:db-bootstrap"] and "log:db-bootstrap" in broken
    assert "done its job" in met["node:init"] and "done its job" in met["node:setup"]


@pytest.mark.docker
@pytest.mark.nightly
def test_a_panic_before_the_run_counts_but_not_a_job_that_waits_for_a_peer(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "node-named-bootstrap-panics")
    edit(case, "len(kept) == 100", "len(kept) == 1")
    edit(case, "asyncio.run(", 'time.sleep(float(os.environ.get("DELAY", 0)))\nasyncio.run(')
    change(case, "db3", environment={"PRIMARY": "db-bootstrap", "DELAY": "8"})
    script = "[ -e /tmp/tried ] || { : >/tmp/tried; : >/dev/tcp/127.0.0.1/1; }"
    change(case, "init", entrypoint=["bash", "-c", script], restart="on-failure")
    result = case.judge(f"{RUN} --client kv.py --world docker --time 2s --nemesis none")
    crash = select_obligations(result, "broken")["node:db-bootstrap"]
    assert "before the run" in crash and "index out of range" in crash
    assert "done its job" in select_obligations(result, "met")["node:init"]


CHILDREN = """
import subprocess
worker = subprocess.Popen(["sleep", "999"])
def misbehave():
    kept.append(None)
    if len(kept) == 15:
        exec(DEFECT)
asyncio.run("""


@in_both_worlds
def test_the_silent_end_of_a_child_counts_unless_it_is_ordinary(tmp_path: Path, world: str) -> None:
    case = copy_case(tmp_path, "node-named-bootstrap-panics")
    edit(case, "asyncio.run(", CHILDREN)
    ordinary = "worker.kill(); os.system('yes | grep -q y; ls /none'); os.fork() or os._exit(1)"
    check = {"test": "kill -SEGV $$$$", "interval": "1s"}
    change(case, "db-bootstrap", environment=None)
    for name, defect in (
        ("db2", "worker.send_signal(11)"),
        ("db3", "os.fork() or os._exit(3)"),
        ("db4", ordinary),
    ):
        environment = {"PRIMARY": "db-bootstrap", "DEFECT": defect}
        server = {"entrypoint": ["python3", "/case/server.py"], "volumes": [".:/case:ro"]}
        change(case, name, environment=environment, healthcheck=check, **server)
    loop = "while :; do python3 -c 'import time; time.sleep(3); exit(3)'; done"
    change(case, "exporter", entrypoint=["bash", "-c", loop])
    result = case.judge(f"{RUN} --client kv.py --world {world} --time 6s --nemesis none")
    broken, unproved, met = (select_obligations(result, each) for each in ("broken", "open", "met"))
    assert "sleep on db2" in broken["node:db2"] and "SIGSEGV" in broken["node:db2"]
    assert all("(exit status 3), and no fault" in unproved[f"node:{each}"] for each in ("db3", "exporter"))
    assert "child processes ended in an ordinary way" in met["node:db4"]


@pytest.mark.docker
@pytest.mark.nightly
def test_a_start_script_may_run_a_server_before_it_becomes_the_real_one(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "node-named-bootstrap-panics")
    recovery = "import socket, time; port = socket.create_server(('', 8000)); time.sleep(3)"
    script = f'[ -e /data/log ] && python3 -c "{recovery}"; exec python3 /server.py'
    change(case, "db-bootstrap", environment=None)
    change(case, "db2", entrypoint=["bash", "-c", script])
    kill = "[{at: 1s, fault: kill, nodes: db2, for: 0.5s}]"
    result = case.judge(f"{RUN} --client kv.py --world lockstep --time 9s --faults '{kill}'")
    assert "node:db2" in select_obligations(result, "met"), result["message"]


@pytest.mark.docker
@pytest.mark.nightly
def test_a_restart_loop_is_no_manager(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "node-named-bootstrap-panics")
    edit(case, "len(kept) == 100 and not is_restart", "len(log) > 25 and not is_restart and os._exit(0)")
    loop = "import subprocess\nwhile True: subprocess.run(['python3', '/server.py'])"
    change(case, "db-bootstrap", entrypoint=["python3", "-c", loop])
    pause = "[{at: 0.5s, fault: pause, nodes: db2, for: 0.5s}]"
    result = case.judge(f"{RUN} --client kv.py --world lockstep --time 8s --faults '{pause}'")
    assert "only its parent knows why" in select_obligations(result, "open")["node:db-bootstrap"]


@in_both_worlds
def test_a_later_kill_does_not_hide_the_crash_of_a_daemon(tmp_path: Path, world: str) -> None:
    case, kill = copy_case(tmp_path, "daemon-crashes"), "{at: 4s, fault: kill, nodes: db, for: 0.5s}"
    assert (
        "its server was gone"
        in select_obligations(judge(case, world, kill, WRITES_MAX="15"), "broken")["node:db"]
    )
    healthy = judge(case, world, kill)  # on a busy machine, the restart leaves too little load
    assert healthy["verdict"] != "invalid" and "node:db" in select_obligations(healthy, "met")


@pytest.mark.docker
@pytest.mark.nightly
def test_a_supporting_node_that_never_listens_again_has_not_returned(tmp_path: Path) -> None:
    kill = "{at: 2s, fault: kill, nodes: coordinator, for: 1s}"
    result = copy_case(tmp_path, "coordinator-never-returns").judge(
        f"{RUN} --client kv.py --set roles=db1=node,coordinator=support --time 6s --faults '[{kill}]'"
    )
    assert result["verdict"] == "unknown"
    assert "listened on port 8000 before" in select_obligations(result, "open")["node:coordinator"]
