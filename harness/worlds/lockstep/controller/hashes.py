"""Gives the controller's sets of objects the same order in each run, also those of drivers.

Python hashes most objects by address, and addresses depend even on the number of files in a folder. So a thread pool
would join its threads in another order. Here, an object gets the next number when it is first hashed.
"""

from __future__ import annotations

import ctypes
import gc
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count, pairwise
from typing import Any
from weakref import ref

_numbers = count()
_hashes: dict[int, tuple[int, ref[object]]] = {}
"""The hash of each living object, by its address."""
_condemned: list[int] = []
"""The addresses of the objects that the running collection has found unreachable."""


def number_objects() -> None:
    """Changes all classes that exist by now, and that hash by address. Their present objects keep their hashes.

    It does not see what `gc.freeze` has put aside.
    """
    objects: list[object] = gc.get_objects()
    kinds: dict[int, Any] = {id(each): each for each in objects if _hashes_by_address(each)}
    for kind in kinds.values():
        with suppress(TypeError):  # a class in C cannot be changed
            type.__setattr__(kind, "__hash__", _hash)
    # A subclass with its own method may call the changed one.
    used = {id(type(each)): type(each) for each in objects}
    changed = {key for key, kind in used.items() if _find_replaced(kind) is object.__hash__}
    for each in objects:
        if id(type(each)) in changed:
            _remember(each, object.__hash__(each))
    if _forget_collected not in gc.callbacks:
        gc.callbacks.append(_forget_collected)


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
    replaced = _find_replaced(type(self))
    return _remember(self, next(_numbers)) if replaced is object.__hash__ else replaced(self)


def _find_replaced(kind: type) -> Any:
    """Returns the method that `_hash` hides in a class, or None. A further base, such as `tuple`, may hash by value."""
    methods = [vars(base)["__hash__"] for base in kind.__mro__ if "__hash__" in vars(base)]
    return next((later for each, later in pairwise(methods) if each is _hash and later is not _hash), None)


def _remember(thing: object, value: int) -> int:
    entry = value, ref(thing, partial(_notice_cleared, id(thing)))
    return _hashes.setdefault(id(thing), entry)[0]  # another thread may have been faster


def _notice_cleared(
    address: int, _reference: object, is_exiting: Callable[[], bool] = sys.is_finalizing
) -> None:
    """The collector clears weak references before it calls finalizers, which may still use the object, or revive it.

    Only the reference count tells this from the object's end. CPython keeps it at the address, which is still valid.
    """
    if is_exiting():  # the names of all modules may be gone
        return
    value, _ = _hashes.pop(address)
    if ctypes.c_ssize_t.from_address(address).value:
        _remember(ctypes.cast(address, ctypes.py_object).value, value)
        _condemned.append(address)


def _forget_collected(_phase: str, _details: object) -> None:
    """After the finalizers, newer versions of Python clear weak references without a callback."""
    while _condemned:
        address = _condemned.pop()
        if (known := _hashes.get(address)) and known[1]() is None:
            del _hashes[address]
