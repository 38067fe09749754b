"""Lists the named values in a command, a connection string or a header. `secret_names.py` says which are secrets.

A value that only a syntax marks, such as the password of a URL, gets the name `password`.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import PurePath
from urllib.parse import unquote

Named = tuple[str, str]
"""A name, and its value."""

MARKED = "password"

PASSWORD_FLAGS = {
    "-p": ("mysql", "mariadb", "mongo", "cqlsh", "sshpass", "cypher-shell"),
    "-P": ("sqlcmd", "mosquitto_"),
    "-a": ("redis-cli", "valkey-cli", "keydb-cli"),
    "-w": ("ldap",),
    "-pw": ("nodetool",),
}
"""The short flags for a password, and how the names of their programs begin. Elsewhere, they have other meanings."""
USER_FLAGS = ("-u", "-U", "--user", "--username", "-user", "-username")
LOGINS = ("u", "user", "auth", "login", "userpass", "credentials", "creds")
"""The names whose value may be USER:PASSWORD."""
ASSIGNMENTS_MAX = 4
"""How deep assignments nest, as in `OPTIONS=--set=password=VALUE`."""
SCHEMES = ("bearer", "basic", "token", "apikey")

_NAME = re.compile(r"[A-Za-z_][\w.-]*")
_LOGIN = re.compile(r"(?<![\w.%-])(?P<user>[\w.%-]*)(?::(?!//)(?P<password>[^/\s]+))?@(?=[\w\[${(])")
_PAIR = re.compile(r"[\w.@-]*(?::|(?<=neo4j)/)(?!//|\d+$)(.+)")
_NEXT_PARAMETER = re.compile(r"[?&;,](?=[\w.-]+=)")
_DEFAULT = re.compile(r"\$\{(\w+):?[-=]([^}]+)\}")
_QUOTED = re.compile(r""""((?:[^"\\\n]|\\.)*)"|(?<!\w)'((?:[^'\\\n]|\\.)*)'|`([^`]*)`""")
_REFERENCE = re.compile(r"\$\$?[{(A-Z_]|\{[\w.]*[}\[(]|\{\{|%[sv]$|%\(")
"""Matches a variable of a shell, or a field of a format string."""
_PRIVATE_KEY = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----[^-]+")
_TYPES = ("string", "str", "String", "char", "const", "static", "byte", "final")


def read_value(name: str, value: str) -> Iterator[Named]:
    """Yields a value with its name, and the named values inside it."""
    yield from _read_argument(name, value)
    scheme, _, token = value.partition(" ")
    if scheme.lower() in SCHEMES and name.lower().endswith("authorization"):
        yield MARKED, token.strip()
    yield from read_text(value)


def read_text(text: str) -> Iterator[Named]:
    """Yields the named values in a line for a shell, a URL or a list of options.

    >>> found = dict(read_text("db -pass 'a b' -Dssl.key=c postgres://me:d@db"))
    >>> found["pass"], found["Dssl.key"], found["password"]
    ('a b', 'c', 'd')
    """
    if not any(each in text for each in "=@ \t\n:"):
        return
    yield from (("private_key", each) for each in _PRIVATE_KEY.findall(text))
    yield from _read_logins(text)
    yield from _DEFAULT.findall(text)
    for line in text.replace("\\\n", " ").splitlines():
        yield from _read_words(split_words(line), whole=text)
    yield from list_quoted(text)


def read_command(words: Sequence[str]) -> Iterator[Named]:
    """Yields the named values in a command that needs no shell."""
    for word in words:
        yield from read_text(word)
    yield from _read_neighbours(words)


def split_words(line: str) -> list[str]:
    """Splits a line as a shell does. One with an open quote, such as prose, is split at its spaces."""
    if not any(each in line for each in "\"'\\;|"):
        return line.split()
    lexer = shlex.shlex(line, posix=True, punctuation_chars=";|")
    lexer.whitespace_split, lexer.commenters = True, ""
    try:
        return list(lexer)
    except ValueError:
        return line.split()


def name_program(command: Sequence[str]) -> str:
    """Returns the first program of a command, without its arguments and variables.

    >>> name_program(["sh", "-ec", "KEY=a db-admin create kv"]), name_program(["db-admin", "create"])
    ('db-admin', 'db-admin')
    """
    is_script = len(command) > 2 and command[0] in ("sh", "bash") and command[1].endswith("c")
    return next((each for each in (split_words(command[2]) if is_script else command) if "=" not in each), "")


def is_reference(value: str) -> bool:
    """Whether a text only stands for a value, as `$TOKEN` and `{token}` do."""
    return bool(_REFERENCE.match(value)) or "{}" in value


