"""Runs whose rounds are plays."""

from collections import Counter
from functools import cache

import pytest

from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.config.objects import make_test
from sunder.harness.core.kinds.plays import Plays
from sunder.history.own_keys import is_own_key
from sunder.nemeses.cues import Casting
from sunder.nemeses.schedule import Schedule
from sunder.timeline.episodes import timeline_of
from sunder.timeline.observations import find_primaries

USUAL = {
    "workload": "register",
    "nemesis": "partition,power",
    "nodes": 7,
    "time": "40s",
    "plays": True,
    "seed": 1,
}


@cache
def perform():
    result = run_settings(resolve(USUAL))
    assert result.verdict == "valid", result.message
    return result.history


def list_plays(history):
    """Returns the writes of each play."""
    ends = [op.index for op in timeline_of(history).settles]
    writes = [op for op in history.select("put", "delete") if isinstance(op.process, int)]
    return [
        [op for op in writes if begin < op.index < end] for begin, end in zip([0, *ends], ends, strict=False)
    ]


def test_each_play_writes_a_few_keys_of_its_own_and_some_older_ones():
    first, *later = keys = [{op.key for op in play} for play in list_plays(perform())]
    assert len(later) > 2 and all(0 < len(each) <= 12 for each in keys)
    assert all(map(is_own_key, first))
    for place, own in enumerate(later, 1):
        assert own - set().union(*keys[:place])
    assert max(Counter(key for each in keys for key in each).values()) > 1


def test_new_keys_lie_on_the_first_node_of_their_cast_and_not_on_its_first_outsider():
    history, old = perform(), set()
    primaries, plan = find_primaries(history), Plays.plan_faults(make_test(resolve(USUAL)))
    castings = [cue for step in plan for cue in step.cues if isinstance(cue, Casting)]
    assert {bool(each.outsiders) for each in castings} == {False, True}
    for casting, play in zip(castings, list_plays(history), strict=True):
        for key in {op.key for op in play} - old:
            if casting.outsiders:
                assert casting.outsiders[0] not in primaries[key]
            else:
                assert casting.nodes[0] in primaries[key]
            old.add(key)


def test_writes_have_new_contexts_and_old_ones_and_none():
    history = perform()
    assert {op.invoke.meta.get("back") for op in history.select("put")} >= {0, 1, 3}
    assert any(op.type == "ok" for op in history.select("delete"))


def test_a_replay_repeats_the_answers_and_the_looks_at_the_replicas():
    def list_answers(history):
        return [
            (op.f, op.key, op.node, op.type, op.value)
            for op in (*history.client, *history.select_observations("stored"))
        ]

    replayed = run_settings(resolve(USUAL), Schedule.from_history(perform()))
    assert list_answers(replayed.history) == list_answers(perform())


def test_without_faults_clients_send_the_usual_load():
    assert run_settings(resolve(USUAL | {"nemesis": "none", "nodes": 3, "time": "1s"})).verdict == "valid"


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"workload": "cart"}, "they need the workload register"),
        ({"workload": "append", "system": "txdb", "nodes": 3}, "the database has a leader"),
        ({"dense": False}, "they are dense rounds: add --dense"),
    ],
)
def test_a_run_that_cannot_have_plays_says_why(changes, reason):
    with pytest.raises(UsageError, match=reason):
        run_settings(resolve(USUAL | changes))
