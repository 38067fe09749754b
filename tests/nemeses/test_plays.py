"""The plans of plays."""

from functools import cache
from itertools import pairwise

import pytest

from sunder.history.generator import SECOND
from sunder.machine.draws import Draws
from sunder.nemeses.cues import Casting, Recall, Rest, Stream, Turn
from sunder.nemeses.fault import (
    FAMILIES,
    Disruption,
    HealPartition,
    Partition,
    Restart,
    Settle,
    Skew,
    Wipe,
    undo,
)
from sunder.nemeses.harm import Harm
from sunder.nemeses.plan import Scope, plan_parts
from sunder.nemeses.plays import PlayInjections, estimate_play_ns
from sunder.nemeses.target import nodes_in

NODES, PERIODS = ("n1", "n2", "n3", "n4", "n5"), (2 * SECOND, 20 * SECOND)


@cache
def plan(*families, seconds=2_000, seed=1, **more):
    """Returns the steps of each play."""
    scope = Scope(nodes=NODES, periods_ns=PERIODS, destructible=lambda part: ("n2",), **more)
    injections = PlayInjections(families, scope, Draws(seed), election_ns=SECOND)
    plays = [[]]
    for step in plan_parts(injections, [(0, seconds * SECOND)], SECOND):
        plays[-1].append(step)
        if isinstance(step.fault, Settle):
            plays.append([])
    assert not plays.pop()
    return plays


def list_faults(plays):
    return [step.fault for play in plays for step in play if isinstance(step.fault, Disruption)]


@pytest.mark.parametrize("family", FAMILIES)
def test_every_family_gets_a_role_even_in_the_shortest_run(family):
    for seed in range(5):
        for families in ((family,), (*{family: 0, "partition": 0, "kill": 0},)):
            faults = list_faults(plan(*families, seconds=1, seed=seed, spares=("n6",)))
            assert {each.family for each in faults} == {*families}
            assert not any(each.problem() for each in faults)


def test_a_play_casts_its_keys_first_and_heals_all_its_faults():
    for play in plan("partition", "kill", "power", "pause", "wipe", "network", "clock", "slow-disk"):
        assert isinstance(play[0].cues[0], Casting)
        for place, step in enumerate(play):
            if isinstance(step.fault, Disruption):
                assert undo(step.fault) in [each.fault for each in play[place:]]


def test_no_node_crashes_while_it_is_down():
    for play in plan("kill", "power", "wipe"):
        down = set()
        for fault in (each.fault for each in play):
            if Harm.DOWN in fault.harm:
                assert down.isdisjoint(fault.nodes)
                down |= {*fault.nodes}
            elif isinstance(fault, Restart):
                down -= {*fault.nodes}


def test_only_the_permitted_nodes_crash_or_lose_their_data():
    faults = list_faults(plan("kill", "wipe", protected=("n1",)))
    assert {node for each in faults for node in each.nodes} == {*NODES[1:]}
    assert {each.nodes for each in faults if isinstance(each, Wipe)} == {("n2",)}


def test_nodes_often_return_alone_and_then_get_writes():
    plays, alone = plan("partition", "power"), 0
    for play in plays:
        for cut, start, after in zip(play, play[1:], play[2:], strict=False):
            if isinstance(cut.fault, Partition) and isinstance(start.fault, Restart):
                links = {(node, other) for node in start.fault.nodes for other in NODES if other != node}
                alone += links <= {*cut.fault.blocked} and any(isinstance(cue, Turn) for cue in after.cues)
    assert alone > len(plays) / 8


def test_many_plays_outlast_the_longest_period_and_many_do_not_rest_that_long():
    plays = plan("partition")
    rests = [[cue.span_ns for step in play for cue in step.cues if isinstance(cue, Rest)] for play in plays]
    assert 0.3 < sum(max(each, default=0) > max(PERIODS) for each in rests) / len(plays) < 0.8


def test_a_victim_may_return_with_a_clock_from_before_its_first_writes():
    found = 0
    for play in plan("kill", "clock"):
        for skew, crash in pairwise(play):
            if isinstance(skew.fault, Skew) and Harm.DOWN in crash.fault.harm:
                [(node, offset_ns)] = skew.fault.offsets_ns.items()
                assert node in nodes_in(crash.fault) and offset_ns < play[0].time - crash.time
                found += 1
    assert found


def test_the_length_of_a_play_can_be_estimated():
    assert len(plan("partition", "kill")) == pytest.approx(
        2_000 * SECOND / estimate_play_ns(SECOND, PERIODS), rel=0.3
    )


def list_cues(play, kind):
    return [cue for step in play for cue in step.cues if isinstance(cue, kind)]


def list_cut_off(cut):
    return {node for node in NODES if sum(node in link for link in cut.blocked) == 2 * (len(NODES) - 1)}


def test_deletes_outdate_the_hints_of_fallbacks_that_are_away_for_longer_than_a_period():
    relays = 0
    for play in plan("partition"):
        for cut, after in pairwise(play):
            if any(each.kind == "delete" for each in list_cues([after], Turn)):
                assert max(each.span_ns for each in list_cues([after], Rest)) > min(PERIODS)
                relays += list_cut_off(cut.fault) == {*NODES} - {*play[0].cues[0].nodes}
    assert relays


def test_outsiders_are_often_cut_off_a_second_time_after_the_heal():
    plays = [play for play in plan("partition") if play[0].cues[0].outsiders]
    again = [play for play in plays if (HealPartition(), play[0].fault) in pairwise(e.fault for e in play)]
    assert len(again) > len(plays) / 3


def test_an_absentee_may_hear_without_being_heard():
    cuts = [play[0].fault.blocked for play in plan("partition")]
    assert any(len({source for source, _ in links}) == 1 for links in cuts)


def test_a_partition_may_heal_in_one_direction_first():
    assert any(each.shape == "half-healed" for each in list_faults(plan("partition")))


def test_only_a_power_loss_may_come_before_the_first_answer_of_its_stream():
    def list_answers(family):
        return {each.answers for play in plan(family) for each in list_cues(play, Stream)}

    assert min(list_answers("power")) == 0 < min(list_answers("kill"))


def test_a_victim_that_has_crashed_alone_may_meet_only_one_other_replica():
    reunions = 0
    for play in plan("partition", "kill"):
        for start, cut, after in zip(play, play[1:], play[2:], strict=False):
            if isinstance(start.fault, Restart) and isinstance(cut.fault, Partition):
                is_left_out = list_cut_off(cut.fault) & ({*play[0].cues[0].nodes} - {*start.fault.nodes})
                reunions += bool(is_left_out and list_cues([after], Recall))
    assert reunions
