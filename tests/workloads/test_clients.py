"""Tests the clients of workloads with scripted answers: what they record, and what they write back."""

import asyncio
from typing import Any

import msgspec

from sunder.history.history import History
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.history.recorder import Recorder
from sunder.workloads import WORKLOADS, body
from sunder.workloads.body import Elements
from sunder.workloads.cart import Cart
from sunder.workloads.connection import Definite, Indefinite, Siblings, Value
from sunder.workloads.workload import Options, Requests, Workload


class Scripted:
    """Gives the next scripted answer for each kind of request, and records the requests."""

    node = "n1"

    def __init__(self, *answers: Siblings | Exception) -> None:
        self.answers = list(answers)
        self.asked: list[tuple[Any, ...]] = []

    def _answer(self, *asked: Any) -> Siblings:
        self.asked.append(asked)
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def get(self, key: str, *, r: int | None = None, pr: int | None = None) -> Siblings:
        return self._answer("get", key, r, pr)

    async def put(
        self,
        key: str,
        value: Value,
        *,
        context: str | None = None,
        w: int | None = None,
        pw: int | None = None,
        ttl_seconds: int | None = None,
    ) -> Siblings:
        more = (ttl_seconds,) if ttl_seconds else ()
        return self._answer("put", key, value, *((w, pw) if w or pw else ()), *more, context)

    async def delete(
        self, key: str, *, context: str | None, w: int | None = None, pw: int | None = None
    ) -> Siblings:
        return self._answer("delete", key, *((w, pw) if w or pw else ()), context)

    def close(self) -> None:
        pass


def perform(workload: Workload, connection: Scripted, *ops: Op, **requests: Any) -> History:
    """Lets one client perform these operations. Returns the history."""
    sink = MemoryJournal(Header())
    recorder = Recorder(sink, lambda: 0)
    client = workload.invoker(connection, 0, Options(requests=Requests(**requests)))

    async def main() -> None:
        for op in ops:
            recorder.complete(await client.invoke(recorder.invoke(client.prepare(op)), recorder))

    asyncio.run(main())
    return read_journal(sink.bytes())


def test_a_register_writes_with_the_context_of_its_last_answer() -> None:
    connection = Scripted(Siblings((1,), "c1"), Siblings((1, 7), "c2"), Siblings((), "c3", True))
    history = perform(
        WORKLOADS["register"],
        connection,
        Op(0, "invoke", "put", "k", 1),
        Op(0, "invoke", "get", "k"),
        Op(0, "invoke", "delete", "k", 3),
    )
    assert [c[-1] for c in connection.asked] == [None, None, "c2"]
    put, get, delete = history.operations
    assert (put.invoke.meta, put.meta["returned"]) == ({"context": []}, [1])
    assert get.value == [1, 7]
    assert (delete.invoke.meta["context"], delete.meta["returned"]) == ([1, 7], [])


def test_a_write_replaces_nothing_if_the_system_has_no_contexts() -> None:
    history = perform(
        WORKLOADS["register"],
        Scripted(Siblings((1,)), Siblings()),
        Op(0, "invoke", "get", "k"),
        Op(0, "invoke", "put", "k", 2),
    )
    assert history.operations[1].invoke.meta == {"context": []}


def test_a_delete_of_an_unread_key_becomes_a_read() -> None:
    history = perform(WORKLOADS["register"], Scripted(Siblings()), Op(0, "invoke", "delete", "k", 3))
    assert [(o.f, o.type, o.value) for o in history.operations] == [("get", "ok", [])]


def test_a_delete_without_contexts_needs_no_earlier_read() -> None:
    connection = Scripted(Siblings())
    perform(WORKLOADS["register"], connection, Op(0, "invoke", "delete", "k", 3), contexts=False)
    assert connection.asked == [("delete", "k", None)]


def test_the_history_has_no_quorum_and_no_lifetime_that_the_client_cannot_send() -> None:
    put = Op(0, "invoke", "put", "k", 1, meta={"w": 3, "pw": 3, "ttl_seconds": 2})
    get = Op(0, "invoke", "get", "k", meta={"r": 3, "pr": 3})
    connection = Scripted(Siblings(), Siblings())
    history = perform(WORKLOADS["deletes"], connection, put, get, keywords={"put": ("w",), "get": ()})
    assert [op.invoke.meta for op in history.operations] == [{"w": 3, "context": []}, {}]


