"""The interpreter in a world with virtual time."""

import asyncio
import traceback
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest
from building import StandIn, open_cluster, open_run, run_load
from generators import count
from virtual_world import VirtualWorld

import sunder
from sunder.harness.common.errors import UsageError
from sunder.harness.core.interpreter import Interpreter
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.spec.running_world import ON_INJECTED, Unsupported
from sunder.history.cluster_state import STARTING
from sunder.history.generator import (
    MS,
    NEVER,
    SECOND,
    Ask,
    Context,
    Generator,
    any_of,
    as_long_as,
    draws,
    fn,
    stagger,
    time_limit,
)
from sunder.history.history import History
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.history.recorder import Recorder
from sunder.nemeses.fault import (
    Action,
    Evidence,
    HealPartition,
    Kill,
    Leave,
    Partition,
    Restart,
    Resume,
    SettleRing,
)
from sunder.nemeses.membership import TOO_FEW
from sunder.nemeses.schedule import (
    Schedule,
    TimedFault,
    TimedOp,
    encode_schedule,
    follow_schedule,
    load_schedule,
)
from sunder.workloads import REGISTER
from sunder.workloads.connection import Siblings
from sunder.workloads.workload import Options, Requests

Behaviour = Callable[["Scene", Op, Recorder], Awaitable[Any]]


class Unwatched(StandIn):
    simulated = True


class Scene:
    """A world and a journal for one test. All clients behave in the same way. `log` records which clients were opened
    and closed."""

    def __init__(
        self,
        behave: Behaviour,
        *,
        concurrency: int = 2,
        injected: Callable[[Action], Evidence] | None = None,
        world: VirtualWorld | None = None,
        planned: Sequence[TimedFault] = (),
        change: Callable[[Any], Awaitable[Evidence]] | None = None,
    ) -> None:
        self.world = world or VirtualWorld(injected=injected)
        self.journal = MemoryJournal(Header(config={"concurrency": concurrency}))
        self.recorder = Recorder(self.journal, self.world.now_ns)
        self.behave = behave
        self.concurrency = concurrency

        class ToyMembership(sunder.Membership):
            async def change_members(self, cluster: sunder.Cluster, fault: Any) -> Evidence:
                assert change is not None
                return await change(fault)

        class Toy(sunder.Database):
            client = sunder.Client
            membership = ToyMembership()

        # The state of the cluster is recorded only if members change, because only then do heals have to be repeated.
        cluster = open_cluster(Toy(), self.world, unrestricted=True)
        if change is None:
            cluster.database.test = replace(cluster.test, lean=True, world=Unwatched(running=self.world))
        inspector = sunder.Inspector(cluster, self.recorder)
        self.nemesis = Nemesis(cluster, inspector, self.recorder, draws(0), planned)
        self.log: list[str] = []
        self.prepare: Callable[[Op], Any] = lambda op: op

    def open(self, process: int, node: str) -> _Client:
        self.log.append(f"open {process} {node}")
        return _Client(self, process)

    async def interpret(self, gen: Generator, **more: Any) -> list[str]:
        interpreter = Interpreter(
            self.world,
            gen,
            self.open,
            self.nemesis,
            self.recorder,
            concurrency=self.concurrency,
            draw=draws(7),
            nemesis_has_room=self.nemesis.lanes.has_room,
            **more,
        )
        self.nemesis.lanes.on_free = interpreter.wake
        errors = await interpreter.run()
        await self.nemesis.probes.idle()
        return errors

    def run(self, gen: Generator, **more: Any) -> History:
        """Runs the generator and returns the history. Fails if the harness reports an error."""
        errors = self.world.run(self.interpret(gen, **more))
        assert errors == []
        assert self.world.alive == []
        return self.history()

    def history(self) -> History:
        return read_journal(self.journal.bytes())


class _Client:
    def __init__(self, scene: Scene, process: int) -> None:
        self.scene = scene
        self.process = process

    def prepare(self, op: Op) -> Op:
        return self.scene.prepare(op)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        return await self.scene.behave(self.scene, op, recorder)

    def close(self) -> None:
        self.scene.log.append(f"close {self.process}")


