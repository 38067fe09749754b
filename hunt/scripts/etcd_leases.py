"""etcd: a lease and a key that belongs to it, as one object. No lease expires during the run."""

import zlib

import sunder
from sunder.harness.databases import etcd


class EtcdLeases(etcd.Etcd):
    """etcd, judged by the model of a lease."""


def step(state, f, value):
    alive, stored = state
    if f == "grant":
        return (state, "exists") if alive else ((True, None), "ok")
    if f == "revoke":
        return ((False, None), "ok") if alive else (state, "missing")
    if f == "put":
        return ((True, value), "ok") if alive else (state, "missing")
    if f == "renew":
        return state, "ok" if alive else "missing"
    return state, stored  # get


lease_with_key = sunder.Model((False, None), step)


class Client(sunder.Client):
    timeout_seconds = 3.0
    load = {"grant": 2, "revoke": 1, "put": 2, "get": 3, "renew": 3}

    def open(self, node):
        self.etcd = etcd.Client()
        self.etcd.open(node)

    def close(self):
        self.etcd.http.close()

    def grant(self, key):
        return tried(self.etcd, "lease/grant", {"ID": number(key), "TTL": 600})

    def revoke(self, key):
        return tried(self.etcd, "lease/revoke", {"ID": number(key)})

    def put(self, key, value):
        asked = {"key": etcd.encode_value(key), "value": etcd.encode_value(value), "lease": number(key)}
        return tried(self.etcd, "kv/put", asked)

    def get(self, key):
        return self.etcd.fetch_entry(key)[0]

    def renew(self, key):
        renewed = self.etcd.ask("lease/keepalive", {"ID": number(key)})["result"]
        return "ok" if int(renewed.get("TTL", 0)) > 0 else "missing"


def tried(client, path, request):
    try:
        client.ask(path, request)
        return "ok"
    except (etcd.Refused, RuntimeError) as refusal:
        if "lease already exists" in str(refusal):
            return "exists"
        if "lease not found" in str(refusal):
            return "missing"
        raise


def number(key):
    return 1 + zlib.crc32(key.encode())
