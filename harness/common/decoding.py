"""Decodes the content of a YAML file into a struct, with errors that say what to write."""

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from sunder.harness.common.errors import UsageError, refuse_unknown

_TYPES = {
    "int": "a whole number",
    "float": "a number",
    "str": "text",
    "bool": "true or false",
    "object": "keys and values",
    "array": "a list",
    "null": "nothing",
}


def decode[Struct: msgspec.Struct](content: Mapping[str, Any], kind: type[Struct], source: str) -> Struct:
    """Makes a struct from the content of a file.

    `source` is the file's name in error messages. Raises UsageError for an unknown key or a value of the wrong type.
    """
    fields = [field.encode_name for field in msgspec.structs.fields(kind)]
    for key in content:
        if key not in fields:
            raise refuse_unknown(f"key in {source}", key, fields)
    return convert(content, kind, source)


def convert(value: Any, kind: Any, source: str) -> Any:
    """Converts a value of a file to a type. Raises UsageError if it does not fit."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as problem:
        raise UsageError(f"{source}: {_message(str(problem))}") from None


def _message(problem: str) -> str:
    """Rewrites an error of msgspec for users who do not know Python.

    >>> _message("Expected `int` >= 1 - at `$.workers`")
    'workers: expected a whole number >= 1'
    >>> _message("Expected `str | array | null`, got `object` - at `$.parts[0].worlds`")
    'parts[0].worlds: expected text, a list or nothing, got keys and values'
    """
    problem = re.sub(r" - at `\$\[.*", "", problem)
    what, _, where = problem.rpartition(" - at `$.")
    message = re.sub(r"`([^`]+)`", lambda found: _types(found[1]), what or problem)
    return (f"{where.rstrip('`')}: " if what else "") + message[:1].lower() + message[1:]


def _types(names: str) -> str:
    *others, last = (_TYPES.get(name, name) for name in names.split(" | "))
    return f"{', '.join(others)} or {last}" if others else last
