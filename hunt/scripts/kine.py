"""kine, which K3s uses in place of etcd. Clients list keys and watch their changes, as Kubernetes does."""

import json
import threading

import grpc

import sunder

pb, rpc = grpc.protos_and_services("kine.proto")
MOD = 2


class Kine(sunder.Database):
    """n1 runs the PostgreSQL server that all nodes use."""

    packages = ("postgresql",)
    port = 2379
    tolerance = sunder.Tolerance(protected=("n1",))
    database = sunder.option(
        "where kine stores the data; with sqlite, each node has its own data", "postgresql", "sqlite"
    )

    def command(self, node, nodes):
        if self.database == "sqlite":
            return f"cd {self.data}; exec kine --metrics-bind-address 0"
        server = (
            f"kine --endpoint postgres://postgres@{nodes[0].address}:5432/postgres --metrics-bind-address 0"
        )
        if node != nodes[0]:  # wait for n1, which creates the table
            ready = f"psql -h {nodes[0].address} -U postgres -Atc 'SELECT name FROM kine' 2>&1 | grep -q /registry/health"
            return f"until {ready}; do sleep 0.2; done; exec {server}"
        return f"""chown postgres {self.data}
            run() {{ setpriv --reuid postgres --clear-groups "$@"; }}
            PATH=$PATH:$(echo /usr/lib/postgresql/*/bin)
            [ -e {self.data}/db ] || run initdb --auth trust --encoding UTF8 {self.data}/db
            echo host all all all trust >>{self.data}/db/pg_hba.conf
            run postgres -D {self.data}/db -h 0.0.0.0 -k /tmp &
            until pg_isready -h 127.0.0.1; do sleep 0.2; done
            exec {server}"""


class Refused(Exception):
    """Another client has changed the key."""


class Connected:
    definite = (Refused,)

    def open(self, node):
        self.channel = grpc.insecure_channel(f"{node.address}:{node.port}")
        grpc.channel_ready_future(self.channel).result(2)
        self.kv, self.watches = rpc.KVStub(self.channel), rpc.WatchStub(self.channel)
        self.complete = {}

    def close(self):
        self.channel.close()


class Client(Connected, sunder.Client):
    def write(self, key, value):
        store(self.kv, f"/{key}/object", value)

    def watch(self, key, position):
        """Continues after the revision up to which the last answer was complete, like the caches of Kubernetes."""
        start = max(position, self.complete.get(key, 0)) if position else 0
        now = self.kv.Range(pb.RangeRequest(key=b"/", range_end=b"0", limit=1), timeout=2).header.revision
        asked = pb.WatchCreateRequest(
            key=f"/{key}/".encode(),
            range_end=f"/{key}0".encode(),
            start_revision=start + 1,
            progress_notify=True,
        )
        ended = threading.Event()

        def requests():
            yield pb.WatchRequest(create_request=asked)
            while not ended.wait(0.1):  # ask up to which revision the watch is complete
                yield pb.WatchRequest(progress_request=pb.WatchProgressRequest())

        changes, stream = [], self.watches.Watch(requests(), timeout=4)
        for answer in stream:
            if answer.canceled:
                raise RuntimeError(answer.cancel_reason)
            changes += [[each.kv.mod_revision, json.loads(each.kv.value)] for each in answer.events]
            if not answer.created and not answer.events and answer.header.revision >= now:
                break  # the watch is complete up to this revision
        ended.set()
        stream.cancel()
        self.complete[key] = answer.header.revision
        return changes

    @sunder.always
    def past(self):
        """The data of a revision never changes."""
        newest = everything(self.kv)
        again = everything(self.kv, self.revision) if hasattr(self, "revision") else newest
        facts = {self.revision: content(again)} if again is not newest else {}
        self.revision = newest.header.revision
        return facts | {self.revision: content(newest)}


def store(kv, name, value, lease=0):
    """Stores a value. Fails if another client changes the key at the same time."""
    key = name.encode()
    found = kv.Range(pb.RangeRequest(key=key), timeout=2).kvs
    unchanged = pb.Compare(target=MOD, key=key, mod_revision=found[0].mod_revision if found else 0)
    put = pb.PutRequest(key=key, value=json.dumps(value).encode(), lease=lease)
    change = pb.TxnRequest(
        compare=[unchanged],
        success=[pb.RequestOp(request_put=put)],
        failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))],
    )
    if not kv.Txn(change, timeout=2).succeeded:
        raise Refused


def everything(kv, revision=0):
    """Lists all keys as they were at this revision. 0 means the newest revision."""
    return kv.Range(pb.RangeRequest(key=b"/", range_end=b"0", revision=revision), timeout=2)


def content(answer):
    return {each.key.decode(): each.mod_revision for each in answer.kvs}
