"""Shows five bugs of NATS 2.15.4 on three local servers. Needs only `nats-server` and the Python driver.

pip install nats-py
python nats_alone.py PATH_OF_NATS_SERVER refused     # one refused message stops a stream for good
python nats_alone.py PATH_OF_NATS_SERVER accepted    # an accepted message stops a stream that got more replicas
python nats_alone.py PATH_OF_NATS_SERVER growing     # a stream that got more replicas loses confirmed messages
python nats_alone.py PATH_OF_NATS_SERVER interest    # a consumer does not get messages that were sent during a restart
python nats_alone.py PATH_OF_NATS_SERVER schedule    # delayed messages never arrive if the account was full once
python nats_alone.py PATH_OF_NATS_SERVER replaced    # an update is refused, but the key-value store has stored it
"""

import asyncio
import json
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import nats

PROGRAM, SCENE = sys.argv[1:]
NODES = range(3)
SYNC = "always" if SCENE in ("growing", "replaced") else "2m"  # 2m is the default
STREAM = {"name": "S", "subjects": ["s"]}
LIMITED = (
    """no_auth_user: a, accounts { A { users: [{user: a, password: a}], jetstream: {max_file: 9MB} } }"""
)


def start(folder):
    return [start_one(folder, i) for i in NODES]


def start_one(folder, i):
    config = Path(folder, f"n{i}.conf")
    routes = [f"nats://127.0.0.1:{16222 + other}" for other in NODES]
    config.write_text(
        f'server_name: n{i}, listen: "127.0.0.1:{14222 + i}", log_file: "{folder}/n{i}.log"\n'
        f'jetstream {{ store_dir: "{folder}/n{i}", sync_interval: "{SYNC}" }}\n'
        f'cluster {{ name: c, listen: "127.0.0.1:{16222 + i}", routes: {json.dumps(routes)} }}\n'
        + (LIMITED if SCENE == "schedule" else "")
    )
    return subprocess.Popen([PROGRAM, "-c", config])


def kill(servers):
    for server in servers:
        server.kill()
        server.wait()


async def connect(i):
    async def ignore(_problem):
        """By default, the driver prints all errors."""

    return await nats.connect(f"nats://127.0.0.1:{14222 + i}", allow_reconnect=False, error_cb=ignore)


async def ask(client, subject, data, headers=None):
    answer = json.loads((await client.request(subject, data.encode(), 2, headers=headers)).data)
    if "error" in answer:
        raise RuntimeError(answer["error"])
    return answer


async def repeat(call, *values):
    while True:
        try:
            return await call(*values)
        except Exception:
            await asyncio.sleep(0.2)


async def create(replicas):
    client = await repeat(connect, 0)
    await repeat(ask, client, "$JS.API.STREAM.CREATE.S", json.dumps(STREAM | {"num_replicas": replicas}))
    return client


async def show():
    for i in NODES:
        about = await repeat(ask, await connect(i), "$JS.API.STREAM.INFO.S", "")
        print(f"n{i} has {about['state']['last_seq']} messages; leader: {about['cluster'].get('leader')}")


async def publish(client, text, headers=None):
    try:
        print(f"{text}:", await ask(client, "s", text, headers))
    except Exception as problem:
        print(f"{text}: {problem!r}")


async def grow(client):
    await ask(client, "$JS.API.STREAM.UPDATE.S", json.dumps(STREAM | {"num_replicas": 3}))


async def expect(folder, last):
    servers = start(folder)
    try:
        client = await create(1 if SCENE == "accepted" else 3)
        await publish(client, "first", {"Nats-Msg-Id": "a"})
        if SCENE == "accepted":
            await grow(client)
            await asyncio.sleep(5)
        await publish(client, f"only after {last}", {"Nats-Expected-Last-Msg-Id": last})
        await publish(client, "next")
        kill(servers)
        servers = start(folder)
        await asyncio.sleep(10)
        await publish(await connect(0), "after a restart")
        await show()
        for log in sorted(Path(folder).glob("*.log")):
            for line in log.read_text().splitlines():
                if "write error" in line:
                    print(f"{log.name}: {line}")
    finally:
        kill(servers)


async def growing(folder):
    async def write():
        while True:
            confirmed.append((await ask(client, "s", "message"))["seq"])

    servers = start(folder)
    try:
        client = await create(1)
        confirmed = []
        writers = [asyncio.create_task(write()) for _ in range(8)]
        await asyncio.sleep(1)
        await grow(client)
        await asyncio.sleep(2)
        kill(servers)
        await asyncio.gather(*writers, return_exceptions=True)
        print("confirmed:", max(confirmed))
        servers = start(folder)
        await asyncio.sleep(20)
        await show()
    finally:
        kill(servers)


