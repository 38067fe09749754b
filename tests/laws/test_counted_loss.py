"""No run is valid beside a counted loss, unless its verdict names a cause that the user has declared."""

import lzma

import pytest
from building import guarantees_of
from hypothesis import given, settings
from law_histories import FOOLING, PLANTED, run_planted
from msgspec.structs import replace
from replica_scenes import delete, final, get, make_history, put, skew
from tiny_histories import REGISTERS

import sunder
from sunder.checkers.figures.counts import CountedWrite, Figures
from sunder.checkers.obligations import decide
from sunder.checkers.running import check_all
from sunder.harness.campaign.coverage import excuse_idle_families
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec import live_judging
from sunder.harness.judging.result import build_result
from sunder.harness.judging.verdicts import judge
from sunder.history.history import History
from sunder.history.op import Header


def assert_law(result):
    figures = result.figures
    assert len(figures.lost) == (figures.writes.lost if figures.writes else 0)
    waived = {each.checker for each in result.obligations if each.status == "waived"}
    for write in (*figures.lost, *figures.unresolved) if result.verdict == "valid" else ():
        assert write.cause or write.checker in waived, write
        assert f"because {write.cause or write.checker}" in result.message


@settings(max_examples=60)
@given(REGISTERS.histories())
def test_the_law_holds_for_small_histories(history):
    assert_law(judge(history, witnesses=False))


@pytest.mark.nightly
@pytest.mark.parametrize("file", FOOLING, ids=lambda file: file.stem)
def test_the_law_holds_for_each_attempt_to_fool_sunder(file, tmp_path):
    (history := tmp_path / "history.jsonl").write_bytes(lzma.decompress(file.read_bytes()))
    assert_law(sunder.check(history))


@pytest.mark.nightly
@pytest.mark.parametrize("bug", PLANTED)
def test_the_law_holds_for_planted_bugs(bug):
    assert_law(judge(run_planted(bug), witnesses=False))


class Plain(sunder.Client):
    def read(self, key): ...

    def write(self, key, value): ...


def judge_register(level, parts, *, excluded=(), apart_ms=1_000, world="lockstep"):
    """Judges the operations of a user's database with this guarantee."""
    tolerance = sunder.Tolerance(excluded_faults=dict.fromkeys(excluded, "timestamps order the writes"))
    toy = type(
        "Toy",
        (sunder.Database,),
        {"client": Plain, "guarantees": {"register": level}, "tolerance": tolerance},
    )
    guarantees = {"lost_writes": guarantees_of(toy())["lost_writes"]}
    header = Header(system="toy", world=world, workload="register", guarantees=guarantees)
    events = (event for part in parts for event in part)
    timed = [replace(event, time=int(at * apart_ms * 1e6)) for at, event in enumerate(events)]
    return judge(History(header, timed))


OVERWRITE, DELETE = (put(1), put(2), final(1)), (put(1), delete(), final(1))


@pytest.mark.parametrize("scene", [OVERWRITE, DELETE], ids=["put", "delete"])
@pytest.mark.parametrize("level", ["eventual", "eventual within 10 s, read your writes"])
def test_eventual_forgives_no_write_whose_client_had_not_seen_the_older_value(level, scene):
    result = judge_register(level, scene)
    assert result.verdict == "invalid"
    assert [(each.event, each.f, each.key) for each in result.figures.lost] == [(2, scene[1][0].f, "x")]


@pytest.mark.parametrize(
    ("level", "cause"),
    [
        ("converges", "the database guarantees only that its replicas converge"),
        ("session", "the guarantee lets a write lose against an older one that its client had not seen"),
    ],
)
def test_the_verdict_names_a_guarantee_that_allows_a_loss(level, cause):
    assert judge_register(level, OVERWRITE).message.endswith(f"; 1 lost write is allowed, because {cause}")


def test_the_verdict_names_the_losses_of_a_waived_checker():
    history = make_history([put(1), get(1), final()], guarantees={"lost_writes": "causal", "siblings": True})
    message = judge(history, waived=["lost_writes"]).message
    assert message.startswith("valid") and message.endswith(
        "1 lost write is allowed, because lost_writes is waived"
    )


