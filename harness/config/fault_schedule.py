"""Reads and writes fault schedules: YAML lists of faults with their times, targets and durations (docs/reference/faults.md)."""

import math
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any, cast

import msgspec
import yaml

from sunder.harness.common import yaml_text
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.options import Form, Option
from sunder.harness.config.fault_text import NODES, SERIES, duration_ns, duration_text, fields_of, words
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.fault import CUSTOM_FAULTS
from sunder.harness.core.spec.planning import Budget
from sunder.harness.core.spec.test import Test
from sunder.history import plural
from sunder.machine.draws import Draws
from sunder.nemeses import partition
from sunder.nemeses.base import Link
from sunder.nemeses.draw import Draw, shuffle_items
from sunder.nemeses.fault import (
    FAMILIES,
    FAMILY,
    FAMILY_OF,
    FAULTS,
    REPLACED,
    SUPPORT_FAMILIES,
    Action,
    Disruption,
    Quiesce,
    Replace,
    Restart,
    undo,
)
from sunder.nemeses.first_start import FirstStartFault
from sunder.nemeses.schedule import SERIES_MAX, TimedFault
from sunder.nemeses.series import rolling_restart
from sunder.nemeses.target import LEADER, LINKS, group_of, is_late, key_of, nodes_in

HERE = "faults"
"""The first word of error messages about a schedule."""

EXAMPLE = "- {at: 3s, fault: kill, nodes: n1, for: 2s}"
SYMBOLS = "all, minority, majority, random COUNT, leader, follower, last to answer, primaries of KEY"
ENTRIES_MAX = 10_000


class Entry(msgspec.Struct, frozen=True):
    """One entry of a schedule. The fault lasts for `held_ns`, or until a later entry heals it."""

    line: int
    at_ns: int
    fault: str
    values: dict[str, Any]
    held_ns: int | None = None

    def wrong(self, message: object) -> UsageError:
        return _wrong(self.line, message)


