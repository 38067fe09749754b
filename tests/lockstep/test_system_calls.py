"""The same small programs run on the real kernel and in lockstep, and must see the same."""

import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import fault_scenes
import kernel_scenes
import pytest
from supervised import supervise

from sunder.lockstep.supervisor import linux, tracee

pytestmark = pytest.mark.slow

NAMES_OF_SOCKET = """
import os, socket
(own := socket.socket(socket.AF_UNIX)).bind("")
print(own.getsockname(), os.readlink(f"/proc/self/fd/{own.fileno()}"))
"""

FALLBACKS = """
import ctypes, os, socket
socket.socket(socket.AF_INET6).connect_ex(("::1", 1)), socket.socket().bind(("", 0))
ctypes.CDLL(None).syscall(434, 1, 0), os.system("true")
ctypes.CDLL(None).splice(0, 0, 0, 0, 0, 0)
os.abort()
"""

SPINNING = """
#include <pthread.h>
#include <unistd.h>
volatile int is_set;
volatile long count;
void *set(void *_) { usleep(1000); is_set = 1; return 0; }
int main() {
  pthread_t thread;
  pthread_create(&thread, 0, set, 0);
  while (!is_set) { for (count = 0; count < 100; count++) {} }
  return 7;
}
"""

COUNTING_IN_MEMORY = """
int count;
int main() { for (;;) { count = 100; asm volatile("1: decl %0; jnz 1b" : "+m"(count)); } }
"""


def test_each_scene_sees_the_same_as_on_the_real_kernel(capfd: pytest.CaptureFixture[str]) -> None:
    real = subprocess.run(
        [sys.executable, kernel_scenes.__file__], capture_output=True, text=True, check=True
    ).stdout
    assert supervise(sys.executable, kernel_scenes.__file__).refusal == ""
    seen, expected = (dict(map(json.loads, each.splitlines())) for each in (capfd.readouterr().err, real))
    assert [*expected] == [*kernel_scenes.SCENES] and "raised" not in real
    assert seen == expected


def test_each_scene_in_c_sees_the_same_as_on_the_real_kernel(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    source, program = Path(__file__).with_name("scenes.c"), tmp_path / "scenes"
    subprocess.run(["cc", "-pthread", "-Wl,-z,x86-64-v3", source, "-o", program], check=True)
    real = subprocess.run([program], capture_output=True, text=True, check=True).stdout
    assert supervise(program).refusal == ""
    assert capfd.readouterr().err == real and real.endswith("the first thread has ended\n")


@pytest.mark.parametrize(
    ("script", "is_explained"),
    [
        ("cat /proc/slabinfo", True),
        ("{ :; } </proc/slabinfo; sleep 2; exit 1", False),
        ("bash -c '{ :; } </proc/slabinfo; :'; { :; } </proc/slabinfo; exit 1", False),
    ],
    ids=["at once", "later", "after another process has survived it"],
)
def test_a_gap_explains_only_a_failure_that_it_can_have_caused(script: str, is_explained: bool) -> None:
    gaps = supervise("bash", "-c", script).gaps
    assert {each.feature for each in gaps} == {"/proc/slabinfo"}
    assert any(each.failed_ns for each in gaps) == is_explained


def test_a_gap_explains_no_failure_after_the_program_has_fallen_back() -> None:
    gaps = supervise(sys.executable, "-Sc", FALLBACKS).gaps
    assert [(each.feature.split()[-1], each.failed_ns) for each in gaps] == [
        ("address", None),
        ("pidfd_open", None),
        ("splice", None),
    ]


def test_faults_look_to_a_program_as_they_do_in_linux(capfd: pytest.CaptureFixture[str]) -> None:
    """The seconds follow from the defaults of Linux, and from the options that the scenes set."""
    supervise(sys.executable, fault_scenes.__file__)
    assert dict(map(json.loads, capfd.readouterr().err.splitlines())) == {
        "connecting_times_out": ["ETIMEDOUT", 127.0],
        "connecting_is_refused": ["ECONNREFUSED", 0.0],
        "bytes_wait_for_the_retransmission_after_the_heal": ["x", 6.2],
        "held_bytes_arrive_at_the_heal_whichever_way_is_cut": [3.0, 3.0],
        "a_slow_link_delays_a_datagram": ["ECONNREFUSED", 0.7],
        "a_sleep_ends_when_the_wall_clock_jumps_past_its_end": [0, 1.0],
        "sending_times_out": ["ETIMEDOUT", 5.0],
        "sending_is_reset": ["ECONNRESET", 0.0],
        "keepalive_times_out": ["ETIMEDOUT", 16.0],
        "keepalive_rests_while_bytes_are_retransmitted": ["ETIMEDOUT", 925.0],
        "the_user_timeout_also_limits_keepalive_connecting_and_a_full_window": [
            ["ETIMEDOUT", 8.0],
            ["ETIMEDOUT", 2.0],
            "ETIMEDOUT",
        ],
        "the_user_timeout_spares_a_slow_reader": None,
        "a_node_learns_its_address_from_a_public_one_that_it_cannot_reach": ["10.0.0.1", "ENETUNREACH"],
        "data_outside_the_data_directory_is_noticed_however_it_is_written": [
            "/tmp/store/mapped",
            "/tmp/store/renamed",
        ],
        "keepalive_finds_a_half_open_connection": ["ECONNRESET", 10.0],
        "a_machine_without_power_neither_closes_nor_refuses": [
            ["ETIMEDOUT", 127.0],
            True,
            ["ECONNRESET", 0.0],
        ],
        "only_a_message_of_several_packets_arrives_in_pieces": [[False], [False, True]],
        "a_write_that_does_not_block_may_take_only_a_part": [False, True],
        "a_timer_file_follows_a_jump_of_the_wall_clock": [["ECANCELED", 0.0], 40.0],
        "each_descriptor_learns_of_a_failed_sync": ["EIO", "EIO", None, None],
        "a_power_loss_keeps_only_the_synced_part_of_a_mapping": "kept",
        "a_power_loss_keeps_a_write_that_syncs_itself_but_none_through_a_changed_mapping": "kept",
        "power_losses_and_rollbacks_keep_the_times_and_numbers_of_files": [True, True],
    }


def test_the_seed_decides_all_that_a_program_can_find_out(capfd: pytest.CaptureFixture[str]) -> None:
    script = "date +%N; head -c 8 /dev/urandom | od; touch /tmp/{b,a}; ls -fil --full-time /tmp/?; "
    script += "ps aux; cat /proc/{uptime,meminfo}; sleep 3600; date"
    script += f"; nice; {sys.executable} -Sc '{NAMES_OF_SOCKET}'"
    printed: list[str] = []
    for seed in (1, 1, 2):
        assert supervise("bash", "-c", script, seed=seed).status == 0
        printed.append(capfd.readouterr().err)
    assert printed[0] == printed[1] != printed[2]


def test_a_program_that_gives_up_root_keeps_its_new_user_and_groups(
    capfd: pytest.CaptureFixture[str],
) -> None:
    code = (
        "import os; os.setgroups([7, 5]); os.setgid(3); os.setuid(4); os.system('id -u; id -G'); os.setuid(0)"
    )
    supervise(sys.executable, "-S", "-c", code)
    user, groups, *_, error = capfd.readouterr().err.splitlines()
    assert (user, groups) == ("4", "3 5 7") and error.startswith("PermissionError")


ENTROPY = """
#include <cstdio>
#include <random>
int main() { std::random_device device; printf("%u %u\\n", device(), device()); }
"""


@pytest.mark.parametrize("linking", ["-static-libstdc++", "-O0"], ids=["in the program", "in a library"])
def test_the_seed_decides_what_rdrand_returns(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], linking: str
) -> None:
    subprocess.run(
        ["c++", linking, "-xc++", "-", "-o", tmp_path / "draw"], input=ENTROPY, text=True, check=True
    )
    assert [supervise(tmp_path / "draw", seed=seed).status for seed in (1, 1, 2)] == [0, 0, 0]
    first, again, other = capfd.readouterr().err.splitlines()
    assert first == again != other and len({*first.split()}) == 2