def faults(*several: Action) -> Generator:
    """Returns a generator that injects these faults one after the other."""
    return follow_schedule(
        Schedule(concurrency=4, faults=tuple(TimedFault(0, f, i) for i, f in enumerate(several)))
    )


def plan(faults: dict[int, Action]) -> tuple[TimedFault, ...]:
    """Returns the steps that inject each fault at its second."""
    return tuple(TimedFault(seconds * SECOND, fault, seconds) for seconds, fault in faults.items())


async def at_once(scene: Scene, op: Op, recorder: Recorder) -> Op:
    return op.complete_as("ok", op.value)


async def slowly(scene: Scene, op: Op, recorder: Recorder) -> Op:
    await scene.world.sleep(10 * MS)
    return op.complete_as("ok", op.value)


async def hang(scene: Scene, op: Op, recorder: Recorder) -> Op:
    await asyncio.Future()
    raise AssertionError("nothing sets that future")


def lines(history: History) -> list[str]:
    return [f"{e.time // MS} {e.process} {e.type} {e.f}" for e in history.events]


def test_operations_go_to_clients_and_come_back() -> None:
    history = Scene(slowly).run(count(most=3))
    assert lines(history) == [
        "0 0 invoke put",
        "0 1 invoke put",
        "10 0 ok put",
        "10 1 ok put",
        "10 0 invoke put",
        "20 0 ok put",
    ]
    assert [o.node for o in history.operations] == ["n1", "n2", "n1"]


def test_completions_are_recorded_before_anything_new_is_invoked() -> None:
    # Several clients answer at the same moment. All these answers must be recorded before a new operation begins.
    history = Scene(slowly, concurrency=8).run(count(most=80))
    for e in history.events:
        if e.type == "invoke":
            assert all(o.end < e.index for o in history.operations if o.invoke.time < e.time)


def test_operations_begin_exactly_on_time() -> None:
    ops = tuple(TimedOp(i * 1_234_567, 0, "put", "x", i, order=i) for i in range(4))
    history = Scene(at_once).run(follow_schedule(Schedule(ops=ops)))
    assert [o.invoke.time for o in history.operations] == [0, 1_234_567, 2_469_134, 3_703_701]


def test_after_info_a_thread_continues_with_a_new_client_of_the_same_node() -> None:
    async def unknown(scene: Scene, op: Op, recorder: Recorder) -> Op:
        return op.complete_as("info", error="silence")

    scene = Scene(unknown)
    history = scene.run(count(most=5))
    assert sorted(str(o.process) for o in history.operations) == sorted(
        map(str, [0, 1, 2, 3, history.operations[-1].process])
    )
    assert scene.log[:2] == ["open 0 n1", "close 0"] or scene.log[:2] == ["open 0 n1", "open 1 n2"]
    assert scene.log.count("open 2 n1") == 1
    assert {w.replace("open", "close").split()[1] for w in scene.log} == {
        str(o.process) for o in history.operations
    }
    assert len(scene.log) == 10


def test_clients_are_closed_when_the_run_is_over() -> None:
    scene = Scene(at_once)
    scene.run(count(most=10))
    assert scene.log == ["open 0 n1", "open 1 n2", "close 0", "close 1"]


def test_process_numbers_are_never_used_again() -> None:
    async def mostly(scene: Scene, op: Op, recorder: Recorder) -> Op:
        return op.complete_as("info" if op.value == 0 else "ok")

    scene = Scene(mostly)

    async def twice() -> list[str]:
        gets = tuple(TimedOp(0, thread, "get", "x", 1, order=thread) for thread in range(2))
        return await scene.interpret(count(most=1)) + await scene.interpret(
            follow_schedule(Schedule(concurrency=2, ops=gets))
        )

    assert scene.world.run(twice()) == []
    first, *rest = scene.history().operations
    assert first.process == 0
    assert sorted(o.process for o in rest if isinstance(o.process, int)) == [1, 2]


