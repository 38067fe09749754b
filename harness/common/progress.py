"""Shows on standard error what a long command is doing.

Code that takes long opens a `line`, and names its step. A run adds its round to that line as a `detail`. Where the line goes
depends on the process: to the screen, to a row of the board that `heartbeat` draws, or from a worker to its parent.
"""

import os
import sys
import threading
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, NamedTuple

from sunder.harness.common import masking, screen
from sunder.history.limits import printable

if TYPE_CHECKING:
    from rich.console import RenderableType

PLAIN_SECONDS = 5.0
"""Seconds between the first progress lines when standard error is not a terminal. This time grows, so that long campaigns
do not fill the log."""

PLAIN_SECONDS_MAX = 20.0
PLAIN_GROWTH = 1.2

LIVE_SECONDS = 0.1
"""Seconds between updates of the progress line on a terminal."""

BEAT_SECONDS = 0.5

ROWS_MAX, PLAIN_ROWS_MAX = 16, 2
"""The most rows of a board on a terminal, and in one line of text."""

BAR_COLUMNS_MAX = 40

Show = Callable[[Callable[[], str]], None]
"""Gets a function that returns the text of a step. That is called only when an update is due."""

Timer = Callable[[], bool]
"""Says whether an update is due. If so, it starts anew."""


class Row(NamedTuple):
    """What one process is doing. On a narrow terminal, the step is cut, because the detail changes more often."""

    step: str = ""
    detail: str = ""

    def __str__(self) -> str:
        return ": ".join(filter(None, self))


class Board(NamedTuple):
    """The progress of a command that has workers."""

    clock: str = ""
    share: float | None = None
    """How much of the work is done, from 0 to 1. Without it, there is no bar."""
    texts: Sequence[str] = ()
    rows: Sequence[Row] = ()

    def __str__(self) -> str:
        """
        >>> str(Board("3s of 1m 0s", 0.05, ["searching"], [Row(f"seed {n}", "round 1") for n in range(3)]))
        '[3s of 1m 0s] searching; seed 0: round 1; seed 1: round 1; and 1 more'
        """
        text = "; ".join((*self.texts, *map(str, self.list_rows(PLAIN_ROWS_MAX))))
        return f"[{self.clock}] {text}" if self.clock else text

    def list_rows(self, count_max: int) -> list[Row]:
        more = len(self.rows) - count_max
        return [*self.rows[:count_max], Row(f"and {more:,} more")] if more > 0 else [*self.rows]


class _Line:
    """The step and the detail of this process. Passes them on whenever an update is due."""

    def __init__(self, send: Callable[[Row], None], make_timer: Callable[[], Timer]) -> None:
        self._send, self._is_step_due, self._is_detail_due = send, make_timer(), make_timer()
        self.step: Callable[[], str] = str

    def show(self, step: Callable[[], str]) -> None:
        self.step = step
        if self._is_step_due():  # even right after a detail, because the next one may come much later
            self._send(Row(step()))

    def update(self, detail: Callable[[], str]) -> None:
        if self._is_detail_due():
            self._send(Row(self.step(), detail()))


_lines: list[_Line] = []
"""The last one is the line of this process."""


@contextmanager
def line(live_seconds: float = LIVE_SECONDS) -> Generator[Show]:
    """Yields a function that shows the present step. Within another line, or a `heartbeat`, it takes the place of that.

    If standard error is not a terminal, a new line is printed every few seconds, and later three times a minute.
    """
    with ExitStack() as stack:
        if _lines:
            stack.callback(_lines[-1].show, _lines[-1].step)
        else:
            draw, make_timer = stack.enter_context(_open_screen(live_seconds))
            stack.enter_context(_use(_Line(lambda row: draw(Board(rows=[row])), make_timer)))
        yield _lines[-1].show


def is_shown() -> bool:
    """Whether this process has a line."""
    return bool(_lines)


def detail(describe: Callable[[], str]) -> None:
    """Shows how far the present step is, if this process has a line."""
    if _lines:
        _lines[-1].update(describe)


