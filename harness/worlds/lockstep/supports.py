"""Says how lockstep injects each family of faults."""

from sunder.harness.core.spec.running_world import Support
from sunder.harness.worlds.nodes.diagnosis import ALWAYS
from sunder.harness.worlds.nodes.mechanisms.failpoints import MECHANISM
from sunder.nemeses.fault import FAMILIES

HOW = {
    **{each.family: each.mechanism for each in ALWAYS},
    "partition": "the simulated network cuts each link",
    "network": "the simulated network delays, drops, duplicates and reorders packets; TCP hides most of this",
    "client": "SIGSTOP or SIGKILL for clients, or the simulated network cuts them off",
    "clock": "the node's simulated wall clock is made wrong; monotonic clocks are not affected",
    "power": "silence on the network and SIGKILL, then the simulated disk drops or tears a random subset of the unsynced writes and names",
    "wipe": "SIGKILL, then the data directory is emptied",
    "rollback": "SIGKILL, then an earlier copy of the data directory replaces the current one",
    "rot": "random bits of files are flipped, or their sectors cannot be read",
    "fsync": "the simulated disk fails an fsync and drops its writes",
    "slow-disk": "the simulated disk delays every fsync",
    "disk-full": "the simulated disk reports that it is full",
    "new-address": "SIGKILL, then the node gets a new address in the simulated network and in every /etc/hosts",
    "failpoint": MECHANISM,
}
SUPPORTS = {family: Support(family, HOW[family]) for family in FAMILIES}
