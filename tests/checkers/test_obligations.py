"""A run is valid only if every obligation of its test is proved. Only the user can waive one."""

import json
from pathlib import Path

import msgspec
import pytest
from building import guarantees_of
from commands import command
from failures import make_anomaly

import sunder
from sunder.checkers.health.crashes import Crashes
from sunder.checkers.obligations import Status, decide
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Proof, Valid, Verdict, conclude, mark_met, mark_unmet
from sunder.harness.config.registry import DATABASES
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

EMPTY = History(Header(), [])
NODES = ["node:n1", "node:n2"]


def crash(node: str) -> Anomaly:
    return make_anomaly("crashes", kind="crash", message=f"{node} crashed", obligation=f"node:{node}")


def statuses(result: sunder.Result) -> dict[str, str]:
    return {each.name: each.status for each in result.obligations}


def test_an_obligation_without_a_checker_is_open() -> None:
    decision = decide(["orders", "cart"], [conclude(EMPTY, "cart")])
    assert decision.message == "unknown: orders: the checker orders is not loaded: add --plugin FILE"


def test_an_obligation_that_its_checker_forgets_is_open() -> None:
    decision = decide(
        NODES, [conclude(EMPTY, "crashes", proofs=[mark_met("node:n1", "it ran", Scope(1, "processes"))])]
    )
    assert decision.message == "unknown: node:n2: the checker crashes found no evidence for it"


def test_a_waiver_hides_nothing_but_its_own_obligation() -> None:
    proofs = [
        mark_met("node:n1", "it ran", Scope(1, "processes")),
        mark_met("node:n2", "it ran", Scope(1, "processes")),
    ]
    many = conclude(EMPTY, Crashes(), [*[crash("n1")] * 50, crash("n2")], proofs=proofs)
    assert decide(NODES, [many], {"node:n1": "known"}).message == "invalid: crashes: n2 crashed"
    doubtful = conclude(
        EMPTY, "crashes", [], "nobody looked", proofs=[mark_unmet("node:n1", "it hung"), proofs[1]]
    )
    assert decide(NODES, [doubtful], {"node:n1": "known"}).message == "unknown: node:n2: nobody looked"


def test_a_waived_obligation_says_what_it_would_have_been() -> None:
    found = conclude(
        EMPTY, "crashes", [crash("n1")], proofs=[mark_met("node:n2", "it ran", Scope(1, "processes"))]
    )
    decision = decide(NODES, [found], {"node:n1": "known"})
    assert decision.message == "valid: all checks passed (crashes), but the user has waived node:n1"
    assert decision.obligations[0].text == "known; it would be broken: n1 crashed"
    assert not decision.checks[0].fails


def test_a_run_in_which_everything_is_waived_proves_nothing() -> None:
    decision = decide(NODES, [conclude(EMPTY, "crashes")], {"node": "known"})
    assert decision.message == "unknown: nothing was judged"


def test_an_error_of_sunder_excuses_an_exit_but_no_stack_trace() -> None:
    panic = msgspec.structs.replace(crash("n1"), trace=("panic: a gap", "main.recover()"))
    for found, verdict in ((crash("n1"), Valid.UNKNOWN), (panic, Valid.INVALID)):
        assert (
            decide(["node:n1"], [conclude(EMPTY, Crashes(), [found])], failure=lambda *_: True).verdict
            is verdict
        )


def test_a_crash_leads_the_headline() -> None:
    lost = conclude(EMPTY, "lost_writes", [Anomaly(kind="lost", message="Lost write")])
    decision = decide(["lost_writes", "node:n1"], [lost, conclude(EMPTY, Crashes(), [crash("n1")])])
    assert decision.message == "invalid: crashes: n1 crashed; also invalid: lost_writes"


@pytest.mark.parametrize(
    ("checker", "verdict"), [("convergence", Valid.UNKNOWN), ("lost_writes", Valid.INVALID)]
)
def test_a_fault_that_was_not_healed_excuses_only_what_needs_the_heal(checker: str, verdict: Valid) -> None:
    stuck = conclude(EMPTY, "faults", proofs=[mark_unmet("heal:partition", "n1>n2 is still cut")])
    broken = Verdict(checker=checker, valid=Valid.INVALID, anomalies=(Anomaly(kind="x", message="Wrong"),))
    assert decide([checker, "heal:partition"], [broken, stuck]).verdict is verdict


@pytest.mark.parametrize("heal", Status)
def test_only_an_open_heal_excuses_replicas_that_differ(heal: Status) -> None:
    name = "heal:partition"
    proof = mark_met(name, "healed", Scope(1, "heals")) if heal is Status.MET else mark_unmet(name, "cut")
    anomalies = [Anomaly(kind="x", message="Cut", obligation=name)] if heal is Status.BROKEN else []
    verdicts = [
        conclude(EMPTY, "faults", anomalies, proofs=[proof]),
        conclude(EMPTY, "convergence", [Anomaly(kind="x", message="Wrong")]),
    ]
    decision = decide([name, "convergence"], verdicts, {name: "known"} if heal is Status.WAIVED else {})
    expected = Status.OPEN if heal is Status.OPEN else Status.BROKEN
    assert [each.status for each in decision.obligations] == [heal, expected]


