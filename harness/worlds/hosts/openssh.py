"""Asks OpenSSH how it would reach a host. Only OpenSSH reads the user's SSH configuration."""

import os
import pwd
import re
import shutil
from collections.abc import Sequence
from dataclasses import dataclass

from sunder.harness.common import limits, scratch
from sunder.harness.common.errors import UsageError
from sunder.harness.common.shell_commands import sh

ANSWER_S = 60.0
"""The maximum time for a command of OpenSSH. A configuration can run other programs, with `Match exec`."""

DEFAULT_USER = "root"
SYSTEM_CONFIG = "/etc/ssh/ssh_config"


@dataclass(frozen=True, kw_only=True)
class Login:
    """The keys for a connection to one host. The defaults apply if OpenSSH is not installed."""

    identity_files: tuple[str, ...] = ("~/.ssh/id_rsa", "~/.ssh/id_ecdsa", "~/.ssh/id_ed25519")
    certificate_files: tuple[str, ...] = ()
    identities_only: bool = False
    """Whether to skip the agent's keys that are not in `identity_files`."""
    agent: str = "$SSH_AUTH_SOCK"
    """The path of the agent's socket, or `$` and the variable that contains it. Empty for no agent."""
    known_hosts_files: tuple[str, ...] = ("~/.ssh/known_hosts",)
    """New keys are added to the first file."""
    revoked_keys_file: str = ""
    host_key_alias: str = ""
    authority_algorithms: tuple[str, ...] = ("ssh-ed25519", "rsa-sha2-256", "rsa-sha2-512")
    """The algorithms with which a host's certificate may be signed."""


@dataclass(frozen=True, kw_only=True)
class Destination:
    """Where `ssh NAME` connects to, and how."""

    address: str
    port: int = 22
    user: str = DEFAULT_USER
    proxy: tuple[str, ...] = ()
    """The command that connects to the host's SSH server. Empty if this machine connects directly."""
    login: Login = Login()


def is_installed() -> bool:
    return bool(shutil.which("ssh") and shutil.which("ssh-keygen"))


def resolve(name: str, *, port: int | None, user: str | None, jump: str | None) -> Destination:
    """Returns the destination of `ssh NAME`. The other arguments override the configuration.

    Unlike in ssh, the default user is root. Raises UsageError if ssh rejects its configuration.
    """
    if not is_installed():
        if jump:
            raise UsageError(f"only ssh can reach {name} through {jump}: install OpenSSH's client")
        return Destination(address=name, port=port or 22, user=user or DEFAULT_USER)
    options = [*(["-p", str(port)] if port else []), *(["-J", jump] if jump else [])]
    found = _ask(name, [*options, *(["-l", user] if user else [])])
    if not user and _is_local_user_by_default(found["user"][0], name, options):
        return resolve(name, port=port, user=DEFAULT_USER, jump=jump)
    setting = {key: values[0] for key, values in found.items()}

    def expand(path: str) -> str:
        """`ssh -G` prints some paths with their `~`, `%h` and `${VARIABLE}`. It does expand those of ControlPath."""
        if "%" in path or "${" in path:
            return _ask(name, [*options, "-l", setting["user"], "-S", path])["controlpath"][0]
        return re.sub("^~(?=/)", lambda _: pwd.getpwuid(os.getuid()).pw_dir, path)

    agent = setting.get("identityagent", "SSH_AUTH_SOCK")
    # ssh separates these paths with spaces, but does not quote the spaces in them.
    known = re.split(" (?=[/~]|none)", f"{setting['userknownhostsfile']} {setting['globalknownhostsfile']}")
    revoked = setting.get("revokedhostkeys", "none")
    return Destination(
        address=setting["hostname"],
        port=int(setting["port"]),
        user=setting["user"],
        proxy=_build_proxy(name, setting),
        login=Login(
            identity_files=tuple(map(expand, found.get("identityfile", ()))),
            certificate_files=tuple(map(expand, found.get("certificatefile", ()))),
            identities_only=setting["identitiesonly"] == "yes",
            agent={"none": "", "SSH_AUTH_SOCK": Login.agent}.get(agent, agent),
            known_hosts_files=tuple(os.devnull if path == "none" else expand(path) for path in known),
            revoked_keys_file="" if revoked == "none" else expand(revoked),
            host_key_alias=setting.get("hostkeyalias", ""),
            authority_algorithms=tuple(setting["casignaturealgorithms"].split(",")),
        ),
    )


def _ask(name: str, options: Sequence[str]) -> dict[str, list[str]]:
    """Returns the values of each setting, by its name in lower case."""
    done = limits.output(ANSWER_S, ["ssh", "-G", "-T", *options, "--", name])
    if done.returncode:
        reason = " ".join(done.stderr.split())
        raise UsageError(
            f"ssh does not know how to reach {name} ({reason}): correct this, and try `{sh(t'ssh {name}')}`"
        )
    found: dict[str, list[str]] = {}
    for line in done.stdout.splitlines():
        key, _, value = line.partition(" ")
        found.setdefault(key, []).append(value)
    return found


def _is_local_user_by_default(user: str, name: str, options: Sequence[str]) -> bool:
    """Whether ssh has chosen `user` only because the configuration names no user."""
    local = pwd.getpwuid(os.getuid())
    if user == DEFAULT_USER or user != local.pw_name:
        return False
    # The first value of a setting wins. So this user applies only if the files before it name none.
    with scratch.folder("ssh") as folder:
        config = folder / "config"
        config.write_text(
            f'Include "{local.pw_dir}/.ssh/config" {SYSTEM_CONFIG}\nMatch final all\nUser {DEFAULT_USER}\n'
        )
        return _ask(name, [*options, "-F", str(config)])["user"] != [user]


def _build_proxy(name: str, setting: dict[str, str]) -> tuple[str, ...]:
    if jump := setting.get("proxyjump"):
        *others, last = jump.split(",")
        through = ["-J", ",".join(others)] if others else []
        place = f"[{setting['hostname']}]:{setting['port']}"
        return ("ssh", "-o", "BatchMode=yes", *through, "-W", place, f"ssh://{last}")
    if command := setting.get("proxycommand"):
        tokens = {
            "%%": "%",
            "%h": setting["hostname"],
            "%k": setting.get("hostkeyalias", name),
            "%n": name,
            "%p": setting["port"],
            "%r": setting["user"],
        }
        command = re.sub("%[%hknpr]", lambda token: sh(t"{tokens[token[0]]}"), command)
        return (os.environ.get("SHELL") or "/bin/sh", "-c", sh(t"exec {command:raw}"))
    return ()
