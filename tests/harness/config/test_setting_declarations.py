"""One declaration is enough for a setting: it reaches the test, the saved files, the search and the workarounds.

tests/harness/reproduce/test_shrinker.py shows that shrinking resets each one.
"""

import dataclasses
from functools import cache

import pytest
from msgspec.structs import replace

import sunder
from sunder.harness.campaign import workarounds
from sunder.harness.campaign.config import label
from sunder.harness.campaign.migrations import migrate_job
from sunder.harness.common.options import without_unit
from sunder.harness.config import configuration
from sunder.harness.config.build import build_test
from sunder.harness.config.configuration import GENERAL, encode_settings, read_saved_settings, resolve
from sunder.harness.config.objects import make_settings, make_test
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import draw_settings
from sunder.harness.core.spec.fault import CUSTOM_FAULTS
from sunder.harness.core.spec.parameters import HARDSHIPS, Parameters
from sunder.harness.reproduce.conditions import Conditions, find_conditions
from sunder.nemeses.custom import Custom
from sunder.nemeses.schedule import Schedule, TimedFault

SEARCH = {"nemesis": "kill,power", "dense": True, "vary": "all"}
PLACES = {"system": "etcd", "world": "lockstep"}, {"world": "sim"}
DRAWN = [field for field, each in HARDSHIPS.items() if each.one_in]


@cache
def draw_jobs(**chosen):
    """Maps the settings of each job to those that the user has asked for."""
    configurations = [resolve(SEARCH | place | chosen) for place in PLACES]
    return {draw_settings(replace(asked, seed=seed)): asked for asked in configurations for seed in range(20)}


@pytest.mark.parametrize("field", [each.name for each in dataclasses.fields(Parameters)])
def test_a_parameter_passes_from_the_settings_to_the_test_and_back_into_a_file(field):
    option = GENERAL[without_unit(field)]
    if isinstance(option.default, bool):
        value = not option.default
    else:
        written = {"SIZE": "7MB", "TIME:SEED,...": "7s:7"}.get(option.metavar, "7")
        value = option.read(option.form.choices[0] if option.form.choices else written)
    assert value != option.default
    test = make_test(Settings(**{field: value}))
    assert getattr(test, field) == value
    assert read_saved_settings(encode_settings(make_settings(test)), source="a file").get(option) == value


@pytest.mark.parametrize("field", DRAWN)
def test_some_seeds_draw_a_hardship_and_the_history_records_it(field):
    hardship, option = HARDSHIPS[field], GENERAL[without_unit(field)]
    jobs = draw_jobs()
    assert {getattr(each, field) for each in jobs} == {hardship.value, option.default}
    for each in jobs:
        assert (option.key in build_test(each).config) == (getattr(each, field) == hardship.value)


@pytest.mark.parametrize("field", HARDSHIPS)
def test_a_campaign_can_avoid_a_hardship(field):
    jobs, hardship = draw_jobs(), HARDSHIPS[field]
    suspected = [each for each in jobs if hardship.trait in workarounds.list_traits(jobs[each], each)]
    assert suspected and all(getattr(each, field) == hardship.value for each in suspected)
    if hardship.workaround:
        avoiding = [
            workarounds.apply_mild_workarounds(jobs[each], each, [hardship.trait]) for each in suspected
        ]
    else:
        avoiding = [each for each in jobs if each not in suspected and each.world == suspected[0].world]
    assert avoiding and all(getattr(each, field) != hardship.value for each in avoiding)


def test_the_search_keeps_a_default_that_the_user_has_chosen():
    defaults = {without_unit(field): getattr(Settings(), field) for field in (*DRAWN, "replace_broken_nodes")}
    jobs = draw_jobs(**defaults)
    for each in jobs:
        mild = workarounds.apply_mild_workarounds(jobs[each], each, workarounds.MILD)
        assert defaults.items() <= configuration.values(mild).items()


@pytest.mark.parametrize("key", [key for key, each in GENERAL.items() if each.varies])
def test_a_setting_that_varies_gets_several_values_which_are_traits(key):
    jobs = draw_jobs()
    traits = {
        each for job in jobs for each in workarounds.list_traits(jobs[job], job) if each.startswith(f"{key}=")
    }
    assert len(traits) == len({each.get(GENERAL[key]) for each in jobs}) > 1


def test_a_label_has_the_order_that_campaigns_have_saved():
    chosen = {"jitter": False, "waive": "fault:clock", "keys": 3, "rate": 5, "time": 2, "nodes": 3}
    assert label(resolve(chosen)) == "workload=cart nodes=3 time=2s rate=5 keys=3 waive=fault:clock no-jitter"


def test_a_logged_job_of_an_earlier_release_keeps_what_the_user_had_chosen():
    old = {"weather": True, "synced_start": True, "large_values": False, "dense": None, "waive": None}
    assert migrate_job({"settings": old})["settings"] == {
        "jitter": True,
        "synced_start": True,
        "large_values": False,
        "explicit": ["large_values", "synced_start"],
    }


@pytest.mark.parametrize(
    ("declared", "alike", "other"), [(("disk-full",), "disk-full", "fsync"), (("frozen",), "pause", "clock")]
)
def test_a_users_fault_stands_for_the_built_in_ones_with_its_harm(declared, alike, other, monkeypatch):
    monkeypatch.setitem(CUSTOM_FAULTS, "quota", type("Quota", (sunder.Fault,), {"harm": declared}))
    own = find_conditions(Settings(), Schedule(faults=(TimedFault(0, Custom(("n1",), "quota")),)))
    monkeypatch.undo()
    assert own.allow(Conditions(faults=(alike,))) and Conditions(faults=(alike,)).allow(own)
    assert not own.allow(Conditions(faults=(other,)))
    assert own.allow(Conditions(faults=("quota",)))  # as an earlier release has saved it


@pytest.mark.parametrize("needed", ["stop", "new-address", "kill-in-first-start", "undeclared"])
def test_a_kill_does_not_stand_for_a_fault_that_its_harm_does_not_describe(needed):
    assert not Conditions(faults=("kill",)).allow(Conditions(faults=(needed,)))
