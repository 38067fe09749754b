"""A history from another tool is judged in the one reading that fits. If several fit, an option decides."""

import gzip
import json
from pathlib import Path
from typing import Any

import pytest
from commands import printed, refused

import sunder
from sunder.harness.common import exits

Call = tuple[str, Any, Any]


def events(*calls: Call) -> list[dict[str, Any]]:
    """Returns the events of calls that follow each other. Each call is (f, request, answer)."""
    return [
        {"process": 0, "type": kind, "f": f, "value": value}
        for f, asked, answer in calls
        for kind, value in (("invoke", asked), ("ok", answer))
    ]


def write(value: Any) -> Call:
    return "write", value, value


def add(amount: int) -> Call:
    return "add", amount, amount


def read(answer: Any, asked: Any = None) -> Call:
    return "read", asked, answer


@pytest.mark.parametrize(
    ("key", "value", "asked"),
    [
        ("key", "value", {"key": "a"}),
        ("k", "v", {"k": "a", "v": None}),
        ("account", "balance", {"account": "a"}),
        ("key", "val", None),
        ("key", "value", {"key": None, "value": None}),
        ("register", "value", "a"),
    ],
)
def test_a_map_may_name_the_key_and_the_value(key: str, value: str, asked: Any) -> None:
    writes = [write({key: name, value: number}) for name, number in (("a", 1), ("a", 2), ("b", 3))]
    assert sunder.check(events(*writes, read({key: "a", value: 2}, asked))).verdict == "valid"
    assert "Stale read: get of a" in sunder.check(events(*writes, read({key: "a", value: 1}, asked))).message


@pytest.mark.parametrize("change", [{"old": 1, "new": 2}, {"value": [1, 2]}, {"expected": 1, "value": 2}])
def test_a_cas_may_name_its_key_in_a_map(change: dict[str, Any]) -> None:
    cas = {"key": 7, **change}
    calls = [write({"key": 7, "value": 1}), ("cas", cas, cas)]
    assert [sunder.check(events(*calls, read(n, {"key": 7}))).verdict for n in (2, 1)] == ["valid", "invalid"]


def test_a_flag_in_an_answer_is_no_value() -> None:
    one, cas = {"key": "a", "value": 1}, {"key": "a", "from": 5, "to": 2}
    missing = read({"key": "b", "found": False}, {"key": "b"})
    calls = [write(one), ("cas", cas, {**cas, "applied": False}), missing, read(one, {"key": "a"})]
    assert sunder.check(events(*calls)).verdict == "valid"


def test_maps_whose_value_is_unclear_accuse_nobody() -> None:
    rows = [{"table": name, "colour": n, "size": n} for name, n in (("a", 1), ("b", 2))]
    result = sunder.check(events(*map(write, rows), read(rows[0], {"table": "a"})))
    assert result.verdict == "unknown"


def test_a_counter_that_was_read_as_zero_began_with_zero() -> None:
    message = sunder.check(events(read(0), add(3), add(2), read(7), read(7))).message
    assert "too high: read of counter c (event 6) returned 7, but all adds" in message


def test_no_initial_value_is_invented_to_explain_late_reads() -> None:
    counter = events(add(1), read(101), read(101))
    assert "use --initial" in sunder.check(counter).message
    assert [sunder.check(counter, initial=n).verdict for n in (100, 0)] == ["valid", "invalid"]
    register = events(write(1), read(99), read(99))
    assert "shows 99 although no client had written it" in sunder.check(register).message


def test_nil_from_a_counter_is_zero() -> None:
    assert sunder.check(events(read(None), add(3), read(3))).verdict == "valid"
    lost = events(add(3), read(3), read(None))
    assert "too low" in sunder.check(lost).message
    assert sunder.check(lost, nil_reads="failed").verdict == "valid"


