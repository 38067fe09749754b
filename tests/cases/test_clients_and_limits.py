"""Failed operations, limits and the paths of clients: a broken database is not valid, and a correct one is not accused."""

import re
from pathlib import Path
from typing import Any

import pytest
from case_folders import copy_case, select_obligations

from sunder.harness.common import exits

SIMULATED = "run --world sim --nodes 3 --seed 1 --workload register --rate 40"
COMPOSED = "run --compose compose.yaml --seed 1 --recovery-time 5s --concurrency 4"
CALM = "--nemesis none --time 4s"
KILL = "--faults '[{at: 3s, fault: kill, nodes: n1, for: 1s}]'"


def simulate(folder: Path, options: str, **variables: str) -> dict[str, Any]:
    return copy_case(folder).judge(f"{SIMULATED} --client simdb.py {options}", **variables)


@pytest.mark.slow
def test_a_correct_database_has_every_failed_operation_explained_and_every_proof_has_a_scope(
    tmp_path: Path,
) -> None:
    with_skew = KILL.replace("}]", "}, {at: 3.01s, fault: skew, offsets: {n2: 2s}, for: 2s}]")
    result = simulate(tmp_path, f"--time 8s {with_skew}")
    assert result["verdict"] == "valid", result["message"]
    assert re.search(r"explained \(kill: \d+\)", select_obligations(result, "met")["errors"])
    assert all(each["scope"]["count"] and each["scope"]["nodes"] for each in result["obligations"])
    assert (
        "passed for replication, clients"
        in copy_case(tmp_path).sunder(f"check --verbose {result['path']}").stdout
    )


@pytest.mark.nightly
def test_a_known_error_needs_no_fault_but_still_counts_against_the_latency(tmp_path: Path) -> None:
    options = "--option defect=hangs-sometimes --time 20s --nemesis none --set latency_max=100ms"
    result = simulate(tmp_path, f"{options} --set known_errors='no answer in'")
    assert "explained (known: " in select_obligations(result, "met")["errors"]
    assert "failed after 1 s or more" in select_obligations(result, "broken")["limit:latency"]
    refused = copy_case(tmp_path).sunder("run --set known_errors=Error")
    assert refused.returncode == exits.USAGE and "would excuse unrelated" in refused.stderr


@pytest.mark.slow
def test_a_client_that_raises_at_a_missing_value_is_shown(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "client-raises-at-missing-value")
    ended = case.sunder(
        f"{SIMULATED} --client own.py --option defect=misses-sometimes --time 10s --nemesis partition"
    )
    said = " ".join(ended.stdout.split())
    assert ended.returncode == exits.UNKNOWN
    assert "errors: no fault explains why get failed" in said and "'NoneType' (own.py, line 6)" in said


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        pytest.param(
            "slow-node --time 20s --nemesis none --set latency_max=100ms",
            "invalid: resources: Limit exceeded: the slowest 1 % of the operations through n3",
            id="latency-limit-skips-slow-node",
        ),
        pytest.param(
            "stalls --time 30s --nemesis none --outage-max 2s",
            "invalid: outages: Outage: no client was served for 1",
            id="outage-limit-without-faults",
        ),
        pytest.param(
            "hangs-sometimes --time 10s --nemesis partition",
            "unknown: errors: no fault explains",
            id="hangs-between-faults",
        ),
        pytest.param(
            f"read-only-after-restart --time 8s {KILL}",
            "invalid: availability: Never recovered: no put succeeded",
            id="never-writes-again",
        ),
        pytest.param(
            f"read-only-after-restart --time 8s {KILL} --nodes 1",
            "invalid: availability: Never recovered: no put succeeded",
            id="single-node-never-writes-again",
        ),
        pytest.param(
            f"read-only-after-restart --time 8s {KILL} --workload counter",
            "invalid: availability: Never recovered: no add succeeded",
            id="never-counts-again",
        ),
    ],
)
def test_a_defect_is_named(tmp_path: Path, options: str, message: str) -> None:
    assert simulate(tmp_path, f"--option defect={options}")["message"].startswith(message)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("options", "level", "checker"),
    [
        pytest.param(
            "version-wraps --time 40s --nemesis none",
            "linearizable",
            "linearizability",
            id="old-key-never-ages-in-windows",
        ),
        pytest.param(
            "serves-before-replay --time 20s --faults '[{at: 7s, fault: kill, nodes: n1, for: 3s}]'",
            "linearizable",
            "linearizability",
            id="serves-before-replay-in-windows",
        ),
        pytest.param(
            "skips-gap,reads=local --seed 2 --time 30s --faults '[{at: 5s, fault: partition, between: [[n1, n2], [n3]], for: 4s}]'",
            "no lost writes, converges within 10 s",
            "convergence",
            id="replica-never-catches-up-in-windows",
        ),
    ],
)
def test_a_run_that_is_judged_while_it_lasts_finds_the_defect(
    tmp_path: Path, options: str, level: str, checker: str
) -> None:
    result = simulate(
        tmp_path, f"--fail-fast --rate 100 --option defect={options}", LEVEL=level, LENGTH="long"
    )
    assert checker in select_obligations(result, "broken"), result["message"]


OWN_PREFIX = """
import simdb

class Client(simdb.Client):
    async def ask(self, f, key, value):
        return await super().ask(f, f"{self.number}{key}", value)

class Own(simdb.Tiny):
    client = Client
"""


@pytest.mark.slow
def test_clients_that_do_not_share_their_data_are_a_mistake_and_accuse_nobody(tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text(OWN_PREFIX)
    ended = copy_case(tmp_path).sunder(f"{SIMULATED} --client own.py {CALM}")
    assert ended.returncode == exits.USAGE
    assert "another client did not see it" in " ".join(ended.stderr.split())


@pytest.mark.nightly
@pytest.mark.docker
def test_a_program_that_exits_at_a_garbled_value_is_not_valid(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "program-crashes-at-garbled-value")
    result = case.judge(f"{COMPOSED} --world lockstep --client './program parses' {CALM}")
    assert "the client has exited" in select_obligations(result, "open")["errors"]


@pytest.mark.nightly
@pytest.mark.docker
def test_a_program_that_uses_only_the_first_node_fails_its_control(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "program-uses-only-first-node")
    ended = case.sunder(f"{COMPOSED} --world docker --client './program first-node' {CALM}")
    assert ended.returncode == exits.USAGE, ended.stdout
    assert "the client never connects to db2" in " ".join(ended.stderr.split())


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("ok-workers-prefix-of-module", "--rate max"),
        ("ok-windows-rows-from-set-up", "--workload counter"),
    ],
)
def test_a_correct_database_with_an_unusual_client_is_valid(tmp_path: Path, name: str, options: str) -> None:
    result = copy_case(tmp_path, name).judge(f"{COMPOSED} --client own.py {CALM} {options}")
    assert result["verdict"] == "valid", result["message"]


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(
    ("defect", "limit"), [("leaks-shared-memory", "memory"), ("leaks-deleted-files", "disk")]
)
def test_a_limit_counts_what_a_node_hides(tmp_path: Path, defect: str, limit: str) -> None:
    case, file = copy_case(tmp_path, "program-crashes-at-garbled-value"), tmp_path / "compose.yaml"
    file.write_text(file.read_text().replace("garbles", defect))
    with (tmp_path / "kv.py").open("a") as client:
        client.write("\n\nclass Store(sunder.Database):\n    data = '/data'\n")
    result = case.judge(f"{COMPOSED} --client kv.py {CALM} --set {limit}_max=60MB")
    assert [*select_obligations(result, "broken")] == [f"limit:{limit}"], result["message"]
