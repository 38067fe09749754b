"""The client of etcd reads a watch from the HTTP gateway: changes, deletes, progress notifications and compactions."""

import json
import socket
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import sunder
from sunder.harness.databases import etcd

PUT = {"kv": {"mod_revision": "8", "value": "NQ=="}}
DELETE = {"type": "DELETE", "kv": {"mod_revision": "9"}}


def follow(*results: dict[str, Any]) -> Iterator[list[Any]]:
    """Yields what a stream yields if the gateway sends these messages, and then closes the connection."""
    with socket.create_server(("127.0.0.1", 0)) as server, closing(etcd.Client()) as client:
        client.node = sunder.Node("n1", *server.getsockname())
        watch = etcd.Watch(client, "k1", 7)
        with server.accept()[0] as gateway:
            lines = [json.dumps({"result": each}) + "\n" for each in ({"created": True}, *results)]
            chunks = "".join(f"{len(line):x}\r\n{line}\r\n" for line in lines)
            gateway.sendall(f"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}".encode())
            gateway.shutdown(socket.SHUT_WR)
            yield from filter(None, watch.follow(asks_progress=True))


def test_a_stream_yields_what_arrived_before_its_connection_broke() -> None:
    stream = follow({"events": [PUT, DELETE]}, {"header": {"revision": "12"}})
    changes = next(stream)
    assert changes == [[8, 5], [9, None], 12]
    assert isinstance(changes[-1], sunder.Position)
    with pytest.raises(ConnectionResetError):
        next(stream)


def test_after_a_compaction_a_stream_continues_with_the_compacted_revision_itself() -> None:
    with pytest.raises(sunder.Compacted) as refusal:
        next(follow({"canceled": True, "compact_revision": "20"}))
    assert refusal.value.position == 19
