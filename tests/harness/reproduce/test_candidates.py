"""The candidates that shrinking makes from a schedule: edits, guesses, excerpts and tails."""

from collections.abc import Iterable
from itertools import combinations_with_replacement
from typing import Any

import pytest
from failures import make_anomaly
from generators import simulate
from msgspec.structs import replace

from sunder.checkers.verdict import Anomaly
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce.shrinking import edits, excerpts
from sunder.harness.reproduce.shrinking.guesses import Guesses, select_rounds
from sunder.history.generator import MS, SECOND
from sunder.machine.draws import MOMENT_BITS
from sunder.nemeses import fault as f
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp, follow_schedule

NODES = ("n1", "n2", "n3")
N1, N2, BOTH = NODES[:1], NODES[1:2], NODES[:2]
KILL, RESTART, PAUSE, RESUME, SETTLE = f.Kill(N1), f.Restart(N1), f.Pause(N2), f.Resume(N2), f.Settle()
CUT, SLOW = f.Partition("", (("n1", "n2"), ("n1", "n3"))), f.Impair("", (("n1", "n2"),), delay_ms=1)
FINAL_READ = 99
SETTINGS = Settings(workload="register", nodes=3, seed=1)


def make(*events: str | f.Action, gap_ns: int = SECOND) -> Schedule:
    """Event N comes after N gaps, and has the order N. A text stands for `put N` to this key."""
    ops = (
        TimedOp(n * gap_ns, n % 3, "put", e, n, order=n) for n, e in enumerate(events) if isinstance(e, str)
    )
    faults = (TimedFault(n * gap_ns, e, n) for n, e in enumerate(events) if not isinstance(e, str))
    return Schedule(
        workload="register",
        nodes=NODES,
        concurrency=3,
        ops=(*ops,),
        faults=(*faults,),
        end=len(events) * gap_ns,
    )


def seen(*witness: int, kind: str = "lost", **more: Any) -> Anomaly:
    return make_anomaly("set_full", kind=kind, key="x", message="", witness=witness, **more)


def spell(schedules: Iterable[Schedule]) -> str:
    """Returns a word for each schedule, with the order of each event."""
    return " ".join("".join(str(event.order) for event in edits.in_order(each)) for each in schedules)


def list_faults(schedule: Schedule | None) -> list[f.Action] | None:
    return schedule and [each.fault for each in schedule.faults]


def test_a_cut_includes_both_of_its_ends_and_begins_at_zero() -> None:
    whole = replace(make("x", KILL, "x", RESTART, gap_ns=1), leader_questions=(0, 1, 2, 3))
    for begin, end in combinations_with_replacement(range(6), 2):
        part, kept = edits.cut(whole, end, begin), range(4)[begin : end + 1]
        assert [(each.order, each.time) for each in edits.in_order(part)] == [(n, n - begin) for n in kept]
        assert (part.leader_questions, part.end) == (tuple(range(len(kept))), len(range(4)[begin:end]))


def test_each_edit_changes_only_what_it_names() -> None:
    assert (
        edits.remove_last_settle(make(SETTLE, "x", SETTLE))
        == make(SETTLE, "x")
        == edits.remove_last_settle(make(SETTLE, "x"))
    )
    assert [edits.shorten_pauses(make("x", KILL, gap_ns=5), most).faults[0].time for most in (4, 6)] == [4, 5]
    assert edits.change_fault(make(KILL, KILL), 1, nodes=N2) == make(KILL, f.Kill(N2))
    whole = make(KILL, f.PowerLossAtFailpoint(N2, "f"), RESTART, PAUSE, RESUME)
    assert spell(edits.remove_kind(whole, each) for each in ("kill", "pause", "wipe")) == "1234 012 01234"
    for milder in (f.Kill(N2), f.KillAtFailpoint(N2, "f")):
        assert edits.replace_kind(whole, "power-loss-at-failpoint", f.tag_of(milder)) == make(
            KILL, milder, RESTART, PAUSE, RESUME
        )


def test_faults_move_to_the_free_nodes_of_a_smaller_cluster() -> None:
    whole = make(KILL, f.Pause(("n3", "leader")))
    assert list_faults(edits.move_faults(whole, SETTINGS, BOTH)) == [KILL, f.Pause(("n2", "leader"))]
    assert edits.move_faults(whole, SETTINGS, N1) is None


