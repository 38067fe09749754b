"""Finds the smallest schedule that shows a failure of a saved run. `sunder shrink` and campaigns call `shrink`.

The passes (passes.py) make candidates with stories.py, guesses.py, excerpts.py and edits.py. The shrinker (shrinker.py)
takes only simpler ones, and asks the oracle (oracle.py) whether they still fail. The passes are the same in every world. A
world only says how to repeat a schedule, how often, and what an attempt may leave out.

A search has up to six stages, which `_search` lists. A stage takes a shrinker, and returns one with its results. If it
needs another kind of run, it asks another `Question`, on its own copy of the shrinker.

1. Without a leader, the keys and the rounds of the witness are tried alone (stories.py).
2. Otherwise, a hang is shrunk with short waits, because each full wait takes long (waits.py).
3. For a campaign, complete runs find the conditions of the bug: its kinds of faults, and its settings.
4. All passes remove events. Their runs are abridged, where the world can do that.
5. A complete run confirms the result.
6. If new seeds rarely show the failure, pinning.py fixes the random choices that cause it.
"""

import time
from collections.abc import Mapping, Sequence
from copy import copy
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from sunder.checkers.registry import find_checker
from sunder.checkers.verdict import Anomaly
from sunder.harness.common import progress, screen
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config.build import run_settings
from sunder.harness.config.settings import Settings
from sunder.harness.explain.needs import Needs
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure, Same, find_again
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.conditions import find_conditions
from sunder.harness.reproduce.inputs import Input, Replay, plan_replay
from sunder.harness.reproduce.other_failures import OtherFailures
from sunder.harness.reproduce.shrinking import passes, waits
from sunder.harness.reproduce.shrinking.budget import Budget
from sunder.harness.reproduce.shrinking.oracle import ATTEMPTS_MIN, Failing, Oracle, Question
from sunder.harness.reproduce.shrinking.pinning import Pinner
from sunder.harness.reproduce.shrinking.shrinker import Shrinker
from sunder.harness.reproduce.stand_ins import list_stand_ins
from sunder.harness.results import run_folder, shrunk_runs
from sunder.harness.results.recording import Recording
from sunder.harness.results.run_folder import encode_items
from sunder.history import versions
from sunder.history.plural import count
from sunder.nemeses.schedule import Schedule
from sunder.timeline.episodes import timeline_of

PINNING_SHARE, PINNING_ATTEMPTS_MIN = 0.2, 5
"""The share of the time that is reserved for pinning. If fewer attempts than this fit into it, the passes get it instead."""

CONDITIONS_SHARE = 2 / 3
"""The share of a campaign's time for finding the conditions of a bug."""

SHORT_WAITS_SHARE = 0.9
"""The share of the time in which the candidates for a hang get short waits."""

STORY_SHARE = 0.6
"""The share of the time in which stories are tried."""

GUESSES_FACTOR = 1 / 8
"""Once a schedule has failed again, the passes that guess get only this fraction of their usual time."""

SHRINKING_SHARE = 0.9
"""If a sweep has left less than this share of the events, the next sweep begins at once, without the polishing passes."""

SIMULATOR_SEEDS, SIMULATOR_SHARE = 8, 1 / 4
LOCKSTEP_SEEDS, LOCKSTEP_SHARE = 3, 1 / 2
"""With how many seeds these worlds try a run that has failed in a slower one, and in which share of the time."""


