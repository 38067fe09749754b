"""Newer releases of some databases that sunder already knows. `reconfiguration.yaml` tests them."""

import sunder
from sunder.harness.databases import etcd, nats, rabbitmq, zookeeper


class Etcd37(etcd.Etcd):
    releases = sunder.Releases(release="etcd-3.7.4")
    client = etcd.Client


class Nats215(nats.Nats):
    releases = sunder.Releases(release="nats-2.15.4")
    client = nats.Client


class ZooKeeper39(zookeeper.Zookeeper):
    packages = (
        "org.apache.zookeeper:zookeeper:3.9.5",
        "io.dropwizard.metrics:metrics-core:4.1.12.1",
        "org.xerial.snappy:snappy-java:1.1.10.5",
        "org.slf4j:slf4j-simple:1.7.36",
    )
    client = zookeeper.Client


class RabbitMQ4(rabbitmq.Rabbitmq):
    packages = ("procps",)
    releases = sunder.Releases(release="rabbitmq-4.1.3")
    client = rabbitmq.Client

    def command(self, node, nodes):
        return "exec rabbitmq-server"
