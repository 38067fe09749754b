"""Finds the faults of a run: when each one began and ended, which nodes it hit, and whether it had an effect."""

from collections.abc import Mapping, Sequence
from itertools import chain, zip_longest
from typing import Any

import msgspec

from sunder.checkers.health.faults import ONLY_KILLED, faults_without_effect
from sunder.harness.common.wording import cut, duration, integer, plain, seconds
from sunder.harness.explain.run.fault_labels import describe_fault, format_signed, read_fault
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import NEMESIS
from sunder.history.values import as_mapping
from sunder.nemeses.fault import FAMILY, FAMILY_OF, FAULTS, REPLACED, Disruption
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import timeline_of
from sunder.timeline.foreign_faults import ForeignFault, list_foreign_faults
from sunder.timeline.heals import links_still_cut
from sunder.timeline.steps import find_injection

FAMILIES = (
    "partition",
    "kill",
    "power",
    "pause",
    "clock",
    "network",
    "disk",
    "membership",
    "custom",
    "other",
)
"""The fault families, in the order in which charts show them. Unknown faults belong to `other`."""

LABEL_MAX = 60


class FaultSpan(msgspec.Struct, frozen=True, kw_only=True):
    """One fault of a run. `start` and `end` are history lines.

    If the fault never ended, `end` is NEVER and `healed_ns` is None.
    """

    family: str
    """Its colour in charts: one of FAMILIES. To ask what a fault does, use `harm`."""
    harm: Harm
    fault: str
    label: str
    effects: dict[str, str] = {}
    line: int = -1
    """The history line of its request."""
    start: int
    end: int
    requested_ns: int
    start_ns: int
    verified_ns: int | None = None
    healed_ns: int | None
    earlier_ns: dict[str, int] = {}
    """The nodes on which the fault ended before `healed_ns`, each with this time."""
    verified: bool = False
    instant: bool = False
    """Whether the fault lasted only a moment, so that it needs no heal."""
    mechanism: str = ""
    before: Any = None
    after: Any = None
    hits: int | None = None
    """The number of packets, messages or writes that the fault affected. None if they were not counted."""
    error: str | None = None
    """The reason why the fault could not be injected."""
    doubt: str = ""
    """The reason why the fault may have had no effect, if it is known."""
    still_cut: tuple[str, ...] = ()
    """The links that were still cut after the partition was healed."""
    foreign: tuple[int, ...] = ()
    """If another tool recorded the fault: the history lines of its beginning and its end."""

    @property
    def injected(self) -> bool:
        return self.error is None

    @property
    def cuts_power(self) -> bool:
        return Harm.UNSYNCED_LOST in self.harm

    def find_end_ns(self, node: str) -> int | None:
        """Returns when the fault ended on one node. None if it never did."""
        return self.earlier_ns.get(node, self.healed_ns)

    def find_last_ns(self, node: str = "") -> int:
        """Returns until when the fault was active, on one node or on any. NEVER if it lasted until the end."""
        end_ns = self.find_end_ns(node)
        return end_ns if end_ns is not None else self.start_ns if self.instant else NEVER


def rank_faults(
    faults: Sequence[FaultSpan], periods_ns: Sequence[tuple[int, int]], node: str = ""
) -> list[FaultSpan]:
    """Sorts faults by relevance: those that were active in one of the periods, then those on the node, then the latest.

    Each period gets its first fault before any gets a second one.
    """
    latest = sorted(faults, key=lambda each: (bool(node) and node not in each.effects, -each.start))
    active = [
        [e for e in latest if e.start_ns <= end and begin <= e.find_last_ns()] for begin, end in periods_ns
    ]
    ranked = chain(filter(None, chain.from_iterable(zip_longest(*active))), latest)
    return [*{each.start: each for each in ranked}.values()]


def read_faults(history: History, operations: Sequence[Operation]) -> list[FaultSpan]:
    """Returns all faults, in the order in which they were requested."""
    if history.header.world == "foreign":
        return [*map(_of_another_tool, list_foreign_faults(history))]
    faults = [o for o in operations if o.process == NEMESIS]
    doubts = faults_without_effect(history) if faults else {}
    harmless = {tag for tag, fault in FAULTS.items() if not issubclass(fault, Disruption)}
    return [_span(history, o, doubts) for o in faults if o.f not in harmless]


