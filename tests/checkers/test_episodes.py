"""The timeline and the table of excuses: their laws, over all faults and incidents, and the end of each kind of excuse."""

from collections.abc import Iterator
from itertools import combinations, product
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from timed_histories import NODES, S, call, ns, probe, start, step, tell

from sunder.checkers.health.excuses import TABLE, Excuses
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.running import check_all, run_checker
from sunder.harness.judging.health_sample import HealthSample
from sunder.history.history import NEVER, History
from sunder.history.op import Op
from sunder.nemeses import fault as faults
from sunder.nemeses.fault import FAULTS, INSTANT, tag_of
from sunder.nemeses.harm import DECLARABLE, Harm
from sunder.timeline.episodes import Span, timeline_of

BUILT_IN = [tag_of(each) for each in faults.BUILT_IN]


def inject(
    f: str, at: float, seconds: float = 2, number: int = 0, nodes: tuple[str, ...] = NODES
) -> list[Op]:
    """Returns a fault on the node or the client with this number, and its heal."""
    kind, node = FAULTS[f], nodes[number]
    is_on_client = "clients" in kind.__struct_fields__
    fault = step(at, f, clients=[number]) if is_on_client else step(at, f, node)
    named = [node] if "nodes" in kind.heal.__struct_fields__ else []
    seen = {"before": {node: "dead"}}
    return fault if kind in INSTANT else fault + step(at + seconds, tag_of(kind.heal), *named, seen=seen)


def list_rows(history: History, at: float, node: str = "n1", client: int = 0) -> set[str]:
    """Returns the rows that excuse any incident at this time."""
    incident = Incident(tuple(IncidentKind), Span(ns(at), ns(at)), node, client)
    return {each.excuse.name for each in Excuses(history).list_covers(incident)}


def list_ends(*steps: list[Op]) -> list[float | None]:
    """Returns when the first fault has ended on each of its nodes."""
    timeline = timeline_of(tell(*steps))
    ends = (each.possible.end_ns for each in timeline.episodes_of(timeline.faults[0]))
    return [None if each == NEVER else each / S for each in ends]


# The timeline


def test_a_fault_is_certain_inside_the_time_in_which_it_is_possible_on_each_node() -> None:
    kill = step(1, "kill", "n1", "n2", takes=0.5, seen={"injected_ns": ns(1.25)})
    timeline = timeline_of(tell(kill, start(2, "n1", takes=1), start(5, "n2", takes=1)))
    assert [(each.subject, each.certain, each.possible) for each in timeline.episodes] == [
        ("n1", (ns(1.25), 2 * S), (S, 3 * S)),
        ("n2", (ns(1.25), 5 * S), (S, 6 * S)),
    ]
    assert timeline.find_heal(timeline.faults[0]) is timeline.steps[-1]


@pytest.mark.parametrize(
    ("later", "certain_end", "possible_end"),
    [
        ([step(5, "settle", takes=2)], 5, 7),
        ([step(2, "settle", takes=5)], 3, 7),
        ([step(5, "settle", takes=2, seen={"verified": False}), start(8, "n1")], 5, 8),
        ([start(4, "n1", takes=0.5), step(5, "settle", takes=2)], 4, 4.5),
    ],
    ids=["no heal", "the round ends during the fault", "a late heal", "an early heal"],
)
def test_a_kill_ends_with_its_heal_or_its_round_whichever_comes_first(
    later: list[list[Op]], certain_end: float, possible_end: float
) -> None:
    [episode] = timeline_of(tell(step(1, "kill", "n1", takes=2), *later)).injected
    assert episode.certain
    assert (episode.heal_began_ns, episode.certain.end_ns) == (ns(certain_end), ns(certain_end))
    assert episode.possible.end_ns == ns(possible_end)


def test_a_fault_is_certain_until_its_first_heal_and_is_healed_by_the_last() -> None:
    timeline = timeline_of(tell(CUT, step(2, "heal-partition", seen=FAILED), step(3, "heal-partition")))
    assert {(each.certain, each.possible) for each in timeline.injected} == {((S, 2 * S), (S, 3 * S))}
    assert timeline.find_heal(timeline.faults[0]) is timeline.steps[-1]


def test_a_fault_has_no_heal_until_each_of_its_nodes_has_one() -> None:
    timeline = timeline_of(tell(step(1, "kill", "n1", "n2"), start(2, "n1")))
    assert timeline.find_heal(timeline.faults[0]) is None


