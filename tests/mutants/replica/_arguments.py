"""Two aids for wrappers: changing one attribute of an argument, and seeing the arguments of an enclosing call."""

import inspect
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from tests.mutants.patching import PatchPointMoved, wrap


class Altered:
    """A read-only view of an object in which some attributes differ.  Its methods still see the real ones."""

    def __init__(self, original: object, **changes: object) -> None:
        for name in changes:
            if not hasattr(original, name):
                raise PatchPointMoved(f"{type(original).__name__} has no {name}")
        vars(self).update(changes, _original=original)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._original, name)

    def __setattr__(self, name: str, value: object) -> None:
        raise PatchPointMoved(f"{name} is set on a read-only view")


def latest_call(function: Callable[..., Any]) -> SimpleNamespace:
    """From now on the result holds the arguments of the function's latest call, by name."""
    names = list(inspect.signature(function).parameters)
    call = SimpleNamespace()

    def note(real: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        vars(call).update(zip(names, args, strict=False), **kwargs)
        return real(*args, **kwargs)

    wrap(function, note)
    return call
