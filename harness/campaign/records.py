"""What a campaign appends to its log. All else is computed from these records, and from the user's notes."""

from datetime import datetime
from typing import Literal

import msgspec

from sunder.checkers.figures.counts import ReadCounts, SiblingCounts, WriteCounts
from sunder.checkers.health.agreement import Time, TimeOutcome
from sunder.checkers.verdict import Valid
from sunder.harness.config.settings import Settings
from sunder.harness.explain.unusual import is_warning
from sunder.harness.judging.failure import Failure
from sunder.harness.reproduce.conditions import Conditions

Coverage = dict[str, dict[str, int]]
"""How often each goal was reached, by its kind and its name (coverage.py)."""

AVOIDED = "avoided"
"""The kind under which a job counts the traits that it lacks on purpose."""


class Record(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=True):
    """A line of the log. A `run` names a run folder, relative to the folder of the campaign."""

    campaign: int = 0
    """The number of its campaign, from 1. The log sets it."""
    is_migrated: bool = False
    """Whether the log has it in the form of an earlier release (migrations.py)."""


State = Literal["running", "killed", "interrupted", "failed", "ended"]
"""The state of a command.

If it is killed, it stays `running` until the next command marks it `killed`. `failed` means that a problem of the
machine has ended it.
"""


class SelfTestPlan(msgspec.Struct, frozen=True, kw_only=True):
    """What the self-test does with each system (self_test.py)."""

    share: float = 0
    sabotages: dict[str, tuple[str, ...]] = {}
    """For each system, the names of its sabotages or planted bugs. The one that is easiest to notice comes first."""
    excluded: dict[str, str] = {}
    """The systems that exclude power losses, each with its own reason."""
    skipped: dict[str, str] = {}
    """The other systems without a self-test, each with the reason."""


class Started(Record, frozen=True, kw_only=True):
    """Says what a campaign must test. Each command appends it at its beginning and its end, with the same time and seed."""

    name: str
    at: datetime
    first_seed: int
    revision: str | None = None
    builds_commits: bool = False
    """Whether the revision is that of the database, so that sunder can build it again."""
    configurations: dict[str, Settings] = {}
    """By their labels."""
    untested: dict[str, str] = {}
    """The systems that cannot run here, each with the reason."""
    skipped: dict[str, str] = {}
    """The systems and worlds of optional parts that cannot run here, each with the reason."""
    planned: int = 0
    """The number of jobs that the user has listed. It is 0 if only the budget ends them."""
    omitted: tuple[str, ...] = ()
    omitted_worlds: tuple[str, ...] = ()
    """The workloads and the worlds that it leaves out on purpose."""
    waived: tuple[str, ...] = ()
    base: str = ""
    """The commit with which a pull request is compared."""
    fails_on_unknown: bool = False
    state: State = "ended"
    doubt: str = ""
    """Why the campaign cannot be green, whatever its jobs show."""
    deleted: str = ""
    """What the command has deleted to keep its disk budget, in words."""
    notes_file: str = ""
    """Relative to the campaign's folder."""
    self_test: SelfTestPlan | None = None


class Hashes(Record, frozen=True, kw_only=True):
    """Identifies the build that a campaign tests (hashes.py)."""

    hashes: dict[str, str]
    """The hash of each part, by its name."""
    built: tuple[str, ...] = ()
    """The names of the parts that are made from the source."""
    sources: tuple[str, ...] = ()
    """The hashes of the source before and after the build."""
    options: tuple[str, ...] = ()
    """A hash for each tested set of options of a database."""


