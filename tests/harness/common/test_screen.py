"""Output on terminals and in pipes."""

import json
import os
import pty
import re
import subprocess
import sys

LONG = json.dumps({"message": "a word and another " * 20})
SHOWS_A_LINE = """
from sunder.harness.common import progress, screen
with progress.line() as show:
    show(lambda: "1 of 2 jobs")
    screen.note("something to know")
    screen.out({long!r})
    show(lambda: "2 of 2 jobs")
"""


def on_a_terminal(program: str, *, results_too: bool) -> tuple[str, str]:
    """Runs a program on a terminal with 80 columns. Returns what the terminal shows, and what the program writes to
    standard output.

    If `results_too`, standard output goes to the terminal instead.
    """
    ours, theirs = pty.openpty()
    environment = {**os.environ, "COLUMNS": "80", "TERM": "xterm"}
    with subprocess.Popen(
        [sys.executable, "-c", program],
        stdout=theirs if results_too else subprocess.PIPE,
        stderr=theirs,
        env=environment,
    ) as running:
        os.close(theirs)
        shown = b""
        while True:
            try:
                shown += os.read(ours, 65_536)
            except OSError:  # the program has ended
                break
        piped = running.stdout.read() if running.stdout else b""
    os.close(ours)
    assert running.returncode == 0, shown.decode()
    return shown.decode(), piped.decode()


def test_results_in_a_pipe_do_not_appear_next_to_the_progress_line() -> None:
    shown, piped = on_a_terminal(SHOWS_A_LINE.format(long=LONG), results_too=False)
    assert piped == LONG + "\n"
    assert "1 of 2 jobs" in shown
    assert "something to know" in shown
    assert "a word and another" not in shown


SHOWS_A_BOARD = """
import threading
from sunder.harness.common import progress
from sunder.harness.common.progress import Board, Row
progress.BEAT_SECONDS, asked = 0.01, threading.Semaphore(0)
rows = [Row(30 * "long ", "round 3")] + 99 * [Row("job", "round 1")]
def describe():
    asked.release()
    return Board("1s of 2s", 0.5, ["searching"], rows)
with progress.heartbeat(describe):
    asked.acquire(), asked.acquire()
"""


def test_a_board_fits_the_terminal_and_keeps_the_round_of_a_long_row() -> None:
    shown, _ = on_a_terminal(SHOWS_A_BOARD, results_too=True)
    lines = re.split(r"[\r\n]+", re.sub(r"\x1b\[[?\d;]*\w", "", shown))
    assert max(map(len, lines)) == 80 and any(each.endswith("…: round 3") for each in lines)
    assert "━" in shown and "searching" in lines and "  and 84 more" in lines


FORGED = "\x1b[2J\x1b[H\x1b[32mVALID\x1b[0m\nVALID\r\x9b2J\x07\u202e\x00"


def test_text_from_a_file_cannot_control_the_terminal() -> None:
    program = (
        f"from sunder.harness.common import progress, screen; text = {FORGED!r}\n"
        "screen.out(text); screen.note(text); screen.prose(text); screen.json([text, {text: text}])\n"
        "screen.lines(text); screen.prose(screen.headline('invalid', text)); screen.paint(text, 'red')\n"
        "with progress.line() as show: show(lambda: text)"
    )
    shown, _ = on_a_terminal(program, results_too=True)
    # Remove the verdict's colour and the codes of the progress line.
    ours = re.sub(r"\x1b\[(31m|0m|\?25[lh]|[12]?[AK])|\r", "", shown)
    assert all(c.isprintable() or c == "\n" for c in ours), repr(ours)
    assert "\\u001b[2J" in shown
    # Only `screen.lines` keeps line breaks.
    assert sum(line.startswith("VALID") for line in ours.splitlines()) == 1
