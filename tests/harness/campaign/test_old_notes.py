"""The mutes of earlier releases cover what their authors muted, and nothing more. No test here knows the id of an entry."""

import json

import pytest
from campaign_scenes import DIVERGED, PANIC, STALE, having, red, small, summarize, trace
from failures import make_failure
from msgspec.structs import replace

from sunder.harness.campaign import notes
from sunder.harness.campaign.records import Commit

CLOBBERED, ELEMENT, CART = (
    make_failure("dynamo", *each)
    for each in (("lost_writes", "clobbered"), ("set_full", "lost"), ("cart", "lost"))
)
REGISTER = make_failure("dynamo", "linearizability", "lost")
BOTH, POWER = having("kill", "partition"), having("power-loss")


def mute(*fingerprints, faults=("kill", "partition"), options=("",), **more):
    """Returns a note as da7f0f59f writes it."""
    conditions = {"faults": faults, "nodes": 3, **more}
    return {"muted": True, "options": options, "conditions": conditions, "fingerprints": fingerprints}


def shrunk(needs, *failures):
    return [red("r", *failures, conditions=needs), small("r", needs, failures[0])]


@pytest.fixture
def is_green(tmp_path):
    def judge(stored, night):
        """Also writes the notes again, as any `sunder bugs --mute` does."""
        (file := tmp_path / "a.bugs.json").write_text(json.dumps(stored))
        read = notes.read(file)
        notes.write(file, read)
        assert notes.read(file) == read
        return not summarize(night, notes=read).red

    return judge


_02DBBEB03 = {
    "muted": True,
    "symptoms": ["lost"],
    "options": [{}],
    "conditions": {"faults": ["kill", "partition"]},
}
BUG = {
    "da7f0f59f": {"lost_writes/clobbered+kill+partition": mute("lost_writes/clobbered", "set_full/lost")},
    "da7f0f59f without its folder": {"lost_writes/clobbered+kill+partition": {"muted": True}},
    "02dbbeb03": {"lost+kill+partition": _02DBBEB03},
    "204e5984b": {"lost+kill+partition": _02DBBEB03 | {"seen_until": "2026-12-31T00:00:00Z"}},
}


@pytest.mark.parametrize("release", BUG)
@pytest.mark.parametrize(
    ("night", "expected"),
    [
        (shrunk(BOTH, CLOBBERED, ELEMENT), True),
        (shrunk(BOTH, CART), True),
        (shrunk(POWER, CLOBBERED), False),
        (shrunk(having(), CLOBBERED), False),
        (shrunk(BOTH, STALE), False),
        (shrunk(BOTH, CLOBBERED, PANIC), False),
        (shrunk(BOTH, CLOBBERED, DIVERGED), False),
        (shrunk(replace(BOTH, options={"w": "3"}), CLOBBERED), False),
        (shrunk(BOTH, replace(CLOBBERED, system="redis")), False),
        ([red("r", CLOBBERED, conditions=having())], False),
    ],
)
def test_the_mute_of_a_bug(is_green, release, night, expected):
    assert is_green(BUG[release], night) is expected


@pytest.mark.parametrize("release", BUG)
def test_only_shrinking_tells_whether_a_run_with_more_faults_has_the_muted_bug(is_green, release):
    job = red("s", CLOBBERED, conditions=having("kill", "partition", "power-loss"))
    assert not is_green(BUG[release], [job])
    assert is_green(BUG[release], [job, small("s", BOTH, CLOBBERED)])
    assert not is_green(BUG[release], [job, small("s", POWER, CLOBBERED), *shrunk(BOTH, CLOBBERED)])


@pytest.mark.parametrize(
    ("night", "expected"),
    [
        ([red("r", ELEMENT, conditions=BOTH)], True),
        (shrunk(having("kill"), ELEMENT), True),
        ([red("r", ELEMENT, conditions=BOTH), red("s", CART, conditions=BOTH)], False),
        ([red("r", ELEMENT, conditions=having())], False),
        (shrunk(having("kill", "wipe"), ELEMENT), False),
    ],
)
def test_the_mute_of_a_fingerprint(is_green, night, expected):
    assert is_green({"set_full/lost": mute("set_full/lost")}, night) is expected


def test_two_mutes_cover_the_failures_of_one_run(is_green):
    stored = {each.fingerprint: mute(each.fingerprint) for each in (ELEMENT, DIVERGED)}
    assert is_green(stored, [red("r", ELEMENT, DIVERGED, conditions=BOTH)])


@pytest.mark.parametrize("system", ["dynamo", "kv"])
def test_a_muted_stale_read_covers_a_loss_only_if_its_author_saw_one(is_green, system):
    stale, lost = replace(STALE, system=system), [red("r", replace(REGISTER, system=system), conditions=BOTH)]
    name = stale.fingerprint
    assert is_green({name: mute(name)}, [red("r", stale, conditions=BOTH)])
    assert not is_green({name: mute(name)}, lost)
    assert is_green({name: mute(name, "linearizability/lost")}, lost)


def test_a_muted_watch_is_no_muted_loss(is_green):
    stored = {"watch/lost+kill+partition": mute("watch/lost")}
    assert is_green(stored, shrunk(BOTH, make_failure("dynamo", "watch", "lost")))
    assert not is_green(stored, shrunk(BOTH, ELEMENT))


def test_the_mute_of_an_alarm_covers_its_frames(is_green):
    stored = {"logs/panic/main": mute("logs/panic/main")}
    assert is_green(stored, [red("r", replace(PANIC, error="KeyError"))])
    assert not is_green(stored, [red("r", replace(PANIC, origin="other"))])


@pytest.mark.parametrize(("commit", "expected"), [("1e328a07", True), ("5a5a5a5a", False), (None, False)])
def test_the_mute_of_a_commit(is_green, commit, expected):
    guilty = commit and Commit(id=commit, author="", date="", subject="")
    stored = {"1e328a07": {"muted": True, "fingerprints": ["set_full/lost"]}}
    assert is_green(stored, [red("r"), trace("r", commit=guilty)]) is expected


@pytest.mark.parametrize(
    ("options", "expected"), [({}, False), ({"reads": "a,b", "w": "1"}, True), ({"w": "2"}, True)]
)
def test_a_mute_keeps_its_options(is_green, options, expected):
    stored = {"set_full/lost": mute("set_full/lost", options=["reads=a,b,w=1", "w=2"])}
    assert is_green(stored, [red("r", ELEMENT, conditions=replace(BOTH, options=options))]) is expected


def test_a_date_still_ends_an_old_decision(is_green):
    def known(until):
        return {"set_full/lost": mute("set_full/lost") | {"muted": False, "known_until": until}}

    night = [red("r", ELEMENT, conditions=BOTH)]
    assert (is_green(known("2027-01-01"), night), is_green(known("2026-12-31"), night)) == (True, False)
