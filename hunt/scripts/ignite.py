"""Keys, transactions and sets of Apache Ignite 2.18, through its thin client."""

import contextlib
import json
import logging

import pyignite
from pyignite.datatypes import ClusterState, TransactionConcurrency, TransactionIsolation
from pyignite.datatypes.prop_codes import PROP_NAME
from pyignite.exceptions import CacheError

import sunder

logging.getLogger("pyignite").disabled = True

# Java's internal packages that Ignite needs. Ignite's own `ignite.sh` opens the same ones for Java 17.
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
  <property name="consistentId" value="{name}"/>
  <property name="localHost" value="{address}"/>
  <property name="workDirectory" value="{data}"/>
  <property name="failureDetectionTimeout" value="{failure_detection_ms}"/>
  <property name="metricsLogFrequency" value="0"/>
  <property name="discoverySpi"><bean class="org.apache.ignite.spi.discovery.tcp.TcpDiscoverySpi">
    <property name="localPortRange" value="0"/>
    <property name="ipFinder"><bean class="org.apache.ignite.spi.discovery.tcp.ipfinder.vm.TcpDiscoveryVmIpFinder">
      <property name="addresses"><list>{members}</list></property>
    </bean></property>
  </bean></property>
  <property name="dataStorageConfiguration"><bean class="org.apache.ignite.configuration.DataStorageConfiguration">
    <property name="walSegmentSize" value="4194304"/>
    <property name="maxWalArchiveSize" value="41943040"/>
    <property name="checkpointFrequency" value="3000"/>
    <property name="defaultDataRegionConfiguration"><bean class="org.apache.ignite.configuration.DataRegionConfiguration">
      <property name="initialSize" value="33554432"/>
      <property name="maxSize" value="67108864"/>
      <property name="persistenceEnabled" value="{persistence}"/>
    </bean></property>
  </bean></property>
  <property name="cacheConfiguration"><list>{caches}</list></property>
</bean></beans>"""

CACHE = """<bean class="org.apache.ignite.configuration.CacheConfiguration">
  <property name="name" value="{name}"/>
  <property name="atomicityMode" value="{mode}"/>
  <property name="backups" value="{backups}"/>
  <property name="writeSynchronizationMode" value="FULL_SYNC"/>
  <property name="readFromBackup" value="{read_from_backup}"/>
  <property name="partitionLossPolicy" value="READ_WRITE_SAFE"/>
  <property name="affinity"><bean class="org.apache.ignite.cache.affinity.rendezvous.RendezvousAffinityFunction">
    <property name="partitions" value="32"/>
  </bean></property>
  {validator}
