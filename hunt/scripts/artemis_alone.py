"""Shows without sunder how Apache Artemis 2.57 loses messages:

mvn -f artemis.xml dependency:copy-dependencies -DoutputDirectory=$PWD/artemis-2.57.0
python artemis_alone.py $PWD/artemis-2.57.0 short    # or: retry, sender, receiver, expiry, expired, retained, drop, mirror, maximum
"""

import contextlib
import os
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

JARS, CASE = Path(sys.argv[1]).resolve(), sys.argv[2]
HOME = Path(tempfile.mkdtemp())
PORTS = {"first": 21883, "second": 21884}
CONFIG = """<configuration xmlns="urn:activemq"><core xmlns="urn:activemq:core">
  <name>{name}</name>
  <security-enabled>false</security-enabled>
  <journal-type>NIO</journal-type>
  <journal-directory>{home}/journal</journal-directory>
  <bindings-directory>{home}/bindings</bindings-directory>
  <large-messages-directory>{home}/large</large-messages-directory>
  <paging-directory>{home}/paging</paging-directory>
  <acceptors><acceptor name="all">tcp://127.0.0.1:{port}</acceptor></acceptors>
  {more}
</core></configuration>"""
MIRROR = '<broker-connections><amqp-connection uri="tcp://127.0.0.1:{}" name="mirror"><mirror/></amqp-connection></broker-connections>'
FULL = """<address-settings><address-setting match="jobs">
    <max-size-bytes>200K</max-size-bytes><address-full-policy>FAIL</address-full-policy>
  </address-setting></address-settings>
  <addresses><address name="jobs"><anycast><queue name="jobs"/></anycast></address></addresses>"""
DROP = """<address-settings><address-setting match="news.sport">
    <max-size-bytes>50K</max-size-bytes><address-full-policy>DROP</address-full-policy>
  </address-setting></address-settings>"""
brokers, started = {}, {}


def start(name="first", more=""):
    home, port, started[name] = HOME / name, PORTS[name], more
    (home / "etc").mkdir(parents=True, exist_ok=True)
    (home / "etc/broker.xml").write_text(CONFIG.format(name=name, home=home, port=port, more=more))
    java = [
        "java",
        "-Xmx512m",
        "-Dorg.slf4j.simpleLogger.log.org.apache.activemq.audit=off",
        "-cp",
        f"{JARS}/*",
    ]
    with (home / "log").open("a") as log:
        brokers[name] = subprocess.Popen(
            [*java, "org.apache.activemq.artemis.core.server.embedded.Main", str(home)],
            stdout=log,
            stderr=log,
        )
    while True:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.2)


def restart(how=signal.SIGKILL):
    brokers["first"].send_signal(how)
    brokers["first"].wait()
    start(more=started["first"])


def text(value):
    return struct.pack(">H", len(value)) + value.encode()


class Client:
    """An MQTT client that sends and receives single packets. With `expiry`, it speaks MQTT 5, otherwise 3.1.1."""

    def __init__(self, name, *, clean=False, expiry=None, maximum=65535, wait=True):
        self.new = expiry is not None
        self.socket = socket.create_connection(("127.0.0.1", PORTS["first"]))
        settings = struct.pack(">BBIBH", 8, 0x11, expiry, 0x21, maximum) if self.new else b""
        head = text("MQTT") + bytes([5 if self.new else 4, 2 * clean]) + b"\0\0"
        self.send(0x10, head + settings + text(name))
        self.session_present = wait and self.receive()[1][0] == 1

    def send(self, kind, body):
        assert len(body) < 128
        self.socket.sendall(bytes([kind, len(body)]) + body)

    def receive(self, seconds=2):
        """Returns the next packet, or (0, b"") if there is none."""
        self.socket.settimeout(seconds)
        try:
            kind, length = self.read(2)
        except TimeoutError:
            return 0, b""
        self.quality = kind >> 1 & 3
        return kind >> 4, self.read(length)

    def read(self, length):
        found = b""
        while len(found) < length:
            if not (part := self.socket.recv(length - len(found))):
                raise ConnectionError("The broker closed the connection.")
            found += part
        return found

    def subscribe(self, topic, qos, wait=True):
        self.send(0x82, b"\0\1" + b"\0" * self.new + text(topic) + bytes([qos]))
        if wait:
            self.receive()

    def publish(self, topic, message, number, qos=2, lasts=None, retained=False, wait=True):
        """Sends a message, and waits for the first answer. `lasts` is the time in seconds until it expires."""
        identity = struct.pack(">H", number) if qos else b""
        more = struct.pack(">BBI", 5, 2, lasts) if lasts else b"\0" * self.new
        self.send(0x30 | qos << 1 | retained, text(topic) + identity + more + message.encode())
        return self.receive() if qos and wait else None

    def release(self, number):
        """Completes the exchange of a QoS 2 message."""
        self.send(0x62, struct.pack(">H", number))
        assert self.receive()[0] == 7

    def take(self, complete=True, confirm=True):
        """Receives all messages, as an ordinary client does. Without `complete`, never sends the last answer.

        Without `confirm`, sends no answer at all.
        """
        taken, open_numbers = [], set()
        while (packet := self.receive()) != (0, b""):
            kind, body = packet
            if kind == 6 and complete:  # PUBREL
                open_numbers.discard(body[:2])
                self.send(0x70, body[:2])
            if kind != 3:  # PUBLISH
                continue
            start_of_text = 4 + struct.unpack(">H", body[:2])[0]
            number = body[start_of_text - 2 : start_of_text]
            if self.new:
                start_of_text += 1 + body[start_of_text]
            if number not in open_numbers:  # otherwise, the same message came again
                taken.append(body[start_of_text:].decode())
            if self.quality == 2:
                open_numbers.add(number)
            if confirm:
                self.send(0x50 if self.quality == 2 else 0x40, number)
        return taken

    def leave(self):
        self.send(0xE0, b"")
        self.socket.close()


