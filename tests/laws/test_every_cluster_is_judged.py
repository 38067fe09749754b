"""Every cluster that sunder starts is judged for crashes and alarms. Only a refusal by a living node sets a limit."""

import re
from pathlib import Path

import pytest
from commands import ROOT, python

SERVER = """
import os, socketserver, sys, time

values, hangs = {}, []

class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        key, _, value = self.rfile.readline().partition(b" ")
        if len(value) > 6000:
            match sys.argv[1]:
                case "refuses":
                    return
                case "aborts":
                    os.abort()
                case "exits-later":
                    self.connection.shutdown(2)
                    time.sleep(0.5)
                    os._exit(3)
                case "alarms":
                    print("panic: runtime error: index out of range", flush=True)
                case "hangs":
                    self.server.socket.close()
                    time.sleep(1000)
        if value.strip():
            values[key] = value.strip()
        self.wfile.write(values.get(key, b"") + b"\\n")

socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer(("", 7000), Handler).serve_forever()
"""

CLIENT = """
import socket, sunder

class Client(sunder.Client):
    def open(self, node):
        self.node = node

    def ask(self, key, value):
        with socket.create_connection((self.node.address, 7000), timeout=0.5) as link:
            link.sendall(f"{key} {value}\\n".encode())
            if not (line := link.makefile().readline()):
                raise ConnectionResetError("connection reset")
            return line[:-1]

    def read(self, key):
        return sunder.Siblings([value] if (value := self.ask(key, "")) else [], context="none")

    def write(self, key, value, context):
        self.ask(key, value)
"""

PROJECT = """
name: touchy
client: client.py
port: 7000
nodes: 1
files: [server.py]
command: python3 -S server.py {}
guarantees: {{register: eventual}}
defaults: {{world: lockstep, nemesis: none, concurrency: 1, recovery_time: 2s}}
"""

RUN = "run --set large_values=true --time 0.3s --seed 1 --waive lost_writes"
"""The store keeps no siblings. Its client declares them only to get the trial of text."""

slow, nightly = pytest.mark.slow, pytest.mark.nightly


def sunder(words: str, folder: Path, reaction: str) -> tuple[int, str]:
    """Runs a command on a store that has this reaction to a value of more than 6,000 bytes."""
    for name, text in ("server.py", SERVER), ("client.py", CLIENT), ("sunder.yaml", PROJECT.format(reaction)):
        (folder / name).write_text(text)
    done = python("-m", "sunder", *words.split(), at=folder, XDG_STATE_HOME=str(folder / "state"))
    return done.returncode, " ".join((done.stdout + done.stderr).split())


@pytest.mark.parametrize(
    ("command", "reaction", "failure"),
    [
        pytest.param(RUN, "aborts", "crashes: Crash: n1", marks=slow),
        pytest.param("try", "aborts", "crashes: Crash: n1", marks=slow),
        *(
            pytest.param(command, *each, marks=nightly)
            for command in (RUN, "try")
            for each in (
                ("exits-later", "crashes: Crash: n1"),
                ("alarms", "logs: "),
                ("hangs", "concerns: Hang: "),
            )
        ),
    ],
)
def test_a_node_that_a_trial_breaks_is_a_failure_that_replays(
    tmp_path: Path, command: str, reaction: str, failure: str
) -> None:
    code, said = sunder(command, tmp_path, reaction)
    assert code == 1 and f"INVALID {failure}" in said, said
    assert "REPRODUCED byte for byte" in sunder("replay runs/latest", tmp_path, reaction)[1]


@nightly
def test_a_campaign_reports_the_crash_in_its_trial(tmp_path: Path) -> None:
    code, said = sunder("campaign --budget 20s --workers 1 --world lockstep --no-shrink", tmp_path, "aborts")
    assert code == 1 and "invalid: touchy-register seed 1: crashes: Crash: n1" in said, said


@nightly
@pytest.mark.parametrize(
    ("command", "limit"), [(RUN, "a trial with 8,192 bytes failed"), ("try", "cart and set left out")]
)
def test_a_refusal_by_a_living_node_sets_a_limit(tmp_path: Path, command: str, limit: str) -> None:
    code, said = sunder(command + " --verbose" * (command == RUN), tmp_path, "refuses")
    assert code == 0 and limit in said, said


def test_only_the_lifespan_of_a_run_starts_nodes() -> None:
    """It records the exits and the alarms of its nodes. The preload only resets the clock of running ones."""
    files = (ROOT / "harness").rglob("*.py")
    starting = {each.name for each in files if re.search(r"world\.start\(", each.read_text())}
    assert starting == {"lifespan.py", "preload.py"}
