"""Reads the values of events. A damaged file, or one of another tool, may have a value of any type in any place."""

from typing import Any, cast


def as_mapping(value: Any) -> dict[str, Any]:
    return cast("dict[str, Any]", value) if isinstance(value, dict) else {}


def as_list(value: Any) -> list[Any]:
    return [*cast("list[Any]", value)] if isinstance(value, list | tuple) else []
