"""Describes what a machine in lockstep is made of."""

import msgspec

from sunder.lockstep import Command, Mount

CLIENTS, CLIENTS_ADDRESS = "sunder-clients", "10.0.0.253"
"""The machine for a client program in an image."""

RESOLVER = {
    "/etc/nsswitch.conf": b"passwd: files\ngroup: files\nhosts: files\nservices: files\nprotocols: files\n",
    "/etc/resolv.conf": b"nameserver 127.0.0.1\n",
}
"""With these files, programs resolve names only through /etc/hosts."""


class Blueprint(msgspec.Struct, frozen=True, kw_only=True):
    """What a node is made of, before the database adds its own files and its command."""

    mounts: tuple[Mount, ...]
    links: dict[str, str] = {}
    files: dict[str, bytes] = {}
    command: Command
    """The image's own command, with its environment. Without an image, it has no words."""
    entrypoint: tuple[str, ...] | None = None
    """The words that come before a command. None without an image."""
    software: dict[str, str] = {}
    # The rest comes from a compose file.
    address: str = ""
    hostname: str = ""
    aliases: tuple[str, ...] = ()
    conditions: dict[str, str] = {}
    """The services that must start first, each with its condition in `depends_on`."""
    health_check: tuple[str, ...] = ()
    temporary: tuple[str, ...] = ()
    """The folders in memory, which are empty at each start."""
    volumes: tuple[str, ...] = ()
    """The paths that keep their content, even if they are inside such a folder."""
    stop_signal: str = "TERM"
    restart: str = "no"
    """When the program starts again after it has exited by itself, such as `always` or `on-failure:3`."""
