"""Helpers that replace a production function in the running process.

They swap the function's code object instead of rebinding its name, so existing imports and bound methods run the
replacement too.  No source text is read, so a mutant works as long as the function keeps its name and parameters.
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
    """A replacement no longer matches the production code.

    It is a ``BaseException`` so that the code under test does not catch it.  It must not be counted as a kill.
    """


def replace(function: Any, other: Callable[..., Any], inside: Any = None) -> None:
    """Make ``other`` run instead of ``function``.  If ``inside`` is given, only for direct calls from that function."""
    wrap(function, lambda _real, *args, **kwargs: other(*args, **kwargs), inside)


def returns(function: Any, value: object, inside: Any = None) -> None:
    """Make ``function`` do nothing but return ``value``."""
    replace(function, lambda *args, **kwargs: value, inside)


def wrap(function: Any, around: Callable[..., Any], inside: Any = None) -> None:
    """Replace ``function`` as :func:`replace` does, but pass the original to ``around`` as its first argument."""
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
    """Return whether ``function``, or a comprehension, lambda or function nested in it, called the patched function."""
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
