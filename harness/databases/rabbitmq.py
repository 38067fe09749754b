"""RabbitMQ with quorum queues, which are replicated by Raft; a message may be delivered twice, but is never lost."""

import re

import pika
from pika.exceptions import AMQPConnectionError, NackError, UnroutableError

import sunder


class RabbitmqMembership(sunder.Membership):
    def leave(self, cluster, node):
        cluster.stop(node)  # RabbitMQ forgets only nodes that do not run
        try:
            control(cluster, "rabbitmqctl", "forget_cluster_node", f"rabbit@{node.address}")
        except RuntimeError as refused:
            if "not_a_cluster_node" not in str(refused):
                raise
            # An earlier attempt removed the node from the cluster, but perhaps not from queues that had no majority.
            control(cluster, "rabbitmq-queues", "shrink", f"rabbit@{node.address}")

    def join(self, cluster, node):
        """A node with an empty disk joins the others when it starts."""

    def joined(self, cluster, node):
        control(cluster, "rabbitmq-queues", "grow", f"rabbit@{node.address}", "all")

    def members(self, cluster):
        """Returns the nodes that store messages."""
        return set(re.findall(r"rabbit@([\d.]+)", control(cluster, "rabbitmqctl", "list_queues", "members")))


class Rabbitmq(sunder.Database):
    packages = ("rabbitmq-server",)
    port = 5672
    tolerance = sunder.Tolerance(expected_exits=(sunder.ExpectedExit("disk-full", "enospc"),))
    guarantees = {"queue": {"delivery": "at-least-once"}}
    membership = RabbitmqMembership()
    log_bytes = sunder.option("size at which the Raft log moves into segments", 536_870_912, varies=(65_536,))
    segment_entries = sunder.option("entries in a segment of the Raft log", 4096, varies=(64,))

    def command(self, node, nodes):
        return "exec /usr/lib/rabbitmq/bin/rabbitmq-server"

    def environment(self, node, nodes):
        return {
            "HOME": self.data,
            "RABBITMQ_USE_LONGNAME": "true",
            "RABBITMQ_NODENAME": f"rabbit@{node.address}",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-setcookie sunder +S 1:1",
            "RABBITMQ_CONFIG_FILE": "/run/sunder/rabbitmq",
            "RABBITMQ_MNESIA_BASE": self.data,
            "RABBITMQ_LOGS": "-",
        }

    def files(self, node, nodes):
        peers = "".join(
            f"cluster_formation.classic_config.nodes.{i} = rabbit@{each.address}\n"
            for i, each in enumerate(nodes, 1)
        )
        tuning = (
            f"raft.wal_max_size_bytes = {self.log_bytes}\nraft.segment_max_entries = {self.segment_entries}\n"
        )
        return {
            "rabbitmq.conf": f"loopback_users = none\ncluster_partition_handling = ignore\n{tuning}{peers}"
        }

    @sunder.maintenance
    def rebalance(self, cluster, node):
        control(cluster, "rabbitmq-queues", "rebalance", "quorum")

    @sunder.maintenance
    def create_and_drop(self, cluster, node):
        client, name = cluster.connect(node), f"scratch-{node.name}"
        client.enqueue(name, 1)
        client.channel.queue_delete(name)


def control(cluster, program, *words):
    return cluster.run(cluster.members[0], program, "--erlang-cookie", "sunder", *words)


class Client(sunder.Client):
    definite = (NackError, UnroutableError)

    def classify(self, error):
        match error:
            case NackError():  # the queue has no leader, or no majority
                return "unavailable"
            case AMQPConnectionError():
                return "disconnected"

    def open(self, node):
        wanted = pika.ConnectionParameters(
            node.address, node.port, heartbeat=5, blocked_connection_timeout=self.timeout_seconds
        )
        self.db = pika.BlockingConnection(wanted)
        self.channel = self.db.channel()
        self.channel.confirm_delivery()

    def enqueue(self, key, message):
        self.declare(key)
        self.channel.basic_publish("", key, str(message).encode(), mandatory=True)

    def dequeue(self, key):
        self.declare(key)
        found, _, message = self.channel.basic_get(key)
        if found is not None:
            self.channel.basic_ack(found.delivery_tag)
        return message

    def declare(self, key):
        self.channel.queue_declare(key, durable=True, arguments={"x-queue-type": "quorum"})
