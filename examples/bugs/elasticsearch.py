"""Changes documents of Elasticsearch 1.1.0, but only if their version is still the one that the client has read."""

import requests

import sunder


class Elasticsearch(sunder.Database):
    packages = ("org.elasticsearch:elasticsearch:1.1.0",)
    port = 9200
    minimum_master_nodes = sunder.option("discovery.zen.minimum_master_nodes", "2", "1")

    def command(self, node, nodes):
        settings = {
            "foreground": "yes",
            "path.home": self.data,
            "network.host": node.address,
            "http.port": node.port,
            "node.name": node.name,
            "discovery.zen.ping.multicast.enabled": "false",
            "discovery.zen.ping.unicast.hosts": ",".join(f"{each.address}:9300" for each in nodes),
            "discovery.zen.minimum_master_nodes": self.minimum_master_nodes,
            "discovery.zen.fd.ping_interval": "1s",  # by default, nodes notice a dead one after 90 s
            "discovery.zen.fd.ping_timeout": "1s",
            "index.number_of_shards": 1,
            "index.number_of_replicas": 2,
        }
        flags = " ".join(f"-Des.{name}={value}" for name, value in settings.items())
        return f"exec java -Xmx256m {flags} org.elasticsearch.bootstrap.Elasticsearch"

    def formed(self, cluster):
        return cluster.connect().health()["number_of_nodes"] == len(cluster.nodes)

    def set_up(self, cluster):
        client = cluster.connect()
        client.http.put(client.url + "/sunder", timeout=5)  # the status is 400 if the index exists
        if client.health()["status"] != "green":
            raise RuntimeError("the index is not on all nodes yet")


class Client(sunder.Client):
    def open(self, node):
        self.http = requests.Session()
        self.url = f"http://{node.address}:{node.port}"
        self.http.get(self.url, timeout=2).raise_for_status()

    def leader(self):
        """The node with the primary copy of the shard."""
        copies = self.http.get(self.url + "/_cat/shards/sunder?h=prirep,node", timeout=2).text.splitlines()
        return next(
            (copy.split()[1] for copy in copies if copy.startswith("p") and len(copy.split()) > 1), None
        )

    def health(self):
        return self.http.get(self.url + "/_cluster/health", timeout=3).json()

    def get(self, key):
        answer = self.http.get(f"{self.url}/sunder/value/{key}?preference=_primary", timeout=4)
        if answer.status_code == 404 and answer.json().get("found") is False:
            return None, None
        answer.raise_for_status()
        return answer.json()["_source"]["value"], answer.json()["_version"]

    def read(self, key):
        return self.get(key)[0]

    def cas(self, key, old, new):
        value, version = self.get(key)
        if value != old:
            return False
        condition = {"op_type": "create"} if old is None else {"version": version}
        answer = self.http.put(
            f"{self.url}/sunder/value/{key}", params=condition, json={"value": new}, timeout=4
        )
        # Even a conflict (409) does not prove that the write failed: if the primary disappears, Elasticsearch
        # repeats the write, and the second attempt may conflict with the first.
        answer.raise_for_status()
        return True