class Outcome(Record, frozen=True, kw_only=True):
    """How a job has ended. The log leaves out what it knows already, such as the usual log lines."""

    configuration: str
    settings: Settings
    verdict: Valid | None
    """None if the job was stopped before it had shown a failure. It then counts for nothing."""
    message: str = ""
    failures: tuple[tuple[Failure, str], ...] = ()
    """Why it is invalid, unknown or an error, each with its message. The worst comes first."""
    related: tuple[tuple[str, ...], ...] = ()
    """Its symptoms that concern data, in groups that probably have one cause. Empty if they form one group."""
    anomalies: dict[str, int] = {}
    """The number of its anomalies for each symptom that concerns data."""
    run: str = ""
    is_gone: bool = False
    """Whether its run folder has been deleted or lost. The log sets it."""
    times: int = 1
    """For how many similar jobs of its campaign it stands, once the log has left out the others (compaction.py)."""
    seconds: float = 0.0
    error: str = ""
    is_transient: bool = False
    """Whether chance may have caused its error."""
    again: str | None = None
    """As in `Result`."""
    conditions: Conditions = Conditions()
    """The faults and settings that an invalid job had."""
    defaults: dict[str, str] = {}
    """For an invalid job, the default of each option that is no free text. Its settings leave these values out."""
    traits: tuple[str, ...] = ()
    """The faults and settings of this job that a later job could avoid (workarounds.py)."""
    coverage: Coverage = {}
    proved: tuple[str, ...] = ()
    """The obligations that it has met."""
    gaps: tuple[str, ...] = ()
    """The obligations that it has left to other jobs."""
    unreached: str = ""
    """Says why its power losses could not reach the data of the database, if that is so."""
    lines: dict[str, str] = {}
    """An example for each template of its log lines. A valid job also lists the errors of its clients."""
    last_words: tuple[str, ...] = ()
    """The templates of the lines that crashed nodes logged last. They count as warnings, whatever their level."""
    functions: dict[str, bool] | None = None
    """Whether it has called each function of the database that no valid job had called. None if that is unknown."""
    inputs: tuple[str, ...] = ()
    """The files that it has read, if its world knows them."""
    outages: dict[str, float] = {}
    """The longest time without service in seconds, for each type of fault."""
    convergence: Time | None = None
    """Its convergence figure, which is the time of its slowest heal."""
    rounds: tuple[Time, ...] = ()
    """The convergence time after each heal."""
    came_last: str = ""
    """The node and the key that were the last to converge after its slowest heal, in words."""
    advice: str = ""
    """Why its convergence times compare only answers. Empty if its replicas were observed."""
    catchups: tuple[float | None, ...] = ()
    """How long a member took to catch up, in each comparison of digests. None if it never did."""
    writes: WriteCounts | None = None
    siblings: SiblingCounts | None = None
    reads: ReadCounts | None = None
    hints_max: int | None = None
    is_partial: bool = False
    """Whether it stopped at its first proof, so that its figures cover only its beginning."""

    def list_related(self, failure: Failure) -> tuple[str, ...]:
        """Returns the symptoms of this job that probably have the cause of one of its failures, with its own."""
        family = dict.fromkeys(each.symptom for each, _ in self.failures if each.family is failure.family)
        return next((each for each in self.related if failure.symptom in each), (*family,))

    def has_warning(self, template: str) -> bool:
        return template in self.last_words or is_warning(self.lines.get(template, ""))

    @property
    def has_folder(self) -> bool:
        return bool(self.run) and not self.is_gone

    @property
    def is_plain(self) -> bool:
        """Whether it counts for the rate of a failure: it is a job with a verdict, and has avoided no known failure."""
        return type(self) is Outcome and self.verdict is not None and not self.coverage.get(AVOIDED)

    @property
    def key(self) -> tuple[int, str, int | None]:
        """A later outcome with the same key replaces this one."""
        return self.campaign, self.configuration, self.settings.seed


class Sighting(Outcome, frozen=True, kw_only=True):
    """A failed run that is no job: it was made to shrink or to repeat another failure, and has shown a new one."""

    source: str = ""
    """The run of the job that was shrunk or repeated."""
    build: str = ""
    """Names its build, such as `commit 1a2b3c4d`, unless that is the one that the campaign tests."""

    @property
    def key(self) -> tuple[int, str, int | None]:
        return self.campaign, self.run, None


class Effect(msgspec.Struct, frozen=True, kw_only=True):
    """What the power losses of a job have done to its sabotaged syncs."""

    power_losses: int = 0
    has_syncs: bool = False
    """Whether a sync had returned early before at least one of the power losses."""
    undone: int = 0
    """How many power losses destroyed data whose sync had already returned."""
    nodes_max: int = 0
    """The largest number of nodes on which a single power loss destroyed such data."""
    unreached: str = ""
    """As in `Outcome`."""


