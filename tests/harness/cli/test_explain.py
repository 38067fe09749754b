"""Tests `sunder explain`, and the witness that `sunder check` prints."""

import errno
import json
import re
import zipfile
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from case_folders import copy_case
from commands import printed, python, refused

from sunder.harness.cli.main import call
from sunder.harness.explain.needs import Needs
from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce import experiments
from sunder.harness.results import run_folder
from sunder.history.op import Header
from sunder.history.text import parse


def save(path: Path, text: str, header: Header) -> Path:
    path.write_bytes(msgspec.json.Encoder().encode_lines([header, *parse(text).events]))
    return path


def lost(place: Path, then: str = "") -> Path:
    """A history with a lost write."""
    text = "0 invoke put 1 key=x context=[]\n0 ok put 1 key=x\n1 invoke get key=x final=true\n1 ok get [] key=x\n"
    return save(place / "lost.jsonl", text + then, Header(guarantees={"lost_writes": "causal"}))


def test_explain_says_how_many_anomalies_there_are(tmp_path: Path) -> None:
    path = str(lost(tmp_path))
    told = refused(["explain", path, "--checkers", "lost_writes", "--anomaly", "7"])
    assert "there is no anomaly 7" in told
    told = refused(["explain", path, "--checkers", "lost_writes", "--anomaly", "0"])
    assert "there is no anomaly 0" in told
    assert "no anomaly was found" in printed(["explain", path, "--checkers", "siblings"], 0).out


def test_explain_shows_the_faults_of_a_jepsen_test(tmp_path: Path) -> None:
    steps = [(":nemesis", "info", "start-partition", "nil")] * 2
    steps += [(0, kind, "write", value) for value in (1, 2) for kind in ("invoke", "ok")]
    steps += [(":nemesis", "info", "stop-partition", "nil")] * 2
    steps += [(1, "invoke", "read", "nil"), (1, "ok", "read", 1)]
    (tmp_path / "history.edn").write_text(
        "".join(f"{{:process {p} :type :{t} :f :{f} :value {v}}}\n" for p, t, f, v in steps)
    )
    page = printed(["explain", str(tmp_path / "history.edn")], 1).out
    assert re.search(r"  partition\n.*put 2 to register → ok\n.*end of partition\n.*get of", page, re.DOTALL)


def test_registers_that_guarantee_causality_are_judged_and_reported(tmp_path: Path) -> None:
    """Client 1 reads 1, and then the empty register again."""
    text = "0 invoke put 1 key=x\n0 ok put 1 key=x\n"
    text += "".join(f"1 invoke get key=x\n1 ok get {seen} key=x\n" for seen in ([1], []))
    save(tmp_path / "history.jsonl", text, Header(workload="register", guarantees={"causal": True}))
    assert call(["check", str(tmp_path / "history.jsonl")]) == 1
    assert call(["report", str(tmp_path / "history.jsonl")]) == 0


TWO_FAULTS = """
- {at: 0.1s, fault: pause, nodes: n1, for: 0.1s}
- {at: 0.5s, fault: partition, between: [[n1], [n2, n3]], for: 1s}
"""


def test_experiments_tell_the_needed_fault_from_the_needless_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("faults.yaml").write_text(TWO_FAULTS)
    words = "run --preset lww --nodes 3 --concurrency 3 --rate 10 --time 2s --seed 1 --faults faults.yaml"
    printed([*words.split(), "--option", "r=1,w=1", "--checkers", "set_full"], 1)
    Path("runs/latest/needs.json").write_text("[1]")  # a damaged file counts as missing
    Path("runs/latest/stacks.json").write_text("[")
    assert not json.loads(printed(["explain", "runs/latest", "--budget", "0", "--json"], 1).out)["needs"]
    with monkeypatch.context() as patch:  # permissions would not stop root
        patch.setattr(run_folder, "write_file", Mock(side_effect=OSError(errno.EROFS, "Read-only")))
        patch.setattr(
            experiments,
            "find_needed_faults",
            Mock(return_value=Needs(failure=Failure("", "", ""), attempts=1)),
        )
        assert printed(["explain", "runs/latest"], 1).err.count("cannot keep these results: Read-only") == 1

    told = printed(["explain", "runs/latest"], 1).out
    assert "It needs partition (n1 is cut off" in told and "pause" not in told
    again = printed(["explain", "runs/latest", "--json"], 1)
    assert "experimenting" not in again.err
    needs, needless = json.loads(again.out)["needs"]
    assert needless == "It does not need 1 other fault." and needs in told
    assert needs in Path("runs/latest/report.html").read_text()
    printed(["capsule", "runs/latest", "-o", "bug.sunder"])
    assert needs in zipfile.ZipFile("bug.sunder").read("why.txt").decode()


@pytest.mark.slow
def test_the_built_in_store_gets_clues_from_the_versions_of_its_key(tmp_path: Path) -> None:
    python("-m", "sunder", "run", "--plant", "exchange-overwrites", "--seed", "1", at=tmp_path)
    told = (tmp_path / "runs/latest/why.txt").read_text()
    assert re.search(r"put 230 = c:1 in {a:1 b:1 c:1} \(lost\)", told)
    assert re.search(
        r"> .* n1 holds the values 149, 51 \(clock {a:1 b:1}\) after anti-entropy from n3 +<- loses 230", told
    )
    assert "What each replica held of k17" in (tmp_path / "runs/latest/report.html").read_text()

    told = python("-m", "sunder", "explain", "runs/latest", "--budget", "0", at=tmp_path).stdout
    assert re.search(r"(?s)Stack of n1 at \S+ s:\n.*← Exchange\w*\.\w+ \(store/exchange.py:\d+\)", told)
    assert len(told.splitlines()) <= 60
    (tmp_path / "script").write_text("up\np key\ncontinue\n")
    [command] = re.findall(r"(?m)^ +(sunder debug .*)  # Stop at the decisive event$", told)
    done = python("-m", *command.split(), "--script", "script", at=tmp_path)
    assert "b'b/k17'" in done.stdout and "byte for byte" in done.stdout + done.stderr


@pytest.mark.slow
def test_a_small_run_names_the_setting_that_it_needs_before_and_after_experiments(tmp_path: Path) -> None:
    case, database = copy_case(tmp_path), tmp_path / "simdb.py"
    tuned = database.read_text().replace('wrong", "none")', 'wrong", "none", varies=("loses-tail",))')
    database.write_text(tuned.replace('lag", 0)', 'lag", 0, varies=(1,))'))
    faults = "--faults '[{at: 0.7s, fault: kill, nodes: n1, for: 0.2s}]'"
    options = "--nodes 3 --rate 50 --time 1s --seed 1 --option defect=loses-tail,lag_ms=1"
    assert (
        case.judge(f"run --world sim --client simdb.py --workload counter {options} {faults}")["verdict"]
        == "invalid"
    )
    case.sunder("shrink runs/latest --plugin simdb.py --budget 30s")
    needed = "It may need defect=loses-tail: with the default, shrinking has lost the failure."
    assert needed in (tmp_path / "runs/latest/why.txt").read_text()
    explained = case.sunder("explain runs/latest --plugin simdb.py")
    assert "experimenting" in explained.stderr and needed in explained.stdout
