"""Calls as the first release took them, for functions and classes that are asked for by that release's names.

Each adapter gets today's function and the arguments, and lets a call in today's form through.  Nothing in this project
uses them, so they cost nothing: ``qunfs.compat.old_names`` imports this module when a program asks for such a name.
"""

from collections.abc import Callable
from dataclasses import dataclass, fields
from functools import partial, wraps
from typing import Any, Final

from qunfs.health.replicas import ClusterStatus
from qunfs.protocol.model.classify import Proof
from qunfs.protocol.model.disk_space import Shortage
from qunfs.protocol.model.history import Kind
from qunfs.scan.replica_status import ReplicaStatus

Function = Callable[..., Any]

_MEANS_FIELDS: Final = (
    *("identity", "quorums", "registry", "uniform", "wall_ns", "limits", "rpc", "trust", "cache", "planner"),
    *("counters", "sequence"),
)
_OPEN_FILE_FIELDS: Final = (
    *("object", "attributes", "users", "handles", "fd", "loaded", "removed", "dirty", "reads_only", "marked", "cut"),
)
_JOB_FIELDS: Final = (
    *("obj", "target", "hosts", "give_up", "asker", "record", "answer"),
    *("bases", "rows", "size", "after", "pending", "asked", "votes", "chunks", "numbers"),
)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """One version per object of a joint query.  No rule gives one any more."""

    versions: Any
    joint: bool


