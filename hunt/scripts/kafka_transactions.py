"""Kafka's transactions: readers see every record that was committed, and none that was aborted.

pip install confluent-kafka
sunder run --client kafka_transactions.py --workload log --nodes 3 --nemesis kill --time 60s
"""

import itertools
import uuid

from confluent_kafka import Consumer, KafkaException, Producer

from sunder.harness.databases import kafka

SETTINGS = """
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=3
transaction.state.log.min.isr=2
transaction.abort.timed.out.transaction.cleanup.interval.ms=1000
"""


class KafkaTransactions(kafka.Kafka):
    """Kafka, whose producers use transactions."""

    def files(self, node, nodes):
        return {name: text + SETTINGS for name, text in super().files(node, nodes).items()}


class Aborted(Exception):
    """The transaction was aborted, so no reader may ever see its record."""


class Client(kafka.Client):
    definite = (Aborted,)
    timeout_seconds = 20.0

    def open(self, node):
        super().open(node)
        server = {"bootstrap.servers": f"{node.address}:{node.port}", "log_level": 0}
        # After an error, the next producer has another id. Kafka aborts what the old one has left open.
        writing = {"transactional.id": str(uuid.uuid4()), "transaction.timeout.ms": 10000, "linger.ms": 0}
        self.producer = Producer(server | writing | {"delivery.timeout.ms": 9000})
        self.producer.init_transactions(15)
        reading = {"group.id": "sunder", "enable.partition.eof": True, "fetch.wait.max.ms": 10}
        self.consumer = Consumer(server | reading | {"isolation.level": "read_committed"})
        self.numbers = itertools.count(1)

    def send(self, partition, record):
        self.producer.begin_transaction()
        try:
            offset = super().send(partition, record)
            if next(self.numbers) % 5 == 0:
                raise Aborted("on purpose")
        except (KafkaException, Aborted) as problem:
            self.producer.abort_transaction(10)
            raise Aborted(str(problem)) from problem
        self.producer.commit_transaction(10)
        return offset
