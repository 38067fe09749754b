"""The witness of a hang or an outage shows where each node stopped serving."""

from test_episodes import FILE_ERROR, call, inject, probe, tell

from sunder.checkers.running import check_all
from sunder.checkers.witness.explanation import WitnessText, witness_lines
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse


def ask(value: int, node: str, error: str = "") -> str:
    done = f"{value} {'info' if error else 'ok'} put {value} key=x node={node}{error and f' error={error}'}"
    return f"{value} invoke put {value} key=x node={node}\n{done}\n"


def list_context(history: History, checker: str) -> list[tuple[object, str]]:
    [verdict] = check_all(history, [checker])
    text = WitnessText(history, found := verdict.anomalies[0])
    return [
        (op.invoke.value, text.why(op).removesuffix(" (not part of the proof)"))
        for op in history.at(found.context)
        if op.f == "put"
    ]


def test_a_hung_node_has_its_last_answer_even_if_that_is_an_error() -> None:
    requests = parse(
        ask(1, "n1") + ask(2, "n1", "EIO") + ask(3, "n2") + ask(4, "n1", "timeout") + ask(5, "n1", "timeout")
    )
    silence = probe(42, "silence", {"node": "n1", "seconds": 30, "error": "timeout"})
    history = tell(
        [*requests.events],
        FILE_ERROR + inject("kill", 42),
        silence,
        call(60, "get", meta={"final": True}),
        guarantees={"availability": True},
    )
    assert list_context(history, "availability") == [
        (2, "the last one that n1 answered before the failure"),
        (4, "the first one that n1 no longer answered"),
    ]
    [verdict] = check_all(history, ["availability"])
    shown = "".join(witness_lines(verdict.anomalies[0], history))
    assert "put 2 to x -> error, may have taken effect (EIO)" in shown
    assert "put 4 to x -> no answer, may have taken effect (timeout)" in shown
    assert "n1 did not answer for 30 s (timeout)" in shown


def test_an_outage_has_the_last_answer_of_each_node() -> None:
    nodes = ("n1", "n2", "n3")
    before = "".join(ask(n, node) for n, node in enumerate(nodes, 1))
    kill = 'nemesis invoke kill {"nodes":["n1","n2","n3"]} family=kill\nnemesis ok kill {"verified":true}\n'
    during = [ask(n, node, "timeout").splitlines(keepends=True) for n, node in enumerate(nodes, 4)]
    text = before + kill + "".join(each[at] for at in (0, 1) for each in during) + ask(7, "n1")
    header = Header(nodes=nodes, families=("kill",), guarantees={"outages": {"seconds_max": 0.001}})
    assert list_context(parse(text, header), "outages") == [
        (1, "the last one that n1 served before the failure"),
        (2, "the last one that n2 served before the failure"),
        (7, "the first operation that succeeded after the outage"),
    ]
