"""TLS for the connections between nodes. Both sides present a certificate that contains the node's name."""

from __future__ import annotations

import asyncio
import ssl
from typing import NamedTuple

from ..config import Config
from .disk import CannotServe


class Contexts(NamedTuple):
    listener: ssl.SSLContext
    dialler: ssl.SSLContext


def contexts(config: Config) -> Contexts | None:
    """Returns the TLS settings of a node, or None if it has no certificate. Raises CannotServe if a file can't be
    used."""
    if not config.tls_certificate:
        return None
    both = Contexts(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    for context in both:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        try:
            context.load_cert_chain(config.tls_certificate, config.tls_key)
            context.load_verify_locations(config.tls_authority)
        except OSError as problem:  # includes SSLError
            raise CannotServe(
                f"cannot use the certificates: {problem.strerror or problem}; correct `tls_certificate`, `tls_key` and `tls_authority`"
            ) from problem
    return both


def names(connection: asyncio.StreamWriter) -> set[str]:
    """Returns the names in the other side's certificate."""
    certificate: dict[str, tuple[tuple[str, str], ...]] = connection.get_extra_info("peercert") or {}
    return {name for kind, name in certificate.get("subjectAltName", ()) if kind == "DNS"}
