"""Tests `sunder export`."""

from pathlib import Path

import msgspec
import pytest
from commands import TESTS, printed, refused

from sunder.harness.cli.main import call
from sunder.harness.common import exits

FORMATS = TESTS / "history" / "formats"
ETCD = str(FORMATS / "porcupine" / "jepsen" / "etcd_002.log")


@pytest.mark.slow
def test_an_exported_run_gets_the_same_verdict(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    call(["run", "--workload", "set", "--time", "2s", "--seed", "1", "--nemesis", "none"])
    out, err = printed(["export", "runs/latest", "--edn", "-o", "set.edn"])
    assert out == ""
    assert "use the model set-full" in err
    judged = msgspec.json.decode(printed(["check", "--json", "set.edn"]).out)
    assert (judged["format"], judged["model"], judged["verdict"]) == ("jepsen-edn", "g-set", "valid")
    assert call(["check", "--model", "set-full", "set.edn"]) == exits.VALID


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
    assert complaint in refused(["export", *words])