def test_an_exited_node_is_away_until_it_is_started_or_seen_whichever_comes_first() -> None:
    exited = probe(9, "processes", {"exits": [{"node": "n1", "how": "", "running_ns": S, "at_ns": 2 * S}]})
    for started, seen in ((3, 5), (5, 3)):
        timeline = timeline_of(tell(start(started, "n1"), probe(seen, "cluster-state", {}), exited))
        assert [each.possible for each in timeline.episodes] == [(S, 3 * S)]


def test_spans_overlap_if_they_share_a_moment() -> None:
    spans = [Span(*each) for each in combinations(range(4), 2)]
    for one, other in product(spans, spans):
        assert one.overlaps(other) == any(
            one[0] <= t <= one[1] and other[0] <= t <= other[1] for t in range(4)
        )


FAILED = {"verified": False}
CUT = step(1, "partition", blocked=[["n1", "n2"]])
OWN, BACKUP = step(1, "custom", "n1", "n2", family="own"), step(1, "custom", "n1", family="backup")
ONLY_N1 = FAILED | {"after": {"unhealed": ["n2"]}}
STILL_CUT = FAILED | {"after": {"lost": ["n1>n2", "n2>n1"]}}
BETTER = (
    probe(3, "cluster-state", {"clocks": {"n1": {"offset_ns": 1}}, "lost": ["n2>n1"]}),
    probe(4, "cluster-state", {}),
)

ENDS = {
    "a partition replaces another": ([2, 2], CUT, step(2, "partition", blocked=[["n3", "n2"]])),
    "a replacement has not completed": ([None, None], CUT, step(2, "partition", blocked=[["n3", "n2"]])[:1]),
    "a heal counts from its effect": ([3, 3], CUT, step(2, "heal-partition", takes=2, seen={"injected_ns": 3 * S})),
    "a failed heal outlasts its round": ([None, None], CUT, step(2, "heal-partition", seen=FAILED), step(3, "settle")),
    "a later probe proves a heal": ([4], step(1, "skew", offsets_ns={"n1": 1}), step(2, "reset-clocks", seen=FAILED), *BETTER),
    "the last link ends a partition": ([4, 4], CUT, step(2, "heal-partition", seen=STILL_CUT), *BETTER),
    "a round that fails ends nothing": ([None], step(1, "kill", "n1"), step(3, "settle", seen=FAILED)),
    "a reset ends no impairment": ([None], step(1, "impair", "n1"), step(2, "reset-connections", "n1")),
    "a skew replaces that of its node": ([2, None], step(1, "skew", offsets_ns={"n1": 1, "n2": 1}), step(2, "drift", rates_ppm={"n1": 1})),
    "pauses of clients add up": ([None], step(1, "pause-clients", clients=[0]), step(2, "pause-clients", clients=[1])),
    "a kill ends no kill": ([None], step(1, "kill", "n1"), step(2, "kill", "n1")),
    "a mended disk starts its node": ([2], step(1, "kill", "n1"), step(2, "mend-disk", "n1", seen={"before": {"n1": "dead"}})),
    "a restart mends no disk": ([None], step(1, "fill-disk", "n1"), start(2, "n1")),
    "a disk stays full": ([None], step(1, "fill-disk", "n1"), step(2, "mend-disk", "n1", seen={"after": {"problem": "full"}})),
    "a hold outlasts its step": ([4], step(1, "hold-at-failpoint", "n1", lasting=True, hold_ns=3 * S)),
    "a user's heal works on one node": ([2, None], OWN, step(2, "end-custom", "n1", "n2", family="own", seen=ONLY_N1)),
    "any node restores a backup": ([2], BACKUP, step(2, "end-custom", "n2", family="backup")),
    "a restore fails for all nodes": ([None], BACKUP, step(2, "end-custom", "n2", family="backup", seen=ONLY_N1)),
}  # fmt: skip


@pytest.mark.parametrize("name", ENDS)
def test_a_fault_ends_with_its_proved_heal(name: str) -> None:
    ends, *steps = ENDS[name]
    assert list_ends(*steps) == ends


@pytest.mark.parametrize("f", [f for f in BUILT_IN if FAULTS[f] not in INSTANT])
@pytest.mark.parametrize("proof", ["its own", "a later one", "none"])
def test_a_heal_is_proved_exactly_if_its_episodes_end(f: str, proof: str) -> None:
    *asked, healed = inject(f, 1)
    done = healed if proof == "its own" else replace(healed, value=FAILED)
    later = probe(5, "cluster-state", {}) if proof == "a later one" else []
    history = tell([*asked, done], later, families=(FAULTS[f].family,))
    [heal] = (each for each in run_checker("faults", history).proofs if each.obligation.startswith("heal:"))
    assert heal.is_met == all(each.possible.end_ns < NEVER for each in timeline_of(history).injected)


