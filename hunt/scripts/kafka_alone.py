"""Kafka 4.4: a share group loses rejected records if its dead-letter topic cannot store them at once.

pip install confluent-kafka
python kafka_alone.py FOLDER_WITH_JARS down     # a broker is down for a while
python kafka_alone.py FOLDER_WITH_JARS new      # the dead-letter topics are new
"""

import contextlib
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

from confluent_kafka import AcknowledgeType, Consumer, KafkaException, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)

JARS = sys.argv[1]
ADDRESS = "127.0.0.1:19091"
SERVER = {"bootstrap.servers": ADDRESS, "log_level": 0}
SETTINGS = """node.id={number}
process.roles={roles}
log.dirs={folder}/{number}
listeners={listeners}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:19093
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.num.partitions=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
broker.session.timeout.ms=3000
broker.heartbeat.interval.ms=500
errors.deadletterqueue.auto.create.topics.enable=true
"""
folder = pathlib.Path(tempfile.mkdtemp())
brokers = []


def start(number):
    roles = "broker,controller" if number == 1 else "broker"
    listeners = f"PLAINTEXT://127.0.0.1:1909{number}"
    if number == 1:
        listeners += ",CONTROLLER://127.0.0.1:19093"
    settings = folder / f"{number}.properties"
    settings.write_text(SETTINGS.format(number=number, roles=roles, listeners=listeners, folder=folder))
    java = ["java", "-Xmx300m", "-cp", f"{JARS}/*"]
    log = (folder / f"{number}.log").open("a")
    if not (folder / str(number)).exists():
        format = f"format -t c3VuZGVyLXRlc3RjbHVzdA -c {settings} --feature share.version=2"
        subprocess.run(
            [*java, "kafka.tools.StorageTool", *format.split()], check=True, stdout=log, stderr=log
        )
    brokers.append(subprocess.Popen([*java, "kafka.Kafka", settings], stdout=log, stderr=log))


def wait(admin, count):
    for _ in range(120):
        with contextlib.suppress(KafkaException):
            if len(admin.list_topics(timeout=1).brokers) == count:
                return
        time.sleep(0.5)
    sys.exit(f"the brokers do not serve: see {folder}")


def reject(consumer, wanted):
    """Rejects some records, and returns their values."""
    rejected = []
    while len(rejected) < wanted:
        for message in consumer.poll(1.0):
            if not message.error():
                consumer.acknowledge(message, AcknowledgeType.REJECT)
                rejected.append(int(message.value()))
        for problem in consumer.commit_sync(10).values():
            if problem:
                raise problem
    return rejected


def dead_letters(topic):
    reader = Consumer(SERVER | {"group.id": "reader", "enable.partition.eof": True})
    reader.assign([TopicPartition(topic, 0, 0)])
    found = []
    while (message := reader.poll(10)) and not message.error():
        found.append(int(message.value()))
    reader.close()
    return found


def share(admin, name, letters):
    """Returns a consumer of a share group whose rejected records go to the topic `letters`."""
    settings = {
        "share.auto.offset.reset": "earliest",
        "errors.deadletterqueue.topic.name": letters,
        "errors.deadletterqueue.copy.record.enable": "true",
    }
    entries = [ConfigEntry(*each, incremental_operation=AlterConfigOpType.SET) for each in settings.items()]
    group = ConfigResource(ResourceType.GROUP, name, incremental_configs=entries)
    admin.incremental_alter_configs([group])[group].result(30)
    own = {"group.id": name, "share.acknowledgement.mode": "explicit", "max.poll.records": 10}
    consumer = ShareConsumer(SERVER | own)
    consumer.subscribe(["orders"])
    consumer.poll(1.0)
    return consumer


def down(admin, producer):
    """A broker is down for a while, so the dead-letter topic has fewer replicas than it needs."""
    safe = {"errors.deadletterqueue.group.enable": "true", "min.insync.replicas": "2"}
    topic = NewTopic("dlq.orders", 1, replica_assignment=[[1, 2]], config=safe)
    admin.create_topics([topic])["dlq.orders"].result(30)
    consumer = share(admin, "group", "dlq.orders")
    rejected = []
    for step in ("both brokers run", "broker 2 is down", "broker 2 is back"):
        if step == "broker 2 is down":
            brokers[1].kill()
            wait(admin, 1)
            time.sleep(5)
        if step == "broker 2 is back":
            start(2)
            wait(admin, 2)
            time.sleep(10)
        for i in range(10):
            producer.produce("orders", str(len(rejected) + i))
        producer.flush()
        now = reject(consumer, 10)
        rejected += now
        print(f"{step}: rejected {now}")
        time.sleep(5)  # until Kafka has written the dead letters
    found = dead_letters("dlq.orders")
    print("dead letters:", found)
    print("lost:", sorted({*rejected} - {*found}))
    consumer.close()


def new(admin, producer):
    """Kafka creates each dead-letter topic when it needs the topic for the first time."""
    producer.produce("orders", "1")
    producer.flush()
    topics = [f"dlq.{i}" for i in range(20)]
    for topic in topics:
        consumer = share(admin, f"group-{topic}", topic)
        reject(consumer, 1)
        consumer.close()
    time.sleep(40)  # longer than Kafka tries to write a dead letter
    print("lost:", [topic for topic in topics if not dead_letters(topic)])


try:
    start(1)
    admin = AdminClient(SERVER)
    wait(admin, 1)
    admin.create_topics([NewTopic("orders", 1, 1)])["orders"].result(30)
    first = share(admin, "first", "dlq.first")
    while "__share_group_state" not in admin.list_topics(timeout=5).topics:
        first.poll(1.0)
    first.close()  # now broker 1 stores the states of all share groups
    start(2)
    wait(admin, 2)
    {"down": down, "new": new}[sys.argv[2]](admin, Producer(SERVER | {"acks": "all"}))
finally:
    for each in brokers:
        each.kill()
        each.wait()
    lines = (folder / "1.log").read_text().splitlines()
    for i, line in enumerate(lines):
        if "Failed to write to DLQ" in line:
            print(line, lines[i + 1], sep="\n")
    shutil.rmtree(folder)
