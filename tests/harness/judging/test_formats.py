"""Files of each tool are recognised by their content, and get the right verdict."""

import json
import re
from pathlib import Path
from random import Random
from typing import Any

import pytest

from sunder.harness.common.errors import UsageError
from sunder.harness.judging.histories import check_history, parse_options, read_history
from sunder.history.formats import catalog
from sunder.history.history import Malformed


def judged(body: bytes | str, **options: Any) -> tuple[str, str, str]:
    """Returns the format, the model and the verdict."""
    found = catalog.parse_history(
        body.encode() if isinstance(body, str) else body, catalog.FormatOptions(**options)
    )
    result = check_history(found)
    assert result.reading is not None
    return result.reading.format, result.reading.model, str(result.verdict)


def events(*rows: tuple[int, str, str, Any]) -> str:
    """Returns JSON lines, as Jepsen and elle-cli write them."""
    keys = ("process", "type", "f", "value")
    return "\n".join(json.dumps(dict(zip(keys, row, strict=True))) for row in rows)


def calls(*rows: tuple[int, str, Any, Any]) -> str:
    """Returns operations that follow each other. Each is (process, f, request, answer)."""
    return events(*(e for p, f, asked, got in rows for e in ((p, "invoke", f, asked), (p, "ok", f, got))))


def logged(*lines: str) -> str:
    """Returns a log file with these lines, in the format that Jepsen has used since version 0.2."""
    return "".join(
        f"2026-02-03 04:05:{i:02},678{{GMT}}\tINFO\t[jepsen worker {line[0]}] jepsen.util: {line}\n"
        for i, line in enumerate(lines)
    )


def go(*rows: tuple[int, Any, int, Any, int]) -> str:
    keys = ("ClientId", "Input", "Call", "Output", "Return")
    return "\n".join(json.dumps(dict(zip(keys, row, strict=True))) for row in rows)


A1 = [["append", "a", 1]]
R0, R1 = [["r", "a", []]], [["r", "a", [1]]]
ASK = [["r", "a", None]]

TRANSACTIONS = {
    "an append disappears": (calls((0, "txn", A1, A1), (1, "txn", ASK, R0)), "invalid"),
    "a write disappears": (
        calls((0, "txn", [["w", "a", 1]], [["w", "a", 1]]), (1, "txn", ASK, ASK)),
        "invalid",
    ),
    "an append without an answer may be missing": (
        events((0, "invoke", "txn", A1), (0, "info", "txn", A1))
        + "\n"
        + calls((1, "txn", [["append", "a", 2]], [["append", "a", 2]]), (2, "txn", ASK, [["r", "a", [2]]])),
        "valid",
    ),
    "an append that was read disappears": (
        events((0, "invoke", "txn", A1), (0, "info", "txn", A1))
        + "\n"
        + calls((1, "txn", ASK, R1), (2, "txn", ASK, R0)),
        "invalid",
    ),
    "reads and writes that are transactions": (calls((0, "write", A1, A1), (1, "read", ASK, R0)), "invalid"),
    "no name, as in Elle's examples": (
        calls((0, "txn", A1, A1), (1, "txn", ASK, R1)).replace('"f": "txn", ', ""),
        "valid",
    ),
}

BANK = {
    "the total changes": (
        calls((0, "read", None, {"0": 5, "1": 10}), (0, "read", None, {"0": 5, "1": 15})),
        "invalid",
    ),
    "the total stays": (
        calls(
            (0, "read", None, {"0": 10, "1": 5}),
            (0, "transfer", {"from": 0, "to": 1, "amount": 5}, None),
            (0, "read", None, {"0": 5, "1": 10}),
        ),
        "valid",
    ),
    "an account is missing in one read": (
        calls((0, "read", None, {"0": 5, "1": 10}), (0, "read", None, {"0": 5})),
        "invalid",
    ),
    "a balance is negative": (
        calls((0, "read", None, {"0": -5, "1": 10}), (0, "read", None, {"0": 5, "1": 0})),
        "invalid",
    ),
}

