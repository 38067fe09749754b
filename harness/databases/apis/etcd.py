"""The operations of etcd's gRPC API on keys and leases."""

from functools import cache
from typing import Literal, TypedDict

import sunder

MESSAGES = {
    "Header": "3 revision int64",
    "Entry": "1 key string, 2 create_revision int64, 3 mod_revision int64, 4 version int64, 5 value string, 6 lease int64",
    "Range": "1 key string, 2 range_end string, 3 limit int64, 4 revision int64, 5 sort_order int32, 6 sort_target int32, "
    "8 keys_only bool, 9 count_only bool, 10 min_mod_revision int64, 11 max_mod_revision int64",
    "RangeAnswer": "1 header Header, 2 kvs Entry*, 3 more bool, 4 count int64",
    "Put": "1 key string, 2 value string, 3 lease int64, 4 prev_kv bool, 5 keeps_value bool, 6 keeps_lease bool",
    "PutAnswer": "1 header Header, 2 prev_kv Entry",
    "DeleteRange": "1 key string, 2 range_end string, 3 prev_kv bool",
    "DeleteRangeAnswer": "1 header Header, 2 deleted int64, 3 prev_kvs Entry*",
    "Compare": "1 result int32, 2 target int32, 3 key string, 4 version int64, 6 mod_revision int64",
    "Step": "1 get Range, 2 put Put, 3 delete DeleteRange",
    "StepAnswer": "1 get RangeAnswer, 2 put PutAnswer, 3 delete DeleteRangeAnswer",
    "Txn": "1 compare Compare*, 2 success Step*, 3 failure Step*",
    "TxnAnswer": "1 header Header, 2 succeeded bool, 3 responses StepAnswer*",
    "LeaseGrant": "1 TTL int64",
    "LeaseGrantAnswer": "2 ID int64, 3 TTL int64",
    "LeaseRevoke": "1 ID int64",
    "LeaseRevokeAnswer": "",
    "HashKVAnswer": "1 header Header, 2 hash uint32, 3 compact_revision int64",
}
"""The protobuf messages: the number, name and type of each field that the client uses. `*` marks a list."""

ANSWERS = ("INVALID_ARGUMENT", "NOT_FOUND", "UNIMPLEMENTED")
"""The errors that depend only on the request and the data. They are compared like any other answer."""

MOD_REVISION = 2
"""Makes a transaction compare the revision of a key's last change. By default, it compares the key's version."""

DAY_SECONDS = 86_400

Revision = sunder.earlier("revision")
ModRevision = sunder.earlier("mod_revision", of=("create", "get_all"))
Lease = sunder.earlier("ID", of="grant_lease")


class OfKey(TypedDict):
    key: sunder.KEY


class OfChange(OfKey, total=False):
    prev_kv: bool


class OfEntry(OfChange):
    value: sunder.VALUE


class Condition(OfKey):
    result: Literal[0, 1, 2, 3]
    version: Literal[0, 1, 2]


Step = (
    TypedDict("Get", {"get": OfKey})
    | TypedDict("Put", {"put": OfEntry})
    | TypedDict("Delete", {"delete": OfChange})
)


@cache
def build_messages():
    """Returns the class of each message."""
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    file, field = descriptor_pb2.FileDescriptorProto(name="etcd"), descriptor_pb2.FieldDescriptorProto
    for name, fields in MESSAGES.items():
        message = file.message_type.add(name=name)
        for number, title, kind in (each.split() for each in fields.split(",") if each):
            label = field.LABEL_REPEATED if kind.endswith("*") else field.LABEL_OPTIONAL
            typed = {"type": f"TYPE_{kind.upper()}"} if kind.islower() else {"type_name": kind.rstrip("*")}
            message.field.add(name=title, number=int(number), label=label, **typed)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in MESSAGES}


