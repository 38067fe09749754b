"""Kafka 4.4: consumers reject all records, and take them from the dead-letter topic instead."""

import time

import kafka_shares
from confluent_kafka import AcknowledgeType, Consumer, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)

import sunder

LETTERS = "dlq.queue"


class KafkaDeadLetters(kafka_shares.KafkaShares):
    """Kafka, whose dead-letter topic has replicas on two of three brokers."""

    def command(self, node, nodes):
        return super().command(node, nodes).replace(" format -t", " format --feature share.version=2 -t")

    def set_up(self, cluster):
        super().set_up(cluster)
        admin = AdminClient({"bootstrap.servers": f"{cluster.nodes[0].address}:{self.port}"})
        if LETTERS not in admin.list_topics(timeout=5).topics:
            allowed = {"errors.deadletterqueue.group.enable": "true"}
            topic = NewTopic(LETTERS, 1, replica_assignment=[[1, 2]], config=allowed)
            admin.create_topics([topic])[LETTERS].result(30)
        settings = {
            "share.auto.offset.reset": "earliest",
            "errors.deadletterqueue.topic.name": LETTERS,
            "errors.deadletterqueue.copy.record.enable": "true",
        }
        entries = [
            ConfigEntry(*each, incremental_operation=AlterConfigOpType.SET) for each in settings.items()
        ]
        group = ConfigResource(ResourceType.GROUP, "rejecting", incremental_configs=entries)
        admin.incremental_alter_configs([group])[group].result(30)


class Client(sunder.Client):
    timeout_seconds = 20.0

    def open(self, node):
        server = {"bootstrap.servers": f"{node.address}:{node.port}", "log_level": 0}
        self.producer = Producer(
            server | {"acks": "all", "delivery.timeout.ms": 15000, "linger.ms": 0, "enable.idempotence": True}
        )
        self.producer.list_topics(timeout=5)
        group = {"group.id": "rejecting", "share.acknowledgement.mode": "explicit"}
        self.rejecting = ShareConsumer(server | group)
        self.rejecting.subscribe(list(kafka_shares.QUEUES))
        self.letters = Consumer(server | {"group.id": "letters"})
        self.letters.assign([TopicPartition(LETTERS, 0, 0)])

    def close(self):
        self.rejecting.close()
        self.letters.close()

    def enqueue(self, key, message):
        kafka_shares.Client.enqueue(self, key, message)

    def dequeue(self, key):
        """Returns the next dead letter. Other clients get it too."""
        end = time.monotonic() + 10  # a new consumer may get its partition only after 5 s
        while time.monotonic() < end:
            for message in self.rejecting.poll(0.2):
                if not message.error():
                    self.rejecting.acknowledge(message, AcknowledgeType.REJECT)
                    end = time.monotonic() + 10
            self.rejecting.commit_sync(5.0)
            letter = self.letters.poll(0.2)
            if letter and not letter.error():
                return letter.value()
        return None
