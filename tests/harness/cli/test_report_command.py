"""Tests `sunder report` with runs and with histories of other tools."""

import shutil
import webbrowser
from pathlib import Path

import pytest
from commands import TESTS, printed, refused

from sunder.harness.cli.main import call

GOLDEN = TESTS / "history" / "formats" / "golden"


@pytest.fixture(autouse=True)
def somewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SUNDER_RUNS", "runs")


def test_a_report_of_a_foreign_history_is_written_next_to_it() -> None:
    shutil.copy(GOLDEN / "cas-bad.edn", "cas.edn")
    assert printed(["report", "cas.edn"]).out == "cas.edn.html\n"
    page = Path("cas.edn.html").read_text()
    assert "<title>invalid: cas.edn</title>" in page
    assert "sunder explain cas.edn" in page
    assert "sunder run" not in page


def test_several_histories_get_a_report_each() -> None:
    for name in ("a.edn", "b.edn"):
        shutil.copy(GOLDEN / "cas-bad.edn", name)
    assert printed(["report", "a.edn", "b.edn"]).out == "a.edn.html\nb.edn.html\n"
    assert "--output names one file" in refused(["report", "a.edn", "b.edn", "-o", "x.html"])


def test_a_report_is_written_to_the_named_file() -> None:
    shutil.copy(GOLDEN / "cas-bad.edn", "a.edn")
    assert printed(["report", "a.edn", "-o", "x.html"]).out == "x.html\n"
    assert not Path("a.edn.html").exists()
    told = refused(["report", "a.edn", "-o", "no/such/x.html"])
    assert "cannot write no/such/x.html: No such file or directory: choose another --output" in told


def test_a_report_opens_in_the_browser(monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copy(GOLDEN / "cas-bad.edn", "a.edn")
    asked: list[str] = []
    monkeypatch.setattr(webbrowser, "open", lambda address: asked.append(address) or len(asked) == 1)
    assert printed(["report", "a.edn", "--open"]).err == ""
    assert asked == [Path("a.edn.html").resolve().as_uri()]
    assert "could not start a browser: open a.edn.html yourself" in printed(["report", "a.edn", "--open"]).err


def test_options_for_foreign_files_are_refused_for_runs() -> None:
    Path("run").mkdir()
    Path("run/settings.json").write_text("{}")
    assert "was written by sunder, which knows its format" in refused(["report", "run", "--model", "set"])
    assert "there is no elsewhere" in refused(["report", "elsewhere"])


@pytest.mark.parametrize("begin_ns", [0, 7_200 * 10**9, 1_797_897_173 * 10**9], ids=["run", "uptime", "1970"])
def test_times_of_any_clock_and_long_pauses_fit_into_a_report(begin_ns: int) -> None:
    times = (begin_ns, begin_ns + 10**6, begin_ns + 9_000 * 10**9, begin_ns + 9_001 * 10**9)
    events = zip(
        ("invoke", "ok", "invoke", "ok"),
        ("write", "write", "read", "read"),
        (1, 1, None, 1),
        times,
        strict=True,
    )
    lines = (
        f"{{:process 0, :type :{kind}, :f :{f}, :value {value or 'nil'}, :time {time}}}"
        for kind, f, value, time in events
    )
    Path("h.edn").write_text("\n".join(lines))
    assert call(["report", "h.edn"]) == 0


def test_the_report_of_a_valid_history_offers_no_witness() -> None:
    shutil.copy(GOLDEN / "cas-ok-two-keys.edn", "cas.edn")
    printed(["report", "cas.edn"])
    page = Path("cas.edn.html").read_text()
    assert "<title>valid" in page and "sunder explain" not in page
