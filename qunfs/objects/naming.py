"""Replica methods that add and remove directory entries: CREATE, MKDIR, SYMLINK, MKNOD, LINK, REMOVE and RMDIR.

Each is one atomic update of the directory and of the object that gains or loses the name.  The directory is the
update's session object, which holds the duplicate-request cache.
"""

from typing import Any, Final

from qunfs.objects import acl
from qunfs.objects.argument_types import PAIR, Nothing, fields, shape_of
from qunfs.objects.attributes import new_attributes, parse_changes, parse_verifier
from qunfs.objects.codes import LINK_MAX, PATH_MAX, ftype3, nfsstat3
from qunfs.objects.directory import Directory, is_dot, open_directory, parse_name, start_directory
from qunfs.objects.invocation import Invocation, Node, Refusal, update
from qunfs.objects.permissions import SEARCH, WRITE, is_superuser, require, require_unlink
from qunfs.objects.registry import REGISTRY
from qunfs.objects.state import ENTRY_ROWS, TARGET_ROW, VERIFIER_ROW, Entry
from qunfs.objects.volumes import require_same_volume
from qunfs.objects.writer_notes import require_whole
from qunfs.protocol.model.operation import AGO_MAX_NS

CREATE: Final = "dir.create"
_REMOVAL: Final = fields(int, bytes, int)
_WORD_MAX: Final = (1 << 32) - 1
_NODE_TYPES: Final = (ftype3.NF3BLK, ftype3.NF3CHR, ftype3.NF3SOCK, ftype3.NF3FIFO)
_REGULAR: Final = int(ftype3.NF3REG)
_DIRECTORY: Final = int(ftype3.NF3DIR)

# An update that writes a directory entry is exempt from the limit on abandoned records.
REGISTRY.naming_rows.add(ENTRY_ROWS)


@update(CREATE, fields(int, bytes, int, tuple, (Nothing, bytes, int)), grows=True)
def create(call: Invocation) -> int:
    """Handle CREATE of a regular file.  The argument is (directory, name, new id, changes, verifier or None).

    Return the new id, as the other creating methods do, because a retried operation may first have run with a different
    id.  If the name exists, refuse with EXIST and the (id, type) of its object, which an unchecked or retransmitted
    exclusive CREATE then uses.

    If write-back has merged later SETATTRs into the CREATE, the verifier is replaced by an integer: the nanoseconds by
    which they advanced ctime.
    """
    where, name, obj, changes, verifier = call.argument
    node = _make(call, where, name, obj, _REGULAR, changes)
    if type(verifier) is int:
        if not 0 <= verifier < AGO_MAX_NS:
            raise Refusal(nfsstat3.NFS3ERR_INVAL)
        node.attributes.ctime += verifier
    elif verifier is not None:
        row = parse_verifier(verifier)
        default_acl = call.node(where).attributes.default_acl
        if default_acl and changes[0] is None:  # NFSv3 sends the mode later.  Keep the bits that it must not have.
            row += (0o777 & ~acl.split(default_acl)[0]).to_bytes(2, "big")
        node.view.put(VERIFIER_ROW, row)
    return node.obj


@update("dir.mkdir", fields(int, bytes, int, tuple), grows=True)
def mkdir(call: Invocation) -> int:
    """Handle MKDIR.  The argument is (directory, name, new id, changes)."""
    where, name, obj, changes = call.argument
    node = _make(call, where, name, obj, _DIRECTORY, changes)
    start_directory(node, where)
    return node.obj


@update("dir.symlink", fields(int, bytes, int, tuple, bytes), grows=True)
def symlink(call: Invocation) -> int:
    """Handle SYMLINK.  The argument is (directory, name, new id, changes, target)."""
    where, name, obj, changes, target = call.argument
    if len(target) >= PATH_MAX:
        raise Refusal(nfsstat3.NFS3ERR_NAMETOOLONG)
    if not target or b"\0" in target:
        raise Refusal(nfsstat3.NFS3ERR_INVAL if target else nfsstat3.NFS3ERR_NOENT)
    node = _make(call, where, name, obj, ftype3.NF3LNK, changes)
    node.attributes.mode = 0o777
    node.attributes.size = len(target)
    node.view.put(TARGET_ROW, target)
    return node.obj


