"""The conditions of a run: its kinds of faults, and its settings. Those that a failure needs tell one bug from another."""

from collections.abc import Collection, Iterable

import msgspec

from sunder.harness.common.options import Option, without_unit
from sunder.harness.config import configuration
from sunder.harness.config.objects import make_test, read_tuning
from sunder.harness.config.registry import options_of_system
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.fault import CUSTOM_FAULTS
from sunder.harness.core.spec.parameters import HARDSHIPS
from sunder.history.op import MAINTENANCE
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import BUILT_IN, Action, Custom, Disruption, tag_of
from sunder.nemeses.first_start import FirstStartFault
from sunder.nemeses.harm import TO_CLIENTS, Harm, read_harm
from sunder.nemeses.schedule import Schedule

MILDER = {tag_of(each): each.milder for each in BUILT_IN if each.milder}
"""Maps a fault to the milder faults whose effects it includes. For example, a bug that needs a kill also
shows after a power loss."""

OUTAGE = Harm.DOWN | Harm.FROZEN | Harm.SLOW | Harm.CUT | Harm.LOSSY | TO_CLIENTS
"""The harms that make a process slow or absent for a while. One bug often shows with any of them, so they are one effect."""

_RUN_OWN_CODE = {
    tag_of(each)
    for place, each in enumerate(BUILT_IN)
    if Harm.DOWN in each.harm and any(plainer.harm == each.harm for plainer in BUILT_IN[:place])
}
"""These faults have the harm of a kill or a power loss, but reach code of the database that no other fault reaches."""

Effect = Harm | str
"""What a bug needs of a fault: a harm that the fault declares, or the fault itself if no harm describes it."""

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
    declared: dict[str, tuple[str, ...]] = {}
    """The harm that each of the user's own faults declares. The commands that read a log may not load these faults."""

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
    def effects(self) -> set[Effect]:
        """What the faults do. Faults with the same effect can stand for each other.

        >>> Conditions(faults=("partition", "pause", "power-loss-at-failpoint")).effects == {OUTAGE, Harm.UNSYNCED_LOST}
        True
        """
        return {each for name in self.faults for each in self._list_effects(name)}

    @property
    def implied(self) -> set[str]:
        """The faults, and the milder ones that they include."""
        return {*self.faults, *(each for name in self.faults for each in MILDER.get(name, ()))}

    @property
    def possible_effects(self) -> set[Effect]:
        """The implied faults, and their effects. Most faults cause an outage too."""
        return {each for name in self.implied for each in (name, OUTAGE, *self._list_effects(name))}

    def _list_effects(self, name: str) -> list[Effect]:
        if (plain := name.removesuffix("-at-failpoint")) in _RUN_OWN_CODE:
            return [plain]
        harm = read_harm(self.declared.get(name, ()))
        for each in BUILT_IN:
            if name in (each.family, _name_kind(each)):
                harm |= each.harm
        return [*(harm & ~OUTAGE)] or [OUTAGE if harm else name]

    def allow(self, bug: Conditions) -> bool:
        """Whether a run with these conditions has everything that a `bug` requires."""
        has_all = bug.effects <= self.possible_effects and bug.settings.keys() <= self.tuning.keys()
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
            declared={name: harm for name, harm in self.declared.items() if name in other.declared},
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
    for each in list_tuned(settings):
        hardship = HARDSHIPS.get(each.field)
        if hardship is None or hardship.applies(make_test(settings, schedule)):
            name = name_condition(each.key)
            tuning[name] = each.text(settings.get(each)) if name == each.key else "true"
    faults = sorted(list_faults(schedule))
    return Conditions(
        faults=tuple(faults),
        tuning=tuning,
        options={name: known[name].text(value) for name, value in own if not known[name].is_tuning},
        protections={name: each for name in read_tuning(schedule) if (each := known[name].protects_from)},
        declared={
            name: tuple(fault.harm) for name in faults if (fault := CUSTOM_FAULTS.get(name)) and fault.harm
        },
    )


def list_tuned(settings: Settings) -> list[Option]:
    """Returns the settings of a run that shrinking may reset, apart from the options of its database."""
    drawn = {field for field, each in HARDSHIPS.items() if each.one_in}
    changed = (each for each in configuration.GENERAL.values() if settings.get(each) != each.default)
    return [each for each in changed if each.is_tuning or each.field in drawn]


def name_condition(key: str) -> str:
    """Returns the name that a setting or an option has in `Conditions.tuning`."""
    return {without_unit(field): each.condition for field, each in HARDSHIPS.items()}.get(key) or key


def list_faults(schedule: Schedule) -> list[str]:
    """Returns the kinds of faults in a schedule. The one that is injected last comes last."""
    latest_first = (name_fault(each.fault) for each in reversed(schedule.faults))
    return [*dict.fromkeys(filter(None, latest_first))][::-1]


def name_fault(fault: Action) -> str:
    """Returns the kind of a fault: mostly its family, or the operation of maintenance. Returns "" for a heal."""
    if isinstance(fault, Custom):
        options = dict(fault.values) if fault.family == MAINTENANCE else {}
        return str(options.get("operation", fault.family))
    return _name_kind(type(fault)) if isinstance(fault, Disruption) else ""


def _name_kind(kind: type[Disruption]) -> str:
    return tag_of(kind) if kind.milder or issubclass(kind, AtFailpoint | FirstStartFault) else kind.family
