"""Every failed operation is judged, explained by a fault that can cause it, or open. What never works again is broken."""

from contextlib import closing
from itertools import permutations
from pathlib import Path
from types import NoneType
from typing import Any

import pytest
from msgspec.structs import replace

from sunder.checkers.health.errors import Ledger, find_losers, find_read_broken_by_maintenance
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.recovery import judge_recovery
from sunder.checkers.running import run_checker
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Proof
from sunder.harness.judging.health_sample import HealthSample
from sunder.harness.judging.windows import judge_windows
from sunder.history.errors import CLIENT_EXITED, CLIENT_KILLED, UNCHANGED, UNREADABLE
from sunder.history.history import History
from sunder.history.journal import Journal
from sunder.history.op import Header, Op

NODES = ("n1", "n2", "n3")
HEADER = Header(
    nodes=NODES,
    keeps_books=True,
    has_quorums=False,
    known_errors=("too many", "Oom: 7 bytes are missing", "code E18"),
    config={"concurrency": 3, "recovery_time": "10s"},
)
FORMED = {"writer": "n1", "saw": NODES}
REFUSED = "no connection: ConnectionRefusedError"


def pair(at: float, process: Any, f: str, outcome: Any = "ok", value: Any = None, **fields: Any) -> list[Op]:
    return [Op(process, each, f, value=value, time=int(at * 1e9), **fields) for each in ("invoke", outcome)]


def ask(
    at: float, error: str = "", f: str = "get", client: int = 0, outcome: str = "fail", **more: Any
) -> list[Op]:
    return pair(
        at, client, f, outcome if error else "ok", error=error or None, node=NODES[client % 3], **more
    )


def opened(at: float) -> list[Op]:
    return pair(at, 0, "watch", node="n1", meta={"opened": True})


def fault(at: float, f: str, family: str = "", outcome: str = "ok", **about: Any) -> list[Op]:
    return pair(at, "nemesis", f, outcome, about, meta={"family": family or f})


def heal(at: float, f: str, family: str = "kill", **about: Any) -> list[Op]:
    return pair(at, "nemesis", f, value=about, meta={"family": family, "heal": True})


def observe(at: float, f: str, value: Any) -> list[Op]:
    return pair(at, "probe", f, value=value)


def tell(*steps: list[Op], formed: Any = FORMED, **header: Any) -> History:
    begun = [observe(0, "formation", formed), *(ask(0, f=f) for f in ("get", "put", "cas"))]
    return History(replace(HEADER, **header), [event for step in (*begun, *steps) for event in step])


KILL, RESTART = fault(1, "kill", nodes=["n3"]), heal(2, "restart", nodes=["n3"])
KILL_TWO = fault(1, "kill", nodes=["n2", "n3"])
KILL_CLIENT = fault(1, "kill-clients", "client", clients=[0])
PAUSE_CLIENT = fault(1, "pause-clients", "client", clients=[1])
SETTLE = heal(3, "settle", "settle")
EXITED = {"node": "n2", "how": "", "running_ns": 10**9, "at_ns": 2 * 10**9}
COMPACTED = observe(2, "maintenance", {"operation": "compact", "began_ns": 10**9})