class Shrunk(msgspec.Struct, frozen=True, kw_only=True):
    """The smallest schedule that was found."""

    schedule: Schedule
    attempts: int
    """How many runs the search took."""
    result: Result | None = None
    """The result of a run in which the schedule failed. None if there was no such run."""
    anomaly: Anomaly | None = None
    wanted: Failure | None = None
    """The failure that this anomaly shows."""
    minimal: bool = False
    """Whether every event is known to be needed."""
    knows_conditions: bool = False
    """Whether each kind of fault and each setting is known to be needed."""
    needed_settings: dict[str, str] = {}
    """The settings that the failure has disappeared without, with their values."""
    instead: Sequence[str] = ()
    """What happens without each of `schedule.events`. It is empty unless that is known for all of them."""
    interrupted: bool = False
    why: str = ""
    """What happened instead of the failure, if it did not appear again."""
    is_rare: bool = False
    """Whether new seeds miss the failure, and pinning has not made it frequent."""

    def summarize(self, total: int) -> str:
        """Says how far a schedule with `total` events has shrunk.

        >>> Shrunk(schedule=Schedule(), attempts=1).summarize(4419)
        'from 4,419 operations and faults to none in 1 attempt'
        """
        left, attempts = len(self.schedule.events), count(self.attempts, "attempt")
        if left > 1:
            return f"from {total:,} to {left:,} operations and faults in {attempts}"
        before = count(total, "operation or fault", "operations and faults")
        return f"from {before} to {left or 'none'} in {attempts}"


def shrink(
    source: Input,
    own: Mapping[str, Any],
    wanted: Sequence[Failure],
    budget_seconds: float,
    world: str | None = None,
    operations_seconds: float | None = None,
    others: OtherFailures | None = None,
    *,
    keeps_kind: bool = False,
) -> tuple[Settings, Shrunk]:
    """Shrinks a run in `world`. By default, that is the fastest one in which it fails (stand_ins.py).

    Returns the settings for the world in which it was shrunk, and the result. `own` has the settings that only the user
    may choose, such as hosts. The smallest schedule shows the first failure in `wanted`, perhaps on another key. If the
    run moves to another world, it may show a later one. Raises UsageError if the run is impossible. After
    `budget_seconds`, the search ends. After an interrupt, returns the smallest schedule so far. Unless
    `keeps_kind`, the story of a loss may show another kind of loss.

    A campaign tells bugs apart by their conditions, so it wants these first. It passes `operations_seconds`: how long to
    remove events once the conditions are known. It also passes `others`, which saves the runs that fail in another way.
    """
    budget = Budget(time.monotonic() + budget_seconds)
    anomalies = [anomaly for each in wanted for anomaly in each.select(source.anomalies)]
    refusal = None
    for replay in list_stand_ins(source, own, world):
        settings, where = replay.settings, replay.world.where
        moved = _move(replay, anomalies, budget)
        if isinstance(moved, Failing):
            kind = f"{moved.anomaly.checker}/{moved.anomaly.kind}"
            screen.note(f"{kind} shows {where} too, so sunder shrinks the run there")
            there = Input.of_replay(settings, moved.schedule, moved.result)
            failure = Failure.of(settings.system, moved.anomaly)
            settings, shrunk = _search(
                Replay(there, settings), failure, budget, operations_seconds, others, keeps_kind=keeps_kind
            )
            if shrunk.result is None and not shrunk.interrupted:  # the move itself has repeated the failure
                shrunk = replace(shrunk, result=moved.result, anomaly=moved.anomaly)
            return settings, shrunk
        screen.note(f"the failure does not show {where}: {moved}")
        refusal = settings, Shrunk(schedule=source.schedule, attempts=budget.attempts, why=moved)
    if refusal and (world or budget.is_interrupted):
        return refusal[0], replace(refusal[1], interrupted=budget.is_interrupted)
    replay = plan_replay(source, own, world)
    return _search(replay, wanted[0], budget, operations_seconds, others, keeps_kind=keeps_kind)


def _move(replay: Replay, wanted: Sequence[Anomaly], budget: Budget) -> Failing | str:
    """Returns a run in another world that fails in one of the `wanted` ways, or what happens instead."""
    settings, world, message = replay.settings, replay.world, "the budget is too short for one attempt"
    with budget.within(SIMULATOR_SHARE if world.simulated else LOCKSTEP_SHARE):
        for number in range(SIMULATOR_SEEDS if world.simulated else LOCKSTEP_SEEDS):
            budget.check(is_repeat=number > 0)
            schedule = world.repeat(replay.schedule, number)
            try:
                with budget.attempt(world):
                    result = run_settings(settings, schedule)
            except (UsageError, MachineProblem) as problem:
                return str(problem)
            for each in wanted:
                if alike := Failure.of(settings.system, each).select(result.anomalies, Same.KIND):
                    return Failing(
                        settings, schedule, result, find_again(settings.system, each, alike) or alike[0]
                    )
            message = result.message
    return message


