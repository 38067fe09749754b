"""Runs tests of one suite of Go or CPython, each in a process of its own. suites.py starts it on Linux and in lockstep.

    python suite_runner.py go BINARY [TEST...]
    python suite_runner.py py MODULE [TEST...]

It prints `@@BEGIN TEST` and `@@END OUTCOME` around the output of each test. Without tests, it lists them.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import unittest
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import NoReturn

HANG_S = 60
SKIPPED = 77

Test = Callable[[], NoReturn]


def load_go(binary: str) -> dict[str, Test]:
    def run(name: str) -> NoReturn:
        for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(ignored, signal.SIG_DFL)
        os.execv(binary, [binary, "-test.short", "-test.v", f"-test.run=^{name}$"])

    names = subprocess.check_output([binary, "-test.list=^Test"], text=True).split()
    return {name: partial(run, name) for name in names}


def load_python(module: str) -> dict[str, Test]:
    def flatten(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
        for each in suite:
            yield from flatten(each) if isinstance(each, unittest.TestSuite) else [each]

    def run(case: unittest.TestCase) -> NoReturn:
        result = unittest.TextTestRunner(verbosity=2).run(unittest.TestSuite([case]))
        sys.stdout.flush()
        os._exit(1 if not result.wasSuccessful() else SKIPPED if result.skipped else 0)

    import_module("test.support").use_resources = {}  # no internet, and nothing large
    cases = flatten(unittest.defaultTestLoader.loadTestsFromModule(import_module(f"test.{module}")))
    # No namespace keeps VSOCK inside this machine.
    return {each.id().split(".", 2)[2]: partial(run, each) for each in cases if "VSOCK" not in each.id()}


def run_in_child(test: Test) -> str:
    def expire(*_: object) -> None:
        raise TimeoutError

    if not (pid := os.fork()):
        os.setpgid(0, 0)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        test()
    signal.signal(signal.SIGALRM, expire)
    signal.alarm(HANG_S)
    try:
        return {0: "pass", SKIPPED: "skip"}.get(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), "fail")
    except TimeoutError:
        return "hang"
    finally:
        signal.alarm(0)
        with suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)


def main(language: str, suite: str, *names: str) -> None:
    tests = load_go(suite) if language == "go" else load_python(suite)
    if not names:
        print("\n".join(f"@@LIST {name}" for name in tests))
    for name in names:
        print(f"\n@@BEGIN {name}", flush=True)
        print(f"\n@@END {run_in_child(tests[name])}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