SCENES = {
    "a read fails without a fault": ("open", [ask(1, "timeout")]),
    "a write gets no answer without a fault": ("open", [ask(1, "timeout", "put", outcome="info")]),
    "a write finds no connection without a fault": ("open", [ask(1, REFUSED, "put")]),
    "the client has a new number": ("open", [ask(1, "timeout", client=3)]),
    "a stream is quiet": ("judged", [ask(1, "the stream has delivered nothing new", "watch")]),
    "a stream delivers old changes before its end": (
        "kill",
        [opened(0), KILL, SETTLE, ask(4, f="watch"), ask(5, "closed", "watch")],
    ),
    "an old stream explains no timeout": (
        "open",
        [opened(0), KILL, SETTLE, ask(4, f="watch"), ask(5, "timeout", "watch")],
    ),
    "a later stream ends": ("open", [opened(0), KILL, SETTLE, opened(4), ask(5, "closed", "watch")]),
    "a write is refused": ("judged", [ask(1, "read only", "put")]),
    "a final reader tries again": ("judged", [pair(1, "reader", "get", "fail", error="timeout")]),
    "a final reader meets damage": ("open", [pair(1, "reader", "get", "fail", error="bad checksum")]),
    "a standby refuses": ("not yet served", [ask(1, "standby", client=1)]),
    "clients contend": ("conflict", [ask(1, "contention", "cas", outcome="info")]),
    "an aborted connection is no conflict": ("open", [ask(1, "Connection aborted", "cas", outcome="info")]),
    "two updates deadlock": ("conflict", [ask(1, "Deadlock found", "put", outcome="info")]),
    "advice to retry is no conflict": ("open", [ask(1, "internal error, retry", "put", outcome="info")]),
    "a garbled row is no conflict": ("open", [ask(1, "SerializationException", "cas", outcome="info")]),
    "a transaction has lost": ("conflict", [ask(1, "transaction aborted", "cas", outcome="info")]),
    "a poisoned lock is no conflict": ("open", [ask(1, "lock poisoned", "cas", outcome="info")]),
    "a known error hides no damage": ("open", [ask(1, "too many pages are corrupt")]),
    "a kill fills no disk": ("open", [KILL, ask(2, "database space exceeded")]),
    "an aftermath garbles nothing": ("open", [KILL, RESTART, ask(3), ask(4, "invalid character")]),
    "a node serves only other clients": ("open", [pair(1, 1, "get", "fail", error="full", node="n1")]),
    "the client is served later": ("not yet served", [ask(1, "warming up", client=1), ask(2, client=1)]),
    "damage is no conflict": ("open", [ask(1, "checksum mismatch, aborting", "put", outcome="info")]),
    "a refusal speaks of damage": ("open", [ask(1, "index is corrupt", "put")]),
    "a node only verifies its files": ("kill", [KILL, ask(2, "verifying checksums")]),
    "no fault explains a bug": ("open", [KILL, ask(2, "500 NullPointerException")]),
    "the class counts, not the text": ("open", [KILL, ask(2, "timeout", error_class="bug")]),
    "a class explains any text": ("kill", [KILL, RESTART, ask(3), ask(4, "E17", error_class="unavailable")]),
    "the class `other` is a class": ("open", [KILL, RESTART, ask(3), ask(4, "timeout", error_class="other")]),
    "a known error hides no classified damage": ("open", [ask(1, "too many pages", error_class="damage")]),
    "the user knows the whole text of a damage": (
        "known",
        [ask(1, "Oom: 90 bytes are missing", error_class="damage")],
    ),
    "the user knows the code of a damage": ("known", [ask(1, "code E18", error_class="damage")]),
    "a known code hides no other": ("open", [ask(1, "code E19", error_class="damage")]),
    "a node passes on a refusal": ("kill", [KILL, ask(2, "no leader: Connection refused")]),
    "a node never takes a write": ("open", [ask(1, "status 500", "put", 1, "info")]),
    "a replica never takes a write": ("not yet served", [ask(1, "READONLY", "put", 1, "info")]),
    "a plain read has no conflicts": ("open", [ask(1, "please retry")]),
    "a plain read meets no deadlock": ("open", [ask(1, "Deadlock found")]),
    "the fault comes later": ("open", [ask(0.5, "timeout"), KILL]),
    "the fault was refused": ("open", [fault(1, "kill", outcome="fail"), ask(2, "timeout")]),
    "the fault lasts": ("kill", [KILL, ask(50), ask(60, "timeout")]),
    "another heal does not end it": ("kill", [KILL, heal(2, "resume"), ask(50), ask(60, "timeout")]),
    "one of two nodes is still dead": ("kill", [KILL_TWO, RESTART, ask(50), ask(60, "timeout")]),
    "an election follows the heal": ("kill", [KILL, RESTART, ask(11), ask(11.5, "timeout")]),
    "the aftermath is over": ("open", [KILL, RESTART, ask(13), ask(14, "timeout")]),
    "an instant fault has an aftermath": (
        "own",
        [fault(1, "custom", "own", instant=True), ask(9), ask(9, "x")],
    ),
    "an instant fault needs no heal": (
        "open",
        [fault(1, "custom", "own", instant=True), ask(12), ask(12, "x")],
    ),
    "the round has settled": ("open", [KILL, RESTART, SETTLE, ask(4), ask(5, "timeout")]),
    "the connection is older than the fault": ("kill", [KILL, RESTART, SETTLE, ask(50, "reset")]),
    "a short fault lies inside a long one": (
        "kill",
        [KILL, fault(2, "pause"), heal(3, "resume"), ask(50), ask(60, "x")],
    ),
    "a spared node refuses connections": ("open", [KILL, ask(2, REFUSED)]),
    "the victim refuses connections": ("kill", [fault(1, "kill", nodes=["n1"]), ask(2, REFUSED)]),
    "a node without a majority refuses connections": ("kill", [KILL_TWO, ask(2, REFUSED)]),
    "a kill corrupts nothing": ("open", [KILL, ask(2, "bad checksum")]),
    "damage outlasts its round": (
        "rot",
        [fault(1, "rot", nodes=["n3"]), SETTLE, ask(50), ask(60, "bad checksum")],
    ),
    "no fault makes a client exit": ("open", [KILL, ask(2, CLIENT_EXITED, "put")]),
    "no fault makes an answer unreadable": ("open", [KILL, ask(2, f"TypeError; {UNREADABLE}")]),
    "a dead node has not answered": ("kill", [KILL, ask(2, UNREADABLE, client=2)]),
    "a paused node may have answered": (
        "open",
        [fault(1, "pause", nodes=["n3"]), ask(2, UNREADABLE, client=2)],
    ),
    "a restarted node has answered": ("open", [KILL, RESTART, ask(3, UNREADABLE, client=2)]),
    "a settled node has answered": ("open", [KILL, SETTLE, ask(4, UNREADABLE, client=2)]),
    "the user knows the error": ("known", [ask(1, "429 too many requests")]),
    "a kill of a node kills no client": ("open", [KILL, ask(2, CLIENT_KILLED)]),
    "the client was killed": ("client", [KILL_CLIENT, ask(2, CLIENT_KILLED)]),
    "its idle process is found dead later": ("client", [KILL_CLIENT, SETTLE, ask(4), ask(5, CLIENT_KILLED)]),
    "its kill explains no later timeout": ("open", [KILL_CLIENT, SETTLE, ask(4), ask(5, "timeout")]),
    "another client was killed": ("open", [KILL_CLIENT, ask(1, client=1), ask(2, CLIENT_KILLED, client=1)]),
    "a pause kills no client": ("open", [PAUSE_CLIENT, ask(1, client=1), ask(2, CLIENT_KILLED, client=1)]),
    "another client is paused": ("open", [PAUSE_CLIENT, ask(2, "timeout")]),
    "a paused client may hold locks": ("client", [PAUSE_CLIENT, ask(2, "timeout", "cas", outcome="info")]),
    "its node is cut off": (
        "client",
        [fault(1, "cut-off-clients", "client", nodes=["n1"]), ask(2, "timeout")],
    ),
    "another node is cut off": (
        "open",
        [fault(1, "cut-off-clients", "client", nodes=["n2"]), ask(2, "timeout")],
    ),
    "a node has exited": ("exit", [ask(3), ask(4, "timeout"), observe(9, "processes", {"exits": [EXITED]})]),
    "maintenance runs": ("maintenance", [COMPACTED, ask(3), ask(4, "timeout")]),
    "maintenance is long over": ("open", [COMPACTED, ask(13), ask(14, "timeout")]),
}


