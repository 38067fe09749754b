"""Judges a run while it lasts: a second process follows the file with the history, as `sunder check` would read it.

The file is the only buffer between the two processes, so a slow checker never disturbs the clients. The second process
is a copy of this one, because it needs the user's models and checkers.
"""

import gc
import mmap
import os
import signal
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any

from sunder.harness.judging import verdicts
from sunder.harness.judging.verdicts import Judged
from sunder.harness.judging.windows import WindowJudge
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.stream import JournalStream

POLL_S = 0.05
ANOMALY, ANSWER, ERROR = "anomaly", "answer", "error"


class JudgeFailed(RuntimeError):
    """The process that judges the run has crashed, or was killed."""


class Follower:
    """Call `start` before the run opens any connection or thread, `begin` when the file has its header, and `close` at the end.

    All other methods raise JudgeFailed. Those that wait first let the judge read everything that is in the file.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._pid = 0
        self.anomaly = ""
        """The first anomaly that `find_anomaly` has found, in one sentence."""
        self.latest = History(Header(), ())
        """The last windows."""
        self._turn = threading.Lock()

    def start(self) -> None:
        self._shared = mmap.mmap(-1, 8)
        self._pipe, theirs = Pipe()
        self._pid = os.fork()
        if not self._pid:
            try:
                _follow(self._path, theirs, self._shared)
            finally:
                os._exit(0)
        theirs.close()

    def begin(self) -> None:
        self._send(None)

    @property
    def events(self) -> int:
        """The number of events that the judge has read."""
        return memoryview(self._shared).cast("q")[0]

    def find_anomaly(self, *, waits: bool = False) -> str:
        """Returns the first anomaly so far in one sentence, or ""."""
        if waits:
            self._ask("advance")
        if self._turn.acquire(blocking=False):  # otherwise, the next message may be another thread's answer
            try:
                while self._pipe.poll():
                    self._receive()
            finally:
                self._turn.release()
        return self.anomaly

    def list_unsettled(self) -> list[str]:
        """Waits, and returns the keys that need final reads."""
        return self._ask("list_unsettled")

    def recall_latest(self) -> None:
        """Waits, and sets `latest`."""
        self.latest = self._ask("recall_latest")

    def judge_nodes(self) -> None:
        """Waits, and sets `anomaly` if the recorded exits or alarms make the run invalid."""
        self._ask("judge_nodes")

    def conclude(self, failure: verdicts.Failure | None = None) -> Judged:
        """Waits, and returns the verdict on the whole file."""
        return self._ask("conclude", failure)

    def close(self) -> None:
        if self._pid:
            self._pipe.close()
            with suppress(ProcessLookupError, ChildProcessError):
                os.kill(self._pid, signal.SIGKILL)
                os.waitpid(self._pid, 0)
            self._pid = 0

    def _ask(self, method: str, *arguments: Any) -> Any:
        with self._turn:  # after an interrupt, another thread may still wait for its answer
            self._send((method, arguments))
            while (answer := self._receive())[:2] != (ANSWER, method):
                pass
        return answer[2]

    def _send(self, message: Any) -> None:
        with suppress(OSError):  # `_receive` finds out why
            self._pipe.send(message)

    def _receive(self) -> tuple[str, str, Any]:
        try:
            kind, text, value = self._pipe.recv()
        except (EOFError, OSError):
            raise JudgeFailed(
                "the process that judges the windows has ended, perhaps for lack of memory"
            ) from None
        if kind == ERROR:
            raise JudgeFailed(text)
        if kind == ANOMALY:
            self.anomaly = self.anomaly or text
        return kind, text, value


def _follow(path: Path, pipe: Connection, shared: mmap.mmap) -> None:
    """Judges the file until the other end of the pipe is closed."""
    for number in (
        signal.SIGINT,
        signal.SIGTERM,
        signal.SIGHUP,
    ):  # an interrupted run still needs its verdict
        signal.signal(number, signal.SIG_IGN)
    signal.set_wakeup_fd(-1)
    gc.freeze()  # the objects of the run stay shared, and none of them closes a file
    os.closerange(3, pipe.fileno())
    os.closerange(pipe.fileno() + 1, min(os.sysconf("SC_OPEN_MAX"), 1 << 16))
    with suppress(EOFError, BrokenPipeError, ConnectionResetError):
        pipe.recv()
        try:
            stream = JournalStream(path)
            header = verdicts.prepare_header(stream.header)
            judge = WindowJudge(stream, header, lambda text: pipe.send((ANOMALY, text, None)))
            _serve(judge, pipe, lambda: memoryview(shared).cast("q").__setitem__(0, len(stream)))
        except Exception:
            pipe.send((ERROR, traceback.format_exc().strip(), None))


def _serve(judge: WindowJudge, pipe: Connection, publish: Callable[[], None]) -> None:
    while True:
        request = pipe.recv() if pipe.poll() else None
        has_more = judge.advance()
        while request and has_more:
            has_more = judge.advance()
        publish()
        if request:
            method, arguments = request
            pipe.send((ANSWER, method, getattr(judge, method)(*arguments)))
        elif not has_more:
            pipe.poll(POLL_S)
