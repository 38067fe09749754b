"""Amazon DynamoDB, a cloud service whose client chooses between strong and eventual consistency for each read."""

import json
import threading
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

import sunder
from sunder.harness.databases._service import ADDRESS, FOLDER, Service, results

TABLE = "sunder"

# This server handles one request at a time, because moto holds no lock between checking a condition and writing. With
# concurrent requests, two clients could both find that the condition holds, and both write.
# The node's Python may be another version than the one that moto was installed for, so it cannot load compiled packages.
# moto imports only one of them, cryptography, and uses it only for other services.
SERVER = """import sys, threading
from io import BytesIO
from unittest.mock import Mock

sys.modules["cryptography"] = sys.modules["cryptography.hazmat.backends"] = Mock()
from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug.serving import run_simple

moto, one_request = DomainDispatcherApplication(create_backend_app), threading.Lock()

def serve(environ, start_response):
    body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
    with one_request:
        return [b"".join(moto({**environ, "wsgi.input": BytesIO(body)}, start_response))]

host, port = "ADDRESS".split(":")
run_simple(host, int(port), serve, threaded=True)
""".replace("ADDRESS", ADDRESS)

REFUSED = {
    "ConditionalCheckFailedException": "lost-race",
    "TransactionCanceledException": "conflict",
    "TransactionConflictException": "conflict",
    "ProvisionedThroughputExceededException": "unavailable",
    "ThrottlingException": "unavailable",
    "ResourceNotFoundException": "other",
    "AccessDeniedException": "other",
}
"""The errors after which a request certainly had no effect."""

SESSION, CREATING = boto3.session.Session(), threading.Lock()


class Dynamodb(Service):
    emulator = f"PYTHONPATH={FOLDER} exec python3 server.py"
    install = "install the packages `moto[dynamodb]`, `flask` and `flask-cors` beside sunder"
    guarantees = dict.fromkeys(("append", "wr", "long-fork"), "serializable")

    def emulator_folder(self):
        found = find_spec("moto")
        return found and Path(found.origin).parents[1]

    def files(self, node, nodes):
        return {**super().files(node, nodes), "server.py": SERVER}

    def set_up(self, cluster):
        db = cluster.connect().db
        with suppress(db.exceptions.ResourceInUseException):  # the table exists
            db.create_table(
                TableName=TABLE,
                KeySchema=[{"AttributeName": "k", "KeyType": "HASH"}],
                AttributeDefinitions=[{"AttributeName": "k", "AttributeType": "S"}],
                BillingMode="PAY_PER_REQUEST",
            )
        db.get_waiter("table_exists").wait(TableName=TABLE)


class Refused(Exception):
    """DynamoDB has refused the request."""


class Client(sunder.Client):
    """Reads an item, and writes it only if it has not changed since."""

    service = sunder.option("`emulator`, or the region of your AWS account", "emulator")
    reads = sunder.option("consistency of reads", "strong", "eventual")
    updates = sunder.option("replace values with compare-and-set, or overwrite them", "compare", "overwrite")
    definite = (Refused,)

    def classify(self, error):
        return REFUSED[error.args[0].response["Error"]["Code"]] if isinstance(error, Refused) else None

    def open(self, node):
        proxy = f"http://{node.address}:{node.port}"
        config = Config(
            proxies={"http": proxy, "https": proxy},
            # Do not retry, because a repeated write could take effect twice.
            retries={"total_max_attempts": 1},
            connect_timeout=self.timeout_seconds,
            read_timeout=self.timeout_seconds,
        )
        target = {"region_name": self.service}
        if self.service == "emulator":
            secrets = {"aws_access_key_id": "none", "aws_secret_access_key": "none"}
            target = {"region_name": "us-east-1", "endpoint_url": f"http://{ADDRESS}", **secrets}
        with CREATING:  # boto3 cannot create two clients at the same time
            self.db = SESSION.client("dynamodb", config=config, **target)
        if self.service == "emulator":
            # Without TLS, the proxy closes each connection after one answer, but does not announce it.
            self.db.meta.events.register("after-call", lambda **_: self.db.close())
        self.db.list_tables(Limit=1)  # connect now, because the driver connects only when it sends a request

    def read(self, key):
        found = self.ask("get_item", TableName=TABLE, Key=name(key), ConsistentRead=self.reads == "strong")
        return value(found)

    def write(self, key, value):
        self.ask("put_item", TableName=TABLE, Item=item(key, value))

    def delete(self, key):
        self.ask("delete_item", TableName=TABLE, Key=name(key))

    def cas(self, key, old, new):
        if self.read(key) != old:
            return False
        self.ask("put_item", TableName=TABLE, Item=item(key, new), **self.unless_changed(old))
        return True

    def add(self, key, amount):
        before = self.read(key)
        return self.cas(key, before, (before or 0) + amount)

    def txn(self, steps):
        keys = list(dict.fromkeys(key for _, key, _ in steps))
        reads = [{"Get": {"TableName": TABLE, "Key": name(key)}} for key in keys]
        found = self.ask("transact_get_items", TransactItems=reads)["Responses"]
        before = dict(zip(keys, map(value, found), strict=True))
        done, now = results(steps, before)
        changes = []
        for key, old in before.items():
            condition = self.unless_changed(old)
            if now[key] != old:
                changes.append({"Put": {"TableName": TABLE, "Item": item(key, now[key]), **condition}})
            elif condition:
                changes.append({"ConditionCheck": {"TableName": TABLE, "Key": name(key), **condition}})
        if now != before:
            self.ask("transact_write_items", TransactItems=changes)
        return done

    def unless_changed(self, old):
        """Returns the condition that an item still has the value `old`."""
        if self.updates == "overwrite":
            return {}
        if old is None:
            return {"ConditionExpression": "attribute_not_exists(k)"}
        return {"ConditionExpression": "v = :old", "ExpressionAttributeValues": {":old": text(old)}}

    def ask(self, method, **request):
        try:
            return getattr(self.db, method)(**request)
        except ClientError as problem:
            if problem.response["Error"]["Code"] in REFUSED:
                raise Refused(problem) from None
            raise


def name(key):
    return {"k": {"S": key}}


def text(value):
    return {"S": json.dumps(value)}


def item(key, value):
    return {**name(key), "v": text(value)}


def value(found):
    """Returns the value in the answer to a read, or None if there is no item."""
    return json.loads(found["Item"]["v"]["S"]) if "Item" in found else None
