"""Reads and writes objects of SeaweedFS through its S3 gateways. The first lines of seaweedfs.yaml say how to get the release.

Each node runs a master, a volume server, a filer and an S3 gateway. All data has two copies.
"""

import json

import requests

import sunder

ANONYMOUS = {"identities": [{"name": "anonymous", "actions": ["Admin", "Read", "Write", "List", "Tagging"]}]}


class SeaweedFS(sunder.Database):
    packages = ("ca-certificates", "etcd-client", "etcd-server")
    port = 8333
    timing = sunder.Timing(start_seconds=60, restart_seconds=60)
    store = sunder.option(
        "where filers keep names: `etcd` is shared, with `leveldb2` each filer has its own copy",
        "etcd",
        "leveldb2",
    )
    versions = sunder.option("whether the bucket keeps old versions", "no", "yes")
    first = sunder.option("which filers start first on the empty store", "any", "n1", "all")

    def command(self, node, nodes):
        masters = ",".join(f"{each.address}:9333" for each in nodes)
        weed = f"""
            exec weed server -dir={self.data} -ip={node.address} -master.peers={masters} -filer -s3
            -master.electionTimeout=2s -master.defaultReplication=001 -master.volumeSizeLimitMB=64 -volume.max=30
            -volume.preStopSeconds=1 -master.telemetry=false -s3.config=s3.json""".replace("\n", " ")
        if self.store == "leveldb2":
            return weed
        peers = ",".join(f"{each.name}=http://{each.address}:2380" for each in nodes)
        etcd = f"""
            exec etcd --name {node.name} --data-dir {self.data}/etcd --initial-cluster {peers}
            --listen-peer-urls http://{node.address}:2380 --initial-advertise-peer-urls http://{node.address}:2380
            --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://{node.address}:2379""".replace(
            "\n", " "
        )
        ready = "etcdctl endpoint health"
        if self.first == "n1" and node != nodes[0]:
            ready = "etcdctl get filer.store.id | grep -q store"
        if self.first == "all":  # no filer finds the id of the store, as if all had looked at the same moment
            weed = f"(until [ $SECONDS -gt 20 ]; do etcdctl del filer.store.id; done) & {weed}"
        return {"etcd": etcd, "weed": f"until {ready}; do sleep 0.2; done; {weed}"}

    def files(self, node, nodes):
        servers = ",".join(f"{each.address}:2379" for each in nodes)
        place = f'dir = "{self.data}/names"' if self.store == "leveldb2" else f'servers = "{servers}"'
        return {
            "filer.toml": f"[{self.store}]\nenabled = true\n{place}\n",
            "master.toml": "[master.volume_growth]\ncopy_1 = 2\ncopy_2 = 2\n",
            "s3.json": json.dumps(ANONYMOUS),
        }

    def set_up(self, cluster):
        client = cluster.connect()
        client.http.put(client.bucket, timeout=20)  # fails if the bucket exists
        if self.versions == "yes":
            status = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
            client.http.put(client.bucket + "?versioning", data=status, timeout=20).raise_for_status()
        client.write("first", 1)  # creates the volumes


class Client(sunder.Client):
    timeout_seconds = 12
    request = sunder.option("how clients delete objects", "DeleteObject", "DeleteObjects")

    def open(self, node):
        self.http = requests.Session()
        self.bucket = f"http://{node.address}:{node.port}/test"
        self.http.get(f"http://{node.address}:{node.port}/", timeout=3).raise_for_status()

    def ask(self, method, key, **options):
        return self.http.request(method, f"{self.bucket}/{key}", timeout=10, **options)

    def read(self, key):
        answer = self.ask("GET", key)
        if answer.status_code == 404:
            return None
        answer.raise_for_status()
        return answer.text

    def write(self, key, value):
        self.ask("PUT", key, data=str(value)).raise_for_status()

    def delete(self, key):
        if self.request == "DeleteObject":
            self.ask("DELETE", key).raise_for_status()
            return
        answer = self.ask("POST", "?delete", data=f"<Delete><Object><Key>{key}</Key></Object></Delete>")
        answer.raise_for_status()
        if "<Deleted>" not in answer.text:
            raise RuntimeError(answer.text)

    def cas(self, key, old, new):
        """Replaces the object if it is still the one that this method has read."""
        current = self.ask("GET", key)
        if current.status_code == 404:
            found, condition = None, {"If-None-Match": "*"}
        else:
            current.raise_for_status()
            found, condition = current.text, {"If-Match": current.headers["ETag"]}
        if found != (None if old is None else str(old)):
            return False
        answer = self.ask("PUT", key, data=str(new), headers=condition)
        if answer.status_code in (404, 409, 412):
            return False
        answer.raise_for_status()
        return True
