"""Decides which options and variables are secrets, by their names and values. `masking.py` then hides them.

The last word of a name decides. A password is a secret with any value. A token is one unless it is a number, because a
ring has tokens too. Other words, such as `key`, have many meanings, so the value must also look random.
"""

import os
import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from pathlib import PurePath
from urllib.parse import unquote

PASSWORD = r"(?:password|passwd|passphrase|pwd|cli_auth)"
CREDENTIAL = (
    r"(?:token|secret|credentials?|(?:\b|_|require)pass|\bpw|_pw|masterauth"
    r"|(?:api|access|account|admin|auth|encryption|licen[cs]e|master|private|secret|signing)_?key)"
)

_PASSWORD, _CREDENTIAL = re.compile(f"{PASSWORD}$"), re.compile(f"{CREDENTIAL}$")
_DOUBTFUL = re.compile(rf"(?:{PASSWORD}|{CREDENTIAL})_|(?:\b|_)(?:key|auth|cookie|salt)$")
_ORDINARY = re.compile(
    r"_(?:file|path|dir|url|uri|endpoint|id|name|type|method|algorithm|encryption|mode|backend|format|policy|prefix)$"
    r"|(?:partition|sort|routing|shard|range|row|cache|foreign)_key$"
)
_TERM = re.compile(
    r"(?:\b|_)(?:(?:fencing|initial|ring|start|end|page|paging|resume|continuation)_token"
    r"|(?:gc|compaction|merge|repair|scan)_pass)$"
)
"""Matches the terms of databases that end like a credential. Their value is a secret only if it looks random."""

_NO_VALUE = re.compile(r"(?i)|none|null|nil|true|false|yes|no|on|off|(?:en|dis)abled|[$<{\[|>&*].{0,1}")
_NUMBERS = re.compile(r"[-+]?\d[-+\d.,]*")
_PATH = re.compile(r"(?:~|\.{0,2})(?:/[a-z0-9_.-]+)+/?|[\w./-]+\.(?:key|pem|crt|json|txt|jks|p12)")
_RANDOM = re.compile(r"(?=.{8}).*[A-Za-z]\d+[A-Za-z].*|(?=.{16}).*(?:\d|[a-z][A-Z].*[a-z][A-Z]).*", re.DOTALL)

_LOGIN = re.compile(r"://(?P<user>[^/\s:@]*)(?::(?P<password>[^/\s]+))?@")
_IN_SYNTAX = tuple(
    map(
        re.compile,
        (
            r"(?<![\w.-])[\w.-]+:(?P<password>[^\s\"'@]+)@(?:tcp|unix)\(",  # a data source name of Go
            r"(?i:authorization)[\"']?\s*[:=]\s*f?[\"']?(?i:bearer|basic|token) +(?P<password>[^\s\"']+)",
            r"\bBearer +(?P<password>[\w.~+/=-]{16,})",
            r"(?i:\b(?:set)?user) \S+ (?:reset )?on(?: [^\s>]\S*)* >(?P<password>[^\s\"']+)",  # an ACL of Redis
            rf"(?i)<[\w.-]*(?:{PASSWORD}|secret)>\s*(?P<password>[^<\s]+)\s*</",
        ),
    )
)
"""Patterns for the passwords that a syntax marks, and no name."""
_VALUE = r"""(?:"(?P<double>(?:[^"\\]|\\.)*)"|'(?P<single>[^']*)'|(?P<bare>%s))"""
_IN_TEXT = re.compile(
    r"(?<![\w.-])(?=(?:(?P<flag>--[\w.-]+) +(?!-)|(?P<name>[\w.-]+)(?:=|:?-(?<=\w:-)))"
    + _VALUE % r"""(?:(?![,;&][\w.-]+=)[^\s"'}])+""" + ")"
)  # fmt: skip
_IN_LINE = re.compile(
    r"""(?m)^[\ufeff \t#-]*(?:export +)?["']?(?P<name>[\w.-]+)["']?(?:[ \t]*[=:][ \t]*|[ \t]+(?=\S+[ \t\r]*$))"""
    + _VALUE % r"[^\s{\[|>&*].*?(?=[ \t]+#|[ \t\r]*$)"
)  # fmt: skip
_IN_MAPPING = re.compile(
    r"""(?<!\$)[{,]\s*["']?(?P<name>[\w.-]+)["']?[ \t]*:[ \t]*""" + _VALUE % r"[^\s,{}\[]+(?=\s*[,}])"
)
_REFERENCE = re.compile(r"(?<!\$)\$[{(A-Z_]|^\{[\w.]*[}\[(]|^%s$")
"""Matches a variable of a shell, or a field of a format string."""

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
    if not (is_credential or (is_likely and _RANDOM.fullmatch(value) and not is_number)):
        return False
    is_path = _PATH.fullmatch(value) or (value.startswith("/") and os.path.exists(value))
    return has_value(value) and not is_path


