"""Tests the command line: exit codes, error messages, and what goes to standard output."""

import json
import re
import secrets
import signal
import subprocess
import sys
import threading
import weakref
from pathlib import Path
from types import ModuleType
from typing import Any

import click
import large
import pytest
import reference
from commands import ROOT, printed, python, refused

from sunder.__main__ import interrupt_again
from sunder.harness.cli.main import call
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.config.commands import COMMANDS
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder
from sunder.history.journal import read_text

pytestmark = pytest.mark.usefixtures("fake")

LATEST = Path("runs/latest")


def lines(text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in text.splitlines()]


@pytest.mark.parametrize(("seed", "code", "word"), [(1, 0, "VALID"), (7, 1, "INVALID"), (8, 2, "UNKNOWN")])
def test_a_run_ends_with_its_verdict_report_and_at_most_one_next_step(
    seed: int, code: int, word: str
) -> None:
    out, err = printed(["run", "--seed", str(seed)], code)
    assert out.splitlines()[0].startswith(f"{word}  ")
    assert out.count("\nnext ") == out.count(" sunder ") == min(1, code)
    report = next(line.split(maxsplit=1)[1] for line in out.splitlines() if line.startswith("report"))
    assert Path(report).is_file()
    assert f"seed {seed}" in err


def test_a_random_seed_is_printed_and_repeats_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    # The fake runner crashes or hangs with some seeds, but not with this one.
    monkeypatch.setattr(secrets, "randbits", lambda bits: 4200)  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]
    outcome = json.loads(printed(["run", "--json"]).out)
    assert outcome["seed"] == 4200
    assert outcome["command"] == "sunder run --seed 4200"


def test_json_is_one_line_and_nothing_else_on_standard_output() -> None:
    (outcome,) = lines(printed(["run", "--seed", "7", "--json"], 1).out)
    assert (outcome["verdict"], outcome["seed"]) == ("invalid", 7)
    assert outcome["results"]["lost_writes"]["valid"] == "invalid"
    assert outcome["fingerprints"] == ["lost_writes/lost"]


def test_a_failure_of_the_harness_exits_with_255_and_prints_no_verdict() -> None:
    out, err = printed(["run", "--seed", "9"], 255)
    assert out == ""
    assert "the harness tripped" in err
    assert not Path("runs").exists() or list(Path("runs").iterdir()) == []


def test_an_interrupted_run_may_have_no_history(fake: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(fake, "run", interrupt)
    out, err = printed(["run", "--seed", "1"], 130)
    told = "interrupted, so this run has no history and no verdict: repeat it with `sunder run --seed 1`\n"
    assert not out and err.endswith(told)


def test_an_interrupted_run_without_a_verdict_cannot_be_replayed() -> None:
    assert "sunder replay" not in printed(["run", "--seed", "15", "--world", "docker"], 130).out
    call(["run", "--seed", "15"])
    told = refused(["replay", str(LATEST)])
    assert "did not finish" in told
    assert "run it again with `sunder run --seed 15`" in told


def test_the_addresses_of_nodes_left_running_are_printed() -> None:
    assert "running" not in printed(["run", "--seed", "1"]).out
    told = printed(["run", "--seed", "1", "--world", "docker", "--set=leave_running=true"]).out.splitlines()
    assert "running  n1  http://172.30.0.2:8000" in told
    assert "remove   sunder reap" in told


def test_a_flag_overrides_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUNDER_TIME", "5s")
    assert "--time 5s" in printed(["run", "--verbose", "--seed", "1"]).out
    assert "--time 60s" in printed(["run", "--verbose", "--seed", "1", "--time", "60s"]).out


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["rum"], "unknown command 'rum': did you mean 'run'?"),
        (["run", "--nemsis", "kill"], "unknown option '--nemsis': did you mean '--nemesis'?"),
        (["run", "--plant", "no-dot"], "unknown planted bug 'no-dot': did you mean 'no-dots'?"),
        (["xyzzy"], "unknown command 'xyzzy': choose one of "),
        (["run", "--xyzzy", "1"], "unknown option '--xyzzy': see `sunder run --help`"),
        (["run", "--config", "none.yaml"], "cannot read none.yaml"),
        (["run", "extra"], "unexpected extra argument"),
        (["run", "--nodes"], "requires an argument: see `sunder run --help`"),
        (["run", "--plant", "hint"], "did you mean hint-acks-unsynced or hint-confirms-earlier or "),
        (["check"], "missing argument"),
        (["run", "--mode", "lww"], "unknown option '--mode': write `--option mode=VALUE`"),
        (["check", "--checkers", "lost_write", "x"], "did you mean 'lost_writes'?"),
        (["replay", "nowhere"], "there is no nowhere"),
        (["replay", "."], "is not a run folder"),
        (["replay", "x", "--times", "0"], "0 is not in the range"),
        (["campaign", "none.yaml"], "cannot read none.yaml"),
    ],
)
def test_a_usage_error_is_one_sentence_and_exit_code_254(words: list[str], told: str) -> None:
    assert told in refused(words)


