"""kine: several clients put values into the same keys without a condition, watch them, and delete them."""

import json

import kine
from kine import pb


class KinePuts(kine.Kine):
    """kine, as in kine.py."""


class Client(kine.Client):
    def write(self, key, value):
        self.kv.Put(pb.PutRequest(key=name(key), value=json.dumps(value).encode()), timeout=2)

    def read(self, key):
        found = self.fetch_entry(key)
        return json.loads(found[0].value) if found else None

    def delete(self, key):
        found = self.fetch_entry(key)
        if found:
            unchanged = pb.Compare(target=kine.MOD, key=name(key), mod_revision=found[0].mod_revision)
            delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=name(key)))
            read = pb.RequestOp(request_range=pb.RangeRequest(key=name(key)))
            change = pb.TxnRequest(compare=[unchanged], success=[delete], failure=[read])
            if not self.kv.Txn(change, timeout=2).succeeded:
                raise kine.Refused

    def fetch_entry(self, key):
        return self.kv.Range(pb.RangeRequest(key=name(key)), timeout=2).kvs


def name(key):
    return f"/{key}/object".encode()