def _is_password(name: str) -> bool:
    return name not in ("PWD", "OLDPWD") and bool(_PASSWORD.search(_split_words(name)))


def has_value(text: str) -> bool:
    """False for words such as `none` and `off`, which say that there is no secret."""
    return not _NO_VALUE.fullmatch(text)


def _split_words(name: str) -> str:
    """Returns a name in snake case, without a final number."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])|[-.]", "_", name).lower().rstrip("0123456789_")


def find_in_variable(name: str, value: str) -> Iterator[tuple[str, str]]:
    """Yields the name and the value of each secret in an option or a variable. It may be a part, as in a URL."""
    if is_secret(name, value):
        yield name, value
    if any(each in value for each in ("=", "@", "--", " ", "<")):
        yield from find_in_text(value)


def find_in_text(text: str) -> Iterator[tuple[str, str]]:
    """Yields the secrets in a command, a URL or a list of options.

    >>> [*find_in_text("TOKEN=$TOKEN db --requirepass 'a b' -Dssl.password=c postgres://me:d@db")]
    [('password', 'd'), ('requirepass', 'a b'), ('Dssl.password', 'c')]
    """
    yield from _find_passwords(text)
    yield from _select_secrets(_IN_TEXT, text)


def _find_passwords(text: str) -> Iterator[tuple[str, str]]:
    for login in _LOGIN.finditer(text):
        password = login["password"] or (login["user"] if len(login["user"]) >= 20 else "")
        if _is_literal(password):
            yield from (("password", each) for each in dict.fromkeys((unquote(password), password)))
    marked = (each["password"] for pattern in _IN_SYNTAX for each in pattern.finditer(text))
    yield from (("password", each) for each in marked if _is_literal(each))


def find_in_file(text: str, *, only_quoted: bool = False) -> Iterator[tuple[str, str]]:
    """Yields the secrets in a file such as YAML or `.env`. In code, only a value in quotes can be one."""
    yield from _find_passwords(text)
    for pattern in (_IN_TEXT, _IN_LINE, _IN_MAPPING):
        yield from _select_secrets(pattern, text, only_quoted=only_quoted)


def locate(
    text: str, is_wanted: Callable[[str, str], bool], *, only_quoted: bool = False
) -> Iterator[tuple[int, int]]:
    """Yields the start and the end of each secret in a file. In code, only a value in quotes can be one."""
    marked = (each for pattern in (_LOGIN, *_IN_SYNTAX) for each in pattern.finditer(text))
    yield from (each.span("password") for each in marked if _is_literal(each["password"]))
    for each in (each for pattern in (_IN_TEXT, _IN_LINE, _IN_MAPPING) for each in pattern.finditer(text)):
        group = next(group for group in ("double", "single", "bare") if each[group] is not None)
        name, value = (each["name"] or each["flag"]).lstrip("-"), _read_value(each)
        if not (only_quoted and group == "bare") and is_wanted(name, value) and not _REFERENCE.match(value):
            yield each.span(group)


def _is_literal(password: str | None) -> bool:
    return bool(password and not _REFERENCE.search(password))


def list_assignments(text: str) -> dict[str, str]:
    """Returns all variables of a `.env` file."""
    return {each["name"]: _read_value(each) for each in _IN_LINE.finditer(text)}


def _select_secrets(
    assignment: re.Pattern[str], text: str, *, only_quoted: bool = False
) -> Iterator[tuple[str, str]]:
    for each in assignment.finditer(text):
        name, value = (each["name"] or each["flag"]).lstrip("-"), _read_value(each)
        if not (only_quoted and each["bare"]) and is_secret(name, value) and not _REFERENCE.match(value):
            yield name, value


def _read_value(assignment: re.Match[str]) -> str:
    if (quoted := assignment["double"]) is not None:
        return re.sub(r'\\([\\"$])', r"\1", quoted.replace(r"\n", "\n"))
    return assignment["single"] or assignment["bare"] or ""


def is_env_file(path: str | PurePath) -> bool:
    """
    >>> [is_env_file(each) for each in ("a/.env", "prod.env", ".env.local", "db.env.prod", "env.py")]
    [True, True, True, True, False]
    """
    return "env" in PurePath(path).name.split(".")[1:]


def is_settings_file(path: str | PurePath) -> bool:
    return is_env_file(path) or PurePath(path).suffix in SETTINGS_SUFFIXES
