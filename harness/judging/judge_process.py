"""Judges a run while it lasts: a second process reads the growing history, as `sunder check` would read it.

The file is the only buffer between the two processes, so a slow checker never disturbs the clients. The second process
is a copy of this one, because it needs the user's models and checkers.
"""

import gc
import mmap
import os
import signal
import threading
import warnings
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, NamedTuple

from sunder.harness.common.errors import format_traceback
from sunder.harness.judging.live import Findings, JudgeFailed, Question
from sunder.harness.judging.prefix_judge import PrefixJudge
from sunder.harness.judging.verdicts import HarnessError, Judged, prepare_header
from sunder.harness.judging.windows import WindowJudge, judge_windows
from sunder.history.stream import JournalStream

POLL_S = 0.05

DIED = "the process that judges the windows has ended, perhaps for lack of memory"


class _Conclude(NamedTuple):
    error: HarnessError | None


class _Anomaly(NamedTuple):
    text: str


class _Crash(NamedTuple):
    text: str


class JudgeProcess:
    """A `LiveJudge` in a second process. Call `start` before the run opens any connection or thread, and `close` at the end."""

    def __init__(self, path: Path, whole: PrefixJudge | None = None, *, reads_ahead: bool = True) -> None:
        """Prepares a judge for the history file at `path`.

        In a run without windows, `whole` answers the questions, and `conclude` must not be called. If `reads_ahead` is
        false, the judge works only while it answers a question. Its answers then depend only on the history, and not on
        timing.
        """
        self._path, self._whole, self._reads_ahead = path, whole, reads_ahead
        self._pid = 0
        self._anomaly = self._crash = ""
        self._turn = threading.Lock()

    def start(self) -> None:
        self._shared = mmap.mmap(-1, 8)
        self._pipe, theirs = Pipe()
        # The caller may have threads, as a worker of pytest-xdist has. The copy uses none of their locks or files.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            self._pid = os.fork()
        if not self._pid:
            try:
                _leave_run(theirs)
                self._serve(theirs)
            finally:
                os._exit(0)
        theirs.close()

    @property
    def events(self) -> int:
        return memoryview(self._shared).cast("q")[0]

    def poll(self) -> str:
        if self._turn.acquire(blocking=False):  # otherwise, the next message may be another thread's answer
            try:
                while self._pipe.poll():
                    self._receive()
            finally:
                self._turn.release()
        return self._anomaly

    def ask(self, question: Question) -> Findings:
        return self._request(question, Findings)

    def conclude(self, error: HarnessError | None = None) -> Judged:
        """Returns the verdict on the whole file, even if the second process has died. `error` is as for `verdicts.judge`."""
        try:
            return self._request(_Conclude(error), Judged)
        except JudgeFailed:
            return judge_windows(self._path, error=error)

    def close(self) -> None:
        if self._pid:
            self._pipe.close()
            with suppress(ProcessLookupError, ChildProcessError):
                os.kill(self._pid, signal.SIGKILL)
                os.waitpid(self._pid, 0)
            self._pid = 0

    def _request(self, request: Question | _Conclude, kind: type) -> Any:
        with self._turn:  # after an interrupt, another thread may still wait for its answer
            with suppress(OSError):  # `_receive` finds out why
                self._pipe.send(request)
            while not isinstance(answer := self._receive(), kind):
                pass
        return answer

    def _receive(self) -> object:
        try:
            message = self._pipe.recv()
        except EOFError, OSError:
            raise JudgeFailed(self._crash or DIED) from None
        if isinstance(message, _Crash):
            self._crash = message.text  # remember it, because the first task to get it may never be awaited
            raise JudgeFailed(message.text)
        if isinstance(message, _Anomaly):
            self._anomaly = message.text
        return message

    # The second process

    def _serve(self, pipe: Connection) -> None:
        """Judges the file until the other end of the pipe is closed."""

        def announce(text: str) -> None:
            if not self._anomaly:
                self._anomaly = text
                pipe.send(_Anomaly(text))

        with suppress(EOFError, BrokenPipeError, ConnectionResetError):
            pipe.poll(None)  # now the file has its header
            try:
                while self._whole:
                    pipe.send(self._whole.ask(pipe.recv()))
                self._answer_all(pipe, announce)
            except Exception as problem:
                pipe.send(_Crash(format_traceback(problem).strip()))

    def _answer_all(self, pipe: Connection, announce: Callable[[str], None]) -> None:
        stream = JournalStream(self._path)
        judge = WindowJudge(stream, prepare_header(stream.header), announce)

        def advance() -> bool:
            has_more = judge.advance()
            memoryview(self._shared).cast("q")[0] = len(stream)
            return has_more

        while True:
            while self._reads_ahead and not pipe.poll():
                if not advance():
                    pipe.poll(POLL_S)
            request: Question | _Conclude = pipe.recv()
            # The file may grow as fast as it is read. So report an anomaly at once, without waiting for the end of the
            # file.
            while advance() and not (request == "anomaly" and self._anomaly):
                pass
            match request:
                case "anomaly" | "any anomaly":
                    judge.judge_lasting_keys()
                    pipe.send(Findings(self._anomaly))
                case "nodes":
                    judge.judge_nodes()
                    pipe.send(Findings(self._anomaly))
                case "unsettled":
                    pipe.send(Findings(self._anomaly, unsettled=judge.list_unsettled()))
                case "latest":
                    pipe.send(Findings(self._anomaly, latest=judge.list_latest()))
                case _Conclude(error):
                    pipe.send(judge.conclude(error))


def _leave_run(pipe: Connection) -> None:
    """Detaches the forked process from the run: closes its inherited files except the pipe and the standard streams.

    The process also ignores SIGINT, SIGTERM and SIGHUP, because an interrupted run still needs its verdict.
    """
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    signal.set_wakeup_fd(-1)
    gc.freeze()  # the objects of the run stay shared, and none of them closes a file
    os.closerange(3, pipe.fileno())
    os.closerange(pipe.fileno() + 1, min(os.sysconf("SC_OPEN_MAX"), 1 << 16))
