"""The client of server.py."""

import urllib.request

import sunder

direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Client(sunder.Client):
    port = 8000

    def open(self, node):
        self.url = f"http://{node.address}:{node.port}/"

    def read(self, key):
        return direct.open(self.url + key, timeout=2).read().decode() or None

    def write(self, key, value):
        direct.open(
            urllib.request.Request(self.url + key, str(value).encode(), method="PUT"), timeout=2
        ).read()
