"""A failure of a store without a leader shrinks to the story of its key."""

import pytest
from failures import make_anomaly

from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import shrinking
from sunder.harness.reproduce.inputs import Input
from sunder.harness.reproduce.shrinking import edits
from sunder.harness.reproduce.shrinking.stories import list_stories
from sunder.harness.reproduce.shrinking.witness import Witness
from sunder.history.generator import MS, SECOND
from sunder.history.history import NEVER
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header
from sunder.nemeses.fault import Kill, Pause, Restart, Resume, Settle, tag_of
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp

OTHERS = [(0, "put", "other", value) for value in range(100, 110)]

ROUNDS = (
    [(0, "put", "k", 1), (0, "put", "k", 2, 1), *OTHERS, Kill(("n3",)), Restart(("n3",))],
    [*OTHERS, Pause(("n1",)), Resume(("n1",))],
    [
        *OTHERS,
        Pause(("n3",)),
        (0, "get", "k", None),
        (1, "get", "k", None),
        Kill(("n2",)),
        Restart(("n2",)),
        (1, "get", "idle", None),
        (1, "put", "k", 3, 2),
        Resume(("n3",)),
    ],
    [*OTHERS, (0, "put", "k", 4)],
)
"""Each operation is a client, a function, a key, a value, and the values of its context. Put 3 gets lost."""


def make_schedule():
    events = []
    for number, steps in enumerate(ROUNDS):
        for place, step in enumerate((*steps, Settle())):
            time, order = 60 * SECOND * number + 100 * MS * place, len(events)
            if isinstance(step, tuple):
                events.append(TimedOp(time, *step[:4], {"context": [*step[4:]]}, order))
            else:
                events.append(TimedFault(time, step, order))
    return Schedule(
        workload="register",
        nodes=("n1", "n2", "n3"),
        concurrency=3,
        ops=tuple(each for each in events if isinstance(each, TimedOp)),
        faults=tuple(each for each in events if isinstance(each, TimedFault)),
        end=events[-1].time,
    )


WHOLE = make_schedule()
[LOST] = [each for each in WHOLE.ops if each.value == 3]
HISTORY = read_journal(MemoryJournal(Header()).bytes())


def make_loss(kind):
    return make_anomaly("lost_writes", kind=kind, key="k", message="lost", witness=(LOST.order, 1000))


WITNESS = Witness(make_loss("clobbered"), HISTORY, end_ns=LOST.time + SECOND, heal_ns=NEVER)


def describe(story):
    return [
        f"{each.f} {each.value or each.key}" if isinstance(each, TimedOp) else tag_of(each.fault)
        for each in edits.in_order(story)
    ]


def test_the_first_story_has_the_writes_of_one_round_and_what_their_clients_need():
    outline = next(list_stories(WHOLE, WITNESS, SECOND))
    assert describe(outline) == ["put 2", "pause", "get k", "kill", "restart", "get idle", "put 3"]
    assert outline.keys == ("k",)


def test_a_story_begins_at_once_and_keeps_the_timing_of_its_round():
    outline = next(list_stories(WHOLE, WITNESS, SECOND))
    first, pause, *_, put = edits.in_order(outline)
    assert first.time < 2 * MS and pause.time < SECOND + 4 * MS
    assert put.time - pause.time == 600 * MS


def test_later_stories_add_the_other_operations_of_the_key_the_other_keys_and_the_earlier_rounds():
    _, of_key, of_round, *later = map(describe, list_stories(WHOLE, WITNESS, SECOND))
    assert of_key[:5] == ["put 1", "put 2", "pause", "get k", "get k"] and "put 100" not in of_key
    assert of_round.count("put 100") == 1
    assert any(each.count("kill") == 2 for each in later)
    assert not any("put 4" in each or each.count("pause") == 2 for each in later)


def test_slow_convergence_has_the_story_of_the_key_that_came_last():
    slow = make_anomaly("convergence", kind="slow", message="slow", witness=(1000,))
    witness = Witness(slow, HISTORY, WITNESS.end_ns, NEVER, lagging_key="k")
    assert describe(next(list_stories(WHOLE, witness, SECOND)))[-1] == "put 3"


def test_a_story_keeps_the_heal_and_the_checks_during_which_a_replica_has_shown_the_failure():
    witness = Witness(WITNESS.anomaly, HISTORY, WITNESS.end_ns, NEVER, has_look=True)
    assert describe(next(list_stories(WHOLE, witness, SECOND)))[-2:] == ["resume", "settle"]


@pytest.mark.parametrize(("keeps_kind", "shown"), [(False, "vanished"), (True, "clobbered")])
def test_shrinking_begins_with_a_story_which_may_show_another_kind_of_loss(monkeypatch, keeps_kind, shown):
    tried = []

    def conclude(schedule):
        values = {each.value for each in schedule.ops}
        anomalies = (make_loss("clobbered" if 1 in values else "vanished"),) if 3 in values else ()
        valid = Valid.INVALID if anomalies else Valid.VALID
        check = Verdict(checker="lost_writes", valid=valid, anomalies=anomalies)
        return Result(verdict=valid, message="", seed=1, checks=(check,), repeated=schedule)

    monkeypatch.setattr(execution, "run", lambda test: tried.append(test.schedule) or conclude(test.schedule))
    monkeypatch.setattr(Witness, "of", lambda *_: WITNESS)
    settings = Settings(workload="register", nodes=3, seed=1)
    source = Input(name="run", settings=settings, schedule=WHOLE, result=conclude(WHOLE), history=HISTORY)
    _, shrunk = shrinking.shrink(source, {}, source.list_failures(), 1e6, keeps_kind=keeps_kind)
    assert len(tried[0].events) == 7
    assert shrunk.wanted.kind == shrunk.anomaly.kind == shown
