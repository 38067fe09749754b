"""Finds the figures that have become worse, and follows each until it recovers or is accepted. All of this is pure.

Finding one
    The last campaign, and the last three and seven together, are compared with the seven before them. So a rise that
    one small campaign cannot prove does not slip into the baseline. Only jobs with the same settings are compared.
    A rise is first a *suspicion*. The same jobs then run on an earlier commit (regression_commits.py). If they do better
    there, it is a *regression*. If they do not, it is dropped: chance, the machine or the settings have caused it.
    Without such an answer, only a clear rise with unchanged settings is a regression. In real time, it must also last for
    three campaigns, because the machine may have been busy. A clean checkout of the baseline's only commit has none.
    The anomalies of a failure count only if it is muted, because a second bug may hide behind its symptom. Their number
    also depends on how early a job ends, so only an earlier commit can confirm their rise.

Following it
    Each campaign's report hands the open regressions to the next. The baseline of a regression never changes. Its first
    campaign begins a new level: further rises are measured from there, and are regressions of their own.
    It has recovered when the figure is near the baseline again, and chance does not explain the fall.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from hashlib import sha256
from typing import NamedTuple

from msgspec.structs import replace

from sunder.harness.campaign.figures import ANOMALIES, OUTAGE, find_measure, measure_job
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import Comparison, Outcome, Regression, Spread, Started, Totals
from sunder.harness.campaign.significance import Change, chance_of_order, compare_groups, pool
from sunder.harness.config.configuration import screen_settings
from sunder.harness.config.registry import WORLDS
from sunder.harness.config.settings import Settings
from sunder.harness.results.environment import commit_of

ID = re.compile(r"worse-\S+/\S+@[0-9a-f]{6}")
"""The form of a regression's id, such as `worse-convergence/kv@1a2b3c`."""

WINDOWS = 1, 3, 7
"""How many of the latest campaigns are taken together. A baseline has at most as many as the largest window."""

CLEAR_RISK, SUSPICION_RISK, RECOVERY_RISK = 0.0005, 0.05, 0.001
"""The accepted probabilities that chance explains a change of one measure in one window.

All types of outage share one. With five measures and three windows, CLEAR_RISK allows a false regression in fewer than
one campaign of a hundred.
"""

CLEAR_FACTOR, FACTOR_MIN = 1.5, 1.25
"""The mean must grow by CLEAR_FACTOR, or by FACTOR_MIN if an earlier commit confirms it. Below that, it has recovered."""

LASTING = 3
"""In real time, an unconfirmed rise must show in this many campaigns in a row."""

RISE_MIN = 0.05
"""A smaller rise of the mean logarithm counts as none."""


@dataclass(frozen=True)
class Measured:
    """What a campaign has measured, and the regressions that it has listed."""

    started: Started
    figures: Mapping[str, Totals]
    regressions: Sequence[Regression] = ()

    @cached_property
    def keys(self) -> dict[str, int]:
        """For the label of each configuration, a number that is equal for equal settings."""
        return {label: _hash_settings(each) for label, each in self.started.configurations.items()}

    @cached_property
    def labels(self) -> dict[int | None, str]:
        return {key: label for label, key in self.keys.items()}


class Findings(NamedTuple):
    regressions: list[Regression]
    """The open ones, and those that have ended in this campaign."""
    suspicions: list[Regression]


