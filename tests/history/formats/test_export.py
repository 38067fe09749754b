"""Exported histories get the same verdict when they are read back."""

from typing import Any

import pytest
from hypothesis import assume, given
from register_histories import register_model_histories
from tiny_histories import element_histories

from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid
from sunder.harness.plugins.formats import export
from sunder.history.formats import catalog
from sunder.history.formats.data_types import DATA_TYPES
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

LINEARIZABLE = Header(guarantees={"linearizability": True})


def lines(history: History, key: str | None = None) -> list[str]:
    return list(export.edn(history, key).lines)


def again(history: History) -> tuple[str, Valid]:
    """Exports a history, reads it back like any Jepsen file, and returns its model and verdict."""
    exported = export.edn(history)
    text = "\n".join(exported.lines)
    found = catalog.parse_history(text.encode(), catalog.FormatOptions(model=exported.model))
    (verdict,) = check_all(found.history, found.judged_by)
    return found.format, verdict.valid


@pytest.mark.slow
@given(register_model_histories())
def test_an_exported_register_gets_the_same_verdict(history: History) -> None:
    parameters = {**history.header.guarantees["linearizability"], "failed_cas": "nothing"}
    history = History(Header(guarantees={"linearizability": parameters}), history.events)
    assume(not any(o.f == "append" for o in history.client) and history.client)
    # Leave out histories without a successful write, because the export may add one, which could change the verdict.
    assume(any(o.type == "ok" and o.f != "get" for o in history.client))
    (before,) = check_all(history, ["linearizability"])
    assume(before.reason != "no read succeeded")  # the export does not say that a read of nil means nothing
    assert again(history) == ("jepsen-edn", before.valid)


@pytest.mark.slow
@given(element_histories())
def test_an_exported_set_gets_the_same_verdict(history: History) -> None:
    events = [e for e in history.events if e.process not in ("nemesis", "probe") and e.f != "remove"]
    # Jepsen's files state no guarantee, so take the one that sunder assumes for them.
    parameters = dict(DATA_TYPES["set-full"].parameters)
    history = History(Header(guarantees={"set_full": parameters}), events)
    assume(history.client and not any(o.parent is not None for o in history.client))
    assume(all(o.invoke.value is not None for o in history.select("add")))
    keys = {o.key for o in history.client}
    assume(
        len(keys) == 1
        or all(o.value is not None for o in history.select("read", where=lambda o: o.type == "ok"))
    )
    (before,) = check_all(history, ["set_full"])
    assert again(history) == ("jepsen-edn", before.valid)


def test_only_several_keys_are_written_as_pairs() -> None:
    history = parse(
        """
        0 invoke put 1 key=x
        0 ok     put key=x
        1 invoke get key=y
        1 ok     get [7] key=y
        """,
        LINEARIZABLE,
    )
    assert lines(history)[-1] == '{:index 7 :time 3000000 :type :ok :process 1 :f :read :value ["y" 7]}'
    assert lines(history, "x")[-2:] == [
        "{:index 2 :time 0 :type :invoke :process 0 :f :write :value 1}",
        "{:index 3 :time 1000000 :type :ok :process 0 :f :write :value 1}",
    ]


def test_a_zero_that_was_never_written_is_still_an_anomaly() -> None:
    history = parse("0 invoke get key=x\n0 ok get [0] key=x", LINEARIZABLE)
    assert again(history) == ("jepsen-edn", Valid.INVALID)


def test_named_clients_get_numbers_and_new_ones_after_info() -> None:
    history = parse(
        """
        reader invoke get key=x
        reader info   get key=x
        reader invoke get key=x
        3      invoke put 1 key=x
        """,
        LINEARIZABLE,
    )
    assert [line.split()[7] for line in lines(history)[2:]] == ["5", "5", "6", "3"]


def test_nested_requests_are_not_exported() -> None:
    history = parse(
        """
        nemesis info phase "safety"
        0 invoke add 1 key=set
        0 invoke put 1 key=set context=[]
        0 ok     put key=set
        0 ok     add 1 key=set
        1 invoke read key=set final=true
        1 fail   read key=set error=refused
        """
    )
    assert [line.partition(":type ")[2] for line in lines(history)] == [
        ':info :process :nemesis :f :phase :value "safety"}',
        ":invoke :process 0 :f :add :value 1}",
        ":ok :process 0 :f :add :value 1}",
        ":invoke :process 1 :f :read :value nil :final? true}",
        ':fail :process 1 :f :read :value nil :final? true :error "refused"}',
    ]
    assert export.edn(history).model == "set-full"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("0 invoke get key=x\n0 ok get [1,2] key=x", "get (event 0) of key x returned 2 values"),
        ("0 invoke put 1 key=x ttl_seconds=2\n0 ok put key=x", "have a time to live"),
        ("0 invoke remove 1 key=x\n0 ok remove key=x", "do not support these operations: remove"),
        ("nemesis info phase safety", "the history has no client operations"),
    ],
)
def test_unsupported_histories_are_rejected(text: str, complaint: str) -> None:
    with pytest.raises(export.NotExportable, match=complaint.replace("(", r"\(").replace(")", r"\)")):
        export.edn(parse(text, LINEARIZABLE))


def test_an_unknown_key_is_reported_with_the_known_ones() -> None:
    history = parse("0 invoke put 1 key=x\n0 ok put key=x", LINEARIZABLE)
    with pytest.raises(export.NotExportable, match="there is no key 'y'; the keys are x"):
        export.edn(history, "y")


def test_lost_information_is_reported() -> None:
    parameters: dict[str, Any] = {"initial": 0, "failed_cas": "observes"}
    history = parse(
        "0 invoke cas [0,1] key=x\n0 fail cas [0,1] key=x", Header(guarantees={"linearizability": parameters})
    )
    first, second = export.edn(history).remarks
    assert "ignore a failed cas" in first
    assert "a write of the initial value 0" in second


@pytest.mark.parametrize(
    ("guarantees", "model"),
    [
        ({"counter": True}, "counter"),
        ({"counter": {"reads": "final"}}, "pn-counter"),
        ({"set_full": {"reads": "last"}}, "set"),
    ],
)
def test_the_model_follows_from_the_guarantee(guarantees: dict[str, Any], model: str) -> None:
    history = parse("0 invoke add 1 key=x\n0 ok add key=x", Header(guarantees=guarantees))
    assert export.edn(history).model == model


def test_numbers_and_strings_are_different_keys() -> None:
    history = parse(
        '0 invoke put 1 key=5\n0 ok put key=5\n0 invoke put 2 key="5"\n0 ok put key="5"', LINEARIZABLE
    )
    assert [":value 2" in line for line in lines(history, "5")[2:]] == [True, True]


def test_equal_ids_are_written_the_same_way() -> None:
    history = parse(
        "0 invoke put true key=x\n0 ok put key=x\n0 invoke get key=x\n0 ok get [1] key=x", LINEARIZABLE
    )
    assert again(history) == ("jepsen-edn", Valid.VALID)


def test_an_export_keeps_the_class_of_an_error() -> None:
    history = parse(
        """
        0 invoke put 1 key=x
        0 ok put 1 key=x
        0 invoke put 2 key=x
        0 info put 2 key=x error=E17 error_class=wrong-role
        """,
        LINEARIZABLE,
    )
    text = "\n".join(lines(history))
    for written, read in ((":wrong-role", "wrong-role"), ("[java.io.IOException]", "other")):
        found = catalog.parse_history(
            text.replace(":wrong-role", written).encode(), catalog.FormatOptions(model="cas-register")
        )
        assert [op.error_class for op in found.history.client if op.type == "info"] == [read]