def test_the_invocation_is_recorded_as_prepare_returned_it() -> None:
    scene = Scene(at_once)
    scene.prepare = lambda op: Op(op.process, "invoke", "get", op.key, node=op.node, meta={"context": [1, 2]})
    history = scene.run(count("delete", 1))
    assert [(e.type, e.f, e.meta) for e in history.events] == [
        ("invoke", "get", {"context": [1, 2]}),
        ("ok", "get", {}),
    ]


# Time


def test_a_time_limit_holds_when_clients_hang() -> None:
    scene = Scene(hang)
    history = scene.run(time_limit(SECOND, count()), grace_ns=5 * SECOND)
    assert history.events[-1].time == 6 * SECOND
    told = [o.complete.error for o in history.operations if o.complete is not None]
    assert told == ["abandoned, because it did not complete within 5 s"] * 2
    assert scene.log[-2:] == ["close 0", "close 1"]


def test_hanging_clients_are_replaced_after_the_time_limit() -> None:
    async def only_first_hangs(scene: Scene, op: Op, recorder: Recorder) -> Op:
        return await (hang if op.process in (0, 1) else slowly)(scene, op, recorder)

    history = Scene(only_first_hangs).run(count(most=6), grace_ns=SECOND)
    assert [(o.process, o.type) for o in history.operations[:2]] == [(0, "info"), (1, "info")]
    assert [o.type for o in history.operations[2:]] == ["ok"] * 4


def test_slow_operations_may_end_within_the_time_limit() -> None:
    async def slow(scene: Scene, op: Op, recorder: Recorder) -> Op:
        await scene.world.sleep(4 * SECOND)
        return op.complete_as("ok")

    history = Scene(slow).run(count(most=6), grace_ns=5 * SECOND)
    assert {o.type for o in history.operations} == {"ok"}


def test_faults_get_more_time_than_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene(hang, concurrency=1, injected=lambda fault: Evidence(True, "made up", 0, 0))
    made = scene.world.inject

    async def slowly_made(fault: Action) -> Evidence:
        await scene.world.sleep(20 * SECOND)
        return await made(fault)

    monkeypatch.setattr(scene.world, "inject", slowly_made)
    history = scene.run(any_of(count(most=1), faults(CUT)), grace_ns=5 * SECOND, nemesis_grace_ns=35 * SECOND)
    ended = {o.f: (o.complete.type, o.complete.time) for o in history.operations if o.complete is not None}
    assert ended == {"put": ("info", 5 * SECOND), "partition": ("ok", 20 * SECOND)}


def test_late_results_of_an_abandoned_client_are_ignored() -> None:
    async def stubborn(scene: Scene, op: Op, recorder: Recorder) -> Op:
        for _ in range(2):
            try:
                await scene.world.sleep(100 * SECOND)
            except asyncio.CancelledError:
                scene.log.append("will not go")
        recorder.invoke(Op(op.process, "invoke", "get", op.key))
        return op.complete_as("ok")

    scene = Scene(stubborn, concurrency=1)
    errors = scene.world.run(scene.interpret(count(most=1), grace_ns=SECOND))
    assert errors == ["the client of thread 0 does not end when it is cancelled"]
    assert "will not go" in scene.log
    assert [(o.f, o.type) for o in scene.history().operations] == [("put", "info")]


def test_a_response_to_an_abandoned_operation_is_ignored() -> None:
    async def late(scene: Scene, op: Op, recorder: Recorder) -> Op:
        try:
            await scene.world.sleep(100 * SECOND)
        except asyncio.CancelledError:
            scene.log.append("answers all the same")
        return op.complete_as("ok")

    scene = Scene(late, concurrency=1)
    history = scene.run(count(most=2), grace_ns=SECOND)
    assert scene.log.count("answers all the same") == 2
    assert [(o.process, o.type) for o in history.operations] == [(0, "info"), (1, "info")]


