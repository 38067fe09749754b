"""RabbitMQ 4 with quorum queues, from a release whose programs are in the folder `bin`."""

import sunder
from sunder.harness.databases import rabbitmq


class RabbitMQ4(rabbitmq.Rabbitmq):
    packages = ("procps",)

    def command(self, node, nodes):
        return "exec rabbitmq-server"


class Client(rabbitmq.Client, sunder.Client):
    pass
