"""Checks that the nodes have survived a value that they did not take. Only then does that value show a limit."""

from sunder.harness.core.session import Session
from sunder.history.cluster_state import EXITED
from sunder.history.concerns import CONCERN, build_hang_concern
from sunder.history.generator import SECOND

EXIT_NS = SECOND
"""A node that crashes may close its connections this long before its process ends."""


async def confirm_refusal(session: Session, problem: str) -> bool:
    """Returns whether all nodes still run and serve clients, after the trial of a value has ended with this `problem`.

    If they run but do not serve within the recovery time, records that as a bug. The checker `crashes` judges exits.
    """
    world, formation = session.world, session.cluster.formation
    end_ns = world.now_ns() + int(session.test.recovery_time_seconds * SECOND)
    while True:
        await world.sleep(EXIT_NS)
        if EXITED in (absent := await world.absent()).values():
            return False
        if not absent or world.now_ns() >= end_ns:
            break
    found = "; ".join(f"{node}: {why}" for node, why in absent.items())
    if not found and formation.first and (formed := await formation.prove_again()):
        found = formed.decline(formation.first)
    if found and EXITED not in (await world.absent()).values():
        session.recorder.observe(CONCERN, build_hang_concern(f"{problem}, and then {found}"))
    return not found