def test_the_pauses_that_test_the_members_are_episodes_too() -> None:
    [pause] = timeline_of(tell(probe(9, "majority-write", {"paused": ["n2"], "seconds": 2}))).episodes
    assert (str(pause), pause.subject, pause.harm, pause.possible.end_ns) == (
        "pause at 7.0 s",
        "n2",
        Harm.FROZEN,
        9 * S,
    )


@pytest.mark.parametrize(
    ("fault", "harm"),
    [
        (step(1, "error-at-failpoint", "n1", kills=True), Harm.FILE_ERROR | Harm.DOWN),
        (step(1, "error-at-failpoint", "n1", kills=False), Harm.FILE_ERROR),
        (step(1, "error-at-failpoint", "n1", seen=FAILED), Harm.SLOW),
        (step(1, "error-at-failpoint", "n1", seen=FAILED, starting=True), Harm.DOWN),
        (step(1, "kill-at-failpoint", "n1", seen=FAILED | {"after": {"reached": "f"}}), Harm.DOWN),
        (step(1, "rot", "n1", stopped=True), Harm.DAMAGED | Harm.DOWN),
        (step(1, "rot", "n1"), Harm.DAMAGED),
        (OWN, Harm.UNDECLARED),
    ],
)
def test_the_harm_of_a_fault_follows_from_what_it_has_done(fault: list[Op], harm: Harm) -> None:
    assert timeline_of(tell(fault)).episodes[0].harm == harm


# Laws of the table


def test_each_incident_has_a_row_and_each_fault_a_harm() -> None:
    assert {kind for row in TABLE for kind in row.incidents} == {*IncidentKind} - {IncidentKind.ALARM}
    assert all(FAULTS[f].harm for f in BUILT_IN)


@pytest.mark.parametrize("f", BUILT_IN)
def test_a_fault_at_another_time_excuses_nothing(f: str) -> None:
    history = tell(inject(f, 10), inject("wipe", 20))
    assert list_rows(history, 10) and not list_rows(history, 9.999) and not list_rows(history, 82.001)


@pytest.mark.parametrize("f", BUILT_IN)
def test_a_fault_on_another_node_or_client_excuses_only_what_reaches_all(f: str) -> None:
    history, far = tell(inject(f, 10)), {row.name for row in TABLE if row.reach == "any"}
    assert list_rows(history, 10, "n2", 1) == list_rows(history, 10) & far


@pytest.mark.parametrize(
    "f", [f for f in BUILT_IN if {*FAULTS[f].harm.words} <= {*DECLARABLE} and FAULTS[f] not in INSTANT]
)
def test_a_fault_of_the_user_excuses_what_a_built_in_one_with_its_harm_does(f: str) -> None:
    built_in, harm = tell(inject(f, 10)), FAULTS[f].find_harm({})
    own = tell(
        step(10, "custom", "n1", family="own", meta={"harm": harm.words}),
        step(12, "end-custom", "n1", family="own"),
        start(12, "n1"),
    )
    of_commands = {"signalled", "told-to-exit"} if Harm.DOWN in harm else set()
    for at in (10, 13, 30, 100):
        assert list_rows(own, at) == list_rows(built_in, at) | (of_commands if at < 17 else set())


def test_a_harm_reaches_the_other_nodes_once_it_has_hit_half_of_the_cluster() -> None:
    for hit, count in combinations(range(1, 6), 2):
        nodes = tuple(f"n{n}" for n in range(count))
        history = tell(step(1, "kill", *nodes[:hit]), nodes=nodes)
        assert ("closed-port" in list_rows(history, 2, nodes[-1])) == (hit >= count / 2), (count, hit)


@pytest.mark.parametrize(("harm", "is_expected"), [("disk-full", True), ("slow", False)])
def test_a_declared_exit_applies_to_a_fault_of_the_user_with_the_same_harm(
    harm: str, is_expected: bool
) -> None:
    guarantees = {"crashes": {"expected": [{"fault": "disk-full", "log": "no room"}]}}
    history = tell(step(1, "custom", "n1", family="own", meta={"harm": [harm]}), guarantees=guarantees)
    incident = Incident((IncidentKind.ALARM,), Span(S, S), "n1", lines=[("No room", S)])
    assert bool(Excuses(history).excuse(incident)) == is_expected