def test_a_write_without_an_answer_is_info_and_a_refused_one_is_fail() -> None:
    history = perform(WORKLOADS["register"], Scripted(Indefinite("silence")), Op(0, "invoke", "put", "k", 1))
    assert [(o.type, o.complete and o.complete.error) for o in history.operations] == [("info", "silence")]
    history = perform(WORKLOADS["register"], Scripted(Definite("refused")), Op(0, "invoke", "put", "k", 1))
    assert [o.type for o in history.operations] == ["fail"]


def test_an_unanswered_read_is_fail_because_it_changed_nothing() -> None:
    history = perform(WORKLOADS["register"], Scripted(Indefinite("silence")), Op(0, "invoke", "get", "k"))
    assert [o.type for o in history.operations] == ["fail"]


def test_a_session_uses_the_requested_contexts_and_quorums() -> None:
    one, two = Siblings((1,), "c1"), Siblings((2,), "c2")
    connection = Scripted(one, two, Siblings(), Siblings(), Siblings())
    history = perform(
        WORKLOADS["sessions"],
        connection,
        Op(0, "invoke", "get", "k", meta={"r": 3, "pr": 3}),
        Op(0, "invoke", "get", "k"),
        Op(0, "invoke", "put", "k", 3, meta={"w": 1, "pw": 1, "back": 1}),
        Op(0, "invoke", "put", "k", 4, meta={"back": 3}),
        Op(0, "invoke", "delete", "k", 5, meta={"w": 3, "pw": 3, "back": 2}),
    )
    assert connection.asked == [
        ("get", "k", 3, 3),
        ("get", "k", None, None),
        ("put", "k", 3, 1, 1, "c1"),
        ("put", "k", 4, None),
        ("delete", "k", 3, 3, "c2"),
    ]
    assert [o.invoke.meta.get("context") for o in history.operations] == [None, None, [1], [], [2]]


def test_a_final_read_asks_all_primary_replicas() -> None:
    connection = Scripted(Siblings())
    perform(WORKLOADS["register"], connection, Op(0, "invoke", "get", "k", meta={"final": True}))
    assert connection.asked == [("get", "k", 3, 3)]


def test_an_add_to_the_set_records_its_requests_and_merges_siblings() -> None:
    siblings = Siblings((body.encode(Elements(1, [1, 2])), body.encode(Elements(3, [3]))), "c")
    connection = Scripted(siblings, Siblings())
    history = perform(WORKLOADS["set"], connection, Op(0, "invoke", "add", "set", 9))
    assert [(o.f, o.type, o.parent) for o in history.operations] == [
        ("add", "ok", None),
        ("get", "ok", 0),
        ("put", "ok", 0),
    ]
    assert history.operations[2].invoke.meta["context"] == [1, 3]
    assert msgspec.json.decode(connection.asked[1][2], type=Elements).elements == [1, 2, 3, 9]


def test_the_outcome_of_an_add_follows_from_its_requests() -> None:
    history = perform(
        WORKLOADS["set"], Scripted(Siblings(), Indefinite("silence")), Op(0, "invoke", "add", "set", 9)
    )
    assert [o.type for o in history.operations] == ["info", "ok", "info"]
    history = perform(WORKLOADS["set"], Scripted(Indefinite("silence")), Op(0, "invoke", "add", "set", 9))
    assert [o.type for o in history.operations] == ["fail", "fail"]


def cart(id: int, added: list[int], removed: list[int]) -> str:
    return body.encode(Cart(id, added, removed))


def test_an_item_removed_in_one_sibling_stays_removed() -> None:
    siblings = Siblings((cart(1, [1, 2], [2]), cart(2, [1, 2, 3], [])), "c")
    history = perform(WORKLOADS["cart"], Scripted(siblings), Op(0, "invoke", "read", "cart0"))
    assert history.operations[0].value == [1, 3]


def test_a_remove_records_whether_the_item_was_there() -> None:
    connection = Scripted(Siblings((cart(1, [1], []),), "c"), Siblings(), Siblings())
    history = perform(
        WORKLOADS["cart"],
        connection,
        Op(0, "invoke", "remove", "cart0", 1, meta={"id": 5}),
        Op(0, "invoke", "remove", "cart0", 8, meta={"id": 6}),
    )
    outer = [o for o in history.operations if o.parent is None]
    assert [o.meta["observed"] for o in outer] == [True, False]
    assert msgspec.json.decode(connection.asked[1][2], type=Cart) == Cart(5, [1], [1])
    assert [o.f for o in history.operations if o.parent == outer[1].index] == ["get"]
