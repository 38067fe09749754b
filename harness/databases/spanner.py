"""Google Spanner, a cloud service with strictly serializable transactions, which rely on synchronized clocks."""

import json
import shutil
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from google.api_core.exceptions import Aborted, AlreadyExists, RetryError
from google.api_core.retry import Retry, if_exception_type
from google.cloud.spanner_admin_database_v1 import DatabaseAdminClient
from google.cloud.spanner_admin_database_v1.services.database_admin.transports import (
    DatabaseAdminGrpcTransport,
)
from google.cloud.spanner_admin_instance_v1 import InstanceAdminClient
from google.cloud.spanner_admin_instance_v1.services.instance_admin.transports import (
    InstanceAdminGrpcTransport,
)
from google.cloud.spanner_v1 import SpannerClient
from google.cloud.spanner_v1.services.spanner.transports import SpannerGrpcTransport

import sunder
from sunder.harness.databases._google import REFUSED, connect
from sunder.harness.databases._service import ADDRESS, FOLDER, Service, results

TABLE = "sunder"
SINGLE_READ = {"single_use": {"read_only": {"strong": True}}}
SINGLE_WRITE = {"single_use_transaction": {"read_write": {}}}
SCHEMA = f"CREATE TABLE IF NOT EXISTS {TABLE} (k STRING(MAX), v STRING(MAX)) PRIMARY KEY (k)"


class Spanner(Service):
    emulator = f"exec {FOLDER}/emulator_main --host_port {ADDRESS}"
    install = "run `gcloud components install cloud-spanner-emulator`"
    guarantees = dict.fromkeys(("append", "wr", "long-fork"), "strict-serializable")

    def emulator_folder(self):
        found = shutil.which("gcloud")
        folder = found and Path(found).resolve().parent / "cloud_spanner_emulator"
        return folder if folder and folder.exists() else None

    def set_up(self, cluster):
        client, node = cluster.connect(), cluster.nodes[0]
        instance, _, database = client.database.partition("/databases/")
        project, _, name = instance.partition("/instances/")
        if self.emulated:
            with connect(InstanceAdminGrpcTransport, client, node) as channel, suppress(AlreadyExists):
                admin = InstanceAdminClient(transport=InstanceAdminGrpcTransport(channel=channel))
                admin.create_instance(parent=project, instance_id=name, instance={}).result()
        with connect(DatabaseAdminGrpcTransport, client, node) as channel:
            admin = DatabaseAdminClient(transport=DatabaseAdminGrpcTransport(channel=channel))
            with suppress(AlreadyExists):
                statement = f"CREATE DATABASE `{database}`"
                admin.create_database(parent=instance, create_statement=statement).result()
            admin.update_database_ddl(database=client.database, statements=[SCHEMA]).result()


class Client(sunder.Client):
    """An update is one transaction. With `updates=overwrite`, the old value is read before the transaction begins."""

    service = sunder.option(
        "`emulator`, or your database as projects/NAME/instances/NAME/databases/NAME", "emulator"
    )
    updates = sunder.option("read and write in one transaction, or overwrite", "compare", "overwrite")
    definite = (*REFUSED, RetryError)

    def classify(self, error):
        return "conflict" if isinstance(error, RetryError) else None  # each attempt was aborted

    def open(self, node):
        emulated = self.service == "emulator"
        self.database = "projects/sunder/instances/sunder/databases/sunder" if emulated else self.service
        self.channel = connect(SpannerGrpcTransport, self, node)
        self.db = SpannerClient(transport=SpannerGrpcTransport(channel=self.channel))

    @cached_property
    def session(self):
        return self.db.create_session(database=self.database, retry=None, timeout=self.timeout_seconds).name

    def read(self, key):
        return self.find([key], SINGLE_READ)[key]

    def write(self, key, value):
        self.commit({key: value}, **SINGLE_WRITE)

    def delete(self, key):
        self.write(key, None)

    def cas(self, key, old, new):
        return self.update([key], lambda before: {key: new} if before[key] == old else {})

    def add(self, key, amount):
        return self.update([key], lambda before: {key: (before[key] or 0) + amount})

    def txn(self, steps):
        done = []

        def change(before):
            done[:], now = results(steps, before)
            return {key: value for key, value in now.items() if value != before[key]}

        self.update(list({key for _, key, _ in steps}), change)
        return done

    # Spanner aborts one of two transactions that wait for each other, and expects clients to try again.
    @Retry(if_exception_type(Aborted), initial=0.01, maximum=0.1, timeout=2.0)
    def update(self, keys, change):
        """Calls `change` with the current values, and writes the values that it returns. Returns False if `change`
        returns no values.
        """
        if self.updates == "overwrite":
            used, written = SINGLE_READ, SINGLE_WRITE
        else:
            begun = self.ask("begin_transaction", options={"read_write": {}}).id
            used, written = {"id": begun}, {"transaction_id": begun}
        new = change(self.find(keys, used))
        self.commit(new, **written)
        return bool(new)

    def find(self, keys, transaction):
        """Returns the value of each key, or None if the key has no value."""
        wanted = {"table": TABLE, "columns": ["k", "v"], "key_set": {"keys": [[key] for key in keys]}}
        rows = self.ask("read", transaction=transaction, **wanted).rows
        return dict.fromkeys(keys) | {key: json.loads(value) for key, value in rows}

    def commit(self, values, **transaction):
        rows = [[key, json.dumps(value)] for key, value in values.items()]
        write = {"insert_or_update": {"table": TABLE, "columns": ["k", "v"], "values": rows}}
        self.ask("commit", mutations=[write] if rows else [], **transaction)

    def ask(self, method, **request):
        # The driver must not repeat a request, because a repeated write might happen twice.
        request["session"] = self.session
        return getattr(self.db, method)(request=request, retry=None, timeout=self.timeout_seconds)
