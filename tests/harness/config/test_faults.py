"""Written fault schedules: their meaning, their error messages, and plans that are converted back to YAML."""

from pathlib import Path
from typing import Any

import fault_table
import msgspec
import pytest
from fault_plans import scheme
from hypothesis import given, settings
from hypothesis import strategies as st

from sunder.harness.common.errors import UsageError
from sunder.harness.config import fault_schedule
from sunder.harness.config.configuration import resolve
from sunder.machine.draws import Draws
from sunder.nemeses.fault import FAMILIES, Heal, Kill, Partition, Pause, Restart, Skew, Stop, Wipe
from sunder.nemeses.plan import Scope, parts

FIVE = ("n1", "n2", "n3", "n4", "n5")
SECOND = 1_000_000_000


def made(text: str, seed: int = 1) -> list[tuple[float, Any]]:
    """Returns (seconds, fault) for every fault in a schedule."""
    return [
        (e.time / SECOND, e.fault)
        for e in fault_schedule.plan_faults(fault_schedule.parse(text), FIVE, Draws(seed))
    ]


def test_a_fault_is_healed_after_its_duration() -> None:
    assert made("- {at: 3s, fault: kill, nodes: [n1, n3], for: 1500ms}") == [
        (3.0, Kill(("n1", "n3"))),
        (4.5, Restart(("n1", "n3"))),
    ]


CUT, SKEW = "partition, shape: halves", "skew, offsets: {n1: 2s}"
SLOW, RESET = "impair, kind: slow, delay: 9ms, nodes: n1", "reset-connections, nodes: n2"


@pytest.mark.parametrize(
    ("first", "second", "heals"),
    [
        (f"{CUT}, for: 2s", f"{CUT}, for: 3s", [5]),
        (f"{CUT}, for: 2s", CUT, []),
        (f"{CUT}, for: 6s", f"{CUT}, for: 1s", [3, 7]),
        (f"{CUT}, for: 500ms", f"{CUT}, for: 1s", [1.5, 3]),
        (f"{CUT}, for: 5s", "heal-partition", [2, 6]),
        (f"{SLOW}, for: 2s", f"{SLOW.replace('n1', 'n2')}, for: 3s", [5]),
        (f"{SLOW}, for: 5s", f"{RESET}, for: 1s", [6]),
        (f"{SLOW}, for: 2s", RESET, [3]),
        (f"{SKEW}, for: 2s", "drift, rates_ppm: {n1: 9000}, for: 3s", [5]),
        (f"{CUT}, for: 2s", f"{SKEW}, for: 3s", [3, 5]),
        ("kill, nodes: n1, for: 2s", "kill, nodes: n2, for: 3s", [3, 5]),
    ],
)
def test_the_end_of_a_replaced_fault_does_not_end_the_newer_one(
    first: str, second: str, heals: list[float]
) -> None:
    first, second = f"- {{at: 1s, fault: {first}}}\n", f"- {{at: 2s, fault: {second}}}\n"
    for text in (first + second, second + first):
        assert [seconds for seconds, fault in made(text) if isinstance(fault, Heal)] == heals
        events = fault_schedule.plan_faults(fault_schedule.parse(text), FIVE, Draws(1))
        assert made(fault_schedule.format_faults(events)) == made(text)


def test_a_partition_cuts_links_between_groups_only() -> None:
    ((_, cut),) = made("- {at: 1, fault: partition, between: [[n1, n2], [n3]], mode: reject}")
    assert cut == Partition("custom", (("n1", "n3"), ("n2", "n3"), ("n3", "n1"), ("n3", "n2")), "reject")


def test_a_partition_with_a_shape_can_name_the_isolated_side() -> None:
    ((_, cut),) = made("- {at: 1, fault: partition, shape: one-way, nodes: n2}")
    assert {a for a, _ in cut.blocked} == {"n2"}
    assert {b for _, b in cut.blocked} == {"n1", "n3", "n4", "n5"}