def _search(
    replay: Replay,
    wanted: Failure,
    budget: Budget,
    operations_seconds: float | None,
    others: OtherFailures | None,
    *,
    keeps_kind: bool,
) -> tuple[Settings, Shrunk]:
    """Runs the stages in the world of `replay`."""
    began, world = time.monotonic(), replay.world
    screen.note(f"shrinking {world.where} for at most {max(1.0, budget.end - began):.0f} s")
    pinning_seconds = PINNING_SHARE * (budget.end - began) if world.pins_choices else 0
    deadline = budget.end - pinning_seconds
    with progress.line() as show:
        s = _begin(Oracle(world, budget, show, others), replay, wanted)
        # Short waits could make late data look wrong. Only a cluster without service needs them from the start.
        if not _is_hang(s) or find_checker(s.question.checker).subject != "run":
            s = _tell_story(s, deadline, keeps_kind=keeps_kind)
        if s.found is None and _is_hang(s):
            s = _reduce_with_short_waits(s, deadline, operations_seconds)
        if operations_seconds is not None and s.knows_conditions:
            deadline = 0  # the stage with short waits has already spent `operations_seconds`
        elif operations_seconds is not None:
            s, deadline = _find_conditions(s, deadline, operations_seconds)
        unreduced, s = s, _reduce(s, deadline)
        is_pinning_hopeless = 0 < pinning_seconds < PINNING_ATTEMPTS_MIN * budget.last_attempt_seconds
        if operations_seconds is None and is_pinning_hopeless:
            s = _reduce(s, deadline := budget.end)
        s, instead = _confirm(s, unreduced, deadline)
        deadline = budget.end if operations_seconds is None else time.monotonic() + pinning_seconds
        s, is_rare = _pin(s, deadline)
    tuning = find_conditions(s.settings, s.best).tuning
    why = f"it did not fail again in {count(budget.attempts, 'attempt')} ({time.monotonic() - began:.0f} s)"
    return s.settings, Shrunk(
        schedule=s.best,
        attempts=budget.attempts,
        result=s.found and s.found.result,
        anomaly=s.anomaly,
        wanted=s.question.wanted,
        minimal=s.found is not None and len(instead) == len(s.best.events),
        is_rare=is_rare,
        knows_conditions=s.knows_conditions,
        needed_settings={name: value for name, value in tuning.items() if name in s.needed_settings},
        instead=instead,
        interrupted=budget.is_interrupted,
        why=why + (", but the budget cut the last one off: raise --budget" if budget.has_cut_attempt else ""),
    )


def _begin(oracle: Oracle, replay: Replay, wanted: Failure) -> Shrinker:
    """Starts with the whole run, and with the anomaly that is most like the wanted failure."""
    anomalies = replay.source.anomalies
    anomaly = (wanted.select(anomalies, Same.KIND) or wanted.select(anomalies))[0]
    s = Shrinker.begin(oracle, Question(anomaly.checker, _narrow(wanted, anomaly)), replay, anomaly)
    # Attempt 0 is the same run without its pins, and a smaller schedule would need other ones.
    if s.best.pins and not s.best.pins.attempt:
        s.best = replace(s.best, pins=None)
    return s


def _narrow(wanted: Failure, anomaly: Anomaly) -> Failure:
    """Returns the wanted failure with the checker and the kind of an anomaly that shows it."""
    return replace(Failure.of(wanted.system, anomaly), log_lines=wanted.log_lines)


def _is_hang(s: Shrinker) -> bool:
    """Whether the run has spent a full wait for a recovery, in a world whose schedules contain such waits."""
    has_waits = s.oracle.world.pacing.records_timing and not s.best.pins
    return has_waits and s.witness is not None and waits.has_waited(s.test, s.witness.history)


