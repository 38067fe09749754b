"""Tests the helpers for waiting."""

import gc
import warnings
from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any, cast

from sunder.store.timing import start_task


def test_a_node_that_dies_before_a_task_begins_leaves_no_coroutine_behind() -> None:
    """Python would warn that the coroutine was never awaited. `.ci/night` found this."""

    async def work() -> None: ...

    def drop(coroutine: Coroutine[Any, Any, None], name: str) -> None:
        coroutine.close()

    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        start_task(cast("Any", SimpleNamespace(future=object, spawn=drop)), work, name="work")
        gc.collect()
    assert not [each for each in warned if work.__qualname__ in str(each.message)]