@pytest.mark.parametrize(
    ("steps", "heals"),
    [
        ([KILL, f.Restart(N2), f.Resume(N1), KILL, RESTART, RESTART], {4: RESTART}),
        ([f.Kill(BOTH), RESTART, RESTART, f.Restart(BOTH), SETTLE], {1: RESTART, 3: f.Restart(BOTH)}),
        ([KILL, SETTLE, RESTART], {1: RESTART}),
        ([CUT, SLOW, f.HealPartition(), f.HealPartition()], {2: f.HealPartition()}),
        ([SLOW, f.ResetConnections(SLOW.links), SLOW, SETTLE], {2: f.RestoreLinks()}),
        ([f.HoldAtFailpoint(N1), RESTART], {}),
        ([f.Rollback(N1), RESTART, KILL], {}),
    ],
)
def test_a_fault_is_removed_together_with_what_has_ended_it(
    steps: list[f.Action], heals: dict[int, f.Action]
) -> None:
    assert {each.order: each.fault for each in excerpts.group_faults(make(*steps))[0][1:]} == heals


def test_guesses_try_the_witness_with_the_nearest_faults_first() -> None:
    whole = make(CUT, KILL, "x", PAUSE, f.Rollback(N1), "x", KILL, KILL, "y", "x")
    stale, lost = Guesses(whole, seen(2, 5)), Guesses(whole, seen(5, FINAL_READ))
    assert spell(Guesses(make(KILL, PAUSE, "x", gap_ns=0), seen(2)).of_witness()) == "02 2 12 012"
    assert spell(stale.of_witness()) == "235 25 125 012345"
    assert spell(lost.of_witness()) == "56 5 35 15 0134567"
    assert spell(stale.of_neighbours()) == "2359 1259 259 25 0123459 012345"
    assert {(each.end, each.keys) for each in stale.of_witness()} == {(0, ("x",))}
    assert [each.end // SECOND for each in lost.of_witness()] == [10, 9, 9, 9, 10]
    assert spell(Guesses(make(*"yyyyyy", gap_ns=100 * MS), seen(2, 3)).of_neighbours()) == "1234 1234"


@pytest.mark.parametrize(
    ("witness", "rounds"),
    [
        ((), ""),
        ((0,), "01"),
        ((3,), "23 0123"),
        ((6,), "67 234567 01234567"),
        ((2, 6), "23 0123 234567 01234567"),
        ((FINAL_READ,), "8 45678"),
    ],
)
def test_the_rounds_of_the_witness_come_first_and_then_earlier_ones_too(
    witness: tuple[int, ...], rounds: str
) -> None:
    assert spell(select_rounds(make(*("x", SETTLE) * 4, "x"), seen(*witness))) == rounds


def list_excerpts(whole: Schedule, anomaly: Anomaly, system: str = "dynamo") -> list[Schedule]:
    """Each client stays on its node, and each event takes a nanosecond."""
    history = simulate(
        follow_schedule(whole), concurrency=3, answer=lambda op: (1, op.complete_as("ok", op.value))
    )
    events = [
        replace(op, node=NODES[op.process]) if isinstance(op.process, int) else op for op in history.events
    ]
    return excerpts.list_excerpts(
        make_test(replace(SETTINGS, system=system)), whole, type(history)(history.header, events), anomaly
    )


@pytest.mark.parametrize(
    ("anomaly", "faults"),
    [
        (seen(3, 6), [[PAUSE, RESUME], [PAUSE, RESUME, CUT], [CUT], []]),
        (seen(6), [[CUT], []]),
        (seen(0, 6, context=(0,)), [[KILL, RESTART], [KILL, RESTART, CUT], [CUT], []]),
        (
            seen(3, 6, FINAL_READ),
            [[CUT, f.HealPartition()], [CUT, KILL, f.HealPartition(), RESTART], [KILL, RESTART], []],
        ),
        (seen(FINAL_READ), []),
    ],
)
def test_an_excerpt_has_the_faults_between_the_harm_and_its_proof(
    anomaly: Anomaly, faults: list[object]
) -> None:
    whole = make(KILL, RESTART, PAUSE, "x", RESUME, CUT, "x", KILL, SETTLE, SLOW, gap_ns=100 * SECOND)
    found = {(*(step.fault for step in each.faults),): each for each in list_excerpts(whole, anomaly)}
    assert [*map(list, found)] == faults
    for each in found.values():
        assert [op.value for op in each.ops] == [n for n in anomaly.proof if n != FINAL_READ]
        assert (each.keys, bool(each.end)) == (("x",), FINAL_READ in anomaly.proof)


@pytest.mark.parametrize(
    ("gap", "times"), [(0.25, [0, 0.25, 0.5, 4.5]), (0.5, [0, 0.5, 4.5, 8.5]), (9, [0, 4, 8, 12])]
)
def test_an_excerpt_leaves_four_elections_after_a_fault_unless_the_pause_was_short(
    gap: float, times: list[float]
) -> None:
    election_ns = make_test(SETTINGS).election_ns
    found = list_excerpts(make("y", "x", KILL, "x", gap_ns=int(gap * election_ns)), seen(1, 3, FINAL_READ))
    spaced = [[ns / election_ns for ns in (*sorted(e.time for e in each.events), each.end)] for each in found]
    assert spaced[0] == times and [0, gap, 2 * gap, 2 * gap + 4] in spaced


def test_a_fault_matters_until_an_election_after_its_end() -> None:
    election_ns = make_test(SETTINGS).election_ns
    for steps in ([KILL, RESTART], [f.HoldAtFailpoint(N1)]):
        found = [
            list_excerpts(make(*steps, "x", gap_ns=election_ns + more), seen(len(steps)))[0]
            for more in (0, 1)
        ]
        assert [*map(list_faults, found)] == [steps, []]


def led_by(whole: Schedule, *leaders: str) -> Schedule:
    return replace(
        whole, faults=tuple(replace(a, leader=b) for a, b in zip(whole.faults, leaders, strict=True))
    )


@pytest.mark.parametrize(("system", "node", "thread"), [("txdb", N1, 0), ("dynamo", N2, 1)])
def test_the_leader_and_its_client_move_to_the_first_leader_unless_nodes_have_their_own_keys(
    system: str, node: tuple[str], thread: int
) -> None:
    whole = led_by(make(KILL, RESTART, "y", PAUSE, "x", SETTLE, gap_ns=100 * SECOND), "n1", "", "n2", "n3")
    tail = next(excerpts.list_tails(make_test(replace(SETTINGS, system=system)), whole, None, 1))
    for each in (list_excerpts(whole, seen(4), system)[0], tail):
        assert (each.faults[0].fault, each.ops[0].thread) == (f.Pause(node), thread)
    assert tail.roles.get(node[0], "n2") == "n2"


@pytest.mark.parametrize(
    ("anomaly", "tails"),
    [
        (None, "89 56789 2456789"),
        (seen(1, 4, 9), "2456789"),
        (seen(4, 6, FINAL_READ), "56789 2456789"),
        (seen(4, FINAL_READ, kind="diverged"), "89 56789 2456789"),
        (seen(1), ""),
    ],
)
def test_a_tail_begins_with_a_fault_before_the_harm_and_keeps_its_original_times(
    anomaly: Anomaly | None, tails: str
) -> None:
    whole, test = (
        make(KILL, "x", PAUSE, RESTART, "x", CUT, "x", "x", SLOW, "x", gap_ns=9 * SECOND),
        make_test(SETTINGS),
    )
    found = [*excerpts.list_tails(test, replace(whole, skipped_ticks=7), anomaly, 1)]
    assert [*dict.fromkeys(spell(found).split())] == tails.split() and len(found) == 4 * len(tails.split())
    for each in found:
        assert each.end + (each.skipped_ticks - 7 << MOMENT_BITS) == whole.end
        assert each.faults[0].time < test.election_ns + (1 << MOMENT_BITS)
    assert {*spell(excerpts.list_tails(test, whole, anomaly, 0)).split()} == {"89"} & {*tails.split()}, (
        "cheap ones first"
    )


def test_a_tail_keeps_the_burst_before_its_first_fault_and_a_heal_that_it_shares() -> None:
    whole = make("x", "x", KILL, f.Kill(N2), f.Restart(BOTH), gap_ns=25 * MS)
    assert spell([next(excerpts.list_tails(make_test(SETTINGS), whole, None, 1))]) == "134"


def test_a_last_round_without_an_end_lasts_a_second_beyond_its_witness() -> None:
    assert spell(select_rounds(make(*"xxxxx", gap_ns=SECOND // 2), seen(1))) == "0123"


def test_a_tail_begins_a_little_before_its_first_event_and_never_before_its_run() -> None:
    test = make_test(SETTINGS)
    late, early = (
        [*excerpts.list_tails(test, make(KILL, PAUSE, "x", gap_ns=gap_ns), None, 1)]
        for gap_ns in (9 * SECOND, 1)
    )
    assert max(each.faults[0].time for each in late) > test.election_ns // 4
    assert {each.skipped_ticks for each in early} == {0}
