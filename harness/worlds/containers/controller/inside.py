"""The program of the controller's container. It answers one request, and cleans up early if its input ends."""

import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from sunder.harness.common import own_processes
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.core import execution
from sunder.harness.core.spec import secrets
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.test import Test
from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.containers.controller import messages
from sunder.harness.worlds.containers.controller.messages import Diagnose, Record
from sunder.harness.worlds.containers.provider import examine_containers
from sunder.harness.worlds.containers.world import Docker
from sunder.harness.worlds.packed_test import Answer, move_inside


@dataclass(frozen=True, kw_only=True)
class Inside(Docker):
    """The containers, as the controller among them sees them."""

    project: Project

    def read_project(self, database: Database) -> Project:
        return self.project


def main(exchange: Path) -> None:
    request = msgspec.msgpack.decode((exchange / messages.REQUEST).read_bytes(), type=messages.Request)
    own_processes.act_for(request.owner)
    os.environ.update(request.environment)
    # Clients may print too, so keep the real standard output for events.
    events = os.dup(sys.stdout.fileno())
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())

    def tell(event: Progress) -> None:
        os.write(events, msgspec.json.encode(event) + b"\n")

    threading.Thread(target=_interrupt_at_end_of_input, daemon=True).start()
    try:
        with own_processes.interruptible():
            answer = _answer(request.job, tell)
    except UsageError as mistake:
        answer = Answer(mistake=str(mistake))
    except MachineProblem as problem:
        answer = Answer(problem=str(problem))
    except KeyboardInterrupt:
        answer = Answer(problem="The controller was interrupted.")
    finally:
        if isinstance(request.job, Record) and request.job.folder:
            _give_files_to_owner(Path(request.job.folder))
    (exchange / messages.ANSWER).write_bytes(msgspec.msgpack.encode(answer))


def _interrupt_at_end_of_input() -> None:
    """The input ends after Ctrl-C on the user's machine, and also if sunder is killed there."""
    while os.read(sys.stdin.fileno(), 1024):
        pass
    os.kill(os.getpid(), signal.SIGINT)


def _answer(job: messages.Job, tell: Callable[[Progress], None]) -> Answer:
    match job:
        case Diagnose():
            return Answer(diagnosis=examine_containers())
        case Record(nodes=nodes):
            folder = None if job.folder is None else Path(job.folder)
            secrets.add_secrets(test := _build_test(nodes))
            with execution.start_judge(test, folder) as judge:
                return Answer(recorded=execution.record(test, folder, tell, judge))


def _build_test(nodes: messages.Nodes) -> Test:
    test = nodes.test.unpack(
        "The controller runs inside the engine here, so name your own classes by their file, and a "
        "client program by its image (see `sunder docs macos`)"
    )
    return move_inside(test, Inside, project=nodes.project)


def _give_files_to_owner(folder: Path) -> None:
    """The controller runs as root, but the user must be able to remove a run folder."""
    with suppress(OSError):
        owner = folder.stat()
        for path in folder.rglob("*"):
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
