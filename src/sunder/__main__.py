"""The command `sunder`, also as `python -m sunder`."""

import os
import signal
import sys
from typing import Any

from sunder.harness.common import startup


def _interrupt(_number: int, _frame: Any) -> None:
    signal.raise_signal(signal.SIGINT)


def interrupt_again(ignored: Any) -> None:
    """Repeats a Ctrl-C that came during a callback, because Python ignores exceptions there. Replaces `sys.unraisablehook`."""
    if ignored.exc_type is KeyboardInterrupt:
        signal.signal(signal.SIGALRM, _interrupt)
        signal.setitimer(signal.ITIMER_REAL, 0.1)
    elif not issubclass(ignored.exc_type, KeyboardInterrupt):  # a time limit repeats its own signal
        sys.__unraisablehook__(ignored)


def _open_closed_streams() -> None:
    """Opens the standard streams that the parent process has closed. Otherwise, the next file, such as a history, would get the
    number of standard output or standard error, and messages would end up in this file.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115  stays open until the process ends


def main() -> None:
    """Loads and runs the command. Before and after the command, Ctrl-C ends the process without a traceback."""
    _open_closed_streams()
    startup.begin(garbage_objects=20_000)
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    from sunder.harness.cli.main import main as run

    sys.unraisablehook = interrupt_again
    try:
        run()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)  # the signal of `interrupt_again` would kill the process now


if __name__ == "__main__":
    main()