@pytest.mark.parametrize(("last", "code"), [([6, 14], exits.VALID), ([10, 14], exits.INVALID)])
def test_one_option_says_what_operations_mean(tmp_path: Path, last: list[int], code: int) -> None:
    transfer = {"from": 0, "to": 1, "amount": 4}
    calls = [
        ("init", None, None),
        ("sum", None, [10, 10]),
        ("transfer", transfer, transfer),
        ("sum", None, last),
    ]
    file = tmp_path / "history.json"
    file.write_text(json.dumps(events(*calls)))
    assert "`--operations init=NAME,sum=NAME`" in " ".join(
        printed(["check", str(file)], exits.UNKNOWN).out.split()
    )
    printed(["check", "--operations", "sum=read,:init=ignore", str(file)], code)
    assert "--operations" in sunder.check(events(*calls)).message
    result = sunder.check(events(*calls), operations={"sum": "read", "init": "ignore"})
    assert "the operation :init" in result.checks[0].not_judged
    assert "unknown operation 'raed'" in refused(["check", "--operations", "sum=raed", str(file)])
    assert "takes pairs" in refused(["check", "--operations", "sum", str(file)])


def lines(last: int) -> list[str]:
    """Returns events as Jepsen prints them. The failed cas had no effect, so the register still holds 1."""
    return [
        "0\t:invoke\t:write\t[0 1]",
        "0\t:ok\t:write\t[0 1]",
        "1\t:invoke\t:read\t[0 nil]",
        '1\t:fail\t:read\t[0 nil]\t[:retry no leader: reply {\n  from: "n1"\n}\n]',
        ":nemesis\t:info\t:start\t{n1 stopped\nwith status 1}",
        "1\t:invoke\t:cas\t[0 [1 2]]",
        "1\t:fail\t:cas\t[0 [1 2]]\t:precondition",
        "0\t:invoke\t:read\t[0 nil]",
        f"0\t:ok\t:read\t[0 {last}]",
    ]


@pytest.mark.parametrize(("last", "code"), [(1, exits.VALID), (2, exits.INVALID)])
@pytest.mark.parametrize("name", ["history.txt", "jepsen.log"])
def test_a_compressed_store_of_current_jepsen_is_judged(
    tmp_path: Path, name: str, last: int, code: int
) -> None:
    text = "".join(f"{line}\n" for line in lines(last))
    if name == "jepsen.log":
        setup = "2026-03-02 10:00:00,000{GMT}\tINFO\t[jepsen test runner] jepsen.db: Setting up\n" * 1000
        prefix = "2026-03-02 10:00:01,000{GMT}\tINFO\t[jepsen worker 0] jepsen.print: "
        text = setup + "".join(f"{prefix}{line}\n" for line in lines(last))
    run = tmp_path / "store" / "test" / "1"
    run.mkdir(parents=True)
    (run / f"{name}.gz").write_bytes(gzip.compress(text.encode()))
    (run / "results.edn").write_text("{:valid? true :last-op {:process 0 :type :ok :f :read :value 1}}\n")
    (run.parent / "README.md").write_text("# Results\n\nEach operation has a :type.\n")
    for path in (run, tmp_path / "store"):
        out, err = printed(["check", "--json", str(path)], code)
        assert (len(out.splitlines()), "sunder:" in err) == (1, False)


def test_a_compressed_history_of_sunder_is_judged(tmp_path: Path) -> None:
    header = {"format": "sunder-history", "version": 1, "guarantees": {"linearizability": True}}
    ops = [
        {**each, "key": "x", "index": i}
        for i, each in enumerate(events(("put", 1, None), ("get", None, [2])))
    ]
    file = tmp_path / "history.jsonl.gz"
    file.write_bytes(gzip.compress("".join(f"{json.dumps(each)}\n" for each in (header, *ops)).encode()))
    assert "Phantom value" in sunder.check(file).message


def in_keys(field: str, last: int) -> list[dict[str, Any]]:
    """Returns writes of 1 and 2 to x, a write of 1 to y, and a read of x."""
    found = events(write(1), write(2), write(1), read(last))
    return [{**each, field: key} for each, key in zip(found, "xxxxyyxx", strict=True)]


@pytest.mark.parametrize("field", ["Key", "KEY", ":key"])
def test_the_key_may_be_spelt_in_any_case(field: str) -> None:
    assert [sunder.check(in_keys(field, last)).verdict for last in (2, 1)] == ["valid", "invalid"]


def test_the_key_may_be_only_in_the_completions() -> None:
    late = [{**each, "key": None} if each["type"] == "invoke" else each for each in in_keys("key", 1)]
    assert "Stale read: get of x" in sunder.check(late).message


