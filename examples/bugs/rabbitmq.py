"""RabbitMQ with mirrored queues, which release 4 no longer has, or with quorum queues."""

from pika.spec import BasicProperties

import sunder
from sunder.harness.databases import rabbitmq

QUICK = " -kernel net_ticktime 4"  # notice a partition after 4 s instead of a minute


class MirroredRabbitMQ(rabbitmq.Rabbitmq):
    # Only mirrored queues need autoheal. It restarts nodes, and one of them may hang.
    partitions = sunder.option("cluster_partition_handling", "autoheal", "ignore")

    def files(self, node, nodes):
        usual = super().files(node, nodes)
        return {name: text.replace("ignore", self.partitions) for name, text in usual.items()}

    def environment(self, node, nodes):
        usual = super().environment(node, nodes)
        name = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"
        return {**usual, name: usual[name] + QUICK}

    def set_up(self, cluster):
        node = cluster.nodes[0]
        policy = ("set_policy", "mirrored", "", '{"ha-mode": "all", "ha-sync-mode": "automatic"}')
        access = ("--longnames", "--node", f"rabbit@{node.address}", "--erlang-cookie", "sunder")
        cluster.run(node, "rabbitmqctl", *access, *policy)


class Client(rabbitmq.Client):
    queues = sunder.option("type of the queues", "mirrored", "quorum")

    def enqueue(self, key, message):
        self.declare(key)
        durable = BasicProperties(delivery_mode=2)
        self.channel.basic_publish("", key, str(message).encode(), durable, mandatory=True)

    def declare(self, key):
        kind = "quorum" if self.queues == "quorum" else "classic"
        self.channel.queue_declare(key, durable=True, arguments={"x-queue-type": kind})
