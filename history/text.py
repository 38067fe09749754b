"""A short text form of histories for tests and documentation, with one event per line.

    process type f [value] [key=...] [node=...] [any=...]

Values are JSON without spaces. `key`, `node`, `error` and `error_class` set the event's fields with these names. All
other names become entries of `meta`.
"""

from typing import Any

import msgspec

from sunder.history.history import History
from sunder.history.op import Header, Op

_FIELDS = ("key", "node", "error", "error_class")


def _value(text: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text


def parse(text: str, header: Header | None = None) -> History:
    """Reads the text form. Skips blank lines and lines that begin with `#`. The text has no times, so events are placed
    1 ms apart.

    >>> h = parse("0 invoke put 1 key=x context=[]")
    >>> h.events[0].key, h.events[0].value, h.events[0].meta
    ('x', 1, {'context': []})
    """
    ops: list[Op] = []
    for line in text.splitlines():
        words: list[Any] = line.split()
        if not words or words[0].startswith("#"):
            continue
        process, kind, f, *rest = words
        value: Any = None
        named: dict[str, Any] = {}
        for word in rest:
            name, equals, tail = word.partition("=")
            if equals and name.isidentifier():
                named[name] = tail if name == "error" and tail.isdigit() else _value(tail)
            else:
                value = _value(word)
        fields = {name: named.pop(name) for name in _FIELDS if name in named}
        client = int(process) if process.isdigit() else process
        ops.append(Op(client, kind, f, value=value, meta=named, time=len(ops) * 1_000_000, **fields))
    return History(header or Header(), ops)
