"""Gives the controller's sets of objects the same order in each run, also those of drivers.

Python hashes most objects by address, and addresses depend even on the number of files in a folder. So a thread pool
would join its threads in another order. Here, an object gets the next number when it is first hashed.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any
from weakref import ref

from sunder.harness.worlds.nodes import names

_numbers = count()
_hashes: dict[int, tuple[int, ref[object]]] = {}
"""The hash of each living object, by its address."""


def number_objects() -> None:
    """Changes all classes that exist by now, and that hash by address. Their present objects keep their hashes."""
    objects: list[object] = gc.get_objects()
    kinds: dict[int, Any] = {id(each): each for each in objects if _hashes_by_address(each)}
    for each in objects:
        if id(type(each)) in kinds:
            _remember(each, hash(each))
    for kind in kinds.values():
        with suppress(TypeError):  # a class in C cannot be changed
            type.__setattr__(kind, "__hash__", _hash)


def _hashes_by_address(kind: Any) -> bool:
    if type not in type(kind).__mro__:  # `isinstance` would run the code of proxies
        return False
    if kind.__dict__.get("_is_protocol"):  # it would then require the method, and reject every dict
        return False
    has_own = any("__hash__" in vars(base) for base in kind.__mro__[:-1])
    return bool(kind.__weakrefoffset__) and not (has_own or issubclass(kind, type))


def _hash(self: object) -> int:
    if known := _hashes.get(id(self)):
        return known[0]
    # A class may have a further base that hashes by value, such as `tuple`.
    methods = [vars(base)["__hash__"] for base in type(self).__mro__ if "__hash__" in vars(base)]
    original = next(each for each in methods[methods.index(_hash) :] if each is not _hash)
    return _remember(self, next(_numbers)) if original is object.__hash__ else original(self)


def _remember(thing: object, value: int) -> int:
    return _hashes.setdefault(id(thing), (value, ref(thing, partial(_hashes.pop, id(thing)))))[0]


class _Future(asyncio.Future[Any]):
    pass


class _Task(asyncio.Task[Any]):
    pass


def _create_task(
    loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any], **options: Any
) -> _Task:
    return _Task(coroutine, loop=loop, **options)


class Loop(names.Loop):
    """Makes tasks and futures from classes in Python, which `number_objects` can change."""

    def __init__(self) -> None:
        super().__init__()
        self.set_task_factory(_create_task)  # pyright: ignore[reportArgumentType]  no generator becomes a task

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(loop=self)
