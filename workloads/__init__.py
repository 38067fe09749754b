"""Workloads: what clients ask of a system, and which checkers judge the answers."""

from sunder.workloads.bank import bank as BANK
from sunder.workloads.cart import cart as CART
from sunder.workloads.cas_register import cas_register as CAS_REGISTER
from sunder.workloads.counter import counter as COUNTER
from sunder.workloads.deletes import deletes as DELETES
from sunder.workloads.lock import lock as LOCK
from sunder.workloads.log import log as LOG
from sunder.workloads.long_fork import long_fork as LONG_FORK
from sunder.workloads.queue import queue as QUEUE
from sunder.workloads.register import register as REGISTER
from sunder.workloads.sessions import sessions as SESSIONS
from sunder.workloads.set import set as SET
from sunder.workloads.several import Workloads
from sunder.workloads.transactions import APPEND, WR
from sunder.workloads.unique_ids import unique_ids as UNIQUE_IDS
from sunder.workloads.watch import watch as WATCH
from sunder.workloads.workload import Workload
from sunder.workloads.write_skew import write_skew as WRITE_SKEW

BUILT_IN_WORKLOADS = (
    CART,
    SET,
    REGISTER,
    SESSIONS,
    DELETES,
    APPEND,
    WR,
    BANK,
    LONG_FORK,
    WRITE_SKEW,
    CAS_REGISTER,
    COUNTER,
    QUEUE,
    UNIQUE_IDS,
    LOG,
    LOCK,
    WATCH,
)

WORKLOADS = Workloads("workload", {each.name: each for each in BUILT_IN_WORKLOADS})
"""All workloads by name, in the order in which `sunder run --list` shows them."""


def find_workload(name: str) -> Workload:
    """Returns a workload for its traits. If the name is unknown, returns one with the default traits."""
    return WORKLOADS.get(name) or Workload()


def __getattr__(name: str) -> Workload:
    """Returns the workload of a plugin, such as `API`."""
    if name.isupper() and name.lower() in WORKLOADS.places:
        return WORKLOADS[name.lower()]
    raise AttributeError(f"sunder has no workload {name!r}: `sunder run --list` shows all of them")
