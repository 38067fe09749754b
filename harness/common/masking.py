"""The gate for all that leaves sunder: it knows the secrets of this process, and masks them.

Secrets are added where they enter: with the command line, the options, `sunder.yaml`, and the test (core/spec/secrets.py).
`secret_files.py` and `secret_texts.py` parse these into named values, and `secret_names.py` says which are secrets.
Nodes, clients and workers get the real values. Masks are applied at these places:

    the history         as it is written, so that the run and `sunder check` judge the same text
    `Recorded`          logs, errors and captures, before anything quotes, cuts or groups them
    the world's files   on their way from a private folder into the run's (core/private_folder.py)
    all else            in `write_file`, `screen`, the campaign's log and the webhook

A secret is masked wherever it occurs, however it is quoted. The exception is a *common* value, which may occur by
chance: a short one, a number, a word of sunder's own code such as `postgres`, or a public name such as that of a node.
It is masked only after its name and in URLs. Masking it everywhere would damage histories, and give it away.

A random word in the user's files is a *suspect*: it is masked under any name. But it may be a mere identifier, so it is
spared if the run needs it, as a name, an option or an operation's value. So no replay ever asks for a suspect.
"""

import re
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache, cached_property
from itertools import chain
from pathlib import Path, PurePath
from typing import Any, cast
from zlib import crc32

from sunder.harness.common import secret_files, secret_names, secret_texts
from sunder.harness.common.secret_texts import Named

MASK = "MASKED"
"""Stands for a secret. It needs no quotes in any format."""

COMMON_CHARS_MAX = 5
WORD_CHARS_MAX = 19
"""A longer value is neither a number that a run measures, nor a word."""
PART_CHARS_MIN = 8
"""If sunder cuts a long text inside a secret, a rest of this length is masked."""
LINE_CHARS_MIN = 16
"""Lines of this length in a secret, such as a private key, are secrets too."""
CHUNK_BYTES = 1 << 22
SETTINGS_BYTES_MAX = 1 << 20
SUSPECTS_MAX = 200
"""A file with more random words holds data, and not settings."""
SUSPECT = ""
"""The name of a suspect."""

_QUOTE = rb"""(?:\\*["']|&quot;|&#x27;)"""
_ELLIPSIS = r"(?:\.\.\.|…)".encode()
_INVOCATION = re.compile(rb'(?m)^\{"process":\d+,"type":"invoke".*')
_CONTROLS = {"\n": "n", "\r": "r", "\t": "t"}


_known: dict[str, _Secret] = {}
"""By their values, the longest first, because one may contain another."""
_public: set[str] = set()
_choices: set[str] = set()
_declared: set[str] = set()
_spared: set[str] = set()


def add(secrets: Iterable[Named]) -> None:
    """Masks these values from now on. Each comes with its name."""
    global _known  # noqa: PLW0603  other threads may be reading the old dict
    found = dict(_known)
    for name, value in _with_lines(secrets):
        names: frozenset[str] = found[value].names if value in found else frozenset()
        if name not in names and secret_names.has_value(value) and MASK not in value:
            found[value] = _Secret(value, names | {name})
    _known = dict(sorted(found.items(), key=lambda each: (-len(each[0]), each[0])))


def _with_lines(secrets: Iterable[Named]) -> Iterator[Named]:
    for name, whole in secrets:
        lines = (each.strip() for each in whole.splitlines() if not each.startswith("-----"))
        yield from ((name, each) for each in {whole.strip(), *(x for x in lines if len(x) >= LINE_CHARS_MIN)})


def declare(names: Iterable[str]) -> None:
    """Notes the variables that are secret, whatever they are called."""
    _declared.update(each.upper() for each in names)


def add_variables(variables: Mapping[str, object]) -> None:
    """Masks the secrets among these options or variables from now on."""
    for name, value in variables.items():
        if isinstance(value, str):
            add(_find(name, value))


def is_secret(name: str, value: str) -> bool:
    """Whether the whole value of an option or a variable is a secret."""
    return secret_names.has_value(value) if name.upper() in _declared else secret_names.is_secret(name, value)


def has_secret(name: str, value: str) -> bool:
    """Whether an option or a variable is a secret, or contains one."""
    content = value.encode(errors="surrogatepass")
    is_known = any(name != SUSPECT for name, _ in list_secrets_in(content))
    return is_known or any(MASK not in each for _, each in _find(name, value))


