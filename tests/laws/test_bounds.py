"""A bound stays a bound: a heal's result keeps its outcome in a run, in its job, and in every output of the campaign."""

import msgspec
import pytest
from campaign_scenes import green, summarize, timed
from hypothesis import given, settings
from hypothesis import strategies as st
from timed_histories import ns, probe, tell

import sunder
from sunder.checkers.figures.convergence import doubt, read_agreement, refute
from sunder.checkers.figures.counts import Figures
from sunder.checkers.health.agreement import Measurement, Time, TimeOutcome
from sunder.harness.campaign.job import Job
from sunder.harness.campaign.migrations import migrate_record
from sunder.harness.campaign.render import exports, page, text
from sunder.harness.config.settings import Settings
from sunder.harness.judging.migrations import migrate_figures
from sunder.harness.results.figures import describe_figures, describe_time
from sunder.harness.results.report.agreement import in_words

ENDINGS = {
    "agreed": {},
    "lost-write": {"lost": ("k1",)},
    "interrupted": {"upper_ns": None, "is_cut_short": True},
    "never": {"upper_ns": None},
    "not-measured": {"upper_ns": None, "is_measured": False},
}

HEALS = st.lists(st.tuples(st.sampled_from([*ENDINGS]), st.integers(1, 9)), min_size=1, max_size=5)


def measure(heals, **more):
    """Each heal has an outcome, and the seconds after which the replicas still differed."""
    usual = {"round": 1, "began_ns": 0, "after": "heal", "is_quiet": False, "unit": "keys", "nodes": ()}
    usual |= {"curve": ((0, 1),), "source": "replica reads"} | more
    found = (
        Measurement(**usual | {"lower_ns": ns(lower), "upper_ns": ns(lower + 0.5)} | ENDINGS[outcome])
        for outcome, lower in heals
    )
    return read_agreement(tell(*(probe(1, "convergence", msgspec.to_builtins(each)) for each in found)))


def summarize_run(figure):
    result = sunder.Result(verdict=sunder.Valid.VALID, message="", figures=Figures(convergence=figure))
    return summarize([Job(settings=Settings(), configuration="a", folder="a")._describe(result)])


@settings(max_examples=40, deadline=None)
@given(HEALS, st.sampled_from([lambda figure, _: figure, doubt, refute]))
def test_a_campaign_of_one_job_says_what_its_run_says(heals, overrule):
    figure = overrule(measure(heals), "a reason")
    said, summary = describe_time(figure.time), summarize_run(figure)
    assert describe_figures(Figures(convergence=figure))["convergence"].startswith(said)
    assert said in in_words(figure) and f"Convergence: {said}" in text.markdown(summary)
    exported = exports.body(summary, "", ())
    assert exported["figures"]["dynamo"]["convergence"]["outcome"] == figure.outcome
    assert [each["agreed"] for each in exported["convergence"]] == [figure.seconds is not None]
    assert (f'outcome="{figure.outcome}"' in exports.metrics(summary)) == (figure.outcome != "not-measured")


@given(HEALS)
def test_only_heals_that_ended_in_agreement_have_a_median(heals):
    uppers = [lower + 0.5 for outcome, lower in heals if outcome in ("agreed", "lost-write")]
    totals = summarize_run(measure(heals)).figures["dynamo"].convergence
    assert (totals.rounds, totals.p99_seconds) == (len(uppers), max(uppers, default=None))


def test_each_outcome_has_its_own_words_on_the_page():
    pages = {outcome: page.render(summarize_run(measure([(outcome, 2)]))) for outcome in ENDINGS}
    words = {
        "lost-write": "all replicas lacked a write after 1 heal",
        "interrupted": "≥ 2 s",
        "never": "never agreed after 1 heal",
        "not-measured": "not measured in 1 job",
    }
    for outcome, said in words.items():
        assert [each for each in pages if said in pages[each]] == [outcome]


def test_every_output_says_if_only_answers_were_compared():
    figure = measure([("agreed", 1)], source="answers", is_quiet=True)
    summary, said = summarize_run(figure), describe_figures(Figures(convergence=figure))["convergence"]
    assert said.startswith("answers agree within 1.5 s")
    for output in (said, text.markdown(summary), page.render(summary)):
        assert "replicas were not measured" in output


def test_a_job_that_is_unknown_by_itself_is_not_simply_counted_as_passed():
    said = text.count_jobs(summarize([green(**timed(1)), green(gaps=("fault:kill",))]))
    assert said.startswith("2 of 2 jobs passed (1 with a fault that had no effect")


@pytest.mark.parametrize(
    ("came_last", "outcome"), [("n1 got k1 last", "agreed"), ("n1 was still behind on k1", "interrupted")]
)
def test_an_older_log_keeps_what_it_shows_about_a_lower_bound(came_last, outcome):
    old = {"version": 3, "convergence": [True, 0.5], "rounds": [0.1, 0.5], "came_last": came_last}
    rounds = msgspec.convert(migrate_record(old)["rounds"], list[Time])
    assert [(each.outcome, each.seconds) for each in rounds] == [("agreed", 0.1), (outcome, 0.5)]


@pytest.mark.parametrize(
    ("cut", "diverged", "expected"),
    [(0.1, False, ("agreed", 0.5)), (2, False, ("interrupted", 2)), (0.1, True, ("never", 0))],
)
def test_an_older_result_gets_the_outcome_that_its_console_showed(cut, diverged, expected):
    heal = {"round": 1, "at_seconds": 0, "source": "change log"}
    time = {"seconds": 0.5, "differed_seconds": 0.4, "watched_seconds": 0.5, "source": "change log"}
    time |= {
        "rounds": [heal | {"lower": 0.4, "upper": 0.5}],
        "cut_short": [heal | {"lower": cut, "upper": None}],
    }
    figure = msgspec.convert(
        migrate_figures({"convergence": time, "diverged": diverged}), Figures
    ).convergence
    assert (figure.outcome, figure.time.seconds) == expected
    assert figure.cut_short[0].outcome is TimeOutcome.INTERRUPTED
