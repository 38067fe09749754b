"""Gets a campaign past the harness errors and the failures that it already knows.

A *trait* is something that a job has, and that another job could do without: a family of faults, the value of a
setting, or the lack of a mild workaround. The *suspects* are the traits that the next job avoids.

A job with a harness error tests nothing, so any of its traits may become a suspect. A known failure gets only mild
workarounds, and costs no fault: a second bug may need the same fault.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.coverage import name_choice
from sunder.harness.campaign.records import Outcome
from sunder.harness.config import configuration
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import is_free
from sunder.harness.core.spec.parameters import HARDSHIPS
from sunder.harness.judging.failure import Failure
from sunder.machine.draws import Draws

_WORKAROUNDS = ((each.trait, each.workaround) for each in HARDSHIPS.values() if each.workaround)
MILD = dict(sorted(_WORKAROUNDS, key=lambda pair: pair[1].rank))
"""The traits that a job can lose without losing a family of faults, each with its workaround. The mildest comes first."""

KNOWN_SHARE_MAX = 0.1
"""Jobs that show only known failures may take this share of the time. So some jobs always run without a workaround."""

FAILED = Valid.INVALID, Valid.HARNESS_ERROR


def list_traits(asked: Settings, drawn: Settings) -> tuple[str, ...]:
    """Returns the traits of a job whose seed has made these choices."""
    varied = configuration.list_variables(asked.system) if asked.vary else ()
    choices = (name_choice(name, configuration.get_variable(drawn, name)) for name in varied)
    test = make_test(drawn)
    hardships = (
        each.trait
        for field, each in HARDSHIPS.items()
        if getattr(drawn, field) == each.value and is_free(asked, field) and each.applies(test)
    )
    return (*drawn.nemesis, *choices, *hardships)


def apply_mild_workarounds(asked: Settings, drawn: Settings, suspects: Collection[str]) -> Settings:
    """Returns the settings with a workaround for each mild trait that is among the suspects."""
    avoided = {*suspects} & {*list_traits(asked, drawn)}
    for field, each in HARDSHIPS.items():
        if each.workaround and each.trait in avoided:
            drawn = replace(drawn, **{field: each.workaround.value})
    return drawn


def drop_families(drawn: Settings, suspects: Collection[str]) -> tuple[str, ...]:
    """Returns the families of a job that are no suspects. If all are, the seed keeps one."""
    kept = [each for each in drawn.nemesis if each not in suspects]
    return tuple(kept or sorted(drawn.nemesis, key=Draws(drawn.seed or 0, "kept"))[:1])


def _measure_known_share(jobs: Sequence[Outcome]) -> float:
    """Returns the share of the time that went to failed jobs which showed only symptoms that earlier jobs had shown."""
    seen, seconds = set[str](), 0.0
    for job in (each for each in jobs if each.verdict in FAILED):
        own = {failure.symptom for failure, _ in job.failures}
        seconds += job.seconds if own <= seen else 0
        seen |= own
    return seconds and seconds / sum(each.seconds for each in jobs)


def find_suspects(jobs: Sequence[Outcome]) -> list[str]:
    """Returns the traits that the next job of a system should avoid. `jobs` are its recent ones, in order."""
    failed, failures = defaultdict[str, list[Outcome]](list), dict[str, Failure]()
    for job in (each for each in jobs if each.verdict in FAILED):
        failures |= (own := {failure.symptom: failure for failure, _ in job.failures})
        for symptom in own:
            failed[symptom].append(job)
    share = _measure_known_share(jobs)
    suspects = list[str]()
    for symptom, own in failed.items():
        if own[0].verdict is Valid.HARNESS_ERROR:
            suspects += _avoid_error(own, jobs)
        elif len(own) > 1:
            suspects += _choose_workaround(failures[symptom], own, share)
    return [*dict.fromkeys(suspects)]


def find_settings_behind(errors: Sequence[Outcome], jobs: Sequence[Outcome]) -> list[str]:
    """Returns the traits that all jobs with an error had, and that no valid or invalid job had.

    Returns none if chance may have caused the error.
    """
    harmless = {trait for job in jobs if job.verdict in (Valid.VALID, Valid.INVALID) for trait in job.traits}
    shared = set(errors[0].traits).intersection(*(each.traits for each in errors))
    usual = {each.trait for each in HARDSHIPS.values() if not each.one_in}  # jobs have these by default
    return [] if errors[0].is_transient else sorted(shared - harmless - usual)


def _avoid_error(errors: Sequence[Outcome], jobs: Sequence[Outcome]) -> list[str]:
    """Returns the traits that the next job should avoid because of a harness error.

    A single error is not enough to suspect a fault family. Many jobs share families by chance, and a family that is
    avoided can never be shown to be harmless. After several errors, the shared families are avoided too. If there are
    several of them, and the latest job did not have the error, each new job tries one of them again.
    """
    shared = find_settings_behind(errors, jobs)
    families = [each for each in shared if each in errors[0].settings.nemesis]
    if len(errors) == 1:
        return [each for each in shared if each not in families]
    if len(families) > 1 and jobs[-1] is not errors[-1]:
        shared.remove(families[len(jobs) % len(families)])
    return shared


def _choose_workaround(failure: Failure, failed: Sequence[Outcome], share: float) -> Iterator[str]:
    """Yields the traits of the workarounds for crashes, and of the mildest one that no `failed` job had."""
    breaks_nodes = failure.category.breaks_node
    possible = [trait for trait, each in MILD.items() if breaks_nodes or not each.is_for_crashes]
    yield from (trait for trait in possible if MILD[trait].is_for_crashes)
    untried = [trait for trait in possible if all(trait in job.traits for job in failed)]
    if untried and share > KNOWN_SHARE_MAX:
        yield untried[0]
