"""The steps of `sunder try`: starts a database, and tries every workload that its client supports.

They are the work of a run with the setting `trial`. So the checkers judge the exits and the logs of its nodes, and a
replay takes the same steps.
"""

import asyncio
import re
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import cache, partial
from itertools import islice

from sunder.checkers.running import check_all
from sunder.harness.common import screen
from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.core.client.direct import DirectClient
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.cluster.formation import FIRST_READ_S
from sunder.harness.core.interpreter import OwnClient, Worker
from sunder.harness.core.lifespan import Lifespan
from sunder.harness.core.replicas.control import WrongMethod, prove_stale_copy_is_shown, prove_write_is_shown
from sunder.harness.core.session import Session
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.parts import Timing
from sunder.harness.core.spec.progress import Progress, Step
from sunder.harness.core.trials.text_trial import (
    TEXT,
    DamagedText,
    FatalText,
    find_text_problem,
    needs_text_trial,
)
from sunder.history import journal
from sunder.history.alarms import CONTROL
from sunder.history.generator import draws, sequence
from sunder.history.history import History
from sunder.history.op import NEMESIS, Header, Op
from sunder.history.recorder import Recorder
from sunder.nemeses.fault import Action, Disruption, Evidence, Kill, Restart, tag_of
from sunder.timeline.formation import Formed
from sunder.workloads import WORKLOADS
from sunder.workloads.workload import Options, Workload

LOG_LINES = 3

OPERATIONS = 40
"""The number of operations of each workload."""


TRIED = "tried-workloads"
"""The name of the observation with the workloads that a trial has tried, and not left out."""

Tell = Callable[[bool, str], None]
"""Receives whether a step has passed, and what it found."""


def list_tried(history: History) -> list[str]:
    """Returns the workloads that the trial with this history has tried, and not left out."""
    return [name for each in history.select_observations(TRIED) for name in each.value]


async def try_database(session: Session, lifespan: Lifespan) -> None:
    """Tests the database step by step, and reports each step as progress.

    If a step fails, shows the last log lines of the nodes, and ends with what is wrong.
    """
    problems, tried, began = list[str](), list[str](), time.monotonic()

    def tell(has_passed: bool, text: str) -> None:
        if has_passed:
            _report(session, Step("ok", text))
        else:
            problems.append(text)

    try:
        async with lifespan.running_nodes():
            tried = await _try_steps(session, tell, began)
            session.recorder.observe(TRIED, tried)
    finally:
        if problems or not tried:
            _show_logs(session.cluster)
        for text in problems:
            _report(session, Step("wrong", text))


def _report(session: Session, step: Step) -> None:
    if session.progress is not None:
        session.progress(Progress(phase="trial", seconds=0, total_seconds=0, step=step))


def _show_logs(cluster: RunningCluster) -> None:
    with suppress(NodeProblem, OSError, KeyError):  # the nodes may not exist yet
        for node in cluster.world.nodes:
            lines = [each for each in cluster.world.output(node).text.splitlines() if CONTROL not in each]
            # Show lines that differ only in their numbers once, so that a repeated message does not push out its cause.
            for line in [*{re.sub(r"\d+", "", each): each for each in lines}.values()][-LOG_LINES:]:
                screen.note(f"{node} | {line[:300]}")


async def _try_steps(session: Session, tell: Tell, began: float) -> list[str]:
    cluster, world, system = session.cluster, session.world, session.database
    if cluster.formation.was_unread:
        unread = f"all nodes accept connections, but none has answered a read within {FIRST_READ_S:g} s"
        _report(session, Step("note", f"{unread}; the next steps show whether they serve clients"))
    else:
        _ok(tell, "all nodes are ready", began)
    if not _has_formed(tell, cluster.formation.first, began):
        return []
    if world.nodes[1:] and not (cluster.formation.first and cluster.formation.first.saw):
        tell(True, "clients connect; not checked whether the nodes share their data (if not, use --nodes 1)")
    if leader := cluster.leader_name:
        tell(True, f"{leader} leads")
    if advice := _advise_on_roles(cluster):
        screen.note(f"hint: {advice}")
    node = leader or world.nodes[0]  # other nodes may refuse writes
    names = _choose_workloads(cluster, tell)
    with_text = [name for name in names if needs_text_trial(system, name)]
    tried = [name for name in names if name not in with_text]
    passed = [await _try_workload(cluster, tell, node, name) for name in tried]
    if any(passed) and world.nodes[1:]:
        passed.append(await _try_replicas(cluster, tell, node))
    if not cluster.test.families:
        tell(True, "no node was killed, because your faults end no process")
    elif others := tuple(each for each in world.nodes if each != node):
        passed.append(await _try_restart(session, tell, others))
    if not (with_text and all(passed)):
        return tried
    # Text comes last, because it may crash a server that expects numbers.
    return [*tried, *await _try_with_text(session, tell, node, with_text)]


