"""Shares the answers of probes among the processes of one user, because each probe starts a container.

An answer that shows a problem is never shared, so the next command sees the user's remedy.
"""

import os
import time
from collections.abc import Callable
from contextlib import suppress

from sunder.harness.worlds.containers.building import hash_parts
from sunder.harness.worlds.containers.endpoint import find_endpoint
from sunder.history.user_folders import find_user_folder

FRESH_S = 600
"""How long an answer holds."""

_own: dict[str, tuple[float, str]] = {}
"""The answers of this process, each with its time."""


def recall(question: object, probe: Callable[[], str], is_good: Callable[[str], bool]) -> str:
    """Returns a recent answer of the engine to this question, or else calls `probe`."""
    network = ""
    with suppress(OSError):
        network = os.readlink("/proc/self/ns/net")
    key = hash_parts(question, find_endpoint().host, os.uname().nodename, network)
    if key in _own and _is_fresh(_own[key][0]):
        return _own[key][1]
    file = find_user_folder("XDG_CACHE_HOME") / "probes" / key
    with suppress(OSError):
        if _is_fresh(file.stat().st_mtime) and is_good(answer := file.read_text()):
            return answer
    _own[key] = time.time(), (answer := probe())
    if is_good(answer):
        with suppress(OSError):
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(answer)
    return answer


def _is_fresh(at: float) -> bool:
    return 0 <= time.time() - at < FRESH_S
