"""Says what the self-test (self_test.py) has caught, and why it has missed the rest. These are pure functions of the log."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Literal, NamedTuple, get_args

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.coverage import FAULT, POWER
from sunder.harness.campaign.records import AnyRecord, Outcome, Sabotaged, SelfTestPlan, Started
from sunder.harness.common.wording import capitalize, join_with_and
from sunder.harness.config.configuration import uses_file_system
from sunder.harness.config.registry import find_world
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.history.plural import count
from sunder.machine.disk.sabotage import SABOTAGES

BLIND = "the test is blind to syncs that return early"

Answer = Literal["caught", "missed", "blind", "no effect", "unclear"]
"""The result of a sabotaged job, from the most informative to the least.

`blind` means that no job with the same disk setup could catch the sabotage.
"""


class Attempt(NamedTuple):
    job: Sabotaged
    answer: Answer
    reason: str
    """The failure's message if the job caught the sabotage, or else the likely reason why it did not."""


class Score(NamedTuple):
    """The jobs with one sabotage. The job with the most informative answer comes first, and gives the answer for all."""

    sabotage: str
    attempts: Sequence[Attempt]

    @property
    def answer(self) -> Answer:
        return self.attempts[0].answer

    @property
    def reason(self) -> str:
        return self.attempts[0].reason

    def count_jobs(self, *answers: Answer) -> int:
        return sum(each.answer in answers for each in self.attempts)

    @property
    def words(self) -> tuple[str, str]:
        """The words for the sabotage in a sentence: a subject that it may share with other sabotages, and its own detail."""
        known = SABOTAGES.get(self.sabotage)
        return (known.subject, known.detail) if known else ("the planted bug", self.sabotage)


class Catches(NamedTuple):
    """The result of the self-test of one system."""

    system: str
    sentence: str
    """Follows the words `Self-test:`."""
    warning: str = ""
    """A sentence for the headline."""
    scores: Sequence[Score] = ()
    is_blind: bool = False

    @property
    def is_news(self) -> bool:
        """Whether it says more than that there was no self-test."""
        return bool(self.scores) or self.is_blind


def list_sabotaged(records: Iterable[Sabotaged]) -> list[Sabotaged]:
    """Returns the last record of each job that has a verdict."""
    return [each for each in {each.key: each for each in records}.values() if each.verdict]


def loses_power(job: Outcome) -> bool:
    return uses_file_system(job.settings)


def list_catches(
    started: Started, records: Iterable[AnyRecord], jobs: Sequence[Outcome], known: Collection[str]
) -> list[Catches]:
    """Returns the result of the self-test for each system.

    `jobs` are the campaign's ordinary jobs. `known` are the symptoms that also appear without any sabotage.
    """
    plan = started.self_test or SelfTestPlan()
    sabotaged = (each for each in records if type(each) is Sabotaged and each.campaign == started.campaign)
    found = [Catches(system, f"none, because {why}.") for system, why in plan.skipped.items()]
    for system, why in plan.excluded.items():
        said = f"{BLIND}, because the database excludes power losses: {why.rstrip('.')}."
        found.append(Catches(system, said, is_blind=True))
    attempts = [_judge(each, known) for each in list_sabotaged(sabotaged)]
    attempts.sort(key=lambda each: get_args(Answer).index(each.answer))
    for system, names in plan.sabotages.items():
        own = [each for each in attempts if each.job.settings.system == system]
        scores = [Score(name, [each for each in own if each.job.sabotage == name]) for name in names]
        if scores := [each for each in scores if each.attempts]:
            found.append(_sum_up(system, scores))
        else:
            ordinary = [each for each in jobs if each.verdict and each.settings.system == system]
            found.append(_explain_absence(system, ordinary, plan.share, needs_power=names[0] in SABOTAGES))
    return found


def _judge(job: Sabotaged, known: Collection[str]) -> Attempt:
    """Decides whether a sabotaged job has caught its sabotage.

    The same job has already passed without the sabotage. It counts as a catch only if it now has a failure that came
    after the sabotage took effect, and whose symptom is not `known`.
    """
    effect, message = job.effect, job.message.partition(". ")[0].rstrip(".")
    if any(each not in known for each in job.symptoms):
        return Attempt(job, "caught", message)
    if job.symptoms:
        return Attempt(job, "unclear", "its failure also appears without sabotage")
    if job.verdict is Valid.INVALID:
        return Attempt(job, "unclear", "a job failed although no sync had been undone, so read its report")
    if effect and effect.unreached:
        return Attempt(job, "blind", effect.unreached.partition(". ")[0])
    if effect and effect.power_losses and not effect.has_syncs:
        what = "file" if SABOTAGES[job.sabotage].early_ns else "folder"
        return Attempt(job, "blind", f"the nodes synced no {what} in their data directories")
    if job.verdict is not Valid.VALID:
        return Attempt(job, "unclear", f"a job had no verdict ({message})")
    if effect is None:
        preset = PLANTED_BUGS[job.sabotage].preset if job.sabotage in PLANTED_BUGS else "of the bug"
        return Attempt(job, "missed", f"it may need the workload, faults or options of the preset {preset}")
    if not effect.power_losses:
        return Attempt(job, "no effect", "no node lost power")
    if not effect.undone:
        return Attempt(job, "no effect", "no power loss came soon enough after such a sync")
    if 2 * effect.nodes_max <= job.settings.nodes:
        nodes = f"{effect.nodes_max} of {count(job.settings.nodes, 'node')}"
        return Attempt(job, "missed", f"no power loss destroyed synced data on more than {nodes}")
    return Attempt(job, "missed", "power losses destroyed synced data, but no checker noticed")


