"""sunder logs in where `ssh db1` does, and nowhere else. Each test has a real sshd, in namespaces of its own."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from commands import environment

SSHD = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")
RECENT_SSH = SSHD and shutil.which("ssh", path=os.path.dirname(os.path.realpath(SSHD)))
"""The client beside the server judges certificates, whose rules have changed in OpenSSH 10.3. It may not read /etc/ssh."""
pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(os.geteuid() != 0 or not SSHD, reason="needs root and OpenSSH's sshd"),
]

BEFORE = r"""
mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /etc/ssh; mkdir /run/sshd .ssh; ip link set lo up
printf 'root:x:0:0::%s:/bin/sh\nsshd:x:99:99::/run/sshd:/bin/false\n' "$PWD" >passwd; mount --bind passwd /etc/passwd
ip netns add far; ip link add near type veth peer name far netns far
ip addr add 10.99.0.1/24 dev near; ip link set near up
for command in 'addr add 10.99.0.2/24 dev far' 'link set far up' 'link set lo up'; do ip -n far $command; done

key() { name=$1; shift; ssh-keygen -q -t ed25519 -N '' -C "$name" -f "$name" "$@"; }
config() { printf '%s\n' "$@" >>.ssh/config; }
server() { printf '%s\n' "$@" >>sshd_config; }
hosts() { printf '%s\n' 'hosts: [db1]' "$@" >hosts.yaml; }
knows() { echo "$1 $(cat "$2.pub")" >.ssh/known_hosts; }
lock() { ssh-keygen -q -p -P '' -N secret -f "$1" >/dev/null; }
agent() { eval "$(ssh-agent -s -a /run/agent)" >/dev/null; ssh-add -q "$@"; }
strangers() { for n in 1 2 3 4 5 6 7; do key "stranger$n"; done; }
certify() { ssh-keygen -q -s ca -I db1 "$@" host.pub; server "HostCertificate $PWD/host-cert.pub"; }
authority() { key ca "$@"; knows '@cert-authority 10.99.*' ca; }
key host; key id; key other; cp id.pub authorized; knows 10.99.0.2 host; hosts
config 'Host db1' 'HostName 10.99.0.2'
server "HostKey $PWD/host" "AuthorizedKeysFile $PWD/authorized" "PidFile $PWD/sshd.pid" 'StrictModes no' 'Port 22' 'Port 2222'
"""
AFTER = r"""
ip netns exec far "$SSHD" -f "$PWD/sshd_config" -E "$PWD/sshd.log"
until [ -s sshd.pid ]; do sleep 0.02; done
PATH=${SUNDER_PATH:-$PATH} "$PYTHON" -W error -c "$LOG_IN"
"$SSH" -o BatchMode=yes db1 echo ssh is in 2>/dev/null || true
"""
LOG_IN = """
from pathlib import Path
from sunder.harness.worlds.hosts import inventory, shell
print(*shell.on_each(inventory.read_hosts(Path("hosts.yaml")), lambda each: each.check_output("echo sunder is in")))
"""
ID = "config 'IdentityFile ~/id'; "
BEHIND = f"{ID} knows 127.0.0.1 host; sed -i s/10.99.0.2/127.0.0.1/ .ssh/config; "
"""Only the far namespace reaches the server at this address."""
RELAY = "ip netns exec far bash -c 'exec 3<>/dev/tcp/%h/%p 4<&0; cat <&4 >&3 & exec cat <&3'"
GATE = "echo \"10.99.0.2 $(cat host.pub)\" >>.ssh/known_hosts; config 'Host gate' 'HostName 10.99.0.2' 'IdentityFile ~/id'"
USER_CERTIFICATE = 'key ca; ssh-keygen -q -s ca -I me -n root id.pub; : >authorized; server "TrustedUserCAKeys $PWD/ca.pub"; '


def log_in(folder: Path, scene: str) -> str:
    """Returns what sunder and ssh print. The end of the PID namespace ends all processes of the scene."""
    client = RECENT_SSH if RECENT_SSH and "certify" in scene else "ssh"
    variables = environment(
        HOME=str(folder),
        SSHD=str(SSHD),
        SSH=client,
        PYTHON=sys.executable,
        LOG_IN=LOG_IN,
        SHELL="/bin/sh",
    )
    variables.pop("SSH_AUTH_SOCK", None)
    variables["PATH"] += ":/usr/sbin:/sbin"
    done = subprocess.run(
        ["unshare", "-mnpf", "--kill-child", "--mount-proc", "sh", "-ec", f"{BEFORE}{scene}{AFTER}"],
        cwd=folder,
        env=variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert not done.returncode, done.stderr
    return done.stdout


ACCEPTED = {
    "a default key": "cp id .ssh/id_ed25519",
    "only the agent": "agent id",
    "a locked key in the agent": f"{ID} agent id; lock id",
    "a locked key without its public file": f"{ID} strangers; agent stranger? id; lock id; rm id.pub",
    "a public key that selects one of the agent": "strangers; agent stranger? id; config 'IdentityFile ~/id.pub'",
    "IdentitiesOnly": f"{ID} strangers; agent stranger?; config 'IdentitiesOnly yes'",
    "IdentityAgent": "agent id; unset SSH_AUTH_SOCK; config 'IdentityAgent /run/agent'",
    "an agent that is gone": f"{ID} export SSH_AUTH_SOCK=/run/gone",
    "several identity files": "key locked; lock locked; printf 'IdentityFile ~/%s\\n' missing locked other id >>.ssh/config",
    "tokens in the name of a key": "mv id 'root at 10.99.0.2'; config 'IdentityFile \"%d/%r at %h\"'",
    "an RSA key in PEM": f"{ID} rm id*; key id -t rsa -b 2048 -m PEM; cp id.pub authorized",
    "a certificate of the user": f"{ID}{USER_CERTIFICATE}:",
    "a certificate in the agent": f"{USER_CERTIFICATE} agent id; rm id*",
    "CertificateFile": f"{ID}{USER_CERTIFICATE} mv id-cert.pub signed; config 'CertificateFile ~/signed'",
    "Include": f"{ID} mv .ssh/config .ssh/lab.conf; config 'Include *.conf'",
    "Match": "config 'Match host 10.99.0.2 exec true' 'IdentityFile ~/id'",
    "the configuration of the system": "echo 'IdentityFile ~/id' >/etc/ssh/ssh_config",
    "ProxyCommand": f'{BEHIND} config "ProxyCommand {RELAY}"',
    "ProxyCommand with ssh": f"{BEHIND} config 'ProxyCommand ssh -W %h:%p gate'; {GATE}",
    "ProxyJump": f"{BEHIND} config 'ProxyJump gate'; {GATE}",
    "two jumps": f"{BEHIND} config 'ProxyJump gate,root@10.99.0.2:2222'; {GATE}; cp id .ssh/id_ed25519",
    "hashed known hosts": f"{ID} ssh-keygen -q -H -f .ssh/known_hosts >/dev/null 2>&1",
    "a second file of known hosts": f"{ID} mv .ssh/known_hosts 'a b'; config 'UserKnownHostsFile ~/none \"~/a b\"'",
    "the known hosts of the system": f"{ID} mv .ssh/known_hosts /etc/ssh/ssh_known_hosts",
    "HostKeyAlias": f"{ID} knows lab host; config 'HostKeyAlias lab' 'Port 2222'",
    "another port": f"{ID} knows '[10.99.0.2]:2222' host; config 'Port 2222'",
    "only one known key of two": f'{ID} key rsa -t rsa -b 2048; server "HostKey $PWD/rsa"; knows 10.99.0.2 rsa',
    "a certificate authority": f"{ID} authority; certify -h -n 10.99.0.2",
    "a certificate authority and another port": f"{ID} authority; certify -h -n 10.99.0.2; config 'Port 2222'",
    "a wildcard in a principal": f"{ID} authority; certify -h -n 'other,10.99.*'",
    "a question mark in a principal": f"{ID} authority; certify -h -n '10.99.0.?'",
    "a wildcard for an alias in capitals": (
        f"{ID} key ca; knows '@cert-authority *.lab' ca; certify -h -n '*.lab'; config 'HostKeyAlias DB.Lab'"
    ),
    "a known key with a certificate without principals": (
        f'{ID} authority; certify -h; echo "10.99.0.2 $(cat host.pub)" >>.ssh/known_hosts'
    ),
    "an authority with an RSA key": f"{ID} authority -t rsa -b 2048; certify -h -n 10.99.0.2",
    "a certificate for an RSA key": f"{ID} rm host host.pub; key host -t rsa -b 2048; authority; certify -h -n 10.99.0.2",
    "a known key with an expired certificate": (
        f'{ID} authority; certify -h -n 10.99.0.2 -V -2d:-1d; echo "10.99.0.2 $(cat host.pub)" >>.ssh/known_hosts'
    ),
    "the revocation of another key": f'{ID} ssh-keygen -q -k -f krl other.pub; config "RevokedHostKeys $PWD/krl"',
}


@pytest.mark.parametrize("name", ACCEPTED)
def test_sunder_logs_in_where_ssh_does(tmp_path: Path, name: str) -> None:
    assert log_in(tmp_path, ACCEPTED[name]) == "sunder is in\nssh is in\n"


REVOKE = 'echo "@revoked * $(cat {}.pub)" >>.ssh/known_hosts'
REFUSED = {
    "an unknown key": (": >.ssh/known_hosts", "is not in "),
    "the key of another host": ("knows 10.99.0.3 host", "is not in "),
    "a changed key": ("knows 10.99.0.2 other; hosts 'accept_new: true'", "differs from the one in"),
    "a revoked key": (REVOKE.format("host"), "is revoked in"),
    "a list of revoked keys": ('config "RevokedHostKeys $PWD/host.pub"', "is revoked in"),
    "a revoked certificate": (
        'authority; certify -h -n 10.99.0.2 -z 7; ssh-keygen -q -k -f krl host-cert.pub; config "RevokedHostKeys $PWD/krl"',
        "is revoked in",
    ),
    "a revoked authority": (f"authority; certify -h -n 10.99.0.2; {REVOKE.format('ca')}", "is revoked in"),
    "another authority": ("key ca; certify -h -n 10.99.0.2; knows '@cert-authority *' other", "is not in "),
    "an authority for other hosts": (
        "key ca; certify -h -n 10.99.0.2; knows '@cert-authority 10.98.*' ca",
        "is not in ",
    ),
    "the authority's own key": ("knows '@cert-authority *' host", "is not in "),
    "a certificate for another host": ("authority; certify -h -n 10.99.0.3", "does not name 10.99.0.2"),
    "a certificate without principals": ("authority; certify -h", "does not name 10.99.0.2"),
    "a wildcard for other hosts": (
        "authority; certify -h -n '10.98.*,10.99.0.2?'",
        "does not name 10.99.0.2",
    ),
    "brackets in a principal": ("authority; certify -h -n '10.99.0.[2]'", "does not name 10.99.0.2"),
    "a signature with SHA-1": (
        "authority -t rsa -b 2048; certify -h -n 10.99.0.2 -t ssh-rsa",
        "is signed with ssh-rsa",
    ),
    "a signature that the configuration forbids": (
        "authority; certify -h -n 10.99.0.2; config 'CASignatureAlgorithms rsa-sha2-512'",
        "is signed with ssh-ed25519",
    ),
    "an expired certificate": ("authority; certify -h -n 10.99.0.2 -V -2d:-1d", "has expired"),
    "a future certificate": ("authority; certify -h -n 10.99.0.2 -V +1d:+2d", "is not valid yet"),
    "a key that the host does not know": ("cp other.pub authorized", "rejected the login of root (tried "),
    "a locked key without an agent": ("lock id", "id needs a passphrase"),
    "a proxy that fails": ("config \"ProxyCommand sh -c 'echo no route >&2'\"", "`: no route"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_sunder_stays_out_where_ssh_does(tmp_path: Path, name: str) -> None:
    scene, message = REFUSED[name]
    printed = log_in(tmp_path, ID + scene)
    assert message in printed
    assert " is in\n" not in printed
    assert "Accepted" not in (tmp_path / "sshd.log").read_text()


FORWARDED = r"""
ip netns add farther; ip link add nearer type veth peer name far netns farther
ip addr add 10.98.0.1/24 dev nearer; ip link set nearer up
for command in 'addr add 10.98.0.2/24 dev far' 'link set far up' 'link set lo up' 'route add default via 10.98.0.1'; do
  ip -n farther $command