def follow(
    earlier: Sequence[Measured],
    now: Measured,
    jobs: Sequence[Outcome],
    comparisons: Sequence[Comparison],
    notes: Mapping[str, Note],
    muted: Collection[str],
) -> Findings:
    """Returns the regressions of a campaign with these jobs and comparisons.

    `earlier` has the oldest campaign first. `muted` has the symptoms of the muted and known entries.
    """
    compared = {each.regression: each for each in comparisons}
    carried = [each for each in earlier[-1].regressions if each.is_open] if earlier else []
    listed = [_update(each, earlier, now) for each in carried]
    suspicions = list[Regression]()
    recovering = {(each.system, each.measure) for each in listed if not each.is_open}
    for system, totals in now.figures.items():
        for measure in (each for each in totals.spreads if (system, each) not in recovering):
            comparison = compared.get(_make_id(system, measure, now.started))
            is_confirmed = comparison and comparison.is_confirmed
            is_red_anyway = measure.startswith(ANOMALIES) and measure.removeprefix(ANOMALIES) not in muted
            if is_confirmed is False or is_red_anyway:
                continue
            if found := _find(_Series(system, measure), earlier, now, is_confirmed=bool(is_confirmed)):
                (listed if found.is_clear or is_confirmed else suspicions).append(found.regression)

    def complete(each: Regression) -> Regression:
        worst = rank_jobs(each, jobs)[:1] if each.measured_in == now.started.campaign else []
        example = worst[0].settings if worst else each.example
        each = replace(each, example=example, comparison=compared.get(each.id, each.comparison))
        if each.is_open and each.comparison and each.comparison.is_confirmed is False:
            each = replace(each, status="refuted", is_open=False)
        return _apply_note(each, notes.get(each.id, Note()), now.started)

    return Findings([*map(complete, listed)], [*map(complete, suspicions)])


def rank_jobs(regression: Regression, jobs: Sequence[Outcome]) -> list[Outcome]:
    """Returns the jobs that have the regression's measure, the worst first.

    Leaves out the configurations that have not become worse, if there are others.
    """
    own = [each for each in jobs if each.settings.system == regression.system]
    valued = [(value, job) for job in own if (value := measure_job(job).get(regression.measure)) is not None]
    valued = [each for each in valued if each[1].configuration in regression.configurations] or valued
    return [job for _, job in sorted(valued, key=lambda each: -each[0])]


def describe_level(regression: Regression, *, names_system: bool) -> str:
    """Says what the figure is, and what it was."""
    measure, is_higher = find_measure(regression.measure), regression.after > regression.before
    before = measure.format(regression.before)
    then = (
        f"up from {before}"
        if is_higher and regression.status != "recovered"
        else f"against {before} before it rose"
    )
    system = f"in {regression.system}, " if names_system else ""
    return f"{system}{measure.sentence.format(measure.format(regression.after))}, {then}"


def _make_id(system: str, measure: str, started: Started) -> str:
    """The id depends on when the campaign began, so that a decision about one regression covers no later one."""
    name = measure.replace(OUTAGE, "outage-").replace(" ", "-")
    return f"worse-{name}/{system}@{sha256(str(started.at.timestamp()).encode()).hexdigest()[:6]}"


class _Series(NamedTuple):
    """One measure of one system, over the campaigns."""

    system: str
    measure: str

    def read(self, night: Measured) -> Mapping[str, Spread]:
        totals = night.figures.get(self.system)
        return totals.spreads.get(self.measure, {}) if totals else {}

    def select(self, nights: Sequence[Measured], like: Measured, *, is_strict: bool = True) -> list[Measured]:
        """Returns the campaigns that have the measure for a configuration of `like`."""
        return [each for each in nights if any(self._list_alike(each, like, is_strict=is_strict))]

    def group(
        self, before: Sequence[Measured], after: Sequence[Measured], like: Measured, *, is_strict: bool = True
    ) -> dict[str, tuple[Spread, Spread]]:
        """Pools the jobs of each configuration of `like` that both sides have.

        Unless `is_strict`, the configurations of `before` need only the same label, and may have had other settings.
        """
        sides = defaultdict[str, tuple[list[Spread], list[Spread]]](lambda: ([], []))
        for side, nights in enumerate((before, after)):
            for night in nights:
                for label, spread in self._list_alike(night, like, is_strict=is_strict or side == 1):
                    sides[label][side].append(spread)
        return {label: (pool(old), pool(new)) for label, (old, new) in sides.items() if old and new}

    def _list_alike(
        self, night: Measured, like: Measured, *, is_strict: bool
    ) -> Iterator[tuple[str, Spread]]:
        """Yields the spreads of a campaign, by the labels that `like` has for the same settings."""
        for label, spread in self.read(night).items():
            if own := like.labels.get(night.keys.get(label), "" if is_strict else label):
                yield own, spread


