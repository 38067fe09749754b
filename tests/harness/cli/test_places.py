"""In containers, under sudo and with unusual folders, each command works, or says in one sentence what to do."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from commands import ROOT, environment, printed, refused

from sunder.harness.common import exits
from sunder.lockstep import find_cache

SUNDER = f"{shlex.quote(sys.executable)} -m sunder"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


def shell(script: str, at: Path, *before: str, **variables: str) -> tuple[int, str]:
    """Runs a script, by default as the root of new namespaces. Returns its exit code and all that it has printed."""
    done = subprocess.run(
        [*(before or ("unshare", "-Urm")), "sh", "-ec", script],
        cwd=at,
        env=environment(COLUMNS="999", **variables),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("command", ["doctor", "campaign --budget 1h"])
def test_without_any_world_a_project_is_refused_with_the_cure(tmp_path: Path, command: str) -> None:
    shutil.copytree(ROOT / "tests/harness/campaign/tiny_c", tmp_path, dirs_exist_ok=True)
    script = f"touch defects; echo 0 >/proc/sys/user/max_user_namespaces; {SUNDER} {command}"
    code, said = shell(script, tmp_path, DOCKER_HOST=f"unix://{tmp_path}/none")
    assert code == exits.HARNESS_ERROR and not (tmp_path / "runs").exists()
    assert "sudo sysctl -w user.max_user_namespaces=10000" in said.splitlines()[-1]


BESIDE_MOUNTS = """
    try() { "$@" 2>&- && echo "$*: works" || echo "$*: fails"; }
    rename() { perl -e 'rename $ARGV[0], $ARGV[1] or exit 1' "$@"; }
    try test -w locked; try test -w large; try test -w read-only; echo new >>large
    exec 3<locked; flock 3; exec 4<>locked; try flock -n 4; try perl -e 'chmod 0600, *STDIN or exit 1' <&3
    echo new >>changed; echo new >bound; chmod 600 private
    try rm removed; try rename moved sub/moved; try rename sub/inner inner; try rmdir sub; try rename sub other
    try rmdir empty; try rename deep deeper; try touch deeper/volume/file; try rename deeper/volume/file file
    try rmdir deeper/volume; try touch read-only/file; cp /bin/true noexec; try noexec/true
    cat changed bound other/moved; stat -c %a private; ls . inner
"""
IN_USE = """
    run() { cp "$(command -v perl)" "/tmp/$1"; "/tmp/$1" -e "$2; exit 1"; }
    run open 'open F, ">", "new"; rename "new", "sub/new"'
    run inside 'chdir "sub/inner"; rename "../../sub", "../../other"'
    run locked 'open F, "<", "large"; flock F, 2; open G, "+<", "large"'
    run chmod 'open F, "<", "huge"; chmod 0600, *F'
    run linked 'open F, ">>", "linked"'
    run closed 'rename "moved", "empty/moved"'
