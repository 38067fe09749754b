"""Apache Artemis 2.57 with MQTT clients that send and receive each message exactly once (QoS 2).

pip install paho-mqtt
sunder run --client artemis_mqtt.py --workload queue --nodes 1 --nemesis kill --time 60s
"""

import queue
import threading
import time

from paho.mqtt import client as paho

import sunder

MQTT_PORT = 1883

CONFIG = """<configuration xmlns="urn:activemq"><core xmlns="urn:activemq:core">
  <name>{name}</name>
  <security-enabled>false</security-enabled>
  <cluster-user>cluster</cluster-user>
  <cluster-password>sunder</cluster-password>
  <journal-type>NIO</journal-type>
  <journal-file-size>1M</journal-file-size>
  <journal-pool-files>10</journal-pool-files>
  <journal-directory>{data}/journal</journal-directory>
  <bindings-directory>{data}/bindings</bindings-directory>
  <large-messages-directory>{data}/large</large-messages-directory>
  <paging-directory>{data}/paging</paging-directory>
  <connectors>{connectors}</connectors>
  <acceptors>
    <acceptor name="core">tcp://{address}:61616?protocols=CORE</acceptor>
    <acceptor name="mqtt">tcp://{address}:1883?protocols=MQTT</acceptor>
  </acceptors>
  {pair}
</core></configuration>"""

PAIR = """<cluster-connections><cluster-connection name="pair">
    <connector-ref>{name}</connector-ref>
    <check-period>1000</check-period>
    <connection-ttl>3000</connection-ttl>
    <retry-interval>500</retry-interval>
    <static-connectors>{others}</static-connectors>
  </cluster-connection></cluster-connections>
  <ha-policy><replication>{role}</replication></ha-policy>"""

PRIMARY = "<primary><check-for-active-server>true</check-for-active-server></primary>"
BACKUP = "<backup><allow-failback>true</allow-failback><restart-backup>true</restart-backup></backup>"


class ArtemisMqtt(sunder.Database):
    """One broker, or a primary and its backup."""

    packages = (
        "org.apache.artemis:artemis-jakarta-server:2.57.0",
        "org.apache.artemis:artemis-mqtt-protocol:2.57.0",
        "org.slf4j:slf4j-simple:2.0.18",
    )
    port = MQTT_PORT
    replication = sunder.Replication(standbys_serve=False)  # a backup has no open port
    timing = sunder.Timing(start_seconds=60, restart_seconds=60, nemesis_interval_seconds=15)
    tolerance = sunder.Tolerance(excluded_faults={"partition": "a pair without a third party can split"})

    def command(self, node, nodes):
        quiet = "-Dorg.slf4j.simpleLogger.log.org.apache.activemq.audit=off"
        java = (
            f"exec java -Xms64m -Xmx300m -XX:+UseSerialGC -Dorg.slf4j.simpleLogger.showDateTime=true {quiet}"
        )
        main = "org.apache.activemq.artemis.core.server.embedded.Main"
        return f"mkdir -p etc; cp broker.xml etc; {java} {main} $PWD"

    def files(self, node, nodes):
        pair = ""
        if len(nodes) > 1:
            others = "".join(f"<connector-ref>{each.name}</connector-ref>" for each in nodes if each != node)
            pair = PAIR.format(name=node.name, others=others, role=PRIMARY if node == nodes[0] else BACKUP)
        connectors = "".join(
            f'<connector name="{each.name}">tcp://{each.address}:61616</connector>' for each in nodes
        )
        return {
            "broker.xml": CONFIG.format(
                name=node.name, address=node.address, data=self.data, connectors=connectors, pair=pair
            )
        }

    def set_up(self, cluster):
        reader.connect(cluster.leader or cluster.nodes[0])


class Reader:
    """An application that subscribes to the topic, and receives each message once. All clients take from it."""

    def __init__(self):
        self.lock = threading.Lock()
        self.messages = queue.Queue()
        self.connected, self.subscribed = threading.Event(), threading.Event()
        self.mqtt = paho.Client(paho.CallbackAPIVersion.VERSION2, "reader", clean_session=False)
        self.mqtt.on_connect = lambda *_: self.connected.set()
        self.mqtt.on_subscribe = lambda *_: self.subscribed.set()
        self.mqtt.on_message = lambda _client, _data, message: self.messages.put(int(message.payload))

    def connect(self, node):
        """Continues the session on this node."""
        with self.lock:
            self.start(node)
            self.subscribed.clear()
            self.mqtt.subscribe("queue", qos=2)
            if not self.subscribed.wait(5):
                raise TimeoutError

    def report(self, node):
        """Connects only to send a message. As MQTT allows, does not wait for the broker's answers."""
        with self.lock:
            self.stop()
            self.mqtt.connect(node.address, MQTT_PORT, keepalive=5)
            self.mqtt.publish("state", "on")
            self.mqtt.disconnect()

    def start(self, node):
        self.stop()
        self.connected.clear()
        self.mqtt.connect(node.address, MQTT_PORT, keepalive=5)
        self.mqtt.loop_start()
        if not self.connected.wait(5):
            raise TimeoutError

    def stop(self):
        self.mqtt.disconnect()
        self.mqtt.loop_stop()

    def take(self, seconds):
        try:
            return self.messages.get(timeout=seconds)
        except queue.Empty:
            return None


reader = Reader()


class Client(sunder.Client):
    follow_leader = "all"
    timeout_seconds = 20
    load = {"enqueue": 3, "dequeue": 1}
    names = sunder.option("which name a sender has after it connects again", "same", "new")
    device = sunder.option("`reports`: the reader often connects for a moment", "listens", "reports")

    def open(self, node):
        self.node = node
        name = f"sender{self.number}" if self.names == "same" else ""  # the broker then chooses a name
        self.mqtt = paho.Client(paho.CallbackAPIVersion.VERSION2, name, clean_session=True)
        active = threading.Event()
        self.mqtt.on_connect = lambda *_: active.set()
        self.mqtt.connect(node.address, MQTT_PORT, keepalive=5)
        self.mqtt.loop_start()
        if not active.wait(3):
            raise TimeoutError

    def close(self):
        self.mqtt.disconnect()
        self.mqtt.loop_stop()

    def leader(self):
        return self.mqtt.is_connected()

    def enqueue(self, key, message):
        sent = self.mqtt.publish(key, str(message), qos=2)
        end = time.monotonic() + 5
        while not sent.is_published():
            if sent.rc != paho.MQTT_ERR_SUCCESS or time.monotonic() > end or not self.mqtt.is_connected():
                raise TimeoutError
            time.sleep(0.002)

    def dequeue(self, key):
        if self.device == "reports":
            reader.report(self.node)
            reader.connect(self.node)
        message = reader.take(2)
        if message is None:
            reader.connect(self.node)  # the broker repeats what the reader has not confirmed
            message = reader.take(3)
        return message
