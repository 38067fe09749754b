"""Finds the messages of the built-in store in a capture."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from sunder.harness.explain.life.dynamo.change_log import decode, encode_key
from sunder.harness.explain.life.replica_lanes import Moment, Record, Trail
from sunder.history.capture import Event
from sunder.store import messages
from sunder.store.messages import Message


class Sent(NamedTuple):
    place: int
    """Its index in the capture."""
    event: Event
    message: Message


def list_messages(events: Sequence[Event], places: range, part: bytes = b"") -> Iterator[Sent]:
    """Yields the messages that contain these bytes."""
    for at in places:
        if (event := events[at]).kind == "tcp" and part in event.content:
            with suppress(msgspec.DecodeError, RecursionError, ValueError):
                yield Sent(at, event, messages.decode(event.content))


def list_records(message: Message, key: bytes) -> list[Record]:
    """Returns the records of a key that a message asks its receiver to store."""
    pairs = message.items if isinstance(message, messages.EntriesDone | messages.Repair) else ()
    if isinstance(message, messages.Write):
        pairs = ((message.key, message.record),)
    return [decode(record) for of, record in pairs if of == key]


def list_moments(events: Sequence[Event], key: bytes) -> Iterator[Moment]:
    """Yields a moment for each message with a record of the key."""
    for at, event, message in list_messages(events, range(len(events)), key):
        for record in list_records(message, key)[:1]:
            name = type(message).__name__
            yield Moment(event.at_ns, event.node, "message", record, at, message=name, target=event.target)


def carries(trail: Trail, message: Message) -> bool:
    return any(map(trail.has, list_records(message, encode_key(trail.graph.key))))
