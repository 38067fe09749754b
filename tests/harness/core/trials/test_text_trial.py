"""`sunder try` and the default campaign use `cart` and `set` only if a store with siblings can hold their text."""

import time
from typing import Any

import pytest
from gossip_store import GossipStore, WithSiblings

import sunder
from sunder.harness.campaign import log, text_workloads, unaimed
from sunder.harness.campaign.budget import Budget
from sunder.harness.campaign.campaign import Campaign
from sunder.harness.campaign.records import Started
from sunder.harness.config.registry import DATABASES
from sunder.harness.core import execution
from sunder.harness.core.cluster import formation
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.trials.smoke_test import list_tried
from sunder.workloads import REGISTER


class Strict(WithSiblings):
    indefinite = ()  # as with a client program, a call of a missing method spoils the run


class Numeric(WithSiblings):
    async def write(self, key: str, value: Any, context: Any, ttl_seconds: int | None = None) -> None:
        await super().write(key, int(value), context)


class Cutting(WithSiblings):
    async def write(self, key: str, value: Any, context: Any, ttl_seconds: int | None = None) -> None:
        await super().write(key, str(value)[:255], context)


class Dropping(WithSiblings):
    async def write(self, key: str, value: Any, context: Any, ttl_seconds: int | None = None) -> None:
        if len(str(value)) < 256:
            await super().write(key, value, context)


class Refusing(WithSiblings):
    async def write(self, key: str, value: Any, context: Any, ttl_seconds: int | None = None) -> None:
        if len(str(value)) > 255:
            raise sunder.Definite("too large")
        await super().write(key, value, context)


class NumericReplicas(WithSiblings):
    async def read_replica(self, key: str) -> Any:
        return sunder.Siblings([*map(int, (await super().read_replica(key)).values)])


def make_test(client: type[sunder.Client], **members: Any) -> sunder.Test:
    usual = {"client": client, "keeps_siblings": True, "timing": sunder.Timing(formation_seconds=1)}
    kind: Any = type("Shop", (GossipStore,), usual | members)
    return sunder.Test(
        database=kind(), world=sunder.Simulator(nodes=3), workload=REGISTER, faults=[], trial=True
    )


def take_steps(test: sunder.Test) -> tuple[list[str], list[tuple[bool, str]]]:
    """Returns the workloads, and each step with whether it has passed."""
    told = list[Progress]()
    result = execution.run(test, progress=told.append)
    assert result.verdict == "unknown", result
    return list_tried(result.history), [(p.step.status != "wrong", p.step.text) for p in told if p.step]


def try_out(test: sunder.Test) -> tuple[list[str], str]:
    """Returns the workloads and the output. No step may fail."""
    tried, steps = take_steps(test)
    assert all(has_passed for has_passed, _ in steps), steps
    return tried, "\n".join(text for _, text in steps)


def test_try_uses_all_workloads_whose_guarantee_is_strong_enough() -> None:
    tried, said = try_out(make_test(Strict))
    assert tried == ["register", "deletes", "cart", "set"]
    assert "sessions left out: the database names no session guarantee" in said


@pytest.mark.parametrize(
    ("client", "members", "reason"),
    [
        (Numeric, {}, "invalid literal"),
        (Refusing, {}, "too large"),
        (NumericReplicas, {}, "`read_replica` on"),
        (WithSiblings, {"tolerance": sunder.Tolerance(value_bytes_max=0)}, "`value_bytes_max` is 0"),
    ],
)
def test_try_passes_without_cart_and_set_if_text_does_not_come_back(
    client: type[sunder.Client], members: dict[str, Any], reason: str
) -> None:
    tried, said = try_out(make_test(client, **members))
    assert tried == ["register", "deletes"] and reason in said


@pytest.mark.parametrize(("client", "shown"), [(Cutting, "255 bytes"), (Dropping, "no value")])
def test_try_fails_if_a_store_that_knows_text_damages_a_large_one(
    client: type[sunder.Client], shown: str
) -> None:
    _, steps = take_steps(make_test(client))
    [failure] = [text for has_passed, text in steps if not has_passed]
    assert "was acknowledged, but `read` on n1 returned" in failure and shown in failure


def test_try_does_not_call_it_ok_that_no_read_was_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(formation, "FIRST_READ_S", 0)
    told = list[Progress]()
    execution.run(make_test(Strict), progress=told.append)
    first = next(each.step for each in told if each.step)
    assert first.status == "note" and "none has answered a read" in first.text


@pytest.mark.parametrize(
    ("client", "omitted"), [(WithSiblings, ()), (Dropping, ()), (Numeric, ("cart", "set"))]
)
def test_a_campaign_leaves_out_what_try_leaves_out(
    client: type[sunder.Client], omitted: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(DATABASES, "shop", type(make_test(client).database))
    said = list[str]()
    plan = text_workloads.leave_out_unfit(
        unaimed.make_plan("shop", "1h", "sim", said.append), 60, said.append
    )
    assert {each.workload for each in plan.configurations} == {"register", "deletes", "cart", "set"} - {
        *omitted
    }
    assert (plan.omitted, bool(said)) == (omitted, bool(omitted))
    assert sum(plan.shares.values()) == pytest.approx(1)


def test_a_campaign_tries_text_only_when_such_a_workload_has_its_turn(monkeypatch, tmp_path) -> None:
    monkeypatch.setitem(DATABASES, "shop", type(make_test(Numeric).database))
    monkeypatch.chdir(tmp_path)
    plan, seen = unaimed.make_plan("shop", "1h", "sim", print), []

    def choose_jobs(choose, *_):
        for _ in range(30):
            seen.append((choose(()).settings.workload, opened.select(Started)[-1].omitted))
        yield from ()

    with log.lock(plan.folder), log.open_log(plan.folder) as opened:
        campaign = Campaign(plan, opened, Budget(time.monotonic(), 3600))
        campaign.begin(None, resume=False)
        monkeypatch.setattr(campaign.executor, "run", choose_jobs)
        campaign._search(campaign.budget.plan_turn(shrinks=False, trace_seconds=0))
    assert (seen[0][1], seen[-1][1]) == ((), ("cart", "set"))
    assert {workload for workload, _ in seen} == {"register", "deletes"}
