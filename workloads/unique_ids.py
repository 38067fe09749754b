"""Clients ask for new ids."""

from collections.abc import Mapping
from typing import Any

from sunder.history.generator import Ask, Context
from sunder.workloads.canaries import Signal
from sunder.workloads.pass_through import PassThrough, workload
from sunder.workloads.workload import Options

KEY = "ids"


class _UniqueIds(PassThrough, frozen=True, kw_only=True):
    def make_signal(self, options: Options, guarantees: Mapping[str, Any]) -> Signal | None:
        return Signal(self.name, Ask("generate", KEY))  # ids may have gaps


@workload(
    _UniqueIds,
    checkers=("unique_ids", "availability", "logs"),
    values={"generate": None},
    final_f="generate",
    named=lambda options: [KEY],
)
def unique_ids(ctx: Context, i: int, options: Options) -> Ask:
    """Clients ask for new ids. Finds ids that were generated twice."""
    return Ask("generate", KEY)