@pytest.mark.parametrize(
    ("world", "apart_ms", "excluded", "verdict"),
    [
        ("ssh", 100, ["clock"], "valid"),
        ("ssh", 100, [], "invalid"),
        ("ssh", 300, ["clock"], "invalid"),
        ("docker", 100, ["clock"], "invalid"),
        ("docker", 0.5, ["clock"], "valid"),
    ],
)
def test_declared_timestamps_explain_only_writes_that_correct_clocks_cannot_order(
    world, apart_ms, excluded, verdict
):
    result = judge_register("eventual", OVERWRITE, excluded=excluded, apart_ms=apart_ms, world=world)
    assert (result.verdict, "timestamps order the writes" in result.message) == (verdict, verdict == "valid")


@pytest.mark.parametrize(
    ("scene", "verdict"),
    [
        ([skew(), put(1), put(2), final(1)], "valid"),
        ([put(1), put(2), skew(), final(1)], "invalid"),
        ([put(1), put(2), final(1)], "invalid"),
        ([skew(), put(1), final()], "invalid"),
    ],
    ids=["before the loss", "after it", "never", "no winner"],
)
def test_a_wrong_clock_explains_only_a_later_write_that_lost_against_another(scene, verdict):
    result = judge(make_history(scene, guarantees={"lost_writes": "lww-skewed"}))
    assert (result.verdict, "a clock was wrong" in result.message) == (verdict, verdict == "valid")


def test_a_loss_is_red_although_no_guarantee_names_its_checker():
    history = make_history([put(1), get(1), final()], workload="register", guarantees={"siblings": True})
    assert judge(history).message.startswith("invalid: lost_writes: Lost write")


def test_a_loss_is_red_although_its_checker_has_overlooked_it():
    verdicts = check_all(make_history([put(1), final(1)], guarantees={"lost_writes": True}), ["lost_writes"])
    lost = CountedWrite(event=0, f="put", key="x", value=1, checker="lost_writes")
    decision = decide(["lost_writes"], verdicts, figures=Figures(lost=(lost,)))
    assert decision.message == "invalid: lost_writes: Lost write: `put 1` to x (event 0)"


@pytest.mark.parametrize("workload", ["set", "cart"])
def test_the_verdict_names_last_write_wins_as_the_cause_of_lost_elements(workload):
    result = sunder.run(
        workload=workload, options={"mode": "lww"}, nemesis="none", time="1s", rate=200, keys=1, seed=1
    )
    assert result.verdict == "valid" and result.figures.lost
    assert_law(result)


@pytest.mark.slow
@pytest.mark.parametrize("has_windows", [False, True])
def test_the_verdict_names_wrong_clocks_in_a_whole_run(has_windows, monkeypatch):
    if has_windows:
        monkeypatch.setattr(live_judging, "OPERATIONS_MIN", 0)
    result = sunder.run(options={"mode": "lww"}, nemesis="clock,partition", time="20s", keys=40, seed=1)
    assert bool(result.history.header.windows) is has_windows
    assert result.verdict == "valid" and result.figures.lost
    assert_law(result)


@pytest.mark.parametrize("has_cause", [True, False])
def test_the_law_holds_for_a_job_whose_idle_fault_a_campaign_excuses(has_cause):
    ran = sunder.run(preset="lww", time="2s", nemesis="partition", seed=1).history
    history = History(replace(ran.header, families=("partition", "kill")), ran.events)
    result = build_result(judge(history, witnesses=False), history)
    assert result.verdict == "unknown" and result.figures.lost
    lost = tuple(replace(each, cause=each.cause if has_cause else "") for each in result.figures.lost)
    job = excuse_idle_families(
        Settings(nemesis=("all",)), replace(result, figures=replace(result.figures, lost=lost))
    )
    assert job.verdict == ("valid" if has_cause else "unknown")
    assert_law(job)