def test_a_missing_command_prints_the_help_and_is_an_error() -> None:
    assert "Usage: sunder" in printed([], 254).out


@pytest.mark.parametrize("name", ["", *sorted(COMMANDS)])
def test_every_command_has_help_with_an_example(name: str) -> None:
    out, _ = printed([*([name] if name else []), "--help"])
    assert "sunder " in out


def test_check_judges_every_path_and_exits_with_the_worst() -> None:
    for seed in (1, 8, 7):
        call(["run", "--seed", str(seed), "--runs", f"runs{seed}"])
    paths = [f"runs{seed}/latest" for seed in (1, 8, 7)]
    told = printed(["check", "--json", paths[0], paths[1]], 2).out
    assert [line["verdict"] for line in lines(told)] == [
        "valid",
        "unknown",
    ]
    out, err = printed(["check", "--json", "missing", *paths], 1)
    assert [line["verdict"] for line in lines(out)] == [None, "valid", "unknown", "invalid"]
    assert "missing does not exist" in lines(out)[0]["error"]
    assert [line["path"] for line in lines(out)] == ["missing", *paths]
    assert err.count("\n") == 1
    assert call(["check", "missing", paths[0]]) == 254


def test_a_folder_of_runs_is_refused_and_the_newest_run_is_suggested() -> None:
    call(["run", "--seed", "100"])
    told = refused(["replay", "runs/cart"])
    assert "runs/cart contains several runs: give one of them, such as runs/cart/20" in told


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\x00\x01\x02" * 99,
        b'{"hello": 1}\n',
        b"plain text\n",
        b'{"format":"sunder-hist',
        b"\x1f\x8b\x08\x00",
        b"[" * 9_999,
    ],
    ids=["empty", "binary", "foreign", "text", "truncated", "compressed", "nested"],
)
def test_a_file_without_a_history_is_refused_in_one_sentence(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "history.jsonl"
    file.write_bytes(content)
    assert "history.jsonl" in refused(["check", str(file)])


def test_a_truncated_history_is_refused_unless_asked_for(tmp_path: Path) -> None:
    call(["run", "--seed", "1"])
    content = read_text(LATEST / run_files.HISTORY)
    file = tmp_path / "cut.jsonl"
    file.write_bytes(content[:-10])
    assert "is truncated" in refused(["check", str(file)])
    assert call(["check", "--partial", str(file)]) == 0


def test_the_incomplete_last_line_of_a_killed_run_is_reported_and_ignored() -> None:
    call(["run", "--seed", "1"])
    (LATEST / "results.json").unlink()
    file = LATEST / run_files.HISTORY
    file.write_bytes(file.read_bytes()[:-10])
    out, err = printed(["check", str(LATEST)])
    assert "VALID" in out
    assert "ignored the incomplete last line" in err


def test_replay_reports_that_the_failure_did_not_appear_again(
    fake: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    call(["run", "--seed", "7"])
    monkeypatch.setattr(fake, "INVALID", 99)
    assert printed(["replay", str(LATEST), "--times", "2"], 1).out.startswith("NOT REPRODUCED  0 of 2")


def test_replay_notices_that_only_the_verdict_is_equal() -> None:
    call(["run", "--seed", "7"])
    file = LATEST / run_files.HISTORY
    file.write_bytes(read_text(file).replace(b'"time":1000000', b'"time":1000001'))
    out, err = printed(["replay", str(LATEST)])
    assert "byte for byte" not in out
    assert "history differs" in err


def test_a_replay_in_an_unsuitable_world_is_refused_with_a_remedy() -> None:
    call(["run", "--seed", "7"])
    settings = json.loads((LATEST / run_files.SETTINGS).read_text())
    settings |= {"system": "etcd", "workload": "register", "world": "docker", "nemesis": ["kill"]}
    (LATEST / run_files.SETTINGS).write_text(json.dumps(settings))
    assert "add --world docker" in refused(["replay", str(LATEST), "--world", "sim"])


def test_the_report_of_a_replay_repeats_the_schedule_and_not_the_seed() -> None:
    call(["run", "--seed", "7"])
    (LATEST / "environment.json").write_text('{"scheduled": true}')
    printed(["report", str(LATEST)])
    assert "<code>sunder run" not in (LATEST / "report.html").read_text()


def test_a_report_can_be_rendered_again_from_the_run_folder() -> None:
    call(["run", "--seed", "7"])
    before = (LATEST / "report.html").read_bytes()
    (LATEST / "report.html").unlink()
    assert printed(["report", str(LATEST)]).out.strip().endswith("report.html")
    assert (LATEST / "report.html").read_bytes() == before


def test_damage_before_the_last_line_is_refused_even_with_partial() -> None:
    call(["run", "--seed", "1"])
    file = LATEST / run_files.HISTORY
    first, second, *rest = read_text(file).splitlines(keepends=True)
    file.write_bytes(b"".join([first, second, b"garbage\n", *rest]))
    assert "line 3" in refused(["check", "--partial", str(file)])


def test_list_has_every_name_that_options_accept() -> None:
    out, _ = printed(["run", "--list"])
    for name in ("cart", "partition", "lost_writes", "hint-pop-first", "handoff-only"):
        assert f"    {name} " in out.replace("\n", " \n")


@pytest.mark.slow
def test_a_closed_output_pipe_is_no_error(tmp_path: Path) -> None:
    command = f"{sys.executable} -m sunder run --list | true; exit ${{PIPESTATUS[0]}}"
    done = subprocess.run(["bash", "-c", command], capture_output=True, text=True, check=False, cwd=tmp_path)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("page", reference.pages(), ids=lambda page: page.name)
def test_the_generated_tables_in_the_docs_are_up_to_date(page: Path) -> None:
    text = page.read_text("utf-8")
    assert "<!-- end -->" in text
    assert text == reference.rewritten(text), "run `python tests/support/reference.py`"


def test_docs_shows_pages_and_the_files_that_they_link_to() -> None:
    assert "(reference/faults.md)" in printed(["docs"]).out
    page = (ROOT / "docs" / "reference" / "faults.md").read_text("utf-8")
    for name in ("faults", "faults.md", "docs/reference/faults.md#write-your-own-schedule"):
        assert printed(["docs", name]).out == page
    assert "workload: set" in printed(["docs", "examples/hot-key.yaml"]).out
    assert "did you mean 'examples/hot-key.yaml'?" in refused(["docs", "hot-key.yaml"])


def test_docs_formats_a_page_for_a_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True, raising=False)
    monkeypatch.setenv("PAGER", "cat")
    assert call(["docs", "ssh"]) == 0
    assert "```" not in capsys.readouterr().out


def test_histories_and_schedules_without_a_run_folder_can_be_replayed(tmp_path: Path) -> None:
    call(["run", "--seed", "7"])
    (tmp_path / run_files.HISTORY).write_bytes((LATEST / run_files.HISTORY).read_bytes())
    (tmp_path / run_files.SCHEDULE).write_text(printed(["replay", str(LATEST), "--dry-run"]).out)
    headline, *shown = printed(["replay", str(tmp_path / run_files.SCHEDULE)], 1).out.splitlines()
    assert headline.startswith("INVALID  ")
    assert any("add 1 to x" in line for line in shown)
    content = json.loads((tmp_path / run_files.SCHEDULE).read_text())
    content["config"]["nodes"] = "five"
    (tmp_path / run_files.SCHEDULE).write_text(json.dumps(content))
    told = refused(["replay", str(tmp_path / run_files.SCHEDULE)])
    assert "its config: nodes cannot be 'five': write a whole number" in told


def test_an_interrupt_during_a_callback_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python ignores exceptions in callbacks, such as those of weak references."""
    monkeypatch.setattr(sys, "unraisablehook", interrupt_again)

    class Owner:
        """An object that can be collected."""

    def collect() -> None:
        kept = weakref.ref(owner := Owner(), lambda _: signal.raise_signal(signal.SIGINT))
        del owner
        assert kept() is None

    with pytest.raises(KeyboardInterrupt):
        collect()
        threading.Event().wait(60)


@pytest.mark.slow
def test_closed_standard_streams_change_no_verdict(tmp_path: Path) -> None:
    history = tmp_path / "history.jsonl"
    history.write_bytes(large.journal(100, lost=1))
    words = f"'{sys.executable}' -m sunder check '{history}' <&- >&- 2>&-"
    done = subprocess.run(["bash", "-c", words], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (1, "")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["SIGTERM", "SIGHUP"])
def test_every_command_cleans_up_after_a_signal(name: str, tmp_path: Path) -> None:
    plugin = tmp_path / "plugin.py"
    plugin.write_text(f"import signal\nsignal.raise_signal(signal.{name})\n")
    words = [sys.executable, "-m", "sunder", "check", "missing", "--plugin", str(plugin)]
    # The tests may run under `nohup`, which ignores SIGHUP.
    usual = ["env", f"--default-signal={name}", *words]
    done = subprocess.run(usual, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (130, "\nsunder: interrupted\n")
    if name == "SIGHUP":
        assert subprocess.run(["nohup", *words], capture_output=True, check=False).returncode == 254


@pytest.mark.parametrize("name", ["run", "replay", "shrink", "fixed", "campaign", "try"])
def test_help_shows_a_few_options_and_one_more_shows_all(name: str) -> None:
    brief, whole = (
        re.findall(r"(?m)^  (?:-h, )?(--[\w-]+)", printed([name, each]).out)
        for each in ("--help", "--help-all")
    )
    assert len(brief) <= 11 and brief[-1] == "--help-all"
    options = COMMANDS[name].get_params(click.Context(COMMANDS[name]))
    assert {*whole} == {each.opts[-1] for each in options if isinstance(each, click.Option)}


def test_there_are_at_most_a_hundred_options() -> None:
    """If this fails, give a setting `has_flag=False`."""
    parameters = (
        each
        for command in map(COMMANDS.get, COMMANDS.places)
        for each in command.get_params(click.Context(command))
    )
    assert len({max(each.opts, key=len) for each in parameters if isinstance(each, click.Option)}) <= 100


def test_a_setting_without_a_flag_is_given_with_set_or_in_a_file() -> None:
    Path("settings.yaml").write_text("{rounds: 2, known_errors: ['no lease, retry', shard moved], nodes: 4}")
    assignments = ["rounds=2", "known-errors=no lease, retry", "known_errors=shard moved", "nodes=4"]
    for words in (["--config", "settings.yaml"], [f"--set={each}" for each in assignments]):
        printed(["run", "--seed", "1", *words])
        saved = read_yaml(LATEST / run_files.SETTINGS)
        assert (saved["rounds"], saved["known_errors"], saved["nodes"]) == (
            2,
            ["no lease, retry", "shard moved"],
            4,
        )


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("run --set vary=nodes --set vary=keys", "leave one of them out"),
        ("replay runs/latest --set world=lockstep", "write `--world lockstep`"),
        ("run --set hol=1s", "did you mean 'hold'?"),
        ("run --set hold", "write `--set hold=DURATION`"),
        ("run --nodes 3 --set nodes=5", "leave one of them out"),
        ("replay runs/latest --set hold=1s", "cannot change the setting hold"),
    ],
)
def test_a_wrong_assignment_says_what_to_write(words: str, advice: str) -> None:
    assert advice in refused(words.split())


ZONED_WORLD = """
import dataclasses, sunder
@dataclasses.dataclass(frozen=True, kw_only=True)
class Cloud(sunder.RealWorld):
    name = "cloud"
    zone: str = sunder.option("where the nodes run", "a", has_flag=False)
    def provide(self, *arguments): ...
"""


@pytest.mark.slow
def test_a_campaign_accepts_the_setting_of_a_world_that_it_loads_late() -> None:
    Path("cloud.py").write_text(ZONED_WORLD)
    Path("campaign.yaml").write_text("{workloads: [cart], defaults: {world: cloud}}")
    words = "campaign campaign.yaml --plugin cloud.py --set zone=b --dry-run"
    done = subprocess.run([sys.executable, "-m", "sunder", *words.split()], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr


def test_only_a_saved_run_may_call_jitter_weather() -> None:
    assert "unknown setting 'weather'" in refused(["run", "--set", "weather=true"])
    printed(["run", "--seed", "1", "--set", "jitter=true"])
    saved = LATEST / run_files.SETTINGS
    saved.write_text(saved.read_text().replace('"jitter"', '"weather"'))
    assert run_folder.read_run(LATEST).settings.jitter is True


@pytest.mark.slow
def test_a_character_that_the_locale_lacks_is_escaped() -> None:
    Path("käse.edn").write_text(
        '{:type :invoke :f :read :process 0} {:type :ok :f :read :value "käse" :process 0}', "utf-8"
    )
    said, as_json = (
        python("-m", "sunder", "check", "käse.edn", *more, at=Path.cwd(), PYTHONIOENCODING="ascii").stdout
        for more in ((), ("--json",))
    )
    assert r"k\xe4se" in said and json.loads(as_json)["path"] == "käse.edn"