@cache
def _hash_settings(settings: Settings) -> int:
    """Ignores paths and hosts, which differ between the runners of a CI service."""
    shared = screen_settings(replace(settings, options=()))
    return hash((replace(shared, runs="", withheld=(), explicit=()), settings.options))


class _Rise(NamedTuple):
    is_clear: bool
    """Whether it is a regression even if no earlier commit confirms it."""
    chance: float
    regression: Regression


def _find(series: _Series, earlier: Sequence[Measured], now: Measured, *, is_confirmed: bool) -> _Rise | None:
    """Returns the rise of the window that shows it best, if it is at least suspicious."""
    level, started = _list_level(series, earlier), now.started
    nights = series.select(level, now)
    if not (is_strict := bool(nights)):
        nights = series.select(level, now, is_strict=False)
    windows = {min(each, len(nights)) for each in (WINDOWS if is_strict else WINDOWS[:1])} if nights else ()
    found = list[_Rise]()
    for size in sorted(windows):
        split = len(nights) + 1 - size
        baseline, after = nights[:split][-max(WINDOWS) :], [*nights[split:], now]
        each_night = [series.group(baseline, [each], now, is_strict=is_strict) for each in after[-LASTING:]]
        if not each_night[-1] or _has_same_code(baseline, started):
            continue
        groups = series.group(baseline, after, now, is_strict=is_strict)
        change, chance = compare_groups([*groups.values()]), _test_rise(series, groups, now, FACTOR_MIN)
        shows = [
            bool(each) and compare_groups([*each.values()]).rise >= change.rise / 2 for each in each_night
        ]
        if not (is_confirmed or (shows[-1] and chance <= SUSPICION_RISK)):
            continue
        trusted = {k: pair for k, pair in groups.items() if sum(shows) == LASTING or _is_exact(started, k)}
        regression = Regression(
            id=_make_id(*series, started),
            system=series.system,
            measure=series.measure,
            since=started.campaign,
            baseline=tuple(each.started.campaign for each in baseline),
            commits=_list_commits(series, baseline, earlier, started),
            configurations=_list_risen(groups, change),
            before=change.before,
            after=change.after,
            rise=change.rise,
            measured_in=started.campaign,
        )
        may_be_clear = is_strict and not series.measure.startswith(ANOMALIES)
        is_clear = may_be_clear and _test_rise(series, trusted, now, CLEAR_FACTOR) <= CLEAR_RISK
        found.append(_Rise(is_clear, chance, regression))
    return min(found, key=lambda each: (not each.is_clear, each.chance), default=None)


def _test_rise(
    series: _Series, groups: Mapping[str, tuple[Spread, Spread]], now: Measured, factor: float
) -> float:
    """Returns the chance of such a rise if nothing has changed, or 1 unless the mean has grown by `factor`."""
    measure = find_measure(series.measure)
    if not (groups and measure.has_grown(change := compare_groups([*groups.values()]), factor)):
        return 1
    outages = sum(name.startswith(OUTAGE) for name in now.figures[series.system].spreads)
    chance = max(change.chance_above(), chance_of_order(groups.values()) if measure.has_steps else 0)
    return chance * (outages if series.measure.startswith(OUTAGE) else 1)


def _has_same_code(baseline: Sequence[Measured], now: Started) -> bool:
    is_clean = now.builds_commits and bool(now.revision) and now.revision == commit_of(now.revision or "")
    return is_clean and all(each.started.revision == now.revision for each in baseline)