def _of_another_tool(fault: ForeignFault) -> FaultSpan:
    first, last = fault.begun[0], fault.begun[-1]
    target = "" if first.value is None else f" {plain(first.value, LABEL_MAX)}"
    return FaultSpan(
        family=fault.family,
        harm=FAMILY[fault.family].harm if fault.family in FAMILY else Harm.UNDECLARED,
        fault=fault.f,
        label=cut(f"{fault.name}{target}", LABEL_MAX),
        start=first.index,
        end=fault.ended[-1].index if fault.ended else NEVER,
        requested_ns=first.time,
        start_ns=last.time,
        healed_ns=fault.ended[-1].time if fault.ended else None,
        after=None if last is first else {"reported": last.value},
        doubt="recorded by another tool, without probes",
        foreign=tuple(e.index for e in (*fault.begun, *fault.ended)),
    )


def _span(history: History, fault: Operation, doubts: Mapping[int, str]) -> FaultSpan:
    known = FAMILY_OF.get(fault.f, "other")
    family = FAMILY[known].color if known in FAMILY else known
    evidence = as_mapping(fault.complete.value) if fault.complete is not None else {}
    wanted = read_fault(fault)
    effects, label = describe_fault(wanted, history.header.nodes) if wanted else ({}, fault.f)
    if aim := fault.invoke.meta.get("aim"):
        label = f"{label[:-1]}; aimed at {aim})" if label.endswith(")") else f"{label} (aimed at {aim})"
    instant = wanted is not None and wanted.instant
    heal = timeline_of(history).find_heal(fault)
    begun = find_injection(history, fault) or (fault.index, fault.invoke.time)
    still_cut = tuple(links_still_cut(heal)) if heal is not None else ()
    episodes = timeline_of(history).episodes_of(fault)
    has_ended = still_cut or all(each.possible.end_ns < NEVER for each in episodes)
    ended_by = fault if family == "other" or instant else heal if has_ended else None
    end, healed_ns = (find_injection(history, ended_by) if ended_by is not None else None) or (NEVER, None)
    claimed = evidence.get("verified") is True
    verified = claimed and fault.index not in doubts
    # `doubts` has the faults that were injected correctly, but had no effect.
    doubt = "" if verified else doubts[fault.index] if claimed else _doubt(evidence)
    if doubts.get(fault.index) == ONLY_KILLED:
        doubt = ONLY_KILLED
    if family == "membership":
        end, healed_ns = _find_end_of_change(history, fault, refused=bool(doubt))
    # A heal reports the hits of the fault that it ends. So does a newer fault that replaces a fault of the same family.
    replaces = getattr(FAULTS.get(fault.f), "heal", None) in REPLACED and not instant
    hits = None if replaces else evidence.get("fired")
    if heal is not None and heal.complete is not None and hits is None:
        hits = as_mapping(heal.complete.value).get("fired")
    start, start_ns = (fault.index, fault.invoke.time) if family == "other" else begun
    error = None
    if fault.type == "fail" and fault.complete is not None:
        error = fault.complete.error or "no reason was given"
    return FaultSpan(
        family=family,
        harm=timeline_of(history).harm_of(fault),
        fault=fault.f,
        label=label,
        effects=effects,
        line=fault.index,
        start=start,
        end=end,
        requested_ns=fault.invoke.time,
        start_ns=start_ns,
        verified_ns=integer(evidence.get("verified_ns")) if verified else None,
        healed_ns=healed_ns,
        earlier_ns={
            str(each.subject): moment[1]
            for each in episodes
            if each.ended_by
            and each.ended_by is not ended_by
            and (moment := find_injection(history, each.ended_by))
        },
        verified=verified,
        instant=instant,
        mechanism=str(evidence.get("mechanism", "")),
        before=evidence.get("before"),
        after=evidence.get("after"),
        hits=integer(hits),
        error=error,
        doubt=doubt,
        still_cut=still_cut,
    )


def _doubt(evidence: Mapping[str, Any]) -> str:
    after = as_mapping(evidence.get("after"))
    if problem := after.get("problem"):
        return str(problem)
    if refused := after.get("refused"):
        return f"refused: {refused}"
    before = as_mapping(evidence.get("before"))
    return "it changed nothing" if before and before == after else ""


def _find_end_of_change(history: History, change: Operation, *, refused: bool) -> tuple[int, int | None]:
    """Returns the history line and the time at which a membership change ended."""
    if refused and change.complete is not None:
        return change.complete.index, change.complete.time
    for each in timeline_of(history).episodes_of(change):
        if each.ended_by is not None:
            return min(each.ended_by.end, len(history)), each.possible.end_ns
    return NEVER, None


TEXT_MAX = 220
VALUE_MAX = 60

_UNITS = {"_ns": 1, "_us": 1_000, "_ms": 1_000_000}
_LINK_LABELS = {"carried": "working links", "lost": "cut links"}
"""What a report calls the fields of `links.working_links`."""

_ABOUT_THE_PROBE = frozenset({"within_ns", "looks_ns", "applied_us", "processes"})
"""Fields that are ignored when two observations are compared. They describe the measurement, not the node."""