def taking_means(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """``context`` was called ``means``."""
    if "means" in kwargs:
        return new(*args, context=kwargs.pop("means"), **kwargs)
    return new(*args, **kwargs)


def classify(new: Function, /, quorums: Any, view: Any, established: Any = None, *, proof: Any = None) -> Any:
    """The proof was a set of records."""
    given = established if proof is None else proof
    return new(quorums, view, given if isinstance(given, Proof) else Proof(set(given)))


def page(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """No object was known to be damaged."""

    def old(rows: Any, waiting: Any, after: int, most: int) -> Any:
        return new(rows, waiting, (), after, most)

    return (old if len(args) + len(kwargs) == 4 else new)(*args, **kwargs)


def accept(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """The records that were conditioned on came last.  They do for ``follows`` where they are the same."""

    def old(store: Any, own: Any, record: Any, redo: Any, answer: bytes, conditioned: Any) -> Any:
        if record.kind is not Kind.BARRIER and tuple(each.lt for each in conditioned or ()) != record.cur:
            raise TypeError("accept() needs the records at record.cur: pass them as follows, in place of conditioned")
        return new(store, own, record, conditioned or (), redo, answer)

    is_old = "conditioned" in kwargs or (len(args) > 4 and isinstance(args[4], bytes))
    return (old if is_old else new)(*args, **kwargs)


def means(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """There was no ``shortage``."""
    if any(isinstance(each, Shortage) for each in (*args, *kwargs.values())):
        return new(*args, **kwargs)
    named = _by_name(_MEANS_FIELDS, args, kwargs)
    return new(**named, shortage=Shortage(named["quorums"]))


def job(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """``bases`` came right after ``answer``, where there is a flag now."""
    place = _JOB_FIELDS.index("bases")
    if len(args) > place and not isinstance(args[place], bool):
        return new(**_by_name(_JOB_FIELDS, args, kwargs))
    return new(*args, **kwargs)


def files(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Two parameters had other names."""
    today = {"cache": "inodes", "gathering": "write_back"}
    return new(*args, **{today.get(name, name): value for name, value in kwargs.items()})


def open_file(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """What is known of the contents were fields of the file itself."""
    from qunfs.vfs.open_file import LocalState, ReplicatedState

    if len(args) > len(_OPEN_FILE_FIELDS):
        raise TypeError(f"at most {len(_OPEN_FILE_FIELDS)} positional arguments are taken, not {len(args)}")
    named = _by_name(_OPEN_FILE_FIELDS, args, kwargs)
    named.pop("writers", None)
    local, replicated = (
        {each.name: named.pop(each.name) for each in fields(part) if each.name in named}
        for part in (LocalState, ReplicatedState)
    )
    state = ReplicatedState(**replicated) if replicated.get("draft") else None
    return new(**{"local": LocalState(**local), "replicated": state, **named})


def _by_name(names: tuple[str, ...], args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
    if len(args) > len(names):
        raise TypeError(f"at most {len(names)} arguments are taken, not {len(args)}")
    return dict(**dict(zip(names, args, strict=False)), **kwargs)


def adapted(new: Any, adapter: Function) -> Any:
    """What stands for a function or a class under its old name."""
    if isinstance(new, type):
        return _OldClass(new, adapter)
    return wraps(new)(lambda *args, **kwargs: adapter(new, *args, **kwargs))


class _OldClass:
    """Makes instances of today's class.  It is no subclass, because a compiled class can have none."""

    def __init__(self, new: type, adapter: Function) -> None:
        vars(self).update(_new=new, _adapter=adapter)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._adapter(self._new, *args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._new, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._new, name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._new, name)

    def __instancecheck__(self, instance: object) -> bool:
        return isinstance(instance, self._new)

    def __subclasscheck__(self, subclass: type) -> bool:
        return issubclass(subclass, self._new)

    def __mro_entries__(self, _bases: tuple[object, ...]) -> tuple[type]:
        def init(instance: object, /, *args: Any, **kwargs: Any) -> None:
            self._adapter(partial(self._new.__init__, instance), *args, **kwargs)

        return (type(self._new.__name__, (self._new,), {"__slots__": (), "__init__": init}),)


# The status of replicas was a dict for each: an answer, or a row of ``status --json``.


def taking_answers(new: Function, /, loaded: Any, *args: Any, **kwargs: Any) -> Any:
    """The cluster and its replicas' answers or rows came first, where there is a ClusterStatus now."""
    told, *rest = args or [kwargs.pop("answers" if "answers" in kwargs else "rows")]
    return new(_status(loaded, told), *rest, **kwargs)


def suspects(new: Function, /, loaded: Any, records: Any, rows: Any, others: Any = ()) -> Any:
    """The rows came after the records."""
    return new(_status(loaded, rows), records, others)


def progress(new: Function, /, server: int, answer: Any) -> Any:
    """The answer was not parsed."""
    return new(server, ReplicaStatus(answer))


def learning(new: Function, /, answers: Any) -> Any:
    """No cluster was needed."""
    return new(_status(None, answers))


def faults_left(new: Function, /, loaded: Any, usable: int) -> Any:
    """The ready replicas were a bitmap."""
    return new(_status(loaded, [{} if usable >> server & 1 else None for server in range(loaded.n)]))


def replica_rows(new: Function, /, loaded: Any, answers: Any, why: Any = None) -> Any:
    """Rows also had ``suspects``."""
    status = new(loaded, answers, why)
    told = {server: {"suspects": one.suspects} for server, one in status.replicas.items()}
    return [row | told.get(row["server"], {}) for row in status.rows()]


def refusing(_new: Function, /, rows: Any) -> Any:
    """Now ``wrong_clocks``."""
    return _status(None, rows).wrong_clocks


def is_learning(new: Function, /, answer: Any) -> Any:
    """Now ``is_rebuilding``."""
    return answer is not None and new(answer).is_rebuilding


def is_whole(new: Function, /, answer: Any) -> Any:
    """Now ``is_ready``."""
    return answer is not None and new(answer).is_ready


def is_full(new: Function, /, row: Any) -> Any:
    """Now an attribute."""
    return new(row).is_full


def version_of(new: Function, /, answer: Any) -> Any:
    """Now ``file_version``."""
    return new(answer or {}).file_version


def figure(new: Function, /, answer: Any, key: str) -> Any:
    """Now ``count``."""
    return new(answer).count(key)


def has_lost(new: Function, /, server: int, status: Any) -> Any:
    """Now ``has_lost_data``."""
    return new(status).has_lost_data(server)


def servers(new: Function, /, some: Any) -> Any:
    """There was no other noun."""
    return new("server", some)


def _status(loaded: Any, told: Any) -> ClusterStatus:
    by_server = {one.get("server", at): one for at, one in enumerate(told) if one is not None}
    running = {server: one for server, one in by_server.items() if one.get("state", "running") == "running"}
    return ClusterStatus(loaded, [running.get(server) for server in range(max(running, default=-1) + 1)])
