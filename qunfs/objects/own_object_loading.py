"""The replica method that loads the objects of user-defined types ("own" objects) from a dump.

The method writes rows directly, and so bypasses the rules in a type's own methods.  It therefore works only while
cluster.toml allows it and ``load.begin`` has hidden the root directory, and never changes an object that is
complete.  The replicas need not have the type installed.
"""

from collections.abc import Sequence
from typing import Any, Final

from qunfs.objects.argument_types import fields, shape_of
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.objects.invocation import Invocation, Refusal, update
from qunfs.objects.own_type_ids import OWN_TYPE, is_own
from qunfs.objects.permissions import is_superuser
from qunfs.objects.state import DUMP_ROW
from qunfs.protocol.model.methods import FIRST_ROW, TYPE_KEY, ObjectView
from qunfs.protocol.model.protocol_numbers import WHOLE_DUMPS

LOAD_OWN: Final = "load.own"
LOADING_ROW: Final = b"L"
"""Key of the row that an object has from its first piece until its last.  The type's methods fail meanwhile."""

_KEY_BYTES_MAX: Final = 256
_VALUE_BYTES_MAX: Final = 60 * 1024
"""The largest row that a type's methods can write."""
_PIECE: Final = fields(int, tuple, bool)
_ROW: Final = fields(bytes, bytes)


@update(LOAD_OWN, fields(tuple), grows=True, version=WHOLE_DUMPS, loads_objects=True)
def load_own(call: Invocation) -> list[int]:
    """Store one piece for each object of the operation but the root directory.  The argument is (pieces,).

    A piece is (id, rows, whether it is the object's last).  Return the ids of the objects that exist with other rows,
    and are left as they are.
    """
    pieces: tuple[Any, ...] = call.argument[0]
    for piece in pieces:
        if shape_of(piece) not in _PIECE or not all(shape_of(row) in _ROW for row in piece[1]):
            raise TypeError("not a piece of an object")
    if sorted([ROOT, *[piece[0] for piece in pieces]]) != sorted(call.views):
        raise ValueError("the operation's objects differ from those in its argument")
    if not is_superuser(call.credentials):
        raise Refusal(nfsstat3.NFS3ERR_PERM)
    _require_load(call.views[ROOT])
    kept = []
    for obj, rows, is_last in pieces:
        if not is_own(obj) or not all(is_state_row(key, value) for key, value in rows):
            raise Refusal(nfsstat3.NFS3ERR_INVAL, obj)
        view = call.views[obj]
        if not _is_complete(view):
            _store(view, rows, is_last)
        elif any(view.get(key) != value for key, value in rows):
            kept.append(obj)
    return kept


def is_state_row(key: bytes, value: bytes) -> bool:
    """Return whether a row can be part of a user-defined object's state, and so of a dump."""
    return key >= FIRST_ROW and key != LOADING_ROW and len(key) <= _KEY_BYTES_MAX and len(value) <= _VALUE_BYTES_MAX


def is_partly_loaded(view: ObjectView) -> bool:
    """Return whether an object has some pieces of a load, but not the last."""
    return view.get(LOADING_ROW) is not None


def _require_load(root: ObjectView) -> None:
    """Refuse with NOTEMPTY unless ``load.begin`` has hidden the root directory."""
    if root.get(DUMP_ROW) is None:
        raise Refusal(nfsstat3.NFS3ERR_NOTEMPTY)


def _is_complete(view: ObjectView) -> bool:
    """Return whether an object has a state, from its own methods or from a load."""
    return not is_partly_loaded(view) and next(view.scan(FIRST_ROW), None) is not None


def _store(view: ObjectView, rows: Sequence[Any], is_last: bool) -> None:
    if view.get(TYPE_KEY) is None:  # The type that the operation declares may be wrong, and would be permanent.
        view.put(TYPE_KEY, OWN_TYPE.encode())
    for key, value in rows:
        view.put(key, value)
    if is_last:
        view.delete(LOADING_ROW)
    else:
        view.put(LOADING_ROW, b"1")