def test_cancelling_the_run_closes_every_client() -> None:
    scene = Scene(hang)

    async def main() -> None:
        task = scene.world.spawn(scene.interpret(count()), name="run")
        await scene.world.sleep(MS)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    scene.world.run(main())
    assert scene.log == ["open 0 n1", "open 1 n2", "close 0", "close 1"]
    assert [o.type for o in scene.history().operations] == ["info", "info"]
    assert scene.world.alive == []


def test_a_generator_that_waits_forever_is_an_error() -> None:
    scene = Scene(at_once)
    with pytest.raises(AssertionError, match="waits forever, although no operation is running"):
        scene.world.run(scene.interpret(fn("put", lambda ctx, i: Ask("put", thread=9))))
    assert scene.world.alive == []


def test_an_exception_of_the_generator_ends_the_run() -> None:
    def make(ctx: Context, i: int) -> Ask:
        if i == 1:
            raise KeyError("no such key")
        return Ask("put")

    scene = Scene(slowly, concurrency=1)
    with pytest.raises(KeyError) as problem:
        scene.world.run(scene.interpret(fn("put", make)))
    # The verdict quotes the last line of the traceback.
    assert traceback.format_exception(problem.value)[-1] == "KeyError: 'no such key'\n"
    assert scene.log == ["open 0 n1", "close 0"]
    assert scene.world.alive == []


# Mistakes of clients


def mistake(behave: Behaviour) -> tuple[str, History]:
    """The error that a broken client causes. The run must continue after it."""

    async def once(scene: Scene, op: Op, recorder: Recorder) -> Any:
        return await (behave if op.value == 0 else at_once)(scene, op, recorder)

    scene = Scene(once, concurrency=1)
    errors = scene.world.run(scene.interpret(count(most=2)))
    history = scene.history()
    wrong, right = (o for o in history.operations if o.parent is None)
    assert (wrong.process, wrong.type, right.process, right.type) == (0, "info", 1, "ok")
    assert wrong.meta["harness_error"] is True
    assert wrong.complete is not None
    assert len(errors) == 1
    said = errors[0].splitlines()[-1]
    assert said == f"event 0, process 0: {wrong.complete.error}"
    return errors[0], history


@pytest.mark.parametrize(
    ("made", "said"),
    [
        (lambda op: None, "returned None, which is not an operation"),
        (lambda op: op, "returned the type 'invoke' and not ok or fail or info"),
        (lambda op: Op(5, "ok", op.f, op.key), "returned process 5 and not 0"),
        (lambda op: Op(op.process, "ok", "get", op.key), "returned f 'get' and not 'put'"),
        (lambda op: Op(op.process, "ok", op.f, "y"), "returned key 'y' and not 'x'"),
    ],
)
def test_a_wrong_return_value_of_a_client_is_described(made: Callable[[Op], Any], said: str) -> None:
    async def wrong(scene: Scene, op: Op, recorder: Recorder) -> Any:
        return made(op)

    text, _ = mistake(wrong)
    assert text == f"event 0, process 0: the client's invoke of 'put' {said}: return op.complete_as(...)"


def test_an_operation_that_leaves_a_request_open_is_reported() -> None:
    async def leaving(scene: Scene, op: Op, recorder: Recorder) -> Op:
        recorder.invoke(Op(op.process, "invoke", "get", op.key))
        return op.complete_as("ok")

    text, history = mistake(leaving)
    assert text.endswith("the client completed 'put' while one of its requests was still open")
    assert [o.complete.error for o in history.operations if o.f == "get" and o.complete] == [
        "still running when put ended"
    ]


def test_a_mistake_of_a_plugin_ends_the_run_at_once() -> None:
    async def behave(scene: Scene, op: Op, recorder: Recorder) -> Op:
        raise UsageError("read() returned a list")

    scene = Scene(behave)
    with pytest.raises(UsageError, match="returned a list"):
        scene.run(time_limit(SECOND, count()))
    assert len(scene.history().events) <= scene.concurrency


def test_a_client_that_cancels_itself_is_reported() -> None:
    async def cancelling(scene: Scene, op: Op, recorder: Recorder) -> Op:
        raise asyncio.CancelledError

    text, _ = mistake(cancelling)
    assert text.endswith("the client cancelled itself during 'put'")