def list_quoted(text: str) -> Iterator[Named]:
    """Yields each text in quotes, with the name before it. This reads SQL, and languages for which sunder has no parser.

    >>> [*list_quoted('var pw string = "a"; env("KEY", "b")')]
    [('pw', 'a'), ('env', 'KEY'), ('KEY', 'b')]
    """
    end, previous = 0, ""
    for found in _QUOTED.finditer(text):
        before = text[end : found.start()].rstrip().rpartition("\n")[2]
        names = [each for each in _NAME.findall(before[-200:]) if each not in _TYPES]
        name = names[-1] if names else previous if _NAME.fullmatch(previous) else ""
        is_of_sql = name.upper() == "BY" and "IDENTIFIED" in before.upper()
        end, previous = found.end(), re.sub(r"""\\([\\"'])""", r"\1", found[found.lastindex or 0])
        yield MARKED if is_of_sql else name, previous


def _read_logins(text: str) -> Iterator[Named]:
    """Yields the password of `scheme://user:password@host`, also without the scheme. A long user alone is a token."""
    for login in _LOGIN.finditer(text) if "@" in text else ():
        is_url = text.endswith("://", 0, login.start())
        password = login["password"] or (login["user"] if is_url and len(login["user"]) >= 20 else "")
        is_image = text.startswith("sha256:", login.end())
        if password and not is_image and (is_url or "/" not in text[login.start() - 1 : login.start()]):
            yield from ((MARKED, each) for each in dict.fromkeys((unquote(password), password)))


def _read_words(words: Sequence[str], whole: str) -> Iterator[Named]:
    for word in words:
        if len(word) < len(whole) and any(
            each.isspace() or each in "\"'" for each in word
        ):  # it was in quotes
            name, _, value = word.partition("=")
            is_one_value = f'{name}="' in whole or f"{name}='" in whole
            yield from read_text(value if is_one_value else word)
        yield from _read_assignments(word)
    yield from _read_neighbours(words)


def _read_assignments(word: str) -> Iterator[Named]:
    """Reads `name=value`, also in a query, and where the value is another assignment."""
    for part in _NEXT_PARAMETER.split(word) if "=" in word else ():
        pieces = part.split("=")
        for index, before in enumerate(pieces[:-1][:ASSIGNMENTS_MAX], start=1):
            if names := _NAME.findall(before):
                yield from _read_argument(names[-1], "=".join(pieces[index:]).rstrip(",)}"))


def _read_argument(name: str, value: str) -> Iterator[Named]:
    yield name, value
    if re.split("[_.-]", name.lower())[-1] in LOGINS and (login := _PAIR.fullmatch(value)):
        yield MARKED, login[1]


def _read_neighbours(words: Sequence[str]) -> Iterator[Named]:
    """Yields the words whose name is the word before them."""
    words = [each for each in words if each not in ("=", ":", "=>")]
    is_acl = any(each.lower() in ("user", "setuser") for each in words) and "on" in words
    for index, (word, following) in enumerate(pairwise([*words, ""])):
        if is_acl and word.startswith(">"):  # of Redis
            yield MARKED, word[1:]
        elif word.startswith("-"):
            yield from _read_flag(word, "" if following.startswith("-") else following, words[:index])
        elif word.lower() in SCHEMES and index and words[index - 1].lower().endswith("authorization:"):
            yield MARKED, following
        elif _NAME.fullmatch(name := word.lstrip("{").removesuffix(":")):
            is_header = word.endswith(":") and "-" in name
            if is_header or _is_no_prose(following):
                yield MARKED if name == "Bearer" else name, following.rstrip(",]})")


def _is_no_prose(word: str) -> bool:
    """False for the second word of "token expired", and for identifiers, flags, redirections and assignments."""
    is_words = word.strip(".,:;!?()`]}").replace("_", "").isalpha()
    return len(word) > 1 and not (is_words or word[0] in "-<>" or "=" in word.rstrip("="))


def _read_flag(flag: str, following: str, before: Sequence[str]) -> Iterator[Named]:
    if "=" not in flag:
        yield from _read_argument(flag.lstrip("-"), following)
    if flag.startswith("-u"):
        yield from _read_argument("u", flag[2:])
    short, value = (flag, following) if flag in PASSWORD_FLAGS else (flag[:2], flag[2:])
    if programs := PASSWORD_FLAGS.get(short):
        is_known = any(PurePath(each).name.startswith(programs) for each in before)
        has_user = flag in ("-p", "-P") and any(each in USER_FLAGS for each in before)
        if not value.replace(":", "").isdigit() and "=" not in value.rstrip("="):  # a port, or a longer flag
            yield MARKED if is_known or has_user else "login", value
