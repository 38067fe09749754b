"""A MongoDB replica set. Each write waits until one node or a majority has it."""

from pymongo import MongoClient
from pymongo.errors import DuplicateKeyError, NotPrimaryError, OperationFailure
from pymongo.read_concern import ReadConcern
from pymongo.write_concern import WriteConcern

import sunder

ALREADY_INITIALIZED = 23
QUICK = {"electionTimeoutMillis": 2000, "heartbeatTimeoutSecs": 2}  # instead of 10 s


class MongoDB(sunder.Database):
    packages = ("libcurl4",)
    port = 27017

    def command(self, node, nodes):
        return f"exec mongod --replSet sunder --bind_ip_all --port {node.port} --dbpath {self.data} --wiredTigerCacheSizeGB 0.25"

    def set_up(self, cluster):
        members = [{"_id": i, "host": f"{each.address}:{each.port}"} for i, each in enumerate(cluster.nodes)]
        config = {"_id": "sunder", "members": members, "settings": QUICK}
        try:
            cluster.connect(cluster.nodes[0]).server.admin.command("replSetInitiate", config)
        except OperationFailure as problem:
            if problem.code != ALREADY_INITIALIZED:  # an earlier attempt was successful
                raise


class Client(sunder.Client):
    definite = (NotPrimaryError, DuplicateKeyError)
    follow_leader = "all"
    w = sunder.option("nodes that must have a write: one or a majority", "1", "majority")
    reads = sunder.option("read concern", "local", "majority", "linearizable")

    def open(self, node):
        self.server = MongoClient(
            node.address,
            node.port,
            directConnection=True,
            retryWrites=False,
            retryReads=False,
            serverSelectionTimeoutMS=1000,
            socketTimeoutMS=4000,
        )
        self.server.admin.command("ping")
        self.values = self.server.test.get_collection(
            "values",
            read_concern=ReadConcern(self.reads),
            write_concern=WriteConcern(1 if self.w == "1" else self.w),
        )

    def leader(self):
        return self.server.admin.command("hello")["isWritablePrimary"]

    def read(self, key):
        if not self.leader():
            raise NotPrimaryError("secondaries may have old data")
        found = self.values.find_one(key)
        return found and found["value"]

    def write(self, key, value):
        self.values.replace_one({"_id": key}, {"value": value}, upsert=True)

    def cas(self, key, old, new):
        if old is None:
            self.values.insert_one({"_id": key, "value": new})
            return True
        return self.values.replace_one({"_id": key, "value": old}, {"value": new}).modified_count == 1
