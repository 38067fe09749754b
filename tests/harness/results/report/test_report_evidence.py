"""How the report describes faults and their evidence."""

from typing import Any

import msgspec
import pytest

from sunder.checkers.health.faults import faults_not_injected
from sunder.harness.explain.run import fault_spans
from sunder.harness.results.report import sections
from sunder.history.op import Header
from sunder.history.text import parse
from sunder.nemeses.fault import FAMILY, tag_of

NODES = ("n1", "n2", "n3")
MS = 1_000_000


def found(text: str) -> list[fault_spans.FaultSpan]:
    history = parse(text, Header(nodes=NODES))
    return fault_spans.read_faults(history, history.operations)


@pytest.mark.parametrize("arguments", ["", "{}", '{"links":7,"nodes":null,"rates_ppm":[1]}'])
@pytest.mark.parametrize(
    "fault", [tag_of(each) for name in ("network", "clock", "kill") for each in FAMILY[name].faults]
)
def test_faults_with_unknown_arguments_keep_their_name(fault: str, arguments: str) -> None:
    (band,) = found(f"nemesis invoke {fault} {arguments}\nnemesis ok {fault}")
    assert (band.fault, band.label, band.effects) == (fault, fault, {})


def test_an_impairment_ends_when_it_is_replaced_or_healed() -> None:
    first, second = found("""
        nemesis invoke impair {"kind":"slow","links":[["n1","n2"]],"delay_ms":50}
        nemesis ok     impair {"verified":true}
        nemesis invoke impair {"kind":"lossy","links":[["n1","n3"]],"loss_percent":10}
        nemesis ok     impair {"verified":true}
        nemesis invoke restore-links {} heal=true
        nemesis ok     restore-links {"verified":true,"fired":9}
    """)
    assert (first.family, first.healed_ns, first.hits) == ("network", 3 * MS, None)
    assert (second.healed_ns, second.hits) == (5 * MS, 9)


def test_a_connection_reset_has_no_duration() -> None:
    (reset,) = found("""
        nemesis invoke reset-connections {"links":[["n1","n2"]]}
        nemesis ok     reset-connections {"verified":true,"injected_ns":400000,"fired":27}
        nemesis invoke restore-links {} heal=true
        nemesis ok     restore-links {"verified":true,"fired":0}
    """)
    assert (reset.start_ns, reset.healed_ns) == (400_000, 400_000)
    found_out = fault_spans.facts(reset)
    assert (found_out["Ended"], found_out["Hits"]) == (("—", ""), ("27", ""))


@pytest.mark.parametrize(
    ("fault", "own", "healed", "heals", "told"),
    [
        ("power-loss", "5", "restart", "0", ("5", "")),
        ("power-loss", "0", "restart", "7", ("0", "")),
        ("power-loss", "null", "restart", "7", ("7", "")),
        ("rot", "4", "restart", "0", ("4", "")),
        ("fill-disk", "null", "mend-disk", "0", ("0", "")),
        ("strobe", "null", "reset-clocks", "0", ("0", "")),
    ],
)
def test_the_number_of_affected_operations_is_shown(
    fault: str, own: str, healed: str, heals: str, told: tuple[str, str]
) -> None:
    (band,) = found(f"""
        nemesis invoke {fault} {{"nodes":["n2"]}}
        nemesis ok     {fault} {{"verified":true,"fired":{own}}}
        nemesis invoke {healed} {{"nodes":["n2"]}} heal=true
        nemesis ok     {healed} {{"verified":true,"fired":{heals}}}
    """)
    assert fault_spans.facts(band)["Hits"] == told


def test_the_cluster_state_can_contradict_the_evidence_of_a_fault() -> None:
    history = parse(
        """
        nemesis invoke partition {"shape":"cut","blocked":[["n1","n2"]]}
        probe   invoke cluster-state when=after fault=0
        probe   ok     cluster-state {} when=after fault=0
        nemesis ok     partition {"verified":true,"verified_ns":5}
        nemesis invoke kill {"nodes":["n3"]}
        nemesis ok     kill {"verified":true}
        """,
        Header(nodes=NODES),
    )
    cut, kill = fault_spans.read_faults(history, history.operations)
    assert (cut.verified, cut.verified_ns, cut.doubt) == (False, None, "traffic still passed on n1>n2")
    assert kill.verified
    told = str(sections.faults([cut, kill], ("partition", "kill")))
    assert "traffic still passed on n1&gt;n2" in told


def test_planned_faults_that_were_never_injected_are_listed() -> None:
    bitten = """
        nemesis invoke kill {"fault":"kill","nodes":["n1"]} family="kill"
        nemesis ok     kill {"verified":true} family="kill"
    """
    late = 'nemesis info left-out {"fault":"pause","nodes":["n2"],"at_ns":7000000000} family="pause"'
    for made in (bitten, ""):
        told = str(sections.faults(found(made), ("kill", "pause"), faults_not_injected(parse(made + late))))
        assert "the run ended before they were injected: pause at 7.000 s." in told


@pytest.mark.parametrize(
    ("after", "said"),
    [
        ({"n1>n2": "cut", "n2>n1": "carries"}, "n1&gt;n2"),  # from the simulator
        ({"carried": 4, "lost": ["n1>n2", "n1>n3"]}, "n1&gt;n2, n1&gt;n3"),  # from real nodes
        ({"n1>n2": "carries"}, ""),
        ({"carried": 6, "lost": []}, ""),
    ],
)
def test_a_partly_healed_partition_is_described_as_such(after: dict[str, Any], said: str) -> None:
    healed = msgspec.json.encode({"verified": not said, "after": after}).decode()
    text = f"""
        nemesis invoke partition {{"shape":"cut","blocked":[["n1","n2"],["n2","n1"]]}}
        nemesis ok     partition {{"verified":true}}
        nemesis invoke heal-partition {{}}
        nemesis ok     heal-partition {healed}
    """
    told = str(sections.faults(found(text), ("partition",)))
    assert (f"only partly healed: {said} still cut" in told) is bool(said)
