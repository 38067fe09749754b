"""Tests the error messages for schedules that cannot be run."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from building import faults_of
from commands import printed
from generators import simulate

from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import build_test
from sunder.harness.config.configuration import resolve
from sunder.harness.config.registry import DATABASES, usual_system
from sunder.harness.core.spec.parts import Tolerance
from sunder.harness.databases.txdb import TxdbClient
from sunder.harness.reproduce.inputs import check_schedule, settings_of
from sunder.harness.reproduce.regression import replay_in_test
from sunder.history.generator import SECOND, time_limit
from sunder.nemeses import schedule as schedules
from sunder.nemeses.fault import FAMILIES
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp
from sunder.workloads import WORKLOADS
from sunder.workloads.workload import Options

GOOD: dict[str, Any] = {
    "format": schedules.FORMAT,
    "version": 1,
    "workload": "register",
    "config": {"workload": "register", "time": 1, "recovery_time": 5, "nemesis": ["kill"]},
    "ops": [{"time": 0, "thread": 0, "f": "put", "key": "k0", "value": 1}],
    "faults": [{"time": 500, "fault": {"fault": "kill", "nodes": ["n1"]}}],
}


def operation(**changed: Any) -> dict[str, Any]:
    return {"ops": [{**GOOD["ops"][0], **changed}]}


def fault(**content: Any) -> dict[str, Any]:
    return {"faults": [{"time": 500, "fault": content}]}


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        (operation(f="putt"), "operation 0: unknown operation of register 'putt': did you mean 'put'?"),
        (operation(f="add"), "operation 0: unknown operation of register 'add': choose one of put, delete, get"),
        (operation(key=None), "operation 0: put has the key None, the value 1 and the meta {}: Expected `str`, got `null`"),
        (operation(value="1"), "the value '1' and the meta {}: Expected `int`, got `str`"),
        (operation(meta={"w": "two"}), "the meta {'w': 'two'}: Expected `int | null`, got `str`"),
        ({"config": {"workload": "cart"}, "workload": "cart", **operation(f="add")}, "Object missing required field `id`"),
        (fault(fault="partitoin"), "Invalid value 'partitoin' - at `$.faults[0].fault.fault`"),
        (fault(fault="kill"), "Object missing required field `nodes` - at `$.faults[0].fault`"),
        (fault(fault="kill", nodes=["n9"]), "fault 0: unknown node 'n9': choose one of n1, n2, n3, n4, n5"),
        (fault(fault="kill", nodes=["n1"], node="n1"), "Object contains unknown field `node` - at `$.faults[0].fault`"),
        (fault(fault="partition", shape="custom", blocked=[["n1", "n9"]]), "fault 0: unknown node 'n9'"),
        (fault(fault="skew", offsets_ns={"m1": 5}), "fault 0: unknown node 'm1'"),
        (fault(fault="replace", dead="n77", node="n1"), "fault 0: unknown node 'n77'"),
        ({"workload": "cart"}, "its `workload` is cart, but its `config` names the workload register: name the same workload in both"),
        ({"config": {"workload": "registr"}}, "unknown workload 'registr': did you mean 'register'?"),
    ],
)  # fmt: skip
def test_an_impossible_schedule_is_refused_before_the_run(
    tmp_path: Path, changed: dict[str, Any], message: str
) -> None:
    path = tmp_path / "edited.json"
    path.write_bytes(msgspec.json.encode(GOOD | changed))
    told = printed(["replay", str(path)], 254)
    assert message in told.err
    assert (told.err.count("\n"), told.out) == (1, "")
    with pytest.raises(UsageError):
        replay_in_test(GOOD | changed)


@pytest.mark.parametrize("name", WORKLOADS)
def test_the_schedule_of_every_workload_can_run_again(name: str) -> None:
    workload = WORKLOADS[name]
    history = simulate(
        time_limit(10 * SECOND, workload.generator(Options(of_client=workload.read_client(TxdbClient)))),
        concurrency=5,
    )
    impossible = Tolerance.of(DATABASES[usual_system(name)]).excluded_faults
    settings = resolve(
        {
            "workload": name,
            "nemesis": ",".join(family for family in FAMILIES if family not in (*impossible, "new-address")),
            "spares": 2,
            "unrestricted": True,
        }
    )
    schedule = Schedule(
        workload=name,
        ops=tuple(TimedOp(0, 0, o.f, o.key, o.invoke.value, o.invoke.meta) for o in history.operations),
        faults=tuple(TimedFault(e.time, e.fault) for seed in range(5) for e in faults_of(settings, seed)),
    )  # fmt: skip
    with_streams = {"delete"} if name == "watch" else set()  # only clients with streams get these
    assert {o.f for o in schedule.ops} | {workload.final_f} == set(workload.operations) - with_streams
    assert len(schedule.faults) > 20
    check_schedule("the schedule", schedule, build_test(settings))


def test_a_schedule_for_hosts_can_be_read_without_a_hosts_file() -> None:
    assert settings_of(Schedule(world="ssh", config={"nemesis": ["kill"]})).world == "ssh"
