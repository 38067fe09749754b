"""Locks, ids, maps and queues of Hazelcast 3."""

import collections.abc
import logging
import sys

import six

import sunder

# The last driver for Hazelcast 3 expects these names in `collections`, and its own copy of six needs an older Python.
vars(collections).update(Sequence=collections.abc.Sequence, Iterable=collections.abc.Iterable)
sys.modules.update({"hazelcast.six": six, "hazelcast.six.moves": six.moves})
import hazelcast  # noqa: E402

MEMBERS = """<hazelcast xmlns="http://www.hazelcast.com/schema/config"><network><join>
  <multicast enabled="false"/><tcp-ip enabled="true">{}</tcp-ip>
</join></network></hazelcast>"""


class Hazelcast(sunder.Database):
    packages = ("com.hazelcast:hazelcast:3.8.3",)
    port = 5701

    def command(self, node, nodes):
        settings = {
            "config": "hazelcast.xml",
            "local.localAddress": node.address,
            "heartbeat.interval.seconds": 1,
            # By default, the members of a split cluster need five minutes to notice the split, and five more to merge.
            "max.no.heartbeat.seconds": 5,
            "merge.first.run.delay.seconds": 5,
            "merge.next.run.delay.seconds": 5,
            "phone.home.enabled": "false",
        }
        flags = " ".join(f"-Dhazelcast.{name}={value}" for name, value in settings.items())
        return f"exec java {flags} com.hazelcast.core.server.StartServer"

    def files(self, node, nodes):
        return {
            "hazelcast.xml": MEMBERS.format("".join(f"<member>{each.address}</member>" for each in nodes))
        }

    def formed(self, cluster):
        return len(cluster.connect().db.cluster.members) == len(cluster.nodes)


class Client(sunder.Client):
    def open(self, node):
        config = hazelcast.ClientConfig()
        config.network_config.addresses.append(f"{node.address}:{node.port}")
        config.network_config.smart_routing = False  # use only this node
        config.network_config.connection_attempt_limit = 1
        config.logger_config.level = logging.CRITICAL
        self.db = hazelcast.HazelcastClient(config)

    def close(self):
        self.db.shutdown()

    def acquire(self, key):
        return self.db.get_lock(key).blocking().try_lock(timeout=1)

    def release(self, key):
        self.db.get_lock(key).blocking().unlock()

    def generate(self):
        return self.db.get_atomic_long("ids").blocking().increment_and_get()

    def enqueue(self, key, message):
        return self.db.get_queue(key).blocking().offer(message)

    def dequeue(self, key):
        return self.db.get_queue(key).blocking().poll()

    def read(self, key):
        return self.db.get_map("values").blocking().get(key)

    def cas(self, key, old, new):
        values = self.db.get_map("values").blocking()
        return (
            values.put_if_absent(key, new) is None if old is None else values.replace_if_same(key, old, new)
        )
