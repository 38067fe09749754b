"""Reads all YAML. It refuses a repeated key, and keeps within limits, because somebody else may have written the text."""

import re
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, cast

import yaml

from sunder.harness.common.errors import UsageError, nearest
from sunder.history import limits
from sunder.history.history import Malformed

_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
DUMPER: Any = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
"""The YAML loader and writer. The versions in C are ten times as fast, but do not exist on all platforms. All versions
accept only plain data.
"""


class Refused(yaml.YAMLError):
    """The text exceeds a limit. The message says which one."""


class RepeatedKey(UsageError):
    """A mapping has the same key twice."""


@contextmanager
def document(text: str, source: str, *, is_strict: bool = True) -> Generator[tuple[Any, yaml.Node | None]]:
    """Yields a loader and the root node of the text. The node is None if the text has no content.

    Raises UsageError if the text is too large, is nested too deeply, repeats a key, or is not valid YAML. Use the loader
    only inside the `with` block, so that its errors also become a UsageError. `source` names the text in error messages.
    Unless it `is_strict`, the last value of a repeated key counts. That is only for the migration of saved runs.
    """
    loader = None
    try:
        if len(text) > limits.YAML_BYTES_MAX:
            raise Refused(f"it has more than {limits.size(limits.YAML_BYTES_MAX)}")
        loader = _LOADER(text)
        root: yaml.Node | None = loader.get_single_node()
        if root is not None:
            _measure(root, {})
        if root is not None and is_strict:
            _refuse_repeated_keys(root, source)
        yield loader, root
    except yaml.YAMLError as problem:
        mark: Any = getattr(problem, "problem_mark", None)
        line = min(mark.line + 1, len(text.splitlines()) or 1) if mark is not None else 1
        reason = getattr(problem, "problem", None) or str(problem).splitlines()[0]
        if reason.startswith("mapping values are not allowed"):
            reason += " (if a value contains `: `, put it in quotes)"
        raise UsageError(f"{source}, line {line}: this is not valid YAML: {reason}") from None
    except (ValueError, OverflowError) as problem:  # a value is impossible, such as the date 2025-02-30
        raise UsageError(f"{source} contains an invalid value: {problem}") from None
    except RecursionError:
        raise UsageError(f"{source} is nested too deeply") from None
    finally:
        if loader is not None:
            loader.dispose()


def _measure(node: yaml.Node, known: dict[int, tuple[int, int]]) -> tuple[int, int]:
    """Returns the number of values in a node, and its depth. The content of an alias counts each time it is used."""
    if id(node) in known:
        return known[id(node)]
    # Mark each node as too deep before measuring it. This way, a value that contains an alias of itself is refused
    # instead of recursing forever.
    known[id(node)] = 0, limits.DEPTH_MAX
    values: Any = node.value
    inner: list[yaml.Node] = []
    if isinstance(node, yaml.SequenceNode):
        inner = values
    elif isinstance(node, yaml.MappingNode):
        inner = [one for pair in cast("list[tuple[yaml.Node, yaml.Node]]", values) for one in pair]
    elif len(values) > limits.DIGITS_MAX and str(node.tag).endswith((":int", ":float")):
        raise Refused(f"a number has more than {limits.DIGITS_MAX} digits")
    measured = [_measure(one, known) for one in inner]
    size = 1 + sum(count for count, _ in measured)
    depth = 1 + max((depth for _, depth in measured), default=0)
    if depth > limits.DEPTH_MAX:
        raise Refused(f"it is nested more than {limits.DEPTH_MAX} levels deep")
    if size > limits.YAML_VALUES_MAX:
        raise Refused(f"it has more than {limits.YAML_VALUES_MAX:,} values after its aliases are expanded")
    known[id(node)] = size, depth
    return size, depth


def _refuse_repeated_keys(node: yaml.Node, source: str) -> None:
    """YAML would drop the first value. A key may replace one that `<<` merges in, and `<<` itself loses nothing.

    Settings may be written with `-` or `_`, so both spellings are one key.
    """
    if isinstance(node, yaml.SequenceNode):
        for each in node.value:
            _refuse_repeated_keys(each, source)
    elif isinstance(node, yaml.MappingNode):
        seen: set[str] = set()
        for key, value in node.value:
            if (name := str(key.value).replace("-", "_")) in seen and name != "<<":
                line = key.start_mark.line + 1
                raise RepeatedKey(
                    f"{source}, line {line}: the key {key.value!r} appears twice: keep only one of them"
                )
            seen.add(name)
            _refuse_repeated_keys(value, source)


def read_text(path: Path) -> str:
    """Reads a YAML file as text. Raises UsageError if this fails."""
    try:
        return limits.decode_text(limits.read_limited(path, limits.YAML_BYTES_MAX))
    except Malformed as problem:
        raise UsageError(f"{path}: {problem}") from None
    except OSError as problem:
        neighbours = [file.name for file in path.parent.glob("*.y*ml")] if not path.exists() else []
        near = nearest(path.name, neighbours)
        hint = f": did you mean {path.with_name(near)}?" if near else ""
        raise UsageError(f"cannot read {path}: {problem.strerror or problem}{hint}") from None


def read_documents(path: Path) -> list[Any]:
    """Reads all documents of a YAML file. Raises UsageError if this fails."""
    found: list[Any] = []
    lines = 0
    for part in re.split(r"^---(?=\s|$)", read_text(path), flags=re.MULTILINE):
        # Add the earlier lines as empty lines, so that errors name the right line of the file.
        with document("\n" * lines + part, str(path)) as (loader, root):
            if root is not None:
                found.append(loader.construct_document(root))
        lines += part.count("\n")
    return found


def read_yaml(path: Path) -> dict[str, Any]:
    """Reads a dict from a YAML or JSON file. Raises UsageError if this fails."""
    with document(read_text(path), str(path)) as (loader, root):
        content = None if root is None else loader.construct_document(root)
    if content is None:
        return {}
    if not isinstance(content, dict):
        raise UsageError(f"{path} must hold keys and values, such as `workload: cart`")
    return {str(key): value for key, value in cast("dict[Any, Any]", content).items()}