done
ip -n far route add default via 10.99.0.1
serve() { name=$1; shift; "$@" "$SSHD" -f "$PWD/sshd_config" -o "PidFile $PWD/$name.pid"; until [ -s $name.pid ]; do sleep 0.02; done; }
forward() { ssh -fN -i id -o StrictHostKeyChecking=no -L "$1:$2:22" root@127.0.0.1 >/dev/null 2>&1; }
serve own env; serve farther ip netns exec farther
forward 2201 10.99.0.2; forward 2202 10.98.0.2; forward 2203 10.99.0.2
ports() { printf '%s\n' 'key: id' 'address: 127.0.0.1' "hosts: [{port: $1}, {port: $2}]" >hosts.yaml; }
LOG_IN='
from pathlib import Path
from sunder.harness.worlds.hosts import inventory, reservations, shell
hosts = inventory.read_hosts(Path("hosts.yaml"))
found = shell.on_each(hosts, reservations.inspect_host)
print(*(getattr(each, "address", each) for each in found))
try:
    reservations.check_addresses(each for each in zip(hosts, found) if hasattr(each[1], "address"))
except Exception as problem:
    print(problem)
'
"""
"""Ports of the loopback interface that lead to two other hosts, as with virtual machines. Port 2222 stays on this one."""


@pytest.mark.parametrize(
    ("ports", "said"),
    [
        ("2201 2202", "10.99.0.2 10.98.0.2"),
        ("2201 2203", "10.99.0.2 10.99.0.2\nhost 1 .* and host 2 .* both have the address 10.99.0.2.*"),
        ("2201 2222", "10.99.0.2 Port 2222 of host 2 .* leads to this machine.*"),
    ],
    ids=["two hosts", "one host twice", "this machine"],
)
def test_each_port_of_one_address_must_lead_to_another_host(tmp_path: Path, ports: str, said: str) -> None:
    assert re.fullmatch(said, log_in(tmp_path, f"{FORWARDED} ports {ports}").strip())


def test_only_the_hosts_file_can_allow_an_unknown_key(tmp_path: Path) -> None:
    printed = log_in(tmp_path, f"{ID} : >.ssh/known_hosts; config 'StrictHostKeyChecking no'")
    assert "is not in " in printed
    assert "sunder is in" not in printed


def test_an_accepted_key_is_stored_so_that_ssh_finds_it(tmp_path: Path) -> None:
    scene = f"{ID} printf '# no end of line' >.ssh/known_hosts; config 'Port 2222'; hosts 'accept_new: true'"
    assert log_in(tmp_path, scene).count(" is in\n") == 2


@pytest.mark.parametrize(
    "scene",
    [
        "strangers; agent stranger?; config 'User nobody' 'Port 23'; hosts 'user: root' 'port: 22' 'key: ~/id'",
        "lock id; export LAB=secret; hosts 'key: id' 'password_variable: LAB'",
        "agent id; lock id; hosts 'key: id'",
        "mv .ssh/known_hosts lab; hosts 'key: id' 'known_hosts: lab'",
        f"{BEHIND} config 'ProxyCommand false'; {GATE}; hosts 'jump: root@gate:2222'",
        "SUNDER_PATH=/nowhere; echo '{hosts: [10.99.0.2], key: id}' >hosts.yaml",
    ],
    ids=["overrides", "passphrase", "agent", "known hosts", "jump", "without OpenSSH"],
)
def test_the_hosts_file_overrides_the_configuration(tmp_path: Path, scene: str) -> None:
    assert log_in(tmp_path, scene).startswith("sunder is in\n")


@pytest.mark.parametrize(("line", "user"), [("", "root"), ("User ann", "ann"), ("User ops", "ops")])
def test_the_user_is_root_unless_the_configuration_names_one(tmp_path: Path, line: str, user: str) -> None:
    code = "from sunder.harness.worlds.hosts.openssh import resolve; print(resolve('db1', port=None, user=None, jump=None).user)"
    scene = f"""
        echo "ann:x:1000:1000::$PWD:/bin/sh" >>passwd; config '{line}'
        exec unshare --map-user=1000 --map-group=1000 "$PYTHON" -c "{code}"
    """
    assert log_in(tmp_path, scene) == f"{user}\n"
