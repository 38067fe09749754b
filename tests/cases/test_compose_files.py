"""The compose file holds during faults, and the end of every process counts."""

from pathlib import Path
from typing import Any

import pytest
import yaml
from case_folders import Case, copy_case, select_obligations
from containers import needs_compose

from sunder.harness.common import exits

pytestmark = needs_compose

LIVE = (pytest.mark.docker, pytest.mark.nightly)
in_both_worlds = pytest.mark.parametrize(
    "world", [pytest.param(each, marks=LIVE) for each in ("docker", "lockstep")]
)

RUN = "run --compose compose.yaml --seed 1 --rate 15 --concurrency 3 --keys 3 --recovery-time 5s"
TEMPLATE = "run --system antithesis --compose compose.yaml --seed 1"


def judge(case: Case, world: str, faults: str, seconds: int = 6, **variables: str) -> dict[str, Any]:
    line = f"{RUN} --client client.py --world {world} --time {seconds}s --faults '[{faults}]'"
    return case.judge(line, **variables)


def change(case: Case, service: str, **settings: Any) -> None:
    """Changes or adds a service. None removes a setting."""
    file = case.folder / "compose.yaml"
    services = yaml.safe_load(file.read_text())["services"]
    merged = {**services.get(service, {"image": "${BASE}"}), **settings}
    services[service] = {key: value for key, value in merged.items() if value is not None}
    file.write_text(yaml.safe_dump({"services": services}))


# Processes that end


@in_both_worlds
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


@in_both_worlds
def test_a_later_kill_does_not_hide_the_crash_of_a_daemon(tmp_path: Path, world: str) -> None:
    case, kill = copy_case(tmp_path, "daemon-crashes"), "{at: 4s, fault: kill, nodes: db, for: 0.5s}"
    assert (
        "its server was gone"
        in select_obligations(judge(case, world, kill, WRITES_MAX="15"), "broken")["node:db"]
    )
    assert judge(case, world, kill)["verdict"] == "valid"


@pytest.mark.docker
@pytest.mark.nightly
def test_a_node_that_never_listens_again_has_not_returned(tmp_path: Path) -> None:
    result = copy_case(tmp_path, "template-node-never-returns").judge(
        f"{TEMPLATE} --concurrency 2 --recovery-time 5s --time 6s --faults '[{{at: 2s, fault: kill, nodes: db1, for: 1s}}]'"
    )
    assert result["verdict"] == "unknown"
    assert "listened on port 8000 before" in select_obligations(result, "open")["node:db1"]


# Set-ups for Antithesis


@pytest.mark.slow
def test_no_fault_hits_a_service_that_excludes_it(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "annotation-excludes-faults")
    change(case, "db1", labels={"com.antithesis.exclude_from_faults": "kill"})
    plan = yaml.safe_load(case.sunder(f"{TEMPLATE} --nemesis kill,pause --time 60s --dry-run").stdout)
    killed, paused = (
        {node for each in plan if each["fault"] == fault for node in each["nodes"]}
        for fault in ("kill", "pause")
    )
    assert (killed, paused) == ({"db2", "db3"}, {"db1", "db2", "db3"})
    refused = case.sunder(f"{TEMPLATE} --faults '[{{at: 1s, fault: kill, nodes: db1}}]' --dry-run")
    assert refused.returncode == exits.USAGE and "rules out kill for db1" in refused.stderr
