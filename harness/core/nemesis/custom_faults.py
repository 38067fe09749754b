"""Injects and heals a `sunder.Fault`, and proves both with its method `observe`."""

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from sunder.harness.common.options import Option
from sunder.harness.common.tasks import from_each
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec.client import Node, describe
from sunder.harness.core.spec.fault import CUSTOM_FAULTS, Fault, command_that_heals, with_variables
from sunder.harness.core.spec.running_world import Unsupported
from sunder.nemeses.custom import DEAD, UNHEALED, Custom, EndCustom, Values
from sunder.nemeses.fault import Evidence
from sunder.timeline.heals import has_reverted
from sunder.timeline.steps import PRINTED

POLL_S = 0.1

OBSERVATIONS_MAX = 3
"""How often to repeat `observe` before a fault, while its value changes."""


async def inject_custom(fault: Custom | EndCustom, cluster: RunningCluster) -> Evidence:
    """Injects or ends a user's fault. Raises Unsupported if its code is not loaded, or if its options are wrong."""
    kind, now_ns = CUSTOM_FAULTS.get(fault.family), cluster.world.now_ns
    if kind is None:
        raise Unsupported(
            f"the code of the fault {fault.family!r} is not loaded: name its file with --plugin"
        )
    nodes = [cluster.node(name) for name in fault.nodes]
    calls = _Calls(kind(), cluster, nodes)
    if isinstance(fault, EndCustom):
        return await _end(fault, calls, now_ns)
    _set_options(calls.own, kind.options, fault.values)
    for node in nodes:
        command = command_that_heals(fault.family, node) or ""
        await cluster.running(node.name).keep_command(fault.family, command)
    before, unseen = await _steady(calls)
    returned, errors = await calls.of("inject")
    injected_ns, mechanism = now_ns(), f"`inject` of {kind.__name__}"
    deadline = time.monotonic() + kind.effect_seconds
    while True:
        if calls.own.observe:
            after, unseen_after = await calls.of("observe")
            doubts = [
                f"`observe` returned {before[name]!r} on {name} before and after the fault"
                for name in fault.nodes
                if name in before and name in after and before[name] == after[name]
            ]
            doubts += [f"`observe` failed on {name}: {why}" for name, why in (unseen | unseen_after).items()]
        else:
            after = returned
            doubts = [f"`inject` returned no evidence on {name}" for name, seen in after.items() if not seen]
        doubts = [f"`inject` failed on {name}: {why}" for name, why in errors.items()] or doubts
        if errors or not (doubts and calls.own.observe) or time.monotonic() > deadline:
            for name in before.keys() & after.keys():
                if before[name] != after[name] and not fault.instant:
                    usual, _ = cluster.observed.get((fault.family, name), (before[name], None))
                    cluster.observed[fault.family, name] = usual, after[name]
            seen = after | errors | ({"problem": doubts[0]} if doubts else {})
            seen |= {PRINTED: True} if isinstance(calls.own.inject, str) and not calls.own.observe else {}
            return Evidence(not doubts, mechanism, injected_ns, now_ns(), before, seen)
        await asyncio.sleep(POLL_S)


async def _steady(calls: _Calls) -> tuple[dict[str, object], dict[str, object]]:
    """Calls `observe` until two answers in a row are equal. A value that keeps changing on its own proves no fault."""
    last, errors = await calls.of("observe")
    moving: list[str] = []
    for _ in range(OBSERVATIONS_MAX if last else 0):
        await asyncio.sleep(POLL_S / 5)
        earlier, (last, errors) = last, await calls.of("observe")
        if not (moving := [name for name in last if last[name] != earlier.get(name, last[name])]):
            break
    return last, errors | dict.fromkeys(moving, "its value changes without the fault, so it proves nothing")