def _tell_story(s: Shrinker, deadline: float, *, keeps_kind: bool) -> Shrinker:
    """Tries only the keys and the rounds of the witness. The later stages keep the kind of failure that this shows."""
    story = s.asking(abridges=False, keeps_kind=keeps_kind)
    with s.budget.until(deadline), s.budget.within(STORY_SHARE):
        passes.guess_story(story)
    if story.found is None:
        return s
    return story.asking(abridges=True, keeps_kind=True, wanted=_narrow(s.question.wanted, story.anomaly))


def _reduce_with_short_waits(s: Shrinker, deadline: float, operations_seconds: float | None) -> Shrinker:
    """Shrinks a draft whose runs wait only briefly for a recovery. Keeps a result only if it also fails with full waits.

    The smallest draft may show only a slow recovery, and no hang. Then earlier, larger drafts are tried.
    """
    s, draft, test, budget = copy(s), s.asking(has_short_waits=True), s.test, s.budget
    with budget.until(deadline), budget.within(SHORT_WAITS_SHARE):
        if draft.consider(waits.shorten(passes.end_with_witness(s), test), "short waits"):
            draft_deadline = budget.step_end
            if operations_seconds is not None:
                draft, draft_deadline = _find_conditions(draft, draft_deadline, operations_seconds)
            draft = _reduce(draft, draft_deadline)
    s = s.asking(wanted=draft.question.wanted)
    place, s.futile = len(draft.trail), draft.futile
    with budget.until(deadline):
        while place:
            settings, schedule = draft.trail[place - 1]
            if s.accept(s.run(waits.lengthen(schedule, test), "the full waits", settings=settings)):
                break
            place //= 2
            budget.check()
    if s.found and place == len(draft.trail):
        s.knows_conditions, s.needed_settings = draft.knows_conditions, draft.needed_settings
    return s


def _find_conditions(s: Shrinker, deadline: float, operations_seconds: float) -> tuple[Shrinker, float]:
    """Finds the kinds of faults and the settings that the bug needs. Also returns the deadline for removing events.

    This comes first, because the bug has many chances to show while all operations are there. In a tiny schedule, any
    fault may seem needed only because it shifts the timing.
    """
    s, budget = s.asking(is_thorough=True), s.budget
    with budget.until(deadline), budget.within(CONDITIONS_SHARE):
        with budget.within(passes.OPENING[passes.keep_rounds]):
            passes.keep_rounds(s)
        if not s.found:
            passes.cut_after_witness(s)
        passes.keep_all(s)
        if s.found:
            passes.simplify_conditions(s)
            s.knows_conditions = True
            passes.remove_other_failures(s)
            passes.remove_nodes(s)
    wanted = s.question.wanted
    if s.found:  # the smaller run may have lost its data in another way
        wanted = _narrow(wanted, s.found.anomaly)
    if s.knows_conditions:
        deadline = min(deadline, time.monotonic() + operations_seconds)
    return s.asking(is_thorough=False, wanted=wanted), deadline


def _reduce(s: Shrinker, deadline: float) -> Shrinker:
    """Repeats all passes until they have no new candidate, or the time is over.

    In a deterministic world, a candidate first gets one seed. When a sweep gains nothing, candidates get several.
    """
    s, budget = copy(s), s.budget
    with budget.until(deadline):
        s = _test_abridging(s)
        while s.found or s.sweep < ATTEMPTS_MIN:
            best, attempts = s.best, budget.attempts
            _sweep(s)
            if budget.attempts == attempts and s.question.tries_other_seeds:
                s.knows_conditions |= bool(s.explain_events()) or not s.best.events
                break
            s.sweep += s.best is not best or not s.found
            if s.best is best:
                s = s.asking(tries_other_seeds=True)
    return s


