"""The messages between nodes, encoded as msgpack arrays. A reply carries the `id` of its request.

`gc=False` excludes messages from Python's garbage collector, which saves time. This is safe, because messages
contain no reference cycles.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

Era = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]
"""A counter, for example a token range's era (store/eras.py) or a version of the ring."""
Beat = Annotated[int, msgspec.Meta(ge=0, lt=1 << 53)]
"""A generation number or heartbeat number of a node (store/gossip.py)."""
Index = Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]
Bits = Annotated[int, msgspec.Meta(ge=0, le=64)]
Gaps = tuple[Annotated[int, msgspec.Meta(ge=0)], ...]
"""Ascending numbers, encoded as the gaps between them (`exchange.gaps`)."""


class Base(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message between nodes."""


class Question(Base, frozen=True):
    id: int


class Answer(Base, frozen=True):
    id: int
    """The id of the question."""


class ExchangeQuestion(Question, frozen=True):
    """A question that one replica asks another during anti-entropy (store/exchange.py)."""


class ExchangeAnswer(Answer, frozen=True):
    """The answer to an `ExchangeQuestion`."""


class Write(Question, frozen=True, tag=1):
    """Asks a replica to merge and store a record, and to answer once it is durable.

    If `hint_for` names a primary replica, the receiver stores the record as a hint for that node. `era` is the
    sender's era of the key's token range (store/eras.py).
    """

    key: bytes
    record: bytes
    hint_for: str
    era: Era
    ring: Era = 0
    """The sender's version of the ring (store/ring.py)."""


class WriteDone(Answer, frozen=True, tag=2):
    """Confirms that the record is durable."""

    full: bool = False
    """Whether the key has reached the limit for siblings, so that clients can't add more."""


class Read(Question, frozen=True, tag=3):
    key: bytes
    era: Era
    ring: Era = 0


class ReadDone(Answer, frozen=True, tag=4):
    """Answers `Read` with the encoded record, which is empty if the node has none."""

    record: bytes


class Request(msgspec.Struct, frozen=True):
    """One parsed request. `headers` contains only the headers that the API uses. Their names are in lower case."""

    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes
    keep_alive: bool = True


class Forward(Question, frozen=True, tag=5):
    """Passes a client's write on to a primary replica."""

    request: Request


class ForwardDone(Answer, frozen=True, tag=6):
    response: bytes


class Gossip(Base, frozen=True, tag=7):
    """Sends the (generation, heartbeat) of each node that the sender knows. `answer` asks the receiver to reply
    with its own view."""

    heartbeats: dict[str, tuple[Beat, Beat]]
    answer: bool
    ring: Era = 0
    """The sender's version of the ring."""


class RingState(Base, frozen=True, tag=30):
    """Contains the sender's ring (store/ring.py). The receiver adopts this ring if its own is older."""

    state: bytes


class RingProgress(Base, frozen=True, tag=31):
    """Reports that the sender has stored this version of the ring. `done` says whether it has also finished its
    work in this phase. If not, `waits` says what it is waiting for."""

    version: Era
    done: bool
    waits: str


class RingAsk(Base, frozen=True, tag=32):
    """Asks for the receiver's ring, which is newer than the sender's."""


class Ping(Question, frozen=True, tag=50):
    """Checks whether a node answers."""


class Pong(Answer, frozen=True, tag=51): ...


class Roots(ExchangeQuestion, frozen=True, tag=20):
    """Sends the Merkle roots of some token ranges, 8 bytes each, and asks which ones differ."""

    version: int
    """Version of the hashes (store/merkle.py)."""
    ranges: tuple[int, ...]
    roots: bytes


class RootsDone(ExchangeAnswer, frozen=True, tag=21):
    """Answers `Roots`. `differing` contains (token range, tree depth, number of keys) for each range that differs.
    `busy` lists the ranges whose tree is not built yet."""

    version: int
    differing: tuple[tuple[int, int, int], ...] = ()
    busy: tuple[int, ...] = ()


class Compare(ExchangeQuestion, frozen=True, tag=22):
    """Sends hashes of tree nodes and asks which ones differ.

    `nodes` are tree nodes at level `depth`. The hashes belong to their descendants, `bits` levels further down. Only a
    part of each hash is sent, starting at bit `shift`.
    """

    token_range: int
    depth: Bits
    bits: Bits
    shift: Bits
    nodes: Gaps
    hashes: bytes


class CompareDone(ExchangeAnswer, frozen=True, tag=23):
    """Answers `Compare` with the positions of the hashes that differ, or None if the trees can't be compared."""

    differing: Gaps | None


class Entries(ExchangeQuestion, frozen=True, tag=24):
    """Lists the sender's entries in some tree nodes. `counts` contains the number of entries in each tree node.
    `digests` contains four bytes of each entry's hash, starting at bit `shift`."""

    token_range: int
    depth: Bits
    shift: Bits
    nodes: Gaps
    counts: tuple[Index, ...]
    digests: bytes
    era: Era


class More(ExchangeQuestion, frozen=True, tag=25):
    """Asks for the next page of the answer to an `Entries` message. `session` is the id of that message."""

    session: int


class EntriesDone(ExchangeAnswer, frozen=True, tag=26):
    """Answers `Entries` and `More`.

    `wanted` contains the positions of the requesting node's entries that the answering node lacks. `items` contains
    (key, record) pairs that the requesting node lacks. `left` is the number of pairs that will follow, or -1 if the
    request can't be answered.
    """

    wanted: Gaps
    items: tuple[tuple[bytes, bytes], ...]
    left: int
    era: Era = 0


class Repair(ExchangeQuestion, frozen=True, tag=27):
    """Asks a replica to merge and store (key, record) pairs of one token range. It answers once they are durable."""

    items: tuple[tuple[bytes, bytes], ...]
    era: Era


class RepairDone(ExchangeAnswer, frozen=True, tag=28):
    """Answers `Repair`.

    `era` is 0 if the repair succeeded. If the node is already in a later era, it refuses the repair, and `era`
    is that later era.
    """

    era: Era = 0


ExchangeRequest = Roots | Compare | Entries | More | Repair
ExchangeReply = RootsDone | CompareDone | EntriesDone | RepairDone


class Refused(Question, frozen=True, tag=40):
    """Sends back a `Write` that was refused because it comes from an earlier era. `era` is the current era
    of the node that refused it."""

    key: bytes
    record: bytes
    hint_for: str
    era: Era
    ring: Era = 0


class ReapAsk(Question, frozen=True, tag=41):
    """Asks a node to enter a new era of a token range, and to agree to the removal of some tombstones.

    `entries` are (key, record) pairs. A node agrees if it has no other version of the key and no unfinished write
    of it. `ring` is the sender's version of the ring.
    """

    token_range: Index
    era: Era
    entries: tuple[tuple[bytes, bytes], ...]
    ring: int


class ReapAnswer(Answer, frozen=True, tag=42):
    """Answers `ReapAsk`. `agreed` contains the indexes of the entries that may be removed. `era` is the answering
    node's current era.
    """

    era: Era
    agreed: tuple[Index, ...]


class Reap(Base, frozen=True, tag=43):
    """Tells a node to remove keys, after all nodes have agreed. The node removes a key only if it still has
    exactly this record."""

    token_range: Index
    era: Era
    entries: tuple[tuple[bytes, bytes], ...]


RequestMessage = Write | WriteDone | Refused | Read | ReadDone | Forward | ForwardDone
ReapMessage = ReapAsk | ReapAnswer | Reap
PeerMessage = Gossip | Ping | Pong | RingState | RingProgress | RingAsk
Message = RequestMessage | ReapMessage | PeerMessage | ExchangeRequest | ExchangeReply

encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(Message).decode
"""Decodes a message. Raises msgspec.DecodeError if the bytes are not a Message."""