def _find(name: str, value: str) -> list[Named]:
    """The whole value is never taken for a reference, because the shell has replaced those."""
    whole = [(name, value)] if is_secret(name, value) else []
    return whole + _select(secret_texts.read_value(name, value))


def _select(named: Iterable[Named]) -> list[Named]:
    return [each for each in named if is_secret(*each) and not secret_texts.is_reference(each[1])]


def add_command(command: str | Iterable[object]) -> None:
    """Masks the secrets in a line for a shell, or in a list of words, from now on."""
    add(_select(secret_texts.read_command([command] if isinstance(command, str) else [*map(str, command)])))


def add_data(data: object) -> None:
    """Masks the secrets in nested dicts and lists from now on."""
    add(_select(secret_files.read_data("", data)))


def find_in_file(name: str | PurePath, text: str) -> list[Named]:
    """Returns the secrets that the text of a file names. The name of the file gives its format."""
    return _select(secret_files.read_file(PurePath(name).name, text))


def add_file(file: Path, text: str | None = None) -> None:
    """Masks the secrets and the suspects in one of the user's files from now on."""
    text = read_settings(file) if text is None else text
    add(find_in_file(file, text))
    named = secret_files.read_file(file.name, text)
    values = [value for _, value in named]
    is_code = file.suffix in secret_files.CODE_SUFFIXES  # nothing repeats its comments and names
    suspects = secret_names.list_random_words("\n".join(values if is_code else [text, *values]))
    suspects -= {value for name, value in named if secret_names.is_identifier(name)}
    add((SUSPECT, each) for each in suspects if len(suspects) <= SUSPECTS_MAX)


def add_env_files(folder: Path) -> None:
    """Masks the secrets in files such as `.env` and `prod.env` from now on."""
    for file in filter(secret_names.is_env_file, folder.glob("*.env*")):
        add_file(file)


def read_settings(file: Path) -> str:
    """Returns the text of a file, or nothing if it is binary or cannot be read. Whoever needs the file reports that."""
    with suppress(OSError):
        if file.is_file() and file.stat().st_size <= SETTINGS_BYTES_MAX:
            return "" if "\0" in (text := file.read_text("utf-8", "replace")) else text
    return ""


def add_public(names: Iterable[str]) -> None:
    """Notes names that runs need in order to be read again, such as those of nodes. A value in one of them is common."""
    _public.update(names)


def add_choices(values: Iterable[object]) -> None:
    """Notes the possible values of an option. Saved runs name them, so they are never masked."""
    _choices.update(map(str, values))


def spare(texts: Iterable[object]) -> None:
    """Notes texts that a run must record as they are. The suspects in them are not masked, but secrets are."""
    _spared.update(map(str, texts))


def forget() -> None:
    for each in (_known, _public, _choices, _declared, _spared):
        each.clear()


def has_secrets() -> bool:
    return bool(_known)


def list_secrets_in(content: bytes) -> list[tuple[str, str]]:
    """Returns the known secrets that occur in a file, as `add` takes them."""
    found = (each for each in _list_secrets() if each.replace(content, each.fill) != content)
    return [(name, each.value) for each in found for name in each.names]


def mask[Text: (str, bytes)](text: Text) -> Text:
    """Returns the text with MASK in the place of each secret. JSON, HTML and commands stay valid."""
    if not _known:
        return text
    if isinstance(text, str):
        return mask(text.encode(errors="surrogatepass")).decode(errors="surrogatepass")
    for secret in _list_secrets():
        text = secret.replace(text, lambda _: MASK.encode())
    return text


def mask_history(lines: bytes) -> bytes:
    """Like `mask`, but first spares the suspects that a workload uses as keys or values. The checkers must tell them apart."""
    if present := [each for each in _list_secrets() if each.is_suspect and each.raw in lines]:
        invoked = b"".join(_INVOCATION.findall(lines))
        spare(each.value for each in present if each.raw in invoked)
    return mask(lines)


def blank(content: bytes, secrets: Iterable[Named]) -> bytes:
    """Masks only these secrets. The result does not depend on what this process knows."""
    for name, value in sorted(_with_lines(secrets), key=lambda each: (-len(each[1]), each)):
        secret = _Secret(value, frozenset({name}))
        content = secret.replace_whole(content, lambda _: MASK.encode(), is_common=secret.is_plain)
    return content