async def interest(folder):
    servers = start(folder)
    try:
        client = await repeat(connect, 0)
        await repeat(
            ask,
            client,
            "$JS.API.STREAM.CREATE.S",
            json.dumps(STREAM | {"num_replicas": 3, "retention": "interest"}),
        )
        leader = (await repeat(ask, client, "$JS.API.STREAM.INFO.S", ""))["cluster"]["leader"]
        away, other = [i for i in NODES if f"n{i}" != leader]
        kill([servers[away]])
        client = await connect(other)
        consumer = {"stream_name": "S", "config": {"durable_name": "C", "ack_policy": "explicit"}}
        await repeat(ask, client, "$JS.API.CONSUMER.DURABLE.CREATE.S.C", json.dumps(consumer))
        for i in range(50):
            await ask(client, "s", f"message {i}")
        servers[away] = start_one(folder, away)
        await asyncio.sleep(5)
        if (await repeat(ask, client, "$JS.API.CONSUMER.INFO.S.C", ""))["cluster"]["leader"] != f"n{away}":
            preferred = json.dumps({"placement": {"preferred": f"n{away}"}})
            await repeat(ask, client, "$JS.API.CONSUMER.LEADER.STEPDOWN.S.C", preferred)
            await asyncio.sleep(2)
        found = (await repeat(ask, client, "$JS.API.CONSUMER.INFO.S.C", ""))["num_pending"]
        print(f"50 messages were confirmed. n{away}, which was away, has {found} of them for the consumer.")
        try:
            messages = await (await client.jetstream().pull_subscribe("", "C", "S")).fetch(50, timeout=5)
        except nats.errors.TimeoutError:
            messages = []
        print(f"The consumer gets {len(messages)} messages.")
    finally:
        kill(servers)


async def schedule(folder):
    async def count():
        found = await ask(client, "$JS.API.STREAM.INFO.S", '{"subjects_filter": "s.done"}')
        return (found["state"].get("subjects") or {}).get("s.done", 0)

    servers = start(folder)
    try:
        client = await repeat(connect, 0)
        config = {"name": "S", "subjects": ["s.*"], "num_replicas": 3, "allow_msg_schedules": True}
        for each in (config | {"allow_rollup_hdrs": True}, {"name": "filler", "num_replicas": 3}):
            await repeat(ask, client, f"$JS.API.STREAM.CREATE.{each['name']}", json.dumps(each))
        every = {"Nats-Schedule": "@every 1s", "Nats-Schedule-Target": "s.done"}
        await ask(client, "s.plan", "", every)
        await asyncio.sleep(5)
        print("messages that the schedule has sent:", await count())
        for size in (100_000, 10_000, 1000, 100, 10):
            try:
                while True:
                    await ask(client, "filler", "x" * size)
            except RuntimeError as full:
                problem = full
        print("filled the account:", problem)
        await asyncio.sleep(3)
        await ask(client, "$JS.API.STREAM.PURGE.filler", "")
        print("emptied it; messages:", await count())
        await asyncio.sleep(10)
        print("10 s later:", await count())
        await ask(client, "$JS.API.STREAM.LEADER.STEPDOWN.S", "")
        await asyncio.sleep(10)
        print("10 s after a change of the leader:", await count())
    finally:
        kill(servers)


async def replaced(folder):
    async def update(i):
        # The old leader answers for a few milliseconds only, so the updates come one after the other.
        await asyncio.sleep(i / 10_000)
        if i == 50:
            servers[frozen].send_signal(signal.SIGCONT)
        await stores[i % 2].update(f"{attempt}.{i}", b"new", revisions[i])

    wrong = nats.js.errors.KeyWrongLastSequenceError
    servers = start(folder)
    try:
        client = await repeat(connect, 0)
        config = nats.js.api.KeyValueConfig("K", replicas=3)
        await repeat(client.jetstream().create_key_value, config)
        clients = [client, await connect(1), await connect(2)]
        for attempt in range(10):
            await asyncio.sleep(2)
            about = await repeat(ask, client, "$JS.API.STREAM.INFO.KV_K", "")
            frozen = int(about["cluster"]["leader"][1])
            stores = [await clients[i].jetstream().key_value("K") for i in NODES if i != frozen]
            servers[frozen].send_signal(signal.SIGSTOP)
            revisions = [await repeat(stores[0].put, f"{attempt}.{i}", b"old") for i in range(300)]
            answers = await asyncio.gather(*map(update, range(300)), return_exceptions=True)
            await asyncio.sleep(2)
            refused = [i for i, answer in enumerate(answers) if isinstance(answer, wrong)]
            print(f"n{frozen} continued after it had been replaced: {len(refused)} updates were refused.")
            for i in refused[:3]:
                value = (await stores[0].get(f"{attempt}.{i}")).value
                print(f"{attempt}.{i}: {answers[i]}, but the value is {value}")
            if refused:
                break
    finally:
        kill(servers)


with tempfile.TemporaryDirectory() as folder:
    match SCENE:
        case "refused":
            asyncio.run(expect(folder, "b"))
        case "accepted":
            asyncio.run(expect(folder, "a"))
        case "growing":
            asyncio.run(growing(folder))
        case "interest":
            asyncio.run(interest(folder))
        case "schedule":
            asyncio.run(schedule(folder))
        case "replaced":
            asyncio.run(replaced(folder))
