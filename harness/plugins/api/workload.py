"""Bursts of any operations that the client marks. No model judges them, but serial runs of the same calls do.

Judging a saved run loads this file too. So its methods import the parts that need a cluster only when they are called.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from sunder.harness.plugins.api.accepted import list_sources, read_statements
from sunder.harness.plugins.api.case_draws import Signature, draw_burst_case, draw_serial_case
from sunder.harness.plugins.api.cases import CASE, REREAD, ApiGuarantee, Case, list_smaller_cases
from sunder.harness.plugins.api.signatures import find_signatures
from sunder.history import plural
from sunder.history.generator import Ask, Context, Generator, draws, fn, stagger
from sunder.history.op import BACKUP
from sunder.workloads.marks import is_operation
from sunder.workloads.pass_through import PassThrough
from sunder.workloads.workload import Declaration, Options

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import RunningCluster
    from sunder.harness.core.spec.test import Test
    from sunder.harness.plugins.api.caller import Caller

CASES_PER_OPERATION = 0.5
"""A case has several calls, so `rate` would be too much."""

TRIED_CASES = 5
"""`sunder try` runs this many cases for each operation."""

LEVELS = 'write `guarantees = {"api": "linearizable"}`, or "one node" to keep each case on one node'


class Api(PassThrough, frozen=True, kw_only=True):
    needs_leader = True  # other nodes refuse writes, and their reads may be stale
    calls_per_operation = 7
    proves_recovery = True  # each case is repeated serially

    def generator(self, options: Options) -> Generator:
        return stagger(int(1e9 / options.rate / CASES_PER_OPERATION), self.asks(options))

    def accepts(self, client: type) -> bool:
        return any(is_operation(client, name) for name in dir(client))

    def read_client(self, client: type) -> tuple[Signature, ...]:
        return find_signatures(client)

    def find_problems(self, test: Test) -> Iterator[str]:
        from sunder.harness.core.spec.declaration import list_workloads

        database = test.database
        if test.workload.name != self.name:
            yield "the workload api needs a run of its own: leave out the other workloads"
        if self.name not in list_workloads(database):
            yield f"the client of {database.name} marks no operations: add `@sunder.operation` to methods (see `sunder docs api-workload`)"
        if BACKUP in test.families or database.client.load is not None:
            yield "the workload api chooses its own calls, and no restore may undo them: leave out backup, and the client's `load`"

    def declare(self, database: Declaration) -> dict[str, Any]:
        level = database.levels.get(self.name)
        is_weak = database.keeps_siblings or database.levels.get("register", "linearizable") != "linearizable"
        if level is None and database.nodes > 1 and is_weak:
            raise ValueError(
                f"serial orders can judge calls through different nodes only if they are linearizable: {LEVELS}"
            )
        if level not in (None, "linearizable", "one node"):
            raise ValueError(f"{level!r} is unknown: {LEVELS}")
        marked = find_signatures(database.client)
        reads = tuple(each.name for each in marked if each.reads)
        if not reads:
            raise ValueError("mark a method that returns the data with `@sunder.operation(reads=True)`")
        if not any(each.concurrent and not each.reads for each in marked):
            raise ValueError("mark a method that changes the data with `@sunder.operation`")
        names, sequential = (
            tuple(each.name for each in marked),
            tuple(each.name for each in marked if not each.concurrent),
        )
        conditions = tuple(name for each in marked for name in each.conditions)
        accepted = read_statements(database.client)
        return {
            "api": msgspec.to_builtins(
                ApiGuarantee(names, reads, sequential, level == "one node", conditions, accepted)
            )
        }

    def list_files(self, client: type) -> list[Path]:
        return [each for each in list_sources(client) if isinstance(each, Path)]

    async def try_out(self, cluster: RunningCluster, node: str) -> str:
        """Calls each operation a few times, and counts them."""
        from sunder.harness.core.spec.guarantees import Checks

        test = replace(cluster.test, workload=self)
        if problem := next(iter(test.database.problems()), None):
            return f"not tried, because {problem}"
        Checks.of(test.database).guarantees_by_checker(self)
        signatures, answered, errors = test.workload_options.of_client, set[str](), dict[str, str]()
        with closing(self.connect(cluster, node, "try")) as caller:
            for number in range(TRIED_CASES * len(signatures)):
                case = draw_serial_case(signatures, draws(1), number)
                run = caller.begin(case, f"t{number}")
                for i, call in enumerate(case.calls):
                    answer = await run.call(i, caller.connection(0))
                    answered |= {call.method} if answer.type == "ok" else set()
                    errors |= {} if call.seeks else {call.method: str(answer.value)}
        for method in sorted(errors.keys() - answered):
            raise ValueError(f"{method} never returned an answer: {errors[method]}")
        return plural.count(len(signatures), "operation")

    def connect(self, cluster: RunningCluster, node: str, process: str) -> Caller:
        from sunder.harness.core.spec.guarantees import Checks
        from sunder.harness.plugins.api.caller import Caller, Shared

        if Shared not in cluster.stash:
            declared = Checks.of(cluster.database).guarantees_by_checker(self).get("api")
            guarantee = msgspec.convert(declared if isinstance(declared, dict) else {}, ApiGuarantee)
            cluster.stash[Shared] = Shared(guarantee.one_node, {})
        return Caller(
            cluster, node, lambda node, slot: cluster.open_connection(self.name, node, process, slot)
        )

    def list_participants(self) -> Sequence[type[Any]]:
        from sunder.harness.plugins.api.serial_runs import SerialRuns

        return (SerialRuns,)

    def simplify(self, f: str, value: Any) -> Iterator[Any]:
        for case in list_smaller_cases(msgspec.convert(value, Case, str_keys=True)) if f == CASE else ():
            yield msgspec.to_builtins(case, str_keys=True)

    def format_operation(self, f: str, key: Any, value: Any) -> str:
        with suppress(msgspec.ValidationError):
            return str(msgspec.convert(value, Case, str_keys=True))
        return super().format_operation(f, key, value)


def _ask_cases(options: Options) -> Generator:
    def ask(ctx: Context, i: int) -> Ask:
        return Ask(
            CASE, f"c{i}", msgspec.to_builtins(draw_burst_case(options.of_client, ctx.draw, i), str_keys=True)
        )

    return fn(__name__, ask)


api = Api(
    name="api",
    description="Bursts of any operations that the client marks, every pair in turn. Finds answers that no serial order gives.",
    checkers=("api", "availability", "logs"),
    values={CASE: dict[str, Any], REREAD: Any},
    final_f=REREAD,
    asks=_ask_cases,
    named=lambda options: [],
    reads=frozenset({REREAD}),
    needs=(),
    empty_at_first=True,
)
