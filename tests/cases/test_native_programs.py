"""Tests a store in C in each world of real processes: with a helper in the background, and with the symbols of Rust."""

import subprocess
from pathlib import Path

import pytest
from case_folders import Case, copy_case

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.parametrize("world", ["lockstep", pytest.param("docker", marks=pytest.mark.docker)]),
]

RUN = "run --plugin sunder.yaml --time 4500ms --rate 20 --recovery-time 10s --seed 1"
TRAIT_METHOD = "_RNvXs_Csk0khq4yuJiz_6serverNtB4_7JournalNtB4_7Storage13append_record"


def build(folder: Path, *flags: str) -> Case:
    case = copy_case(folder, "exits-when-cut-off")
    subprocess.run(["cc", "-static", "-w", *flags, "-o", "store", "store.c"], cwd=folder, check=True)
    return case


def test_a_node_that_exits_as_declared_is_restarted_although_its_helper_lives(
    tmp_path: Path, world: str
) -> None:
    ended = build(tmp_path).sunder(f"{RUN} --world {world} --faults faults.yaml", COLUMNS="500")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "an exit of n3, expected under partition" in ended.stdout


@pytest.mark.parametrize("starting", ["false", "true"])
def test_a_method_of_a_trait_is_a_failpoint(tmp_path: Path, world: str, starting: str) -> None:
    place = f"failpoint: 'server::Journal::append_record', starting: {starting}, wait: 20s"
    faults = f"[{{at: 1s, fault: kill-at-failpoint, nodes: n1, {place}, for: 0.2s}}]"
    result = build(tmp_path, f"-Danti_entropy={TRAIT_METHOD}").judge(
        f'{RUN} --world {world} --faults "{faults}"'
    )
    assert [each["status"] for each in result["obligations"] if each["name"] == "fault:failpoint"] == ["met"]
