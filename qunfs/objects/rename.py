"""RENAME: one atomic update of up to two directories and of the moved and the replaced object.

If a directory changes its parent, the update also covers the topology object, the counter of such moves.
"""

from typing import Any, Final, NamedTuple

from qunfs.objects.argument_types import Nothing, fields
from qunfs.objects.codes import ftype3, nfsstat3
from qunfs.objects.directory import Directory, is_dot, open_directory, parse_name
from qunfs.objects.ids import TOPOLOGY, is_directory
from qunfs.objects.invocation import Invocation, Node, Refusal, update
from qunfs.objects.naming import require_new
from qunfs.objects.permissions import WRITE, require, require_unlink
from qunfs.objects.state import Entry
from qunfs.objects.topology import bump
from qunfs.objects.volumes import require_same_volume
from qunfs.objects.writer_notes import require_whole

NOREPLACE: Final = 1
EXCHANGE: Final = 2
HIDDEN: Final = b".nfs"
"""Prefix of the name to which an NFS client renames an open file instead of removing it (a "silly rename")."""


class _Rename(NamedTuple):
    """The argument of RENAME.

    ``moved`` and ``replaced`` are the ids that the caller found under the two names (0 for none).  ``generation`` is
    the topology generation (the cluster-wide count of directory moves) if a directory changes its parent, and otherwise
    None.  ``cycle`` is true if, at that generation, the caller found the moving directory among the ancestors of its
    new parent.
    """

    from_dir: int
    from_name: bytes
    to_dir: int
    to_name: bytes
    moved: int
    replaced: int
    flags: int
    generation: int | None
    cycle: bool


@update("dir.rename", fields(int, bytes, int, bytes, int, int, int, (Nothing, int), bool))
def rename(call: Invocation) -> tuple[int, int]:
    """Handle RENAME: return (moved id, replaced id or 0).

    If the names no longer refer to the expected objects, refuse with RETRY and their current ids.
    """
    want = _parse(call)
    source = open_directory(call, want.from_dir)
    target = source if want.to_dir == want.from_dir else open_directory(call, want.to_dir)
    entry, other = _find(want, source, target)
    if other is not None and other.obj == entry.obj:
        raise Refusal(nfsstat3.NFS3_OK, (entry.obj, 0))
    moved = call.node(entry.obj)
    replaced = None if other is None else call.node(other.obj)
    _check(call, want, source, target, moved, replaced)
    if replaced is not None or not want.to_name.startswith(HIDDEN):
        require_whole(moved, replaced is not None)
    if replaced is not None and want.flags == EXCHANGE:
        require_whole(replaced, True)
    if (other is None or replaced is None) and target is source:
        source.rename(want.from_name, entry, want.to_name)
    elif other is None or replaced is None:
        source.drop(want.from_name, entry)
        target.enter(want.to_name, entry.obj, entry.type)
    elif want.flags == EXCHANGE:
        source.rebind(want.from_name, entry, other.obj, other.type)
        target.rebind(want.to_name, other, entry.obj, entry.type)
        _moved(call, replaced, source, target)
    else:
        source.drop(want.from_name, entry)
        target.rebind(want.to_name, other, entry.obj, entry.type)
        _replaced(call, replaced)
    _moved(call, moved, target, source)
    source.node.modify(call.now)
    if target is not source:
        target.node.modify(call.now)
    return entry.obj, 0 if other is None else other.obj


def _parse(call: Invocation) -> _Rename:
    want = _Rename(*call.argument)
    moves = [obj for obj in (want.moved, want.replaced if want.flags == EXCHANGE else 0) if is_directory(obj)]
    reparents = want.from_dir != want.to_dir and bool(moves)
    if reparents != (want.generation is not None):
        raise ValueError("the topology generation belongs to moves of directories between parents")
    named = [want.from_dir, want.to_dir, want.moved]
    call.expect(*named, *[want.replaced] * bool(want.replaced), *[TOPOLOGY] * reparents)
    if want.flags not in (0, NOREPLACE, EXCHANGE):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    for name in (want.from_name, want.to_name):
        if is_dot(parse_name(name)):
            raise Refusal(nfsstat3.NFS3ERR_INVAL)
    return want


def _find(want: _Rename, source: Directory, target: Directory) -> tuple[Entry, Entry | None]:
    """Return the source and target entries.  Refuse with RETRY unless they have the ids that the caller expects."""
    entry = source.find(want.from_name)
    other = target.find(want.to_name)
    if entry is None or (want.flags == EXCHANGE and other is None):
        raise Refusal(nfsstat3.NFS3ERR_NOENT)
    if want.flags == NOREPLACE and other is not None:
        raise Refusal(nfsstat3.NFS3ERR_EXIST)
    bound: Any = (entry.obj, 0 if other is None else other.obj)
    if bound != (want.moved, want.replaced):
        raise Refusal(nfsstat3.RETRY, bound)
    return entry, other


def _check(
    call: Invocation, want: _Rename, source: Directory, target: Directory, moved: Node, replaced: Node | None
) -> None:
    """Refuse a rename that is not allowed.  If a directory changes its parent, also increment the move counter."""
    cred = call.credentials
    swaps = want.flags == EXCHANGE
    if want.generation is not None:
        bump(call, want.generation)
    swallows_itself = moved.obj == want.to_dir or (swaps and replaced is not None and replaced.obj == want.from_dir)
    if want.cycle or swallows_itself:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    if replaced is not None and replaced.obj == want.from_dir:
        raise Refusal(nfsstat3.NFS3ERR_NOTEMPTY)
    if target is not source:
        require_same_volume(moved, target.node)
        if swaps and replaced is not None:
            require_same_volume(replaced, source.node)
    require_unlink(source.attributes, cred, moved.attributes)
    if replaced is None:
        require_new(target, call)
    else:
        require_unlink(target.attributes, cred, replaced.attributes)
    if target is not source:
        for node in (moved, replaced) if swaps else (moved,):
            if node is not None and node.attributes.is_directory:
                require(node.attributes, cred, WRITE)  # The directory's ".." entry changes.
    if replaced is not None and not swaps:
        if moved.attributes.is_directory and not replaced.attributes.is_directory:
            raise Refusal(nfsstat3.NFS3ERR_NOTDIR)
        if replaced.attributes.is_directory:
            if not moved.attributes.is_directory:
                raise Refusal(nfsstat3.NFS3ERR_ISDIR)
            Directory(replaced).require_empty()


def _moved(call: Invocation, node: Node, to: Directory, origin: Directory) -> None:
    """Update the ctime of a renamed object, and its parent if it is a directory that has moved."""
    node.touch(call.now)
    if to is not origin and node.attributes.type == ftype3.NF3DIR:
        Directory(node).move_to(to.node.obj)


def _replaced(call: Invocation, node: Node) -> None:
    """Drop one link of the object that the rename replaced.  A replaced directory, which is empty, is removed."""
    if node.attributes.is_directory:
        node.touch(call.now)
        node.remove()
    else:
        node.unlink(call.now)
