"""The seed varies what Linux leaves open, and work that changes no decision moves nothing."""

import subprocess
import sys
from pathlib import Path

import pytest
from commands import python

pytestmark = pytest.mark.slow

EXEC = ("-m", "sunder", "exec", "--workers", "1")

CHATTY = """
import os, sys, threading, time
def work(name):
    for _ in range(30):
        for _ in range(int(sys.argv[1])):
            os.write(2, b"debug %f\\n" % time.monotonic())
        time.sleep(os.urandom(1)[0] / 20_000), os.fsync(file)
        events.append((name, round(time.monotonic(), 3)))
events, file = [], os.open("file", os.O_CREAT)
threads = [threading.Thread(target=work, args=name) for name in "abc"]
[each.start() for each in threads], [each.join() for each in threads]
print(events)
"""

PING_PONG = """
import os, signal, time
assert len({time.time_ns() // 1000 for _ in range(99)}) == len({time.monotonic_ns() for _ in range(99)}) == 99
for readings in range(0, 3000, 100):
    began = [time.time() for _ in range(readings + 1)][-1]
    time.sleep(0.01)
    assert time.time() - began >= 0.01
rung = []
signal.signal(signal.SIGALRM, lambda *_: rung.append(1)), signal.setitimer(signal.ITIMER_REAL, 0.01)
assert any(os.write(1, b".") and rung for _ in range(10_000))
there, back = os.pipe(), os.pipe()
if not os.fork():
    there, back = back, there
signal.signal(signal.SIGALRM, lambda *_: os._exit(0)), signal.setitimer(signal.ITIMER_REAL, 0.01)
while True:
    os.write(there[1], b"."), os.read(back[0], 1)
"""

COUNTING = """
#include <pthread.h>
#include <unistd.h>
volatile long is_set, turns;
void *set(void *_) { usleep(10000); is_set = 1; return 0; }
int main() {
  pthread_t thread;
  pthread_create(&thread, 0, set, 0);
  while (!is_set) turns++;
}
"""

DICE = """
package main

import ("math/rand/v2"; "os"; "time")

var kept map[int]int

func main() {
	for range os.Args {
		kept = map[int]int{1: 1} // each map takes a number from the runtime's generator
	}
	seen := map[uint32]bool{}
	for i := range 1000 {
		time.Sleep(time.Duration(i % 100 / 99 * 1e6))
		seen[rand.Uint32()] = true
	}
	println(len(seen), rand.Uint64())
}
"""


@pytest.mark.parametrize(
    "source", sorted(Path(__file__).with_name("flaky").glob("*.c")), ids=lambda each: each.stem
)
def test_a_flaky_test_fails_with_a_seed_with_which_its_mended_form_passes(
    tmp_path: Path, source: Path
) -> None:
    subprocess.run(["cc", "-pthread", source, "-o", tmp_path / "test"], check=True)
    found = python(*EXEC, "--seeds", "100", "./test", at=tmp_path)
    assert found.returncode == 1, found.stderr
    assert python("-m", *found.stderr.partition("repeat ")[2].split(), "mended", at=tmp_path).returncode == 0


def test_a_thread_that_counts_while_it_waits_lets_others_run(tmp_path: Path) -> None:
    build = ["cc", "-O1", "-pthread", "-xc", "-", "-o", tmp_path / "test"]
    subprocess.run(build, input=COUNTING, text=True, check=True)
    found = python(*EXEC, "--seed", "1", "./test", at=tmp_path)
    assert found.returncode == 0, found.stderr


def test_log_lines_change_neither_the_order_of_threads_nor_their_times(tmp_path: Path) -> None:
    quiet, chatty, other = (
        python(*EXEC, "--seed", seed, sys.executable, "-Sc", CHATTY, lines, at=tmp_path).stdout.splitlines()
        for seed, lines in ("10", "13", "20")
    )
    assert len(chatty) == 271 and chatty[-1:] == quiet != other


def test_time_passes_for_threads_that_only_read_the_clock_or_log_or_wake_each_other(tmp_path: Path) -> None:
    assert python(*EXEC, sys.executable, "-Sc", PING_PONG, at=tmp_path).returncode == 0


def test_the_random_numbers_of_go_depend_on_the_seed_but_not_on_earlier_work(tmp_path: Path) -> None:
    (tmp_path / "main.go").write_text(DICE)
    subprocess.run(["go", "build", "-ldflags=-s", "main.go"], cwd=tmp_path, check=True)
    first, busier, other = (
        python(*EXEC, "--seed", *words.split(), at=tmp_path).stdout
        for words in ("1 ./main", "1 ./main a b", "2 ./main")
    )
    assert first == busier != other and first.startswith("1000 ")