@pytest.mark.parametrize("name", SCENES)
def test_a_failure_is_booked_in_one_account(name: str) -> None:
    account, steps = SCENES[name]
    ledger = Ledger(tell(*steps))
    assert ledger.sum_accounts() == {account: 1}
    assert ledger.prove(Scope(3, "operations")).is_met is (account != "open")


def test_frequent_timeouts_hide_no_rare_error_of_another_class() -> None:
    timeouts = [ask(1, f"timeout in {word}") for word in "abcdefghijkl" * 2]
    ledger = Ledger(tell(*timeouts, ask(2, "the index is odd"), ask(3, "checksum mismatch")))
    assert "checksum mismatch" in ledger.prove(Scope(3, "operations")).text
    assert [*dict.fromkeys(each["error_class"] for each in ledger.list_frequent())] == [
        "damage",
        "timeout",
        "other",
    ]


@pytest.mark.parametrize(
    "error", ["NullPointerException", "page 7 is corrupt", "invalid payload", "data is gone"]
)
def test_neither_a_partition_nor_the_election_after_it_explains_a_defect(error: str) -> None:
    partition, healed = fault(1, "partition", nodes=["n1"]), heal(3, "heal", "partition")
    history = tell(
        partition, ask(2, error), ask(2, "timeout"), healed, ask(4), ask(5, error), ask(5, "no leader")
    )
    assert Ledger(history).sum_accounts() == {"partition": 2, "open": 2}


