"""Gets a campaign past the failures that it knows, because a shallow bug ends most jobs and so hides all deeper ones.

A *trait* is something that a job has, and that another job could do without: a family of faults, the value of a
setting, or the lack of a mild workaround. The *suspects* of a failure are the traits that best explain it. Further jobs
avoid them. If the failure still occurs in such a job, that suspect is cleared, and the next likeliest trait takes its
place.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from itertools import islice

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
from sunder.harness.reproduce.confidence import Rate
from sunder.machine.draws import Draws
from sunder.nemeses.dense import SEPARATIONS

_WORKAROUNDS = ((each.trait, each.workaround) for each in HARDSHIPS.values() if each.workaround)
MILD = dict(sorted(_WORKAROUNDS, key=lambda pair: pair[1].rank))
"""The traits that a job can lose without losing a family of faults, each with its workaround. The mildest comes first."""

SEPARATION = " or ".join(SEPARATIONS)
"""Either of these families often does the same harm, so jobs avoid them together."""

KNOWN_SHARE_MAX, KNOWN_SHARE_HIGH = 0.1, 0.15
"""Limits on the share of the time that goes to jobs which show only known failures.

Below KNOWN_SHARE_MAX, known failures are not avoided. So each family still gets some jobs, and a wrongly suspected
trait comes back.

Above KNOWN_SHARE_HIGH, jobs avoid all suspects at once, without trying the mild workarounds first. They also end at a
known failure.
"""

PULL_REQUEST_FACTOR = 5
"""For a pull request, both limits are this many times higher.

Its change must also be tested under the faults that trigger old bugs.
"""

SUSPECTS_MAX = 3

FAILED = Valid.INVALID, Valid.HARNESS_ERROR


def list_traits(asked: Settings, drawn: Settings) -> tuple[str, ...]:
    """Returns the traits of a job whose seed has made these choices."""
    varied = configuration.list_variables(asked.system) if asked.vary else ()
    choices = (name_choice(name, configuration.get_variable(drawn, name)) for name in varied)
    separation = [SEPARATION] if any(each in SEPARATIONS for each in drawn.nemesis) else []
    test = make_test(drawn)
    hardships = (
        each.trait
        for field, each in HARDSHIPS.items()
        if getattr(drawn, field) == each.value and is_free(asked, field) and each.applies(test)
    )
    return (*drawn.nemesis, *choices, *separation, *hardships)


def apply_mild_workarounds(asked: Settings, drawn: Settings, suspects: Collection[str]) -> Settings:
    """Returns the settings with a workaround for each mild trait that is among the suspects."""
    avoided = {*suspects} & {*list_traits(asked, drawn)}
    for field, each in HARDSHIPS.items():
        if each.workaround and each.trait in avoided:
            drawn = replace(drawn, **{field: each.workaround.value})
    return drawn


def drop_families(drawn: Settings, suspects: Collection[str]) -> tuple[str, ...]:
    """Returns the families of a job that are no suspects. If all are, the seed keeps one."""
    avoided = {*suspects, *(SEPARATIONS if SEPARATION in suspects else ())}
    kept = [each for each in drawn.nemesis if each not in avoided]
    return tuple(kept or sorted(drawn.nemesis, key=Draws(drawn.seed or 0, "kept"))[:1])


def measure_known_share(jobs: Sequence[Outcome]) -> float:
    """Returns the share of the time that went to failed jobs which showed only symptoms that earlier jobs had shown."""
    seen, seconds = set[str](), 0.0
    for job in (each for each in jobs if each.verdict in FAILED):
        own = {failure.symptom for failure, _ in job.failures}
        seconds += job.seconds if own <= seen else 0
        seen |= own
    return seconds and seconds / sum(each.seconds for each in jobs)


def find_suspects(jobs: Sequence[Outcome], factor: float = 1) -> list[str]:
    """Returns the traits that the next job of a system should avoid, the likeliest first.

    `jobs` are its recent ones, in order. Known failures may take `factor` times their usual share.
    """
    failed, failures = defaultdict[str, list[Outcome]](list), dict[str, Failure]()
    for job in (each for each in jobs if each.verdict in FAILED):
        failures |= (own := {failure.symptom: failure for failure, _ in job.failures})
        for symptom in own:
            failed[symptom].append(job)
    share = measure_known_share(jobs) / factor
    suspects = list[str]()
    for symptom, own in failed.items():
        if own[0].verdict is Valid.HARNESS_ERROR:
            suspects += _avoid_error(own, jobs)
        elif len(own) > 1:
            suspects += _choose_workaround(failures[symptom], own, jobs, share)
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
    shared = [each for each in find_settings_behind(errors, jobs) if each != SEPARATION]
    families = [each for each in shared if each in errors[0].settings.nemesis]
    if len(errors) == 1:
        return [each for each in shared if each not in families]
    if len(families) > 1 and jobs[-1] is not errors[-1]:
        shared.remove(families[len(jobs) % len(families)])
    return shared


def _choose_workaround(
    failure: Failure, failed: Sequence[Outcome], jobs: Sequence[Outcome], share: float
) -> Iterator[str]:
    breaks_nodes = failure.category.breaks_node
    possible = [trait for trait, each in MILD.items() if breaks_nodes or not each.is_for_crashes]
    yield from (trait for trait in possible if MILD[trait].is_for_crashes)
    if share <= KNOWN_SHARE_MAX:
        return
    if mild := next((each for each in possible if all(each in job.traits for job in failed)), None):
        yield mild
    if not mild or share > KNOWN_SHARE_HIGH:
        yield from islice(_explain(failure.symptom, {*map(id, failed)}, jobs), SUSPECTS_MAX)


def _explain(symptom: str, failed: set[int], jobs: Sequence[Outcome]) -> Iterator[str]:
    """Yields the trait that best explains a failure. Then repeats this for the failed jobs that did not have that trait."""
    own = [each for each in jobs if id(each) in failed]
    had = Counter(trait for each in jobs for trait in each.traits)
    together = Counter(trait for each in own for trait in each.traits if trait not in MILD)
    families = {SEPARATION, *(name for each in own for name in each.settings.nemesis)}
    blamed = Counter(name for each in own for name in each.blamed.get(symptom, ()))

    def weigh(trait: str) -> tuple[bool, bool, float]:
        """Returns a sort key by which the likeliest cause is the greatest.

        A fault that most witnesses name ranks first. Next comes a fault family that all failed jobs had, because most
        failures need a fault, while a few jobs may share a setting by chance. A setting that all failed jobs had ranks
        with such a family only if the jobs without it outnumber the failed jobs. Ties go to the trait that raises the
        failure rate most.
        """
        without = Rate(len(own) - together[trait], len(jobs) - had[trait])
        is_needed = not without.matched and (trait in families or len(jobs) - had[trait] > len(own))
        return (
            2 * blamed[trait] > len(own),
            is_needed,
            Rate(together[trait], had[trait]).likely - without.likely,
        )

    # Skip a setting that every job has had. There is no job to compare it with, and perhaps no seed can avoid it.
    possible = (
        each for each in together if together[each] > 1 and (each in families or had[each] < len(jobs))
    )
    suspect = max(possible, key=weigh, default=None)
    if suspect is not None and weigh(suspect) > (False, False, 0):
        yield suspect
        yield from _explain(symptom, failed, [each for each in jobs if suspect not in each.traits])
