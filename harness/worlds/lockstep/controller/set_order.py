"""Gives the controller's sets of objects the same order in each run, also those of drivers.

Python hashes most objects by address, and addresses depend even on the number of files in a folder. So a thread pool
would join its threads in another order. Here, all such objects get the same hash. The order of a set then depends only on
what was added and removed. The price is that a lookup compares them one by one, but drivers keep few objects in a set.
"""

import gc
from contextlib import suppress
from itertools import pairwise
from typing import Any

_earlier: dict[int, object] = {}
"""The objects that existed before their class was changed, by their addresses. They may be in a set already, so they keep
their hashes. They stay alive, so that no new object gets such an address."""

_replaced: dict[type, Any] = {}
"""Caches `_find_replaced`."""


def hide_addresses() -> None:
    """Changes all classes that exist by now, and that hash by address. It does not see what `gc.freeze` has put aside."""
    gc.collect()  # `_earlier` must keep no garbage
    objects: list[object] = gc.get_objects()
    used = {id(type(each)): type(each) for each in objects}
    unchanged = {key: kind for key, kind in used.items() if _find_replaced(kind) is not object.__hash__}
    kinds: list[Any] = [each for each in objects if _hashes_by_address(each)]
    for kind in kinds:
        with suppress(TypeError):  # a class in C cannot be changed
            type.__setattr__(kind, "__hash__", _hash)
    _replaced.clear()
    # A subclass with its own method may call the changed one.
    changed = {key for key, kind in unchanged.items() if _find_replaced(kind) is object.__hash__}
    _earlier.update((id(each), each) for each in objects if id(type(each)) in changed)


def _hashes_by_address(kind: Any) -> bool:
    if type not in type(kind).__mro__:  # `isinstance` would run the code of proxies
        return False
    if kind.__dict__.get("_is_protocol"):  # it would then require the method, and reject every dict
        return False
    has_own = any("__hash__" in vars(base) for base in kind.__mro__[:-1])
    # Classes with slots stay as they are: their objects may be many, and `gc` does not list all of them.
    return bool(kind.__weakrefoffset__) and not (has_own or issubclass(kind, type))


def _hash(self: object) -> int:
    if (replaced := _replaced.get(kind := type(self))) is None:
        replaced = _replaced[kind] = _find_replaced(kind)
    return 0 if replaced is object.__hash__ and id(self) not in _earlier else replaced(self)


def _find_replaced(kind: type) -> Any:
    """Returns the method that `_hash` hides in a class, or None. A further base, such as `tuple`, may hash by value."""
    methods = [vars(base)["__hash__"] for base in kind.__mro__ if "__hash__" in vars(base)]
    return next((later for each, later in pairwise(methods) if each is _hash and later is not _hash), None)