@pytest.mark.parametrize(
    ("known", "error", "account"),
    [
        ("bad checksum", "page 7 has a bad checksum", "known"),
        ("bad checksum", "page 7 is corrupt", "open"),
        ("page 7", "page 7 has a bad checksum", "open"),
        ("request 1 got status 507", "request 2 got status 507", "known"),
        ("request 1 got status 503", "request 2 got status 507", "open"),
        ("got status 507 x1", "got status 507 x2", "open"),
    ],
)
def test_a_known_error_hides_a_defect_only_if_it_names_that_defect(
    known: str, error: str, account: str
) -> None:
    assert Ledger(tell(ask(1, error), known_errors=(known,))).sum_accounts() == {account: 1}


def test_a_single_client_has_no_conflicts() -> None:
    history = tell(ask(1, "contention", "cas", outcome="info"), config={"concurrency": 1})
    assert Ledger(history).sum_accounts() == {"open": 1}


@pytest.mark.parametrize(("is_direct", "account"), [(True, "kill"), (False, "open")])
def test_a_dead_node_explains_an_unreadable_answer_only_if_no_other_can_have_sent_it(
    is_direct: bool, account: str
) -> None:
    steps = KILL, ask(2, UNREADABLE, client=2), observe(9, "connections", {"direct": is_direct})
    assert Ledger(tell(*steps, simulated=False)).sum_accounts() == {account: 1}


def test_a_series_of_refusals_needs_a_fault_or_a_role() -> None:
    def book(error: str, *before: list[Op]) -> dict[str, int]:
        return Ledger(tell(*before, *(ask(at, error, "put") for at in range(3, 9)))).sum_accounts()

    assert book("status 500") == {"judged": 4, "open": 2}
    assert book("status 500", KILL) == book("read only") == {"judged": 6}


@pytest.mark.parametrize(
    ("between", "accounts"),
    [
        (ask(3, f="put"), {"judged": 8}),
        (ask(3, f="get"), {"judged": 4, "open": 4}),
        (ask(3, f="put", client=1), {"judged": 4, "open": 4}),
    ],
    ids=["its own write", "its own read", "the write of another client"],
)
def test_only_a_write_of_the_same_client_ends_a_series_of_refusals(
    between: list[Op], accounts: dict[str, int]
) -> None:
    refusals = [ask(3, "status 500", "put")] * 4
    assert Ledger(tell(*refusals, between, *refusals)).sum_accounts() == accounts


def test_a_conditional_write_loses_a_race_only_to_a_rival() -> None:
    def book(rival: list[Op]) -> dict[str, int]:
        race = [*rival[:1], *ask(3, "outdated", "put", error_class="lost-race"), *rival[1:]]
        return Ledger(tell(*[race] * 6, ask(3, UNCHANGED, "put"))).sum_accounts()

    assert book(ask(3, f="put", client=1)) == {"judged": 7}
    assert book([]) == book(ask(3, f="get", client=1)) == {"judged": 5, "open": 2}


def test_a_rival_may_begin_later_but_not_after_the_failure() -> None:
    begin, end = ask(3, "outdated", "put", outcome="info", error_class="lost-race")
    rival, served = ask(3, f="put", client=1), ask(1, f="put")
    assert Ledger(tell(served, [begin, *rival, end])).sum_accounts() == {"conflict": 1}
    assert Ledger(tell(served, [begin, end, *rival])).sum_accounts() == {"open": 1}


def test_a_read_loses_its_paxos_round_only_to_a_rival() -> None:
    begin, end = ask(3, "preempted", "get", error_class="lost-race")
    rival, served = ask(3, f="get", client=1), ask(1, f="get")
    assert Ledger(tell(served, [begin, *rival, end])).sum_accounts() == {"conflict": 1}
    assert Ledger(tell(served, [begin, end, *rival])).sum_accounts() == {"open": 1}