def _is_exact(started: Started, label: str) -> bool:
    """Whether a configuration runs in simulated time, so that the load of the machine cannot change its figures."""
    world = started.configurations.get(label, Settings(world="")).world
    return world in WORLDS and WORLDS[world].deterministic


def _list_risen(groups: Mapping[str, tuple[Spread, Spread]], change: Change) -> tuple[str, ...]:
    return tuple(
        label for label, (old, new) in groups.items() if new.log_mean - old.log_mean >= change.rise / 2
    )


def _list_level(series: _Series, earlier: Sequence[Measured]) -> list[Measured]:
    """Returns the recent campaigns since the last lasting regression began, without those of one that has recovered."""
    level, recovered = list[Measured](), set[str]()
    for night in reversed(earlier):
        own = [each for each in night.regressions if (each.system, each.measure) == series]
        if series.read(night) and recovered.isdisjoint(each.id for each in own):
            level.append(night)
        recovered |= {each.id for each in own if each.status == "recovered"}
        begins = any(each.since == night.started.campaign and each.id not in recovered for each in own)
        if begins or len(level) == 4 * max(WINDOWS):  # campaigns with other settings may lie between
            break
    return level[::-1]


def _list_commits(
    series: _Series, baseline: Sequence[Measured], earlier: Sequence[Measured], now: Started
) -> tuple[str, ...]:
    """Returns the newest and the oldest other commit of the baseline. The newest may have had the rise unnoticed.

    Leaves out commits from before a recovery, because a search from there could find the cause of that old regression.
    """
    recoveries = (night.started.campaign for night in earlier if series in _list_recovered(night))
    first = max(recoveries, default=0)
    built = [
        each.started for each in baseline if each.started.builds_commits and each.started.campaign >= first
    ]
    commits = [commit_of(each.revision or "") for each in built if now.builds_commits]
    others = [each for each in commits if each not in ("", commit_of(now.revision or ""))]
    return tuple(dict.fromkeys((*others[-1:], *others[:1])))


def _list_recovered(night: Measured) -> list[_Series]:
    return [_Series(each.system, each.measure) for each in night.regressions if each.status == "recovered"]


def _update(regression: Regression, earlier: Sequence[Measured], now: Measured) -> Regression:
    """Returns an open regression with the figure of this campaign. It may have recovered."""
    series = _Series(regression.system, regression.measure)
    regression = replace(regression, status="still open")
    since = [each for each in earlier if each.started.campaign >= regression.since]
    like = since[0]
    baseline = [each for each in earlier if each.started.campaign in regression.baseline]
    is_strict = bool(series.select(baseline, like))
    if not series.group(baseline, [now], like, is_strict=is_strict):
        return regression
    nights = [*series.select(since, like), now]

    def compare_with_baseline(size: int) -> Change:
        return compare_groups([*series.group(baseline, nights[-size:], like, is_strict=is_strict).values()])

    for size in sorted({min(each, len(nights) - 1) for each in WINDOWS}):
        change = compare_with_baseline(size)
        has_grown = find_measure(series.measure).has_grown(change, FACTOR_MIN)
        if has_grown or change.rise > max(regression.rise / 2, RISE_MIN):
            continue
        groups = [*series.group(nights[:-size], nights[-size:], like).values()]
        if size == max(WINDOWS) or (groups and compare_groups(groups).chance_below() <= RECOVERY_RISK):
            regression = replace(regression, status="recovered", is_open=False)
            break
    else:
        change = compare_with_baseline(max(WINDOWS))
    return replace(regression, before=change.before, after=change.after, measured_in=now.started.campaign)


def _apply_note(regression: Regression, note: Note, now: Started) -> Regression:
    """Muting or closing a regression ends it. One that is known until a day is listed as open again after that day."""
    has_ended = note.muted or note.closed is not None
    if regression.is_open and (has_ended or note.holds_on(now.at.date())):
        regression = replace(regression, status="accepted", is_open=not has_ended)
    return replace(regression, owner=note.owner, note=str(note))
