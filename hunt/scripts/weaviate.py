"""Reads and writes objects of Weaviate. By default, each request needs a quorum of the three replicas."""

import uuid

import requests

import sunder


class Weaviate(sunder.Database):
    packages = ("ca-certificates",)
    port = 8080
    timing = sunder.Timing(start_seconds=60, restart_seconds=60)
    asynchronous_repair = sunder.option(
        "whether replicas repair each other in the background", "false", "true"
    )

    def command(self, node, nodes):
        return f"exec weaviate --scheme http --host {node.address} --port {node.port}"

    def environment(self, node, nodes):
        return {
            "PERSISTENCE_DATA_PATH": self.data,
            "AUTHENTICATION_ANONYMOUS_ACCESS_ENABLED": "true",
            "DEFAULT_VECTORIZER_MODULE": "none",
            "DISABLE_TELEMETRY": "true",
            "CLUSTER_HOSTNAME": node.name,
            "CLUSTER_ADVERTISE_ADDR": node.address,
            "CLUSTER_BIND_ADDR": node.address,
            "CLUSTER_GOSSIP_BIND_PORT": "7100",
            "CLUSTER_DATA_BIND_PORT": "7101",
            "CLUSTER_JOIN": ",".join(
                f"{each.address}:7100" for each in nodes
            ),  # includes the node itself, because it may be the first
            "RAFT_JOIN": ",".join(each.name for each in nodes),
            "RAFT_BOOTSTRAP_EXPECT": str(len(nodes)),
            "GOMAXPROCS": "2",
            "LOG_LEVEL": "warning",
        }

    def set_up(self, cluster):
        client = cluster.connect()
        if client.http.get(client.url + "schema/Values", timeout=5).status_code != 200:
            properties = [{"name": f"p{number}", "dataType": ["int"]} for number in range(10)]
            replication = {
                "factor": len(cluster.nodes),
                "asyncEnabled": self.asynchronous_repair == "true",
                "deletionStrategy": "TimeBasedResolution",
            }
            collection = {
                "class": "Values",
                "vectorizer": "none",
                "properties": properties,
                "replicationConfig": replication,
                "shardingConfig": {"desiredCount": 1},
            }
            client.http.post(client.url + "schema", json=collection, timeout=20).raise_for_status()


class Client(sunder.Client):
    level = sunder.option("number of replicas for reads and writes", "QUORUM", "ALL")
    writes = sunder.option(
        "whether a write replaces the object or changes one of its properties", "replace", "patch"
    )
    timeout_seconds = 15

    def open(self, node):
        self.http = requests.Session()
        self.url = f"http://{node.address}:{node.port}/v1/"
        self.http.get(self.url + ".well-known/ready", timeout=5).raise_for_status()

    def place(self, key):
        """Returns the object and the property that store a key. With `patch`, up to ten keys share an object."""
        group, name = (key[:-1], f"p{key[-1]}") if self.writes == "patch" else (key, "p0")
        return str(uuid.uuid5(uuid.NAMESPACE_OID, group)), name

    def ask(self, method, path, **body):
        return self.http.request(
            method, self.url + path, params={"consistency_level": self.level}, timeout=12, **body
        )

    def read(self, key):
        identity, name = self.place(key)
        answer = self.ask("GET", f"objects/Values/{identity}")
        if answer.status_code == 404:
            return None
        answer.raise_for_status()
        return answer.json()["properties"].get(name)

    def write(self, key, value):
        identity, name = self.place(key)
        content = {"class": "Values", "id": identity, "properties": {name: value}}
        if self.writes == "replace":
            answer = self.ask("POST", "batch/objects", json={"objects": [content]})
            answer.raise_for_status()
            if answer.json()[0]["result"].get("errors"):
                raise RuntimeError(str(answer.json()[0]["result"]["errors"])[:200])
            return
        answer = self.ask("PATCH", f"objects/Values/{identity}", json=content)
        if answer.status_code == 404:
            self.ask(
                "POST", "objects", json={"class": "Values", "id": identity}
            )  # fails if the object exists by now
            answer = self.ask("PATCH", f"objects/Values/{identity}", json=content)
        answer.raise_for_status()