def test_a_standby_may_refuse_until_it_has_served() -> None:
    formed = {"writer": "n1", "saw": ["n1"], "standbys": ["n2", "n3"]}
    refusal, takeover = ask(1, "status 500", client=1), pair(1, 2, "get", node="n2")
    assert Ledger(tell(refusal, takeover, formed=formed)).sum_accounts() == {"not yet served": 1}
    for before, error in (
        ([], "ReadTimeout"),
        ([], "EOF"),
        (takeover, "status 500"),
        (takeover, "timeout waiting for replica"),
    ):
        write = ask(2, error, "put", client=1, outcome="info")
        assert Ledger(tell(before, write, formed=formed)).sum_accounts() == {"open": 1}
    assert Ledger(tell(takeover, refusal, formed=formed)).sum_accounts() == {"open": 1}
    meanwhile = [takeover[0], *ask(1, "node is suspended", "put", client=1, outcome="info"), takeover[1]]
    assert Ledger(tell(meanwhile, formed=formed)).sum_accounts() == {"not yet served": 1}


def test_a_node_that_serves_must_read_every_key_in_the_end() -> None:
    def read(node: str, key: str, outcome: str = "ok", **more: Any) -> list[Op]:
        return pair(5, f"reader-{node}", "get", outcome, key=key, node=node, **more)

    tries = read("n1", "k0"), read("n2", "k0", "fail"), read("n2", "k0", "fail")
    assert Ledger(tell(*tries, read("n2", "k1"))).sum_accounts() == {"open": 2}
    assert Ledger(tell(*tries, read("n2", "k0"))).sum_accounts() == {"judged": 2}
    assert Ledger(tell(*tries)).sum_accounts() == {"judged": 2}

    served = read("n1", "k0"), read("n2", "k1")
    assert Ledger(tell(*served, tries[1])).sum_accounts() == {"judged": 1}
    assert Ledger(tell(KILL, *served, *tries)).sum_accounts() == {"judged": 2}
    assert Ledger(tell(*served, *tries, has_quorums=True)).sum_accounts() == {"judged": 2}
    for error in ("not the leader", "no connection", REFUSED):
        refusal = read("n2", "k0", "fail", error=error)
        assert Ledger(tell(*served, refusal, refusal)).sum_accounts() == {"judged": 2}


def test_a_failover_may_restart_a_node_if_the_nodes_have_roles() -> None:
    history = tell(KILL, ask(2, REFUSED), formed=FORMED | {"read_only": {"n2": "standby"}})
    assert Ledger(history).sum_accounts() == {"kill": 1}


def test_the_sample_of_a_long_run_gives_the_same_sums() -> None:
    calm = [ask(0.5) for _ in range(2_500)]
    later = [ask(4 + n / 1000, "timeout" if n in (0, 1, 700, 800) else "") for n in range(1_000)]
    history, sample = tell(*calm, KILL, RESTART, SETTLE, *later), HealthSample(HEADER)
    for op in history.operations:
        if op.process == 0:
            sample.add_operations([op])
        else:
            sample.add_harness_event(op.invoke)
            sample.add_harness_event(op.complete)
    assert Ledger(sample.excerpt()).sum_accounts() == Ledger(history).sum_accounts() == {"kill": 2, "open": 2}


@pytest.mark.parametrize("rival_ends_first", [True, False])
def test_the_sample_of_a_long_run_keeps_the_winner_of_a_race(rival_ends_first: bool) -> None:
    calm = [ask(0.5, f="put", client=1) for _ in range(2_500)]
    begin, end = ask(0.5, "outdated", "put", outcome="info", error_class="lost-race")
    call, answer = calm[0]
    race = [begin, call, answer, end] if rival_ends_first else [begin, call, end, answer]
    sample = HealthSample(HEADER)
    sample.add_operations(
        sorted(tell(*calm, race, [begin, end], *calm).client, key=lambda op: op.complete.index)
    )
    assert Ledger(sample.excerpt()).sum_accounts() == {"conflict": 1, "open": 1}


def refuse(until: int, error: str = "read only", clients: int = 3) -> list[list[Op]]:
    return [ask(at, error, "put", at % clients) for at in range(3, until + 1)]


FINAL = [Op("nemesis", "info", "phase", value="final")]
ZOMBIE = {"writer": "n1", "saw": ["n1", "n2"], "silent": {"n3": "timeout"}}
LATE = [pair(at, "late-1", "put", "fail", error="no such row", node="n1") for at in range(7, 30)]

