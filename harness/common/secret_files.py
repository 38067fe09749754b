"""Lists the named values in a file. Each format has its parser, and a file without one is read line by line."""

import html
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, cast

from sunder.harness.common import secret_texts
from sunder.harness.common.errors import UsageError
from sunder.harness.common.secret_texts import Named, read_command, read_text, read_value

if TYPE_CHECKING:
    from xml.etree.ElementTree import Element

CODE_SUFFIXES = (
    *(".c", ".cc", ".cjs", ".clj", ".cpp", ".cs", ".erl", ".ex", ".exs", ".go", ".h", ".java", ".js"),
    *(".kt", ".lua", ".mjs", ".php", ".pl", ".py", ".rb", ".rs", ".scala", ".swift", ".ts", ".zig"),
)

NAME_KEYS, VALUE_KEYS = ("name", "key"), ("value", "default", "text")
"""Some formats spell a setting as `{name: password, value: ...}`, and others as `password: {value: ...}`."""

_SETTING = re.compile(r"(?:export\s+|ENV\s+|ARG\s+)?([\w.-]+)(?:\s*[=:]\s*|\s+(?=\S+$))(.*)")
_ELEMENT = re.compile(r"<([\w.:-]+)[^<>]*>([^<]+)</\1>")
"""Matches an element of XML in a text that is no whole document, such as a fragment or a template."""


@lru_cache(maxsize=256)
def read_file(name: str, text: str) -> tuple[Named, ...]:
    """Returns the named values of a file. Its name gives the format, also as in `db.toml.in`."""
    path, text = PurePath(name), text.removeprefix("\ufeff")
    found = [(path.stem, text.strip())] if len(text.split()) == 1 and "=" not in text.rstrip("=\n") else []
    # A template may be invalid until its variables are replaced.
    with suppress(SyntaxError, ValueError, UsageError, RecursionError):
        if path.suffix == ".py":
            from sunder.harness.common.secret_python import read_python

            return tuple(dict.fromkeys(read_python(text)))
        if (data := _parse(path.suffixes, text)) is not None:
            comments = "\n".join(each for each in text.splitlines() if each.lstrip().startswith("#"))
            return tuple(dict.fromkeys((*read_data("", data), *_read_lines(comments))))
    found += _read_code(text) if path.suffix in CODE_SUFFIXES else _read_lines(text)
    return tuple(dict.fromkeys(found))


def read_data(name: str, data: object) -> Iterator[Named]:
    """Yields the named values in nested dicts and lists. A list of texts may be a command."""
    match data:
        case dict():
            mapping = cast("dict[Any, Any]", data)
            own = next((mapping[key] for key in NAME_KEYS if isinstance(mapping.get(key), str)), name)
            for key, value in mapping.items():
                yield from read_data(own if key in VALUE_KEYS else str(key), value)
        case list():
            items = cast("list[Any]", data)
            yield from read_command([each for each in items if isinstance(each, str)])
            for each in items:
                yield from read_data(name, each)
        case str():
            yield from read_value(name, data.strip())
            if "\n" in data.strip():  # a file inside a file
                yield from _read_lines(data)
            elif variable := re.fullmatch(r"([A-Z_][A-Z0-9_]*)=(.* .*)", data):
                yield variable[1], variable[2]
        case int() | float():
            yield name, str(data)
        case _:
            pass


def list_assignments(text: str) -> dict[str, str]:
    """Returns the variables of a `.env` file."""
    return dict(_list_settings(text.removeprefix("\ufeff").splitlines()))


def _parse(suffixes: list[str], text: str) -> object:
    """Returns a file as dicts, lists and texts, or None if its format has no parser."""
    if ".yaml" in suffixes or ".yml" in suffixes:
        from sunder.harness.common.yaml_text import document

        with document(text, "", is_strict=False) as (_, root):
            return root and _convert_yaml(root)
    if ".toml" in suffixes:
        import tomllib

        return tomllib.loads(text)
    if ".xml" in suffixes or text.lstrip().startswith("<"):
        from xml.etree.ElementTree import fromstring

        return {(root := fromstring(text.lstrip())).tag: _convert_xml(root)}
    return json.loads(text) if text.lstrip().startswith(("{", "[")) else None


def _convert_yaml(node: Any) -> object:
    """Keeps each value as it is written, and ignores tags."""
    if node.id == "mapping":
        return {str(key.value): _convert_yaml(value) for key, value in node.value}
    return [*map(_convert_yaml, node.value)] if node.id == "sequence" else node.value


def _convert_xml(element: Element) -> object:
    text = (element.text or "").strip()
    if not (len(element) or element.attrib):
        return text
    children = [(each.tag.rpartition("}")[2], _convert_xml(each)) for each in element]
    leaves = {tag: each for tag, each in children if isinstance(each, str)}
    return [{"text": text, **element.attrib, **leaves}, *({tag: each} for tag, each in children)]


def _read_code(text: str) -> Iterator[Named]:
    """In code, only a text in quotes can be a secret."""
    for name, value in secret_texts.list_quoted(text):
        yield from read_value(name, value)


def _read_lines(text: str) -> Iterator[Named]:
    """Reads files such as `.env`, `my.cnf`, `redis.conf` and scripts, including the settings that are commented out."""
    for name, value in _list_settings([each.lstrip(" \t#;-") for each in text.splitlines()]):
        yield from read_value(name, value)
    yield from read_text(text)
    for name, value in _ELEMENT.findall(text):
        yield from read_value(name, html.unescape(value.strip()))


def _list_settings(lines: list[str]) -> Iterator[Named]:
    for setting in filter(None, (_SETTING.fullmatch(each.strip()) for each in lines)):
        name, value = setting.groups()
        if value.startswith(("'", '"')):
            yield name, next(iter(secret_texts.split_words(value)), "")
        else:
            yield name, re.split(r"\s[#;]", value)[0].rstrip(" \t;")
