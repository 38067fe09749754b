"""The conditions of a run: its kinds of faults, and its settings. Those that a failure needs tell one bug from another."""

from __future__ import annotations

from collections.abc import Collection, Iterable

import msgspec

from sunder.harness.config import configuration
from sunder.harness.config.objects import read_tuning
from sunder.harness.config.registry import options_of_system
from sunder.harness.config.settings import Settings
from sunder.history.op import MAINTENANCE
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import Action, Custom, Disruption, tag_of
from sunder.nemeses.first_start import FirstStartFault
from sunder.nemeses.schedule import Schedule

_KILLS = ("kill-at-failpoint", "power-loss", "wipe", "rollback", "new-address", "stop")

MILDER = {
    "power-loss-at-failpoint": ("kill", "power-loss", "kill-at-failpoint"),
    "stop-at-failpoint": ("kill", "stop"),
    "error-at-failpoint": ("kill",),
    "power-loss-in-first-start": ("kill-in-first-start",),
    **dict.fromkeys(_KILLS, ("kill",)),
}
"""Maps a fault to the milder faults whose effects it includes. For example, a bug that needs a kill also
shows after a power loss."""

_ABSENCES = {"kill", "kill-at-failpoint", "pause", "hold-at-failpoint", "partition"}
OUTAGES = frozenset({*_ABSENCES, "client", "network", "slow-disk", "throttle"})
"""The faults that make a process slow or absent for a while. One bug often shows with any of them."""

OUTAGE = "outage"

UNSYNCED_START = "unsynced_start"
LARGE_VALUES = "large_values"

KNOBS = "knobs"
"""The name for all internal constants of the built-in store, such as `merkle.BULK_MAX`."""


class Conditions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The kinds of faults and the settings of a run. After shrinking, these are the ones without which its failure disappears."""

    faults: tuple[str, ...] = ()
    tuning: dict[str, str] = {}
    """The options that shrinking may reset. Their values do not tell bugs apart: any low threshold may do."""
    options: dict[str, str] = {}
    """The other options that the user has chosen. They may change a guarantee, so they always stay."""
    protections: dict[str, tuple[str, ...]] = {}
    """The tuning options that make the database safer, each with the faults that it protects from."""

    @property
    def words(self) -> tuple[str, ...]:
        """The names of the faults and settings, for comparing and for printing.

        >>> Conditions(faults=("kill",), tuning={"snapshot_count": "10"}, options={"reads": "local"}).words
        ('kill', 'snapshot_count', 'reads=local')
        """
        tuning = dict.fromkeys(name if name in self.settings else KNOBS for name in self.tuning)
        return (*self.faults, *tuning, *map("=".join, self.options.items()))

    @property
    def settings(self) -> dict[str, str]:
        """The tuning options that users can set. An internal constant may seem needed only because it shifts the timing."""
        return {name: value for name, value in self.tuning.items() if "." not in name}

    @property
    def harms(self) -> set[str]:
        """The faults, with one name for all that do the same harm.

        >>> sorted(Conditions(faults=("partition", "pause", "power-loss-at-failpoint")).harms)
        ['outage', 'power-loss']
        """
        return {OUTAGE if each in OUTAGES else each.removesuffix("-at-failpoint") for each in self.faults}

    @property
    def implied(self) -> set[str]:
        """The faults, and the milder ones that they include."""
        return {*self.faults, *(each for name in self.faults for each in MILDER.get(name, ()))}

    @property
    def all_harms(self) -> set[str]:
        """The harms of the implied faults. Most faults cause an outage too."""
        return Conditions(faults=tuple(self.implied)).harms | ({OUTAGE} if self.faults else set[str]())

    def allow(self, bug: Conditions) -> bool:
        """Whether a run with these conditions has everything that a `bug` requires."""
        has_all = bug.harms <= self.all_harms and bug.settings.keys() <= self.tuning.keys()
        return has_all and bug.options == self.options and not self.protect_from(bug)

    def protect_from(self, bug: Conditions) -> bool:
        """Whether one of these settings prevents a bug that was only seen without it. A failure is then another bug."""
        added = self.protections.keys() - bug.tuning.keys() - bug.protections.keys()
        return any(covers(self.protections[name], bug.faults) for name in added)

    def intersect(self, other: Conditions) -> Conditions:
        """Returns what both have, and the protections of either."""
        return Conditions(
            faults=tuple(sorted({*self.faults, *other.faults} & self.implied & other.implied)),
            tuning={name: value for name, value in self.tuning.items() if name in other.tuning},
            options=dict(sorted(self.options.items() & other.options.items())),
            protections=self.protections | other.protections,
        )


def covers(protects_from: Collection[str], faults: Iterable[str]) -> bool:
    """Whether an option protects from one of these faults. That includes the same fault at a failpoint, or in a first start.

    >>> covers(["power-loss"], ["power-loss-in-first-start"]), covers(["power-loss-at-failpoint"], ["power-loss"])
    (True, False)
    """
    return any(
        each in protects_from
        or each.removesuffix("-at-failpoint").removesuffix("-in-first-start") in protects_from
        for each in faults
    )


def find_conditions(settings: Settings, schedule: Schedule) -> Conditions:
    """Returns the conditions of a run. Leaves out the options of its preset, and paths, such as that of a release."""
    known = options_of_system(settings.system) or {}
    preset = configuration.settings_of(configuration.defaults(settings.preset, settings.world)).options
    own = [pair for pair in configuration.screen_settings(settings).options if pair not in preset]
    tuning = {name: known[name].text(value) for name, value in sorted(read_tuning(schedule).items())}
    if risks_first_files(settings, schedule):
        tuning[UNSYNCED_START] = "true"
    if settings.large_values and schedule.value_bytes_max != 0:
        tuning[LARGE_VALUES] = "true"
    return Conditions(
        faults=tuple(sorted(list_faults(schedule))),
        tuning=tuning,
        options={name: known[name].text(value) for name, value in own if not known[name].is_tuning},
        protections={name: faults for name in read_tuning(schedule) if (faults := known[name].protects_from)},
    )


def risks_first_files(settings: Settings, schedule: Schedule) -> bool:
    """Whether a power loss may destroy what the nodes wrote before the cluster had formed."""
    loses_power = not {"power-loss", "power-loss-at-failpoint"}.isdisjoint(list_faults(schedule))
    return loses_power and settings.synced_start is False


def list_faults(schedule: Schedule) -> list[str]:
    """Returns the kinds of faults in a schedule. The one that is injected last comes last."""
    latest_first = (name_fault(each.fault) for each in reversed(schedule.faults))
    return [*dict.fromkeys(filter(None, latest_first))][::-1]


def name_fault(fault: Action) -> str:
    """Returns the kind of a fault: mostly its family, or the operation of maintenance. Returns "" for a heal."""
    if isinstance(fault, Custom) and fault.family == MAINTENANCE:
        return str(dict(fault.values).get("operation", MAINTENANCE))
    if isinstance(fault, AtFailpoint | FirstStartFault) or tag_of(fault) in MILDER:
        return tag_of(fault)
    return fault.family if isinstance(fault, Disruption) else ""
