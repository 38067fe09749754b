"""Messages that an attacker who has read the source can send to a node's peer port."""

from typing import Any

import msgspec

from sunder.store.config import Config
from sunder.store.server.peers import Hello, frame_content
from sunder.store.terms import terms_of


def hello(src: str, dst: str, names: str = "abc", **settings: Any) -> bytes:
    """Returns the greeting that the node `src` sends to `dst`. `names` are the members of its ring."""
    terms = terms_of(Config(node=src, peers=dict.fromkeys(names, ""), **settings))
    return frame_content(msgspec.msgpack.encode(Hello(src, dst, terms)))