FILE_ERROR = step(9, "error-at-failpoint", "n1", takes=1, kills=False) + step(12, "restart", "n1")


@pytest.mark.parametrize(
    ("row", "last", "steps"),
    [
        ("transient", 22, inject("kill", 10)),
        ("transient", 14, inject("kill", 10) + step(13, "settle", takes=1)),
        ("active-fault", 12, step(10, "kill", "n1") + start(12, "n1", takes=5)),
        ("held-node", 17, step(10, "kill", "n1") + start(12, "n1", takes=5)),
        ("reaction", 72, inject("kill", 10)),
        ("cut-off-client", 14, inject("cut-off-clients", 10)),
        ("cut-off-holder", 14, inject("cut-off-clients", 10)),
        ("paused-holder", 12, inject("pause-clients", 10)),
        ("paused-client", 12, inject("pause-clients", 10)),
        ("out-of-space", 40, step(10, "fill-disk", "n1") + step(12, "mend-disk", "n1") + start(40, "n1")),
        ("hidden-damage", 50, inject("wipe", 1) + inject("rot", 10) + inject("wipe", 30, number=1) + inject("wipe", 50)),
        ("signalled", 6, OWN),
        ("gives-up-with-the-error", 40, FILE_ERROR + start(30, "n2") + start(40, "n1")),
        ("shuts-down", 22, FILE_ERROR + call(10.9) + call(12, "get") + call(13, client=1) + call(14, error="closed")),
        ("shuts-down", 11.5, FILE_ERROR + call(11, takes=0.5)),
        ("gives-up-at-once", 11, FILE_ERROR + call(10.1, "get") + call(10.2, client=1) + call(10.3, error="closed")),
        ("gives-up-at-once", 11, FILE_ERROR + call(9.5, error="EIO") + call(9.9, takes=0.2)),
        ("gives-up-at-once", 10.1, FILE_ERROR + call(9.9, error="try again", takes=0.2)),
        ("gives-up-at-once", 11, FILE_ERROR + call(10.1, error="try again")),
        ("gives-up-at-once", 10.3, FILE_ERROR + call(10.1, takes=0.2)),
        ("gives-up-at-once", 10.1, FILE_ERROR + call(9.9, error="EIO", takes=0.2)),
    ],
)  # fmt: skip
def test_each_excuse_ends_where_the_table_says(row: str, last: float, steps: list[Op]) -> None:
    history = tell(steps, probe(99, "connections", {"direct": True}))
    assert row in list_rows(history, last) - list_rows(history, last + 1e-6)


@pytest.mark.parametrize(("nodes", "rows"), [(NODES, {"gives-up-at-once", "shuts-down"}), (("n1",), set())])
def test_a_driver_with_its_own_routing_cannot_show_that_a_node_has_carried_on(
    nodes: tuple[str, ...], rows: set[str]
) -> None:
    history = tell(FILE_ERROR, call(10.1), call(11), nodes=nodes, world="docker")
    assert list_rows(history, 10.5) & {"gives-up-at-once"} | list_rows(history, 12) & {"shuts-down"} == rows


def test_the_unexplained_time_is_what_no_fault_covers() -> None:
    spans = [*combinations(range(6), 2)]
    for (a, b), (c, d) in product(spans, spans):
        excuses = Excuses(tell(inject("pause", a, b - a), step(c, "kill", "n1") + start(d, "n1")))
        left = {1, 2, 3} - {*range(a, b), *range(c, d)}
        assert (
            excuses.find_unexplained_ns(Incident((IncidentKind.SLOW_STOP,), Span(S, 4 * S), "n1"))
            == len(left) * S
        )


# Laws of the verdict

TIMES, NUMBERS = st.integers(1, 30), st.integers(0, 2)
RUNS = st.fixed_dictionaries(
    {
        # Faults with the same heal could end each other.
        "faults": st.lists(
            st.tuples(st.sampled_from(BUILT_IN), TIMES, st.integers(1, 9), NUMBERS),
            min_size=1,
            max_size=3,
            unique_by=lambda each: FAULTS[each[0]].heal,
        ),
        "errors": st.lists(
            st.tuples(TIMES, st.sampled_from(["timeout", "connection refused", "corrupt", "odd"]), NUMBERS),
            max_size=2,
        ),
        "exits": st.lists(
            st.tuples(TIMES, st.sampled_from(["panic: odd", "panic: EIO", "panic: no room"]), NUMBERS),
            max_size=1,
        ),
        "hung": st.lists(st.tuples(TIMES, NUMBERS), max_size=1),
        "outages": st.lists(st.tuples(TIMES, st.sampled_from(["get", "acquire"])), max_size=1),
        "broken": st.lists(NUMBERS, max_size=1),
    }
)


