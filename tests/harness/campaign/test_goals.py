"""What a campaign that chooses its own jobs must prove, and what it may leave out."""

import pytest
from campaign_scenes import day, green, job, summarize

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import unaimed
from sunder.harness.campaign.render import text
from sunder.harness.config.settings import Settings

CART, SET = (Settings(workload=each, nemesis=("all",)) for each in ("cart", "set"))


def with_idle(family, *, is_tried=True):
    """Returns a valid job in which kills had an effect, and this family had none."""
    return green(
        settings=Settings(workload="cart", nemesis=("kill", *[family][:is_tried])),
        coverage={"fault": {"kill": 2, family: 0}},
        gaps=(f"fault:{family}",)[:is_tried],
    )


def test_a_search_names_all_that_got_no_turn():
    jobs = [with_idle(each, is_tried=False) for each in ("rot", "wipe", "fsync", "clock")]
    summary = summarize(jobs, configurations={"a": CART, "b": SET})
    assert summary.verdict == "valid"
    assert "left out: workloads (set), faults (rot, wipe, fsync, clock)." in text.rest(summary)


def test_a_search_that_is_too_short_for_the_real_server_says_so():
    plan = unaimed.make_plan("dynamo", "10s", None, lambda _: None)
    summary = summarize([green(settings=CART)], omitted_worlds=plan.describe(day(1), 1).omitted_worlds)
    assert "left out: worlds (lockstep)" in text.rest(summary)


def test_a_search_says_so_if_it_has_left_nothing_out():
    assert "left out: no workload and no fault" in text.rest(summarize([green(settings=CART)]))


@pytest.mark.parametrize(("tries", "verdict"), [(3, "valid"), (4, "unknown")])
def test_a_fault_that_keeps_missing_the_database_is_owed(tries, verdict):
    summary = summarize([with_idle("partition")] * tries, configurations={"a": CART})
    assert summary.verdict == verdict
    assert summary.missed.left_out == ({"faults": ["partition"]} if verdict == "valid" else {})


def test_all_that_the_user_has_listed_is_owed():
    named = Settings(workload="cart", nemesis=("all", "clock"))
    assert summarize([with_idle("clock")], configurations={"a": named}).verdict == "unknown"
    assert summarize([with_idle("clock")], configurations={"a": CART}, planned=1).verdict == "unknown"


@pytest.mark.parametrize(("tries", "verdict"), [(1, "valid"), (2, "unknown")])
def test_a_workload_whose_jobs_stay_unknown_is_owed(tries, verdict):
    jobs = [green(settings=CART)] * 9 + [job(Valid.UNKNOWN, configuration="b", settings=SET)] * tries
    assert summarize(jobs, configurations={"a": CART, "b": SET}).verdict == verdict


def test_a_search_without_a_valid_job_leaves_nothing_out():
    summary = summarize([job(None, settings=CART)], configurations={"a": CART})
    assert (summary.verdict, summary.missed.left_out) == ("unknown", {})
