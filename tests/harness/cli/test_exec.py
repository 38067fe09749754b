"""`sunder exec` finds a seed with which a command fails, and repeats it."""

import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
from commands import a_year_later, environment, python, refused

from sunder.harness.common import exits

EXEC = ("-m", "sunder", "exec")
RACE = "(echo a >>order) & (echo b >>order) & wait; date +%s%N >&2; cat order; [ $(head -1 order) = a ]"
DEADLOCK = "import _thread; lock = _thread.allocate_lock(); lock.acquire(); lock.acquire()"


def build(folder: Path, source: str, *flags: str) -> str:
    subprocess.run(
        ["cc", "-g", "-w", *flags, "-xc", "-", "-o", "test"], input=source.encode(), cwd=folder, check=True
    )
    return "./test"


@pytest.mark.slow
def test_a_race_is_found_and_the_printed_command_repeats_it(tmp_path: Path) -> None:
    found = python(*EXEC, "--seeds", "100", "--output", "kept", "--", "sh", "-c", RACE, at=tmp_path)
    assert found.returncode == exits.INVALID and found.stdout.split()[1:] == ["b", "a"], found.stderr
    repeat = found.stderr.splitlines()[-1].removeprefix("repeat")
    shutil.rmtree(tmp_path / "kept")
    again = python("-m", *shlex.split(repeat), at=tmp_path, **a_year_later(tmp_path))
    assert (again.returncode, again.stdout) == (exits.INVALID, found.stdout)
    assert not (tmp_path / "order").exists()


@pytest.mark.slow
def test_seeds_that_pass_print_nothing_and_do_not_wait(tmp_path: Path) -> None:
    done = python(*EXEC, "--seed", "5", "--seeds", "2", "sh", "-c", "sleep 9m; echo awake", at=tmp_path)
    assert (done.returncode, done.stdout) == (0, "") and done.stderr.endswith("PASSED  seeds 5 to 6\n")


@pytest.mark.slow
def test_a_deadlock_is_a_failure(tmp_path: Path) -> None:
    done = python(*EXEC, sys.executable, "-Sc", DEADLOCK, at=tmp_path)
    assert done.returncode == exits.INVALID and "no thread can ever run again" in done.stderr
    assert "has a thread waiting in futex" in done.stderr and "--seed 1" in done.stderr


@pytest.mark.slow
def test_an_endless_loop_is_a_deadlock_too(tmp_path: Path) -> None:
    done = python(*EXEC, build(tmp_path, "int main() { for (;;); }"), at=tmp_path)
    assert done.returncode == exits.INVALID and "test has a thread spinning" in done.stderr


@pytest.mark.slow
def test_a_command_that_polls_for_ever_ends_at_the_limit(tmp_path: Path) -> None:
    done = python(*EXEC, "--timeout", "1m", "sh", "-c", "until [ -e ready ]; do sleep 9; done", at=tmp_path)
    assert done.returncode == exits.INVALID and "still runs after 1m" in done.stderr
    assert "--timeout 1m" in done.stderr.splitlines()[-1]


@pytest.mark.slow
def test_the_rate_counts_all_seeds_and_each_failure_keeps_its_files(tmp_path: Path) -> None:
    done = python(*EXEC, "--seeds", "4", "--keep-going", "--output", "kept", "sh", "-c", RACE, at=tmp_path)
    kept = sorted((tmp_path / "kept").iterdir())
    assert done.returncode == exits.INVALID and 0 < len(kept) < 4
    assert (
        f"It fails in {len(kept)} of 4 attempts" in done.stderr
        and f"FAILED  seed {kept[0].name[5:]}:" in done.stderr
    )
    for folder in kept:
        files = [each for each in (folder / "files").rglob("*") if each.is_file()]
        assert files == [folder / "files" / tmp_path.relative_to("/") / "order"]
        assert files[0].read_text() == "b\na\n" and (folder / "output.txt").read_text().endswith("b\na\n")


@pytest.mark.slow
def test_the_command_has_the_variables_and_the_rights_of_an_ordinary_user(tmp_path: Path) -> None:
    script = """
        echo $PYTHONWARNINGS $XDG_CONFIG_HOME; id -u; umask; ulimit -n
        mkdir closed; chmod 500 closed; touch mine
        for command in "touch closed/file" "mkdir /new" "chown 0 mine"; do $command 2>&- || echo refused; done
        grep SigIgn /proc/self/status; date +%s
    """
    user = ["unshare", "--user", "--map-user=1000", "--map-group=1000"]
    shell = ["sh", "-c", 'umask 27; ulimit -Sn 999; trap "" USR2; exec "$@"', "-"]
    words, began = [*user, *shell, sys.executable, *EXEC, "sh", "-c", script], time.time()
    variables = environment(PYTHONWARNINGS="error", XDG_CONFIG_HOME="/own")
    output = subprocess.check_output(words, cwd=tmp_path, env=variables, text=True)
    *seen, _, ignored_signals, now = output.split()
    assert ignored_signals == "0" * 16
    assert began < int(now) <= time.time() + 86_400, "a new certificate that lasts for a day must be valid"
    assert seen == ["error", "/own", "1000", "0027", "999", "refused", "refused", "refused"]


@pytest.mark.slow
def test_all_seeds_get_the_standard_input_but_none_waits_for_it_in_vain(tmp_path: Path) -> None:
    words = [sys.executable, *EXEC, "--seeds", "2", "sh", "-c"]
    subprocess.run(
        [*words, '[ -p /dev/stdin -a "$(cat)" = text ]'],
        input=b"text",
        cwd=tmp_path,
        env=environment(),
        check=True,
    )
    with subprocess.Popen([*words, "true"], stdin=subprocess.PIPE, cwd=tmp_path, env=environment()) as child:
        assert child.wait() == exits.VALID


