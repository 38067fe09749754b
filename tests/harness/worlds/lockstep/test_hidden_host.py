"""Nodes run the user's programs, but nothing else of this machine changes a run."""

import argparse
import json
import os
import select
import shutil
import socket
import subprocess
import sys
import venv
from pathlib import Path

import pytest
from commands import environment, python

from sunder.harness.common import exits

RUN = "run --world lockstep --nodes 1 --concurrency 2 --keys 4 --rate 20 --seed 1 --time 1s --nemesis none"


def run(place: Path, plugin: str, before: str, **variables: str) -> tuple[str, dict]:
    """Runs the tiny store after a shell command. Returns the log of its node, and what the run says about itself."""
    shutil.copy(Path(__file__).with_name("tiny_store.py"), place)
    (place / "own.py").write_text(plugin)
    words = [*RUN.split(), "--client", "own.py", "--option", f"before={before}"]
    done = python("-m", "sunder", *words, at=place, **variables)
    assert done.returncode == exits.VALID, done.stdout + done.stderr
    folder = place / "runs/latest"
    return (folder / "nodes/n1.log").read_text(), json.loads((folder / "environment.json").read_text())


def write_script(path: Path, text: str) -> None:
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


PLAIN = """
import tiny_store

class Own(tiny_store.Tiny):
    client = tiny_store.Client
"""


@pytest.mark.slow
def test_a_start_script_runs_what_the_shell_would(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    venv.create(own := tmp_path_factory.mktemp("installed"), symlinks=True)
    shutil.copy("/bin/bash", own / "bin/tac")
    write_script(own / "bin/start", "echo $0; tac -c 'echo own'; python3 -c 'import sys; print(sys.prefix)'")
    write_script(own / "bin/settings", "program=start")
    log, recorded = run(tmp_path, PLAIN, ". settings; $program", PATH=f"{own}/bin:{os.defpath}")
    assert log.splitlines()[:3] == [f"{own}/bin/start", "own", str(own)]
    assert f"{own}/bin/tac" in recorded["inputs"]


@pytest.mark.nightly
def test_the_path_does_not_replace_the_programs_of_packages(tmp_path: Path) -> None:
    (own := tmp_path / "bin").mkdir()
    for name in ("sed", "tac"):
        write_script(own / name, f"echo own {name}")
    plugin = f"{PLAIN}    packages = ('sed',)"
    log, _ = run(tmp_path, plugin, "tac | sed s/own/my/", PATH=f"{own}:{os.environ['PATH']}")
    assert log.startswith("my tac\n")


@pytest.mark.nightly
@pytest.mark.parametrize("release", [17, 8])  # Debian 12 lacks Java 8, and its default is 17
def test_a_package_of_java_replaces_the_java_of_this_machine(release: int, tmp_path: Path) -> None:
    plugin = f"{PLAIN}    packages = ('openjdk-{release}-jre-headless',)"
    log, _ = run(tmp_path, plugin, "command -v java; readlink $(command -v java)")
    assert "/java-17-openjdk-amd64/bin/java" in log


LATE_IMPORT = """
import tiny_store

class Client(tiny_store.Client):
    def open(self, node):
        import late
        super().open(node)

class Own(tiny_store.Tiny):
    client = Client
"""


@pytest.mark.slow
def test_compiled_modules_change_no_run(tmp_path: Path) -> None:
    """The client and the node both import the module during the run."""
    (modules := tmp_path / "modules").mkdir()
    shutil.copy(argparse.__file__, modules / "late.py")
    before = f"ls {modules}; PYTHONPATH={modules} python3 -Sc 'import late; print(id(late.Action))'"
    path = f"{environment()['PYTHONPATH']}:{modules}"
    log, first = run(tmp_path, LATE_IMPORT, before, PYTHONPATH=path)
    for prefix in {"", sys.pycache_prefix or ""}:
        python("-m", "compileall", modules, at=tmp_path, PYTHONPYCACHEPREFIX=prefix).check_returncode()
    same_log, second = run(tmp_path, LATE_IMPORT, before, PYTHONPATH=path)
    assert (log, first["trace"], first["inputs"]) == (same_log, second["trace"], second["inputs"])
    assert "modules/late.py" in first["inputs"]
    assert "sunder" in first["input_names"] and "modules/late.py" not in first["input_names"]


@pytest.mark.slow
def test_a_socket_beside_a_mount_is_out_of_reach(tmp_path: Path) -> None:
    """No overlay can show a folder that has a mount below it."""
    (tmp_path / "knock.py").write_text(
        "import socket; print(open('a b/file').read(), socket.socket(socket.AF_UNIX).connect_ex('socket') > 0)"
    )
    script = "mkdir 'a b' && mount -t tmpfs none 'a b' && printf shown >'a b/file' && $0 -m sunder exec $0 -S knock.py"
    with socket.create_server(str(tmp_path / "socket"), family=socket.AF_UNIX) as host:
        printed = subprocess.check_output(
            ["unshare", "-rm", "sh", "-c", script, sys.executable], cwd=tmp_path, env=environment(), text=True
        )
        assert printed == "shown True\n" and not select.select([host], [], [], 0)[0]


HASHES = """
import gc
from sunder.harness.worlds.lockstep.controller.set_order import hide_addresses

class Key: ...

class Derived(Key):
    def __hash__(self): return super().__hash__()

class Driver:
    def __init__(self): self.me, self.used, self.unused = self, {Key()}, {Key()}

    def __del__(self):
        print(is_whole(self.used))
        revived.append(self.unused)

def is_whole(keys): return all(key in keys for key in keys)

old, revived = {Key(), Derived()}, []
hide_addresses()
Driver()
gc.collect()
print(is_whole(old), is_whole(revived[0]), len({hash(key) for key in [Key() for _ in range(1000)]}))
"""


@pytest.mark.slow
def test_an_object_keeps_its_hash_until_its_end_and_new_ones_hide_their_addresses(tmp_path: Path) -> None:
    done = python("-c", HASHES, at=tmp_path)
    assert (done.stdout.split(), done.stderr) == (["True", "True", "True", "1"], "")
