"""Apache Kafka, a replicated log; loses no acknowledged record if producers wait for all replicas (`acks=all`)."""

import json
import socket
import struct
import time

from confluent_kafka import Consumer, ElectionType, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import sunder

SETTINGS = """node.id={number}
process.roles=broker,controller
log.dirs={data}/log
listeners=PLAINTEXT://{node.address}:{node.port},CONTROLLER://{node.address}:9093
controller.listener.names=CONTROLLER
controller.quorum.bootstrap.servers={controllers}
controller.quorum.auto.join.enable=true
min.insync.replicas=2
offsets.topic.num.partitions=1
broker.session.timeout.ms=3000
broker.heartbeat.interval.ms=500
log.roll.ms={roll_ms}
log.index.interval.bytes={index_interval_bytes}
metadata.log.max.record.bytes.between.snapshots={snapshot_bytes}
"""

DISK = "c3VuZGVyLWRpc2st"
"""Kafka identifies each disk by an id. On the nodes that form the cluster, the ids begin with this text."""


class KafkaMembership(sunder.Membership):
    def leave(self, cluster, node):
        self.database.share(cluster)
        about = cluster.run(node, "grep", "^directory.id=", f"{self.database.data}/log/meta.properties")
        disk = about.strip().partition("=")[2]
        removal = ("--controller-id", str(number(node)), "--controller-directory-id", disk)
        self.database.tool(cluster, "MetadataQuorumCommand", "remove-controller", *removal)
        cluster.stop(node)

    def join(self, cluster, node):
        """A new controller joins the others when it starts."""

    def joined(self, cluster, node):
        self.database.share(cluster)

    def members(self, cluster):
        return [f"n{broker}" for broker in cluster.connect().producer.list_topics(timeout=5).brokers]


class Kafka(sunder.Database):
    packages = (
        "org.apache.kafka:kafka_2.13:4.4.0",
        "org.apache.kafka:kafka-tools:4.4.0",
        "org.slf4j:slf4j-simple:1.7.36",
    )
    port = 9092
    tolerance = sunder.Tolerance(
        expected_exits=(
            sunder.ExpectedExit("disk-full", "No space left on device"),
            # A broker gives up if it finds no majority of the controllers within a minute of its start.
            sunder.ExpectedExit("kill", "unable to register with the controller quorum"),
        ),
        excluded_faults={"power": "this database relies on its replicas, and rarely syncs its disk"},
    )
    deployment = sunder.Deployment(nodes_min=3)
    membership = KafkaMembership()
    roll_ms = sunder.option("age at which a partition begins a new segment", 604_800_000, varies=(500, 5000))
    index_interval_bytes = sunder.option(
        "bytes of records between two entries of the index", 4096, varies=(4,)
    )
    replicas_min = sunder.option("fewest replicas that the maintenance gives a partition", 3, varies=(1, 2))
    snapshot_bytes = sunder.option("bytes of metadata between two snapshots", 20_971_520, varies=(512, 8192))

    def command(self, node, nodes):
        first = ",".join(f"{number(each)}@{each.address}:9093:{DISK}{number(each):04}AA" for each in nodes)
        voters = "--no-initial-controllers" if self.membership.joins else f"--initial-controllers {first}"
        format = f"java kafka.tools.StorageTool format -t c3VuZGVyLXRlc3RjbHVzdA -c kafka.properties {voters}"
        return f"[ -e {self.data}/log/meta.properties ] || {format}; exec java -Xmx256m kafka.Kafka kafka.properties"

    def files(self, node, nodes):
        controllers = ",".join(f"{each.address}:9093" for each in nodes)
        own = {"node": node, "number": number(node), "controllers": controllers, "data": self.data}
        own |= {name: getattr(self, name) for name in ("roll_ms", "index_interval_bytes", "snapshot_bytes")}
        return {"kafka.properties": SETTINGS.format(**own)}

    @sunder.maintenance
    def elect_preferred_leaders(self, cluster, node):
        admin = administer(node)
        errors = admin.elect_leaders(ElectionType.PREFERRED).result(15)
        return any(error is None for error in errors.values())

    @sunder.maintenance
    def create_and_drop(self, cluster, node):
        admin, name = administer(node), f"scratch{time.monotonic_ns()}"
        admin.create_topics([NewTopic(name, 2, 2)], request_timeout=10)[name].result(15)
        admin.delete_topics([name], request_timeout=10)[name].result(15)

    @sunder.maintenance
    def move_partition(self, cluster, node):
        """Gives the first partitions the node and its successors as replicas, each partition another number of them."""
        brokers = sorted(map(number, cluster.members))
        first = brokers.index(number(node))
        order = [*brokers[first:], *brokers[:first]]
        # A node that leaves the cluster must not have the only copy.
        counts = range(3 if "membership" in self.test.possible_families else self.replicas_min, 4)
        moved = range(min(3, self.test.keys))
        self.reassign(cluster, {f"partition{i}": order[: counts[(first + i) % len(counts)]] for i in moved})

    def share(self, cluster):
        """Moves all replicas of the partitions to current members, and waits until these have all records."""
        brokers, wanted = sorted(map(number, cluster.members)), {}
        for i in range(self.test.keys):
            first = i % len(brokers)
            wanted[f"partition{i}"] = [*brokers[first:], *brokers[:first]][:3]
        self.reassign(cluster, wanted)
        producer, end = cluster.connect().producer, time.monotonic() + sunder.Timing.of(self).restart_seconds
        while any(
            {*producer.list_topics(name, 5).topics[name].partitions[0].isrs} != {*replicas}
            for name, replicas in wanted.items()
        ):
            if time.monotonic() > end:
                raise TimeoutError("the new replicas do not have all records yet")
            time.sleep(0.2)

    def reassign(self, cluster, wanted):
        """Begins to move topics to other replicas."""
        parts = [{"topic": name, "partition": 0, "replicas": replicas} for name, replicas in wanted.items()]
        plan = json.dumps({"version": 1, "partitions": parts})
        file = f"/tmp/plan{time.monotonic_ns()}.json"
        cluster.write(cluster.members[0], file, plan.encode())
        execute = ("--reassignment-json-file", file, "--execute", "--additional")
        self.tool(cluster, "reassign.ReassignPartitionsCommand", *execute)

    def tool(self, cluster, name, *words):
        """Runs one of Kafka's command line tools."""
        node = cluster.members[0]
        server = ("--bootstrap-server", f"{node.address}:{self.port}")
        return cluster.run(node, "java", f"org.apache.kafka.tools.{name}", *server, *words)

    def formed(self, cluster):
        return True  # do not wait for a leader, because there is none before `set_up` creates the topics

    def set_up(self, cluster):
        admin = administer(cluster.nodes[0])
        topics = [NewTopic(f"partition{i}", 1, 3) for i in range(self.test.keys)]
        for created in admin.create_topics(topics).values():
            problem = created.exception(30)
            # If an answer is late, the driver repeats the request. The second request fails if the first one has
            # created the topic.
            if problem and problem.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                raise problem