QUEUE = {
    "taken twice": (calls((0, "enqueue", 1, 1), (1, "dequeue", None, 1), (1, "dequeue", None, 1)), "invalid"),
    "taken and then drained": (
        calls((0, "enqueue", 1, 1), (1, "dequeue", None, 1), (1, "drain", None, [1])),
        "invalid",
    ),
    "sent twice and taken twice": (
        calls((0, "enqueue", 1, 1), (0, "enqueue", 1, 1), (1, "dequeue", None, 1), (1, "dequeue", None, 1)),
        "valid",
    ),
    "never sent": (calls((0, "enqueue", 1, 1), (1, "drain", None, [1, 2])), "invalid"),
}


@pytest.mark.parametrize(
    ("model", "body", "verdict"),
    [
        pytest.param(model, *case, id=f"{model}: {name}")
        for model, cases in (("txn", TRANSACTIONS), ("bank", BANK), ("queue", QUEUE))
        for name, case in cases.items()
    ],
)
def test_a_history_gets_the_model_that_fits_and_the_right_verdict(
    model: str, body: str, verdict: str
) -> None:
    assert judged(body) == ("jepsen-json", model, verdict)
    array = "[" + body.replace("\n", ",\n") + "]"
    assert judged(array) == ("jepsen-json", model, verdict)


def test_set_and_get_are_the_operations_of_a_register() -> None:
    wrote = ((0, "set", 1, 1), (1, "get", None, 1))
    assert judged(calls(*wrote)) == ("jepsen-json", "register", "valid")
    assert judged(calls(*wrote, (1, "get", None, 2))) == ("jepsen-json", "register", "invalid")


def test_operations_without_a_model_may_have_any_values() -> None:
    assert judged(calls((0, "touch", 1, 1), (1, "get", None, 1))) == ("jepsen-json", "", "unknown")


def test_stricter_models_must_be_named() -> None:
    overdrawn = BANK["a balance is negative"][0]
    assert judged(overdrawn, model="bank-overdraft")[2] == "valid"
    swapped = calls(
        (0, "enqueue", 1, 1), (0, "enqueue", 2, 2), (1, "dequeue", None, 2), (1, "dequeue", None, 1)
    )
    assert judged(swapped)[2] == "valid"
    assert judged(swapped, model="fifo-queue")[2] == "invalid"


@pytest.mark.parametrize(
    ("written", "verdict"),
    [
        (":ok\t:write\t[3 1]", "valid"),
        (":info\t:write\t[3 1]\t:timeout", "valid"),
        (":fail\t:write\t[3 1]", "invalid"),
    ],
)
def test_logs_of_new_versions_of_jepsen_are_read(written: str, verdict: str) -> None:
    text = logged(
        "0\t:invoke\t:write\t[3 1]", f"0\t{written}", "1\t:invoke\t:read\t[3 nil]", "1\t:ok\t:read\t[3 1]"
    )
    noisy = "Some other line\n" + text + "2026-02-03 04:05:09,678{GMT}\tWARN\t[main] jepsen.core: done\n"
    for each in (text, text.replace("\n", "\r\n"), noisy):
        assert judged(each)[::2] == ("jepsen-log", verdict)


@pytest.mark.parametrize(
    "error", [":connection-refused", '[:refused "no route"]', '"broken pipe"', "{:cause :net}"]
)
@pytest.mark.parametrize(
    "prefix", ["INFO [2026-02-03 04:05:06,789] jepsen worker 1 - jepsen.util ", "INFO  jepsen.util - "]
)
def test_a_cas_that_failed_with_an_error_proves_nothing_about_the_register(prefix: str, error: str) -> None:
    """The cas expects 1, and the register holds 1. So the cas failed because of the error, not because of the value."""
    lines = [
        "0\t:invoke\t:write\t1", "0\t:ok\t:write\t1",
        "1\t:invoke\t:cas\t[1 2]", f"1\t:fail\t:cas\t[1 2]\t{error}",
        "0\t:invoke\t:read\tnil", "0\t:ok\t:read\t1",
    ]  # fmt: skip
    assert judged("".join(f"{prefix}{line}\n" for line in lines))[2] == "valid"


def test_porcupines_own_store_is_judged() -> None:
    rows = [
        (0, {"op": 1, "key": "x", "value": "1"}, 0, {"value": ""}, 10),
        (1, {"op": 0, "key": "x", "value": ""}, 20, {"value": ""}, 30),
    ]
    assert judged(go(*rows)) == ("porcupine-json", "kv", "invalid")
    assert judged(go(rows[1])) == ("porcupine-json", "register", "unknown")  # a missing key reads as ""


