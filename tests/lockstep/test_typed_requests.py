"""A controller uses lockstep as a library, without the harness."""

import sys

import pytest
from supervised import supervise

CONTROLLER = """
import signal, sys
from sunder.lockstep import Command, Machine, connect, mount_machine

supervisor, (mounts, links) = connect(), mount_machine()
supervisor.add_node(Machine(name="n1", address="10.0.0.1", mounts=(*mounts,), links=links))

supervisor.write_file("n1", "/new/long", b"x" * 100_000)
assert supervisor.read_file("n1", "/new/long", offset=1) == b"x" * 99_999
try:
    supervisor.read_file("n1", "/missing")
except FileNotFoundError:
    pass
else:
    sys.exit("no error")

started = supervisor.start("n1", Command(words=("/bin/sh", "-c", "sleep 3600; echo done; exit 3")))
assert supervisor.read_status(started.job) is None
ended = supervisor.wait(started.job)
assert (ended.status, ended.output) == (3, b"done\\n"), ended

started = supervisor.start("n1", Command(words=("/bin/sleep", "3600")), is_program=True)
assert [each.pid for each in supervisor.list_processes("n1")] == [started.pid]
supervisor.signal_program("n1", signal.SIGKILL)
assert (supervisor.wait(started.job).status, supervisor.read_state("n1")) == (137, "dead")

assert not [name for name in sys.modules if name.startswith("sunder.harness")]
"""


@pytest.mark.slow
def test_a_controller_gets_typed_answers_and_errors(capfd: pytest.CaptureFixture[str]) -> None:
    end = supervise(sys.executable, "-c", CONTROLLER)
    assert (end.status, end.refusal) == (0, ""), capfd.readouterr().err
