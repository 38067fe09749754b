"""Changes the members of the built-in store, as an operator would."""

from contextlib import closing
from typing import Any

import msgspec

from sunder.harness.core.spec.running_world import RunningWorld, Unsupported
from sunder.harness.core.spec.transport import Refused, Silence, build_request, split_response
from sunder.nemeses.fault import Evidence, Join, Kill, Leave, Replace, Restart, SettleRing
from sunder.nemeses.membership import RingFault

ASK_NS = 1_000_000_000
POLL_EVERY_NS = 250_000_000
SETTLE_NS_MAX = 60_000_000_000
PATIENCE_POLLS = 4
UNAVAILABLE = 503
"""The HTTP status with which a member refuses a change that it cannot make now. Another member may accept it."""

Ring = dict[str, Any]


class RingOperator:
    """Makes membership changes, and waits until they are complete."""

    def __init__(self, world: RunningWorld) -> None:
        self._world = world

    async def inject(self, fault: RingFault) -> Evidence:
        """Makes a membership change. For SettleRing, waits until earlier changes are complete.

        Raises Unsupported if a node is unknown.
        """
        if isinstance(fault, Join | Replace) and fault.node not in self._world.nodes:
            raise Unsupported(
                f"there is no node {fault.node!r}: start more spare nodes with --set spares=COUNT"
            )
        match fault:
            case Join(node):
                return await self._change("join", {"name": node, "address": ""}, leave_out=node)
            case Leave(node):
                return await self._change("leave", {"name": node})
            case Replace(dead, node) if dead == node:
                raise Unsupported("a node of this store cannot replace itself: name another node")
            case Replace(dead, node):
                body = {"dead": dead, "name": node, "address": ""}
                evidence = await self._change("replace", body, leave_out=dead)
                if evidence.verified:
                    # Kill the node only after a member has accepted the change. Otherwise, the dead node might never
                    # be replaced.
                    await self._world.inject(Kill((dead,)))
                return evidence
            case SettleRing():
                return await self._settle()

    async def _change(self, kind: str, body: dict[str, str], leave_out: str = "") -> Evidence:
        """Asks one member after another, until a member accepts or refuses the change."""
        injected_ns = self._world.now_ns()
        before = await self._rings()
        for _ in range(PATIENCE_POLLS):
            if before:
                break
            await self._world.sleep(POLL_EVERY_NS)  # no node answers at the moment
            before = await self._rings()
        members: list[str] = max(before.values(), key=lambda r: r["epoch"])["nodes"] if before else []
        # Ask a different member first each time, so that both sides of a partition may start changes.
        turn = injected_ns // 1_000 % max(len(members), 1)
        members = members[turn:] + members[:turn]
        refusal, accepted = "no member answered", False
        for node in members:
            if node == leave_out:
                continue
            answer = await self._ask(node, "POST", f"/admin/{kind}", msgspec.json.encode(body))
            if answer is not None:
                status, content = answer
                accepted = status == 202
                refusal = "" if accepted else content["error"]
                if status != UNAVAILABLE:
                    break
        if accepted:
            await self._world.sleep(POLL_EVERY_NS)
        after = await self._rings()
        newest = max((r["epoch"] for r in after.values()), default=0)
        rose = newest > max((r["epoch"] for r in before.values()), default=0)
        seen = _describe_rings(after) | ({"refused": refusal} if refusal else {})
        return self._evidence(accepted and rose, injected_ns, _describe_rings(before), seen)

    async def _settle(self) -> Evidence:
        """Starts dead nodes, then waits until all nodes have the same ring and no change is in progress."""
        injected_ns = self._world.now_ns()
        before = await self._rings()
        await self._world.inject(Restart(self._world.nodes))
        settled, after = False, before
        while not settled and self._world.now_ns() - injected_ns < SETTLE_NS_MAX:
            after = await self._rings()
            settled = (
                len(after) == len(self._world.nodes)
                and len({r["version"] for r in after.values()}) == 1
                and all(r["phase"] == "settled" for r in after.values())
            )
            if not settled:
                await self._world.sleep(POLL_EVERY_NS)
        return self._evidence(settled, injected_ns, _describe_rings(before), _describe_rings(after))

    def _evidence(
        self, verified: bool, injected_ns: int, before: dict[str, object], after: dict[str, object]
    ) -> Evidence:
        mechanism = "POST to /admin/join, /admin/leave or /admin/replace on a member"
        return Evidence(verified, mechanism, injected_ns, self._world.now_ns(), before, after)

    async def _rings(self) -> dict[str, Ring]:
        """Returns the ring of each node that answers."""
        tasks = {
            node: self._world.spawn(self._ask(node, "GET", "/admin/ring"), name=f"ring-{node}")
            for node in self._world.nodes
        }
        answers = {node: await task for node, task in tasks.items()}
        return {node: answer[1] for node, answer in answers.items() if answer is not None}

    async def _ask(self, node: str, method: str, path: str, body: bytes = b"") -> tuple[int, Any] | None:
        """Returns the status and the body of the response, or None if the node does not answer."""
        with closing(self._world.transport(node, client="operator")) as transport:
            try:
                response = await transport.request(build_request(method, path, node, body), ASK_NS)
            except Refused, Silence:
                return None
        status, _, content = split_response(response)
        return status, msgspec.json.decode(content)


def _describe_rings(rings: dict[str, Ring]) -> dict[str, object]:
    """Returns the parts of each node's ring that are recorded as evidence.

    `homes` is the number of token ranges of which the node is a primary replica.
    """
    return {
        node: {
            "epoch": ring["epoch"],
            "phase": ring["phase"],
            "homes": sum(node in primaries for primaries in ring["ranges"].values()),
            **({"waiting": ring["waiting"]} if ring.get("waiting") else {}),
        }
        for node, ring in sorted(rings.items())
    }