def facts(fault: FaultSpan) -> dict[str, tuple[str, str]]:
    """Returns the times at which a fault was requested, injected, verified and ended, and how often it had an effect.

    Each value comes with an explanation, which may be empty. Values that do not apply are `—`.
    """
    found = {"Requested": (seconds(fault.requested_ns), "")}
    if fault.error:
        refused = {"Injected": ("—", ""), "Verified": ("not injected", fault.error)}
        return {**found, **refused, "Ended": ("—", ""), "Hits": ("—", "")}
    found["Injected"] = seconds(fault.start_ns), ""
    later = 0 if fault.verified_ns is None else fault.verified_ns - fault.start_ns
    change = difference(fault.before, fault.after, clocks=fault.family == "clock")
    found["Verified"] = f"after {duration(later)}" if later > 0 else "at once", change
    if not fault.verified:
        found["Verified"] = "not verified", fault.doubt or change
    found["Ended"] = "—", ""
    if fault.healed_ns is not None and not fault.instant:
        lasted = f"after {duration(fault.healed_ns - fault.start_ns)}"
        if fault.still_cut:
            lasted += f"; only partly healed: {', '.join(fault.still_cut)} still cut"
        found["Ended"] = seconds(fault.healed_ns), lasted
    elif not fault.instant and not (fault.family == "membership" and fault.doubt):
        found["Ended"] = "never", ""
    if earlier := [f"on {node} at {seconds(at_ns)}" for node, at_ns in fault.earlier_ns.items()]:
        found["Ended"] = found["Ended"][0], "; ".join(filter(None, (found["Ended"][1], *earlier)))
    return {**found, "Hits": ("—" if fault.hits is None else f"{fault.hits:,}", "")}


def evidence_text(fault: FaultSpan) -> str:
    """Describes one fault in a few lines."""
    shown = [(name, value, why) for name, (value, why) in facts(fault).items() if value != "—"]
    return "\n".join(f"{name}: {value}{', ' if why else ''}{why}" for name, value, why in shown)


def difference(before: Any, after: Any, *, clocks: bool = False) -> str:
    """Lists the differences between two observations.

    Fields with the same change share one entry. If `clocks` is True, a number is in nanoseconds unless the name of its
    field ends with another unit.

    >>> difference({"n1>n2": "carries", "n2>n1": "carries"}, {"n1>n2": "cut", "n2>n1": "cut"})
    'n1>n2, n2>n1: carries → cut'
    >>> difference({"n1": {"process": "running", "unsynced": 3}}, {"n1": {"process": "dead", "unsynced": 0}})
    'n1 process: running → dead; n1 unsynced: 3 → 0'
    >>> difference({"n1": {"offset_ns": 0, "within_ns": 7}}, {"n1": {"offset_ns": -2_000_000_000, "within_ns": 9}})
    'n1 offset: 0 → −2 s'
    >>> difference({"carried": 6, "lost": []}, {"carried": 5, "lost": ["n1>n2"]})
    'working links: 6 → 5; cut links: none → n1>n2'
    """
    old, new = _flat(as_mapping(before), clocks=clocks), _flat(as_mapping(after), clocks=clocks)
    fields: dict[tuple[str, str], list[str]] = {}
    for name, value in new.items():
        if value != old.get(name):
            fields.setdefault((old.get(name, ""), value), []).append(name)
    changes = (
        f"{', '.join(names)}: {was} → {now}" if was else f"{', '.join(names)}: {now}"
        for (was, now), names in fields.items()
    )
    return cut("; ".join(changes), TEXT_MAX)


def _flat(observed: Mapping[str, Any], above: str = "", *, clocks: bool) -> dict[str, str]:
    """Flattens nested observations. The result has keys such as `n1 offset`."""
    flat: dict[str, str] = {}
    if "carried" in observed:
        observed = {_LINK_LABELS.get(name, name): value for name, value in observed.items()}
    for name, value in observed.items():
        if name in _ABOUT_THE_PROBE:
            continue
        if inner := as_mapping(value):
            flat |= _flat(inner, f"{above}{name} ", clocks=clocks)
            continue
        unit_ns = next((ns for suffix, ns in _UNITS.items() if name.endswith(suffix)), 1 if clocks else 0)
        path = f"{above}{name.removesuffix('_ns').removesuffix('_us').removesuffix('_ms')}".replace("_", " ")
        amount = integer(value)
        if unit_ns and amount is not None:
            flat[path] = format_signed(amount * unit_ns) if amount else "0"
        else:
            flat[path] = "none" if value in ([], (), {}, None) else plain(value, VALUE_MAX)
    return flat
