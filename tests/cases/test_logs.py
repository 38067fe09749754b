"""Alarms reach the verdict, wherever a node writes them and however its run ends."""

import json
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from case_folders import copy_case, select_obligations
from commands import environment
from containers import node_image

from sunder.history.controls import list_controls
from sunder.history.journal import read_journal

pytestmark = pytest.mark.docker

NIGHTLY = pytest.mark.nightly
WORLDS = [pytest.param(each, marks=NIGHTLY) for each in ("docker", "lockstep")]

COMMON = "--compose compose.yaml --seed 1 --nemesis none --recovery-time 5s --concurrency 3"
RUN = f"run --client kv.py {COMMON} --time 2s"


def test_a_declared_line_fails_a_run_and_a_known_line_excuses_only_itself(tmp_path: Path) -> None:
    case = copy_case(tmp_path, "log-lines")
    with (tmp_path / "kv.py").open("a") as file:
        file.write('\n    known_lines = ("of the cache",)\n')
    ended = case.sunder(
        f"{RUN} --world lockstep --set alarm_lines='bad sum, .* page' --set alarm_lines=corrupt --verbose",
        LINE="bad sum, in a page of the cache\nbad sum, in page 7\nno method\n\tfrom a.rb:7\n\tfrom b.rb:9",
    )
    printed = " ".join(ended.stdout.split())
    assert ended.returncode == 1, ended.stderr
    assert "Declared alarm: db1 logged" in printed and "s: bad sum, in page 7" in printed
    assert "a known line of db1: bad sum, in a page of the cache" in printed
    assert "--set 'alarm_lines=bad sum, .* page' --set alarm_lines=corrupt" in printed
    report = tmp_path / printed.partition(" report ")[2].split()[0]
    for text in (printed, report.read_text()):
        assert "no method | from a.rb:7 | from b.rb:9" in text


@NIGHTLY
@pytest.mark.parametrize(("world", "stop"), [("docker", signal.SIGINT), ("lockstep", signal.SIGKILL)])
def test_a_run_that_is_stopped_keeps_its_crash(tmp_path: Path, world: str, stop: signal.Signals) -> None:
    case = copy_case(tmp_path, "interrupted-soak-forgets-a-crash")
    words = [
        sys.executable,
        "-m",
        "sunder",
        *shlex.split(f"{RUN} --time 1h --world {world} --runs runs --json"),
    ]
    variables = environment(BASE=node_image())
    with subprocess.Popen(words, cwd=tmp_path, env=variables, stdout=subprocess.PIPE) as run:
        try:
            while run.poll() is None and not any(
                each.stat().st_size and read_journal(each).select_observations("processes")
                for each in tmp_path.glob("runs/latest/history.*")
            ):
                time.sleep(0.5)
        finally:
            run.send_signal(stop)
        printed = run.communicate()[0]
    for result in [
        case.judge("check runs/latest"),
        *([json.loads(printed)] if stop == signal.SIGINT else []),
    ]:
        assert result["verdict"] == "invalid"
        assert "index out of range (store.go:41" in select_obligations(result, "broken")["node:db1"]


@pytest.mark.parametrize("world", WORLDS)
def test_an_assertion_is_found_in_the_file_that_the_compose_file_names(tmp_path: Path, world: str) -> None:
    result = copy_case(tmp_path, "assertion-goes-to-own-file").judge(f"{RUN} --world {world} --runs runs")
    assert result["verdict"] == "invalid"
    assert select_obligations(result, "broken")["log:db1"].endswith("not true: terms grow")
    controls = list_controls(read_journal(next(tmp_path.glob("runs/latest/history.*"))))
    assert controls["logs"] == controls["assertions"] == ["db1"]


@NIGHTLY
def test_an_assertion_is_found_although_a_health_check_empties_its_file(tmp_path: Path) -> None:
    result = copy_case(tmp_path, "health-check-empties-sdk-file").judge(
        f"run --client client.py {COMMON} --time 5s"
    )
    assert result["verdict"] == "invalid"
    assert "not true: the term never goes back" in result["message"]


@pytest.mark.parametrize("world", WORLDS)
@pytest.mark.parametrize(
    ("variables", "problem"),
    [
        ({"AFTER": "2>/dev/null"}, "goes to /dev/null"),
        ({"AFTER": "2>&1 | sed s/^/db:/"}, "goes to a pipe"),
        ({"BEFORE": "ANTITHESIS_SDK_LOCAL_OUTPUT=/none/sdk"}, "that db1 writes to /none/sdk"),
    ],
)
def test_a_control_that_fails_stops_the_run(
    tmp_path: Path, world: str, variables: dict[str, str], problem: str
) -> None:
    ended = copy_case(tmp_path, "log-lines").sunder(f"{RUN} --world {world}", **variables)
    assert ended.returncode == 254
    assert problem in " ".join(ended.stderr.split())


SDK = "open(os.environ['ANTITHESIS_SDK_LOCAL_OUTPUT'], 'w')"


@pytest.mark.parametrize("world", WORLDS)
@pytest.mark.parametrize(
    ("variables", "verdict", "reason"),
    [
        ({"AFTER": "2>&1 | cat", "THEN": SDK}, "valid", "logs"),
        ({"AFTER": "2>/tmp/errors", "LINE": "panic: no term"}, "invalid", "panic: no term"),
        ({"THEN": "os.dup2(os.open(os.devnull, 1), 2)"}, "unknown", "goes to /dev/null"),
        ({"THEN": f"print('torn', end='', file={SDK}, flush=True)"}, "unknown", "cannot be read"),
    ],
)
def test_output_that_takes_another_way_is_judged_or_open(
    tmp_path: Path, world: str, variables: dict[str, str], verdict: str, reason: str
) -> None:
    result = copy_case(tmp_path, "log-lines").judge(f"{RUN} --world {world}", **variables)
    assert result["verdict"] == verdict and reason in result["message"], result["message"]
