"""Kafka's new consumer groups (KIP-848): no record is skipped, while consumers join, leave and lose their brokers.

pip install confluent-kafka
sunder run --client kafka_groups.py --workload queue --nodes 3 --nemesis kill,pause --time 60s --concurrency 4
"""

import kafka_shares
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

import sunder
from sunder.harness.databases import kafka


class KafkaGroups(kafka.Kafka):
    guarantees = {"queue": {"delivery": "at-least-once"}}

    def files(self, node, nodes):
        quick = "group.consumer.min.session.timeout.ms=3000\ngroup.consumer.session.timeout.ms=6000\n"
        quick += "group.consumer.min.heartbeat.interval.ms=500\ngroup.consumer.heartbeat.interval.ms=1000\n"
        return {name: text + quick for name, text in super().files(node, nodes).items()}

    def set_up(self, cluster):
        admin = AdminClient({"bootstrap.servers": f"{cluster.nodes[0].address}:{self.port}"})
        admin.create_topics([NewTopic("queue", 6, 3)])["queue"].result(30)


class Client(sunder.Client):
    timeout_seconds = 30.0
    load = {"enqueue": 5, "dequeue": 1}

    def open(self, node):
        server = {"bootstrap.servers": f"{node.address}:{node.port}", "log_level": 0}
        self.producer = Producer(server | {"acks": "all", "delivery.timeout.ms": 15000, "linger.ms": 0})
        self.producer.list_topics(timeout=2)
        # A consumer that does not poll for 10 s loses its partitions to the others.
        group = {"group.id": "sunder", "group.protocol": "consumer", "max.poll.interval.ms": 10000}
        self.consumer = Consumer(
            server | group | {"enable.auto.commit": False, "auto.offset.reset": "earliest"}
        )
        self.consumer.subscribe(["^que.*"])

    def close(self):
        self.consumer.close()

    def enqueue(self, key, message):
        kafka_shares.Client.enqueue(self, key, message)

    def dequeue(self, key):
        message = self.consumer.poll(20.0)  # until all partitions have moved to this consumer
        if message is None:
            return None
        if message.error():
            raise RuntimeError(message.error())
        self.consumer.commit(message=message, asynchronous=False)
        return message.value()