STUCK_KEY = [
    pair(at, 0, "put", "fail" if at > 2 and key == "k0" else "ok", key=key, error="held", node=NODES[at % 3])
    for at in range(2, 14)
    for key in ("k0", "k1")
]

WIPE, FULL = fault(1, "wipe", nodes=["n3"]), fault(1, "fill-disk", "disk-full", nodes=["n3"])
FILE_ERROR = fault(1, "error-at-failpoint", "failpoint", nodes=["n3"], kills=False)
STARTED, SETTLE_OK = (
    heal(2, "restart", nodes=["n3"], before={"n3": "dead"}),
    heal(3, "settle", "settle", verified=True),
)

ENDINGS = {
    "one key takes no write again": ("broken", [KILL, RESTART, *STUCK_KEY, FINAL]),
    "the key is free at last": ("met", [KILL, RESTART, *STUCK_KEY, pair(15, 0, "put", key="k0"), FINAL]),
    "writes stop without a fault": ("broken", [*refuse(12), FINAL]),
    "writes fail for the whole recovery": ("broken", [KILL, RESTART, *refuse(12), FINAL]),
    "the recovery had time left": ("met", [KILL, RESTART, *refuse(11), FINAL]),
    "a write succeeds at last": ("met", [KILL, RESTART, *refuse(20), ask(21, f="put"), FINAL]),
    "one node was never asked": ("met", [KILL, RESTART, *refuse(20, clients=2), FINAL]),
    "one node was asked only before a success": (
        "met",
        [KILL, RESTART, *refuse(6), ask(6.5, f="put"), *refuse(20, clients=2)[4:], FINAL],
    ),
    "the condition is false": ("met", [KILL, RESTART, *refuse(20, UNCHANGED), FINAL]),
    "the client is broken": ("met", [KILL, RESTART, *refuse(20, CLIENT_EXITED), FINAL]),
    "only the new key fails": ("met", [KILL, RESTART, *refuse(6), *LATE, FINAL]),
    "the run was interrupted": ("met", [KILL, RESTART, *refuse(20)]),
    "the data was destroyed": ("open", [WIPE, RESTART, *refuse(20), FINAL]),
    "one key is stuck after a wipe": ("open", [WIPE, RESTART, *STUCK_KEY, FINAL]),
    "writes have worked since the wipe": (
        "broken",
        [WIPE, RESTART, SETTLE_OK, ask(3.5, f="put"), *refuse(20)[1:], FINAL],
    ),
    "read-only since a file error": ("open", [FILE_ERROR, *refuse(20), FINAL]),
    "hung since a file error": ("broken", [FILE_ERROR, *refuse(20, "timeout"), FINAL]),
    "read-only despite a restart": ("broken", [FILE_ERROR, STARTED, *refuse(20), FINAL]),
    "one key is stuck despite a restart": ("broken", [FILE_ERROR, STARTED, *STUCK_KEY, FINAL]),
    "stalled since a full disk": ("open", [FULL, *refuse(20, "timeout"), FINAL]),
    "stalled despite a restart": ("broken", [FULL, STARTED, *refuse(20, "timeout"), FINAL]),
    "a node still starts": (
        "met",
        [KILL, RESTART, *refuse(20), observe(21, "absent", {"n3": "starts"}), FINAL],
    ),
    "a node serves nothing": (
        "broken",
        [KILL, RESTART, FINAL, observe(40, "formation", ZOMBIE | {"waited_seconds": 30})],
    ),
    "an older sunder has not waited": ("met", [KILL, RESTART, FINAL, observe(40, "formation", ZOMBIE)]),
}


@pytest.mark.parametrize("name", ENDINGS)
def test_only_what_certainly_never_works_again_is_broken(name: str) -> None:
    status, steps = ENDINGS[name]
    history = tell(*steps)
    found = judge_recovery(history, Excuses(history))
    assert {Anomaly: "broken", Proof: "open", NoneType: "met"}[type(found)] == status


def test_a_failure_that_a_fault_may_explain_leaves_the_run_unknown_although_other_keys_work() -> None:
    last_read = ask(30, key="k1", meta={"final": True})
    verdict = run_checker("availability", tell(FILE_ERROR, *STUCK_KEY, FINAL, last_read))
    [reason] = (each.text for each in verdict.proofs if each.obligation == "availability" and not each.is_met)
    assert "no put of k0 succeeded" in reason and "`needs_restart: [file-error]`" in reason


