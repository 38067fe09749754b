"""Google Bigtable, a cloud service in which one server at a time serves each row."""

import json
import os
from contextlib import suppress
from pathlib import Path

from google.api_core.exceptions import AlreadyExists
from google.cloud.bigtable_admin_v2 import BaseBigtableTableAdminClient
from google.cloud.bigtable_admin_v2.services.bigtable_table_admin.transports import (
    BigtableTableAdminGrpcTransport,
)
from google.cloud.bigtable_v2 import BigtableClient
from google.cloud.bigtable_v2.services.bigtable.transports import BigtableGrpcTransport

import sunder
from sunder.harness.databases._google import REFUSED, connect
from sunder.harness.databases._service import ADDRESS, FOLDER, Service

TABLE = "sunder"


class Bigtable(Service):
    emulator = f"exec {FOLDER}/emulator -address {ADDRESS}"
    install = "run `go install cloud.google.com/go/bigtable/cmd/emulator@latest`"

    def emulator_folder(self):
        default = Path(os.environ.get("GOPATH") or os.path.expanduser("~/go")) / "bin"
        folder = Path(os.environ.get("GOBIN") or default)
        return folder if (folder / "emulator").exists() else None

    def set_up(self, cluster):
        client = cluster.connect()
        transport = BigtableTableAdminGrpcTransport
        with connect(transport, client, cluster.nodes[0]) as channel, suppress(AlreadyExists):
            admin = BaseBigtableTableAdminClient(transport=transport(channel=channel))
            table = {"column_families": {"f": {}}}
            admin.create_table(parent=client.instance, table_id=TABLE, table=table)


class Client(sunder.Client):
    """Changes one row at a time, because Bigtable has no transactions over several rows."""

    service = sunder.option("`emulator`, or your instance as projects/NAME/instances/NAME", "emulator")
    updates = sunder.option("replace values with compare-and-set, or overwrite them", "compare", "overwrite")
    definite = REFUSED

    def open(self, node):
        self.instance = "projects/sunder/instances/sunder" if self.service == "emulator" else self.service
        self.channel = connect(BigtableGrpcTransport, self, node)
        self.db = BigtableClient(transport=BigtableGrpcTransport(channel=self.channel))

    def read(self, key):
        answers = self.ask("read_rows", rows={"row_keys": [key.encode()]})
        cells = join_cells(chunk for answer in answers for chunk in answer.chunks)
        return json.loads(cells[0]) if cells else None

    def write(self, key, value):
        self.ask("mutate_row", row_key=key.encode(), mutations=replacing(value))

    def delete(self, key):
        self.ask("mutate_row", row_key=key.encode(), mutations=[{"delete_from_row": {}}])

    def cas(self, key, old, new):
        if self.updates == "overwrite":
            return self.read(key) == old and self.write(key, new) is None
        if old is None:
            change = {"false_mutations": replacing(new)}
        else:
            same = {"start_value_closed": encode_value(old), "end_value_closed": encode_value(old)}
            change = {"predicate_filter": {"value_range_filter": same}, "true_mutations": replacing(new)}
        answer = self.ask("check_and_mutate_row", row_key=key.encode(), **change)
        return answer.predicate_matched == (old is not None)

    def add(self, key, amount):
        before = self.read(key)
        return self.cas(key, before, (before or 0) + amount)

    def ask(self, method, **request):
        request["table_name"] = f"{self.instance}/tables/{TABLE}"
        # The driver must not repeat a request, because a repeated write might happen twice.
        return getattr(self.db, method)(request=request, retry=None, timeout=self.timeout_seconds)


def join_cells(chunks):
    """Returns the values of a row's cells. The server may split a cell into chunks, and may begin the row again."""
    row, cells, parts = [], [], []
    for chunk in chunks:
        if chunk.reset_row:
            cells, parts = [], []
            continue
        parts.append(chunk.value)
        if not chunk.value_size:  # only the last chunk of a cell has no size
            cells.append(b"".join(parts))
            parts = []
        if chunk.commit_row:
            row, cells = cells, []
    if cells or parts:
        raise ConnectionError("the answer ended in the middle of a row")
    return row


def encode_value(value):
    return json.dumps(value).encode()


def replacing(value):
    """Returns the changes that replace a row. They also delete its old versions, so that clocks do not decide which
    version is the latest.
    """
    cell = {
        "family_name": "f",
        "column_qualifier": b"v",
        "timestamp_micros": -1,
        "value": encode_value(value),
    }
    return [{"delete_from_row": {}}, {"set_cell": cell}]
