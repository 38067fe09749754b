"""An instrument must prove that it works. Without that proof, its figure says "not measured", and why."""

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
