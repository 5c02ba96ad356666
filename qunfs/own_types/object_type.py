"""How a user declares a type and its methods."""

import inspect
import re
import traceback
from collections.abc import Callable, MutableMapping
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeAlias, TypeVar

from qunfs.base.paths import read_small
from qunfs.protocol.model.errors import LocalError, QunfsError
from qunfs.protocol.model.protocols import PROTOCOL_END

State: TypeAlias = MutableMapping[str, Any]
"""The state of one object: like a dict, with its keys in ascending order, and empty until an update fills it."""

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,29}")
"""Two of them fit the 64 characters that an operation has for its method."""


class MethodError(QunfsError):
    """A method of an :class:`ObjectType` has raised an exception or broken a rule."""


@dataclass(frozen=True)
class OwnMethod(Generic[P, R_co]):
    """A query or an update of a type."""

    of: "ObjectType"
    name: str
    is_update: bool
    function: Callable[Concatenate[State, P], R_co]

    def __call__(self, state: State, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Run it here: from another method, or on a dict in a test."""
        return self.function(state, *args, **kwargs)

    def __str__(self) -> str:
        return f"{self.of.name}.{self.name}"

    @property
    def trial(self) -> str:
        """What replicas call its query.  No method of the file system has a slash."""
        return f"{self.of.name}/{self.name}"

    @property
    def commit(self) -> str:
        """What they call its update."""
        return f"{self.trial}!"


class ObjectType:
    """A type of objects.  It is made at the top level of a file, of which each replica gets a copy."""

    def __init__(self, name: str) -> None:
        """Raises LocalError for a name that is no short identifier, and in a main program."""
        self.name: Final = _checked(name)
        self._methods: dict[str, OwnMethod[..., Any]] = {}
        frame = inspect.currentframe()
        assert frame is not None
        assert frame.f_back is not None
        module = frame.f_back.f_globals
        if module.get("__name__") == "__main__" or not module.get("__file__"):
            raise LocalError(f"type {name}: replicas run the file that defines it; give it its own, and import that")
        self._file: Final[str] = module["__file__"]
        self._source: Final = read_small(Path(self._file))
        self._version: Final = int.from_bytes(blake2b(self._source, digest_size=4).digest()) | PROTOCOL_END
        """Of all its methods: a replica with another file does not know them, and so cannot run other code."""

    def query(self, function: Callable[Concatenate[State, P], R]) -> OwnMethod[P, R]:
        """Decorator for a method that only reads the state, its first argument."""
        return self._add(function, False)

    def update(self, function: Callable[Concatenate[State, P], R]) -> OwnMethod[P, R]:
        """Decorator for a method that may change the state, its first argument."""
        return self._add(function, True)

    def _add(self, function: Callable[Concatenate[State, P], R], is_update: bool) -> OwnMethod[P, R]:
        method = OwnMethod(self, _checked(function.__name__), is_update, function)
        if method.name in self._methods:
            raise LocalError(f"{method} is defined twice: rename one")
        callers = traceback.walk_stack(inspect.currentframe())
        if all(frame.f_globals.get("__file__") != self._file for frame, _ in callers):
            raise LocalError(f"{method} is added outside {self._file}, the only file that replicas get: move it there")
        if inspect.iscoroutinefunction(function):
            raise LocalError(f"{method} is async, but a replica runs a method in one go: use a plain def")
        self._methods[method.name] = method
        return method


def _checked(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise LocalError(f"{name!r} cannot name a type or a method: use an ASCII identifier of at most 30 characters")
    return name