</bean>"""

# If the cluster splits, only the part with the main data center, or with most data centers, may accept writes.
VALIDATOR = """<property name="topologyValidator"><bean class="org.apache.ignite.topology.MdcTopologyValidator">{}</bean></property>"""


class Ignite(sunder.Database):
    packages = ("org.apache.ignite:ignite-spring:2.18.0",)
    port = 10800
    timing = sunder.Timing(start_seconds=90, restart_seconds=90, nemesis_interval_seconds=20)
    tolerance = sunder.Tolerance(
        # A node that was cut off from the others stops itself when it reaches them again.
        expected_exits=tuple(
            sunder.ExpectedExit(fault, "SEGMENTED", after_seconds=30)
            for fault in ("partition", "network", "pause", "throttle")
        ),
    )
    guarantees = {"append": "strict-serializable"}
    backups = sunder.option("number of backup copies of each partition", 2)
    persistence = sunder.option("whether data is stored on disk", "false", "true")
    failure_detection_ms = sunder.option("time until a silent node counts as failed", 3000)
    read_from_backup = sunder.option("whether a backup answers reads", "false", "true")
    heap = sunder.option("size of the Java heap", "384m")

    def data_center(self, node, nodes):
        """An even number of nodes is split between two data centers. Otherwise, each node has its own."""
        return node.name if len(nodes) % 2 else "east" if nodes.index(node) < len(nodes) // 2 else "west"

    def command(self, node, nodes):
        opened = " ".join(f"--add-opens={each}=ALL-UNNAMED" for each in OPENED.split())
        settings = {
            "java.net.preferIPv4Stack": "true",
            "IGNITE_QUIET": "false",
            "IGNITE_DATA_CENTER_ID": self.data_center(node, nodes),
            "IGNITE_UPDATE_NOTIFIER": "false",
            "IGNITE_PDS_WAL_REBALANCE_THRESHOLD": 0,  # rebalance from the log, however few keys there are
        }
        given = " ".join(f"-D{name}={value}" for name, value in settings.items())
        java = f"exec java -Xms128m -Xmx{self.heap} -XX:+UseSerialGC -XX:TieredStopAtLevel=1 {given} {opened}"
        return f"{java} org.apache.ignite.startup.cmdline.CommandLineStartup ignite.xml"

    def files(self, node, nodes):
        names = "".join(f"<value>{each.name}</value>" for each in nodes)
        which = f'<property name="datacenters"><set>{names}</set></property>'
        if len(nodes) % 2 == 0:
            which = '<property name="mainDatacenter" value="east"/>'
        caches = (
            CACHE.format(
                name=mode.lower(),
                mode=mode,
                backups=self.backups,
                read_from_backup=self.read_from_backup,
                validator=VALIDATOR.format(which),
            )
            for mode in ("ATOMIC", "TRANSACTIONAL")
        )
        return {
            "ignite.xml": CONFIG.format(
                name=node.name,
                address=node.address,
                data=self.data,
                failure_detection_ms=self.failure_detection_ms,
                members="".join(f"<value>{each.address}:47500</value>" for each in nodes),
                persistence=self.persistence,
                caches="".join(caches),
            )
        }

    def set_up(self, cluster):
        cluster.connect().db.get_cluster().set_state(ClusterState.ACTIVE)


class Aborted(Exception):
    """The transaction was rolled back."""


class Client(sunder.Client):
    definite = (Aborted,)
    cache = sunder.option("atomicity mode", "atomic", "transactional")
    concurrency = sunder.option("concurrency mode of transactions", "pessimistic", "optimistic")
    reads = sunder.option("how to read", "plain", "checked")
    timeout_seconds = 20

    def open(self, node):
        self.db = pyignite.Client(partition_aware=False, timeout=18, handshake_timeout=5)
        self.db.connect(node.address, node.port)
        self.values = self.db.get_cache({PROP_NAME: self.cache})
        self.lists = self.db.get_cache({PROP_NAME: "transactional"})
        with contextlib.suppress(CacheError):  # the cluster is inactive until `set_up`
            self.lists.get("")  # the first use of a cache must not be in a transaction

    def close(self):
        self.db.close()

    def read(self, key):
        """In a split cluster, both parts answer `plain` reads. `checked` reads need a part that accepts writes."""
        if self.reads == "checked":
            return self.values.get_and_put_if_absent(key, "") or None
        return self.values.get(key)

    def write(self, key, value):
        self.values.put(key, str(value))

    def cas(self, key, old, new):
        if old is None:
            return self.values.put_if_absent(key, str(new))
        return self.values.replace_if_equals(key, str(old), str(new))

    def txn(self, steps):
        """Appends to lists of numbers, which are stored as JSON."""
        lists, answer = self.lists, []
        concurrency = TransactionConcurrency[self.concurrency.upper()]
        with self.db.tx_start(concurrency, TransactionIsolation.SERIALIZABLE, timeout=5000) as tx:
            try:
                if self.concurrency == "pessimistic":
                    for key in sorted(
                        {key for _, key, _ in steps}
                    ):  # locks all keys in the same order, to avoid deadlocks
                        lists.get(key)
                for f, key, value in steps:
                    found = json.loads(lists.get(key) or "[]")
                    if f == "append":
                        lists.put(key, json.dumps([*found, value]))
                    answer.append([f, key, found if f == "r" else value])
            except CacheError as problem:
                raise Aborted(str(problem)[:200]) from problem
            try:
                tx.commit()
            except CacheError as problem:
                if "lock conflict" in str(problem) or "read/write conflict" in str(problem):
                    raise Aborted(str(problem)[:50]) from problem
                raise
        return answer
