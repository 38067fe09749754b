"""Several workloads can run at once."""

import pytest

import sunder


@pytest.mark.slow
def test_each_workload_is_judged_by_its_own_checkers() -> None:
    result = sunder.run(workload="cas-register,queue", time="10s", seed=1)
    verdicts = {each.checker: each.valid for each in result.checks}
    assert verdicts["linearizability"] == verdicts["queue"] == result.verdict == "valid"
    counts = [
        sum(o.f in names for o in result.history.client)
        for names in (("get", "put", "cas"), ("enqueue", "dequeue"))
    ]
    assert min(counts) > 0.9 * max(counts)
    assert {o.f for o in result.history.client if o.invoke.meta.get("final")} == {"get", "drain"}
    assert sunder.replay(result.schedule).history.events == result.history.events


@pytest.mark.slow
def test_a_bug_in_one_of_them_is_found() -> None:
    options = {"isolation": "read-uncommitted", "guaranteed_isolation": "strict-serializable"}
    result = sunder.run(workload="unique-ids,queue", time="10s", seed=1, options=options)
    assert result.verdict == "invalid"


@pytest.mark.parametrize(
    ("workload", "problem"),
    [
        ("cas-register,counter", "these workloads cannot run together, because both use 'k0'"),
        ("queue,lokc", "unknown workload 'queue,lokc'"),
    ],
)
def test_impossible_combinations_are_refused(workload: str, problem: str) -> None:
    with pytest.raises(sunder.UsageError, match=problem):
        sunder.run(workload=workload, time="5s")