async def _try_with_text(session: Session, tell: Tell, node: str, names: list[str]) -> list[str]:
    """Returns the workloads, unless the store cannot take their text. One that damages it must be tested with them."""
    remedy = "if values must be smaller, declare their limit, as in `tolerance: {value_bytes_max: 1000}`"
    try:
        if problem := await find_text_problem(session, node):
            tell(True, f"{' and '.join(names)} left out: {problem}")
            return []
    except FatalText as problem:
        tell(False, f"{' and '.join(names)} store text, but {problem}; {remedy}")
        return []
    except DamagedText as damage:
        tell(False, f"a value of {len(TEXT):,} bytes was acknowledged, but {damage}; {remedy}")
        return names
    for name in names:
        await _try_workload(session.cluster, tell, node, name)
    return names


def _choose_workloads(cluster: RunningCluster, tell: Tell) -> list[str]:
    """Returns the workloads that can be judged. Reports why an optional one cannot."""
    database = cluster.database
    names = [n for n in declaration.list_workloads(database) if not declaration.lacks_guarantee(database, n)]
    for name in declaration.list_optional_workloads(database):
        problem = next(iter(WORKLOADS[name].find_problems(cluster.test)), "")
        try:
            Checks.of(database).guarantees_by_checker(WORKLOADS[name])
        except ValueError as unclear:
            problem = problem or str(unclear)
        if problem:
            names.remove(name)
            tell(True, f"{name} left out: {problem}")
    return names


async def _try_workload(cluster: RunningCluster, tell: Tell, node: str, name: str) -> bool:
    workload, suffix, began = WORKLOADS[name], cluster.suffix, time.monotonic()
    cluster.suffix = f"{suffix}-{name}"  # each workload needs keys that have no values yet
    try:
        if (worked := await workload.try_out(cluster, node)) is None:
            await perform(
                lambda number: cluster.open_connection(name, node, str(number)),
                workload,
                cluster.test.workload_options,
                Checks.of(cluster.database).guarantees_by_checker(workload),
            )
            has_contexts = workload.writes_by_cas and cluster.test.workload_options.requests.contexts
            worked = ", ".join(("read", "write") if has_contexts else workload.methods)
    except (UsageError, ValueError) as problem:
        tell(False, f"{name}: {problem}")
        return False
    finally:
        cluster.suffix = suffix
    _ok(tell, f"{name}: {worked}", began)
    return True


async def _try_replicas(cluster: RunningCluster, tell: Tell, writer: str) -> bool:
    began, reads_replicas = time.monotonic(), has_method(cluster.client, "read_replica")
    method = "read_replica" if reads_replicas else "digest"
    try:
        if reads_replicas:
            await prove_write_is_shown(cluster, writer, needs_all=True)
        if shown := await prove_stale_copy_is_shown(cluster, writer, reads_replicas=reads_replicas):
            _ok(tell, f"{method}: {shown}", began)
    except (UsageError, WrongMethod) as problem:
        tell(False, f"{problem.method if isinstance(problem, WrongMethod) else method}: {problem}")
        return False
    return True


async def _try_restart(session: Session, tell: Tell, nodes: tuple[str, ...]) -> bool:
    for what, fault in (("killed", Kill(nodes)), ("serve again", Restart(nodes))):
        began = time.monotonic()
        evidence = await inject(session, fault)
        if not evidence.verified:
            tell(False, f"expected: {', '.join(nodes)} {what}; found: {evidence.after}")
            return False
        _ok(tell, f"{', '.join(nodes)} {what}", began)
    return await _forms_again(tell, session.cluster, time.monotonic())