LOST = """
    0 invoke put 1 key=x context=[]
    0 ok     put 1 key=x returned=[1]
    reader invoke get key=x final=true
    reader ok     get [] key=x
"""


def test_a_checker_that_the_user_names_is_judged_without_a_guarantee() -> None:
    history = parse(LOST, Header(workload="register", guarantees={"siblings": True}))
    named = sunder.check(history, checkers=["lost_writes"])
    assert statuses(named) == {"lost_writes": Status.BROKEN, "siblings": Status.WAIVED}
    assert "--checkers leaves it out" in str(named.obligations)


@pytest.mark.slow
def test_the_obligations_are_in_the_history_before_its_first_event() -> None:
    result = sunder.run(seed=1, time="10s", nodes=3, nemesis="kill")
    assert {"cart", "log:n3", "load", "fault:kill", "heal:kill"} <= {*result.history.header.obligations}
    assert set(statuses(result).values()) == {Status.MET}
    one_more = msgspec.structs.replace(result.history.header, obligations=("cart", "orders"))
    assert sunder.check(History(one_more, result.history.events)).verdict is Valid.UNKNOWN
    fewer = msgspec.structs.replace(result.history.header, obligations=("load",))
    assert statuses(sunder.check(History(fewer, result.history.events))) == statuses(result)


@pytest.mark.parametrize(
    ("options", "verdict"),
    [
        ("", "unknown"),
        ("--waive fault:kill,heal", "valid"),
        ("--waive fault,heal --checkers causal", "unknown"),
    ],
)
def test_check_gives_a_saved_run_the_verdict_of_the_run(tmp_path: Path, options: str, verdict: str) -> None:
    too_short = (
        f"run --seed 1 --time 1s --nodes 3 --set rounds=1 --nemesis kill --json --runs {tmp_path} {options}"
    )
    ran = json.loads(command(too_short.split())[1])
    checked = json.loads(command(["check", "--json", ran["path"]])[1])
    assert ran["verdict"] == verdict
    assert (checked["message"], checked["obligations"]) == (ran["message"], ran["obligations"])


def test_the_console_and_the_report_say_what_is_open_waived_and_sent(tmp_path: Path) -> None:
    options = "--seed 1 --time 1s --nodes 3 --set rounds=1 --nemesis kill,pause --waive fault:kill,heal --rate 50000 --concurrency 1"
    _, printed, _ = command(["run", "--verbose", "--runs", str(tmp_path), *options.split()])
    report = (tmp_path / "latest" / "report.html").read_text()
    for text in (printed, report):
        assert "--waive names it; it would be open" in text
        assert "operations sent per second (50,000 planned)" in text
    assert printed.startswith("UNKNOWN  fault:pause: ")
    assert printed.endswith("next     try a longer --time, or another --seed\n")
    assert 'id="obligations"' in report


