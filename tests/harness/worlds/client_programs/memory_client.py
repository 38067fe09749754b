"""A client program whose database is in its own memory. Its arguments are further fields of its first line, as JSON."""

import json
import os
import sys
from collections import defaultdict
from itertools import count

values, lists, numbers = {}, defaultdict(list), count(1)
money = defaultdict(lambda: 100)
opened = {}


def write(key, value):
    values[key] = value
    lists[key].append([next(numbers), value])


def txn(steps):
    for step in steps:
        f, key, value = step
        if f == "r":
            step[2] = values.get(key)
        else:
            values[key] = value if f == "w" else [*values.get(key, ()), value]
    return steps


def transfer(source, target, amount):
    if money[source] < amount:
        return False
    money[source] -= amount
    money[target] += amount
    return True


def acquire(key):
    if values.get(key):
        return False
    values[key] = next(numbers)
    return values[key]


OPERATIONS = {
    "read": lambda key: values.get(key),  # noqa: PLW0108  the argument needs its name
    "write": write,
    "cas": lambda key, old, new: values.get(key) == old and not write(key, new),
    "add": lambda key, amount: write(key, values.get(key, 0) + amount),
    "txn": txn,
    "insert": lambda key, value: key not in values and not write(key, value),
    "transfer": transfer,
    "balances": lambda accounts: {each: money[each] for each in accounts},
    "enqueue": lambda key, message: lists[key].append(message),
    "dequeue": lambda key: lists[key].pop(0) if lists[key] else None,
    "send": lambda partition, record: lists[partition].append(record) or len(lists[partition]) - 1,
    "poll": lambda offsets: [[p, *each] for p, at in offsets.items() for each in [*enumerate(lists[p])][at:]],
    "acquire": acquire,
    "release": lambda key, token: write(key, None),
    "watch": lambda key, position: [each for each in lists[key] if each[0] > position],
    "generate": lambda: next(numbers),
}


def answer(f, fields):
    """Tests choose special answers by the key."""
    key = str(fields.get("key"))
    if f in ("open", "close"):
        opened.update(fields)
        return {"type": "ok"}
    if key.startswith("{"):
        return json.loads(key)
    if key == "crash":
        sys.exit("panic: at the disco")
    if key == "chatter":
        print("connected!", flush=True)
    special = {"pid": os.getpid(), "opened": json.dumps(opened), "echo": json.dumps({"f": f, **fields})}
    return {"type": "ok", "value": special[key] if key in special else OPERATIONS[f](**fields)}


print(json.dumps({"operations": [*OPERATIONS], **json.loads("".join(sys.argv[1:]) or "{}")}), flush=True)
for line in sys.stdin:
    request = json.loads(line)
    print(json.dumps({"id": request.pop("id"), **answer(request.pop("f"), request)}), flush=True)
