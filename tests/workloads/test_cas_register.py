"""A database that never compares must not pass `cas-register`."""

import sunder


def test_some_comparisons_fail_even_without_a_race() -> None:
    result = sunder.run(
        workload="cas-register", nemesis="none", concurrency=1, keys=1, rate=20, time="8s", seed=1
    )
    outcomes = [op.type for op in result.history.client if op.f == "cas"]
    assert outcomes.count("ok") > outcomes.count("fail") > 0
