"""Keeps secrets out of stored hashes. A weak one could be guessed from a hash, and a new one would look like a new build.

Unlike masking, this depends only on the file itself, so all processes get the same hash.
"""

from pathlib import PurePath

from sunder.harness.common import masking, secret_names

BYTES_MAX = 100_000
"""A larger file is no file with settings."""

MARK = "*"
"""Ends the hash of something from which a secret was left out."""


def may_have_secrets(name: str | PurePath) -> bool:
    """Whether `blank` looks into a file with this name."""
    return PurePath(name).suffix in (".py", ".sh") or secret_names.is_settings_file(name)


def blank(name: str | PurePath, content: bytes) -> bytes:
    """Returns a file with settings, or a script, with MASK in the place of each secret. Other files stay as they are."""
    if len(content) > BYTES_MAX or not may_have_secrets(name):
        return content
    return masking.blank(content, masking.find_in_file(name, content.decode(errors="replace")))


def mark(digest: str, *, is_blanked: bool) -> str:
    return digest + MARK if is_blanked else digest


def are_comparable(then: object, now: object) -> bool:
    """False if only the earlier hash may cover a secret, as those of earlier releases do. It then differs in any case."""
    return str(then).endswith(MARK) or not str(now).endswith(MARK)
