"""Appends to lists in PostgreSQL, which the operator CloudNativePG runs. Uses serializable transactions."""

import psycopg
from psycopg.errors import DeadlockDetected, FeatureNotSupported, ReadOnlySqlTransaction, SerializationFailure

import sunder


class CloudNativePg(sunder.Database):
    port = 5432
    guarantees = {"append": "serializable"}
    timing = sunder.Timing(last_read_seconds=60.0)
    tolerance = sunder.Tolerance(
        # A primary that is cut off fails its liveness probe. If it was replaced, it restarts as a replica.
        expected_exits=tuple(
            sunder.ExpectedExit(fault, log, after_seconds=120)
            for fault in ("cut-machine", "block-api", "partition", "pause")
            for log in ("failed liveness probe", "old primary")
        ),
    )

    def formed(self, cluster):
        return sum(cluster.connect(node).leader() for node in cluster.nodes) == 1

    def set_up(self, cluster):
        cluster.connect().db.execute("CREATE TABLE IF NOT EXISTS lists (k text PRIMARY KEY, v text NOT NULL)")


class Client(sunder.Client):
    # Replicas refuse serializable transactions.
    definite = (SerializationFailure, DeadlockDetected, FeatureNotSupported, ReadOnlySqlTransaction)
    timeout_seconds = 10.0

    def open(self, node):
        self.db = psycopg.connect(
            host=node.address, port=node.port, user="postgres", autocommit=True, connect_timeout=8
        )
        self.db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE

    def leader(self):
        return not self.db.execute("SELECT pg_is_in_recovery()").fetchone()[0]

    def txn(self, steps):
        with self.db.transaction():
            return [[f, key, getattr(self, f)(key, value)] for f, key, value in steps]

    def append(self, key, value):
        change = "ON CONFLICT (k) DO UPDATE SET v = lists.v || ',' || excluded.v"
        self.db.execute(f"INSERT INTO lists VALUES (%s, %s) {change}", (key, str(value)))
        return value

    def r(self, key, _):
        row = self.db.execute("SELECT v FROM lists WHERE k = %s", (key,)).fetchone()
        return row[0].split(",") if row else []