async def inject(session: Session, fault: Action) -> Evidence:
    """Injects a fault, and records it, because it may excuse what the nodes log."""
    meta = {"family": fault.family} | ({} if isinstance(fault, Disruption) else {"heal": True})
    invocation = session.recorder.invoke(Op(NEMESIS, "invoke", tag_of(fault), None, fault, meta=meta))
    evidence = await session.world.inject(fault)
    session.recorder.complete(invocation.complete_as("ok", evidence))
    return evidence


def _advise_on_roles(cluster: RunningCluster) -> str:
    """Says what the client lacks, if not all nodes serve it. Returns "" if it lacks nothing."""
    formed = cluster.formation.first
    if formed is None or not (formed.standbys or formed.read_only or formed.canary_error):
        return ""
    if declaration.is_leaderless(cluster.database):
        return ""
    if cluster.client.follow_leader == "none":
        return "if only the leader accepts requests, give the client `leader` and `follow_leader`"
    if len(formed.saw) == 1 and not cluster.leaders.following:
        return (
            "let `leader` return the leader's name or address, also on followers. Otherwise, only a failover shows that "
            "they have joined, and a run without one is unknown"
        )
    return ""


async def _forms_again(tell: Tell, cluster: RunningCluster, began: float) -> bool:
    """Reports whether the nodes share their data after a restart. An open port does not show that a node works."""
    formation, system = cluster.formation, cluster.database
    formed, had_canaries = await formation.prove(), bool(formation.first and formation.first.saw)
    while had_canaries and formed.canary_error:
        if time.monotonic() > began + max(
            Timing.of(system).restart_seconds, Timing.of(system).last_read_seconds
        ):
            tell(False, f"after the restart, no write succeeds: {formed.canary_error}")
            return False
        await asyncio.sleep(1)
        formed = await formation.prove()
    return _has_formed(tell, formed, began, "after the restart, ")


def _has_formed(tell: Tell, formed: Formed | None, began: float, when: str = "") -> bool:
    """Reports whether the nodes share their data. Returns False if they do not."""
    if formed is None:
        return True
    if problem := formed.problem():
        tell(False, f"{when}{problem}")
    elif formed.saw:
        _ok(tell, when + formed.summary(), began)
    return not problem


def _ok(tell: Tell, what: str, began: float) -> None:
    tell(True, f"{what}  {time.monotonic() - began:.1f} s")


async def perform(
    connect: Callable[[int], DriverConnection],
    workload: Workload,
    options: Options,
    guarantees: dict[str, object],
) -> None:
    """Performs the first operations of a workload one after another. `connect` gets the number of a client.

    Raises ValueError if they fail or break a guarantee.
    """
    kept = journal.MemoryJournal(Header(workload=workload.name, guarantees=guarantees))
    worker = Worker(
        lambda _process, _node: workload.invoker(connect(0), 0, options),
        Recorder(kept, time.monotonic_ns),
        [],
    )
    with ExitStack() as stack:

        @cache
        def open_client(number: int) -> DirectClient:
            return stack.enter_context(closing(DirectClient(partial(connect, number))))

        await workload.try_client(lambda number, ask: open_client(number).perform(ask), guarantees)
    tried, succeeded = set[str](), set[str]()
    with closing(OwnClient(worker, [""], lambda: 0)) as client:
        for ask in islice(sequence(workload.generator(options), draws(1)), OPERATIONS):
            done = await client.perform(ask)
            tried.add(done.f)
            if done.type == "ok":
                succeeded.add(done.f)
            elif done.error_class != "unchanged":
                raise ValueError(f"{ask.f} of {ask.key} failed: {done.error}")
    if never := tried - succeeded:
        raise ValueError(f"{', '.join(never)} never succeeded: {workload.usual_mistake}".removesuffix(": "))
    for verdict in check_all(journal.read_journal(kept.bytes()), workload.checkers):
        if verdict.fails:
            raise ValueError(verdict.reason)