class Sabotaged(Record, frozen=True, kw_only=True):
    """A job of the self-test, appended at its beginning and at its end. It is no `Outcome`, so it counts nowhere else."""

    sabotage: str
    configuration: str
    settings: Settings
    run: str = ""
    seconds: float = 0.0
    """An estimate, until it has ended."""
    has_ended: bool = False
    verdict: Valid | None = None
    message: str = ""
    effect: Effect | None = None
    """None for a planted bug."""
    symptoms: tuple[str, ...] = ()
    """Those of its failures that the sabotage may have caused."""

    @property
    def key(self) -> tuple[str, str, int | None]:
        """A later record with the same key replaces this one."""
        return self.sabotage, self.configuration, self.settings.seed


class SmallRun(Record, frozen=True, kw_only=True):
    """The result of shrinking one failure of a job."""

    job: str
    """The run of the job."""
    failure: Failure
    run: str = ""
    """Empty if the failure has not appeared again."""
    message: str = ""
    size: int = 0
    events: str = ""
    """Its operations and faults in words, such as `3 puts, 1 partition`."""
    needs: Conditions | None = None
    """The faults and settings that the failure needs. None if the time was too short to find out."""
    passes: dict[str, bool] = {}
    """Whether it passes each checker that has judged it."""
    is_cut: bool = False
    """Whether shrinking ran out of time, so that another turn could find out more."""
    clue: str = ""
    stack: list[str] = []
    """The sentence about its decisive event, and the first lines of the stack there. Both may be unknown."""


class Commit(msgspec.Struct, frozen=True, kw_only=True):
    id: str
    author: str
    date: str
    subject: str
    url: str = ""

    def __str__(self) -> str:
        return f"{self.id} by {self.author} ({self.date}): {self.subject}"


OnBase = Literal["lacks it", "has it", "may have it"]


class Trace(Record, frozen=True, kw_only=True):
    """The result of repeating one failure of a job on other commits."""

    job: str
    failure: Failure
    on_base: OnBase | None = None
    """The answer for the base of a pull request, if it has given one."""
    base_symptoms: tuple[str, ...] = ()
    """All symptoms that the attempts on the base have shown."""
    commit: Commit | None = None
    between: str = ""
    """The range in which the failure began, such as `1a2b3c4d..5e6f7a8b`, if no single commit is proved to cause it."""
    builds: tuple[str, ...] = ()
    """A line for each build that was tried, with its rate."""
    is_complete: bool = True
    """False if the time ran out, or if the question is still open."""
    is_one_run: bool = False
    """Whether the base has only repeated this run with its own seed."""


class Reverted(Record, frozen=True, kw_only=True):
    """The result of repeating one failure of a job without the commits that have caused similar failures."""

    job: str
    failure: Failure
    run: str
    """The run that was repeated: that of the job, or its small run."""
    commits: tuple[str, ...]
    still_fails: bool | None
    """None if the code cannot be built without these commits, or the attempt has ended in an error."""


class Recheck(Record, frozen=True, kw_only=True):
    """The result of repeating the run of an open failure that the campaign's own jobs had not shown."""

    run: str
    passes: bool | None
    """None if too many attempts had no verdict."""
    message: str = ""
    doubt: str = ""
    """Why no fix can be proved. Empty if the run has failed, or until the builds are compared."""
    is_too_rare: bool = False
    """Whether even the old build has seldom shown the failure. Later campaigns then spend no time on a comparison."""


class Closed(Record, frozen=True, kw_only=True):
    """`sunder fixed` or a campaign has proved the fix of an entry."""

    entry: str
    at: datetime
    symptoms: tuple[str, ...] | None = None
    """The symptoms that are proved fixed, or None for all. The entry's runs stay open for their other failures."""
    proof: str = ""
    """The failure rates of both builds in words, if a campaign has compared them."""


class Spread(msgspec.Struct, frozen=True, array_like=True):
    """How a measure is distributed over the jobs of one configuration (significance.py)."""

    jobs: int
    mean: float
    log_mean: float
    log_squares: float
    """The sum of the squared distances from `log_mean`."""


