"""Locks of etcd. While a client waits for a lock, it does not renew its lease."""

import contextlib
import time

from sunder.harness.databases import etcd


class EtcdLocks(etcd.Etcd):
    """etcd with clients that renew a lease only while they hold the lock."""


class Client(etcd.Client):
    timeout_seconds = 20.0  # clients wait longer for a lock than a lease lasts

    def acquire(self, key):
        lease, began = self.ask("lease/grant", {"TTL": self.lease_seconds})["ID"], time.monotonic()
        try:
            lock = self.ask("lock/lock", {"name": etcd.encode_value(key), "lease": lease})
        except RuntimeError as problem:
            if "session is expired" in str(problem):  # the answer of fixed releases
                return False
            raise
        if -0.5 < time.monotonic() - began - self.lease_seconds < 2:  # the lease may be expiring just now
            with contextlib.suppress(RuntimeError):
                self.ask("lease/revoke", {"ID": lease})
            return False
        self.ask("lease/keepalive", {"ID": lease})
        self.lease = etcd.Renewal(self, lease)
        return int(lock["header"]["revision"])