def test_porcupines_register_is_judged() -> None:
    read, write = {"Op": True, "Value": 0}, {"Op": False, "Value": 5}
    # Each operation begins at the moment at which the previous one ended.
    for found, verdict in (((0, 5), "valid"), ((0, 0, 0), "invalid"), ((7,), "unknown")):
        rows = [(1, read, 0, found[0], 10), (1, write, 10, 0, 20)]
        rows += [(1, read, 20 + 10 * i, each, 30 + 10 * i) for i, each in enumerate(found[1:])]
        assert judged(go(*rows)) == ("porcupine-json", "kv", verdict)


DBCOP = """[{"committed": true, "events": [
    {"Read": {"variable": %d, "version": null}}, {"Write": {"variable": %d, "version": 1}}]}]"""
OLD_DBCOP = """[{"success": true, "events": [
    {"write": false, "variable": %d, "value": 0, "success": true},
    {"write": true, "variable": %d, "value": 1, "success": true}]}]"""
SKEW = {
    "plume": ("r(0,0,0,0)\nw(1,1,0,0)\nr(1,0,1,1)\nw(0,1,1,1)\n", "plume"),
    "awdit": ("r 0 0\nw 1 1\n=====\nr 1 0\nw 0 1\n", "awdit"),
    "dbcop": ("// a comment\n[x==? y:=1]\n---\n[y==? x:=1]\n", "dbcop"),
    "dbcop-json": (f"[{DBCOP % (0, 1)}, {DBCOP % (1, 0)}]", "dbcop-json"),
    "dbcop of 2019": (f'{{"info": "", "data": [{OLD_DBCOP % (0, 1)}, {OLD_DBCOP % (1, 0)}]}}', "dbcop-json"),
}


@pytest.mark.parametrize("name", SKEW)
def test_transactions_without_times_are_judged_by_session(name: str, tmp_path: Path) -> None:
    """Each history shows write skew, which snapshot isolation allows."""
    body, form = SKEW[name]
    assert judged(body) == (form, "txn", "invalid")
    file = tmp_path / "history"
    file.write_text(body)
    options = parse_options(isolation="snapshot-isolation")
    weaker = read_history(file, options)
    assert check_history(weaker).verdict == "valid"
    with pytest.raises(UsageError, match="does not say when transactions began"):
        read_history(file, parse_options(isolation="strict-serializable"))


@pytest.mark.parametrize(
    ("body", "verdict"),
    [
        ("w 0 0\n-----\nw 0 1\n=====\nr 0 1\n-----\nr 0 0\n", "invalid"),  # a session reads 1, then 0
        ("w 0 1\n=====\nr 0 1\n=====\nr 0 0\n", "valid"),  # valid if the second session ran last
        ("w(1,1,0,0)\nr(1,1,1,1)\nw(1,2,0,-1)\nr(1,2,2,2)\n", "invalid"),  # an aborted write is read
        ("w(0,1,0,0)\nr(0,2,1,1)\n", "invalid"),  # there is no write of 2
        ("[x:=1]!\n[y:=1]\n[x==? y==1]\n", "valid"),
        ("[x:=1]!\n[y:=1]\n[x==?]\n", "unknown"),  # no write was read
        ("[x:=1]!\n[x==1]\n", "invalid"),
    ],
)
def test_sessions_keep_their_order_and_aborted_writes_stay_hidden(body: str, verdict: str) -> None:
    assert judged(body)[2] == verdict


@pytest.mark.parametrize(
    ("body", "line"),
    [("w(1,1,0,0)\nw(1,2,0)\n", 2), ("w 0 1\nr 0 1\nx 0 1\n", 3), ("[x:=1]\n[x:=1 y]\n", 2)],
)
def test_a_line_in_another_format_is_refused(body: str, line: int) -> None:
    with pytest.raises(Malformed, match=f"line {line}: this is not a"):
        catalog.parse_history(body.encode())


