"""Three bugs of etcd 3.7, on three local nodes.

python etcd_alone.py PATH_OF_ETCD refused     # a refused change of a member takes effect after a restart
python etcd_alone.py PATH_OF_ETCD crash       # one transaction stops all members for good
python etcd_alone.py PATH_OF_ETCD silent      # a silent connection keeps a member from stopping
"""

import json
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

ETCD, BUG = sys.argv[1:3]
NAMES = "abc"
PEERS = {name: f"http://127.0.0.1:{23800 + i}" for i, name in enumerate(NAMES)}
CLIENTS = {name: f"http://127.0.0.1:{23700 + i}" for i, name in enumerate(NAMES)}
folder = tempfile.mkdtemp()
running = {}


def start(*names):
    cluster = ",".join(f"{name}={url}" for name, url in PEERS.items())
    for name in names:
        words = f"--name {name} --data-dir {folder}/{name} --initial-cluster {cluster} --log-level error"
        peer = f"--listen-peer-urls {PEERS[name]} --initial-advertise-peer-urls {PEERS[name]}"
        client = f"--listen-client-urls {CLIENTS[name]} --advertise-client-urls {CLIENTS[name]}"
        # A member that lacks more than 10 entries needs a snapshot. By default, this happens after 5000 entries.
        few = "--snapshot-count 100 --snapshot-catchup-entries 10" if BUG == "refused" else ""
        command = [ETCD, *words.split(), *peer.split(), *client.split(), *few.split()]
        running[name] = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    end = time.monotonic() + 15
    while any("error" in ask(name, "kv/range", {"key": "YQ=="}) for name in names):
        if time.monotonic() > end:
            return False
        time.sleep(0.2)
    return True


def stop(*names):
    for name in names:
        running[name].terminate()
        running[name].wait()


def ask(name, path, request):
    body = json.dumps(request).encode()
    try:
        with urllib.request.urlopen(f"{CLIENTS[name]}/v3/{path}", body, timeout=2) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as refusal:
        return {"error": json.load(refusal)["message"]}
    except OSError as problem:
        return {"error": str(problem)}


def addresses(name):
    members = ask(name, "cluster/member/list", {})["members"]
    return {each["name"]: each["peerURLs"][0] for each in sorted(members, key=lambda each: each["name"])}


def refused():
    member = {each["name"]: each["ID"] for each in ask("a", "cluster/member/list", {})["members"]}["c"]
    answer = ask("a", "cluster/member/update", {"ID": member, "peerURLs": [PEERS["b"]]})
    print("c gets the address of b:", answer["error"])
    print("a knows:", addresses("a"))
    for name in "abcab":
        stop(name)
        start(name)
        if name == "b":
            print("after a restart of a and b, a knows:", addresses("a"))
    stop("c")
    for _ in range(400):
        ask("a", "kv/put", {"key": "YQ==", "value": "YQ=="})
    print("c was down for 400 writes, and serves again:", start("c"))


def crash():
    ask("a", "kv/put", {"key": "Yg==", "value": "YQ=="})
    delete = {"request_delete_range": {"key": "YQ==", "range_end": "AA=="}}  # all keys from `a` on
    put = {"request_put": {"key": "Yg==", "ignore_value": True}}  # the key `b`, with its old value
    print("transaction:", ask("a", "kv/txn", {"success": [delete, put]}))
    time.sleep(5)
    print("running:", [name for name in NAMES if running[name].poll() is None])
    stop(*NAMES)
    print("serves after a restart:", start(*NAMES))


def silent():
    follower = next(name for name in NAMES if not is_leader(name))
    process, port = running[follower], 23700 + NAMES.index(follower)
    with socket.create_connection(("127.0.0.1", port)):
        time.sleep(1)
        process.terminate()
        time.sleep(60)
        print("60 s after SIGTERM, the member still runs:", process.poll() is None)
        print("it serves clients:", "error" not in ask(follower, "kv/range", {"key": "YQ=="}))
    began = time.monotonic()
    process.wait()
    print(f"it exits {time.monotonic() - began:.1f} s after the connection has closed")


def is_leader(name):
    status = ask(name, "maintenance/status", {})
    return status["leader"] == status["header"]["member_id"]


try:
    start(*NAMES)
    {"refused": refused, "crash": crash, "silent": silent}[BUG]()
finally:
    for each in running.values():
        each.kill()
        each.wait()
    shutil.rmtree(folder)
