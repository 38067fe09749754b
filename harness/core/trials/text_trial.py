"""Finds out whether a store with siblings can hold the text that the workloads `cart` and `set` write.

A client or a server that was written for `register` may know only numbers. Text then fails or comes back changed, and
that is no bug. So these workloads run unasked only if a short set comes back intact, and a large one is accepted.
A store that knows text, acknowledges the large set and then returns something else has a bug. So has one
whose node crashes or hangs.
"""

import asyncio
from contextlib import closing

from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.reader import ReplicaReader
from sunder.harness.core.session import Session
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.parts import Timing, Tolerance
from sunder.harness.core.trials.refusal import confirm_refusal
from sunder.workloads import body
from sunder.workloads.connection import Definite, Indefinite

WORKLOAD = "set"

SHORT_TEXT = body.encode(body.Elements(1, [1, 2]))
TEXT = body.encode(body.Elements(1, [*range(10_000, 15_000)]))
"""A set of 30 KB, which is about the largest that a job of the default campaign writes."""

PAUSE_S = 0.2

ERROR_CHARACTERS_MAX = 120
"""An error may quote the whole text."""


class DamagedText(Exception):
    """The store has acknowledged a text, but shows another value or none."""


class FatalText(Exception):
    """A node has exited or stopped serving after it got a text."""


def needs_text_trial(database: declaration.Declared, workload: str) -> bool:
    """Whether this workload may run only if `find_text_problem` finds nothing."""
    is_optional = workload in declaration.list_optional_workloads(database)
    return is_optional and workload in declaration.SIBLING_WORKLOADS


async def find_text_problem(session: Session, writer: str) -> str:
    """Writes text through a node. Returns why the store cannot take it, or "" if clients and replicas come to show it.

    Raises DamagedText if the store keeps a short text, but damages a large one. Raises FatalText.
    """
    cluster, world, database = session.cluster, session.test.world, session.database
    limit, needed = Tolerance.of(database).value_bytes_max, f"they store JSON of up to {len(TEXT):,} bytes"
    if limit is not None and limit < len(TEXT):
        return f"{needed}, but `value_bytes_max` is {limit}"
    if limit is None and (not world.is_disposable or world.finds_running_nodes(database)):
        return f"{needed}; if these nodes take that, declare `tolerance: {{value_bytes_max: {len(TEXT)}}}`"
    for text in SHORT_TEXT, TEXT:
        try:
            await _write_and_read(cluster, writer, text)
        except Exception as error:  # a client may raise anything at a value that it does not expect
            if isinstance(error, DamagedText) and text is TEXT:
                raise
            problem = str(error)[:ERROR_CHARACTERS_MAX] or type(error).__name__
            problem = f"a trial with {len(text):,} bytes failed ({problem})"
            if not await confirm_refusal(session, problem):
                raise FatalText(f"{problem}, and not all nodes have survived it") from None
            return f"{needed}, and {problem}"
    return ""


async def _write_and_read(cluster: RunningCluster, writer: str, text: str) -> None:
    key, formed = cluster.canaries.make_key(), cluster.formation.first
    with closing(cluster.connection_to(lambda _: cluster.node(writer), WORKLOAD)) as connection:
        await connection.put(key, text)
    reads = [(node, "read") for node in (formed and formed.saw) or [writer]]
    if has_method(cluster.client, "read_replica"):
        with closing(ReplicaReader(cluster, WORKLOAD)) as reader:
            reads += [(node, "read_replica") for node in await reader.find_replicas(key) or ()]
    clock = asyncio.get_running_loop()
    end = clock.time() + Timing.of(cluster.database).formation_seconds
    for node, method in reads:
        while problem := await _read(cluster, node, method, key, text):
            if clock.time() > end:
                raise problem
            await asyncio.sleep(PAUSE_S)


async def _read(cluster: RunningCluster, node: str, method: str, key: str, text: str) -> Exception | None:
    """Returns None if the node shows the text, and otherwise what is wrong."""
    with closing(cluster.connection_to(lambda _: cluster.node(node), WORKLOAD)) as connection:
        try:
            found = await (connection.get(key) if method == "read" else connection.read_replica(key))
        except (Definite, Indefinite) as problem:
            return ValueError(f"`{method}` on {node}: {problem}")
    if [*found.values] == [text]:
        return None
    shown = ", ".join(map(body.quote_body, found.values)) or "no value"
    return DamagedText(f"`{method}` on {node} returned {shown}")