KAFKA = """{:process 0 :type :invoke :f :txn :value [[:send 3 1] [:send 4 2] [:poll]]}
{:process 0 :type :ok :f :txn :value [[:send 3 [0 1]] [:send 4 [0 2]] [:poll {}]]}
{:process 0 :type :invoke :f :send :value [[:send 3 3]]}
{:process 0 :type :ok :f :send :value [[:send 3 [2 3]]]}
{:process 0 :type :invoke :f :crash :value nil}
{:process 0 :type :info :f :crash :value nil}
{:process 1 :type :invoke :f :assign :value [3 4]}
{:process 1 :type :ok :f :assign :value [3 4]}
{:process 1 :type :invoke :f :poll :value [[:poll]]}
{:process 1 :type :ok :f :poll :value [[:poll {3 [[0 1] [2 3]] 4 [[0 2]]}]]}
"""


def test_jepsens_kafka_workload_is_judged_as_a_log() -> None:
    assert judged(KAFKA) == ("jepsen-edn", "log", "valid")
    assert judged(KAFKA.replace("[0 1] [2 3]", "[2 3]"))[2] == "invalid"  # lost
    assert judged(KAFKA.replace("[0 1] [2 3]", "[2 3] [0 1]"))[2] == "invalid"  # reordered
    assert judged(KAFKA.replace("[0 1] [2 3]", "[0 1] [2 9]"))[2] == "invalid"  # invented


@pytest.mark.parametrize("f", ["txn", "send"])
def test_records_that_were_sent_together_keep_their_order(f: str) -> None:
    for first, second, verdict in ((0, 1, "valid"), (1, 0, "invalid")):
        sent = [["send", 3, [first, 1]], ["send", 3, [second, 2]]]
        polled = {"3": sorted([[first, 1], [second, 2]])}
        rows = calls(
            (0, f, [["send", 3, 1], ["send", 3, 2]], sent), (1, "poll", [["poll"]], [["poll", polled]])
        )
        assert judged(rows) == ("jepsen-json", "log", verdict)


def test_jepsens_test_of_write_skew_is_judged_by_pairs() -> None:
    rows = events(
        *(
            (p, kind, "insert", [7, [1, None] if p else [None, 2]])
            for kind in ("invoke", "ok")
            for p in (0, 1)
        )
    )
    assert judged(rows) == ("jepsen-json", "write-skew", "invalid")
    refused = rows.rpartition("ok")
    assert judged("fail".join((refused[0], refused[2])))[2] == "valid"


@pytest.mark.parametrize(
    ("body", "model"),
    [
        (BANK["the total stays"][0], "register"),
        (calls((0, "read", None, {"0": 5})), "register"),
        (calls((0, "txn", A1, A1)), "register"),
        (calls((0, "write", 1, 1), (0, "read", None, [1, 2, 3])), "register"),
        (calls((0, "write", 1, 1), (0, "read", None, 1)), "txn"),
        (calls((0, "write", 1, 1), (0, "read", None, 1)), "bank"),
        (calls((0, "add", 1, 1), (0, "read", None, [1])), "counter"),
    ],
)
def test_a_model_that_does_not_fit_the_values_is_refused(body: str, model: str) -> None:
    with pytest.raises(Malformed):
        judged(body, model=model)
    assert judged(body)[1] != model


BODIES = [
    *(body for cases in (TRANSACTIONS, BANK, QUEUE) for body, _ in cases.values()),
    *(body for body, _ in SKEW.values()),
    KAFKA,
    go(
        (0, {"op": 1, "key": "x", "value": "1"}, 0, {}, 10),
        (1, {"op": 0, "key": "x"}, 20, {"value": "1"}, 30),
    ),
]


@pytest.mark.slow
def test_a_damaged_history_is_judged_or_refused() -> None:
    random = Random(1)
    for body in BODIES * 12:
        words = re.findall(r"[\w.-]+|\s+|.", body)
        for _ in range(random.choice((1, 1, 2, 4))):
            at, other = (random.randrange(len(words)) for _ in range(2))
            words[at] = random.choice(
                (words[other], "", "[]", "{}", "null", "9" * 5000, "[[1]]", '"a"', "-1")
            )
        try:
            read = catalog.parse_history("".join(words).encode())
        except Malformed as problem:
            assert 0 < len(str(problem)) < 600
            continue
        result = check_history(read)
        assert result.verdict != "harness-error", (result.message, "".join(words))
