"""An interrupted run is saved with the verdict that `sunder check` gives it."""

from pathlib import Path

import msgspec
import pytest

import sunder
from sunder.harness.config.build import run_settings
from sunder.harness.config.settings import Settings
from sunder.harness.results.recording import Recording
from sunder.harness.results.run_in_folder import save_interrupted
from sunder.history.op import Op
from sunder.history.recorder import Recorder
from sunder.workloads import WORKLOADS


@pytest.mark.slow
def test_an_interrupt_does_not_hide_an_earlier_error_of_the_harness(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Broken(WORKLOADS["register"].invoker_type):
        async def invoke(self, op: Op, recorder: Recorder) -> Op:
            if op.f == "put" and op.index > 20:
                raise ValueError("a bug of the workload")
            return await super().invoke(op, recorder)

    monkeypatch.setitem(
        WORKLOADS, "register", msgspec.structs.replace(WORKLOADS["register"], invoker_type=Broken)
    )
    settings = Settings(workload="register", nemesis=(), time_seconds=1, seed=1)
    recording = Recording.begin(settings, folder=tmp_path)
    run_settings(settings, folder=recording.folder)
    saved = save_interrupted(recording)
    assert saved is not None
    assert saved.verdict == sunder.check(recording.folder).verdict == "harness-error"
