"""Laws for the verdict of a campaign, and the reasons and figures in its summary."""

from itertools import permutations, product

import pytest
from campaign_scenes import (
    DIVERGED,
    LOST,
    MUTED,
    STALE,
    day,
    green,
    job,
    never,
    red,
    small,
    summarize,
    timed,
    trace,
)

from sunder.checkers.figures.counts import WriteCounts
from sunder.checkers.verdict import Valid
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import Outcome, Recheck, Reported
from sunder.harness.config.settings import Settings

UNKNOWN, UNTESTED = job(Valid.UNKNOWN, "a", LOST), job(Valid.UNKNOWN, message="no effect")
TXDB = Settings(system="txdb")


def test_a_fifth_of_the_jobs_may_be_unknown_and_half_may_test_too_little() -> None:
    two_reasons = job(Valid.UNKNOWN, "a", LOST, STALE)
    for valid, unknown, untested, is_strict in product(range(9), range(3), range(5), (False, True)):
        total = valid + unknown + untested
        is_enough = valid == total if is_strict else 5 * unknown <= total and 2 * untested <= total
        summary = summarize(
            [green()] * valid + [two_reasons] * unknown + [UNTESTED] * untested + [job(None)],
            fails_on_unknown=is_strict,
        )
        assert summary.verdict == ("valid" if valid and is_enough else "unknown"), (valid, unknown, untested)
        assert (len(summary.jobs), len(summary.unfinished)) == (total, 1)


def test_unknown_jobs_of_earlier_campaigns_do_not_count_against_the_last_one() -> None:
    assert summarize([UNKNOWN] * 5, [*[green()] * 9, UNKNOWN]).verdict == "valid"


def test_the_worst_finding_that_is_not_muted_decides() -> None:
    log = [green(), red("a"), job(Valid.HARNESS_ERROR, "b", STALE), job(Valid.UNKNOWN, "c", DIVERGED)]
    for failure, error, unknown, untested, doubt in product((False, True), repeat=5):
        notes = {
            each.symptom: Note(muted=not counts)
            for each, counts in ((LOST, failure), (STALE, error), (DIVERGED, unknown))
        }
        summary = summarize(
            log, notes=notes, untested={"etcd": "no Go"} if untested else {}, doubt="stopped" if doubt else ""
        )
        applies = {"invalid": failure, "harness-error": error or untested, "unknown": unknown or doubt}
        assert summary.verdict == next(filter(applies.get, applies), "valid"), applies


@pytest.mark.parametrize(
    ("on_base", "of_failure", "of_reason"),
    [
        (None, "unknown", "unknown"),
        ("lacks it", "invalid", "unknown"),
        ("may have it", "unknown", "unknown"),
        ("has it", "valid", "valid"),
    ],
)
def test_a_pull_request_passes_only_with_what_its_base_has_too(
    on_base: str | None, of_failure: str, of_reason: str
) -> None:
    log = [*[green()] * 9, trace("a", on_base=on_base)]
    assert [summarize([*log, each], base="main").verdict for each in (red("a"), UNKNOWN)] == [
        of_failure,
        of_reason,
    ]


@pytest.mark.parametrize(
    ("settings", "verdicts", "gaps"),
    [
        (Settings(), [], ["no job has ended for b", "no job has ended for c"]),
        (Settings(), [Valid.UNKNOWN], []),
        (Settings(), [Valid.UNKNOWN] * 2, ["all jobs stayed unknown for b", "all jobs stayed unknown for c"]),
        (Settings(), [Valid.UNKNOWN, Valid.INVALID], []),
        (Settings(workload="queue"), [Valid.INVALID], ["no job has passed with the workload queue"]),
        (TXDB, [Valid.UNKNOWN], [f"no job has passed with the workload {TXDB.workload}"]),
    ],
)
def test_each_configuration_needs_a_job_and_each_workload_a_valid_one(
    settings: Settings, verdicts: list[Valid], gaps: list[str]
) -> None:
    jobs = [job(each, configuration=label, settings=settings) for each in verdicts for label in "bc"]
    assert (
        summarize([green()] * 4 + jobs, configurations=dict.fromkeys("bc", settings), planned=1).gaps == gaps
    )


@pytest.mark.parametrize(
    ("jobs", "gaps"),
    [
        ([job(Valid.UNKNOWN, "b", STALE)] * 2 + [UNKNOWN], ["3 of 4 jobs stayed unknown: stale-read"]),
        ([UNTESTED] * 2, ["2 of 3 jobs tested too little: no effect"]),
        ([green(gaps=("load", "fault:kill")), green(proved=("load",))], ["no job proves fault:kill"]),
        ([green(coverage={"fault": {"kill": n}, "goal": {"rare": 0}}) for n in (1, 0)], []),
        (
            [green(coverage={"maintenance": {"compact": 0}})],
            ["never reached, or without effect: maintenance compact"],
        ),
    ],
)
def test_each_gap_says_what_is_missing(jobs: list[Outcome], gaps: list[str]) -> None:
    assert summarize([green(), *jobs], planned=1).gaps == gaps


def test_a_campaign_owes_a_recheck_only_for_its_own_open_failures() -> None:
    bug = [red("a"), small("a", None)]
    close = ". If you have fixed it, run `sunder bugs runs lost --close`"
    for rechecks, doubt in (
        ([], "the time was too short to repeat its run, so continue with --resume"),
        (
            [Recheck(run="small-a", passes=True)],
            "the time was too short to compare the builds, so continue with --resume",
        ),
        ([Recheck(run="small-a", passes=True, doubt="it is too rare")], "it is too rare"),
    ):
        assert summarize(bug, [green(), *rechecks]).gaps == [f"lost is not proved fixed: {doubt}{close}"]
    assert not summarize(bug, [green()], notes={"lost": MUTED}).gaps
    assert not summarize(bug, [green(settings=TXDB)], configurations={"a": TXDB}).gaps


def test_the_figures_are_the_longest_times_and_the_sums_of_each_system() -> None:
    jobs = [
        green(outages={"kill": 1, "pause": 4}, writes=WriteCounts(kept=1), **timed(1)),
        green(outages={"kill": 3}, writes=WriteCounts(kept=2, lost=1), **timed(2)),
        red("a", **timed(never(9))),
        green(outages={"kill": 2}, settings=TXDB),
    ]
    for order in permutations(jobs):
        summary = summarize(jobs, order)
        assert [each[:3] for each in summary.outages] == [
            ("dynamo", "pause", 4),
            ("dynamo", "kill", 3),
            ("txdb", "kill", 2),
        ]
        assert [each[1:3] for each in summary.convergence] == [("never", 9), ("agreed", 2)]
        assert summary.figures["dynamo"].writes == WriteCounts(kept=3, lost=1)
        assert [*summary.counts.items()] == [("invalid", 1), ("valid", 3)]


def test_each_campaign_keeps_its_last_report() -> None:
    reports = [Reported(at=day(number), verdict=Valid.VALID) for number in (1, 2, 3)]
    assert [each.report.at.day for each in summarize(reports[:2], reports[2:], []).earlier] == [2, 3]
