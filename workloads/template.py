"""The commands of an Antithesis test template send the requests (docs/guides/antithesis.md).

The commands are known only when the containers run, and one of them may outlast all faults. So this workload generates
nothing, and harness/core/participants/template.py starts them.
"""

from sunder.history.generator import any_of
from sunder.history.op import TEST_COMMAND
from sunder.workloads.pass_through import Declared, PassThroughInvoker

template = Declared(
    name="template",
    description="The commands of an Antithesis test template, with `--system antithesis`. Finds what they assert.",
    checkers=("commands", "logs"),
    values={TEST_COMMAND: None},
    final_f=TEST_COMMAND,
    asks=lambda options: any_of(),
    named=lambda options: [],
    can_pause=False,
    invoker_type=PassThroughInvoker,
)
