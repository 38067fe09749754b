"""The commands of an Antithesis test template send the requests (docs/guides/antithesis.md).

The commands are known only when the containers run, and one of them may outlast all faults. So this workload generates
nothing, and timeline.py starts them.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from sunder.history.generator import any_of
from sunder.history.op import TEST_COMMAND
from sunder.workloads.pass_through import Declared, PassThroughInvoker


class Commands(Declared, frozen=True, kw_only=True):
    has_clients = False
    can_pause = False

    def find_problems(self, test: Any) -> Iterator[str]:
        if test.database.client.workloads != (test.workload.name,):
            yield "the workload template runs the commands of an Antithesis test template: add --system antithesis"

    def list_participants(self) -> Sequence[type[Any]]:
        from sunder.harness.plugins.antithesis.timeline import Template

        return (Template,)


template = Commands(
    name="template",
    description="The commands of an Antithesis test template, with `--system antithesis`. Finds what they assert.",
    checkers=("commands", "logs"),
    values={TEST_COMMAND: None},
    final_f=TEST_COMMAND,
    asks=lambda options: any_of(),
    named=lambda options: [],
    needs=(),
    invoker_type=PassThroughInvoker,
)