async def _end(fault: EndCustom, calls: _Calls, now_ns: Callable[[], int]) -> Evidence:
    """Calls `heal` for all nodes whose process runs. If a process is dead, the result is not verified, because the
    fault remains on this node until `heal` is called again. The same holds if `observe` still shows the fault."""
    running = {node.name: calls.cluster.running(node.name) for node in calls.nodes}
    # Skip dead processes, with two exceptions: sunder's own faults can be healed without the process, and if a fault
    # affects processes, `heal` may have to start them.
    heals_dead = calls.own.world or calls.own.affects == "processes"
    asked = [] if heals_dead else [*running.values()]
    states = await from_each(asked, lambda node: node.state())
    dead = {name for name, state in states.items() if state == "dead"}
    calls.nodes = [node for node in calls.nodes if node.name not in dead]
    before, _ = await calls.of("observe") if calls.own.reverts else ({}, {})
    _, errors = await calls.of("heal")
    injected_ns = now_ns()
    problems = {name: f"`heal` failed on {name}: {why}" for name, why in errors.items()}
    after: dict[str, object] = {}
    deadline = time.monotonic() + calls.own.effect_seconds
    while calls.own.reverts:
        after, doubts = await _observed_after_heal(fault.family, calls, before)
        if errors or not doubts or time.monotonic() > deadline:
            problems = doubts | problems
            break
        await asyncio.sleep(POLL_S)
    for node in calls.nodes:
        if node.name not in problems:
            calls.cluster.observed.pop((fault.family, node.name), None)
            await running[node.name].keep_command(fault.family, "")
    mechanism = f"`heal` of {type(calls.own).__name__}"
    seen = after | errors | dict.fromkeys(dead, DEAD)
    if problems:
        seen["problem"] = "; ".join(problems.values())
    if problems or dead:
        seen[UNHEALED] = sorted({*problems, *dead})
    return Evidence(not (problems or dead), mechanism, injected_ns, now_ns(), before, seen)


async def _observed_after_heal(
    family: str, calls: _Calls, before: Mapping[str, object]
) -> tuple[dict[str, object], dict[str, str]]:
    """Returns what `observe` shows on each node, and the reasons why the fault may still be active on some of them.

    A fault has ended if `observe` has its old value again, at least in a part that the fault has changed.
    """
    after, errors = await calls.of("observe")
    doubts: dict[str, str] = {}
    for (own, name), (usual, during) in calls.cluster.observed.items():
        if own != family:
            continue
        if name in errors:
            doubts[name] = f"`observe` failed on {name}: {errors[name]}"
        elif name in after and not has_reverted(usual, during, before.get(name, during), after[name]):
            doubts[name] = f"`observe` returns {after[name]!r} on {name} after `heal`, and not {usual!r}"
    return after, doubts


def _set_options(own: Fault, options: Mapping[str, Option], values: Values) -> None:
    """Sets the options of a fault. Raises Unsupported for any other attribute, because the schedule may come from an
    untrusted source."""
    for name, value in values:
        option = options.get(name)
        if option is None or not (option.by_file or value == option.default):
            raise Unsupported(
                f"a schedule cannot set {name!r} of {own.name}: choose one of {', '.join(options) or 'no options'}"
            )
        try:
            setattr(own, name, option.read(value))
        except ValueError as problem:
            raise Unsupported(f"{name} of {own.name} cannot be {value!r}: {problem}") from None


@dataclass
class _Calls:
    """Calls the commands or methods of a user's fault on several nodes."""

    own: Fault
    cluster: RunningCluster
    nodes: list[Node]

    async def of(self, name: str) -> tuple[dict[str, object], dict[str, object]]:
        """Calls a method for each node. Returns the answers, and the errors of the nodes where it failed."""
        answers, errors = dict[str, object](), dict[str, object]()
        what: Any = getattr(self.own, name)
        for node in self.nodes if what else ():
            try:
                async with asyncio.timeout(self.own.call_seconds):
                    call = partial(_run, what) if isinstance(what, str) else what
                    answer = await self.cluster.call(call, node)
                answers[node.name] = msgspec.to_builtins(answer, enc_hook=str, order="deterministic")
            except Exception as problem:
                errors[node.name] = describe(problem)
        return answers, errors


def _run(text: str, cluster: RunningCluster, node: Node) -> str:
    return cluster.run(node, "sh", "-c", with_variables(text, node)).strip()
