"""Kafka 4.4: a replica without all records becomes the leader, so confirmed records are lost.

pip install confluent-kafka
python kafka_replicas.py FOLDER_WITH_JARS fewer    # a partition has only one replica for a while
python kafka_replicas.py FOLDER_WITH_JARS disk     # a disk fails, and the broker continues without it
python kafka_replicas.py FOLDER_WITH_JARS remove   # the same, but the disk does not fail
python kafka_replicas.py FOLDER_WITH_JARS move     # the only replica of a partition moves to another broker
python kafka_replicas.py FOLDER_WITH_JARS crash    # the same, and later the new broker is killed and starts again
"""

import contextlib
import json
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

JARS = sys.argv[1]
ADDRESSES = "127.0.0.1:19091,127.0.0.1:19092"
SERVER = {"bootstrap.servers": ADDRESSES, "log_level": 0}
SETTINGS = """node.id={number}
process.roles={roles}
log.dirs={disks}
listeners={listeners}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:19093
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
min.insync.replicas=2
"""
RATE = "100000"
"""Copy 100 kB per second. On a real cluster, copying takes long because there is more data."""
folder = pathlib.Path(tempfile.mkdtemp())
brokers = {}


def start(number, *disks):
    roles = "broker,controller" if number == 1 else "broker"
    listeners = f"PLAINTEXT://127.0.0.1:1909{number}"
    if number == 1:
        listeners += ",CONTROLLER://127.0.0.1:19093"
    settings = folder / f"{number}.properties"
    paths = ",".join(str(folder / disk) for disk in disks)
    settings.write_text(SETTINGS.format(number=number, roles=roles, listeners=listeners, disks=paths))
    java = ["java", "-Xmx300m", "-cp", f"{JARS}/*"]
    log = (folder / f"{number}.log").open("a")
    if not (folder / disks[0]).exists():
        format = f"format -t c3VuZGVyLXRlc3RjbHVzdA -c {settings}"
        subprocess.run(
            [*java, "kafka.tools.StorageTool", *format.split()], check=True, stdout=log, stderr=log
        )
    brokers[number] = subprocess.Popen([*java, "kafka.Kafka", settings], stdout=log, stderr=log)


def stop(number):
    brokers[number].terminate()  # an orderly stop
    brokers[number].wait()


def wait(count):
    admin = AdminClient(SERVER)
    for _ in range(240):
        with contextlib.suppress(KafkaException):
            if len(admin.list_topics(timeout=1).brokers) == count:
                return time.sleep(10)  # until the followers have joined
        time.sleep(0.5)
    sys.exit("the brokers do not serve")


def tool(name, *words):
    java = ["java", "-cp", f"{JARS}/*", f"org.apache.kafka.tools.{name}", "--bootstrap-server", ADDRESSES]
    done = subprocess.run([*java, *words], check=False, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return done.stdout


def show(what, partition):
    described = tool("TopicCommand", "--describe", "--topic", "orders").splitlines()
    state = next(line for line in described if f"Partition: {partition}" in line).partition("Leader")[2]
    print(f"{what}:\n    Leader{' '.join(state.split())}", flush=True)


def assign(partition, replicas, *options):
    plan = folder / "plan.json"
    part = {"topic": "orders", "partition": partition, "replicas": replicas}
    plan.write_text(json.dumps({"version": 1, "partitions": [part]}))
    command = ["--reassignment-json-file", str(plan), "--execute", *options]
    tool("reassign.ReassignPartitionsCommand", *command)
    show(f"the replicas should be {replicas}", partition)


def write(partition, count, acks="all"):
    ended = []
    producer = Producer(SERVER | {"acks": acks, "delivery.timeout.ms": 20000})
    for _ in range(count):
        producer.produce(
            "orders",
            b"x" * 1000,
            partition=partition,
            on_delivery=lambda problem, _: ended.append(not problem),
        )
        producer.poll(0)
    producer.flush()
    print(f"wrote {count} records with acks={acks}: {sum(ended)} confirmed, {read(partition)} readable")


def read(partition):
    reader = Consumer(SERVER | {"group.id": "reader", "enable.partition.eof": True})
    reader.assign([TopicPartition("orders", partition, 0)])
    found = 0
    while (message := reader.poll(30)) and not message.error():
        found += 1
    reader.close()
    return found


def restart_leader(partition):
    stop(2)
    show("broker 2 stopped", partition)
    start(2, "2")
    wait(2)
    show("broker 2 runs again", partition)
    print(f"{read(partition)} records are readable")


def create(*replicas):
    admin = AdminClient(SERVER)
    topic = NewTopic("orders", len(replicas), replica_assignment=[*replicas])
    admin.create_topics([topic])["orders"].result(30)


def fewer():
    create([2, 1], [2, 1])
    show("new topic", 1)
    assign(1, [2])
    write(1, 10000)
    assign(1, [2, 1], "--throttle", RATE)
    restart_leader(1)


def disk(fails=True):
    create([2, 1], [2, 1])
    time.sleep(10)
    partition = int(next((folder / "1b").glob("orders-*")).name[-1])
    write(partition, 10000)
    if fails:
        (folder / "1b").rename(folder / "failed")
        time.sleep(15)  # until broker 1 writes to this disk
        show("a disk of broker 1 failed", partition)
    rate = f"follower.replication.throttled.rate={RATE}"
    change = ("ConfigCommand", "--alter", "--add-config")
    tool(*change, rate, "--entity-type", "brokers", "--entity-name", "1")
    every = "follower.replication.throttled.replicas=*"
    tool(*change, every, "--entity-type", "topics", "--entity-name", "orders")
    stop(1)
    start(1, "1")
    wait(2)
    show("broker 1 runs without the disk", partition)
    restart_leader(partition)


def remove():
    disk(fails=False)


def move():
    create([2])
    write(0, 10000)
    assign(0, [1], "--throttle", RATE)
    write(0, 10)
    write(0, 10, "1")
    while (found := read(0)) < 10010:
        time.sleep(5)
    show(f"{found} records are readable", 0)


def crash():
    create([1])
    write(0, 1000)
    assign(0, [2])
    time.sleep(20)
    show("the replica has moved", 0)
    brokers[2].kill()
    brokers[2].wait()
    start(2, "2")
    wait(2)
    time.sleep(20)
    show("broker 2 was killed and runs again", 0)
    print(f"{read(0)} records are readable", flush=True)
    chosen = ("--election-type", "unclean", "--topic", "orders", "--partition", "0")
    tool("LeaderElectionCommand", *chosen)
    show("after an unclean election", 0)
    print(f"{read(0)} records are readable")


try:
    start(1, "1", "1b")
    start(2, "2")
    wait(2)
    {"fewer": fewer, "disk": disk, "remove": remove, "move": move, "crash": crash}[sys.argv[2]]()
finally:
    for each in brokers.values():
        each.kill()
        each.wait()
    shutil.rmtree(folder)
