"""Hosts over SSH: reservations, leases, and the clean-up."""

import asyncio
import contextlib
import socket
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from commands import TESTS
from docker_nodes import stub_store
from ssh_hosts import Hosts, over_ssh

from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.hosts import reservations
from sunder.harness.worlds.hosts.inventory import Host
from sunder.harness.worlds.hosts.provider import examine_hosts
from sunder.harness.worlds.hosts.shell import HostShell, HostTunnel, Unreachable, on_each
from sunder.harness.worlds.nodes.agents.host import MARK
from sunder.harness.worlds.nodes.remote import RemoteBroken
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.fault import Kill, Partition, Pause

pytestmark = [pytest.mark.nightly, pytest.mark.docker, pytest.mark.ssh]

PATIENCE_S = 60.0
FAMILIES = ("partition", "pause", "clock", "power")

OURS = """
grep -lzs '^SUNDER_RUN=' /proc/[0-9]*/environ | grep -v "^/proc/$$/"
grep -E ' (/opt/sunder|/run/sunder|/var/lib/sunder)|fuse.sunder' /proc/self/mountinfo
for save in iptables-legacy iptables-nft ip6tables-legacy ip6tables-nft; do $save-save 2>/dev/null; done | grep SUNDER
"""
"""Prints the processes, mounts and iptables rules of sunder."""

TABLES = "iptables-legacy -S >/dev/null 2>&1 && tables=iptables-legacy || tables=iptables"

FILES = "ls -d /opt/sunder /run/sunder /var/lib/sunder /var/log/sunder.log 2>/dev/null"

RUNS = """
import sys
from pathlib import Path

FAMILIES = ("partition", "pause", "clock", "power")
tests, folder, code, file = sys.argv[1:5]
sys.path.insert(0, tests)
from ssh_hosts import over_ssh
from sunder.harness.worlds.hosts import provider
from sunder.harness.worlds.hosts.inventory import read_hosts
from sunder.nemeses.fault import Partition, Pause

provider.LEASE_S = 15.0
world = over_ssh(("n1", "n2"), read_hosts(Path(file)), Path(folder), code=Path(code), families=FAMILIES)

async def main():
    await world.start()
    await world.inject(Partition("one-way", (("n1", "n2"),)))
    await world.inject(Pause(("n1",)))
    print("harmed", flush=True)
    await world.sleep(120_000_000_000)

world.run(main())
"""


