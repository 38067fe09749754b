"""Several watches of the replicas may share the probe of a node."""

import asyncio

from simulated import play

from sunder.harness.databases.dynamo.probe import Probe


def test_a_probe_answers_requests_that_overlap():
    async def scene(cluster):
        probe = Probe(cluster.world.transport("n1", client="probe"), "n1")
        assert await asyncio.gather(probe.hints(), probe.hints()) == [[], []]

    play(scene)