def mask_data(data: Any) -> Any:
    """Masks all texts in nested lists, tuples and dicts. A key, or the first item of a pair, is the name of its value."""
    if not _known:
        return data
    match data:
        case str():
            return mask(data)
        case bytes():
            return mask_binary(data)
        case dict():
            return dict(map(mask_data, cast("dict[Any, Any]", data).items()))
        case [str(name), str(value)] if name and value in _known and name in _known[value].names:
            pair = name, value if value in _choices else MASK
            return [*pair] if isinstance(data, list) else pair
        case list() | tuple():
            return type(data)(map(mask_data, data))  # pyright: ignore[reportUnknownArgumentType, reportUnknownVariableType]
        case _:
            return data


def omit_secrets(variables: Mapping[str, str]) -> dict[str, str]:
    """Returns the options or variables that are no secrets, with masks for the secrets inside their values."""
    masked = (mask_data(pair) for pair in variables.items() if not is_secret(pair[0], pair[1] or MASK))
    return {name: value for name, value in masked if value != MASK}


def mask_file(content: bytes) -> bytes:
    """Masks a text, or a binary file such as a program."""
    return mask_binary(content) if b"\0" in content else mask(content)


def mask_binary(content: bytes) -> bytes:
    """Like `mask`, but keeps all lengths and offsets."""
    for secret in _list_secrets():
        content = secret.replace(content, secret.fill)
    return content


def unmask_binary(content: bytes) -> bytes:
    """Undoes `mask_binary` for the secrets that the user has given again, so that a replay can be compared with a run."""
    for secret in _list_secrets():
        filler = _Secret(secret.fill(len(secret.raw)).decode(), secret.names)
        content = filler.replace_whole(content, lambda _, raw=secret.raw: raw, is_common=secret.is_common)
    return content


def copy_file(source: str | Path, target: str | Path) -> None:
    """Copies a file of any size and kind, and masks it. Raises OSError."""
    if not _known:
        shutil.copy(source, target)
        return
    with open(source, "rb") as old, open(target, "wb") as new:
        while chunk := old.read(CHUNK_BYTES) + old.readline(CHUNK_BYTES):
            new.write(mask_file(chunk))
    shutil.copymode(source, target)


def copy_tree(source: Path, target: Path) -> None:
    """Copies a folder, and masks its files. Raises OSError."""
    shutil.copytree(source, target, copy_function=copy_file, dirs_exist_ok=True)


def _list_secrets() -> list[_Secret]:
    def is_spared(secret: _Secret) -> bool:
        return secret.is_suspect and any(secret.value in each for each in (*_spared, *_public, *_choices))

    return [each for value, each in _known.items() if value not in _choices and not is_spared(each)]


