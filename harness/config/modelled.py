"""Makes a workload from a user's model. Clients call the methods of the user's `sunder.Client` at random."""

import inspect
from typing import Any

from sunder.harness.common.errors import UsageError
from sunder.harness.core.spec.client import Client, read_parameters
from sunder.harness.core.spec.properties import MARK
from sunder.history import plural
from sunder.history.generator import Ask, Context
from sunder.workloads.canaries import canary_with
from sunder.workloads.pass_through import PassThrough, each
from sunder.workloads.workload import Declaration, Options


class Modelled(PassThrough, frozen=True, kw_only=True):
    """The workload of the model with the same name."""

    has_model = True

    def declare(self, database: Declaration) -> dict[str, Any]:
        return {"linearizability": {"model": self.name}}


def workload(name: str, client: type[Client]) -> PassThrough:
    """Returns a workload that calls all operations of the client.

    Each public method of the client is an operation. It must take a key, and may also take a value. Raises UsageError
    for any other arguments.
    """
    values: dict[str, Any] = {}
    for f, method in inspect.getmembers(client, inspect.isfunction):
        if f.startswith("_") or f in ("leader", "set_up") or hasattr(Client, f) or hasattr(method, MARK):
            continue
        arguments = len(read_parameters(method)) - 1
        if arguments not in (1, 2):
            raise UsageError(
                f"`{f}` takes {plural.count(arguments, 'argument')}: for the model {name}, it must take a key, and perhaps a value"
            )
        values[f] = Any if arguments == 2 else None
    if None not in values.values():
        raise UsageError(
            f"{client.__name__} has no operation that reads: for the model {name}, add a method that takes only a key"
        )

    def ask(ctx: Context, i: int, options: Options) -> Ask:
        f = list(values)[ctx.draw("f", i) % len(values)]
        return Ask(f, f"k{ctx.draw('key', i) % options.keys}", None if values[f] is None else i + 1)

    final_f = next(f for f, kind in values.items() if kind is None)
    return Modelled(
        name=name,
        description=f"The operations of {client.__name__} in random order. Finds results that the model {name} does not allow.",
        checkers=("linearizability", "availability", "logs"),
        values=values,
        needs=tuple(values),
        empty_at_first=True,
        final_f=final_f,
        priority=2,
        canary_operations=tuple(
            canary_with(name, f, final_f) for f, kind in values.items() if kind is not None
        ),
        may_ignore_key=True,
        asks=each(ask),
    )