def _sweep(s: Shrinker) -> None:
    """Runs each pass once, with its share of the time."""
    size = len(s.best.events)
    for each, share in (passes.OPENING | passes.REDUCING | passes.POLISHING).items():
        if each in passes.POLISHING and len(s.best.events) < SHRINKING_SHARE * size:
            return
        if each in s.futile or not (s.found or each in passes.OPENING):
            continue
        s.budget.check()
        is_optional, before = each in passes.GUESSES and s.found is not None, s.best
        with s.budget.within(share * GUESSES_FACTOR if is_optional else share):
            each(s)
        if is_optional and s.best is before:
            s.futile |= {each}


def _test_abridging(s: Shrinker) -> Shrinker:
    """Returns a shrinker that makes complete runs, if an abridged run misses the failure.

    That is possible only if abridged runs record too little for a witness.
    """
    if not s.question.abridges or s.test.world.abridge(s.test, s.anomaly.checker).observes:
        return s
    s.budget.check()
    if (hint := s.run(s.best, "the whole run")) is None:
        return s.asking(abridges=False)
    s.found = s.found or hint
    return s


def _confirm(s: Shrinker, unreduced: Shrinker, deadline: float) -> tuple[Shrinker, list[str]]:
    """Repeats the best schedule in a complete run, as its regression test will. Also returns `Shrunk.instead`.

    If only abridged runs fail, and they have no witness, starts again from `unreduced` with complete runs.
    """
    instead, found, s = s.explain_events(), s.found, s.asking(abridges=False)
    if found is None or not found.is_abridged or (s.budget.is_interrupted and found.has_witness):
        return s, instead
    with s.budget.until(deadline):
        for number in range(min(ATTEMPTS_MIN, s.oracle.world.attempts_max)):
            if s.accept(s.run(s.best, "a complete run", number)):
                return s, instead
            s.budget.check()
    if found.has_witness:
        return s, instead
    s = _reduce(unreduced.asking(abridges=False, tries_other_seeds=s.question.tries_other_seeds), deadline)
    return s, s.explain_events()


def _pin(s: Shrinker, deadline: float) -> tuple[Shrinker, bool]:
    """Makes a rare failure frequent, in a world that can pin random choices. Also returns whether it stays rare.

    A schedule that already has pins needs them to fail, so it keeps them.
    """
    if not s.oracle.world.pins_choices or s.found is None or s.best.pins or s.budget.is_interrupted:
        return s, False
    found, pinner = s.found, Pinner(s := s.asking(abridges=True))
    with s.budget.until(deadline):
        pinner.run()
    # Pins do not change the run with the original seed, so its result is still true.
    s.found = replace(found, result=replace(found.result, repeated=s.best))
    return s, pinner.is_rare


def save(source: Input, settings: Settings, shrunk: Shrunk, folder: Path | None = None) -> Recording:
    """Writes the run folder of a shrunk run, by default a new one. `source` is the original run."""
    assert shrunk.result is not None, shrunk
    recording = Recording.begin(replace(settings, seed=shrunk.result.seed), repeats="small", folder=folder)
    failure = msgspec.to_builtins(shrunk.wanted)
    original = shrunk_runs.identify(source.settings.seed, source.environment)
    recording.environment |= {
        "shrunk_from": source.name,
        shrunk_runs.ORIGINAL: original,
        run_folder.FAILURE: failure,
    }
    causes = _list_causes(shrunk) if shrunk.needed_settings else []
    more = {run_files.NEEDS: encode_items(versions.NEEDS, causes)} if causes else {}
    recording.report(recording.save(shrunk.result, more))
    return recording


def _list_causes(shrunk: Shrunk) -> list[Needs]:
    """Returns the settings that the remaining anomaly needs, for its report.

    No fault is listed as needed, because only the controlled experiments of `sunder explain` prove that.
    """
    assert shrunk.result and shrunk.wanted and shrunk.anomaly, shrunk
    faults = [op.index for op in timeline_of(shrunk.result.history).causes]
    return [
        Needs(
            failure=shrunk.wanted,
            key=shrunk.anomaly.key,
            attempts=0,
            unclear=faults if shrunk.minimal else [],
            untested=[] if shrunk.minimal else faults,
            settings=shrunk.needed_settings,
        )
    ]
