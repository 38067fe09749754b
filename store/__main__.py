"""Starts one node of the store: `python -m sunder.store --config FILE.json`."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator
from typing import Never

import msgspec

from .config import NAME_RULE, Config, is_name

MISTAKE = 254
"""Exit status for mistakes that the user can correct."""

EXAMPLE = Config(
    node="a",
    peers={"a": "127.0.0.1:8101", "b": "127.0.0.1:8102", "c": "127.0.0.1:8103"},
    host="127.0.0.1",
    http_port=8001,
    peer_port=8101,
    directory="/tmp/sunder/a",
)


def refuse(message: str) -> Never:
    """Prints a message and exits."""
    print(message, file=sys.stderr)
    raise SystemExit(MISTAKE)


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> Never:
        refuse(f"python -m sunder.store: {message}; see `python -m sunder.store --help`")


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="python -m sunder.store",
        description="Runs one node of a Dynamo-style store.",
        allow_abbrev=False,
    )
    what = parser.add_mutually_exclusive_group(required=True)
    what.add_argument("--config", metavar="FILE.json", help="run a node with this configuration")
    what.add_argument("--print-example", action="store_true", help="print an example configuration")
    return parser


def load(path: str) -> Config:
    """Reads a configuration. Exits with a message if it is invalid."""
    try:
        with open(path, "rb") as file:
            config = msgspec.json.decode(file.read(), type=Config)
    except OSError as problem:
        refuse(f"cannot read {path}: {problem.strerror}; `--print-example` prints an example configuration")
    except msgspec.DecodeError as problem:
        refuse(f"{path} is not a valid configuration: {problem}; `--print-example` prints a valid one")
    for message in mistakes(config):
        refuse(f"{path}: {message}")
    return config


def mistakes(config: Config) -> Iterator[str]:  # noqa: PLR0912  a flat list of independent rules
    """Yields a message for each invalid setting."""
    from .server.peers import split_address  # noqa: PLC0415  # slow to import, see main

    if config.node not in config.peers:
        yield f"`peers` must include this node, {config.node!r}"
    for name, address in config.peers.items():
        if not is_name(name):
            yield f"a node's name (`node`, `peers`) consists of {NAME_RULE}; got {name[:80]!r}"
        try:
            split_address(address)
        except ValueError:
            yield f"the address of {name!r} in `peers` must be host:port; got {address!r}"
    if config.http_port == config.peer_port != 0:
        yield f"`http_port` and `peer_port` must differ; both are {config.http_port}"
    sections = [("", config), *((f"buckets.{name}.", bucket) for name, bucket in config.buckets.items())]
    for where, section in sections:
        for field in ("r", "w", "pr", "pw"):
            if (getattr(section, field) or 0) > config.n:
                yield f"`{where}{field}` must be at most n, which is {config.n}"
    if config.client_token and not config.admin_token:
        yield "`client_token` needs an `admin_token`; otherwise, `/admin` would show the data to anyone"
    files = {name: getattr(config, name) for name in ("tls_certificate", "tls_key", "tls_authority")}
    if any(files.values()) and not all(files.values()):
        missing = ", ".join(f"`{name}`" for name, path in files.items() if not path)
        yield f"TLS needs three files; not set: {missing}"
    for name in config.members:
        if name not in config.peers:
            yield f"`members` contains {name!r}, which has no address in `peers`"
    if config.join and len(config.peers) < 2:
        yield "`join` requires at least one member of the ring in `peers`"
    if config.join and config.node in config.members:
        yield f"`members` must not contain this node, {config.node!r}, because `join` is set"
    if not config.join and config.n > len(config.members or config.peers):
        yield f"`n` is {config.n}, but the ring has only {len(config.members or config.peers)} nodes"


def main() -> None:
    arguments = _parser().parse_args()
    if arguments.print_example:
        print(msgspec.json.format(msgspec.json.encode(EXAMPLE), indent=2).decode())
        return
    # Imported here, because the import is slow and is needed only to start the node.
    from .server import disk, process  # noqa: PLC0415

    config = load(arguments.config)
    try:
        process.run(config)
    except disk.CannotServe as problem:
        refuse(str(problem))


if __name__ == "__main__":
    main()
