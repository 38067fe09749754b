"""A member of etcd loses power after it has received a snapshot, and returns without the keys of this snapshot.

    sudo unshare --mount --net python etcd_power_loss.py PATH_OF_ETCD [--tries 5] [--delay 1] [--sync]

Three members run on loopback. The member c has its data on an ext4 image with default options. A copy of the image of a
mounted file system is its disk after a power loss. This needs loop devices, `mkfs.ext4` and `ip`.
"""

import argparse
import base64
import json
import os
import signal
import subprocess
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

NAMES = "abc"
PEERS = {name: f"http://127.0.0.1:{23800 + i}" for i, name in enumerate(NAMES)}
CLIENTS = {name: f"http://127.0.0.1:{23700 + i}" for i, name in enumerate(NAMES)}
OLD_KEYS = 20

parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
parser.add_argument("etcd")
parser.add_argument("--tries", type=int, default=1)
parser.add_argument("--delay", type=float, default=0, help="seconds between the snapshot and the power loss")
parser.add_argument(
    "--sync", action="store_true", help="sync the folder before the power loss, as a fix would"
)
parser.add_argument(
    "--defaults", action="store_true", help="keep 5000 entries for slow members, and write more"
)
options = parser.parse_args()


def run(*words):
    subprocess.run(words, check=True)


@contextmanager
def mount(image, folder):
    run("mount", "-o", "loop", image, folder)
    try:
        yield
    finally:
        run("umount", folder)


@contextmanager
def member(name, folder):
    cluster = ",".join(f"{each}={url}" for each, url in PEERS.items())
    flags = [
        *("--name", name, "--data-dir", folder / name / "data", "--initial-cluster", cluster),
        *("--listen-peer-urls", PEERS[name], "--initial-advertise-peer-urls", PEERS[name]),
        *("--listen-client-urls", CLIENTS[name], "--advertise-client-urls", CLIENTS[name]),
    ]
    if not options.defaults:
        flags += ["--snapshot-count", "100", "--snapshot-catchup-entries", "10"]
    with (folder / f"{name}.log").open("w") as log:
        process = subprocess.Popen([options.etcd, *flags], stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def wait_for_line(log, text):
    """Returns the first line of the log that contains the text."""
    end = time.monotonic() + 30
    while time.monotonic() < end:
        for line in log.read_text().splitlines():
            if text in line:
                return line
        time.sleep(0.01)
    raise TimeoutError(f"{log.name} does not say {text!r}. It ends with:\n{log.read_text()[-2000:]}")


def ask(name, path, **fields):
    """Sends a request, and repeats it while the member does not serve."""
    body = json.dumps(
        {field: base64.b64encode(text.encode()).decode() for field, text in fields.items()}
    ).encode()
    end = time.monotonic() + 30
    while True:
        try:
            with urllib.request.urlopen(f"{CLIENTS[name]}/v3/{path}", body, timeout=3) as answer:
                return json.load(answer)
        except OSError:
            if time.monotonic() > end:
                raise
            time.sleep(0.2)


def put(number):
    ask("a", "kv/put", key=f"key-{number}", value="value")


def read(name):
    """Returns the number of keys and the revision, from a linearizable read."""
    answer = ask(name, "kv/range", key="\0", range_end="\0")
    return int(answer.get("count", 0)), int(answer["header"]["revision"])


def lag_and_lose_power(folder):
    """Lets c miss writes and receive a snapshot. Then copies its disk."""
    with member("c", folder) as c:
        for number in range(OLD_KEYS):
            put(number)
            read("c")
            time.sleep(0.05)  # Several commits leave free pages in the database, as any real use does.
        c.terminate()
        c.wait()
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(put, range(OLD_KEYS, 5500 if options.defaults else 300)))
    with member("c", folder) as c:
        wait_for_line(folder / "c.log", "closed old backend file")
        time.sleep(options.delay)
        c.send_signal(signal.SIGSTOP)
        os.waitpid(c.pid, os.WUNTRACED)
        if options.sync:
            run("sync", folder / "c/data/member/snap")
        run("cp", folder / "disk", folder / "crashed")


def loses_keys(folder):
    run("truncate", "--size=512M", folder / "disk")
    run("mkfs.ext4", "-q", folder / "disk")
    (folder / "c").mkdir()
    with ExitStack() as stack:
        for name in "ab":
            stack.enter_context(member(name, folder))
        with mount(folder / "disk", folder / "c"):
            lag_and_lose_power(folder)
        stack.enter_context(mount(folder / "crashed", folder / "c"))
        print("files of c:", *sorted(os.listdir(folder / "c/data/member/snap")))
        stack.enter_context(member("c", folder))
        states = {name: read(name) for name in NAMES}
        print("keys and revision:", states)
        line = json.loads(wait_for_line(folder / "c.log", ' snapshot backend"'))
        print("c says:", *(line.get(field) for field in ("msg", "consistent-index", "snapshot-index")))
        return states["c"] != states["a"]


run("ip", "link", "set", "lo", "up")
losses = 0
for _ in range(options.tries):
    with tempfile.TemporaryDirectory(dir="/dev/shm") as temporary:
        losses += loses_keys(Path(temporary))
print(f"c lost keys in {losses} of {options.tries} tries")
