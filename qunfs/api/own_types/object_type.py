"""The classes with which a user declares an object type and its methods."""

import inspect
import re
import traceback
from collections.abc import Callable, Iterable, MutableMapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from typing import Any, Concatenate, Final

from qunfs.base.paths import read_small
from qunfs.protocol.model.errors import LocalError, QunfsError
from qunfs.protocol.model.protocol_numbers import PROTOCOL_END

State = MutableMapping[str, Any]
"""The state of one object: a dict-like mapping with keys in ascending order.  It is empty until the first update."""


_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,29}")
"""Pattern for type and method names.  One of each must fit into the 64 characters of an operation's method name."""
_VERSION_MAX: Final = 32_767


class MethodError(QunfsError):
    """A method of an :class:`ObjectType` has raised an exception or broken a rule."""


@dataclass(frozen=True)
class UserDefinedMethod[**P, R, S = Any]:
    """A query, update or transaction of a user-defined object type.  ``S`` is the type of its first argument."""

    of: ObjectType
    name: str
    is_update: bool
    function: Callable[Concatenate[S, P], R]
    is_transaction: bool = False

    def __call__(self, state: S, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run the method locally, for example from another method or on a dict in a test."""
        return self.function(state, *args, **kwargs)

    def __str__(self) -> str:
        return f"{self.of.name}.{self.name}"

    @property
    def trial(self) -> str:
        """The name under which replicas register this method's dry run, a query.  No file system method has a slash."""
        return f"{self.of.name}/{self.name}"

    @property
    def commit(self) -> str:
        """The name under which replicas register the update that applies this method's changes."""
        return f"{self.trial}!"


class ObjectType:
    """A user-defined type of replicated objects.

    Create it at the top level of a source file.  Each replica gets a copy of that file.
    """

    def __init__(self, name: str, *, version: int | None = None, also: Iterable[int] = ()) -> None:
        """Declare a type.  Replicas serve callers with the same ``version``, or without one, with the same file.

        They also serve the callers of the versions and hashes in ``also``.  Raise LocalError if the name is not a short
        identifier, if a version is invalid, or if called from ``__main__``.
        """
        self.name: Final = _checked(name)
        self.methods: dict[str, UserDefinedMethod[..., Any]] = {}
        frame = inspect.currentframe()
        assert frame is not None
        assert frame.f_back is not None
        module = frame.f_back.f_globals
        if module.get("__name__") == "__main__" or not module.get("__file__"):
            raise LocalError(f"type {name}: replicas run the file that defines it; move it to a module and import that")
        self.file: Final[str] = module["__file__"]
        self.source: Final = read_small(Path(self.file))
        self.file_hash: Final = int.from_bytes(blake2b(self.source, digest_size=4).digest()) | PROTOCOL_END
        self.declared: Final = version or 0
        """The declared version, or 0 without one."""
        self.version: Final = self.file_hash if version is None else _encoded(version)
        """The version that calls carry: the declared one, encoded, or else the hash of the source file."""
        self.served: Final = {
            self.file_hash if version is None else version: self.version,
            **{other: other if _is_hash(other) else _encoded(other) for other in also},
        }
        """Map from each version that replicas serve, as a user writes it, to the number that calls carry."""

    def query[**P, R](self, function: Callable[Concatenate[State, P], R]) -> UserDefinedMethod[P, R, State]:
        """Declare a method that only reads the state, which is its first argument.  Use this as a decorator."""
        return self._add(UserDefinedMethod(self, function.__name__, False, function))

    def update[**P, R](self, function: Callable[Concatenate[State, P], R]) -> UserDefinedMethod[P, R, State]:
        """Declare a method that may change the state, which is its first argument.  Use this as a decorator."""
        return self._add(UserDefinedMethod(self, function.__name__, True, function))

    def transaction[**P, R](
        self, function: Callable[Concatenate[Sequence[State], P], R]
    ) -> UserDefinedMethod[P, R, Sequence[State]]:
        """Declare an atomic update of several objects, whose states are its first argument.  Use it as a decorator."""
        return self._add(UserDefinedMethod(self, function.__name__, True, function, is_transaction=True))

    def _add[M: UserDefinedMethod[..., Any]](self, method: M) -> M:
        if _checked(method.name) in self.methods:
            raise LocalError(f"{method} is defined twice: rename one")
        callers = traceback.walk_stack(inspect.currentframe())
        if all(frame.f_globals.get("__file__") != self.file for frame, _ in callers):
            raise LocalError(f"{method} is added outside {self.file}, the only file that replicas get: move it there")
        if inspect.iscoroutinefunction(method.function):
            raise LocalError(f"{method} is async, but replicas run methods synchronously: use a plain def")
        self.methods[method.name] = method
        return method


def _is_hash(version: object) -> bool:
    return isinstance(version, int) and 0 < version < 1 << 32 and bool(version & PROTOCOL_END)


def _encoded(version: int) -> int:
    """Return the number that calls carry for a declared version.  It is neither a protocol's number nor a hash."""
    if type(version) is not int or not 0 < version <= _VERSION_MAX:
        raise LocalError(f"{version!r} is no version: use 1 to {_VERSION_MAX:,}, or in also a hash from qunfs status")
    return version * 2 * PROTOCOL_END


def _checked(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise LocalError(f"{name!r} cannot name a type or a method: use an ASCII identifier of at most 30 characters")
    return name
