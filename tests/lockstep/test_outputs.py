"""The supervisor tells a file that holds data from one that a program writes once."""

from types import SimpleNamespace
from typing import Any

from sunder.lockstep.supervisor.output import ONE_OFF_NS, Outputs, WrittenFile


def test_a_file_in_steady_use_stays_one_after_a_restart() -> None:
    scheduler: Any = SimpleNamespace(now_ns=0)
    outputs = Outputs(scheduler)

    def is_ongoing(*jobs: str) -> bool:
        file = WrittenFile("/tmp/file", is_log=False, place="/tmp/file")
        for job in jobs:
            scheduler.now_ns += 2 * ONE_OFF_NS
            thread: Any = SimpleNamespace(process=SimpleNamespace(job=job))
            outputs._notice_use(thread, file)
        return file.is_ongoing

    assert is_ongoing("first", "first", "second")
    assert not is_ongoing("third", "fourth")
