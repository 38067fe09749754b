"""The command `sunder`, also as `python -m sunder`."""

import os
import posix
import signal
import sys
from typing import Any, NoReturn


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


def _load_and_run() -> int:
    """Loads and runs the command. Before and after the command, Ctrl-C ends the process without a traceback."""
    from sunder.harness.common import startup

    startup.begin(garbage_objects=20_000)
    from sunder.harness.cli.main import main as run

    sys.unraisablehook = interrupt_again
    try:
        run()
    except SystemExit as ended:
        return int(ended.code or 0)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)  # the signal of `interrupt_again` would kill the process now


def main() -> NoReturn:
    """Runs the command. Whatever goes wrong, only the command itself chooses the exit codes 0, 1 and 2."""
    try:
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
        _open_closed_streams()
        from sunder.harness.common import exit_guard

        exit_guard.begin()
        exit_guard.conclude(code := _load_and_run())
    except BaseException as problem:
        _abort(problem)
    sys.exit(code)


def _abort(problem: BaseException) -> NoReturn:
    """Ends the process after an error outside the command. No module of sunder may be usable, and no memory free."""
    try:
        cause = f"{type(problem).__name__}: {str(problem).strip().rpartition(chr(10))[2]}".removesuffix(": ")
        advice = "If memory is limited, as by `ulimit -v`, allow more. Otherwise, install sunder again."
        print(
            f"sunder: could not run ({cause}), so there is no verdict. {advice}", file=sys.stderr, flush=True
        )
    finally:
        posix._exit(255)  # pyright: ignore[reportPrivateUsage]  exit_guard has replaced that of `os`


if __name__ == "__main__":
    main()
