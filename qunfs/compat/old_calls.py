"""Adapters from the first release's call signatures to the current ones.

Each adapter takes the current function or class as ``new``, followed by the caller's arguments. qunfs itself uses none
of them, so they cost nothing: ``qunfs.compat.old_names`` imports this module only when a program accesses an old name
in its ``ADAPTED`` table.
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
    """The first release's result of a multi-object query, with one version per object.  Nothing returns it any more."""

    versions: Any
    joint: bool


def taking_means(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Pass the old keyword argument ``means`` as ``context``."""
    if "means" in kwargs:
        return new(*args, context=kwargs.pop("means"), **kwargs)
    return new(*args, **kwargs)


def classify(new: Function, /, quorums: Any, view: Any, established: Any = None, *, proof: Any = None) -> Any:
    """Call Q/U's ``classify``, converting a set of history records known to be established into a ``Proof``."""
    given = established if proof is None else proof
    return new(quorums, view, given if isinstance(given, Proof) else Proof(set(given)))


def page(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Return a page of a replica's object list.  The old four-argument call had no list of damaged objects."""

    def old(rows: Any, waiting: Any, after: int, most: int) -> Any:
        return new(rows, waiting, (), after, most)

    return (old if len(args) + len(kwargs) == 4 else new)(*args, **kwargs)


def accept(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Accept the old call, whose last parameter was ``conditioned``, the history records that the update builds on.

    They are passed as ``follows``.  Except for a barrier (a record that only blocks competing updates), raises
    TypeError if they are not the records at ``record.cur``.
    """

    def old(store: Any, own: Any, record: Any, redo: Any, answer: bytes, conditioned: Any) -> Any:
        if record.kind is not Kind.BARRIER and tuple(each.lt for each in conditioned or ()) != record.cur:
            raise TypeError("accept() needs the records at record.cur: pass them as follows, in place of conditioned")
        return new(store, own, record, conditioned or (), redo, answer)

    is_old = "conditioned" in kwargs or (len(args) > 4 and isinstance(args[4], bytes))
    return (old if is_old else new)(*args, **kwargs)


def means(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Create a client context, supplying the ``shortage`` argument that old callers do not pass."""
    if any(isinstance(each, Shortage) for each in (*args, *kwargs.values())):
        return new(*args, **kwargs)
    named = _by_name(_MEANS_FIELDS, args, kwargs)
    return new(**named, shortage=Shortage(named["quorums"]))


def job(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Create an object sync job.  In the old positional order, ``bases`` followed ``answer``, where a flag is now."""
    place = _JOB_FIELDS.index("bases")
    if len(args) > place and not isinstance(args[place], bool):
        return new(**_by_name(_JOB_FIELDS, args, kwargs))
    return new(*args, **kwargs)


def flush(new: Function, /, context: Any, fetch: Any, credentials: Any, lease: Any) -> Any:  # noqa: ARG001
    """Create a ``LeaseFlushWait``, which needs no ``fetch`` function."""
    return new(context, credentials, lease)


def files(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Pass the old keyword arguments ``cache`` and ``gathering`` as ``inodes`` and ``write_back``."""
    today = {"cache": "inodes", "gathering": "write_back"}
    return new(*args, **{today.get(name, name): value for name, value in kwargs.items()})


def open_file(new: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Create an ``OpenFile`` from the old flat fields, which now belong to its local and replicated state objects."""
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
    """Wrap a function or class so that calls to it go through ``adapter``."""
    if isinstance(new, type):
        return _OldClass(new, adapter)
    return wraps(new)(lambda *args, **kwargs: adapter(new, *args, **kwargs))


class _OldClass:
    """A proxy for a class that adapts its constructor's arguments.  A subclass would not work for compiled classes."""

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


# In the first release, each replica's status was a dict: its raw answer, or a row of ``status --json``.


def taking_answers(new: Function, /, loaded: Any, *args: Any, **kwargs: Any) -> Any:
    """Convert the old leading arguments, a cluster and its replicas' answers or rows, into a ``ClusterStatus``."""
    told, *rest = args or [kwargs.pop("answers" if "answers" in kwargs else "rows")]
    return new(_status(loaded, told), *rest, **kwargs)


def suspects(new: Function, /, loaded: Any, records: Any, rows: Any, others: Any = ()) -> Any:
    """Accept the old argument order, with the cluster first and the replicas' status rows after the mount records."""
    return new(_status(loaded, rows), records, others)


def progress(new: Function, /, server: int, answer: Any) -> Any:
    """Accept a replica's raw status dict in place of a ``ReplicaStatus``."""
    return new(server, ReplicaStatus(answer))


def learning(new: Function, /, answers: Any) -> Any:
    """Accept a list of raw status dicts, without a cluster, in place of a ``ClusterStatus``."""
    return new(_status(None, answers))


def faults_left(new: Function, /, loaded: Any, usable: int) -> Any:
    """Accept a bitmap of the ready replicas in place of a ``ClusterStatus``."""
    return new(_status(loaded, [{} if usable >> server & 1 else None for server in range(loaded.n)]))


def replica_rows(new: Function, /, loaded: Any, answers: Any, why: Any = None) -> Any:
    """Return the status rows in the old format, which included ``suspects``."""
    status = new(loaded, answers, why)
    told = {server: {"suspects": one.suspects} for server, one in status.replicas.items()}
    return [row | told.get(row["server"], {}) for row in status.rows()]


def refusing(_new: Function, /, rows: Any) -> Any:
    """Return ``ClusterStatus.wrong_clocks`` for old status rows."""
    return _status(None, rows).wrong_clocks


def is_learning(new: Function, /, answer: Any) -> Any:
    """Return ``ReplicaStatus.is_rebuilding`` for a raw status dict, or False for None."""
    return answer is not None and new(answer).is_rebuilding


def is_whole(new: Function, /, answer: Any) -> Any:
    """Return ``ReplicaStatus.is_ready`` for a raw status dict, or False for None."""
    return answer is not None and new(answer).is_ready


def is_full(new: Function, /, row: Any) -> Any:
    """Return ``ReplicaStatus.is_full`` for a status row."""
    return new(row).is_full


def version_of(new: Function, /, answer: Any) -> Any:
    """Return ``ReplicaStatus.file_version`` for a raw status dict."""
    return new(answer or {}).file_version


def figure(new: Function, /, answer: Any, key: str) -> Any:
    """Return ``ReplicaStatus.count(key)`` for a raw status dict."""
    return new(answer).count(key)


def has_lost(new: Function, /, server: int, status: Any) -> Any:
    """Return ``ReplicaStatus.has_lost_data(server)`` for a raw status dict."""
    return new(status).has_lost_data(server)


def servers(new: Function, /, some: Any) -> Any:
    """Format a list of server numbers.  The old function had no parameter for the noun, which was always "server"."""
    return new("server", some)


def _status(loaded: Any, told: Any) -> ClusterStatus:
    by_server = {one.get("server", at): one for at, one in enumerate(told) if one is not None}
    running = {server: one for server, one in by_server.items() if one.get("state", "running") == "running"}
    return ClusterStatus(loaded, [running.get(server) for server in range(max(running, default=-1) + 1)])