class Convergence(msgspec.Struct, frozen=True):
    """The convergence times of many heals. Only those after which the replicas agreed have a median and a percentile."""

    rounds: int
    """The number of these heals. If some had something to repair, the others are left out."""
    median_seconds: float | None
    """None without such heals, or if an early release has recorded only the longest time."""
    longest_seconds: float
    """The slowest of all heals. `outcome` says which kind of bound this is."""
    never: int = 0
    """The number of heals after which the replicas never agreed."""
    p99_seconds: float | None = None
    """The 99th percentile, by the nearest rank. Earlier releases did not record it."""
    outcome: TimeOutcome = TimeOutcome.AGREED
    interrupted: int = 0
    lost: int = 0
    """The number of heals that the next fault interrupted, and of those after which all replicas lacked a write."""
    unmeasured: int = 0
    """The number of jobs whose time was not measured."""

    @property
    def longest(self) -> Time:
        if self.outcome in (TimeOutcome.AGREED, TimeOutcome.LOST):
            return Time(self.outcome, upper=self.longest_seconds)
        return Time(self.outcome, self.longest_seconds)


class Totals(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the jobs of one system have measured in one campaign."""

    passed: int = 0
    """The number of valid jobs."""
    plain: int = 0
    """The number of jobs that count for the rate of a failure."""
    partial: int = 0
    """The number of jobs that stopped at their first proof."""
    writes: WriteCounts | None = None
    siblings: SiblingCounts | None = None
    reads: ReadCounts | None = None
    hints_max: int | None = None
    convergence: Convergence | None = None
    advice: str = ""
    """Why the convergence times of some jobs compare only answers."""
    members: Convergence | None = None
    """The times that members took to catch up."""
    outage_seconds: float | None = None
    """The longest time without service."""
    spreads: dict[str, dict[str, Spread]] = {}
    """By the measure, and then by the label of the configuration."""


class Comparison(Record, frozen=True, kw_only=True):
    """The result of running the same jobs on several commits, for a regression or a suspicion (regression_commits.py)."""

    regression: str
    is_confirmed: bool | None = None
    """Whether the figure is clearly better on a commit of the baseline. None if the jobs could not tell."""
    commit: Commit | None = None
    is_of_test: bool = False
    """Whether this commit has changed only the test, and not the database."""
    between: str = ""
    builds: tuple[str, ...] = ()
    is_complete: bool = True
    """These three are as in `Trace`."""
    example: Settings | None = None
    """The job with the greatest rise between the commits."""


class Regression(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The entry for a measure of one system that has become worse (regressions.py)."""

    id: str
    system: str
    measure: str
    since: int
    """The campaign that has found it."""
    baseline: tuple[int, ...]
    """The campaigns with which it is compared."""
    commits: tuple[str, ...]
    """The commits of these campaigns at which the search for its cause can start."""
    configurations: tuple[str, ...]
    """The labels of those that have become worse."""
    rise: float
    """The rise of the mean logarithm when it was found."""
    before: float
    after: float
    """The means of the baseline, and of the latest campaigns."""
    measured_in: int
    """The last campaign that has measured it."""
    example: Settings | None = None
    """The worst job of that campaign."""
    comparison: Comparison | None = None
    status: Literal["new", "still open", "accepted", "recovered", "refuted"] = "new"
    is_open: bool = True
    """Whether the next campaign follows it."""
    owner: str = ""
    note: str = ""
    """What people have decided about it, in words."""

    @property
    def needs_attention(self) -> bool:
        return self.status in ("new", "still open")


class Remark(msgspec.Struct, frozen=True):
    """What a headline has called worse than before: a regression, or a new reason for unknown jobs."""

    name: str
    words: str


class Reported(Record, frozen=True, kw_only=True):
    """What a command has reported at its end. Later campaigns read this, and not all jobs."""

    at: datetime
    verdict: Valid
    entries: tuple[str, ...] = ()
    """The ids of the failures that its build has."""
    jobs: dict[Valid, int] = {}
    failpoints: dict[str, int] = {}
    figures: dict[str, Totals] = {}
    """By the system."""
    worse: tuple[Remark, ...] = ()
    regressions: tuple[Regression, ...] = ()


AnyRecord = (
    Started
    | Hashes
    | Outcome
    | Sighting
    | Sabotaged
    | SmallRun
    | Trace
    | Reverted
    | Comparison
    | Recheck
    | Closed
    | Reported
)