class FaultScript:
    """Faults at fixed times, for `sunder.Test`. Takes what `--faults` takes: a YAML file, its text, or a list of dicts.

    Raises UsageError if an entry is wrong.
    """

    def __init__(self, source: str | Path | list[dict[str, Any]]) -> None:
        self.text = text_of(str(source) if isinstance(source, Path) else source)
        self.entries = parse(self.text)
        self.families = families(self.entries)

    def plan(self, nodes: tuple[str, ...], draw: Draw) -> list[TimedFault]:
        return plan_faults(self.entries, nodes, draw)

    def check(self, test: Test) -> None:
        """Raises UsageError if the faults do not fit the test, for example because they name unknown nodes."""
        if set(self.families) != {each.name for each in test.faults} and test.faults:
            raise UsageError(
                f"the schedule contains {', '.join(self.families) or 'no faults'}: leave nemesis out, because it"
                " follows from the schedule"
            )
        for entry in self.entries:
            if entry.at_ns >= test.time_ns:
                raise entry.wrong(
                    f"the run ends at {test.time_seconds:g}s, before the fault at {duration_text(entry.at_ns)}: use a longer `time`"
                )
        budget = Budget.of(test)
        for event in self.plan(test.all_nodes, Draws(test.seed)):
            if problem := _find_misfit(event.fault, test) or budget.refusal(event.fault):
                raise self.entries[event.order // SERIES_MAX].wrong(problem)
            if isinstance(event.fault, Quiesce):
                budget.renew()


def _find_misfit(fault: Action, test: Test) -> str:
    """Returns why a fault is impossible in a test, or ""."""
    database = test.database
    for name in nodes_in(fault):
        if (
            isinstance(fault, Disruption)
            and fault.family not in SUPPORT_FAMILIES
            and name in test.supporting_nodes
        ):
            return f"{name} is a supporting node, which {fault.family} cannot hit: name one of {', '.join(test.nodes)}"
        if (key := key_of(name)) and key not in (keys := test.workload.keys(test.workload_options)):
            return f"{refuse_unknown('key', key, keys)}; the workload {test.workload.name} uses these"
        if (name == LEADER or group_of(name)) and not declaration.knows_leader(database):
            return f"{database.name} does not say which node leads: name a node, or add a method `leader` to its client"
    if isinstance(fault, Restart) and fault.upgraded:
        return test.world.upgrade_problem(database, fault.version)
    if isinstance(fault, Replace) and fault.dead == fault.node and not declaration.can_rejoin(database):
        return "a node of this system cannot replace itself: name another node"
    return ""


def file_of(value: Any) -> str | None:
    """Returns the file that the setting `faults` names. Returns None if the setting contains the schedule itself."""
    if not isinstance(value, str) or "\n" in value or value.lstrip()[:1] in ("", "[", "-"):
        return None
    return value


def text_of(value: Any) -> str:
    """Returns a schedule as YAML text. `value` is the name of a file, YAML text or a list.

    Raises UsageError if `value` is none of these, or if the file cannot be read.
    """
    if isinstance(value, list):
        text = yaml.dump(value, Dumper=yaml_text.DUMPER, default_flow_style=None, sort_keys=False)
    elif not isinstance(value, str) or not value.strip():
        raise UsageError(f"{HERE}: give the name of a YAML file, or a list of faults, not {value!r}")
    else:
        text = value if file_of(value) is None else yaml_text.read_text(Path(value))
    return text.rstrip()


def join_lines(text: str) -> str:
    r"""Returns the same schedule in one line, as a printed command needs it.

    >>> join_lines("- {at: 1s, fault: kill}  # a comment\n- at: 2s\n  fault: pause")
    '[{at: 1s, fault: kill}, {at: 2s, fault: pause}]'
    """
    with yaml_text.document(text, HERE, is_strict=False) as (loader, top):
        content = top and loader.construct_object(top, deep=True)
    entries = cast("dict[str, Any]", content).get("faults") if isinstance(content, dict) else content
    return yaml.dump(
        entries, Dumper=yaml_text.DUMPER, default_flow_style=True, sort_keys=False, width=2**30
    ).strip()


def parse(text: str) -> list[Entry]:
    """Reads the entries of a schedule. Raises UsageError if one of them is wrong."""
    with yaml_text.document(text, HERE) as (loader, top):
        root = top
        if isinstance(root, yaml.MappingNode) and [key.value for key, _ in root.value] == ["faults"]:
            root = root.value[0][1]
        if not isinstance(root, yaml.SequenceNode):
            raise UsageError(f"{HERE}: write a list of faults with their times, such as `{EXAMPLE}`")
        nodes = cast("list[yaml.Node]", root.value)
        if len(nodes) > ENTRIES_MAX:
            raise UsageError(
                f"{HERE}: it has {len(nodes):,} faults, but at most {ENTRIES_MAX:,} are possible"
            )
        return [_entry(node, loader) for node in nodes]


def _wrong(line: int, message: object) -> UsageError:
    return UsageError(f"{HERE}, line {line}: {message}")


def _entry(node: yaml.Node, loader: Any) -> Entry:
    line = node.start_mark.line + 1
    written = loader.construct_object(node, deep=True)
    if not isinstance(written, dict) or not {"at", "fault"} <= written.keys():
        raise _wrong(line, "write a fault with its time, such as {at: 3s, fault: kill, nodes: n1}")
    content = cast("dict[str, Any]", written)
    fault = content.pop("fault")
    if fault not in (every := [*(tag for tag in FAULTS if tag != "custom"), *SERIES, *CUSTOM_FAULTS]):
        raise _wrong(line, refuse_unknown("fault", fault, every))
    known = _fields(fault)
    values: dict[str, Any] = {}
    for name, value in content.items():
        if name not in known:
            raise _wrong(line, refuse_unknown(f"field of {fault}", name, known))
        try:
            values[name] = known[name].read(value)
        except ValueError as problem:
            raise _wrong(line, f"{name} cannot be {value!r}: {problem}") from None
    at_ns, held_ns = values.pop("at"), values.pop("for", None)
    if fault in CUSTOM_FAULTS:
        named = {"nodes": values.pop("nodes", ("random 1",)), "family": fault}
        fault, values = "custom", {**named, "values": tuple(values.items()), "instant": FAMILY[fault].instant}
    return Entry(line, at_ns, fault, values, held_ns)


def _fields(fault: str) -> dict[str, Form]:
    """Returns the fields that an entry for this fault may have, and how to read them."""
    duration = Form(duration_ns)
    if fault in CUSTOM_FAULTS:
        options = {name: option.form for name, option in CUSTOM_FAULTS[fault].options.items()}
        lasts = {} if FAMILY[fault].instant else {"for": duration}
        return {"at": duration, **lasts, "nodes": NODES, **options}
    known = {"at": duration, **{word.name: word.form for word in words(fault).values()}}
    if fault in FAULTS and issubclass(
        FAULTS[fault], Disruption
    ):  # heals and rolling restarts have no duration
        known["for"] = duration
    if any(field in known for field in LINKS):
        known["nodes"] = NODES  # users may name nodes instead of listing all their links
    if fault == "partition":
        known["between"] = Form(_groups)
    return known


def _groups(value: Any) -> tuple[tuple[str, ...], ...]:
    groups = cast("list[Any]", value) if isinstance(value, list) else []
    if len(groups) < 2:
        raise ValueError("write at least two groups that lose contact, such as [[n1, n2], [n3, n4, n5]]")
    return tuple(NODES.read(group) for group in groups)


# Converting entries to faults


class _Targets:
    """Finds the nodes or links that one entry of a schedule names."""

    def __init__(self, nodes: tuple[str, ...], draw: Draw, number: int, entry: Entry) -> None:
        self.nodes = nodes
        self.mixed = shuffle_items(nodes, draw, "faults-file", number)
        self.entry = entry

    def resolve_nodes(self, value: tuple[str, ...]) -> tuple[str, ...]:
        """Turns a symbol, such as `minority`, into names of nodes. Raises UsageError if that is not possible."""
        count = len(self.nodes)
        match value:
            case ("all",):
                return self.nodes
            case ("minority",):
                return self._some(max(1, (count - 1) // 2))
            case ("majority",):
                return self._some(count // 2 + 1)
            case (str(symbol),) if found := re.fullmatch(r"random (\d+)", symbol):
                if not 1 <= int(found[1]) <= count:
                    raise self.entry.wrong(f"{symbol!r} is not possible with {plural.count(count, 'node')}")
                return self._some(int(found[1]))
            case _:
                self.check(value)
                return value

    def check(self, names: Iterable[str]) -> None:
        """Raises UsageError if a node is unknown."""
        for name in names:
            if name not in self.nodes and not is_late(name):
                raise self.entry.wrong(f"{refuse_unknown('node', name, self.nodes)}; or write {SYMBOLS}")

    def _some(self, count: int) -> tuple[str, ...]:
        return tuple(sorted(self.mixed[:count]))


def plan_faults(entries: list[Entry], nodes: tuple[str, ...], draw: Draw) -> list[TimedFault]:
    """Returns the faults of a schedule for these nodes, in order of time. Raises UsageError if they are impossible.

    Random targets are chosen here.
    """
    events: list[TimedFault] = []
    for number, entry in enumerate(entries):
        series = _faults(entry, _Targets(nodes, draw, number, entry))
        if entry.held_ns is not None:
            disruption = series[-1].fault
            assert isinstance(disruption, Disruption), disruption
            series.append(TimedFault(entry.held_ns, undo(disruption)))
        events += [
            TimedFault(entry.at_ns + each.time, each.fault, SERIES_MAX * number + i)
            for i, each in enumerate(series)
        ]
    return _without_early_heals(sorted(events, key=lambda e: (e.time, e.order)))


def _without_early_heals(events: list[TimedFault]) -> list[TimedFault]:
    """Leaves out the heal of a fault that a newer fault has replaced, because this heal would end the newer fault too
    early.
    """
    kept: list[TimedFault] = []
    # Maps each kind of heal to the `order` of the newest fault that such a heal would end.
    newest: dict[type[Action], int] = {}
    for event in events:
        fault = event.fault
        if isinstance(fault, REPLACED):
            disruption = event.order - 1
            # Whether the time of the heal comes from the fault's field `for`. If not, the heal has its own entry in the
            # schedule.
            by_duration = event.order % SERIES_MAX > 0
            if by_duration and newest.get(type(fault), disruption) != disruption:
                continue
            newest.pop(type(fault), None)
        elif isinstance(fault, Disruption) and not fault.instant:
            newest[fault.heal] = event.order
        kept.append(event)
    return kept


def _faults(entry: Entry, targets: _Targets) -> list[TimedFault]:
    values = dict(entry.values)
    if entry.fault == "partition" and "blocked" not in values:
        values["blocked"] = _find_blocked_links(values, targets)
    elif "links" in words(entry.fault) and "links" not in values and "nodes" in values:
        links = partition.both_ways(targets.resolve_nodes(values["nodes"]), targets.nodes)
        values["links"] = tuple(sorted(link for link in links if link[0] != link[1]))
    fields = {word.field: _value(word, values, entry) for word in words(entry.fault).values()}
    if "nodes" in fields:
        fields["nodes"] = targets.resolve_nodes(fields["nodes"])
    if entry.fault in SERIES:
        return rolling_restart(**fields, upgraded=entry.fault == "rolling-upgrade")
    fault = FAULTS[entry.fault](**fields)
    targets.check(nodes_in(fault))
    if problem := fault.problem():
        raise entry.wrong(f"{entry.fault}: {problem}")
    if isinstance(fault, FirstStartFault) and (entry.at_ns or entry.held_ns is not None):
        raise entry.wrong(f"{entry.fault} comes before the run: write `at: 0s`, and leave out `for`")
    return [TimedFault(0, fault)]


def _value(word: Option, values: dict[str, Any], entry: Entry) -> Any:
    if word.default is msgspec.NODEFAULT and word.name not in values:
        raise entry.wrong(f"{entry.fault} needs {word.name!r}")
    return values.get(word.name, word.default)


def _find_blocked_links(values: dict[str, Any], targets: _Targets) -> tuple[Link, ...]:
    """Returns the links that a partition cuts. The partition is given as groups of nodes or as a shape."""
    if groups := values.get("between"):
        sides = [targets.resolve_nodes(group) for group in groups]
        for node in targets.nodes:
            if sum(node in side for side in sides) > 1:
                raise targets.entry.wrong(
                    f"{node} is in two groups of `between`: put each node into one group, or list links in `blocked`"
                )
        cut = {
            link for i, a in enumerate(sides) for b in sides[i + 1 :] for link in partition.both_ways(a, b)
        }
        return tuple(sorted(link for link in cut if link[0] != link[1]))
    shape = values.get("shape")
    if shape not in partition.SHAPES:
        missing = "partition needs a shape, or `between` (groups), or `blocked` (links)"
        raise targets.entry.wrong(refuse_unknown("shape", shape, partition.SHAPES) if shape else missing)
    if "nodes" not in values:
        return partition.block_links(shape, targets.mixed)
    return partition.block_links(shape, targets.nodes, targets.resolve_nodes(values["nodes"]))


def families(entries: list[Entry]) -> tuple[str, ...]:
    """Returns the fault families of a schedule. Crashes in a first start need none."""
    tags = ["stop" if entry.fault in SERIES else entry.fault for entry in entries]
    in_run = (tag for tag in tags if not issubclass(FAULTS[tag], FirstStartFault))
    found = {FAMILY_OF[tag] for tag in in_run if issubclass(FAULTS[tag], Disruption)}
    custom = dict.fromkeys(entry.values["family"] for entry in entries if entry.fault == "custom")
    return (*(f for f in FAMILIES if f in found), *custom)


# Converting faults to entries


def format_faults(planned: list[TimedFault]) -> str:
    """Returns planned faults as a YAML schedule. `parse` and `planned` turn it back into the same faults."""
    if not planned:
        return "[]\n"
    ends = _ends(planned)
    ended = set(ends.values())
    entries = [
        {
            "at": duration_text(event.time),
            **fields_of(event.fault),
            **({"for": duration_text(planned[ends[i]].time - event.time)} if i in ends else {}),
        }
        for i, event in enumerate(planned)
        if i not in ended
    ]
    return "".join(f"- {_line(entry)}\n" for entry in entries)


def _line(entry: dict[str, Any]) -> str:
    return yaml.safe_dump(entry, default_flow_style=True, sort_keys=False, width=math.inf).strip()


def _ends(planned: list[TimedFault]) -> dict[int, int]:
    """Maps the index of each fault to the index of the event that heals it."""
    ends: dict[int, int] = {}
    unhealed: list[tuple[int, Action]] = []
    for i, event in enumerate(planned):
        match = next((j for j, heal in reversed(unhealed) if heal == event.fault), None)
        if match is not None:
            ends[match] = i
            unhealed = [(j, heal) for j, heal in unhealed if j != match]
        elif isinstance(event.fault, Disruption) and not isinstance(event.fault, FirstStartFault):
            heal = undo(event.fault)
            if isinstance(heal, REPLACED) and any(heal == other for _, other in unhealed):
                if event.fault.instant:
                    continue  # an instant fault does not replace the earlier one, which stays active
                unhealed = [(j, other) for j, other in unhealed if other != heal]
            unhealed.append((i, heal))
    return ends