def _sum_up(system: str, scores: Sequence[Score]) -> Catches:
    caught, missed = ([each for each in scores if each.answer == word] for word in ("caught", "missed"))
    named = [*_name_scores([*caught, *missed])]
    first, second = join_with_and(named[: len(caught)]), join_with_and(named[len(caught) :])
    said = [f"caught {first}, but not {second}" if second else f"caught {first}"] if first else []
    said += [f"missed {second}: {missed[0].reason}"] if second and not first else []
    for answer, reason in dict.fromkeys((e.answer, e.reason) for e in scores if e not in (*caught, *missed)):
        alike = [each for each in scores if (each.answer, each.reason) == (answer, reason)]
        what = join_with_and([*_name_scores(alike, counts=False)])
        said.append(f"{'the test is blind to' if answer == 'blind' else 'no result for'} {what}: {reason}")
    sentence = " ".join(f"{capitalize(each) if place else each}." for place, each in enumerate(said))
    grossest = scores[0]
    if caught or grossest.answer == "unclear":
        return Catches(system, sentence, scores=scores)
    what, jobs = " ".join(grossest.words), count(grossest.count_jobs("missed", "blind", "no effect"), "job")
    claim = (
        f"is blind to {what}"
        if grossest.answer == "blind"
        else f"may be blind to {what} (not caught in {jobs})"
    )
    return Catches(system, sentence, f"The test {claim}: {grossest.reason}.", scores, is_blind=True)


def _name_scores(scores: Sequence[Score], *, counts: bool = True) -> Iterator[str]:
    """Yields the name of each sabotage, with its catch rate if `counts`.

    Leaves out the subject if the previous name has the same one.
    """
    before = ""
    for each in scores:
        (subject, detail), jobs = each.words, each.count_jobs("caught", "missed")
        rate = f"{each.count_jobs('caught')} of {jobs if before else count(jobs, 'job')}"
        rest = f"; {others} more without a result" if (others := len(each.attempts) - jobs) else ""
        name = detail if subject == before else f"{subject} {detail}"
        yield f"{name} ({rate}{rest})" if counts else name
        before = subject


def _explain_absence(system: str, jobs: Sequence[Outcome], share: float, *, needs_power: bool) -> Catches:
    """Says why no job was sabotaged. A campaign that is too short for a self-test gets no warning."""
    is_long_enough = len(jobs) * share >= 1
    if needs_power and (why := _explain_blindness(jobs)):
        warning = f"{capitalize(BLIND)}: {why}." if is_long_enough else ""
        return Catches(system, f"{BLIND}: {why}.", warning, is_blind=True)
    has_passed = any(each.verdict is Valid.VALID and (loses_power(each) or not needs_power) for each in jobs)
    if is_long_enough and not has_passed:
        fitting = "job with power losses" if needs_power else "job"
        return Catches(system, f"none, because no {fitting} has passed.")
    said = f"none has run. It gets only {100 * share:g} % of the time, so it needs a longer campaign."
    return Catches(system, said)


def _explain_blindness(jobs: Sequence[Outcome]) -> str:
    """Returns why no sabotage could be caught, judging by the ordinary jobs in lockstep.

    Returns "" if they show no such reason.
    """
    jobs = [each for each in jobs if find_world(each.settings.world).sees_calls]
    judged = [each for each in jobs if each.verdict in (Valid.VALID, Valid.UNKNOWN)]
    if judged and not any(loses_power(each) or POWER in each.coverage.get(FAULT, {}) for each in jobs):
        return "no job has power losses"
    tried = [each for each in judged if loses_power(each)]
    if not tried or any(each.coverage.get(FAULT, {}).get(POWER) for each in jobs):
        return ""
    is_idle = any(f"{FAULT}:{POWER}" in each.gaps for each in tried)
    unreached = (each.unreached.partition(". ")[0] for each in tried if each.unreached)
    return next(unreached, "no power loss has had an effect" if is_idle else "")
