"""The process that judges a run while it lasts answers every question."""

from contextlib import closing
from pathlib import Path

import sunder
from sunder.harness.common import limits
from sunder.harness.judging.judge_process import JudgeProcess

HANG_S = 60


def test_polling_for_an_anomaly_takes_no_answer_from_another_thread(tmp_path: Path) -> None:
    result = sunder.run(workload="register", nemesis="none", time="1s", seed=1)
    (history := tmp_path / "history.jsonl").write_bytes(result.recorded.journal)
    with closing(JudgeProcess(history)) as judge:
        judge.start()
        asked = limits.start_thread(lambda: [judge.ask("nodes") for _ in range(50)])

        def poll() -> None:
            while not asked.done():
                judge.poll()

        limits.call_with_limit(HANG_S, poll)
        assert len(asked.result()) == 50
