"""The process that judges a run while it lasts answers every question."""

from contextlib import closing
from pathlib import Path

import sunder
from sunder.harness.common import limits
from sunder.harness.judging.follower import Follower

HANG_S = 60


def test_looking_for_an_anomaly_takes_no_answer_from_another_thread(tmp_path: Path) -> None:
    result = sunder.run(workload="register", nemesis="none", time="1s", seed=1)
    (history := tmp_path / "history.jsonl").write_bytes(result.recorded.journal)
    with closing(Follower(history)) as follower:
        follower.start()
        follower.begin()
        asked = limits.start_thread(lambda: [follower.judge_nodes() for _ in range(50)])

        def look() -> None:
            while not asked.done():
                follower.find_anomaly()

        limits.call_with_limit(HANG_S, look)
        assert len(asked.result()) == 50
