"""Kafka's share groups, which turn a topic into a queue: a record goes to one consumer at a time, until one accepts it.

pip install confluent-kafka
sunder run --client kafka_shares.py --workload queue --nodes 3 --nemesis kill --time 40s --concurrency 4
"""

from confluent_kafka import KafkaException, Producer, ShareConsumer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)

import sunder
from sunder.harness.databases import kafka

QUEUES = ("queue",)
SETTINGS = """
share.coordinator.state.topic.num.partitions=1
share.coordinator.state.topic.replication.factor=3
share.coordinator.state.topic.min.isr=2
group.share.min.record.lock.duration.ms=1000
group.share.record.lock.duration.ms=3000
group.share.delivery.count.limit=10
group.share.min.session.timeout.ms=3000
group.share.session.timeout.ms=6000
"""


class KafkaShares(kafka.Kafka):
    guarantees = {"queue": {"delivery": "at-least-once"}}

    def files(self, node, nodes):
        return {name: text + SETTINGS for name, text in super().files(node, nodes).items()}

    def set_up(self, cluster):
        admin = AdminClient({"bootstrap.servers": f"{cluster.nodes[0].address}:{self.port}"})
        for created in admin.create_topics([NewTopic(key, 1, 3) for key in QUEUES]).values():
            created.result(30)
        from_start = ConfigEntry(
            "share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET
        )
        groups = [
            ConfigResource(ResourceType.GROUP, key, incremental_configs=[from_start]) for key in ["sunder"]
        ]
        for changed in admin.incremental_alter_configs(groups).values():
            changed.result(30)


class Client(sunder.Client):
    timeout_seconds = 20.0

    def open(self, node):
        server = {"bootstrap.servers": f"{node.address}:{node.port}", "log_level": 0}
        self.producer = Producer(
            server | {"acks": "all", "delivery.timeout.ms": 15000, "linger.ms": 0, "enable.idempotence": True}
        )
        self.producer.list_topics(timeout=2)
        group = {"group.id": "sunder", "share.acknowledgement.mode": "explicit", "max.poll.records": 1}
        self.consumer = ShareConsumer(server | group)
        self.consumer.subscribe(list(QUEUES))
        self.waiting = []
        self.patience = 10.0  # a new consumer may get its partition only after 5 s

    def close(self):
        self.consumer.close()

    def enqueue(self, key, message):
        ended = []
        self.producer.produce(key, str(message), on_delivery=lambda *end: ended.append(end))
        self.producer.flush(self.timeout_seconds)
        [[error, _]] = ended
        if error:
            raise KafkaException(error)

    def dequeue(self, key):
        if not self.waiting:
            self.waiting = [each for each in self.consumer.poll(self.patience) if not each.error()]
            self.patience = 2.0
        if not self.waiting:
            return None
        message = self.waiting.pop(0)
        self.consumer.acknowledge(message)
        for problem in self.consumer.commit_sync(5.0).values():
            if problem:
                raise problem
        return message.value()