class EtcdApi(sunder.Client):
    """A client for any server with etcd's gRPC API. It needs the Python packages grpcio and protobuf."""

    port = 2379
    timeout_seconds = 2.0  # longer than an election
    channel = None
    accepted = {
        "*_revision has the rule rank": "all keys share one counter of revisions",
        "*.header.revision has the rule rank or equality or sign": "a call that writes nothing shows the revision of other writers",
        "put.header.revision has the rule rank": "each put gets the next revision",
        "*.ID has the rule equality": "each node makes up the ids of leases",
        "*.lease has the rule equality": "each node makes up the ids of leases",
        "get* fails: *required revision has been compacted": "maintenance discards old revisions",
        "grant_lease changes no read": "a lease shows only when a key gets it",
        "take.succeeded is always true": "its transaction compares nothing",
    }

    def open(self, node):
        self.node = node
        self.connect()

    def connect(self):
        import grpc

        options = [
            ("grpc.enable_retries", 0),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.enable_http_proxy", 0),
        ]
        self.channel = grpc.insecure_channel(f"{self.node.address}:{self.node.port}", options)
        grpc.channel_ready_future(self.channel).result(self.timeout_seconds)

    def send_message(self, service, method, **fields):
        import grpc
        from google.protobuf import json_format

        if self.channel is None:
            self.connect()
        request, answer = build_messages()[method], build_messages()[f"{method}Answer"]
        call = self.channel.unary_unary(
            f"/etcdserverpb.{service}/{method}", request.SerializeToString, answer.FromString
        )
        try:
            found = call(json_format.ParseDict(fields, request()), timeout=self.timeout_seconds)
        except grpc.RpcError as problem:
            if problem.code().name in ANSWERS:
                return {"error": problem.details()}
            if problem.code().name == "OUT_OF_RANGE":  # an administrator has compacted the revision
                raise sunder.Definite(problem.details()) from None
            raise RuntimeError(f"{problem.details()} ({problem.code().name})") from None
        return json_format.MessageToDict(found, preserving_proto_field_name=True)

    @sunder.operation(reads=True)
    def get(self, key, revision: Revision = None):
        return self.send_message("KV", "Range", key=key, revision=revision)

    @sunder.operation(reads=True)
    def get_all(self, namespace):
        return self.send_message("KV", "Range", key=namespace, range_end=end_of(namespace))

    @sunder.operation(reads=True, limit=[1, 2, -1], sort_order=[1, 2], sort_target=[0, 2, 3, 4])
    def get_page(
        self,
        namespace,
        start: sunder.KEY | sunder.NAMESPACE,
        limit=None,
        revision: Revision = None,
        sort_order=None,
        sort_target=None,
        keys_only: bool = False,
        count_only: bool = False,
        min_mod_revision: ModRevision = None,
        max_mod_revision: ModRevision = None,
    ):
        fields = {name: each for name, each in locals().items() if name not in ("self", "namespace", "start")}
        return self.send_message("KV", "Range", key=start, range_end=end_of(namespace), **fields)

    @sunder.operation(value=sunder.VALUE | Literal[""])
    def put(
        self,
        key,
        value,
        lease: Lease = None,
        prev_kv: bool = False,
        keeps_value: bool = False,
        keeps_lease: bool = False,
    ):
        fields = {name: each for name, each in locals().items() if name != "self"}
        return self.send_message("KV", "Put", **fields)

    @sunder.operation
    def delete_key(self, key, prev_kv: bool = False):
        return self.send_message("KV", "DeleteRange", key=key, prev_kv=prev_kv)

    @sunder.operation
    def delete_range(self, namespace, start: sunder.KEY, prev_kv: bool = False):
        return self.send_message("KV", "DeleteRange", key=start, range_end=end_of(namespace), prev_kv=prev_kv)

    @sunder.operation
    def transact(self, compare: list[Condition], success: list[Step], failure: list[Step]):
        return self.send_message("KV", "Txn", compare=compare, success=success, failure=failure)

    # The usual transactions on one key. Random ones rarely have these forms, and some servers accept no others.

    @sunder.operation
    def create(self, key, value, lease: Lease = None, prev_kv: bool = False):
        put = {"key": key, "value": value, "lease": lease, "prev_kv": prev_kv}
        return self.change_revision(key, 0, {"put": put}, [])

    @sunder.operation
    def update(self, key, value, revision: ModRevision, lease: Lease = None, prev_kv: bool = False):
        put = {"key": key, "value": value, "lease": lease, "prev_kv": prev_kv}
        return self.change_revision(key, revision, {"put": put}, [{"get": {"key": key}}])

    @sunder.operation
    def delete_unchanged(self, key, revision: ModRevision, prev_kv: bool = False):
        delete = {"key": key, "prev_kv": prev_kv}
        return self.change_revision(key, revision, {"delete": delete}, [{"get": {"key": key}}])

    @sunder.operation
    def take(self, key, prev_kv: bool = False):
        return self.transact([], [{"get": {"key": key}}, {"delete": {"key": key, "prev_kv": prev_kv}}], [])

    def change_revision(self, key, revision, step, otherwise):
        return self.transact(
            [{"key": key, "target": MOD_REVISION, "mod_revision": revision}], [step], otherwise
        )

    @sunder.operation
    def grant_lease(self):
        return self.send_message("Lease", "LeaseGrant", TTL=DAY_SECONDS)

    @sunder.operation
    def revoke_lease(self, lease: Lease):
        return self.send_message("Lease", "LeaseRevoke", ID=lease)


def end_of(prefix):
    """Returns the first key after all keys with this prefix."""
    return prefix[:-1] + chr(ord(prefix[-1]) + 1)
