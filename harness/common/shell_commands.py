"""Renders t-strings as shell commands. No other file quotes for a shell."""

import re
import shlex
from pathlib import PurePath
from string.templatelib import Template
from typing import Any, LiteralString

type Script = Template | LiteralString
"""Shell code: a t-string, or a constant. A type checker rejects an f-string with variable fields."""


def sh(script: Script) -> str:
    """Returns the text of a shell command, with each field quoted. Raises TypeError for a field such as None or bytes.

    A string, a number or a path is one word, a list or a tuple is several, and another t-string is code. `{x:raw}` makes
    a string code too, and `{x:glob}` lets the shell expand its `*` and `?`.

    Put no field inside quotes or a here-document, where the shell would misread its quotes. Write `"$HOME"/{name}` or
    `<<<{text}` instead. To pass a command as one word, write `bash -c {sh(command)}`.

    >>> files, count = ["a b", "$c"], t"wc -l >{'my logs/count'}"
    >>> print(sh(t"cat {files} {'my logs/*.log':glob} | {count}; sleep {1 / 3:.1f}; {'echo $?':raw}"))
    cat 'a b' '$c' 'my logs/'*.log | wc -l >'my logs/count'; sleep 0.3; echo $?
    """
    if isinstance(script, str):
        return script
    text = ""
    for part in script:
        text += part if isinstance(part, str) else _render(part.value, part.format_spec)
    return text


def _render(value: Any, spec: str) -> str:
    match value:
        case Template():
            return sh(value)
        case str() if spec == "raw":
            return value
        case str() if spec == "glob" and value:
            return re.sub(r"[^*?]+", lambda literal: shlex.quote(literal[0]), value)
        case str() | PurePath():
            return shlex.quote(str(value))
        case int() | float():
            return shlex.quote(format(value, spec))
        case [*items]:
            return " ".join([_render(each, spec) for each in items])
        case _:  # a generator too, which would be empty the second time
            raise TypeError(f"a shell command cannot contain {value!r}")
