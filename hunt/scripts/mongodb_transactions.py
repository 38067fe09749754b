"""A MongoDB replica set with transactions, which read from a snapshot and wait until a majority has the commit."""

from pymongo import MongoClient
from pymongo.errors import ConfigurationError, OperationFailure, PyMongoError
from pymongo.read_concern import ReadConcern
from pymongo.write_concern import WriteConcern

import sunder

ALREADY_INITIALIZED = 23


class MongoTransactions(sunder.Database):
    packages = ("libcurl4",)
    port = 27017
    guarantees = {"append": "snapshot-isolation"}

    def command(self, node, nodes):
        return f"exec mongod --replSet sunder --bind_ip_all --port {node.port} --dbpath {self.data} --wiredTigerCacheSizeGB 0.25"

    def set_up(self, cluster):
        members = [{"_id": i, "host": f"{each.address}:{each.port}"} for i, each in enumerate(cluster.nodes)]
        quick = {"electionTimeoutMillis": 2000, "heartbeatTimeoutSecs": 2}  # instead of 10 s
        config = {"_id": "sunder", "members": members, "settings": quick}
        try:
            cluster.connect(cluster.nodes[0]).server.admin.command("replSetInitiate", config)
        except OperationFailure as problem:
            if problem.code != ALREADY_INITIALIZED:  # an earlier attempt was successful
                raise


class Aborted(Exception):
    """The transaction failed before its commit."""


class Unusable(ConnectionError):
    """The driver connected while the node was starting. Such a connection never allows transactions, so sunder replaces it."""


class Client(sunder.Client):
    definite = (Aborted, Unusable)
    follow_leader = "all"
    timeout_seconds = 10.0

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
        self.lists = self.server.test.lists

    def leader(self):
        return self.server.admin.command("hello")["isWritablePrimary"]

    def txn(self, steps):
        with self.server.start_session() as session:
            session.start_transaction(ReadConcern("snapshot"), WriteConcern("majority"))
            try:
                done = [[f, key, getattr(self, f)(session, key, value)] for f, key, value in steps]
            except ConfigurationError as problem:
                raise Unusable(problem) from problem
            except PyMongoError as problem:
                raise Aborted(problem) from problem
            session.commit_transaction()
            return done

    def r(self, session, key, _):
        found = self.lists.find_one(key, session=session)
        return found["values"] if found else []

    def append(self, session, key, value):
        self.lists.update_one({"_id": key}, {"$push": {"values": value}}, upsert=True, session=session)
        return value