class _Secret:
    def __init__(self, value: str, names: frozenset[str]) -> None:
        self.value, self.names = value, names
        self.raw = value.encode(errors="surrogatepass")
        self._plain = max(re.findall(rb"[A-Za-z0-9]*", self.raw), key=len)
        """Its longest part that no quoting changes."""

    @property
    def is_suspect(self) -> bool:
        return self.names == {SUSPECT}

    @property
    def is_common(self) -> bool:
        return any(self.value in each for each in (*_public,)) or self.is_plain

    @property
    def is_plain(self) -> bool:
        """Whether it is short, a number, or a word that sunder writes itself."""
        value = self.value
        return len(value) <= COMMON_CHARS_MAX or (
            len(value) <= WORD_CHARS_MAX and (not any(map(str.isalpha, value)) or _is_in_own_code(self.raw))
        )

    def fill(self, length: int) -> bytes:
        """Returns a mask of this length. It depends on the name, so that `unmask_binary` can tell secrets apart."""
        name = min(self.names - {SUSPECT}, default=self.value)
        return (b"*%04x" % (crc32(name.encode(errors="replace")) >> 16)).ljust(length, b"*")[:length]

    def replace(self, content: bytes, make: Callable[[int], bytes]) -> bytes:
        """Replaces each occurrence. `make` gets its length, and returns the replacement."""
        if self._plain in content:
            content = self.replace_whole(content, make, is_common=self.is_common)
        if len(self.raw) > WORD_CHARS_MAX and not self.is_common:
            content = self._replace_parts(content, make)
        return content

    def replace_whole(self, content: bytes, make: Callable[[int], bytes], *, is_common: bool) -> bytes:
        if not is_common:
            return self._quoted.sub(lambda found: make(len(found[0])), content)

        def replace_if_named(found: re.Match[bytes]) -> bytes:
            before = content[max(0, found.start() - 100) : found.start()]
            is_login = content.startswith(b"@", found.end()) and re.search(rb"://[^/\s:@]*:\Z", before)
            return make(len(found[0])) if is_login or self._name.search(before) else found[0]

        return self._word.sub(replace_if_named, content)

    def _replace_parts(self, content: bytes, make: Callable[[int], bytes]) -> bytes:
        """Replaces its beginning before a cut, and its end after one."""
        raw = self.raw

        def replace_part(found: re.Match[bytes]) -> bytes:
            part = found["part"]
            is_cut = found["dots"] or len(part) > WORD_CHARS_MAX
            is_part = is_cut and (raw.startswith(part) or raw.endswith(part))
            return found[0].replace(part, make(len(part))) if is_part else found[0]

        head, tail, rest = raw[:PART_CHARS_MIN], raw[-PART_CHARS_MIN:], rb"\S{0,%d}?" % len(raw)
        if head in content:
            before_cut = rb'(?P<part>%s%s)(?:(?P<dots> ?%s)|(?=["\r\n]|\Z))' % (
                re.escape(head),
                rest,
                _ELLIPSIS,
            )
            content = re.sub(before_cut, replace_part, content)
        if tail in content:
            after_cut = rb"(?P<dots>%s ?)(?P<part>%s%s)" % (_ELLIPSIS, rest, re.escape(tail))
            content = re.sub(after_cut, replace_part, content)
        return content

    @cached_property
    def _quoted(self) -> re.Pattern[bytes]:
        return re.compile(b"".join(map(_match_quoted, self.value)))

    @cached_property
    def _word(self) -> re.Pattern[bytes]:
        """Matches the value as a whole word. The value comes first, because that makes the search fast."""
        is_first = rb"(?<![\w.]%s)" % re.escape(self.raw) if self.raw.isalnum() else b""
        return re.compile(self._quoted.pattern + is_first + rb"(?![\w-]|\.\w)")

    @cached_property
    def _name(self) -> re.Pattern[bytes]:
        """Matches the text before a value that follows its name. In JSON, that value must be a text."""
        own = (re.sub(r"[\W_]", ".", each) for each in sorted(self.names - {SUSPECT}))
        names = "|".join((*own, secret_names.PASSWORD)).encode()
        between = rb"(?:(?: *[=:] *| +|:-)%s?|%s *[=:] *%s)" % (_QUOTE, _QUOTE, _QUOTE)
        return re.compile(rb"(?i)(?:%s)%s\Z" % (names, between))


def _match_quoted(char: str) -> bytes:
    """Returns a pattern for a character as JSON, Python, Markdown, HTML, URLs, shells and YAML write it, also nested."""
    raw = char.encode(errors="surrogatepass")
    if raw.isalnum():
        return raw
    code, units = ord(char), char.encode("utf-16-be", "surrogatepass").hex(" ", 2).split()
    forms = [
        rb"(?:\\\\)+|\\" if char == "\\" else rb"\\*" + re.escape(raw),
        b"(?i:%s)" % b"".join(b"%%(?:25)?%02x" % each for each in raw),
        b"(?i:%s)" % b"".join(rb"\\+x%02x" % each for each in raw),
        b"(?i:%s)" % b"".join(rb"\\+u" + each.encode() for each in units),
        rb"\\*&(?:amp;)*(?:#%d|#x%x);" % (code, code),
    ]
    if entity := {"&": b"amp", "<": b"lt", ">": b"gt", '"': b"quot", "'": b"apos"}.get(char):
        forms.insert(0, rb"\\*&(?:amp;)*%s;" % entity)
    if char.isspace():
        forms += [rb"[ +]", rb"\\+" + _CONTROLS.get(char, " ").encode()]
    if doubled := {"'": rb"(?:%s|\\'){2,5}" % _QUOTE, "$": rb"\$\$"}.get(char):
        forms.append(doubled)
    return b"(?:%s)" % b"|".join(forms)


@cache
def _is_in_own_code(word: bytes) -> bool:
    from sunder.harness.common import own_code

    pages = (own_code.TOP / name for name in own_code.list_files() if name.endswith((".js", ".css")))
    return any(word in file.read_bytes() for file in chain(own_code.list_modules().values(), pages))
