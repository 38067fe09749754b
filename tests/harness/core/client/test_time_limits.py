"""Calls that never return, and commands that never end."""

import asyncio
import subprocess
import sys
import threading

import pytest

from sunder.harness.common import limits


def test_a_call_that_never_returns_is_given_up() -> None:
    with pytest.raises(TimeoutError):
        limits.call_with_limit(0.01, threading.Event().wait)
    with pytest.raises(TimeoutError):
        asyncio.run(limits.in_thread(0.01, threading.Event().wait))


def test_a_process_ends_although_a_call_never_returns() -> None:
    script = (
        "import asyncio, threading\nfrom sunder.harness.common import limits\n"
        "try: asyncio.run(limits.in_thread(0.01, threading.Event().wait))\nexcept TimeoutError: print('ended')"
    )
    done = subprocess.run([sys.executable, "-c", script], check=True, capture_output=True, timeout=600)
    assert done.stdout == b"ended\n"


def test_a_command_that_never_ends_is_killed_with_its_children() -> None:
    done = limits.output(0.1, ["bash", "-c", "sleep 10000 & sleep 10000"])
    assert done.returncode
    assert done.stderr == "bash did not finish within 0.1 s"
