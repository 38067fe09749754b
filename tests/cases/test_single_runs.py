"""The verdict of a run depends neither on `--fail-fast` nor on its length, and a user's limit always holds."""

import shlex
from pathlib import Path
from typing import Any

import pytest
from case_folders import copy_case, select_obligations

import sunder
from sunder.harness.common import exits
from sunder.harness.judging.run_files import HISTORY
from sunder.history.journal import read_text

RUN = "run --world sim --seed 1 --workload register --rate 40"
OWN = f"{RUN} --client own.py --nodes 1 --nemesis none --time 3s"
NO_LOST_WRITES = "no lost writes, converges within 10 s"


def simulate(folder: Path, options: str, faults: str = "", **variables: str) -> dict[str, Any]:
    chosen = f"--faults {shlex.quote(f'[{faults}]')}" if faults else "--nemesis none"
    return copy_case(folder).judge(f"{RUN} --client simdb.py --nodes 3 {chosen} {options}", **variables)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "length"), [("--time 7s --fail-fast", "short"), ("--time 7s", "long")])
def test_later_writes_do_not_hide_a_lost_one(tmp_path: Path, options: str, length: str) -> None:
    kill, variables = (
        "{at: 4.9s, fault: kill, nodes: n1, for: 0.2s}",
        {"LEVEL": NO_LOST_WRITES, "LENGTH": length},
    )
    result = simulate(tmp_path, f"--option defect=loses-tail --rate 100 {options}", kill, **variables)
    assert result["message"].startswith("invalid: lost_writes: Lost write")


@pytest.mark.parametrize(
    ("row", "options", "length"),
    [
        pytest.param("first-number", "--workload counter --fail-fast", "short", marks=pytest.mark.slow),
        pytest.param("first-number", "--workload counter", "long", marks=pytest.mark.slow),
        pytest.param("first-number", "--workload register", "short", marks=pytest.mark.nightly),
        pytest.param("last-number", "--workload counter", "long", marks=pytest.mark.nightly),
        pytest.param("all-digits", "--workload counter --time 9s", "long", marks=pytest.mark.nightly),
    ],
)
def test_a_client_that_turns_keys_into_numbers_is_not_accused(
    tmp_path: Path, row: str, options: str, length: str
) -> None:
    result = copy_case(tmp_path, "ok-keys-are-numbers").judge(f"{OWN} {options}", ROW=row, LENGTH=length)
    assert result["verdict"] == "valid", result["message"]


@pytest.mark.nightly
def test_a_client_whose_new_keys_change_old_ones_is_a_mistake(tmp_path: Path) -> None:
    ended = copy_case(tmp_path, "ok-keys-are-numbers").sunder(OWN, ROW="first-digit", LENGTH="long")
    assert ended.returncode == exits.USAGE
    assert "does not keep new keys apart" in " ".join(ended.stderr.split())


@pytest.mark.parametrize(
    ("kill", "verdict"),
    [
        pytest.param(
            "at: 4s, for: 1s",
            "invalid: availability: Never recovered: no add succeeded",
            marks=pytest.mark.slow,
        ),
        pytest.param("at: 7.9s", "unknown: load: none of", marks=pytest.mark.nightly),
    ],
)
def test_every_kind_of_operation_must_succeed_after_the_last_heal(
    tmp_path: Path, kill: str, verdict: str
) -> None:
    faults = f"{{at: 1s, fault: skew, offsets: {{n1: 2s}}, for: 2s}}, {{fault: kill, nodes: n1, {kill}}}"
    options = "--nodes 1 --workload counter --option defect=read-only-after-restart --time 8s"
    assert simulate(tmp_path, options, faults)["message"].startswith(verdict)


@pytest.mark.slow
def test_requests_without_an_answer_break_the_limit_for_latency(tmp_path: Path) -> None:
    result = simulate(tmp_path, "--option defect=hangs-sometimes --time 10s --set latency_max=100ms")
    assert [*select_obligations(result, "broken")] == ["limit:latency"], result["message"]


@pytest.mark.nightly
def test_a_client_that_gives_up_before_the_limit_for_latency_proves_nothing(tmp_path: Path) -> None:
    options = (
        "--option defect=hangs-sometimes --time 20s --set latency_max=2s --set known_errors='no answer in'"
    )
    assert "let the client wait longer than 2 s" in simulate(tmp_path, options)["message"]


@pytest.mark.parametrize(
    ("limit", "is_broken"),
    [
        pytest.param("2s", True, marks=pytest.mark.slow),
        pytest.param("3.5s", False, marks=pytest.mark.nightly),
    ],
)
def test_the_limit_for_outages_holds_for_a_rare_kind_of_operation(
    tmp_path: Path, limit: str, *, is_broken: bool
) -> None:
    options = f"--option defect=refuses-some-writes --rate 10 --time 20s --outage-max {limit}"
    result = simulate(tmp_path, options, "{at: 9s, fault: skew, offsets: {n1: 1s}, for: 5s}")
    assert ("outages" in select_obligations(result, "broken")) is is_broken, result["message"]


@pytest.mark.slow
def test_a_cluster_that_never_formed_is_the_headline_and_no_bug(tmp_path: Path) -> None:
    """After a restart, the node that never joined would lead a cluster of its own."""
    result = simulate(
        tmp_path, "--option defect=never-joins --time 4s", "{at: 1s, fault: kill, nodes: n3, for: 1s}"
    )
    assert result["message"].startswith("unknown: formation: the cluster never formed: n3 answered no read")
    assert sunder.check(tmp_path / result["path"]).never_formed
    said = copy_case(tmp_path).sunder(f"check --verbose {result['path']}").stdout
    assert "passed for replication" not in said


@pytest.mark.nightly
def test_the_split_brain_of_a_cluster_that_never_formed_counts_only_with_a_waiver(tmp_path: Path) -> None:
    options = "--option defect=never-joins --time 4s --waive formation"
    result = simulate(tmp_path, options, "{at: 1s, fault: kill, nodes: n3, for: 1s}")
    assert result["verdict"] == "invalid" and not sunder.check(tmp_path / result["path"]).never_formed
    header, _, events = read_text(tmp_path / result["path"] / HISTORY).partition(b"\n")
    (tmp_path / "history.jsonl").write_bytes(
        header.replace(b'"formation":"--waive', b'"log":"') + b"\n" + events
    )
    unwaived = sunder.check(tmp_path / "history.jsonl")
    assert (
        unwaived.message.startswith("unknown: formation: the cluster never formed") and not unwaived.anomalies
    )


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(
            "--client simdb.py --nodes 3 --nemesis kill --option defect=loses-tail", marks=pytest.mark.slow
        ),
        *(
            pytest.param(options, marks=pytest.mark.nightly)
            for options in (
                "--plant no-dots",
                "--plant lww-wall-clock --dense",
                "--system txdb --workload bank --nemesis kill,partition",
                "--workload set --nemesis kill,partition --dense",
            )
        ),
    ],
)
def test_a_run_that_fails_fast_is_a_beginning_of_the_whole_run(tmp_path: Path, options: str) -> None:
    case = copy_case(tmp_path)
    fast, whole = (
        case.judge(f"{RUN} --time 6s {options} --{flag}") for flag in ("fail-fast", "no-fail-fast")
    )
    assert fast["verdict"] == whole["verdict"]
    first, second = (
        [(op.f, op.key, op.invoke.time) for op in sunder.check(tmp_path / each["path"]).history.client]
        for each in (fast, whole)
    )
    assert first == second[: len(first)] and (fast["verdict"] == "invalid" or first == second)
