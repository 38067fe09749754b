"""After `kill -9` of sunder, the user's containers run again and reach each other, on every engine."""

from collections.abc import Iterator

import pytest
from other_machine import Shell

from sunder.harness.common import exits

pytestmark = pytest.mark.nightly

CUT = "- {at: 1s, fault: partition, between: [[db1], [db2]], for: 200s}"
KILL = "- {at: 1s, fault: kill, nodes: db1, for: 200s}"

MOMENTS = {
    "starting": (CUT, "is_guarded"),
    "paused": ("- {at: 1s, fault: pause, nodes: db1, for: 200s}", "'state_is paused'"),
    "killed": (KILL, "'state_is exited'"),
    "stopping": ("- {at: 1s, fault: stop, nodes: db1, for: 200s}", "is_stopping"),
    "partitioned": (CUT, "is_cut_off"),
    "healing": (
        f"{CUT}\n- {{at: 2s, fault: kill, nodes: db1, for: 3s}}",
        "'state_is exited' 'state_is running'",
    ),
}
"""The faults, and the commands of steps.sh that succeed, one after the other, before the kill."""


@pytest.fixture(params=["default", "second", "rootless"])
def context(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def shell(installed: Shell, context: str) -> Iterator[Shell]:
    folder = installed("mktemp -d -p ~").strip()
    installed(
        f"docker context use {context} && sunder image && cp ~/sunder/tests/machines/guarded/* {folder}"
    )
    ready = installed.after(f"cd {folder} && . ./steps.sh")
    ready("start_containers")
    yield ready
    ready("remove_containers")


@pytest.mark.parametrize("moment", MOMENTS)
def test_the_containers_are_healthy_again(shell: Shell, context: str, moment: str) -> None:
    if moment == "paused" and "Cgroup Driver: none" in shell("docker info"):
        pytest.skip("an engine without control groups cannot pause")
    faults, conditions = MOMENTS[moment]
    shell(f"echo '{faults}' >faults.yaml && kill_sunder_when {conditions}")
    shell("within 90 is_healthy")
    if moment == "starting":  # the guard may not have begun, so its helper waits for the next run
        shell("sunder reap")
    shell("within 90 is_left_alone")
    if moment == "stopping":
        shell("sleep 7")  # the server exits that late
    shell("is_healthy")


@pytest.mark.parametrize("context", ["default"])
def test_a_repair_that_fails_says_so_and_is_tried_again(shell: Shell) -> None:
    shell(f"echo '{KILL}' >faults.yaml && kill_sunder_when 'state_is exited' 'mv needed away'")
    printed = shell("sunder reap", exits.HARNESS_ERROR)
    assert "db1 may still have a fault" in printed and "needed" in printed
    shell("state_is exited && is_guarded")
    shell("mv away needed && within 90 is_healthy && within 90 is_left_alone")


@pytest.mark.parametrize("context", ["default"])
def test_a_container_that_would_be_removed_is_not_killed(shell: Shell) -> None:
    shell('docker run --detach --rm --name once --entrypoint python3 sunder-node -c "$(cat server.py)"')
    printed = shell("sunder run --client client.py --containers once --nemesis kill", exits.USAGE)
    shell("docker kill once")
    assert "start it without --rm" in printed
