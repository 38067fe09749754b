"""Any compose project with a test template of Antithesis; its own commands are the clients and the checkers."""

import asyncio

import sunder
from sunder.harness.worlds.services import list_services


class Client(sunder.Client):
    workloads = ("template",)


class AntithesisChecks(sunder.Checks):
    def guarantees_by_checker(self, workload):
        return {"commands": True}


class Antithesis(sunder.Database):
    client = Client
    replication = sunder.Replication(read_every_node=False)
    timing = sunder.Timing(nemesis_interval_seconds=2.0)  # many drivers run only for seconds
    tolerance = sunder.Tolerance(
        excluded_faults={
            "client": "its clients are commands in containers: give their service the role node"
        },
    )
    checks = AntithesisChecks()
    template = sunder.option("test template to run; by default, the seed chooses one", "")
    command_seconds = sunder.option("how long to wait for a command before and after the faults", 300.0)
    is_set_up = False

    async def formed(self, cluster):
        for service in () if self.is_set_up else list_services(cluster.world):
            self.is_set_up = self.is_set_up or any(
                '"antithesis_setup"' in line for line in await service.read_records()
            )
        if not self.is_set_up:
            await asyncio.sleep(0.5)
            raise LookupError("no container has reported `setup_complete` yet")
        return True