def test_an_operation_that_an_interrupt_cancels_is_no_error_of_the_harness() -> None:
    async def interrupted(scene: Scene, op: Op, recorder: Recorder) -> Op:
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().call_soon(task.cancel)
        await scene.world.sleep(SECOND)
        return op.complete_as("ok")

    history = Scene(interrupted, concurrency=1).run(count(most=1))
    assert [each.complete.error for each in history.operations if each.complete] == [
        "abandoned, because it did not complete within 30 s"
    ]


def test_a_client_that_cannot_prepare_or_open_is_reported() -> None:
    def refuse(op: Op) -> Any:
        if op.value == 0:
            raise ValueError("no context")
        return None if op.value == 1 else op

    scene = Scene(at_once, concurrency=1)
    scene.prepare = refuse
    errors = scene.world.run(scene.interpret(count(most=3)))
    assert [e.splitlines()[-1] for e in errors] == [
        "event 0, process 0: ValueError: no context before 'put' was invoked",
        "event 2, process 1: TypeError: prepare of 'put' returned None, which is not an operation: "
        "return the given operation, filled in before 'put' was invoked",
    ]
    assert [o.type for o in scene.history().operations] == ["info", "info", "ok"]


def test_a_client_that_cannot_close_is_reported() -> None:
    scene = Scene(at_once, concurrency=1)

    class Sticking(_Client):
        def close(self) -> None:
            raise OSError("busy")

    scene.open = lambda process, node: Sticking(scene, process)
    errors = scene.world.run(scene.interpret(count(most=1)))
    assert [e.splitlines()[-1] for e in errors] == ["OSError: busy while closing the client of process 0"]


@pytest.mark.parametrize("index", [2, 5])
def test_a_full_disk_ends_the_run(index: int) -> None:
    """The disk becomes full at the event `index`. Event 2 is a completion, and event 5 is an invocation."""

    class Full(MemoryJournal):
        def append(self, op: Op) -> None:
            assert (op.type == "ok") is (op.index % 4 >= 2)
            if op.index == index:
                raise OSError(28, "No space left on device")

    scene = Scene(slowly)
    scene.recorder = Recorder(Full(Header()), scene.world.now_ns)
    with pytest.raises(OSError, match="No space left"):
        scene.world.run(scene.interpret(count()))
    assert scene.world.alive == []


# The nemesis

CUT = Partition("isolate", (("n1", "n3"),))


def evidence(fault: Action) -> Evidence:
    if isinstance(fault, Kill):
        raise Unsupported("kill needs root: run as root")
    return Evidence(True, "links", 5, 6, {"reached": True}, {"reached": False})


def test_faults_are_recorded_as_json_with_their_evidence() -> None:
    scene = Scene(at_once, injected=evidence)
    history = scene.run(faults(CUT, Kill(("n1",)), HealPartition()))
    cut, kill, heal = history.nemesis
    assert (cut.f, cut.invoke.value) == (
        "partition",
        {"fault": "partition", "shape": "isolate", "blocked": [["n1", "n3"]], "mode": "drop"},
    )
    assert (cut.type, cut.value["verified"], cut.value["after"]) == ("ok", True, {"reached": False})
    assert (kill.f, kill.type, kill.complete and kill.complete.error) == (
        "kill",
        "fail",
        "kill needs root: run as root",
    )
    assert (cut.invoke.meta, heal.invoke.meta) == (
        {"family": "partition"},
        {"family": "partition", "heal": True},
    )


def test_the_nemesis_knows_which_faults_are_active() -> None:
    scene = Scene(at_once, injected=lambda fault: Evidence(True, "m", 0, 0))
    stood: list[tuple[str, ...]] = []

    async def main() -> None:
        for fault in (CUT, Kill(("n1",)), HealPartition(), Restart(("n1",))):
            await scene.interpret(faults(fault))
            stood.append(tuple(scene.nemesis.effects.standing))

    scene.world.run(main())
    assert stood == [("partition",), ("partition", "kill"), ("kill",), ()]


