"""The live judge looks again only at the keys that may have changed its mind."""

from replica_scenes import call, make_history, probe

from sunder.harness.judging.screening import Screening
from sunder.history.op import NEMESIS, SETTLE


def list_due(*questions):
    """Each question brings some events. Returns for each the keys of the clients' events that are due."""
    events, screening = iter(make_history(questions).events), Screening(growth=2)
    due = (screening.select_due([next(events) for _ in new]) for new in questions)
    return ["".join(sorted({each.key for each in own if each.process == 0})) for own in due]


def read(keys):
    return [event for key in keys for event in call(0, "get", [], key=key)]


def test_a_key_is_due_when_its_events_have_grown_enough():
    assert list_due(read("aab"), read("ab"), read("a"), []) == ["ab", "b", "a", ""]


def test_the_end_of_a_round_makes_only_its_own_keys_due():
    end = call(NEMESIS, SETTLE, {})
    assert list_due(read("aaabbb") + end, read("b"), end) == ["ab", "", "b"]


def test_an_observation_counts_for_the_keys_that_it_names():
    stored, digest = probe("stored", {"a": [1]}, "n1"), probe("digest", {"0-7": "f3"}, "n1")
    assert list_due(read("ab"), stored, digest, probe("invariant", {}, key="b")) == ["ab", "a", "", "b"]


def test_an_observation_without_news_makes_no_key_due():
    end, stored = call(NEMESIS, SETTLE, {}), probe("stored", {"a": [1]}, "n1")
    assert list_due(read("a") + stored + end, stored * 3 + end) == ["a", ""]
