"""etcd 3.7: a change of a member that was refused must never take effect."""

import sunder
from sunder.harness.databases import etcd


class EtcdMembers(etcd.Etcd):
    """etcd, whose members sometimes get requests that it must refuse."""


class RefusedUpdate(sunder.Fault):
    """Somebody gives a member the address of another one, and etcd refuses."""

    def inject(self, cluster, node):
        client = cluster.connect()
        other = next(each for each in cluster.nodes if each != node)
        member = next(each["ID"] for each in etcd.list_members(client) if each.get("name") == node.name)
        wrong = {"ID": member, "peerURLs": [f"http://{other.address}:2380"]}
        try:
            client.ask("cluster/member/update", wrong)
        except etcd.Refused as refusal:
            return str(refusal)
        raise AssertionError("etcd has accepted the address of another member")


class Client(etcd.Client):
    @sunder.always
    def addresses(self):
        """A member has the same address on every node."""
        found = self.ask("cluster/member/list", {})["members"]
        return {each["ID"]: each["peerURLs"] for each in found}