def test_random_targets_depend_on_the_seed() -> None:
    text = "- {at: 1s, fault: pause, nodes: random 2}"
    drawn = {made(text, seed)[0][1] for seed in range(30)}
    assert len(drawn) > 3
    assert all(isinstance(fault, Pause) and len(fault.nodes) == 2 for fault in drawn)
    assert made(text, 7) == made(text, 7)


def test_any_fault_can_be_aimed_at_the_primaries_of_a_key() -> None:
    assert made("- {at: 1s, fault: wipe, nodes: primaries of cart 7, for: 1s}") == [
        (1.0, Wipe(("primaries of cart 7",))),
        (2.0, Restart(("primaries of cart 7",))),
    ]


def test_a_sequence_of_faults_has_one_name() -> None:
    rolling = made("- {at: 1s, fault: rolling-restart, nodes: [n1, n2], down: 500ms, up: 250ms}")
    assert rolling == [
        (1.0, Stop(("n1",))),
        (1.5, Restart(("n1",))),
        (1.75, Stop(("n2",))),
        (2.25, Restart(("n2",))),
    ]


@pytest.mark.parametrize("fault", fault_table.BUILT_IN)
def test_every_example_in_the_docs_describes_its_fault(fault: str) -> None:
    (_, first), *_ = made(f"- {fault_table.example(fault)}")
    assert msgspec.to_builtins(first)["fault"] == fault


def test_clock_offsets_have_a_sign() -> None:
    ((_, fault),) = made("- {at: 1s, fault: skew, offsets: {n1: 2s, n3: -500ms}}")
    assert fault == Skew({"n1": 2 * SECOND, "n3": -SECOND // 2})


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("- {at: 1s, fault: kil, nodes: n1}", "line 1: unknown fault 'kil': did you mean 'kill'?"),
        (
            "- {at: 1s, fault: resume, nodes: all}\n- {at: 2s, fault: kill, nodes: m1}",
            "line 2: unknown node 'm1': choose one of n1",
        ),
        (
            "- {at: 1s, fault: partition, shape: havles}",
            "line 1: unknown shape 'havles': did you mean 'halves'?",
        ),
        ("- {at: 1s, fault: partition, between: [[n1]]}", "groups that lose contact"),
        ("- {at: 1s, fault: partition}", "needs a shape, or `between`"),
        ("- {at: 1s, fault: partition, shape: halves, mode: rejekt}", "choose one of "),
        ("- {at: 1s, fault: impair, links: n1-n2}", "write links such as"),
        ("- {at: 1s, fault: kill}", "line 1: kill needs 'nodes'"),
        ("- {at: 1s, fault: kill, nodes: random 9}", "not possible with 5 nodes"),
        ("- {at: soon, fault: kill, nodes: n1}", "at cannot be 'soon': write a duration"),
        ("- {at: -1s, fault: kill, nodes: n1}", "at cannot be '-1s'"),
        ("- {fault: kill, nodes: n1}", "write a fault with its time"),
        ("- {at: 1s, fault: restart, nodes: n1, for: 1s}", "unknown field of restart 'for'"),
        ("- {at: 1s, fault: rot, nodes: n1, flips: many}", "flips cannot be 'many': write a whole number"),
        ("- {at: 1s, fault: impair, nodes: n1}", "line 1: impair: it changes nothing"),
        ("- {at: 1s, fault: impair, nodes: n1, loss_percent: 300}", "percentages go from 0 to 100"),
        ("- {at: 1s, fault: impair, nodes: n1, bandwidth_kbit: -5}", "a bandwidth cannot be negative"),
        ("- {at: 1s, fault: impair, links: [n1>n1], delay: 1s}", "a node has no link to itself"),
        ("- {at: 1s, fault: partition, shape: halves, nodes: all}", "it cuts no link"),
        ("- {at: 1s, fault: drift, rates_ppm: {n1: -2000000}}", "the drift must be more than -1000000"),
        (
            "- {at: 1s, fault: strobe, nodes: n1, step: 1s, period: 1h}",
            "the period must be between 1ms and 4s",
        ),
        ("- {at: 1s, fault: slow-fsync, nodes: n1, factor: 0}", "at least 2"),
        ("- {at: 1s, fault: rot, nodes: n1, flips: -2}", "flips must be between 1"),
        ("kill: n1", "write a list of faults with their times"),
        ("- {at: 1s, fault: impair, nodes: n1, loss: 5}", "did you mean loss_percent?"),
        ("- {at: 1s, fault: partition, between: [[n1, n2], [n2, n3]]}", "n2 is in two groups"),
        ("- [", "line 1: this is not valid YAML"),
    ],
)
def test_a_mistake_is_reported_with_its_line_and_a_suggestion(text: str, message: str) -> None:
    with pytest.raises(UsageError) as caught:
        made(text)
    assert message in str(caught.value)


