"""Decides which job runs next, and with which settings. It learns from the outcomes of the jobs so far."""

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import count, filterfalse, islice

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import goals, workarounds
from sunder.harness.campaign.config import Plan, Search
from sunder.harness.campaign.coverage import FAILPOINT, FAULT
from sunder.harness.campaign.entries import list_jobs
from sunder.harness.campaign.job import Job
from sunder.harness.campaign.records import Outcome
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import draw_settings, list_families
from sunder.harness.core.spec.live_judging import is_judged_live, is_long
from sunder.machine.draws import Draws

SEEDS_APART = 1_000_000
"""The distance between the first seeds of two configurations, if only the budget ends their jobs."""

SEEDS_MAX, RECENT_JOBS = 20, 200
"""A job tries at most SEEDS_MAX seeds to find one that avoids the settings behind a harness error.

The traits to avoid are computed from the last RECENT_JOBS jobs.
"""

ERRORS_MAX = 3
"""A configuration gets no more jobs after the same error has occurred this many times in a row.

If these errors come from several configurations with the same system, world and options, all such configurations end.
"""

FAILPOINTS_MAX = 12
"""A job prefers this many failpoints, chosen among those that have been hit least often in all campaigns."""


class Planner:
    """The jobs of a plan that have not run yet: those that the user has listed, or else endless ones by `plan.shares`."""

    def __init__(
        self, plan: Plan, first_seed: int, outcomes: Iterable[Outcome], failpoints: Counter[str]
    ) -> None:
        """`outcomes` come from earlier commands of this campaign. Jobs that ended in an error or did not finish run again.

        `failpoints` says how often earlier campaigns have hit each failpoint.
        """
        self.plan, self.configurations = plan, plan.labelled
        self._failpoints = failpoints
        self._uses = Counter[str]()
        """How many jobs have had each family. Those in which it had an effect count twice."""
        self._effective = set[str]()
        self._recent = defaultdict[str, deque[Outcome]](lambda: deque(maxlen=RECENT_JOBS))
        self._symptoms = defaultdict[str, set[str]](set)
        self._reached = defaultdict[str, set[str]](set)
        self._begun, self._ended = Counter[str](), Counter[str]()
        self._errors = defaultdict[object, deque[tuple[object, str]]](lambda: deque(maxlen=ERRORS_MAX))
        self._seconds = defaultdict[str, float](float)
        self.longest_seconds = 0.0
        """The duration of the longest job so far."""
        self._attempts = Counter[object]()
        self._again = deque[Job]()
        done = set[tuple[str, int | None]]()
        for each in list_jobs(each for each in outcomes if each.configuration in self.configurations):
            done.add(each.key[1:])
            if each.verdict in (None, Valid.HARNESS_ERROR):
                self._again.append(self._make_job(each.configuration, each.settings))
            else:
                self._begun[each.configuration] += 1
                self.add(each)
        for s in plan.first_jobs:
            if (label := plan.label(s)) in self.configurations and (label, s.seed) not in done:
                done.add((label, s.seed))
                self._again.append(self._make_job(label, s))
        self._listed = defaultdict[str, deque[tuple[int, str, int]]](deque)
        """The place, the configuration and the seed of each waiting job that the user has listed, by its world."""
        for place, (label, seed) in enumerate(() if plan.shares else plan.list_jobs(first_seed)):
            if (label, seed) not in done:
                self._listed[self.configurations[label].world].append((place, label, seed))
        used = {seed for _, seed in done}
        self._seeds = {
            label: filterfalse(used.__contains__, count(first_seed + place * SEEDS_APART))
            for place, label in enumerate(self.configurations if plan.shares else ())
        }

    @property
    def left(self) -> int:
        """The number of waiting jobs, apart from those that only the budget limits."""
        return len(self._again) + sum(map(len, self._listed.values()))

    @property
    def has_jobs(self) -> bool:
        return bool(self.left or self._seeds)

    def choose(self, full: Collection[str]) -> Job | None:
        """Takes the next job, or returns None. `full` names the worlds that have no room for another job now."""
        if job := next((each for each in self._again if each.settings.world not in full), None):
            self._again.remove(job)
            return job
        if waiting := [jobs for world, jobs in self._listed.items() if jobs and world not in full]:
            _, label, seed = min(waiting, key=lambda jobs: jobs[0]).popleft()
            return self._draw(label, [seed], ())
        if label := self._choose_configuration(full):
            self._begun[label] += 1
            suspects = workarounds.find_suspects(self._recent[self.configurations[label].system])
            return self._draw(label, islice(self._seeds[label], SEEDS_MAX), suspects)
        return None

    def narrow(self, plan: Plan) -> None:
        """Continues with a plan that has fewer configurations, and perhaps further `first_jobs`."""
        self._drop(self.configurations.keys() - plan.labelled.keys())
        self._again = deque(each for each in self._again if each.configuration in plan.labelled)
        self._again += (
            self._make_job(plan.label(s), s) for s in plan.first_jobs[len(self.plan.first_jobs) :]
        )
        self.plan = plan

    def retry(self, job: Job, outcome: Outcome) -> bool:
        """Puts a job back if it was stopped, or if chance may have caused its error. Returns whether it has done so."""
        if outcome.is_transient:
            self._attempts[outcome.key] += 1
        may_retry = outcome.is_transient and self._attempts[outcome.key] <= self.plan.file.retries
        if may_retry := may_retry or outcome.verdict is None:
            self._again.append(job)
        return may_retry

    def add(self, outcome: Outcome) -> None:
        """Learns from a job that has ended."""
        label, s = outcome.configuration, outcome.settings
        self._ended[label] += 1
        self._seconds[label] += outcome.seconds
        self.longest_seconds = max(self.longest_seconds, outcome.seconds)
        self._recent[s.system].append(outcome)
        effective = [name for name, hits in outcome.coverage.get(FAULT, {}).items() if hits]
        self._uses.update([*s.nemesis, *effective])
        self._effective.update(effective)
        self._failpoints.update(outcome.coverage.get(FAILPOINT, {}))
        if outcome.verdict is Valid.INVALID:
            self._symptoms[s.system].update(failure.symptom for failure, _ in outcome.failures)
        if outcome.verdict is Valid.VALID and outcome.functions:
            self._reached[s.system].update(name for name, has_run in outcome.functions.items() if has_run)
        error = outcome.failures[0][0] if outcome.verdict is Valid.HARNESS_ERROR else None
        for group in self._list_groups(label):
            (last := self._errors[group]).append((error, label))
            labels = [where for each, where in last if error and each == error]
            if len(labels) == ERRORS_MAX and (group == label or len({*labels}) > 1):
                self._drop({each for each in self.configurations if group in self._list_groups(each)})

    def _list_groups(self, label: str) -> tuple[object, ...]:
        s = self.configurations[label]
        return label, (s.system, s.world, s.options)

    def _drop(self, labels: set[str]) -> None:
        self._seeds = {label: seeds for label, seeds in self._seeds.items() if label not in labels}
        for world, jobs in self._listed.items():
            self._listed[world] = deque(each for each in jobs if each[1] not in labels)

    def _choose_configuration(self, full: Collection[str]) -> str | None:
        """Returns the configuration that is furthest behind its share of the time, in the world that is furthest behind.

        In a tie, the largest share wins. A slower world waits until its share has paid for a short job, and so do
        the longer jobs beside plays.
        """
        usual = (1 + sum(self._seconds.values())) / (1 + self._ended.total())
        has_plays = any(self.configurations[label].plays for label in self._seeds)
        weights = dict[str, tuple[float, float]]()
        spent, shares = defaultdict[str, float](float), defaultdict[str, float](float)
        for label in self._seeds:
            s, ended = self.configurations[label], self._ended[label]
            seconds = self._begun[label] * (self._seconds[label] / ended if ended else usual)
            share = self.plan.shares[Search.of(s)]
            wait_seconds = find_world(s.world).attempt_seconds if has_plays and not s.plays else 0
            weights[label] = (seconds + wait_seconds) / share, -share
            spent[s.world] += seconds
            shares[s.world] += share
        fastest = min((find_world(each).attempt_seconds for each in shares), default=0)

        def weigh(label: str) -> tuple[float, ...]:
            world = self.configurations[label].world
            wait_seconds = find_world(world).attempt_seconds - fastest
            return (spent[world] + wait_seconds) / shares[world], *weights[label]

        worlds = {
            each: find_world(self.configurations[each].world) for each in sorted(self._seeds, key=weigh)
        }
        # The first configuration may have to wait for memory. Meanwhile, start no job of a slower world, because it
        # would block the worker for too long.
        limit = next((each.attempt_seconds for each in worlds.values()), 0)
        return next(
            (each for each, w in worlds.items() if w.name not in full and w.attempt_seconds <= limit), None
        )

    def _draw(self, label: str, seeds: Iterable[int], suspects: Sequence[str]) -> Job:
        """Returns the job of the first seed that avoids all suspects (workarounds.py).

        If no seed does, returns the job that avoids the first ones.
        """
        asked, jobs = self.configurations[label], list[Job]()
        for seed in seeds:
            drawn = seeded = replace(asked, seed=seed)
            with suppress(UsageError, MachineProblem):  # the job will raise the same error, and report it
                drawn = draw_settings(seeded, self._count_uses(asked, suspects))
                if (families := workarounds.drop_families(drawn, suspects)) != drawn.nemesis:
                    drawn = draw_settings(replace(seeded, nemesis=families))
                drawn = workarounds.apply_mild_workarounds(
                    asked, self._prefer_new_failpoints(drawn), suspects
                )
                drawn = self._end_at_first_proof(drawn)
            jobs.append(self._make_job(label, drawn))
            if {*suspects}.isdisjoint(jobs[-1].traits):
                break
        best = min(jobs, key=lambda job: [each in job.traits for each in suspects])
        return replace(best, avoided=tuple(sorted({*suspects} - {*best.traits})))

    def _make_job(self, label: str, drawn: Settings) -> Job:
        asked, world = self.configurations[label], find_world(drawn.world)
        # A failure gets no second run of its own. Its history is proof enough, and shrinking repeats it anyway.
        runs_twice = Draws(drawn.seed or 0).below(10_000, "again") < 10_000 * self.plan.file.again
        return Job(
            configuration=label,
            asked=asked,
            settings=drawn,
            traits=workarounds.list_traits(asked, drawn) if self.plan.shares or asked.vary else (),
            runs_twice_if=(Valid.VALID, Valid.INVALID) if runs_twice else (),
            reached=frozenset(self._reached[drawn.system]) if world.records_functions else None,
        )

    def _count_uses(self, s: Settings, suspects: Collection[str]) -> Counter[str]:
        """Returns how often each fault family has been used, so that the seed can prefer the least used ones.

        A family that has had no effect yet comes first, until it has had its tries (goals.py). Then come those that no
        simulated job can test. Suspects count as the most used. Returns no counts for the simulator, which runs so many jobs that the seeds
        alone cover all families.
        """
        if not s.vary or find_world(s.world).simulated:
            return Counter()
        uses = self._uses + self._simulated
        for name, times in self._uses.items():
            if name not in self._effective and times < goals.TRIES:
                uses[name] = -1
        uses.update(dict.fromkeys(suspects, 2 + self._uses.total() + self._simulated.total()))
        return uses

    @cached_property
    def _simulated(self) -> Counter[str]:
        """Counts one use of each family that the simulated jobs can have."""
        simulated = (each for each in self.configurations.values() if find_world(each.world).simulated)
        return Counter({name for each in islice(simulated, 1) for name in list_families(each)})

    def _prefer_new_failpoints(self, s: Settings) -> Settings:
        if FAILPOINT not in s.nemesis or s.failpoints or not self.plan.shares:
            return s
        hits, draw = self._failpoints, Draws(s.seed or 0, "points")
        order = sorted(hits, key=lambda name: draw(name) * (1 + hits[name]) ** 2)
        return replace(s, failpoints=tuple(order[:FAILPOINTS_MAX]))

    def _end_at_first_proof(self, s: Settings) -> Settings:
        """Returns the settings with `fail_fast`, so that the job ends at its first proved failure.

        Ending at a known symptom could hide other bugs, so a job goes on after those. A long job is judged in windows,
        which cannot do that. It ends early only while no symptom is known.
        """
        decided = (name for note in self.plan.notes.values() if note.is_decision for name in note.symptoms)
        known, test = sorted({*self._symptoms[s.system], *decided}), make_test(s)
        if is_long(test) and (known or not is_judged_live(test)):
            return s
        return replace(s, fail_fast=True, go_on_after=tuple(known))
