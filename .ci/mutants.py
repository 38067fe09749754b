"""Draws a random sample of mutants: small changes to the code, each of which a test should notice.

The changes are mutmut's. Its own runner does not fit: it draws no sample, and it skips constants and decorated functions,
such as kernels.
"""

from __future__ import annotations

import ast
import difflib
import hashlib
import json
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

import libcst as cst
from libcst.metadata import MetadataWrapper, PositionProvider
from mutmut.mutation.mutators import mutation_operators

OMITTED = {"string.wrap", "string.lower", "string.upper", "assignment", "argument.removal", "lambda"}
"""The first three mostly change messages. The others remove a value, so that any test crashes, and they would flatter the tests."""

OPPOSITES = {"min": "max", "max": "min", "any": "all", "all": "any"}


def swap_opposites(call: cst.Call) -> Iterator[cst.Call]:
    if isinstance(call.func, cst.Name) and call.func.value in OPPOSITES:
        yield call.with_changes(func=cst.Name(OPPOSITES[call.func.value]))


OPERATORS = [(kind, change) for kind, name, change in mutation_operators if name not in OMITTED]
OPERATORS.append((cst.Call, swap_opposites))


class Mutant(NamedTuple):
    """One change to one file. It keeps its name when other lines change."""

    name: str
    file: str
    line: int
    number: int
    """Its position among the mutants of the file."""

    def apply(self, source: str) -> str:
        found = Changes(source)
        _, old, new = found.changes[self.number]
        return found.module.deep_replace(old, new).code


class Changes(cst.CSTVisitor):
    """All changes to a source text, outside of types and formatted messages."""

    METADATA_DEPENDENCIES = (PositionProvider,)

    def __init__(self, source: str) -> None:
        self.changes: list[tuple[int, cst.CSTNode, cst.CSTNode]] = []
        self.module = MetadataWrapper(cst.parse_module(source), unsafe_skip_copy=True).visit(self)

    def on_visit(self, node: cst.CSTNode) -> bool:
        if isinstance(node, cst.Annotation | cst.FormattedString):
            return False
        if (
            isinstance(node, cst.Arg)
            and node.keyword
            and node.keyword.value in ("frozen", "kw_only", "slots")
        ):
            return False
        for kind, change in OPERATORS:
            for new in change(node) if isinstance(node, kind) else ():
                self.changes.append((self.get_metadata(PositionProvider, node).start.line, node, new))
        return True


def digest(*parts: object) -> str:
    return hashlib.blake2b(repr(parts).encode(), digest_size=6).hexdigest()


def name_lines(source: str) -> list[str]:
    """Returns `FUNCTION: TEXT` for each line. Unlike its number, this still names the line after an edit elsewhere."""
    lines = source.split("\n")
    functions = [""] * len(lines)
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.end_lineno:
            functions[node.lineno - 1 : node.end_lineno] = [node.name] * (node.end_lineno - node.lineno + 1)
    return [f"{function}: {line.strip()}" for function, line in zip(functions, lines, strict=True)]


def list_mutants(file: str, source: str) -> Iterator[Mutant]:
    names = name_lines(source)
    seen: Counter[str] = Counter()
    for number, (line, _, _) in enumerate(Changes(source).changes):
        seen[names[line - 1]] += 1
        yield Mutant(digest(file, names[line - 1], seen[names[line - 1]]), file, line, number)


def shuffle_mutants(tree: Path, files: Iterable[str], seed: str, cache: Path) -> list[Mutant]:
    """Returns all mutants of some files, in the order that the seed chooses."""
    found: list[Mutant] = []
    for file in files:
        source = (tree / file).read_text()
        saved = cache / f"mutants-{digest(file, source, Path(__file__).read_text())}.json"
        if not saved.exists():
            save_json(saved, list(list_mutants(file, source)))
        found += [Mutant(*each) for each in json.loads(saved.read_text())]
    return sorted(found, key=lambda mutant: digest(seed, mutant.name))


def describe_change(source: str, mutated: str) -> str:
    return "\n".join(
        list(difflib.unified_diff(source.split("\n"), mutated.split("\n"), n=1, lineterm=""))[3:]
    )


def save_json(file: Path, value: object) -> None:
    """Writes a whole file or none, so that an interrupted sample can go on."""
    file.with_suffix(".new").write_text(json.dumps(value))
    file.with_suffix(".new").replace(file)