def record(
    faults: Any,
    errors: Any,
    exits: Any,
    hung: Any,
    outages: Any,
    broken: Any,
    nodes: tuple[str, ...] = NODES,
    shift: int = 0,
) -> History:
    def list_steps() -> Iterator[list[Op]]:
        yield probe(shift, "formation", {"writer": nodes[0], "saw": nodes})
        yield from (inject(f, shift + at, seconds, number, nodes) for f, at, seconds, number in faults)
        for at, error, number in errors:
            yield call(shift + at + 0.1, "get", client=number, node=nodes[number])
            yield call(shift + at + 0.2, "get", error, number, node=nodes[number])
        for at, number in hung:
            late = {"limit_ns": 2 * S, "asked_ns": ns(shift + at + 0.3), "killed_ns": ns(shift + at + 2.3)}
            seen = {"before": {nodes[number]: "running"}, "after": {"overdue": {nodes[number]: late}}}
            yield step(shift + at + 0.3, "stop", nodes[number], seen=seen) + start(
                shift + at + 2.4, nodes[number]
            )
        for (at, f), n in product(outages, range(10)):
            yield call(shift + at + n / 3 + 0.01, f, "timeout" if 0 < n < 9 else "", n % 3, node=nodes[n % 3])
        for number, node in product(broken, nodes):
            write = {"paused": [node], "seconds": 0, "error": "" if node == nodes[number] else "timeout"}
            yield probe(shift + 60, "majority-write", write)
        ended = [(ns(shift + at + 0.5), text, nodes[number]) for at, text, number in exits]
        how = [{"node": node, "how": "exit status 2", "running_ns": at, "at_ns": at} for at, _, node in ended]
        said = {
            node: [{"line": 1, "kind": "crash", "text": text, "between_ns": [at, at]}]
            for at, text, node in ended
        }
        yield from (probe(at / S + 0.1, "cluster-state", {}) for at, _, _ in ended)
        yield probe(shift + 50, "processes", {"exits": how})
        yield probe(shift + 50, "logs", {node: said.get(node, []) for node in nodes})

    return tell(
        *list_steps(),
        nodes=nodes,
        guarantees={
            "crashes": {"expected": [{"fault": "disk-full", "log": "no room"}]},
            "outages": {"seconds_max": 2},
        },
    )


def list_unmet(history: History) -> set[str]:
    """Returns the obligations that are broken, and those that depend only on excuses and are open."""
    verdicts = check_all(history, ["availability", "crashes", "logs", "outages"], witnesses=False)
    broken = {each.obligation or verdict.checker for verdict in verdicts for each in verdict.anomalies}
    doubted = {each.obligation for verdict in verdicts for each in verdict.proofs if not each.is_met}
    return {each.partition(":")[0] for each in broken | doubted - {"load", "availability"}}


@given(RUNS)
def test_renaming_the_nodes_or_shifting_all_times_changes_no_verdict(run: Any) -> None:
    assert list_unmet(record(**run)) == list_unmet(record(**run, nodes=("z", "n1", "kill"), shift=1000))


@given(RUNS)
def test_removing_a_fault_never_makes_a_broken_obligation_met(run: Any) -> None:
    history, (f, at, _, _) = record(**run), run["faults"][0]
    # A restart or an empty disk also ends excuses, so the heal stays, and so does a wipe.
    kept = [event for event in history.events if event.key != f"{f} {at}" or f == "wipe"]
    assert list_unmet(history) <= list_unmet(history.with_events(kept))


@settings(max_examples=15)
@given(RUNS)
def test_the_sample_of_a_run_in_windows_has_the_verdict_of_the_whole_run(run: Any) -> None:
    calm = (call(at / 64 + 0.001, "get", client=at % 3) for at in range(2_500))
    short = record(**run | {"outages": []})  # other clients are served meanwhile
    history, sample = (
        tell([*short.events], *calm, guarantees=short.header.guarantees),
        HealthSample(short.header),
    )
    ends = {op.complete.index: op for op in history.client}
    for event in history.events:
        if not isinstance(event.process, int):
            sample.add_harness_event(event)
        elif event.index in ends:
            sample.add_operations([ends[event.index]])
    assert len(sample.excerpt().client) < len(history.client)
    assert list_unmet(sample.excerpt()) == list_unmet(history)