@contextmanager
def redirect(send: Callable[[Row], None]) -> Generator[None]:
    """Passes each change of this process's line to a fast function, instead of showing it. It is empty at first."""
    send(Row())
    with _use(_Line(send, lambda: lambda: True)):
        yield


@contextmanager
def heartbeat(describe: Callable[[], Board | None]) -> Generator[None]:
    """Shows a board from another thread, so that no step of the `with` block can silence it.

    While this process has a step, that is the last row. The board disappears when `describe` returns None.
    """
    has_ended, own = threading.Event(), Row()

    def keep(row: Row) -> None:
        nonlocal own
        own = row

    def beat() -> None:
        is_due = make_timer()
        while not has_ended.wait(BEAT_SECONDS) and (board := describe()):
            if is_due():
                draw(board._replace(rows=[*board.rows, own]) if own.step else board)
        draw(Board())

    with _open_screen(LIVE_SECONDS) as (draw, make_timer), redirect(keep):
        (thread := threading.Thread(target=beat, name="progress", daemon=True)).start()
        try:
            yield
        finally:
            has_ended.set()
            thread.join()


@contextmanager
def _use(new: _Line) -> Generator[None]:
    _lines.append(new)
    try:
        yield
    finally:
        _lines.remove(new)


@contextmanager
def _open_screen(live_seconds: float) -> Generator[tuple[Callable[[Board], None], Callable[[], Timer]]]:
    """Yields a function that draws a board, and one that returns a timer for that. In a log, all share one timer."""
    if not sys.stderr.isatty() or os.environ.get("TERM") == "dumb":

        def note(board: Board) -> None:
            if text := str(board):
                screen.note(text)

        timer = _every(PLAIN_SECONDS, PLAIN_GROWTH)
        yield note, lambda: timer
        return
    from rich.console import Console
    from rich.live import Live

    # `Live` moves other output above the board. Standard output needs this only if it goes to a terminal.
    console = Console(stderr=True, soft_wrap=True)
    with Live(
        console=console, auto_refresh=False, transient=True, redirect_stdout=sys.stdout.isatty()
    ) as live:

        def draw(board: Board) -> None:
            live.update(_render(board, console.width, console.height), refresh=True)

        yield draw, lambda: _every(live_seconds, is_due_now=True)


def _render(board: Board, columns: int, lines: int) -> RenderableType:
    """Each part gets exactly one line, and all of them fit on the screen. Otherwise, they could not be erased."""
    from rich.console import Group
    from rich.progress_bar import ProgressBar
    from rich.table import Table
    from rich.text import Text

    def cut(text: str, width: int) -> Text:
        (shown := Text(printable(masking.mask(text)))).truncate(max(1, width), overflow="ellipsis")
        return shown

    parts: list[RenderableType] = []
    if board.share is not None:
        width = max(1, min(BAR_COLUMNS_MAX, columns - len(board.clock) - 2))
        (top := Table.grid(padding=(0, 1))).add_row(
            ProgressBar(1, board.share, width), cut(board.clock, columns)
        )
        parts.append(top)
    elif board.clock:
        parts.append(cut(board.clock, columns))
    parts += [cut(each, columns) for each in board.texts]
    indent = "  " if parts else ""
    for row in board.list_rows(max(1, min(ROWS_MAX, lines - len(parts) - 2))):
        end = cut(f": {row.detail}" if all(row) else row.detail, columns - len(indent) - 1)
        parts.append(cut(indent + row.step, columns - end.cell_len) + end)
    return Group(*parts)


def _every(seconds: float, growth: float = 1.0, *, is_due_now: bool = False) -> Timer:
    """Returns a function that is true at most once in this time."""
    last = time.monotonic() - (seconds if is_due_now else 0)

    def is_due() -> bool:
        nonlocal last, seconds
        if (now := time.monotonic()) - last < seconds:
            return False
        last, seconds = now, min(seconds * growth, PLAIN_SECONDS_MAX)
        return True

    return is_due
