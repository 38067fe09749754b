"""Turns the symbols of C++ and Rust into the names of failpoints and stack frames. Nodes lack its library."""

import re

import pycxxfilt

from sunder.machine.failpoints.functions import OF_LANGUAGE

_OF_COMPILER = ("_ZT", "_ZG")
"""How the symbols of thunks and guards begin."""
_RUST_HASH = re.compile(r"::h[0-9a-f]{16}\b.*")
_RUST_ESCAPES = {"LT": "<", "GT": ">", "LP": "(", "RP": ")", "RF": "&", "BP": "*", "SP": "@", "C": ","}

_REPLACEMENTS = [
    (re.compile(pattern), replacement)
    for pattern, replacement in (
        (r"\(anonymous namespace\)::| \(\..*|@.*", ""),
        (
            r"\boperator(?:\(\)|\[\]|<=>|<(?=<\w)|<<?=?|[-+*/%^&|~!=>,]+|(?:\"\")? [^(]+)(?: (?=<))?",
            "operator",
        ),
        (r"->", ""),
        (r"\{\{?([\w.]+)[^{}]*\}\}?", r"{\1}"),
        (r"'lambda\d*'|\$_\d+", "{lambda}"),
    )
]
"""Removes what would look like a bracket, and the numbers of closures, which change with the code around them."""
_BRACKETS = re.compile(r"\([^()]*\)|\[[^][]*\]"), re.compile(r"(?:::)?<[^<>]*>")
_QUALIFIERS = re.compile(r"(?: const| volatile| &&?)+(?=::|$)| requires .*")


def demangle(symbol: str) -> str:
    """Returns the path of a function, without its types. It is empty for the standard library and for invalid symbols.

    >>> demangle("_ZN2db3LogIiE4syncEv"), demangle("_RNvCs1a_2db4sync"), demangle("_ZNSt6vectorD1Ev")
    ('db::Log::sync', 'db::sync', '')
    """
    try:
        text = "" if symbol.startswith(_OF_COMPILER) else pycxxfilt.demangle(symbol) or ""
    except ValueError:
        return ""
    if _RUST_HASH.search(text):
        text = _unescape(_RUST_HASH.sub("", text))
    for pattern, replacement in _REPLACEMENTS:
        text = pattern.sub(replacement, text)
    name = _name_method(text) if text.startswith("<") else _strip_types(text)
    return "" if OF_LANGUAGE.match(name) else name


def _unescape(text: str) -> str:
    """Rust's older symbols are those of C++, with escapes for the characters that C++ does not allow."""

    def decode(escape: re.Match[str]) -> str:
        return chr(int(escape[1], 16)) if escape[1] else _RUST_ESCAPES.get(escape[2], "")

    return re.sub(r"(?:\b_)?\$(?:u([0-9a-f]{2,5})|([A-Z]+))\$", decode, text).replace("..", "::")


def _name_method(text: str) -> str:
    """Names Rust's `<Type as Trait>::method` after the type, or after the trait if the type is not the program's own."""
    depth, owners, start = 0, list[str](), 1
    for token in re.finditer("[<>]| as ", text):
        depth += {"<": 1, ">": -1}.get(token[0], 0)
        if depth == 0 or (depth, token[0]) == (1, " as "):
            owner = re.sub(r"^(?:[&*]|mut |const |dyn )+", "", text[start : token.start()])
            owners.append(_name_method(owner) if owner.startswith("<") else _strip_types(owner))
            start = token.end()
        if depth == 0:
            break
    own = (each for each in owners if "::" in each and not OF_LANGUAGE.match(each))
    return next((_strip_types(owner + text[start:]) for owner in own), "")


def _strip_types(text: str) -> str:
    """Removes the parameters, the arguments of templates, and the type of the result."""
    for brackets in _BRACKETS:
        count = 1
        while count:
            text, count = brackets.subn("", text)
    return _QUALIFIERS.sub("", text.strip()).rpartition(" ")[2].lstrip("&*")
