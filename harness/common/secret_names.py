"""Decides whether a value is a secret, by its name and by its look. `masking.py` then hides it.

The last word of a name decides. A password is a secret with any value. A token is one unless it is a number, because a
ring has tokens too. Other words, such as `key`, have many meanings, so the value must also look like a key.
A word that looks random may be a secret under any name.
"""

import os
import re
from functools import lru_cache
from itertools import pairwise
from pathlib import PurePath

PASSWORD = r"(?:passwords?|passwd|passphrase|pwd|cli_auth)"
CREDENTIAL = (
    r"(?:token|secret|credentials?|creds|(?:\b|_|require)pass|\bpw|_pw|masterauth"
    r"|(?:api|access|account|admin|auth|encryption|licen[cs]e|master|private|secret|signing|shared)_?keys?)"
)

IDENTIFIERS = ("id", "uuid", "guid", "hash", "sha", "md", "checksum", "digest", "commit", "version")

_PASSWORD, _CREDENTIAL = re.compile(f"{PASSWORD}$"), re.compile(f"{CREDENTIAL}$")
_DOUBTFUL = re.compile(
    rf"(?:{PASSWORD}|{CREDENTIAL})_|(?:\b|_)(?:key|auth|authorization|login|cookie|salt|psk|pin)$"
)
_ORDINARY = re.compile(
    r"_(?:file|path|dir|url|uri|endpoint|id|name|type|method|algorithm|encryption|mode|backend|format|policy|prefix|header)$"
    r"|(?:partition|sort|routing|shard|range|row|cache|foreign)_key$"
)
_TERM = re.compile(
    r"(?:\b|_)(?:(?:fencing|initial|ring|start|end|page|paging|resume|continuation|causality)_token"
    r"|(?:gc|compaction|merge|repair|scan)_pass)$"
)
"""Matches the terms of databases that end like a credential. Their value is a secret only if it looks random."""

_NO_VALUE = re.compile(r"(?i)|none|null|nil|true|false|yes|no|on|off|(?:en|dis)abled|[$<{\[|>&*].{0,1}")
_NUMBERS = re.compile(r"[-+]?\d[-+\d.,]*")
_PATH = re.compile(r"(?:~|\.{0,2})(?:/[a-z0-9_.-]+)+/?|[\w./-]+\.(?:key|pem|crt|json|txt|jks|p12)")
_KEY = re.compile(r"(?=.{8}).*[A-Za-z]\d+[A-Za-z].*|(?=.{16}).*(?:\d|[a-z][A-Z].*[a-z][A-Z]).*", re.DOTALL)

_HEADER = re.compile(r"(?i)x(?:-[a-z]+\d?)+")

_WORD = re.compile(r"[A-Za-z0-9][A-Za-z0-9_+-]{7,}")
_PIECE = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])|\d+")
_HEX = re.compile(r"(?=.*\d)(?=.*[a-f])[0-9a-f]+")
_DURATION = re.compile(r"(?:\d+(?:[dhms]|[mun]s))+")
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[^-]*")

SETTINGS_SUFFIXES = (
    ".yaml",
    ".yml",
    ".conf",
    ".cfg",
    ".cnf",
    ".ini",
    ".toml",
    ".properties",
    ".json",
    ".xml",
    ".acl",
)


@lru_cache(maxsize=4_096)
def is_secret(name: str, value: str) -> bool:
    """Whether the whole value of an option or a variable is a secret.

    >>> is_secret("PGPASSWORD", "1"), is_secret("apiToken", "abc"), is_secret("cluster_key", "f3a9c1d07b")
    (True, True, True)
    >>> is_secret("api_token", "none"), is_secret("token", "256"), is_secret("sort_key", "created_at")
    (False, False, False)
    """
    words = _split_words(name)
    is_term, is_number = _TERM.search(words), _NUMBERS.fullmatch(value)
    is_credential = _is_password(name) or (_CREDENTIAL.search(words) and not (is_term or is_number))
    is_likely = is_term or (_DOUBTFUL.search(words) and not _ORDINARY.search(words))
    if not (is_credential or (is_likely and _KEY.fullmatch(value) and not is_number)):
        return False
    is_path = _PATH.fullmatch(value) or (value.startswith("/") and os.path.exists(value))
    return has_value(value) and not is_path and not _is_header(words, value)


def _is_header(words: str, value: str) -> bool:
    """Whether a constant holds the name of a header, as `SESSION_TOKEN = "Session-Token"` does."""
    return bool(_HEADER.fullmatch(value)) or (
        "-" in value and words.endswith(value.lower().replace("-", "_"))
    )


def _is_password(name: str) -> bool:
    return name not in ("PWD", "OLDPWD") and bool(_PASSWORD.search(_split_words(name)))


def has_value(text: str) -> bool:
    """False for words such as `none` and `off`, which say that there is no secret."""
    return not _NO_VALUE.fullmatch(text)


def _split_words(name: str) -> str:
    """Returns a name in snake case, without a final number."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])|[-.]", "_", name).lower().rstrip("0123456789_")


def list_random_words(text: str) -> set[str]:
    """Returns the words that a generator seems to have made.

    >>> list_random_words("x86_64-linux-gnu MaxGCPauseMillis dc1-rack1-node1 1h30m15s id=a7Kq92mPz4")
    {'a7Kq92mPz4'}
    """
    words = {each.rstrip("_+-") for each in _WORD.findall(_CERTIFICATE.sub("", text))}
    return set(filter(_is_random, words))


def is_identifier(name: str) -> bool:
    """Whether a name says that its value only identifies something. Such a value looks random, but is no suspect.

    >>> [is_identifier(each) for each in ("cluster_id", "schemaSha256", "EMPTY_MD5", "motd", "valid")]
    [True, True, True, False, False]
    """
    return _split_words(name).rpartition("_")[2] in IDENTIFIERS


def _is_random(word: str) -> bool:
    if _HEX.fullmatch(word):
        return len(word) > 12 and len(word) != 40  # runs must be able to name commits
    parts = (_PIECE.findall(each.rstrip("0123456789")) for each in re.split("[_+-]", word))
    breaks = sum(not all(map(_is_syllable, pair)) for pieces in parts for pair in pairwise(pieces))
    return breaks >= max(3, min(len(word) / 6, 5)) and not _DURATION.fullmatch(word)


def _is_syllable(piece: str) -> bool:
    return len(piece) > 1 and any(each in "aeiouy" for each in piece.lower())


def is_env_file(path: str | PurePath) -> bool:
    """
    >>> [is_env_file(each) for each in ("a/.env", "prod.env", ".env.local", "db.env.prod", "env.py")]
    [True, True, True, True, False]
    """
    return "env" in PurePath(path).name.split(".")[1:]


def is_settings_file(path: str | PurePath) -> bool:
    return is_env_file(path) or PurePath(path).suffix in SETTINGS_SUFFIXES
