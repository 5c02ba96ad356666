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
"""The flags of renameat2(2): fail if the new name exists, or swap the two names."""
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
    request = _parse(call)
    source = open_directory(call, request.from_dir)
    target = source
    if request.to_dir != request.from_dir:
        target = open_directory(call, request.to_dir)
    entry, target_entry = _find(request, source, target)
    if target_entry is not None and target_entry.obj == entry.obj:
        raise Refusal(nfsstat3.NFS3_OK, (entry.obj, 0))  # POSIX: with two names of one file, succeed and do nothing.
    moved = call.node(entry.obj)
    replaced = None if target_entry is None else call.node(target_entry.obj)
    _check(call, request, source, target, moved, replaced)
    # A file that has lost data gets no new name.  A silly rename is exempt, since it stands for a removal.
    if replaced is not None or not request.to_name.startswith(HIDDEN):
        require_whole(moved, replaced is not None)
    if replaced is not None and request.flags == EXCHANGE:
        require_whole(replaced, True)
    if (target_entry is None or replaced is None) and target is source:
        source.rename(request.from_name, entry, request.to_name)
    elif target_entry is None or replaced is None:
        source.drop(request.from_name, entry)
        target.enter(request.to_name, entry.obj, entry.type)
    elif request.flags == EXCHANGE:
        source.rebind(request.from_name, entry, target_entry.obj, target_entry.type)
        target.rebind(request.to_name, target_entry, entry.obj, entry.type)
        _moved(call, replaced, source, target)
    else:
        source.drop(request.from_name, entry)
        target.rebind(request.to_name, target_entry, entry.obj, entry.type)
        _replaced(call, replaced)
    _moved(call, moved, target, source)
    source.node.modify(call.now)
    if target is not source:
        target.node.modify(call.now)
    return entry.obj, 0 if target_entry is None else target_entry.obj


def _parse(call: Invocation) -> _Rename:
    """Return the argument, after checking that it is valid and fits the operation's objects."""
    request = _Rename(*call.argument)
    moves_directory = is_directory(request.moved) or (request.flags == EXCHANGE and is_directory(request.replaced))
    reparents = request.from_dir != request.to_dir and moves_directory
    if reparents != (request.generation is not None):
        raise ValueError("the topology generation belongs to moves of directories between parents")
    objects = [request.from_dir, request.to_dir, request.moved]
    if request.replaced:
        objects.append(request.replaced)
    if reparents:
        objects.append(TOPOLOGY)
    call.expect(*objects)
    if request.flags not in (0, NOREPLACE, EXCHANGE):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    for name in (request.from_name, request.to_name):
        if is_dot(parse_name(name)):
            raise Refusal(nfsstat3.NFS3ERR_INVAL)
    return request


def _find(request: _Rename, source: Directory, target: Directory) -> tuple[Entry, Entry | None]:
    """Return the source and target entries.  Refuse with RETRY unless they have the ids that the caller expects."""
    entry = source.find(request.from_name)
    target_entry = target.find(request.to_name)
    if entry is None or (request.flags == EXCHANGE and target_entry is None):
        raise Refusal(nfsstat3.NFS3ERR_NOENT)
    if request.flags == NOREPLACE and target_entry is not None:
        raise Refusal(nfsstat3.NFS3ERR_EXIST)
    bound: Any = (entry.obj, 0 if target_entry is None else target_entry.obj)
    if bound != (request.moved, request.replaced):
        raise Refusal(nfsstat3.RETRY, bound)
    return entry, target_entry


def _check(
    call: Invocation, request: _Rename, source: Directory, target: Directory, moved: Node, replaced: Node | None
) -> None:
    """Refuse a rename that is not allowed.  If a directory changes its parent, also increment the move counter."""
    cred = call.credentials
    swaps = request.flags == EXCHANGE
    if request.generation is not None:
        bump(call, request.generation)
    replaces_own_parent = replaced is not None and replaced.obj == request.from_dir
    moves_into_itself = moved.obj == request.to_dir or (swaps and replaces_own_parent)
    if request.cycle or moves_into_itself:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    if replaces_own_parent:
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