def short():
    """Devices with waiting messages connect ten times, each time for a moment."""
    start()
    names = [f"device{i}" for i in range(20)]
    for name in names:
        device = Client(name)
        device.subscribe("commands", 2)
        device.leave()
    sender = Client("sender")
    for i in range(1, 6):
        sender.publish("commands", f"command {i}", i)
        sender.release(i)
    for name in names * 10:
        device = Client(name)
        device.publish("state", "on", 0, qos=0)
        device.leave()
    print("Of 5 commands, each device received:", *(len(Client(name).take()) for name in names))


def retry():
    """A connection breaks at once, the device connects again, and later gets 10 commands."""
    start()
    sender = Client("sender")
    for i in range(20):
        device = Client(f"device{i}")
        device.subscribe(f"commands{i}", 2)
        device.leave()
        Client(f"device{i}", wait=False).socket.close()
        while True:
            with contextlib.suppress(ConnectionError):
                device = Client(f"device{i}")
                break
        time.sleep(0.5)
        for number in range(1, 11):
            sender.publish(f"commands{i}", "on", number)
            sender.release(number)
        try:
            now = len(device.take())
            device.leave()
        except ConnectionError:
            now = "the broker closed the connection"
        print(f"received: {now}, after the next connection: {len(Client(f'device{i}').take())}", flush=True)


def sender():
    """A sender begins a new session after the broker has restarted."""
    start()
    reader = Client("reader")
    reader.subscribe("orders", 2)
    reader.leave()
    for how in (signal.SIGKILL, signal.SIGTERM):
        client = Client("sender", clean=True)
        client.publish("orders", f"before {how.name}", 1)
        restart(how)
        client = Client("sender", clean=True)
        for number in (1, 2):
            client.publish("orders", f"order {number} after {how.name}", number)
            client.release(number)
        print(f"after {how.name}, the broker confirmed orders 1 and 2")
    print("received:", ", ".join(Client("reader").take()))


def receiver():
    """Ten receivers have not yet answered some messages when the broker restarts."""
    start()
    settings = {"expiry": 3600, "maximum": 10}
    names = [f"reader{i}" for i in range(10)]
    readers = [Client(name, **settings) for name in names]
    for reader in readers:
        reader.subscribe("orders", 2)
    client = Client("sender")
    for number in range(1, 101):
        client.publish("orders", str(number), number)
        client.release(number)
    restart()
    for name in names:
        taken = []
        for _ in range(2):
            reader = Client(name, **settings)
            taken.append(reader.take())
            reader.leave()
        missing = sorted(set(range(1, 101)) - {int(each) for found in taken for each in found})
        print(
            f"{name}: {len(taken[0])} messages, {len(taken[1])} after the next connection, never: {missing}"
        )


