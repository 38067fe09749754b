"""Every planted bug is found by the preset that it names, and the store without bugs is valid.

The simulator knows which writes were really lost. Every run that may lose writes is compared with it.
"""

from contextlib import closing

import pytest
from other_process import Run, run_each
from simulator_truth import ComparedRun, compared

from sunder.checkers.verdict import Valid
from sunder.harness.common.options import struct_of
from sunder.harness.config.configuration import resolve
from sunder.harness.config.presets import PRESETS
from sunder.harness.databases.dynamo.options import DynamoOptions
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS

SEEDS = range(1, 51)

FINDABLE = {name: bug.seen_by[0] for name, bug in PLANTED_BUGS.items() if bug.seen_by}
ONE_FOR_EACH_CHECKER = {
    checker: name for name, checker in reversed(FINDABLE.items()) if not PLANTED_BUGS[name].is_in_server
}.values()
"""The planted bugs that CI finds. The others are found at night."""


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.slow if name in ONE_FOR_EACH_CHECKER else pytest.mark.nightly)
        for name in FINDABLE
    ],
)
def test_a_planted_bug_is_found_within_fifty_seeds(name: str) -> None:
    bug = PLANTED_BUGS[name]
    loses = "lost_writes" in bug.seen_by and not bug.is_in_server
    seeds = [bug.seed, *(seed for seed in SEEDS if seed != bug.seed)]
    settings = [resolve({"planted_bug": name, "preset": bug.preset, "seed": seed}) for seed in seeds]
    with closing(run_each(settings, ComparedRun if loses else Run)) as results:
        for result in results:
            assert result.verdict is not Valid.HARNESS_ERROR, result.error
            seen = {fingerprint.split("/")[0] for fingerprint in result.fingerprints}
            if result.verdict is Valid.INVALID and seen & set(bug.seen_by):
                return
    pytest.fail(f"{name} was not found by {bug.seen_by}")


@pytest.mark.nightly
@pytest.mark.parametrize("name", list(PRESETS))
def test_the_clean_store_passes_every_standard_preset_and_loses_nothing(name: str) -> None:
    for seed in (1, 2, 3):
        settings = resolve({"preset": name, "seed": seed})
        outcome, truth = compared(settings)
        if struct_of(DynamoOptions, dict(settings.options)).mode != "lww":
            assert truth.lost == truth.told == [], f"seed {seed}"
        if "unknown: faults: not tested" not in outcome.message:  # by chance, a family may have no effect
            break
    assert outcome.verdict is Valid.VALID, f"seed {seed}: {outcome.message}"
