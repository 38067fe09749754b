"""Bash reads each field of a rendered t-string as it was given, and all of sunder quotes in this one way."""

import ast
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from string.templatelib import Template

import pytest
from commands import ROOT
from hypothesis import example, given, settings
from hypothesis import strategies as st

from sunder.harness.common import shell_commands
from sunder.harness.common.shell_commands import sh

SPECIAL = " \t\n'\"\\$`*?[]{},~#!&|;<>()=-%"
WORDS = st.text(st.sampled_from(SPECIAL) | st.characters(codec="utf-8", min_codepoint=1), max_size=8)
"""No argument of a program can contain the byte 0."""


def print_words(script: Template, at: Path) -> list[str]:
    """Runs a script in which the command `show` prints its arguments, and returns them."""
    show = t"show() {{ for each; do printf '%s\\0' \"$each\"; done; }}; export -f show"
    printed = subprocess.check_output(["bash", "-c", sh(t"{show}; {script}")], cwd=at)
    return printed.decode().split("\0")[:-1]


@settings(max_examples=60, deadline=None)
@given(word=WORDS, words=st.lists(WORDS, max_size=3), number=st.integers())
@example(word="", words=["", "~", "*", "{a,b}", "$HOME", "it's"], number=-1)
def test_bash_reads_each_field_as_it_was_given(
    tmp_path_factory: pytest.TempPathFactory, word: str, words: list[str], number: int
) -> None:
    inner = t"show {word} {words}"
    script = t"""
        {inner}; bash -c {sh(inner)}
        show {[t"--{number}={each}" for each in words]} {Path("/", word)}
        value={word}; show "$value"{word}; read -rd '' line <<<.{word}.; show "$line"
    """
    flags = [f"--{number}={each}" for each in words]
    expected = [word, *words, word, *words, *flags, str(Path("/", word)), word * 2, f".{word}."]
    assert print_words(script, tmp_path_factory.getbasetemp()) == expected


def test_only_wildcards_are_special_in_a_glob(tmp_path: Path) -> None:
    names = ["it's $a [1].log", "it's $a [2].log", "line\nbreak.1"]
    for name in (*names, "other.log"):
        (tmp_path / name).touch()
    patterns = ["it's $a [?]*", "line\nbreak.*", "no such *", ""]
    assert print_words(t"show {patterns:glob}", tmp_path) == [*names, "no such *", ""]


def test_a_string_is_code_only_on_request() -> None:
    code = "echo $HOME"
    assert sh(t"{code:raw}; {code}") == "echo $HOME; 'echo $HOME'"


@pytest.mark.parametrize("value", [None, b"a", {"a": 1}, {"a"}, iter("a"), ["a", None]])
def test_a_field_without_an_obvious_text_is_refused(value: object) -> None:
    with pytest.raises(TypeError, match="a shell command cannot contain"):
        sh(t"echo {value}")


def is_bare(before: str) -> bool:
    """Whether the shell would read the quotes of a field that follows this code."""
    closers = [""]
    for token in re.findall(r"(?s)\$'(?:\\.|[^'])*'|\\[^']|\$\(|<<<?|.", before):
        if token == closers[-1]:
            closers.pop()
        elif closers[-1] == "'":
            closers[-1:] = [] if token.count("'") % 2 else ["'"]
        elif token in ("$(", '"') or (closers[-1] != '"' and token in ("(", "'", "`", "<<")):
            closers.append({"$(": ")", "(": ")", "<<": "a here-document"}.get(token, token))
    return closers[-1] in ("", ")") and not before.endswith(("$", "\\"))


def list_mistakes(source: str) -> Iterator[int]:
    """Yields the lines that quote by hand, give `-c` an f-string, or have a field that `sh` cannot make safe."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case (
                ast.Attribute(ast.Name("shlex"), "quote" | "join")
                | ast.ImportFrom("shlex")
                | ast.Call(ast.Name("sh"), [ast.JoinedStr()])
            ):
                yield node.lineno
            case ast.List(words) | ast.Tuple(words) | ast.Call(args=words):
                for each in zip(words, words[1:], words[2:], strict=False):
                    match each:
                        case ast.Constant("sh" | "bash" | "/bin/sh"), ast.Constant(), ast.JoinedStr():
                            yield node.lineno
            case ast.TemplateStr(parts):
                before = ""
                for part in parts:
                    if isinstance(part, ast.Constant):
                        before += part.value
                        continue
                    is_raw = part.format_spec and part.format_spec.values[0].value == "raw"
                    if part.conversion != -1 or not (is_raw or is_bare(before)):
                        yield part.lineno
                    before += "x"


@pytest.mark.parametrize(
    ("source", "is_wrong"),
    [
        ("shlex.quote(a)", True),
        ("from shlex import join", True),
        ("sh(f'ls {a}')", True),
        ("run('bash', '-c', f'ls {a}')", True),
        ("t'ls {a!r}'", True),
        ("t'ls ${a}'", True),
        ("t\"ls '{a}'\"", True),
        ("t'ls \"$b/{a}\"'", True),
        (r"t'cat <<END\n{a}\nEND'", True),
        ('t\'cat <<<{a} "$b"/{a} "$(ls {a})"\'', False),
        ("shlex.split(a)", False),
    ],
)
def test_the_search_for_mistakes_finds_them(source: str, is_wrong: bool) -> None:
    assert any(list_mistakes(source)) == is_wrong


def test_the_harness_quotes_only_with_t_strings() -> None:
    """Ruff cannot ban names for the harness alone. The shipped databases have only the public API."""
    files = {*ROOT.glob("harness/**/*.py"), *ROOT.glob("src/sunder/*.py")}
    files -= {Path(shell_commands.__file__), *ROOT.glob("harness/databases/*.py")}
    sources = {file: file.read_text() for file in sorted(files)}
    found = [
        f"{file.relative_to(ROOT)}:{line}"
        for file, source in sources.items()
        if re.search(r"""shlex|sh["(]|\br?t["']""", source)
        for line in list_mistakes(source)
    ]
    assert found == [], "see the docstring of `sh`"
