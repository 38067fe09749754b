"""NATS with damaged files, and with a fault that makes a certain node the leader."""

import asyncio
import contextlib
import json
from urllib.request import urlopen

import nats as driver

import sunder
from sunder.harness.databases import nats


class DamagedNats(nats.Nats):
    tolerance = sunder.Tolerance(
        survives=("rot",),  # checksums and copies should protect the data if only one node has damaged files
    )

    def files(self, node, nodes):
        more = "http: 8222\naccounts { $SYS { users = [{ user: admin, password: sunder }] } }\n"
        return {name: text + more for name, text in super().files(node, nodes).items()}


class Lead(sunder.Fault):
    """The node becomes the leader of the cluster's metadata."""

    async def inject(self, cluster, node):
        server = f"nats://{node.address}:{node.port}"
        admin = await driver.connect(server, user="admin", password="sunder", error_cb=nats.ignore_error)
        wish = json.dumps({"placement": {"preferred": node.name}}).encode()
        while leader(node) != node.name:
            with contextlib.suppress(driver.errors.Error):
                await admin.request("$JS.API.META.LEADER.STEPDOWN", wish)
            await asyncio.sleep(1)
        await admin.close()
        return f"{node.name} leads"


def leader(node):
    with urlopen(f"http://{node.address}:8222/jsz", timeout=5) as answer:
        return json.load(answer)["meta_cluster"].get("leader")


class Client(nats.Client):
    """The usual client, without a digest."""

    digest = None  # it needs the operator's account, which this configuration replaces
