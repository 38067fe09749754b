"""Shows two bugs of Weaviate without sunder: `python weaviate_alone.py FOLDER`, where FOLDER contains `weaviate`.

Starts three nodes on this machine. All reads and writes use QUORUM, so two of the three nodes confirm each write.
With `calm` as the second argument, no node freezes, so only the bug with changed objects appears.
"""

import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import uuid

import requests

KEYS = 20
QUORUM = {"consistency_level": "QUORUM"}
NAMES = ["n0", "n1", "n2"]
folder = tempfile.mkdtemp(prefix="weaviate-")
running = {}


def url(node):
    return f"http://127.0.0.1:{18080 + node}/v1/"


def start(node):
    settings = {
        "PERSISTENCE_DATA_PATH": f"{folder}/{node}",
        "AUTHENTICATION_ANONYMOUS_ACCESS_ENABLED": "true",
        "DEFAULT_VECTORIZER_MODULE": "none",
        "DISABLE_TELEMETRY": "true",
        "CLUSTER_IN_LOCALHOST": "true",
        "CLUSTER_HOSTNAME": NAMES[node],
        "CLUSTER_ADVERTISE_ADDR": "127.0.0.1",
        "CLUSTER_BIND_ADDR": "127.0.0.1",
        "CLUSTER_GOSSIP_BIND_PORT": 17100 + 2 * node,
        "CLUSTER_DATA_BIND_PORT": 17101 + 2 * node,
        "CLUSTER_JOIN": ",".join(f"127.0.0.1:{17100 + 2 * each}" for each in range(3)),
        "RAFT_PORT": 18300 + 2 * node,
        "RAFT_INTERNAL_RPC_PORT": 18301 + 2 * node,
        "RAFT_JOIN": ",".join(f"{name}:{18300 + 2 * each}" for each, name in enumerate(NAMES)),
        "RAFT_BOOTSTRAP_EXPECT": 3,
        "GRPC_PORT": 15051 + node,
        "GO_PROFILING_PORT": 16060 + node,
        "LOG_LEVEL": "error",
    }
    command = [
        f"{sys.argv[1]}/weaviate",
        "--scheme",
        "http",
        "--host",
        "127.0.0.1",
        "--port",
        str(18080 + node),
    ]
    given = {name: str(value) for name, value in settings.items()}
    with open(f"{folder}/{node}.log", "a") as log:
        running[node] = subprocess.Popen(command, env=os.environ | given, stdout=log, stderr=log)


def wait_for(*nodes):
    for node in nodes:
        for _ in range(600):
            try:
                if requests.get(url(node) + ".well-known/ready", timeout=1).ok:
                    break
            except requests.RequestException:
                pass
            time.sleep(0.1)
        else:
            sys.exit(f"node {node} is not ready, see {folder}/{node}.log")


def kill(node):
    running[node].kill()
    running[node].wait()


def identity(key):
    return str(uuid.uuid5(uuid.NAMESPACE_OID, str(key)))


def replace(node, key, **properties):
    content = {"class": "Values", "id": identity(key), "properties": properties}
    answer = requests.post(
        url(node) + "batch/objects", params=QUORUM, json={"objects": [content]}, timeout=30
    )
    answer.raise_for_status()
    assert not answer.json()[0]["result"].get("errors"), answer.text


def patch(node, key, **properties):
    content = {"class": "Values", "id": identity(key), "properties": properties}
    path = f"objects/Values/{identity(key)}"
    requests.patch(url(node) + path, params=QUORUM, json=content, timeout=30).raise_for_status()


def read(node, key, level="QUORUM"):
    path = f"objects/Values/{identity(key)}"
    answer = requests.get(url(node) + path, params={"consistency_level": level}, timeout=30)
    return answer.json()["properties"] if answer.ok else answer.text


def roles():
    """Returns the leader of the schema, and the two other nodes. Writes may need the leader, so kill it last."""
    nodes = requests.get(url(0) + "cluster/statistics", timeout=30).json()["statistics"]
    leader = next(NAMES.index(each["name"]) for each in nodes if each["raft"]["state"] == "Leader")
    return leader, *(node for node in range(3) if node != leader)


def changed_objects(leader, killed):
    """A replica that has missed a change applies the next one to its old object, and then seems to be up to date."""
    for key in range(100, 100 + KEYS):
        replace(leader, key, a=1, b=1)
    kill(killed)
    for key in range(100, 100 + KEYS):
        patch(leader, key, a=2)
    start(killed)
    wait_for(killed)
    for key in range(100, 100 + KEYS):
        patch(leader, key, b=2)
    for level in ("QUORUM", "ALL"):
        found = {key: read(killed, key, level) for key in range(100, 100 + KEYS)}
        wrong = {key: each for key, each in found.items() if each != {"a": 2, "b": 2}}
        print(
            f"changed: a=2 and b=2 were confirmed for every key; {level} returns something else for",
            len(wrong),
            wrong,
        )


def replaced_objects(leader, frozen, killed):
    """A replica that was frozen applies the missed writes later: in any order, and even over newer writes."""
    for key in range(KEYS):
        replace(leader, key, a=0)
    if "calm" not in sys.argv:
        os.kill(running[frozen].pid, signal.SIGSTOP)
    for value in range(1, 9):
        for key in range(KEYS):
            replace(leader, key, a=value)  # the other two nodes confirm it
    kill(killed)
    last = [threading.Thread(target=replace, args=(leader, key), kwargs={"a": 9}) for key in range(KEYS)]
    for thread in last:
        thread.start()
    time.sleep(0.5)
    os.kill(running[frozen].pid, signal.SIGCONT)
    for thread in last:
        thread.join()  # the leader and the node that was frozen confirm the write
    start(killed)
    wait_for(frozen, killed)
    time.sleep(2)
    kill(leader)
    time.sleep(1)
    found = {key: read(frozen, key) for key in range(KEYS)}
    wrong = {key: each for key, each in found.items() if each != {"a": 9}}
    print("replaced: a=9 was confirmed for every key; QUORUM returns something else for", len(wrong), wrong)


try:
    for node in range(3):
        start(node)
    wait_for(0, 1, 2)
    collection = {
        "class": "Values",
        "vectorizer": "none",
        "properties": [{"name": name, "dataType": ["int"]} for name in "ab"],
        "replicationConfig": {"factor": 3, "asyncEnabled": False, "deletionStrategy": "TimeBasedResolution"},
        "shardingConfig": {"desiredCount": 1},
    }
    requests.post(url(0) + "schema", json=collection, timeout=30).raise_for_status()
    time.sleep(1)
    leader, second, third = roles()
    # Before a change, Weaviate reads the object from two of its three replicas, and repairs them. This hides the
    # bug if the killed node is one of these two. They are always the same, so kill each follower once.
    changed_objects(leader, second)
    changed_objects(leader, third)
    replaced_objects(*roles())
finally:
    for each in running.values():
        each.kill()
