"""Makes the first line of a history. It lists the obligations, so they are fixed before the run starts."""

import msgspec

from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec import guarantees
from sunder.harness.core.spec.fault import CUSTOM_FAULTS
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.parts import Replication
from sunder.harness.core.spec.replication import declare_replication
from sunder.harness.core.spec.running_world import Support
from sunder.harness.judging.verdicts import with_checkers, with_obligations, with_waivers
from sunder.history.op import Header


def make_header(cluster: RunningCluster) -> Header:
    """Raises UsageError if the world cannot inject one of the faults."""
    test, world = cluster.test, cluster.world
    supports = {family: _find_support(cluster, family) for family in test.families}
    if test.schedule is None:
        implied = [family for family in test.needed_families if family not in test.families]
        _require_support(cluster, supports | {family: world.support(family) for family in implied})
    limit, guaranteed = test.outage_max_seconds, guarantees.collect(test.database, test.workload)
    header = Header(
        name=test.name,
        world=test.world.name,
        simulated=test.world.simulated,
        restarts_nodes=test.world.restarts_nodes,
        system=test.database.name,
        # If clients prove that the cluster has formed, the final reads go through every node instead of asking a quorum.
        has_quorums=Replication.of(test.database).replicas is not None and "formation" not in guaranteed,
        workload=test.workload.name,
        seed=test.seed,
        nodes=(*world.nodes, *test.supporting_nodes),
        supporting=test.supporting_nodes,
        others=test.world.name_other_services(test.database) or msgspec.UNSET,
        guarantees=guaranteed
        | ({"outages": {"seconds_max": limit}} if limit else {})
        | declare_replication(test.database)
        | ({"preload": True} if test.preload_mb else {})
        | ({"resources": msgspec.to_builtins(test.limits)} if test.limits.by_resource() else {}),
        families=tuple(supports),
        mechanisms={family: support.mechanism for family, support in supports.items()},
        config=dict(test.config),
        keeps_books=True,
        known_errors=(*test.database.client.known_errors, *test.known_errors) or msgspec.UNSET,
        waived=dict(Checks.of(test.database).waived),
    )
    return with_waivers(with_checkers(with_obligations(header), test.checker_names), test.waive)


def _find_support(cluster: RunningCluster, family: str) -> Support:
    """Returns how the nodes of this cluster get the faults of a family, or why they cannot."""
    fault = CUSTOM_FAULTS.get(family)
    if fault is None:
        return cluster.world.support(family)
    if problem := cluster.test.world.fault_problem(fault):
        return Support(family, remedy=problem)
    return Support(family, f"`inject` of {fault.__name__}")


def _require_support(cluster: RunningCluster, supports: dict[str, Support]) -> None:
    """Raises UsageError if a fault is impossible on these machines, and NodeProblem if no machine is usable."""
    missing = {family: support.remedy for family, support in supports.items() if not support.mechanism}
    if not missing:
        return
    remedies = " ".join(dict.fromkeys(missing.values())).rstrip(".")
    if not any(cluster.world.support(each).mechanism for each in ("kill", "pause")):  # so no node can run
        raise NodeProblem(f"{remedies}.")
    rest = ",".join(family for family in supports if family not in missing) or "none"
    raise UsageError(
        f"{', '.join(missing)} cannot be injected in the {cluster.test.world.name} world here: {remedies}. "
        f"Or leave these faults out with --nemesis {rest}; `sunder doctor` checks every fault"
    )
