"""Shows a bug of Apache Ignite 2.18.0 without sunder: `python ignite_alone.py apache-ignite-2.18.0-bin/libs`.

Three nodes with persistence run on this machine. A cache without backups has 2000 keys.

1. The cluster is deactivated, and all nodes stop. The third node loses its disk.
2. The nodes start again, the second node first. Ignite should notice that a third of the partitions is lost, and
   refuse to read them. But reads return no value, as if the keys had never been written.

Ignite notices the loss in two cases: with `first` as the second argument, the first node starts first; with `exchange`,
another cache is created after the keys are written, so all nodes learn which partitions have data.
"""

import logging
import shutil
import subprocess
import sys
import tempfile
import time

import pyignite
from pyignite.datatypes import ClusterState
from pyignite.datatypes.prop_codes import PROP_BACKUPS_NUMBER, PROP_NAME
from pyignite.exceptions import CacheError

logging.disable()  # the driver reports each failed connection
OPENED = """java.base/jdk.internal.access java.base/jdk.internal.misc java.base/sun.nio.ch java.base/sun.util.calendar
java.management/com.sun.jmx.mbeanserver jdk.internal.jvmstat/sun.jvmstat.monitor
java.base/sun.reflect.generics.reflectiveObjects jdk.management/com.sun.management.internal java.base/java.io
java.base/java.nio java.base/java.net java.base/java.util java.base/java.util.concurrent
java.base/java.util.concurrent.locks java.base/java.util.concurrent.atomic java.base/java.lang
java.base/java.lang.invoke java.base/java.math java.sql/java.sql java.base/java.time java.base/java.text
java.management/sun.management"""

CONFIG = """<beans xmlns="http://www.springframework.org/schema/beans" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
  xsi:schemaLocation="http://www.springframework.org/schema/beans http://www.springframework.org/schema/beans/spring-beans.xsd">
<bean class="org.apache.ignite.configuration.IgniteConfiguration">
  <property name="consistentId" value="node{node}"/>
  <property name="localHost" value="127.0.0.1"/>
  <property name="workDirectory" value="{folder}/{node}"/>
  <property name="discoverySpi"><bean class="org.apache.ignite.spi.discovery.tcp.TcpDiscoverySpi">
    <property name="localPort" value="{discovery}"/>
    <property name="localPortRange" value="0"/>
    <property name="ipFinder"><bean class="org.apache.ignite.spi.discovery.tcp.ipfinder.vm.TcpDiscoveryVmIpFinder">
      <property name="addresses"><list><value>127.0.0.1:47600..47602</value></list></property>
    </bean></property>
  </bean></property>
  <property name="communicationSpi"><bean class="org.apache.ignite.spi.communication.tcp.TcpCommunicationSpi">
    <property name="localPort" value="{communication}"/>
  </bean></property>
  <property name="clientConnectorConfiguration"><bean class="org.apache.ignite.configuration.ClientConnectorConfiguration">
    <property name="port" value="{client}"/>
  </bean></property>
  <property name="dataStorageConfiguration"><bean class="org.apache.ignite.configuration.DataStorageConfiguration">
    <property name="walSegmentSize" value="4194304"/>
    <property name="defaultDataRegionConfiguration"><bean class="org.apache.ignite.configuration.DataRegionConfiguration">
      <property name="maxSize" value="134217728"/>
      <property name="persistenceEnabled" value="true"/>
    </bean></property>
  </bean></property>
</bean></beans>"""

KEYS = range(2000)
CACHE = {PROP_NAME: "orders", PROP_BACKUPS_NUMBER: 0}
folder = tempfile.mkdtemp(prefix="ignite-")
running = {}


def start(*nodes):
    for node in nodes:
        path = f"{folder}/{node}.xml"
        ports = {"discovery": 47600 + node, "communication": 47700 + node, "client": 10900 + node}
        with open(path, "w") as file:
            file.write(CONFIG.format(node=node, folder=folder, **ports))
        java = ["java", "-Xmx400m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-DIGNITE_QUIET=false"]
        java += [f"--add-opens={each}=ALL-UNNAMED" for each in OPENED.split()]
        java += ["-cp", f"{sys.argv[1]}/*:{sys.argv[1]}/ignite-spring/*"]
        java += ["org.apache.ignite.startup.cmdline.CommandLineStartup", path]
        with open(f"{folder}/{node}.log", "a") as log:
            running[node] = subprocess.Popen(java, stdout=log, stderr=log)
    for node in nodes:
        connect(node).close()


def kill(*nodes):
    for node in nodes:
        running[node].kill()
        running[node].wait()


def connect(node=0):
    for _ in range(120):
        client = pyignite.Client(partition_aware=False, timeout=60)
        try:
            client.connect("127.0.0.1", 10900 + node)
            return client
        except Exception:
            time.sleep(1)
    sys.exit(f"node {node} does not answer, see {folder}/{node}.log")


def set_state(state):
    client = connect()
    client.get_cluster().set_state(state)
    print("state:", ClusterState(client.get_cluster().get_state()).name, flush=True)
    client.close()


def read_all():
    """Reads all keys, and returns how many have a value, have none, and return an error."""
    client, found = connect(), {"value": 0, "no value": 0, "error": 0}
    cache = client.get_cache("orders")
    for key in KEYS:
        try:
            found["no value" if cache.get(key) is None else "value"] += 1
        except CacheError as problem:
            found["error"] += 1
            found["last error"] = str(problem)[:200]
    client.close()
    return found


try:
    start(0)  # the coordinator, because it is the oldest node
    start(1)
    start(2)
    set_state(ClusterState.ACTIVE)
    client = connect()
    client.create_cache(CACHE).put_all({key: key for key in KEYS})
    if "exchange" in sys.argv:
        client.create_cache("other")
    client.close()
    print("before:", read_all(), flush=True)
    set_state(ClusterState.INACTIVE)
    kill(0, 1, 2)
    shutil.rmtree(f"{folder}/2/db")
    for node in (0, 1, 2) if "first" in sys.argv else (1, 0, 2):
        start(node)
    time.sleep(5)
    client = connect()
    print("state after the restart:", ClusterState(client.get_cluster().get_state()).name)
    client.close()
    print("after:", read_all(), flush=True)
    for node in range(3):
        with open(f"{folder}/{node}.log") as log:
            print(*(line[:250] for line in log if "Detected lost partitions" in line), sep="\n")
finally:
    kill(*running)