@pytest.mark.parametrize(
    ("error", "other", "is_found"),
    [("server error", [], True), ("timeout", [], False), ("server error", KILL, False)],
)
def test_maintenance_may_delay_a_read_but_not_break_it(error: str, other: list[Op], is_found: bool) -> None:
    assert bool(find_read_broken_by_maintenance(tell(other, COMPACTED, ask(3, error)))) is is_found


def test_maintenance_may_break_a_write() -> None:
    history = tell(COMPACTED, ask(3, "server error", "put", outcome="info"))
    assert Ledger(history).sum_accounts() == {"maintenance": 1}
    assert find_read_broken_by_maintenance(history) is None


def test_a_short_run_in_windows_shows_a_key_that_never_recovers(tmp_path: Path) -> None:
    """`--fail-fast` once made this run valid, because a sample has too few operations of each key."""
    writes = [
        ask(at, "denied" if key == "k1" and at > 1 else "", "put", at % 3, key=key)
        for at in range(1, 20)
        for key in ("k0", "k1")
    ]
    header = replace(HEADER, windows=True, obligations=("availability",), guarantees={"availability": True})
    with closing(Journal(tmp_path / "history.jsonl.gz", header)) as journal:
        journal.extend(tell(*writes, [replace(FINAL[0], time=20 * 10**9)]).events)
    checks = judge_windows(journal.path).decision.checks
    assert [each.kind for check in checks for each in check.anomalies] == ["never-recovered"]


def test_the_first_of_the_most_frequent_open_errors_is_named() -> None:
    errors = ask(1, "rare"), ask(2, "status 500"), ask(3, "status 500"), ask(4, "odd")
    text = Ledger(tell(*errors)).prove(Scope(1, "operations")).text
    assert "at 2.0 s (event 10): status 500." in text


@pytest.mark.parametrize(("replaced", "accounts"), [([], {"client": 2}), ([6], {"client": 2, "open": 1})])
def test_a_kill_explains_one_death_of_its_client(replaced: list[int], accounts: dict[str, int]) -> None:
    kills = [fault(at, "kill-clients", "client", clients=[0]) for at in (1, 3)]
    first, second, *more = (
        ask(at, CLIENT_KILLED, outcome="info") for at in (2, 4, *[5 + at for at in replaced])
    )
    early = ask(0.5, "too many", outcome="info")
    found = Ledger(tell(early, kills[0], first, kills[1], second, *more)).sum_accounts()
    assert found == {"known": 1, **accounts}


@pytest.mark.parametrize(("watches", "accounts"), [([3], {"client": 2}), ([3, 4], {"client": 2, "open": 1})])
def test_a_stream_learns_of_a_kill_after_its_client_has_reconnected(
    watches: list[int], accounts: dict[str, int]
) -> None:
    kill, write = (
        fault(1, "kill-clients", "client", clients=[0]),
        ask(2, CLIENT_KILLED, "put", outcome="info"),
    )
    found = Ledger(
        tell(opened(0.5), kill, write, *(ask(at, CLIENT_KILLED, "watch") for at in watches))
    ).sum_accounts()
    assert found == accounts


def test_a_write_has_lost_a_race_exactly_if_it_overlaps_a_success() -> None:
    calls = (
        ask(1, f="put", client=0),
        ask(1, f="put", client=1),
        ask(1, "outdated", "put", client=2, error_class="lost-race"),
    )
    for order in sorted({*permutations((0, 0, 1, 1, 2, 2))}):
        events = [calls[client][order[:at].count(client)] for at, client in enumerate(order)]
        *rivals, (begin, end) = (
            [at for at, each in enumerate(order) if each == client] for client in range(3)
        )
        has_lost = any(first < end and begin < last for first, last in rivals)
        assert find_losers(History(HEADER, events)) == ({begin} if has_lost else set()), order


def test_a_standby_has_served_since_its_earliest_answer() -> None:
    formed = {"writer": "n1", "saw": ["n1"], "standbys": ["n2", "n3"]}
    slow, fast = pair(1, 2, "get", node="n2"), pair(1, 5, "get", node="n2")
    write = ask(1, "status 500", "put", client=1, outcome="info")
    for events in ([*fast, *write, *slow], [slow[0], *fast, *write, slow[1]]):
        assert Ledger(tell(events, formed=formed)).sum_accounts() == {"open": 1}