@pytest.mark.parametrize("field", ["k", "objectId", "register_name", "fach"])
@pytest.mark.parametrize("last", [1, 2])
def test_a_field_that_may_be_the_key_decides_no_verdict(field: str, last: int) -> None:
    result = sunder.check(in_keys(field, last))
    assert result.verdict == "unknown" and f"whether the field :{field} is the key" in result.message


def test_a_field_of_a_porcupine_input_may_be_the_key(tmp_path: Path) -> None:
    calls = [("put", "x", 1), ("put", "y", 2), ("get", "x", 1)]
    rows = [
        {
            "ClientId": 0,
            "Input": {"Op": f, "Name": key, "Value": value},
            "Output": value,
            "Call": 2 * i,
            "Return": 2 * i + 1,
        }
        for i, (f, key, value) in enumerate(calls)
    ]
    (file := tmp_path / "history.json").write_text(json.dumps(rows))
    assert "whether the field :Name is the key" in sunder.check(file).message


@pytest.mark.parametrize(
    ("field", "values"), [("host", "aabbbbaa"), ("attempt", "11221111"), ("id", "11223344")]
)
def test_a_field_that_cannot_be_the_key_changes_no_verdict(field: str, values: str) -> None:
    def check(last: int) -> str:
        found = events(write(1), write(2), read(2), read(last))
        return sunder.check(
            [{**each, field: value} for each, value in zip(found, values, strict=True)]
        ).verdict

    assert (check(2), check(1)) == ("valid", "invalid")


def in_two_logs(field: str, form: Any) -> list[dict[str, Any]]:
    """Returns the log of a writer, and then that of a client which has read between its two writes."""
    found = [*events(write(1), write(2)), *({**each, "process": 1} for each in events(read(1)))]
    return [{**each, field: form(second)} for each, second in zip(found, (1, 2, 5, 6, 3, 4), strict=True)]


@pytest.mark.parametrize(
    ("field", "form"),
    [
        ("Time", int),
        ("time", str),
        ("time", lambda second: 1.7e12 + second),
        ("time", lambda second: second // 2 if second % 2 == 0 else second / 2),
        ("time", "10:00:0{}.5".format),
        ("TIME", "2026-01-05 10:00:0{}.123456789 +0000 UTC".format),
    ],
)
def test_the_time_may_have_any_case_and_many_forms(field: str, form: Any) -> None:
    assert sunder.check(in_two_logs(field, form)).verdict == "valid"


@pytest.mark.parametrize(
    ("field", "form"), [("ts", int), ("wallNs", int), ("zeit", "2026-01-05T10:00:0{}Z".format)]
)
def test_a_field_that_may_be_the_time_decides_no_verdict(field: str, form: Any) -> None:
    result = sunder.check(in_two_logs(field, form))
    assert result.verdict == "unknown" and f"whether the field :{field} is the time" in result.message


def test_logs_of_clients_with_unreadable_times_are_refused() -> None:
    with pytest.raises(sunder.UsageError, match="cannot read it"):
        sunder.check(in_two_logs("time", "Jan 5 10:00:0{}".format))


def in_own_order(f: str, **flags: Any) -> list[dict[str, Any]]:
    """Returns two clients that each see their own element first, and both elements in the end."""
    calls = [(f, 1, 1), (f, 2, 2), read([1]), read([2]), (f, 3, 3), read([1, 2, 3]), read([1, 2, 3])]
    found = [{**each, "process": at // 2 % 2} for at, each in enumerate(events(*calls))]
    return [*found[:-4], *({**each, **flags} for each in found[-4:])]


def test_a_replicated_set_has_no_single_order_of_its_adds() -> None:
    assert sunder.check(in_own_order("broadcast")).verdict == "valid"
    assert sunder.check(in_own_order("add", **{"final?": True})).verdict == "valid"


def test_an_option_says_whether_a_set_of_an_unknown_tool_is_replicated() -> None:
    found = in_own_order("add")
    assert "`--model g-set`" in sunder.check(found).message
    assert [sunder.check(found, model=each).verdict for each in ("g-set", "set-full")] == ["valid", "invalid"]


def test_every_element_of_a_replicated_set_must_reach_every_node() -> None:
    found = in_own_order("broadcast", **{"final?": True})
    found[-3]["value"] = [1, 3]
    assert "Lost element: 2" in sunder.check(found).message
