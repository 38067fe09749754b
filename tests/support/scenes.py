"""Turns async functions into tests."""

import inspect
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from typing import Any

Scene = Callable[..., Coroutine[Any, Any, None]]


def scene(play: Callable[..., object] | str, **options: Any) -> Callable[[Scene], Callable[..., None]]:
    """Makes a test from an async function. The function `play`, or the fixture with this name, runs it and provides its first
    argument. The other arguments are fixtures and parameters, as in any test."""

    def decorate(test: Scene) -> Callable[..., None]:
        @wraps(test)
        def run(**fixtures: Any) -> None:
            plays = fixtures.pop(play) if isinstance(play, str) else play
            plays(partial(test, **fixtures), **options)

        signature = inspect.signature(test)
        first, *others = signature.parameters.values()
        fixture = [first.replace(name=play)] if isinstance(play, str) else []
        run.__signature__ = signature.replace(parameters=[*fixture, *others])  # type: ignore[attr-defined]
        return run

    return decorate
