"""The ways to replace a named production function in the running process.

The *code* of the function is exchanged and not its name: whoever has imported it, or holds a bound method of it, runs
the replacement.  No source text is read, so a mutant lasts as long as the function keeps its name and its parameters.
"""

import inspect
import sys
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import FunctionType
from typing import Any


class PatchPointMoved(BaseException):
    """A replacement no longer fits the production code.  Nothing may catch that, or take it for a dead mutant."""


def replace(function: Any, other: Callable[..., Any], inside: Any = None) -> None:
    """Have ``other`` run in place of a function; with ``inside``, only where that function calls it directly."""
    wrap(function, lambda _real, *args, **kwargs: other(*args, **kwargs), inside)


def returns(function: Any, value: object, inside: Any = None) -> None:
    """Have a function do nothing but return a value."""
    replace(function, lambda *args, **kwargs: value, inside)


def wrap(function: Any, around: Callable[..., Any], inside: Any = None) -> None:
    """Like :func:`replace`; ``around`` gets the real function before the arguments."""
    target = _plain(function)
    real = FunctionType(target.__code__, target.__globals__, None, target.__defaults__, target.__closure__)
    real.__kwdefaults__ = target.__kwdefaults__
    target.__code__ = _forward.__code__.replace(co_freevars=target.__code__.co_freevars)
    target.__defaults__ = None
    target.__kwdefaults__ = {"_to": partial(_call, real, around, inside and _plain(inside))}


def _forward(*args: Any, _to: Callable[..., Any], **kwargs: Any) -> Any:
    return _to(args, kwargs)


def _call(real: FunctionType, around: Callable[..., Any], inside: FunctionType | None, args: Any, kwargs: Any) -> Any:
    if inside is not None and not _is_called_by(inside):
        return real(*args, **kwargs)
    try:
        return around(real, *args, **kwargs)
    except (AttributeError, NameError, TypeError) as error:
        if Path(traceback.extract_tb(error.__traceback__)[-1].filename).is_relative_to(Path(__file__).parent):
            raise PatchPointMoved(f"the replacement of {real.__qualname__}: {error}") from error
        raise


def _is_called_by(function: FunctionType) -> bool:
    """Comprehensions and lambdas count as the function that they stand in."""
    frame = sys._getframe()
    while frame.f_code.co_filename == __file__:
        frame = frame.f_back
    name = frame.f_code.co_qualname.partition(".<locals>")[0]
    return frame.f_globals is function.__globals__ and name == function.__qualname__


def _plain(function: Any) -> FunctionType:
    function = function.fget if isinstance(function, property) else getattr(function, "__func__", function)
    function = inspect.unwrap(function)
    assert isinstance(function, FunctionType)
    return function
