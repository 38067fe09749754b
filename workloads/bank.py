"""Clients transfer money between accounts, and read all balances at once. The total must never change."""

from typing import Any

from sunder.history.generator import Ask, Context
from sunder.workloads.pass_through import number_keys, workload
from sunder.workloads.workload import Options

KEY = "bank"
AMOUNT_MAX = 5

accounts = number_keys("account")


@workload(
    checkers=("bank", "availability", "logs"),
    values={"transfer": dict[str, Any], "balances": list[str]},
    final_f="balances",
    final_value=lambda key, options: accounts(options),
    reads=frozenset({"balances"}),
    named=lambda options: [KEY],
)
def bank(ctx: Context, i: int, options: Options) -> Ask:
    """Transfers between accounts, and reads of all balances. Finds money that appears or disappears.

    Transfers and reads are equally likely.
    """
    names = accounts(options)
    if ctx.draw("f", i) % 2 or len(names) < 2:
        return Ask("balances", KEY, names)
    source = ctx.draw("from", i) % len(names)
    other = 1 + ctx.draw("to", i) % (len(names) - 1)
    amount = 1 + ctx.draw("amount", i) % AMOUNT_MAX
    order = {"from": names[source], "to": names[(source + other) % len(names)], "amount": amount}
    return Ask("transfer", KEY, order)
