"""Appends to lists in PostgreSQL, which the operator CloudNativePG runs, and adds a fault that loads data in bulk."""

import psycopg
from psycopg.errors import DeadlockDetected, FeatureNotSupported, ReadOnlySqlTransaction, SerializationFailure

import sunder


class CloudNativePg(sunder.Database):
    port = 5432
    guarantees = {"append": "serializable"}
    timing = sunder.Timing(last_read_seconds=60.0)

    def formed(self, cluster):
        return sum(cluster.connect(node).leader() for node in cluster.nodes) == 1

    def set_up(self, cluster):
        cluster.connect().db.execute("CREATE TABLE IF NOT EXISTS lists (k text PRIMARY KEY, v text NOT NULL)")


class BulkLoad(sunder.Fault):
    """A transaction waits ten seconds, and then writes 150 MB."""

    def inject(self, cluster, node):
        connection = cluster.connect(node).db.pgconn
        connection.send_query(
            b"SELECT pg_sleep(10); CREATE TABLE IF NOT EXISTS bulk (v text);"
            b"INSERT INTO bulk SELECT repeat(md5(i::text), 30) FROM generate_series(1, 150000) i"
        )
        return "started"  # PostgreSQL continues after the client has left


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