def test_an_exception_of_the_nemesis_is_reported_and_later_faults_continue() -> None:
    calls: list[Action] = []

    def at_first(fault: Action) -> Evidence:
        calls.append(fault)
        if len(calls) == 1:
            raise RuntimeError("iptables is gone")
        return Evidence(True, "links", 0, 0)

    scene = Scene(at_once, injected=at_first)
    errors = scene.world.run(scene.interpret(faults(CUT, CUT)))
    assert [e.splitlines()[-1] for e in errors] == [
        "event 0, process nemesis: RuntimeError: iptables is gone during 'partition'"
    ]
    assert [o.type for o in scene.history().nemesis] == ["info", "ok"]


# Replay


async def erratic(scene: Scene, op: Op, recorder: Recorder) -> Op:
    """The value of an operation decides its latency and its outcome. Some clients answer at the same moment."""
    draw = draws(3)
    inner = recorder.invoke(Op(op.process, "invoke", "get", op.key))
    await scene.world.sleep(draw("latency", op.value) % 20 * MS // 2)
    recorder.complete(inner.complete_as("ok", []))
    await scene.world.sleep(draw("more", op.value) % 3 * MS)
    match draw("luck", op.value) % 5:
        case 0:
            return op.complete_as("info", error="silence")
        case 1:
            return op.complete_as("fail")
        case _:
            return op.complete_as("ok")


@pytest.mark.slow
@pytest.mark.parametrize("rate", ["saturated", "in lockstep"])
def test_a_schedule_gives_the_same_history_byte_for_byte(rate: str) -> None:
    put = fn("put", lambda ctx, i: Ask("add" if ctx.draw("f", i) % 2 else "put", "x", i))
    lockstep = tuple(TimedOp(i * MS // 2, i % 4, "put", "x", i, order=i) for i in range(2000))
    load_ = {
        "saturated": put,
        "in lockstep": follow_schedule(Schedule(concurrency=4, ops=lockstep)),
    }[rate]
    cuts = tuple(TimedFault(i * 7 * MS, HealPartition() if i % 2 else CUT, i) for i in range(140))

    def scene() -> Scene:
        return Scene(erratic, concurrency=4, injected=lambda fault: Evidence(True, "m", 0, 0))

    first = scene()
    history = first.run(
        time_limit(SECOND, any_of(load_, follow_schedule(Schedule(concurrency=4, faults=cuts))))
    )
    assert len(history.client) > 300
    assert len(history.nemesis) > 100
    assert any(isinstance(o.process, int) and o.process >= 40 for o in history.operations)
    schedule = load_schedule(encode_schedule(Schedule.from_history(history)))
    second = scene()
    second.run(follow_schedule(schedule))
    assert second.journal.bytes() == first.journal.bytes()


class Slow(VirtualWorld):
    """A world whose restarted nodes answer only after 10 s. `injections` lists the faults, and the seconds at which they ended."""

    def __init__(self) -> None:
        super().__init__()
        self.injections: list[tuple[Action, int]] = []

    async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
        if isinstance(fault, Restart):
            ON_INJECTED.get()()
            await self.sleep(max(0, min(until_ns, 10 * SECOND) - self.now_ns()))
        is_ready = self.now_ns() >= 10 * SECOND
        self.injections.append((fault, self.now_ns() // SECOND))
        return Evidence(is_ready, "", 0, 0, {}, {} if is_ready else {"n1": STARTING})


def test_only_faults_that_take_nodes_away_wait_until_restarted_nodes_answer() -> None:
    first, cut, kill, heal = (Restart(("n1",)), CUT, Kill(("n2",)), HealPartition())
    planned = plan({1: first, 3: cut, 4: kill, 5: Restart(("n2",)), 8: heal})
    world = Slow()
    scene = Scene(at_once, world=world, planned=planned)
    scene.run(follow_schedule(Schedule(concurrency=2, faults=tuple(planned))))
    # The kill waits for the first node, but only until the partition should end.
    assert world.injections == [
        (first, 3),
        (cut, 3),
        (first, 8),
        (kill, 8),
        (heal, 8),
        (Restart(("n2",)), 10),
    ]


@pytest.mark.parametrize(("unhurried", "seconds"), [(True, [1, 2, 15, 16]), (False, [1, 2, 12, 12])])
def test_a_database_that_starts_slowly_gets_the_planned_time_between_two_faults(
    unhurried: bool, seconds: list[int]
) -> None:
    class Starting(VirtualWorld):
        async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
            injections.append(self.now_ns() // SECOND)
            if isinstance(fault, Restart):
                await self.sleep(10 * SECOND)
            return Evidence(True, "", 0, 0)

    injections: list[int] = []
    nodes = ("n1",)
    planned = plan({1: Kill(nodes), 2: Restart(nodes), 5: Kill(nodes), 6: Restart(nodes)})
    schedule = Schedule(concurrency=2, faults=planned)
    Scene(at_once, world=Starting()).run(follow_schedule(schedule, unhurried=unhurried))
    assert injections == seconds
    injections.clear()
    cut = TimedFault(13 * SECOND, CUT, 3)  # it need not wait
    schedule = Schedule(concurrency=2, faults=(*planned[:2], cut))
    Scene(at_once, world=Starting()).run(follow_schedule(schedule, unhurried=unhurried))
    assert injections == [1, 2, 13]


def test_a_late_fault_keeps_its_duration_and_its_clients() -> None:
    class Starting(VirtualWorld):
        async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
            injections.append(self.now_ns() // SECOND)
            await self.sleep(10 * SECOND * (len(injections) == 1))
            return Evidence(True, "", 0, 0)

    injections: list[int] = []
    planned = plan({1: Restart(("n1",)), 3: Kill(("n1",)), 6: Restart(("n1",))})
    script = follow_schedule(Schedule(concurrency=2, faults=planned, end=8 * SECOND), lateness_max_ns=SECOND)

    def read(context: Context, _: int) -> Ask:
        asked.append(context.time // SECOND)
        return Ask("get", "x")

    asked: list[int] = []
    Scene(at_once, world=Starting()).run(as_long_as(script, stagger(SECOND // 10, fn("read", read))))
    assert (injections, max(asked)) == ([1, 11, 13], 14)


def test_a_membership_change_that_a_pause_prevented_is_completed_after_the_pause() -> None:
    injections: list[Action] = []

    async def change(fault: Any) -> Evidence:
        injections.append(fault)
        return Evidence(
            len(injections) > 1, "", 0, 0, {}, {} if len(injections) > 1 else {"refused": TOO_FEW}
        )

    scene = Scene(at_once, injected=lambda _: Evidence(True, "", 0, 0), change=change)
    planned = plan({1: SettleRing(), 2: Resume(("n1",)), 3: Resume(("n1",))})
    scene.run(follow_schedule(Schedule(concurrency=2, faults=planned)))
    assert injections == [SettleRing(), SettleRing()]


def test_a_partition_is_injected_while_a_node_joins_the_cluster() -> None:
    injections: list[tuple[str, int]] = []

    async def change(_fault: Any) -> Evidence:
        began_ns = scene.world.now_ns()
        await scene.world.sleep(5 * SECOND)
        # The partition prevents the first attempt.
        joined = not any(name == "Partition" for name, _ in injections) or began_ns > 20 * SECOND
        injections.append(("joined" if joined else "failed", scene.world.now_ns() // SECOND))
        return Evidence(joined, "", 0, 0, {}, {} if joined else {"failed": "no leader"})

    class World(VirtualWorld):
        async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
            injections.append((type(fault).__name__, self.now_ns() // SECOND))
            return Evidence(True, "", 0, 0)

    planned = plan({1: SettleRing(), 3: CUT, 4: Kill(("n2",)), 8: Restart(("n2",)), 21: HealPartition()})
    scene = Scene(at_once, world=World(), planned=planned, change=change)
    scene.run(follow_schedule(Schedule(concurrency=2, faults=planned)))
    # The kill waits for the new member. The change is repeated after each heal until it succeeds.
    assert injections == [
        ("Partition", 3),
        ("failed", 6),
        ("Kill", 6),
        ("Restart", 8),
        ("failed", 13),
        ("HealPartition", 21),
        ("joined", 26),
    ]


def test_a_kill_does_not_wait_for_a_change_that_the_next_heal_makes_possible() -> None:
    injections: list[tuple[str, int]] = []

    async def change(_fault: Any) -> Evidence:
        while "HealPartition" not in dict(injections):
            await scene.world.sleep(SECOND)
        injections.append(("joined", scene.world.now_ns() // SECOND))
        return Evidence(True, "", 0, 0)

    class World(VirtualWorld):
        async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
            injections.append((type(fault).__name__, self.now_ns() // SECOND))
            return Evidence(True, "", 0, 0)

    planned = plan(
        {5: SettleRing(), 7: CUT, 9: Kill(("n2",)), 10: Leave("n1"), 12: HealPartition(), 20: SettleRing()}
    )
    scene = Scene(at_once, world=World(), planned=planned, change=change)
    history = scene.run(follow_schedule(Schedule(concurrency=2, faults=planned)))
    assert injections[:4] == [("Partition", 7), ("Kill", 12), ("HealPartition", 14), ("joined", 15)]
    [refused] = [op for op in history.nemesis if op.f == "leave"]
    assert refused.type == "fail"


@pytest.mark.parametrize("left_starting", [True, False])
def test_a_replay_waits_for_restarted_nodes_only_if_the_recorded_run_did(left_starting: bool) -> None:
    restart, cut = Restart(("n1",)), CUT

    first = Slow() if left_starting else VirtualWorld(injected=lambda _: Evidence(True, "", 0, 0))
    planned = [TimedFault(1 * SECOND, restart, 1), TimedFault(3 * SECOND, cut, 2)]
    scene = Scene(at_once, world=first, planned=planned)
    history = scene.run(follow_schedule(Schedule(concurrency=2, faults=tuple(planned))))
    schedule = load_schedule(encode_schedule(Schedule.from_history(history)))

    world = Slow()
    database = type("Toy", (sunder.Database,), {"client": sunder.Client})()
    parts = open_run(open_cluster(database, world, schedule=schedule, concurrency=2))
    world.run(run_load(parts))
    assert world.injections == ([(restart, 3), (cut, 3)] if left_starting else [(restart, 10), (cut, 10)])


def test_a_write_that_lacks_a_context_follows_a_read() -> None:
    class Store:
        node = "n1"

        async def get(self, key: str, **quorum: Any) -> Siblings:
            return Siblings((1,), "c1") if key != "empty" else Siblings()

        async def delete(self, key: str, *, context: str, **quorum: Any) -> Siblings:
            sent.append((key, context))
            return Siblings(shown=False)

        async def put(self, key: str, value: int, *, context: str, **wishes: Any) -> Siblings:
            return await self.delete(key, context=context)

        def close(self) -> None: ...

    class Deleting(Scene):
        def open(self, process: int, node: str) -> Any:
            return REGISTER.invoker(Store(), process, Options(requests=Requests(reads_for_context=True)))

    sent: list[tuple[str, str]] = []
    ops = tuple(
        TimedOp(time=i * MS, thread=0, f=f, key=key, value=i + 1, order=i)
        for i, (f, key) in enumerate(
            (("delete", "empty"), ("delete", "full"), ("put", "odd"), ("put", "even"))
        )
    )
    history = Deleting(lambda *_: asyncio.sleep(0)).run(follow_schedule(Schedule(concurrency=2, ops=ops)))
    assert [(op.f, op.key) for op in history.client] == [
        ("get", "empty"),
        ("get", "full"),
        ("delete", "full"),
        ("get", "odd"),
        ("put", "odd"),
        ("put", "even"),
    ]
    assert sent == [("full", "c1"), ("odd", "c1"), ("even", None)]
    assert [op.invoke.meta["context"] for op in history.select("put", "delete")] == [[1], [1], []]