@contextlib.contextmanager
def another_harness(lent: Hosts, folder: Path) -> Iterator[subprocess.Popen[str]]:
    """Another process with a run on two hosts. One node is paused, and there is a partition."""
    command = [
        sys.executable,
        "-c",
        RUNS,
        str(TESTS / "support"),
        str(folder / "other"),
        str(stub_store(folder)),
    ]
    process = subprocess.Popen([*command, str(lent.written(2))], stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "harmed\n"
        yield process
    finally:
        process.kill()
        process.communicate()


@pytest.fixture
def tidy(lent: Hosts) -> Iterator[Hosts]:
    """The hosts, which are cleaned up after each test."""
    yield lent
    assert not reservations.release_hosts({host.address: host for host in lent.lent()}, "any")


def play(world: NodesWorld, scene: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        try:
            await world.start()
            await scene()
        finally:
            await world.stop()

    world.run(main())


async def nothing() -> None:
    pass


async def until_expired(world: NodesWorld) -> None:
    """Runs commands on a node until one fails because the reservation of the node's host has expired."""
    told = ""
    async with asyncio.timeout(PATIENCE_S):
        while "has expired" not in told:
            try:
                await world.node("n1").remote.run("true")
            except RemoteBroken as trouble:
                told = str(trouble)
            await asyncio.sleep(0.1)


def eventually_nothing(hosts: Hosts, index: int, script: str = OURS) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while (found := hosts.inside(index, script)) and time.monotonic() < deadline:
        time.sleep(0.5)
    assert not found


def test_hosts_heal_after_the_harness_is_killed(tidy: Hosts, tmp_path: Path) -> None:
    with another_harness(tidy, tmp_path) as process:
        assert "-j SUNDER" in tidy.inside(1, OURS)
        assert "/proc/" in tidy.inside(0, OURS)
        process.kill()
        process.wait()
    for index in (0, 1):
        eventually_nothing(tidy, index)
    assert tidy.inside(0, FILES), "only files are left"
    assert "the lease was not renewed for 15 s: ended" in tidy.inside(0, "cat /opt/sunder/host.log")


def test_a_host_is_reserved_until_its_run_ends_or_is_killed(tidy: Hosts, tmp_path: Path) -> None:
    with another_harness(tidy, tmp_path) as process:
        before = tidy.inside(0, OURS)
        with pytest.raises(NodeProblem, match="is in use by the run"):
            play(over_ssh(("n1",), tidy.lent(), tmp_path / "next", code=tmp_path / "code"), nothing)
        assert reservations.reap_hosts(tidy.lent(1))[0][1] is None
        assert tidy.inside(0, OURS) == before
        process.kill()
        process.wait()
    play(over_ssh(("n1", "n2"), tidy.lent(), tmp_path / "next", code=tmp_path / "code"), nothing)
    for index in (0, 1):
        assert not tidy.inside(index, OURS + FILES)


def test_a_run_fails_if_the_agent_on_its_host_has_died(tidy: Hosts, tmp_path: Path) -> None:
    world = over_ssh(("n1",), tidy.lent(), tmp_path, code=stub_store(tmp_path))

    async def scene() -> None:
        tidy.inside(0, "kill -9 $(pgrep -f 'host.py hold')")
        await until_expired(world)

    play(world, scene)
    assert not tidy.inside(0, OURS + FILES)


def test_a_run_fails_if_another_run_has_reserved_its_host(tidy: Hosts, tmp_path: Path) -> None:
    world = over_ssh(("n1",), tidy.lent(), tmp_path, code=stub_store(tmp_path))

    async def scene() -> None:
        tidy.inside(0, "kill -9 $(pgrep -f 'host.py hold')")
        tidy.inside(0, f'echo \'{{"run": "other"}}\' >{MARK}; setsid flock {MARK} sleep 99 >/dev/null 2>&1 &')
        tidy.inside(0, "kill $(pgrep -f 'sshd.*: root@notty')")
        await until_expired(world)

    try:
        play(world, scene)
    finally:
        tidy.inside(0, "pkill -f 'sleep 99'")


def test_existing_files_are_reported_and_not_removed(tidy: Hosts, tmp_path: Path) -> None:
    tidy.inside(0, "mkdir /var/lib/sunder && echo precious > /var/lib/sunder/file")
    try:
        world = over_ssh(("n1",), tidy.lent(), tmp_path, code=stub_store(tmp_path))
        with pytest.raises(NodeProblem, match="has files at /var/lib/sunder that sunder did not create"):
            play(world, nothing)
        assert reservations.reap_hosts(tidy.lent(1), dry_run=True)[0][1] == [
            f"would remove /var/cache/sunder/{name}"
            for name in tidy.inside(0, "ls /var/cache/sunder").split()
        ]
        assert reservations.release_hosts({"host": tidy.lent(1)[0]}, "any") == {}
        assert tidy.inside(0, "cat /var/lib/sunder/file") == "precious\n"
    finally:
        tidy.inside(0, "rm -r /var/lib/sunder")


def test_a_run_removes_its_own_rules_processes_and_mounts_and_no_others(tidy: Hosts, tmp_path: Path) -> None:
    tidy.inside(
        0,
        f"rm -rf /var/cache/sunder; {TABLES}; $tables -N OTHERS; $tables -I INPUT -j OTHERS; "
        "mkdir -p /mnt/other; mount -t tmpfs other /mnt/other; setsid sleep 3600 >/dev/null 2>&1 &",
    )
    probe = f"{TABLES}; $tables -S | grep OTHERS; grep -c other /proc/mounts; pgrep -c sleep"
    rest = f"ls -A /opt /run /var/lib /var/log | grep -v -e xtables.lock -e motd -e '^mount$'; cat /proc/mounts; {OURS}"
    try:
        before = tidy.inside(0, probe), tidy.inside(0, rest)
        assert before[0].splitlines()[-2:] == ["1", "1"]
        world = over_ssh(("n1", "n2", "n3"), tidy.lent(), tmp_path, families=FAMILIES)

        async def scene() -> None:
            assert tidy.inside(0, "ls /var/cache/sunder/*/msgspec/__init__.py")
            assert "fuse.sunder" in tidy.inside(0, OURS)
            assert (await world.inject(Partition("one-way", (("n2", "n1"),)))).verified
            assert (await world.inject(Pause(("n1",)))).verified

        play(world, scene)
        assert (tidy.inside(0, probe), tidy.inside(0, rest)) == before
        assert "serving" in world.logs()["n1"]
    finally:
        tidy.inside(
            0,
            "iptables-legacy -D INPUT -j OTHERS; iptables-legacy -X OTHERS; umount /mnt/other; pkill -x sleep",
        )


def test_a_user_with_sudo_can_run_nodes(tidy: Hosts, tmp_path: Path) -> None:
    world = over_ssh(("n1",), tidy.lent(user="able"), tmp_path, code=stub_store(tmp_path))

    async def scene() -> None:
        assert (await world.inject(Kill(("n1",)))).verified
        assert (await world.node("n1").remote.run("id -un")).output == "root\n"

    play(world, scene)
    assert not tidy.inside(0, OURS + FILES)
    found = examine_hosts(tidy.lent(1, user="plain"))
    assert "needs a password for sudo. Add `plain ALL=(ALL) NOPASSWD: ALL`" in found.checks[0].advice


def test_unknown_host_keys_are_accepted_only_on_request_and_changed_ones_never(
    tidy: Hosts, tmp_path: Path
) -> None:
    def reach(**more: Any) -> None:
        (host,) = tidy.lent(1, **more)
        (result,) = on_each((host,), lambda shell: shell.run("true"))
        if isinstance(result, NodeProblem):
            raise result

    nobody = tmp_path / "known_hosts"
    with pytest.raises(Unreachable, match=r"is not in .*known_hosts: compare it"):
        reach(known_hosts=nobody)
    assert not nobody.exists()
    reach(known_hosts=nobody, accept_new=True)
    reach(known_hosts=nobody)
    assert "ssh-ed25519" in nobody.read_text()

    lines = tidy.known_hosts.read_text().splitlines()
    nobody.write_text(f"{tidy.addresses[0]} {lines[1].partition(' ')[2]}\n")
    with pytest.raises(Unreachable, match="differs from the one in"):
        reach(known_hosts=nobody, accept_new=True)


def test_an_unreachable_host_is_reported() -> None:
    with pytest.raises(Unreachable, match=r"does not answer at port 1 \("):
        asyncio.run(HostShell(Host(address="127.0.0.1", port=1)).run("true"))


def test_the_passphrase_of_a_key_comes_from_the_environment(
    tidy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = tmp_path / "key"
    key.write_bytes(tidy.key.read_bytes())
    key.chmod(0o600)
    subprocess.run(["ssh-keygen", "-q", "-p", "-P", "", "-N", "open sesame", "-f", str(key)], check=True)
    hosts = tidy.lent(1, key=key, password_variable="LAB")
    monkeypatch.setenv("LAB", "open sesame")
    assert on_each(hosts, lambda shell: shell.run("echo in")) == [(0, "in\n")]
    monkeypatch.setenv("LAB", "open barley")
    (refused,) = on_each(hosts, lambda shell: shell.run("echo in"))
    assert "rejected the login of root" in str(refused)


def test_a_shell_works_after_long_output_a_timeout_and_a_broken_connection(tidy: Hosts) -> None:
    async def scene() -> None:
        shell = HostShell(tidy.lent(1)[0], "scene")
        try:
            assert await shell.run("echo one; false") == (1, "one\n")
            content = "".join(f"{n}\n" for n in range(500_000))
            assert await shell.run("cat", PATIENCE_S, content.encode()) == (0, content)
            with pytest.raises(RemoteBroken, match="took more than"):
                await shell.run("sleep 3", timeout_s=0.1)
            assert await shell.run("echo three") == (0, "three\n")
            with pytest.raises(RemoteBroken):
                await shell.run("kill -9 $$")
            assert await shell.run("echo four >&2; printf %s '$HOME'") == (0, "four\n$HOME")
            await asyncio.to_thread(tidy.inside, 0, "kill $(pgrep -f 'sshd.*: root@notty')")
            with contextlib.suppress(RemoteBroken):  # the first command after the connection broke may fail
                await shell.run("true")
            assert await shell.run("echo five") == (0, "five\n")
        finally:
            shell.close()
        with pytest.raises(RemoteBroken, match="is closed"):
            await shell.run("true")

    asyncio.run(scene())
    eventually_nothing(tidy, 0)


def test_a_tunnel_works_after_a_broken_connection(tidy: Hosts) -> None:
    with contextlib.closing(HostTunnel(tidy.lent(1)[0], "127.0.0.1", 22)) as tunnel:
        for _ in range(2):
            with socket.create_connection(("127.0.0.1", tunnel.port), 10) as client:
                assert client.recv(4) == b"SSH-"
            tunnel._connection.close()  # pyright: ignore[reportPrivateUsage]
