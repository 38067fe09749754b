"""A client for the HTTP API of a Dynamo-style store."""

import json
from base64 import b64decode
from http.client import HTTPConnection

import sunder


class Client(sunder.Client):
    def open(self, node):
        self.name = node.name
        self.http = HTTPConnection(node.address, node.port, timeout=2)

    def ask(self, method, path, body=None, context=None):
        self.http.request(method, path, body, {"X-Causal-Context": context} if context else {})
        answer = self.http.getresponse()
        content = answer.read()
        if answer.status == 503:
            raise sunder.Indefinite("too few replicas answered", error_class="unavailable")
        if answer.status >= 400 and answer.status != 404:
            raise RuntimeError(f"status {answer.status}")
        return answer, content

    def read(self, key):
        answer, content = self.ask("GET", f"/kv/test/{key}")
        values = [content] if answer.status == 200 else []
        if answer.status == 300:  # several siblings; a tombstone is null
            values = [b64decode(each) for each in json.loads(content) if each is not None]
        is_truncated = answer.getheader("X-Clock-Truncated") == "true"
        return sunder.Siblings(values, answer.getheader("X-Causal-Context"), truncated=is_truncated)

    def write(self, key, value, context):
        self.ask("PUT", f"/kv/test/{key}", str(value), context)

    def delete(self, key, context):
        self.ask("DELETE", f"/kv/test/{key}", None, context)

    # The other methods look at single nodes, and repair nothing.

    def admin(self, page):
        return json.loads(self.ask("GET", f"/admin/{page}")[1])

    def read_replica(self, key):
        record = self.admin(f"replica/test/{key}")  # without a record, the answer has only an error
        values = [b64decode(each) for each in record.get("values", ())]
        return sunder.Siblings(values, truncated=record.get("truncated", False))

    def replicas(self, key):
        return self.admin(f"preference-list/test/{key}")["homes"]

    def digest(self):
        digests, ranges = self.admin("digest"), self.admin("ring")["ranges"]
        return {each: digests.get(each, "empty") for each, nodes in ranges.items() if self.name in nodes}