@pytest.mark.slow
@settings(max_examples=30)
@given(st.integers(0, 2**32), st.sets(st.sampled_from(FAMILIES), min_size=1))
def test_every_random_plan_can_be_written_and_read_back(seed: int, chosen: set[str]) -> None:
    nodes = (*FIVE, "n6", "n7")
    scope = Scope(nodes=FIVE, spares=("n6", "n7"), replaces=True, keys=("k1", "a b"))
    weights = dict.fromkeys(sorted(chosen), 1)
    drawn = scheme(weights, scope, parts(20 * SECOND, 2 * SECOND), 2 * SECOND, Draws(seed), in_rounds=True)
    read = fault_schedule.plan_faults(
        fault_schedule.parse(fault_schedule.format_faults(drawn)), nodes, Draws(seed + 1)
    )
    assert [(e.time, e.fault) for e in read] == [(e.time, e.fault) for e in drawn]


def test_the_schedule_determines_the_fault_families(tmp_path: Path) -> None:
    file = tmp_path / "mine.yaml"
    file.write_text(
        "faults:\n- {at: 1s, fault: rolling-restart}\n- {at: 2s, fault: skew, offsets: {n1: 1s}}\n"
    )
    settings = resolve({"faults": str(file)})
    assert settings.nemesis == ("stop", "clock")
    assert settings.faults == file.read_text().rstrip()


@pytest.mark.parametrize(
    ("said", "message"),
    [
        ({"faults": "nowhere.yaml"}, "cannot read nowhere.yaml: No such file"),
        (
            {"faults": "- {at: 1s, fault: kill, nodes: primaries of k0}", "workload": "cart"},
            "line 1: unknown key 'k0'",
        ),
        ({"faults": "- {at: 1s, fault: kill, nodes: n9}"}, "unknown node 'n9'"),
        ({"faults": "- {at: 1s, fault: kill, nodes: n1}", "nemesis": "pause"}, "leave nemesis out"),
        ({"faults": "- {at: 1s, fault: kill, nodes: n1}", "creeping_rot": True}, "leave creeping-rot"),
        (
            {"faults": "- {at: 1s, fault: wipe, nodes: n1}\n- {at: 2s, fault: wipe, nodes: n2}"},
            "line 2: too many nodes could lose acknowledged writes",
        ),
        ({"faults": "- {at: 60s, fault: kill, nodes: n1}"}, "line 1: the run ends at 60s"),
        (
            {"faults": "- {at: 1s, fault: kill, nodes: n1}\n" * 10_001},
            "it has 10,001 faults, but at most 10,000",
        ),
        ({"faults": "- {at: 1s, fault: wipe, nodes: n1}", "options": {"w": 1}}, "the only copy of a write"),
    ],
)
def test_impossible_schedules_are_refused(said: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError) as caught:
        resolve(said)
    assert message in str(caught.value)


def test_a_quiesce_resets_the_budget_and_unrestricted_removes_it() -> None:
    two = "- {at: 1s, fault: wipe, nodes: n1}\n- {at: 2s, fault: wipe, nodes: n2}\n"
    between = (
        "- {at: 1s, fault: wipe, nodes: n1}\n- {at: 2s, fault: quiesce}\n- {at: 3s, fault: wipe, nodes: n2}\n"
    )
    assert resolve({"faults": between}).nemesis == ("wipe",)
    assert resolve({"faults": two, "unrestricted": True}).unrestricted