def expiry():
    """Sessions shall last for some days."""
    start()
    for days in (1, 24, 25, 30, 49, 60):
        reader = Client(f"reader{days}", expiry=days * 86400)
        reader.subscribe("orders", 2)
        reader.leave()
    time.sleep(12)
    for days in (1, 24, 25, 30, 49, 60):
        found = Client(f"reader{days}", expiry=days * 86400).session_present
        print(f"{days} days: the session {'is still there' if found else 'was deleted within 12 seconds'}")
    reader = Client("messages", expiry=60)
    reader.subscribe("news", 1)
    client = Client("sender", expiry=60)
    for days in (1, 24, 25, 30, 49, 60):
        client.publish("news", f"{days} days", 1, qos=1, lasts=days * 86400)
    print("messages that arrived:", ", ".join(reader.take()))


def expired():
    """A session ends after the broker has restarted."""
    start()
    reader = Client("reader", expiry=5)
    reader.subscribe("orders", 2)
    reader.leave()
    restart()
    time.sleep(15)
    client = Client("sender")
    client.publish("orders", "sent after the end of the session", 1)
    client.release(1)
    reader = Client("reader", expiry=5)
    print("session present:", reader.session_present)
    reader.subscribe("orders", 2)
    print("received by a new subscription:", *reader.take())


def maximum():
    """A receiver allows 5 unfinished messages."""
    start()
    reader = Client("reader", expiry=3600, maximum=5)
    reader.subscribe("orders", 2)
    reader.leave()
    client = Client("sender")
    for number in range(1, 101):
        client.publish("orders", str(number), number)
        client.release(number)
    print("unfinished messages:", len(Client("reader", expiry=3600, maximum=5).take(complete=False)))


def retained():
    """A client stores a retained message for each of 60 topics, and deletes it at once."""
    start()
    client = Client("sender")
    for i in range(60):
        client.publish(f"state/{i}", "on", 1, qos=1, retained=True, wait=False)
        client.publish(f"state/{i}", "", 2, qos=1, retained=True, wait=False)
        assert [client.receive()[0], client.receive()[0]] == [4, 4]
    time.sleep(1)
    reader = Client("reader", clean=True)
    reader.subscribe("state/#", 1, wait=False)
    print("retained messages that still exist:", len(reader.take()))


def drop():
    """One subscriber is away until its queue is full. Another one receives all topics."""
    start(more=DROP)
    for name, topic in (("away", "news/sport"), ("archive", "news/#")):
        reader = Client(name)
        reader.subscribe(topic, 1)
        reader.leave()
    client = Client("sender")
    confirmed = 0
    for number in range(1, 501):
        try:
            confirmed += client.publish("news/sport", f"{number:0100}", number, qos=1)[0] == 4
        except ConnectionError:
            client = Client("sender")
    print("confirmed:", confirmed)
    for how in ("now", "after a restart"):
        for name in ("away", "archive"):
            reader = Client(name)
            print(f"{how}, messages for {name}: {len(reader.take(confirm=False))}")
        restart()


def mirror():
    """A broker and its mirror have the same limits."""
    start("second", FULL)
    start("first", MIRROR.format(PORTS["second"]) + FULL)
    time.sleep(3)
    accepted = 0
    for i in range(100):
        accepted += stomp("first", "SEND", f"{i:03}" + "x" * 1000)
    time.sleep(3)
    copies = stomp("second", "SUBSCRIBE")
    print(
        f"accepted by the broker: {accepted}, on the mirror: {copies}, still on the broker: {stomp('first', 'SUBSCRIBE')}"
    )


def stomp(name, command, body=""):
    """Sends a message with STOMP, and returns whether the broker accepted it. Or counts the messages of the queue."""
    with socket.create_connection(("127.0.0.1", PORTS[name])) as connection:
        connection.settimeout(2)
        more = (
            "id:1\nack:auto\nsubscription-type:ANYCAST"
            if command == "SUBSCRIBE"
            else "persistent:true\nreceipt:1"
        )
        connection.sendall(b"CONNECT\naccept-version:1.2\nhost:x\n\n\0")
        connection.sendall(f"{command}\ndestination:jobs\n{more}\n\n{body}\0".encode())
        found = b""
        with contextlib.suppress(TimeoutError, ConnectionError):
            while b"RECEIPT" not in found and b"ERROR" not in found:
                found += connection.recv(100_000) or b"ERROR"
        return found.count(b"MESSAGE\n") if command == "SUBSCRIBE" else b"RECEIPT" in found


try:
    globals()[CASE]()
finally:
    for broker in brokers.values():
        os.kill(broker.pid, signal.SIGKILL)
        broker.wait()
