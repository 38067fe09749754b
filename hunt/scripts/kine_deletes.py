"""kine: transactions without a condition, which read a key and delete it."""

import json

import kine
from kine import pb

import sunder


class KineDeletes(kine.Kine):
    """kine, as in kine.py."""


class Client(kine.Connected, sunder.Client):
    previous = sunder.option("whether the delete also asks for the deleted value", False)

    def put(self, key, value):
        kine.store(self.kv, f"/{key}", value)
        return "ok"

    def take(self, key):
        name = f"/{key}".encode()
        read = pb.RequestOp(request_range=pb.RangeRequest(key=name))
        delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=name, prev_kv=self.previous))
        answer = self.kv.Txn(pb.TxnRequest(success=[read, delete]), timeout=2)
        found = [each for part in answer.responses for each in part.response_range.kvs]
        return json.loads(found[0].value) if found else None


def step(stored, f, value):
    return (value, "ok") if f == "put" else (None, stored)


box = sunder.Model(None, step)
