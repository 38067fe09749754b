"""Calls functions that may never return, such as requests to a container engine, with a time limit.

Each call gets a daemon thread. If a call never returns, only its own thread waits, and the process can still exit.
`asyncio.to_thread` and `ThreadPoolExecutor` are not used, because their threads would keep the process alive.
"""

import asyncio
import os
import signal
import subprocess
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from pathlib import Path
from threading import Thread
from typing import Any

from sunder.harness.common import own_processes

DOWNLOAD_S = 1800.0
"""The maximum time for a download by another program, such as pip or Maven."""


def start_thread[T](function: Callable[..., T], *arguments: Any) -> Future[T]:
    """Calls a function in a new thread, and returns a future for its result. The thread has a copy of the context."""
    done, context = Future[T](), copy_context()
    done.set_running_or_notify_cancel()  # from now on, the future cannot be cancelled

    def work() -> None:
        try:
            done.set_result(context.run(function, *arguments))
        except StopIteration as raised:  # asyncio cannot pass this exception on
            done.set_exception(RuntimeError(repr(raised)))
        except BaseException as raised:
            done.set_exception(raised)

    Thread(target=work, name=getattr(function, "__name__", "call"), daemon=True).start()
    return done


def call_with_limit[T](limit_s: float, function: Callable[..., T], *arguments: Any) -> T:
    """Calls a function in a new thread and returns its result. Raises TimeoutError if it takes longer than `limit_s`."""
    return start_thread(function, *arguments).result(limit_s)


async def in_thread[T](limit_s: float | None, function: Callable[..., T], *arguments: Any) -> T:
    """Does the same as `call_with_limit`, without blocking the event loop. If `limit_s` is None, there is no time limit."""
    async with asyncio.timeout(limit_s):
        return await asyncio.wrap_future(start_thread(function, *arguments))


def output(
    limit_s: float, command: Sequence[str], *, cwd: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Runs a command and returns its output and status. If it takes longer than `limit_s`, kills it and its children,
    and returns a negative status with an error message.
    """
    with subprocess.Popen(
        command,
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=own_processes.child_environment(os.environ),
        process_group=0,
    ) as child:
        try:
            printed, errors = child.communicate(timeout=limit_s)
            return subprocess.CompletedProcess(command, child.returncode, printed, errors)
        except subprocess.TimeoutExpired:
            problem = f"{command[0]} did not finish within {limit_s:g} s"
            return subprocess.CompletedProcess(command, -signal.SIGKILL, "", problem)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)
