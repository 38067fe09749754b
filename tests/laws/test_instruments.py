"""An instrument must prove that it works. Without that proof, its figure says "not measured", and why."""

import asyncio

import pytest
from gossip_store import CUT, DEFECTS, NEVER_MS, WITHOUT, Server, check, make_store

import sunder
from sunder.harness.results.figures import describe_figures

CALM = "[]"


@pytest.fixture
def ask_elsewhere(monkeypatch):
    """Returns a function that lets one node answer a kind of request for all, as a proxy does."""
    servers, start, execute = {}, Server.start, Server.execute

    async def note_start(self):
        servers[self.runtime.node] = self
        await start(self)

    def forward(request, node):
        monkeypatch.setattr(Server, "start", note_start)
        monkeypatch.setattr(
            Server,
            "execute",
            lambda self, f, *more: execute(servers[node] if f == request else self, f, *more),
        )

    return forward


def assert_not_measured(result, reason):
    assert result.verdict == "unknown", result.message
    said = describe_figures(result.figures)["convergence"]
    assert said.startswith("not measured (") and reason in said


@pytest.mark.parametrize("faults", [CALM, CUT])
@pytest.mark.parametrize(
    ("source", "request_", "node", "reason"),
    [
        ("replica reads", "own", "n1", "which was cut off before that write"),
        ("digests", "digest", "n1", "it followed the writes of the others"),
    ],
)
def test_a_method_that_asks_another_node_measures_nothing(
    ask_elsewhere, faults, source, request_, node, reason
):
    ask_elsewhere(request_, node)
    assert_not_measured(check(make_store(source), faults), reason)


def test_replica_reads_that_all_ask_the_node_that_is_cut_off_measure_nothing(ask_elsewhere):
    ask_elsewhere("own", "n3")
    result = check(make_store("replica reads", methods={"replicas": None}), CALM)
    assert_not_measured(result, "it returned [] on n1")


@pytest.mark.parametrize(
    "is_alone", [lambda key: True, lambda key: key.startswith("k1")], ids=["all", "some"]
)
def test_a_key_needs_two_replicas(is_alone):
    async def replicas(self, key):
        return ["n1"] if is_alone(key) else ["n1", "n2", "n3"]

    assert_not_measured(check(make_store("replica reads", methods={"replicas": replicas})), "only one node")


def test_a_key_needs_as_many_replicas_as_the_database_declares():
    async def replicas(self, key):
        return ["n1", "n2"]

    store = make_store("replica reads", methods={"replicas": replicas})
    declared = type("Declared", (type(store),), {"replication": sunder.Replication(replicas=3)})()
    assert_not_measured(check(declared), "it names 2 nodes")


def test_replicas_must_name_each_node_that_stores_a_key():
    async def replicas(self, key):
        return ["n1", "n2"]

    assert_not_measured(check(make_store("replica reads", methods={"replicas": replicas})), "not name n3")


def test_a_replica_read_that_falls_back_on_its_own_copy_measures_nothing(monkeypatch):
    servers, start, receive, http = {}, Server.start, Server.receive, Server.http

    async def note_start(self):
        servers[self.runtime.node], self.pongs = self, 0
        await start(self)

    def answer_pings(self, source, frame):
        if frame == b"ping":
            self.runtime.net.send(source, b"pong")
        elif frame == b"pong":
            self.pongs += 1
        else:
            receive(self, source, frame)

    async def ask_n1_first(self, request):
        pongs = self.pongs
        if b'"own"' in request and self is not servers["n1"]:
            self.runtime.net.send("n1", b"ping")
            for _ in range(100):
                await self.runtime.sleep(2_000_000)
                if self.pongs > pongs:
                    return await http(servers["n1"], request)
        return await http(self, request)

    monkeypatch.setattr(Server, "start", note_start)
    monkeypatch.setattr(Server, "receive", answer_pings)
    monkeypatch.setattr(Server, "http", ask_n1_first)
    assert_not_measured(check(make_store("replica reads"), CALM), "it waited for")


def test_a_replica_read_may_be_slow():
    async def read_replica(self, key):
        await asyncio.sleep(0.2)
        return self.decode(await self.ask("own", key, None, None))

    store = make_store("replica reads", "eventual", methods={"read_replica": read_replica})
    assert check(store, CALM, keys=2).verdict == "valid"


def test_parts_that_no_other_node_reports_measure_nothing():
    async def digest(self):
        return {f"all of {await self.ask('name', '', None, None)}": await self.ask("digest", "", None, None)}

    assert_not_measured(check(make_store("digests", methods={"digest": digest})), "no other node reports")


def test_a_node_that_falls_silent_while_it_is_behind_leaves_the_time_unmeasured(monkeypatch):
    http = Server.http

    async def fall_silent(self, request):
        if self.runtime.node == "n3" and b'"own"' in request and self.runtime.clock.mono_ns() > since_ns[0]:
            await self.runtime.sleep(10**12)
        return await http(self, request)

    async def note_start(self):
        since_ns.append(self.runtime.clock.mono_ns() + 1_800_000_000)
        await start(self)

    since_ns, start = [], Server.start
    monkeypatch.setattr(Server, "start", note_start)
    monkeypatch.setattr(Server, "http", fall_silent)
    store = make_store("replica reads", methods={"digest": None}, repair_from_ms=2_000)
    assert_not_measured(check(store), "n3")


def test_a_constant_digest_measures_nothing():
    async def digest(self):
        return "the same"

    assert_not_measured(check(make_store("digests", methods={"digest": digest})), "the same as before")


@pytest.mark.parametrize("source", WITHOUT)
@pytest.mark.parametrize("siblings", [False, True])
def test_right_methods_pass_their_controls(source, siblings):
    result = check(make_store(source, keeps_siblings=siblings))
    assert (result.verdict, result.figures.convergence.outcome) == ("valid", "agreed"), result.message


def test_no_node_is_cut_off_if_the_database_excludes_partitions(ask_elsewhere):
    ask_elsewhere("own", "n1")
    tolerance = sunder.Tolerance(excluded_faults={"partition": "it needs an operator afterwards"})
    store = type("Fragile", (type(make_store("replica reads")),), {"tolerance": tolerance})()
    assert check(store, CALM).verdict == "valid"


def test_only_a_client_without_the_methods_gets_the_advice_to_add_them():
    def read_figure(source, workload):
        store = make_store(source, "linearizable", methods={"digest": None})
        return describe_figures(check(store, CALM, workload).figures).get("convergence", "")

    assert "give the client `read_replica`" in read_figure("answers", "register")
    assert "give the client" not in read_figure("replica reads", "register")


@pytest.mark.slow
@pytest.mark.parametrize("siblings", [False, True])
@pytest.mark.parametrize("guarantee", ["eventual", "eventual within 2 s"])
@pytest.mark.parametrize(
    "options",
    [*({"defect": each} for each in DEFECTS[1:]), {"repair_from_ms": NEVER_MS}, {"repair_from_ms": 4_500}],
    ids=str,
)
def test_a_further_instrument_never_turns_a_red_run_green(options, guarantee, siblings):
    verdicts = [
        check(make_store(source, guarantee, keeps_siblings=siblings, **options), keys=20).verdict
        for source in reversed(WITHOUT)
    ]
    is_red = [each == "invalid" for each in verdicts]
    assert is_red == sorted(is_red), verdicts
