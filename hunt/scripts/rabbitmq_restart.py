"""Shows without sunder how RabbitMQ 4.1.3 loses queues and messages when all nodes restart:

pip install pika
micromamba create -p $PWD/rabbitmq-4.1.3 -c conda-forge rabbitmq-server=4.1.3
python rabbitmq_restart.py $PWD/rabbitmq-4.1.3 crash      # or: orderly, new-queue
KHEPRI=1 python rabbitmq_restart.py $PWD/rabbitmq-4.1.3 crash    # the other metadata store loses nothing
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pika

RELEASE, HOW, ROUNDS = Path(sys.argv[1]).resolve(), sys.argv[2], int(sys.argv[3]) if len(sys.argv) > 3 else 3
LATER = (
    float(os.environ.get("LATER", "1.4")) if HOW == "orderly" else 0
)  # how much later the last node starts
PORTS = {"a": 26000, "b": 26001, "c": 26002}
QUEUES = 20
home = Path(tempfile.mkdtemp())
nodes = {}


def settings(name):
    return {
        **os.environ,
        "PATH": f"{RELEASE}/bin:{os.environ['PATH']}",
        "HOME": str(home),
        "RABBITMQ_NODENAME": f"{name}@localhost",
        "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
        "RABBITMQ_NODE_PORT": str(PORTS[name]),
        "RABBITMQ_DIST_PORT": str(PORTS[name] + 100),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": "26200",
        "RABBITMQ_MNESIA_BASE": str(home / name),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        "RABBITMQ_LOGS": "-",
        "RABBITMQ_PID_FILE": str(home / name / "pid"),
        "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"),
    }


def start(name):
    (home / name).mkdir(exist_ok=True)
    with (home / f"{name}.log").open("a") as log:
        nodes[name] = subprocess.Popen(
            [RELEASE / "lib/rabbitmq/sbin/rabbitmq-server"],
            cwd=home / name,
            env=settings(name),
            stdout=log,
            stderr=log,
            start_new_session=True,
        )


def stop(name, how=HOW):
    if how == "orderly":
        os.killpg(nodes[name].pid, signal.SIGTERM)
        nodes[name].wait(60)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(nodes[name].pid, signal.SIGKILL)
    nodes[name].wait()


def control(name, *words):
    program = RELEASE / "lib/rabbitmq/sbin/rabbitmqctl"
    done = subprocess.run(
        [program, "-q", *words], env=settings(name), stdout=subprocess.PIPE, text=True, check=True
    )
    return done.stdout


def channel(name):
    end = time.time() + 120
    while True:
        try:
            wanted = pika.ConnectionParameters("127.0.0.1", PORTS[name], heartbeat=0)
            opened = pika.BlockingConnection(wanted).channel()
            opened.confirm_delivery()
            return opened
        except pika.exceptions.AMQPError:
            if time.time() > end:
                raise
            time.sleep(0.3)


def older_node(attempt):
    """Node `a` stops. Clients declare queues and delete a user. Then the others stop, and all start again."""
    control("b", "add_user", f"mallory{attempt}", "secret")
    time.sleep(3)  # everything that happened until now is on the disks of all nodes
    stop("a")
    time.sleep(1)
    b = channel("b")
    for i in range(QUEUES):
        b.queue_declare(f"queue{attempt}.{i}", durable=True)
        b.basic_publish(
            "", f"queue{attempt}.{i}", b"hello", pika.BasicProperties(delivery_mode=2), mandatory=True
        )
    control("b", "delete_user", f"mallory{attempt}")
    time.sleep(5)
    stop("b")
    stop("c")

    start("a")
    start("b")
    time.sleep(LATER)
    start("c")
    for name in "abc":
        channel(name)
    b = channel("b")
    left = sum(
        b.queue_declare(f"queue{attempt}.{i}", durable=True).method.message_count for i in range(QUEUES)
    )
    users = "is back" if f"mallory{attempt}" in control("b", "list_users") else "is still deleted"
    print(f"{HOW} {attempt}: {left} of {QUEUES} messages are left, and the deleted user {users}", flush=True)


def new_queue(attempt):
    """A client declares a quorum queue and puts a message into it. Then all nodes die at once, and start again."""
    a = channel("a")
    a.queue_declare(f"queue{attempt}", durable=True, arguments={"x-queue-type": "quorum"})
    a.basic_publish("", f"queue{attempt}", b"hello", mandatory=True)
    for name in "abc":
        stop(name)
    for name in "abc":
        start(name)
    for name in "abc":
        channel(name)
    time.sleep(10)
    signal.alarm(20)
    try:
        print(f"{HOW} {attempt}: {channel('a').basic_get(f'queue{attempt}')[2]}", flush=True)
    except TimeoutError:
        print(f"{HOW} {attempt}: the queue does not answer for 20 s", flush=True)
    signal.alarm(0)


def late(*_):
    raise TimeoutError


TESTS = {"crash": older_node, "orderly": older_node, "new-queue": new_queue}
signal.signal(signal.SIGALRM, late)
(home / "rabbitmq.conf").write_text(
    "".join(
        f"cluster_formation.classic_config.nodes.{i} = {name}@localhost\n" for i, name in enumerate("abc", 1)
    )
)
cookie = home / ".erlang.cookie"
cookie.write_text("sunder")
cookie.chmod(0o600)
try:
    for name in "abc":
        start(name)
    for name in "abc":
        channel(name)
    if "KHEPRI" in os.environ:  # the other metadata store
        control("a", "enable_feature_flag", "--opt-in", "khepri_db")
    for attempt in range(ROUNDS):
        TESTS[HOW](attempt)
finally:
    for name in nodes:
        stop(name, "crash")
    time.sleep(1)
    subprocess.run([RELEASE / "bin/epmd", "-port", "26200", "-kill"], check=False, stdout=subprocess.DEVNULL)
    print(f"logs: {home}")