def administer(node):
    return AdminClient({"bootstrap.servers": f"{node.address}:{node.port}", "log_level": 0})


def number(node):
    return int(node.name[1:])


def fetch_log_end(address, topic, timeout_seconds):
    """Sends the request ListOffsets (version 1) by hand, because the driver sends it only to the leader."""
    list_offsets, any_replica, latest = 2, -2, -1
    request = struct.pack(">hhihii", list_offsets, 1, 0, 0, any_replica, 1)
    request += struct.pack(">h", len(topic)) + topic.encode() + struct.pack(">iiq", 1, 0, latest)
    with socket.create_connection(address, timeout_seconds) as broker, broker.makefile("rb") as answers:
        broker.sendall(struct.pack(">i", len(request)) + request)
        answer = answers.read(int.from_bytes(answers.read(4)))
    error, _, offset = struct.unpack(">hqq", answer[-18:])
    if error:
        raise KafkaException(KafkaError(error))
    return offset


ERROR_CLASSES = {
    KafkaError.NOT_LEADER_FOR_PARTITION: "wrong-role",
    KafkaError.LEADER_NOT_AVAILABLE: "unavailable",
    KafkaError.NOT_ENOUGH_REPLICAS: "unavailable",
    KafkaError.NOT_ENOUGH_REPLICAS_AFTER_APPEND: "unavailable",
    KafkaError.UNKNOWN_TOPIC_OR_PART: "unavailable",  # a broker that has just started knows no topics yet
    KafkaError._UNKNOWN_PARTITION: "unavailable",
    KafkaError._ALL_BROKERS_DOWN: "unavailable",
    KafkaError._TRANSPORT: "disconnected",
}


class Client(sunder.Client):
    acks = sunder.option("replicas that must store a record before it is acknowledged", "all", "1")

    def classify(self, error):
        match error.args:
            case [KafkaError() as cause]:
                return ERROR_CLASSES.get(cause.code())

    def open(self, node):
        self.node = node
        server = {"bootstrap.servers": f"{node.address}:{node.port}", "log_level": 0}
        writing = {"acks": self.acks, "delivery.timeout.ms": 4500, "linger.ms": 0}
        # Without idempotence, the producer may repeat a request that was executed, and so store the record twice.
        self.producer = Producer(server | writing | {"enable.idempotence": self.acks == "all"})
        reading = {"group.id": "sunder", "enable.partition.eof": True, "fetch.wait.max.ms": 10}
        self.consumer = Consumer(server | reading)

    def leader(self):
        # Each partition has its own leader. Return the leader of the first partition.
        topic = self.producer.list_topics("partition0", self.timeout_seconds).topics["partition0"]
        return f"n{topic.partitions[0].leader}"

    def digest(self):
        """Returns where each log ends on this broker. If the broker should have no copy of a log, asks its leader."""
        about, ends = self.producer.list_topics(timeout=self.timeout_seconds), []
        for name in sorted(each for each in about.topics if each.startswith("partition")):
            partition = about.topics[name].partitions[0]
            if number(self.node) in partition.replicas:
                address = self.node.address, self.node.port
            else:
                address = about.brokers[partition.leader].host, about.brokers[partition.leader].port
            ends.append(fetch_log_end(address, name, self.timeout_seconds))
        return sum(ends), f"logs that end at {ends}"

    def send(self, partition, record):
        # The workload's partitions are separate topics.
        ended = []
        self.producer.produce(partition, str(record), on_delivery=lambda *end: ended.append(end))
        self.producer.flush(self.timeout_seconds)
        [[error, message]] = ended
        if error:
            raise KafkaException(error)
        return message.offset()

    def poll(self, offsets):
        # Returns the partition, the offset and the text of all records from these offsets on.
        self.consumer.assign([TopicPartition(name, 0, offset) for name, offset in offsets.items()])
        waiting, found = set(offsets), []
        while waiting:
            each = self.consumer.poll(self.timeout_seconds)
            error = "no answer" if each is None else each.error()
            if not error:
                found.append([each.topic(), each.offset(), each.value()])
            elif each is None or error.code() != KafkaError._PARTITION_EOF:
                raise KafkaException(error)
            else:
                waiting.discard(each.topic())
        return found
