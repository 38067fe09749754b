"""Decides which small runs show the same bug, by the faults and settings that they need. All of this is pure."""

from collections.abc import Iterable, Mapping

from sunder.harness.campaign.records import SmallRun
from sunder.harness.judging.failure import Same
from sunder.harness.reproduce.conditions import OUTAGE, Conditions


def identify_bugs(
    small_runs: Iterable[SmallRun], splits: Mapping[str, SmallRun]
) -> tuple[dict[str, SmallRun], dict[str, str]]:
    """Returns the first small run of each bug by the bug's id, and the id for each small run that shows one of them.

    Within a campaign, the small run with the simplest needs comes first, and so gives the bug its id. `splits` are the
    bugs that commits have told apart. One of these takes a later small run that would otherwise be a new bug.
    """

    def rank(run: SmallRun) -> tuple[object, ...]:
        needs = get_needs(run)
        simplicity = len(needs.effects), len(needs.faults), bool(run.failure.log_lines), run.failure.severity
        return run.campaign, *simplicity, bool(needs.tuning), run.size

    bugs, names = dict[str, SmallRun](), dict[str, str]()
    for run in sorted((each for each in small_runs if each.needs is not None), key=rank):
        alike = [name for name, bug in bugs.items() if not _is_told_apart(run, bug)]
        earlier = {name: bug for name, bug in splits.items() if bug.campaign < run.campaign}
        alike = alike or [name for name, bug in earlier.items() if not _is_told_apart(run, bug)]
        if not alike:
            alike = [_name_bug(run)]
            bugs.setdefault(alike[0], run)
        if same := [
            name for name in alike if (earlier | bugs)[name].failure.matches(run.failure, Same.SYMPTOM)
        ]:
            names[run.run] = same[0]
    return bugs, names


def get_needs(run: SmallRun) -> Conditions:
    assert run.needs is not None, run
    return run.needs


def _name_bug(run: SmallRun) -> str:
    """A failure with an origin keeps its name, because the origin already identifies the bug."""
    needs = get_needs(run)
    if run.failure.origin:
        return run.failure.symptom
    return "+".join((run.failure.symptom, *(() if needs.faults else ("no-fault",)), *needs.words))


def _is_told_apart(one: SmallRun, other: SmallRun) -> bool:
    """Whether two small runs show different bugs.

    They do if each fails without a fault that the other needs, or if they differ both in their needs and in their checker.
    They never do if one of them also fails the checker of the other.
    """
    ours, theirs, a, b = get_needs(one), get_needs(other), one.failure, other.failure
    if ours.options != theirs.options or ours.protect_from(theirs) or a.system != b.system:
        return True
    is_alike = a.matches(b, Same.SYMPTOM)
    if is_alike and ours.effects < theirs.effects:
        return True  # an earlier campaign's bug needed more, so this one is worse
    # Whether each passes the other's checker. A checker of another workload has not judged it, and so says nothing.
    passes = {one.passes.get(b.checker), other.passes.get(a.checker)}
    if a.checker == b.checker or is_alike:
        passes.clear()
    if False in passes:
        return False
    if ours.effects - theirs.effects and theirs.effects - ours.effects:
        return True
    # Most other faults cause an outage too.
    more = (ours.effects ^ theirs.effects) - ({OUTAGE} if ours.faults and theirs.faults else set[object]())
    return passes == {True} and (bool(more) or bool(ours.settings) != bool(theirs.settings))