"""


@pytest.mark.slow
def test_a_command_changes_a_project_with_mounts_inside_as_in_a_shell(tmp_path: Path) -> None:
    (tmp_path / "test.sh").write_text(BESIDE_MOUNTS)
    (tmp_path / "in-use.sh").write_text(IN_USE)
    script = f"""
        mkdir project; cd project; mkdir -p sub/inner empty deep/volume read-only noexec
        for each in changed locked private removed moved bound ../outside sub/inner/file; do echo old >$each; done
        mount -t tmpfs none deep/volume; mount -t tmpfs -o ro none read-only; mount -t tmpfs -o noexec none noexec
        mount --bind ../outside bound; truncate -s 9M large huge; touch linked; ln linked link
        {SUNDER} exec --output ../kept sh ../in-use.sh 2>../gaps || true
        {SUNDER} exec sh ../test.sh; sh ../test.sh
    """
    code, said = shell(script, tmp_path)
    simulated, _, real = said.partition("PASSED  seed 1\n")
    assert code == 0 and simulated == real and real.count(": fails") == 7
    gaps = (tmp_path / "gaps").read_text()
    assert re.findall(r"(\w+) asked for .* beside a mount", gaps) == [
        "open",
        "inside",
        "locked",
        "chmod",
        "linked",
    ]
    written = {each.name for each in (tmp_path / "kept").rglob("*")}
    assert "new" in written and "private" not in written


@pytest.mark.slow
def test_a_sparse_file_beside_a_mount_keeps_its_holes(tmp_path: Path) -> None:
    script = f"""
        mkdir -p project/volume; cd project; mount -t tmpfs none volume; truncate -s 60M sparse
        {SUNDER} exec --output ../kept sh -c 'echo end >>sparse; exit 1' || true
    """
    shell(script, tmp_path)
    [kept] = (each.stat() for each in (tmp_path / "kept").rglob("sparse"))
    assert kept.st_size == (60 << 20) + 4 and kept.st_blocks < 100


@pytest.mark.slow
@needs_root
def test_a_file_beside_a_mount_that_cannot_be_copied_is_a_gap(tmp_path: Path) -> None:
    shell("mkdir volume; echo >secret; chmod 600 secret; chown 4242 secret", tmp_path, "env")
    _, said = shell(f"mount -t tmpfs none volume; {SUNDER} exec rm -f secret", tmp_path)
    assert "rm asked for a change to a huge or unreadable file beside a mount" in said


@pytest.mark.slow
@needs_root
def test_only_the_real_root_can_change_the_files_of_another_user(tmp_path: Path) -> None:
    script = f"mkdir -m 700 own; touch own/file; chown -R 4242:4242 own; {SUNDER} exec sh -c 'echo >own/file'"
    assert shell(script, tmp_path, "env") == (0, "PASSED  seed 1\n")
    shell("chmod -R a+rwx own", tmp_path, "env")
    _, said = shell(f"{SUNDER} exec sh -c 'echo >own/file'", tmp_path)
    assert "a file of another user or group (work in a copy of your own)" in said


@pytest.mark.slow
@needs_root
def test_what_sudo_has_left_behind_is_named_with_the_cure(tmp_path: Path) -> None:
    """The user may read all files, because Python and the checkout may be in the home of root."""
    user = "setpriv --reuid 4242 --regid 4242 --clear-groups --inh-caps +dac_read_search --ambient-caps +dac_read_search"
    code, said = shell(f"mkdir -p runs/cart; chown 4242 .; {user} {SUNDER} run", tmp_path, "env")
    assert code == exits.USAGE and f"run `sudo chown -R 4242:4242 {tmp_path}/runs`" in said
    code, said = shell(f"{user} {SUNDER} run --runs ../elsewhere", tmp_path, "env")
    assert code == exits.USAGE and "chown" not in said, "the folder above is really root's"


@pytest.mark.slow
def test_a_build_that_fails_in_a_read_only_project_is_named_with_the_cure(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "tests/harness/campaign/tiny_c", tmp_path / "project")
    script = f"""
        touch project/defects; mount --bind project project; mount -o remount,bind,ro project
        cd project; {SUNDER} run --runs ../runs
    """
    code, said = shell(script, tmp_path)
    assert code == exits.USAGE and said.rstrip().endswith("project: make it writable, or work in a copy")


def test_without_a_home_the_cache_is_a_private_temporary_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("XDG_CACHE_HOME", raising=False)
    monkeypatch.setenv("HOME", os.devnull)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    private = tmp_path / f"sunder.{os.geteuid()}"
    assert find_cache().is_relative_to(private)
    private.chmod(0o777)
    assert not find_cache().is_relative_to(tmp_path)


def test_a_machine_without_a_temporary_folder_gets_one_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setattr("tempfile._candidate_tempdir_list", lambda: [os.devnull])
    assert "set TMPDIR" in printed(["doctor", "--world", "lockstep"], exits.HARNESS_ERROR).err


def test_before_the_first_run_the_latest_one_is_not_suggested(tmp_path: Path) -> None:
    assert "make a run with `sunder run` first" in refused(["debug", str(tmp_path / "runs/latest")])
