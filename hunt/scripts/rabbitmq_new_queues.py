"""RabbitMQ 4 with quorum queues, and a new queue after every hundred messages."""

import rabbitmq4

import sunder
from sunder.harness.databases import rabbitmq


class RabbitMQNewQueues(rabbitmq4.RabbitMQ4):
    metadata = sunder.option("the store of queues, users and the like", "mnesia", "khepri")

    def command(self, node, nodes):
        # Elsewhere, nodes start in the directory `/var/lib/rabbitmq`, where they may write.
        return f"cd {self.data} && exec $(dirname $(command -v rabbitmq-server))/../lib/rabbitmq/sbin/rabbitmq-server"

    def set_up(self, cluster):
        if self.metadata == "khepri":
            rabbitmq.control(cluster, "rabbitmqctl", "enable_feature_flag", "--opt-in", "khepri_db")


class Client(rabbitmq4.Client, sunder.Client):
    load = {"enqueue": 3, "dequeue": 1}
    timeout_seconds = 20.0  # at the end, a client empties all queues in one operation
    names = {}  # the names of all queues, which all clients share
    first = 0  # a queue that had a message

    def enqueue(self, key, message):
        name = f"{key}.{message // 100}"
        self.names[name] = True
        super().enqueue(name, message)

    def dequeue(self, key):
        """Takes a message from any queue, and first looks where it found the last one."""
        names = list(self.names)
        for i in range(len(names)):
            name = names[(self.first + i) % len(names)]
            if (found := super().dequeue(name)) is not None:
                self.first = names.index(name)
                return found
        return None