def test_setpriv_can_change_the_groups_after_the_user() -> None:
    assert supervise("setpriv", "--reuid", "4", "--clear-groups", "true").status == 0


@pytest.mark.parametrize("user", ["nobody", "packaged"])
def test_su_changes_to_a_user_of_the_machine_or_of_a_package(user: str) -> None:
    assert supervise("su", user, "-s", "/bin/sh", "-c", f"test $(id -un) = {user}").status == 0


def test_a_machine_has_its_address_on_eth0(capfd: pytest.CaptureFixture[str]) -> None:
    code = (
        "import os, socket as s; os.system('hostname -I'); print(s.if_nameindex(), s.if_nametoindex('eth0'))"
    )
    supervise(sys.executable, "-S", "-c", code)
    assert capfd.readouterr().err.splitlines() == ["10.0.0.254 ", "[(1, 'lo'), (2, 'eth0')] 2"]


def test_the_watchdog_never_counts_the_time_of_one_thread_for_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first thread is interrupted inside a slow call, and then waits. The second has worked for an hour in all."""
    tracer, used_ns = tracee.Tracer(), {1: 0, 2: 3600 * 10**9}

    def compute(tid: int, _: int) -> tuple[int, int]:
        tracer.tick()
        used_ns[tid] += 2 * tracee.SUSPECT_NS
        tracer.tick()
        return tid, 0

    monkeypatch.setattr(tracee, "os", SimpleNamespace(waitpid=compute))
    monkeypatch.setattr(tracee, "ptrace", lambda *_: 0)
    monkeypatch.setattr(linux, "read_proc", lambda tid, _: f"{used_ns[tid]} (name) R")
    tracer.wait(1)
    tracer.wait(2)
    assert (tracer.suspect, tracer.computed_ns) == (2, 2 * tracee.SUSPECT_NS)


def test_a_thread_that_waits_in_a_loop_lets_others_run(tmp_path: Path) -> None:
    subprocess.run(["cc", "-O1", "-xc", "-", "-o", tmp_path / "spin"], input=SPINNING, text=True, check=True)
    assert supervise(tmp_path / "spin").status == 7


def test_a_cycle_is_proved_although_its_inner_loop_repeats_the_registers(tmp_path: Path) -> None:
    subprocess.run(
        ["cc", "-xc", "-", "-o", tmp_path / "spin"], input=COUNTING_IN_MEMORY, text=True, check=True
    )
    assert supervise(tmp_path / "spin").refusal.endswith("waits for ever, as all other threads do")


@pytest.mark.parametrize(
    ("code", "cause"),
    [
        ("import ctypes; ctypes.CDLL(None).syscall(321, 0, 0, 0)", "makes system call 321"),
        ("import signal; signal.pause()", "waits for ever, as all other threads do"),
    ],
)
def test_what_has_no_model_ends_the_run(code: str, cause: str) -> None:
    assert supervise(sys.executable, "-S", "-c", code).refusal.endswith(cause)
