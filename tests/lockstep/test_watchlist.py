"""The supervisor records which functions run, and that changes no run."""

import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace
from supervised import supervise

from sunder.lockstep import CONTROLLER, End, Start, Watchlist

pytestmark = pytest.mark.slow

PROGRAM = """
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>
void early(void) {}
void late(void) {}
void in_child(void) {}
void never(void) {}
void handle(int number) { _exit(7); }
__attribute__((naked)) void crash(void) { __asm__("ud2"); }
int main(int count, char **words) {
    for (int i = 0; i < 5; i++) usleep(1), early();
    sleep(2), late();
    if (!fork()) in_child(), _exit(0);
    wait(0), signal(SIGILL, handle), crash();
}
"""
CALLED = {
    f"db/{name}": name != "never"
    for name in ("early", "late", "in_child", "never", "handle", "crash", "main")
}

WITH_FAILPOINTS = f"""#!{sys.executable}
import subprocess, time
from sunder.lockstep import CONTROLLER, connect
from sunder.machine.failpoints.requests import FailpointRequest
def ask(do): return connect().ask_failpoints(CONTROLLER, FailpointRequest(do))
ask("attach"), ask("learn")
server = subprocess.Popen(__file__.removesuffix(".py"))
time.sleep(1)
assert {{"early", "late"}} & ask("leave").seen.keys() == {{"early"}}
exit(server.wait())
"""


@pytest.fixture
def program(tmp_path: Path) -> Path:
    subprocess.run(["cc", "-xc", "-", "-o", tmp_path / "db"], input=PROGRAM, text=True, check=True)
    return tmp_path / "db"


def watch(program: Path, watchlist: Watchlist | None, node: str = "n1") -> End:
    def change(start: Start) -> Start:
        return replace(
            start, machine=replace(start.machine, name=node), preemption_share=1, watchlist=watchlist
        )

    end = supervise(program, change=change)
    assert (end.refusal, end.status) == ("", 7)
    return end


def test_the_trace_is_the_same_whichever_functions_are_watched(program: Path) -> None:
    rest = Watchlist(("n1",), frozenset(CALLED.keys() - {"db/late"}))
    ends = [watch(program, each) for each in (None, Watchlist(("n1",)), rest)]
    assert [each.functions for each in ends] == [None, CALLED, {"db/late": True}]
    assert len({each.trace for each in ends}) == 1


def test_failpoints_hide_no_call(program: Path) -> None:
    (script := program.with_suffix(".py")).write_text(WITH_FAILPOINTS)
    script.chmod(0o755)
    assert watch(script, Watchlist((CONTROLLER,)), CONTROLLER).functions == CALLED
