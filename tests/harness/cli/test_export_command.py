"""Tests `sunder export`."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from commands import TESTS, printed

from sunder.harness.cli.main import call
from sunder.harness.common import exits

FORMATS = TESTS / "history" / "formats"
ETCD = str(FORMATS / "porcupine" / "jepsen" / "etcd_002.log")

Capture = pytest.CaptureFixture[str]


@pytest.mark.slow
def test_an_exported_run_gets_the_same_verdict(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    call(["run", "--workload", "set", "--time", "2s", "--seed", "1", "--nemesis", "none"])
    out, err = printed(["export", "runs/latest", "--edn", "-o", "set.edn"])
    assert out == ""
    assert "use the model set-full" in err
    judged = msgspec.json.decode(printed(["check", "--json", "set.edn"]).out)
    assert (judged["format"], judged["model"], judged["verdict"]) == ("jepsen-edn", "set-full", "valid")


def test_a_history_of_another_tool_can_be_exported_too() -> None:
    out, err = printed(["export", ETCD, "--edn"])
    assert out.splitlines()[0].endswith(":type :invoke :process 38 :f :write :value :nothing}")
    assert "Jepsen's checkers ignore a failed cas" in err
    assert "use the model cas-register" in err


def test_exported_registers_keep_their_initial_values(tmp_path: Path) -> None:
    file = str(tmp_path / "exported.edn")
    assert call(["export", str(FORMATS / "golden" / "register-ok-preloaded.edn"), "--edn", "-o", file]) == 0
    assert call(["check", file]) == exits.VALID


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        ([ETCD], "choose a format: add --edn"),
        ([ETCD, "--edn", "--key", "k1"], "there is no key 'k1'; the keys are register"),
        (
            [str(FORMATS / "porcupine" / "kv" / "c01-ok.txt"), "--edn"],
            "do not support these operations: append, get",
        ),
        (["missing", "--edn"], "missing does not exist"),
        ([ETCD, "--edn", "-o", ETCD], "exists: choose another file, or remove it"),
        ([ETCD, "--edn", "-o", "/proc/none/x"], "cannot write /proc/none/x"),
    ],
)
def test_an_impossible_export_is_refused_in_one_sentence(words: list[str], complaint: str) -> None:
    out, err = printed(["export", *words], exits.USAGE)
    assert complaint in err
    assert err.count("\n") == 1
    assert out == ""
