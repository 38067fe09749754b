"""Discovers the failpoints of a node's processes, and holds a thread at one of them.

    python3 -m agents.failpoints SHELL FOLDER

The program detaches from the processes before it exits. It also detaches if the harness sends no request for LEASE_S.
"""

import contextlib
import os
import select
import signal
import sys
import time
from dataclasses import asdict

from sunder.machine.failpoints.functions import forget_programs
from sunder.machine.failpoints.requests import NAMES_SUFFIX, FailpointAnswer, FailpointRequest

from ..clock import descendants  # noqa: TID252  on nodes, the package has another name
from ..requests import Requests  # noqa: TID252
from .names import Names
from .tracer import Tracer, read_status

LEASE_S = 10.0
LEAVE_S = 3.0
"""The maximum time to wait for threads that cannot stop, for example because they wait for a slow disk."""
STEP_S = 0.005
REST_S = 0.5


class Control:
    """Handles requests, and ends each hold on time."""

    def __init__(self, names_file: str = "") -> None:
        self._names = Names(names_file)
        self.tracer = Tracer("", self._names.look_up)
        self._hold_ns = self._held_ns = 0
        self._freezes = False
        self._frozen: set[int] = set()
        self._asked_s = 0.0

    def answer(self, request: FailpointRequest) -> FailpointAnswer:
        self._asked_s = time.monotonic()
        if self._names.read_new():
            forget_programs()
            self.tracer.add_functions()
        match request.do:
            case "attach":
                self.leave()
                if not self.tracer.is_idle:
                    raise OSError("a thread has not stopped since the last fault")
                self.tracer, self._held_ns = Tracer(request.directory, self._names.look_up), 0
                self.tracer.attach({pid for root in request.roots for pid in descendants(root)})
            case "learn":
                self.tracer.learn()
            case "arm":
                self._hold_ns, self._freezes = request.hold_ns, request.freeze
                self.tracer.arm(request.failpoints)
            case "leave":
                self.leave()
            case "poll":
                pass
        tracer = self.tracer
        seen, tracer.seen = tracer.seen, {}
        return FailpointAnswer(
            seen=seen,
            reached=tracer.reached,
            traced=not tracer.is_idle,
            held_ns=self._held_ns,
            ago_ns=time.monotonic_ns() - tracer.reached_ns,
            mangled=self._names.take_unreported(),
        )

    def step(self) -> None:
        tracer = self.tracer
        if time.monotonic() - self._asked_s > LEASE_S:
            self.leave()
        elif not tracer.held or self._held_ns:
            tracer.step(STEP_S)
        elif (left_ns := tracer.reached_ns + self._hold_ns - time.monotonic_ns()) > 0:
            tracer.step(min(STEP_S, left_ns / 1e9))
        else:
            self._end_hold()

    def _end_hold(self) -> None:
        tracer = self.tracer
        if self._freezes:
            self._frozen = tracer.pids
            _send(self._frozen, signal.SIGSTOP)
        if read_status(tracer.held, "State") == "t":  # the kernel confirms that the thread still waits
            self._held_ns = time.monotonic_ns() - tracer.reached_ns
        if not (self._freezes and self._held_ns):
            tracer.release()
        tracer.leave()

    def leave(self) -> None:
        tracer, deadline = self.tracer, time.monotonic() + LEAVE_S
        tracer.leave()
        tracer.release()
        while not tracer.is_idle and time.monotonic() < deadline:
            tracer.step(STEP_S)
        _send(self._frozen, signal.SIGCONT)
        self._frozen = set()
        if tracer.is_idle:
            tracer.close()


def _send(pids: set[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def main() -> None:
    shell, folder = sys.argv[1:]
    requests, control = Requests(folder), Control(folder + NAMES_SUFFIX)
    # A signal must not end this program while it is modifying a process. So block the signals, and check for them in
    # the loop.
    endings = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP}
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD, *endings})
    try:
        while os.path.exists(f"/proc/{shell}/exe") and not endings & signal.sigpending():
            if select.select([requests.fd], [], [], REST_S if control.tracer.is_idle else 0)[0]:
                requests.handle(lambda fields: asdict(control.answer(FailpointRequest(**fields))))
            control.step()
    finally:
        control.leave()


if __name__ == "__main__":
    main()