@pytest.mark.slow
def test_a_script_changes_only_its_own_view_of_folders_that_existed_before(tmp_path: Path) -> None:
    files = [tmp_path / "fixture/inner/file", tmp_path / "package/__pycache__/module.pyc"]
    for file in files:
        file.parent.mkdir(parents=True)
        file.write_text("content")
    rename = shlex.join([sys.executable, "-Sc", "import os; os.rename('fixture', 'aside')"])
    script = tmp_path / "test"  # it needs no first line
    script.write_text(f"{rename}; ls package; rm -r package; ls; cat aside/inner/file")
    script.chmod(0o755)
    assert python(*EXEC, "./test", at=tmp_path).stdout.split() == ["aside", "test", "content"]
    assert all(file.exists() for file in files)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sanitizer", "mistake", "report"),
    [("thread", "shared++", "data race"), ("address", "malloc(9)", "9 byte(s) leaked")],
)
def test_a_sanitizer_reports_only_real_mistakes(
    tmp_path: Path, sanitizer: str, mistake: str, report: str
) -> None:
    source = f"""
        #include <pthread.h>
        #include <stdlib.h>
        #include <unistd.h>
        int shared;
        void *wait(void *_) {{ void *volatile only_on_this_stack = malloc(5); pause(); }}
        void *work(void *is_wrong) {{ if (is_wrong) {mistake}; return 0; }}
        int main(int count, char **words) {{
            pthread_t thread;
            pthread_create(&thread, 0, wait, 0), pthread_create(&thread, 0, work, words[1]);
            sleep(1), shared++;
            return pthread_join(thread, 0);
        }}
    """
    program = build(tmp_path, source, f"-fsanitize={sanitizer}")
    right, wrong = (python(*EXEC, program, *words, at=tmp_path) for words in ([], ["wrong"]))
    assert (right.returncode, right.stdout) == (exits.VALID, "")
    assert wrong.returncode == exits.INVALID and report in wrong.stdout


@pytest.mark.slow
def test_gdb_stops_at_a_breakpoint_and_where_the_command_hangs(tmp_path: Path) -> None:
    source = """
        __thread int own = 7;
        int pause(), close(int); void step(int n) {} void stuck() { pause(); } int main() { close(-1); step(42); stuck(); }
    """
    (tmp_path / "script").write_text(
        "break step\ncontinue\nprint {n, own, (int) errno}\ncontinue\nbacktrace\n"
    )
    wrapped = ("sh", "-c", f"{build(tmp_path, source)}; true")
    (long := tmp_path / ("long folder " * 9)).mkdir()
    done = python(*EXEC, "--process", "test", "--script", "script", *wrapped, at=tmp_path, TMPDIR=str(long))
    assert done.returncode == exits.INVALID and "$1 = {42, 7, 9}" in done.stdout, done.stderr
    assert " in stuck " in done.stdout
    assert " in stuck " in python(*EXEC, "--stacks", *wrapped, at=tmp_path).stdout


@pytest.mark.slow
def test_the_seed_chooses_the_order_in_a_folder(tmp_path: Path) -> None:
    script = 'ls -f | xargs; [ "$(ls -f)" = "$(ls -f)" ]'
    for name in "abcdefgh":
        (tmp_path / name).touch()
    one, again, other = (python(*EXEC, "--seed", seed, "sh", "-c", script, at=tmp_path) for seed in "112")
    assert one.returncode == 0 and one.stdout == again.stdout != other.stdout
    assert sorted(one.stdout.split()) == sorted(other.stdout.split()) == [".", "..", *"abcdefgh"]


def test_a_debugger_needs_a_single_seed() -> None:
    assert "give only --seed" in refused(["exec", "--seeds", "2", "--stacks", "true"])


def test_a_file_that_only_the_shell_has_open_is_refused() -> None:
    assert "to a file first" in refused(["exec", "cat", "/dev/fd/63"])


def test_a_wrong_date_is_refused() -> None:
    assert "write a date such as" in refused(["exec", "--date", "tomorrow", "true"])
    assert "add --world lockstep" in refused(["run", "--date", "2027-01-15"])


def test_a_missing_program_is_no_failure_of_a_seed() -> None:
    assert "./missing.test is no program" in refused(["exec", "./missing.test"])
    assert "chmod +x" in refused(["exec", __file__])


@pytest.mark.slow
def test_a_failure_names_the_gap_that_may_explain_it(tmp_path: Path) -> None:
    assert "cat asked for /proc/slabinfo" in python(*EXEC, "cat", "/proc/slabinfo", at=tmp_path).stderr
    survivor = "import ctypes, os, time\nctypes.CDLL(None).syscall(434, 1, 0); time.sleep(2)\n"
    survivor += "try: os.openpty()\nexcept OSError: time.sleep(2)\nexit(1)"
    assert (
        "refused the system call pidfd_open; the terminal /dev/ptmx"
        in python(*EXEC, sys.executable, "-c", survivor, at=tmp_path).stderr
    )


@pytest.mark.slow
def test_two_readings_of_the_clock_in_erlang_are_further_apart_than_its_corrections(tmp_path: Path) -> None:
    source = """
        #include <time.h>
        struct timespec a, b;
        int main() { clock_gettime(1, &a), clock_gettime(1, &b); return b.tv_nsec - a.tv_nsec <= 20; }
    """
    (tmp_path / build(tmp_path, source)).rename(tmp_path / "beam.smp")
    assert python(*EXEC, "./beam.smp", at=tmp_path).returncode == exits.VALID