@pytest.mark.slow
def test_a_campaign_says_what_its_file_waives(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("campaign.yaml").write_text("{nemeses: kill, seeds: 1, defaults: {time: 1s, waive: [fault, heal]}}")
    code, printed, _ = command(["campaign", "campaign.yaml", "--workers", "1"])
    assert (code, "1 of 1 job passed; waived: fault, heal." in printed) == (0, True), printed


def test_a_waiver_with_an_unknown_name_is_refused() -> None:
    with pytest.raises(sunder.UsageError, match="did you mean 'fault'"):
        sunder.run(waive="faults")


def test_no_shipped_database_waives_anything() -> None:
    sources = [*(Path(sunder.__file__).parent / "harness/databases").rglob("*.py")]
    assert sources
    assert [path.name for path in sources if "waived" in path.read_text()] == []
    assert not sunder.Checks.of(DATABASES["dynamo"]).waived


def of_run(*operations: str, **guarantees: object) -> str:
    """Returns the sentence about a run on real nodes. The last two operations come after the heal."""
    lines = ["nemesis info phase safety", *operations[:-2], "nemesis info phase heal", *operations[-2:]]
    header = Header(system="mine", world="docker", guarantees={"availability": True, **guarantees})
    return sunder.check(parse("\n".join(lines), header)).message


PUT = "0 invoke put 1 key=x node=n1 context=[]\n0 ok put 1 key=x node=n1"
GET = "1 invoke get key=x node=n2\n1 ok get [1] key=x node=n2"


def final(node: str, outcome: str = "ok get [1]") -> str:
    return f"reader-{node} invoke get key=x node={node} final=true\nreader-{node} {outcome} key=x node={node}"


def test_registers_that_nobody_reads_during_the_run_prove_nothing() -> None:
    assert of_run(PUT, GET, final("n1"), final("n2"), linearizability=True).startswith("valid")
    assert "load: clients only wrote" in of_run(PUT, final("n1"), final("n2"), linearizability=True)


def test_a_node_that_accepts_connections_but_answers_no_read_has_not_returned() -> None:
    assert "n2 did not serve clients again" in of_run(PUT, GET, final("n1"), final("n2", "info get"))
    assert of_run(PUT, GET, final("n1"), final("n2", "fail get")).startswith("valid"), (
        "it may be a standby now"
    )


def test_a_property_without_facts_proves_nothing() -> None:
    nothing = "probe invoke property key=same node=n1\nprobe ok property {} key=same node=n1"
    said = of_run(
        PUT, GET, nothing, final("n1"), final("n2"), properties={"always": {"same": "All is equal"}}
    )
    assert said.startswith("unknown: property:same: `same` never returned a fact")


@pytest.mark.parametrize(("left", "verdict"), [("[1]", Valid.INVALID), ("[1,3]", Valid.VALID)])
def test_a_commit_that_nobody_overwrote_must_stay_at_every_level(left: str, verdict: Valid) -> None:
    appends = [f'0 {kind} txn [["append","x",{n}]]' for n in (1, 2, 3) for kind in ("invoke", "ok")]
    reads = ['reader invoke txn [["r","x",null]] final=true', f'reader ok txn [["r","x",{left}]]']
    history = parse("\n".join([*appends, *reads]), Header(guarantees={"transactions": "read-committed"}))
    assert sunder.check(history).verdict is verdict


@pytest.mark.parametrize(
    ("workload", "guarantee", "terms"),
    [
        ("bank", {"total": 40}, {"consistency": "ordered-sequential"}),
        ("counter", "eventual", {"reads": "final"}),
        ("counter", False, None),
    ],
)
def test_a_guarantee_means_what_it_says(
    workload: str, guarantee: object, terms: dict[str, str] | None
) -> None:
    class Mine(sunder.Database):
        client, guarantees = sunder.Client, {workload: guarantee}

    if terms is None:
        with pytest.raises(ValueError, match="waived"):
            guarantees_of(Mine(), workload)
    else:
        assert terms.items() <= guarantees_of(Mine(), workload)[workload].items()


@pytest.mark.parametrize(
    "verdict",
    [
        conclude(EMPTY, "cart"),
        conclude(EMPTY, "cart", scope=Scope(0, "reads")),
        conclude(EMPTY, "cart", proofs=[Proof("cart", True, "believe me")]),
        Verdict(checker="cart", valid=Valid.VALID),
    ],
)
def test_no_obligation_is_met_without_a_proof_that_covers_something(verdict: Verdict) -> None:
    assert decide(["cart"], [verdict]).verdict is Valid.UNKNOWN


def test_a_met_obligation_says_what_its_proof_covers() -> None:
    scope = Scope(3, "reads", ("n1",), 5, 9)
    decision = decide(["cart"], [conclude(EMPTY, "cart", scope=scope)])
    assert (decision.verdict, decision.obligations[0].scope) == (Valid.VALID, scope)


@pytest.mark.parametrize("status", Status)
@pytest.mark.parametrize("cause", ["none", "an open heal", "an error of sunder"])
def test_a_cause_outside_the_database_reopens_only_a_broken_obligation(status: Status, cause: str) -> None:
    name, is_wrong = "convergence", status in (Status.BROKEN, Status.WAIVED)
    proof = mark_unmet(name, "unseen") if status is Status.OPEN else mark_met(name, "same", Scope(1, "keys"))
    verdicts = [
        conclude(EMPTY, name, [Anomaly(kind="x", message="Wrong")] if is_wrong else [], proofs=[proof])
    ]
    [found, *_] = decide(
        [name, "heal:partition"] if cause == "an open heal" else [name],
        verdicts,
        {name: "known"} if status is Status.WAIVED else {},
        failure=(lambda *_: True) if cause == "an error of sunder" else None,
    ).obligations
    is_reopened = status is Status.BROKEN and cause != "none"
    assert found.status is (Status.OPEN if is_reopened else status)
    assert ("which may explain this" in found.text) is is_reopened


def test_a_waived_obligation_says_that_it_would_have_been_open() -> None:
    hung = conclude(EMPTY, "crashes", proofs=[mark_unmet("node:n1", "it hung")])
    [found] = decide(["node:n1"], [hung], {"node:n1": "known"}).obligations
    assert found.text == "known; it would be open: it hung"


def test_a_verdict_keeps_exactly_the_anomalies_that_are_not_waived() -> None:
    nodes = ["n1", "n2", "n3"]
    crashes = conclude(EMPTY, Crashes(), [*map(crash, nodes)])
    for waived in nodes:
        [kept] = decide([f"node:{each}" for each in nodes], [crashes], {f"node:{waived}": "known"}).checks
        assert [*kept.anomalies] == [crash(each) for each in nodes if each != waived]


@pytest.mark.parametrize("is_waived", [False, True])
def test_a_valid_verdict_is_judged_unless_it_is_waived(is_waived: bool) -> None:
    ran = conclude(EMPTY, "crashes", proofs=[mark_met("node:n1", "it ran", Scope(1, "processes"))])
    [check] = decide(["node:n1"], [ran], {"node:n1": "known"} if is_waived else {}).checks
    assert check.judged is not is_waived