@update("dir.mknod", fields(int, bytes, int, tuple, int, tuple), grows=True)
def mknod(call: Invocation) -> int:
    """Handle MKNOD.  The argument is (directory, name, new id, changes, type, (major, minor)).

    Only the superuser may create devices.
    """
    where, name, obj, changes, kind, rdev = call.argument
    if shape_of(rdev) not in PAIR:
        raise TypeError("not a device")
    if kind not in _NODE_TYPES:
        raise Refusal(nfsstat3.NFS3ERR_BADTYPE)
    major, minor = rdev
    if not (0 <= major <= _WORD_MAX and 0 <= minor <= _WORD_MAX):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    node = _make(call, where, name, obj, kind, changes)
    if kind in (ftype3.NF3BLK, ftype3.NF3CHR):
        if not is_superuser(call.credentials):
            raise Refusal(nfsstat3.NFS3ERR_PERM)
        node.attributes.rdev = (major, minor)
    return node.obj


@update("dir.link", fields(int, int, bytes), grows=True)
def link(call: Invocation) -> None:
    """Handle LINK.  The argument is (file, directory, name)."""
    file, where, name = call.argument
    call.expect(file, where)
    directory = _open_for_new(call, where, name)
    node = call.node(file)
    if node.attributes.is_directory:
        raise Refusal(nfsstat3.NFS3ERR_PERM)
    require_same_volume(node, directory.node)
    if node.attributes.nlink >= LINK_MAX:
        raise Refusal(nfsstat3.NFS3ERR_MLINK)
    require_whole(node)
    node.attributes.nlink += 1
    node.touch(call.now)
    directory.enter(name, file, node.attributes.type)
    directory.node.modify(call.now)


@update("dir.remove", _REMOVAL)
def remove(call: Invocation) -> int:
    """Handle REMOVE.  The argument is (directory, name, expected id).

    If the name refers to another object, refuse with RETRY and that object's id.
    """
    where, name, obj = call.argument
    call.expect(where, obj)
    directory, entry = _open_for_removal(call, where, name, obj)
    node = call.node(obj)
    require_unlink(directory.attributes, call.credentials, node.attributes)
    if node.attributes.is_directory:
        raise Refusal(nfsstat3.NFS3ERR_ISDIR)
    directory.drop(name, entry)
    directory.node.modify(call.now)
    node.unlink(call.now)
    return node.obj


@update("dir.rmdir", _REMOVAL)
def rmdir(call: Invocation) -> int:
    """Handle RMDIR.  The argument is (directory, name, expected id).

    If the name refers to another object, refuse with RETRY and that object's id.
    """
    where, name, obj = call.argument
    call.expect(where, obj)
    directory, entry = _open_for_removal(call, where, name, obj)
    node = call.node(obj)
    require_unlink(directory.attributes, call.credentials, node.attributes)
    Directory(node).require_empty()
    directory.drop(name, entry)
    directory.node.modify(call.now)
    node.touch(call.now)
    node.remove()
    return node.obj


def require_new(directory: Directory, call: Invocation) -> None:
    """Refuse with ACCES unless the caller may add an entry to the directory."""
    require(directory.attributes, call.credentials, WRITE | SEARCH)


def _open_for_new(call: Invocation, where: int, name: bytes) -> Directory:
    """Open a directory in which the caller may create ``name``.

    If the name exists, refuse with EXIST and the (id, type) of its object.
    """
    parse_name(name)
    directory = open_directory(call, where)
    taken = Entry(where, _DIRECTORY, 0) if is_dot(name) else directory.find(name)
    if taken is not None:
        raise Refusal(nfsstat3.NFS3ERR_EXIST, (taken.obj, taken.type))
    require_new(directory, call)
    return directory


def _make(call: Invocation, where: int, name: bytes, obj: int, kind: int, argument: Any) -> Node:
    """Create an object and its directory entry."""
    call.expect(where, obj)
    changes = parse_changes(argument)
    directory = _open_for_new(call, where, name)
    node = call.fresh(obj, new_attributes(call, directory.attributes, kind, changes))
    directory.enter(name, obj, kind)
    directory.node.modify(call.now)
    return node


def _open_for_removal(call: Invocation, where: int, name: bytes, obj: int) -> tuple[Directory, Entry]:
    """Return the directory and the entry to remove.  Refuse with RETRY if the entry does not refer to ``obj``."""
    parse_name(name)
    directory = open_directory(call, where)
    if is_dot(name):
        raise Refusal(nfsstat3.NFS3ERR_INVAL if name == b"." else nfsstat3.NFS3ERR_NOTEMPTY)
    entry = directory.find(name)
    if entry is None:
        raise Refusal(nfsstat3.NFS3ERR_NOENT)
    if entry.obj != obj:
        raise Refusal(nfsstat3.RETRY, (entry.obj, 0))
    return directory, entry
