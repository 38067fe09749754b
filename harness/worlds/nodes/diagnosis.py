"""Lists the ways to inject faults into real nodes, and finds out which of them work on a machine."""

from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.running_world import BY_THE_DATABASE, UNMOVABLE, Support
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.mechanisms.client_links import ClientLinks
from sunder.harness.worlds.nodes.mechanisms.clocks import Clocks
from sunder.harness.worlds.nodes.mechanisms.disks import Disks
from sunder.harness.worlds.nodes.mechanisms.failpoints import Failpoints
from sunder.harness.worlds.nodes.mechanisms.links import Partitioner
from sunder.harness.worlds.nodes.mechanisms.traffic import Traffic
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.remote import Remote
from sunder.harness.worlds.processes import mechanisms
from sunder.nemeses.fault import FAMILIES

MECHANISMS: tuple[type[Mechanism], ...] = (Partitioner, Clocks, Traffic, Disks, ClientLinks, Failpoints)

ALWAYS = (
    BY_THE_DATABASE,
    *(Support(family, mechanism) for family, mechanism in mechanisms(RunningNode.mechanisms).items()),
)
"""The families of faults that work on every machine."""

TRY_S = 60.0
_SEPARATOR = "--- sunder ---"


def select_mechanisms(families: tuple[str, ...]) -> list[type[Mechanism]]:
    """Returns the mechanisms that inject these families of faults."""
    return [each for each in MECHANISMS if set(each.families) & set(families)]


def script() -> str:
    """Returns a bash script that tries all ways of injecting faults. `supports` reads the script's output."""
    probes = (sh(t"( {each.probe}\n) 2>/dev/null") for each in MECHANISMS)
    return sh(t"\necho {_SEPARATOR}\n").join(probes)


def supports(printed: str) -> dict[str, Support]:
    """Reads the output of `script`. Returns the support for each family of faults."""
    outputs = printed.split(_SEPARATOR)
    found = {each.family: each for each in (*ALWAYS, UNMOVABLE)}
    for number, mechanism in enumerate(MECHANISMS):
        found |= mechanism.supports(outputs[number] if number < len(outputs) else "")
    return {family: found[family] for family in FAMILIES}


async def try_faults(shell: Remote) -> dict[str, Support]:
    """Runs `script` in new namespaces, so that its iptables rules and mounts disappear when it ends."""
    sandbox = "unshare --net --mount bash -c 'ip link set lo up; bash'"
    return supports((await shell.run(sandbox, TRY_S, script().encode())).output)


def without(remedy: str) -> dict[str, Support]:
    """Returns the result for a machine that supports no faults. `remedy` says how to change that."""
    return {family: Support(family, remedy=remedy) for family in FAMILIES}
