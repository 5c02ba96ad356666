"""Replica methods that load a dump into a new cluster.  Only the superuser may call them.

The root directory is hidden first and restored last, so no client sees a partial tree.  Objects keep their ids and
times, so each id must be unused or left over from an interrupted load.  An object arrives in one or more pieces.  The
last piece has its attributes, and until then the object counts as absent.
"""

from typing import Any, Final

from qunfs.objects import acl
from qunfs.objects.argument_types import Nothing, fields, one_of, shape_of
from qunfs.objects.attributes import ID_MAX
from qunfs.objects.codes import (
    COOKIE_MAX,
    FILE_BYTES_MAX,
    LINK_MAX,
    PATH_MAX,
    REPLICATED,
    STORE_BYTES,
    SUBDIRECTORIES_MAX,
    TIME_MAX,
    TIME_MIN,
    XATTR_BYTES_MAX,
    XATTRS_BYTES_MAX,
    ftype3,
    nfsstat3,
)
from qunfs.objects.contents import is_root
from qunfs.objects.directory import is_dot, parse_name
from qunfs.objects.ids import ATTRIBUTES_TYPE, DIRECTORY_TYPE, ROOT, is_directory, is_valid
from qunfs.objects.invocation import Invocation, Refusal, update
from qunfs.objects.permissions import MODE_BITS, is_superuser
from qunfs.objects.state import (
    ATTRIBUTES_ROW,
    DIRECTORY_BYTES,
    DIRECTORY_LINKS,
    DIRECTORY_ROW,
    DUMP_ROW,
    FIRST_COOKIE,
    ROOT_ROW,
    TARGET_ROW,
    XATTR_ROWS,
    Attributes,
    DirectoryHeader,
    blocks_in,
    cookie_key,
    entry_key,
    pack_entry,
    unpack_header,
    xattr_key,
)
from qunfs.objects.writer_notes import is_loss_status
from qunfs.objects.xattr import parse_xattr_name
from qunfs.protocol.model.methods import TYPE_KEY, ObjectView
from qunfs.protocol.model.protocol_numbers import LOCAL_HOLES, PROTOCOL

DUMP_BYTES: Final = 16
"""Length of the UUID that identifies a dump."""

CTIME_MAX: Final = TIME_MAX - (1 << 60)
"""Latest ctime that a dump may contain.  Every change advances ctime, and this leaves 36 years before overflow."""

_PIECE: Final = fields(int, (Nothing, tuple), bytes, tuple, int, int, tuple)
"""The field types of a piece of an object, which :func:`put` describes."""
_ATTRIBUTES: Final = fields(*[int] * 11, bytes, int) | fields(*[int] * 11, bytes, int, int)
"""The accepted field types of a dumped object's attributes.  The longer form ends with the number of holes."""
_EXTENDED: Final = fields(*[int] * 11, bytes, int, int, int, bytes, bytes)
"""The form in which the volume, the access ACL and the default ACL follow the number of holes."""
_ENTRY: Final = fields(bytes, int, int, int)
_XATTR: Final = fields(bytes, bytes)
_TYPES: Final = frozenset([int(kind) for kind in ftype3])
_DEVICES: Final = (int(ftype3.NF3BLK), int(ftype3.NF3CHR))
_REGULAR: Final = int(ftype3.NF3REG)
_DIRECTORY: Final = int(ftype3.NF3DIR)
_SYMLINK: Final = int(ftype3.NF3LNK)
_WORD_MAX: Final = (1 << 32) - 1
_AFTER_XATTR_ROWS: Final = bytes((XATTR_ROWS[0] + 1,))


@update("load.begin", one_of(bytes))
def begin(call: Invocation) -> None:
    """Hide the root directory, which must be empty, while the dump with the given UUID is loaded.

    Do nothing if it is already hidden for this dump.  Refuse with EXIST if it is hidden for another.
    """
    dump: bytes = call.argument
    _require_superuser(call)
    call.expect(ROOT, ROOT)
    if len(dump) != DUMP_BYTES:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    view = call.views[ROOT]
    if view.get(ATTRIBUTES_ROW) is None:
        if view.get(DUMP_ROW) != dump:
            raise Refusal(nfsstat3.NFS3ERR_EXIST)
        return
    header = view.get(DIRECTORY_ROW)
    if header is None or unpack_header(header).entries:
        raise Refusal(nfsstat3.NFS3ERR_NOTEMPTY)
    for key, _ in list(view.scan(ATTRIBUTES_ROW)):
        view.delete(key)
    view.put(DUMP_ROW, dump)


@update("load.put", fields(tuple), grows=True, any_id=True)
def put(call: Invocation) -> None:
    """Store pieces of dumped objects, one piece for each object of the operation.  The argument is (pieces,).

    A piece is (id, attributes or None, symlink target or root hash, extended attributes, parent, next cookie, entries).
    The last three are for directories.

    A refusal carries the id of the offending object: INVAL for invalid values, EXIST if something different is already
    stored, and STALE if the object has been removed.
    """
    _require_superuser(call)
    pieces: tuple[Any, ...] = call.argument[0]
    for piece in pieces:
        if shape_of(piece) not in _PIECE:
            raise TypeError("not a piece of an object")
    if sorted([piece[0] for piece in pieces]) != sorted(call.views):
        raise ValueError("the operation's objects differ from those in its argument")
    for piece in pieces:
        obj = piece[0]
        try:
            _put(call.views[obj], piece, call.protocol)
        except Refusal as refusal:
            raise Refusal(refusal.status, obj) from None


def _require_superuser(call: Invocation) -> None:
    if not is_superuser(call.credentials):
        raise Refusal(nfsstat3.NFS3ERR_PERM)


def _put(view: ObjectView, piece: Any, protocol: int) -> None:
    """Store one piece of an object.  Storing it again, as a resumed load does, changes nothing."""
    obj, dumped_attributes, target, xattrs, parent, next_cookie, entries = piece
    attributes = None
    if dumped_attributes is not None:
        attributes = parse_attributes(obj, dumped_attributes, target, protocol)
    stored = view.get(ATTRIBUTES_ROW)
    if stored is not None:  # An earlier, interrupted load has already stored this object completely.
        if attributes is not None and attributes.pack() != stored:
            raise Refusal(nfsstat3.NFS3ERR_EXIST)
        return
    if not is_valid(obj) or (obj == ROOT and view.get(DUMP_ROW) is None):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    if view.get(TYPE_KEY) is None:
        view.put(TYPE_KEY, (DIRECTORY_TYPE if is_directory(obj) else ATTRIBUTES_TYPE).encode())
    elif not any(True for _ in view.scan(ATTRIBUTES_ROW)):  # A type row without other rows means a removed object.
        raise Refusal(nfsstat3.NFS3ERR_STALE)
    if is_directory(obj):
        _enter(view, parent, next_cookie, entries)
    elif parent or next_cookie or entries:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    if xattrs:
        _put_xattrs(view, xattrs)
    if attributes is not None:
        view.put(ATTRIBUTES_ROW, attributes.pack())
        if target:
            view.put(TARGET_ROW if attributes.type == _SYMLINK else ROOT_ROW, target)
        if obj == ROOT:
            view.delete(DUMP_ROW)


def parse_attributes(obj: int, argument: Any, target: bytes, protocol: int = PROTOCOL) -> Attributes:
    """Parse dumped attributes.  Refuse with INVAL unless they are valid for an object with this id.

    ``target`` is the piece's symlink target or root hash.  A regular file's major device number may hold the status
    with which it has lost data (:mod:`qunfs.objects.writer_notes`).
    """
    is_extended = shape_of(argument) in _EXTENDED
    if not is_extended and shape_of(argument) not in _ATTRIBUTES:
        raise TypeError("not attributes")
    kind, mode, nlink, uid, gid, size, major, minor, atime, mtime, ctime, store, generation = argument[:13]
    holes = sum(argument[13:14])  # The slice is empty if this optional field is missing, so the sum is 0.
    directory = kind == _DIRECTORY
    is_loss_note = kind == _REGULAR and is_loss_status(major) and not minor
    links_min = DIRECTORY_LINKS if directory else 1
    links_max = DIRECTORY_LINKS + SUBDIRECTORIES_MAX if directory else LINK_MAX
    is_target_valid = is_root(target, size) if store == REPLICATED else _is_target(kind, target)
    if (
        kind not in _TYPES
        or is_directory(obj) != directory
        or not 0 <= mode <= MODE_BITS
        or not links_min <= nlink <= links_max
        or not (0 <= uid <= ID_MAX and 0 <= gid <= ID_MAX)
        or not (TIME_MIN <= atime <= TIME_MAX and TIME_MIN <= mtime <= TIME_MAX and TIME_MIN <= ctime <= CTIME_MAX)
        or not (0 <= major <= _WORD_MAX and 0 <= minor <= _WORD_MAX)
        or (kind not in _DEVICES and not is_loss_note and (major or minor))
        or not is_target_valid
        or not 0 <= holes <= (max(blocks_in(size), 0) if store else 0)
        or (holes and store != REPLICATED and protocol < LOCAL_HOLES)
    ):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    if kind == _REGULAR:
        valid = 0 <= size <= FILE_BYTES_MAX and len(store) in (0, STORE_BYTES) and 0 <= generation <= COOKIE_MAX
    else:
        valid = size == (DIRECTORY_BYTES if directory else len(target)) and not store and not generation
    if not valid:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    rdev = (major, minor)
    attributes = Attributes(kind, mode, nlink, uid, gid, size, rdev, atime, mtime, ctime, store, generation, holes)
    if is_extended:
        attributes.volume, attributes.acl, attributes.default_acl = argument[14:]
        _check_extension(obj, attributes, protocol)
    return attributes


def _check_extension(obj: int, attributes: Attributes, protocol: int) -> None:
    """Refuse with INVAL unless the volume and the ACLs suit the object, and the ACLs are in their stored form."""
    volume = attributes.volume
    if volume and (ROOT in (obj, volume) or not is_valid(volume) or not is_directory(volume)):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    access = acl.parse(acl.HEADER + attributes.acl, protocol)
    default = acl.parse(acl.HEADER + attributes.default_acl, protocol)
    if access and (attributes.type == _SYMLINK or acl.split(access)[1] != attributes.acl):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    if default and (not attributes.is_directory or default != attributes.default_acl):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)


def _is_target(kind: int, target: bytes) -> bool:
    """Return whether ``target`` suits the file type: a valid path for a symlink, and empty for any other."""
    return (kind == _SYMLINK) == bool(target) and len(target) < PATH_MAX and b"\0" not in target


def _enter(view: ObjectView, parent: int, next_cookie: int, entries: Any) -> None:
    """Add dumped entries to a directory with their original cookies, and write its header."""
    if not (is_valid(parent) and is_directory(parent) and FIRST_COOKIE <= next_cookie <= COOKIE_MAX):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    row = view.get(DIRECTORY_ROW)
    count = 0 if row is None else unpack_header(row).entries
    for entry in entries:
        if shape_of(entry) not in _ENTRY:
            raise TypeError("not an entry")
        name, obj, kind, cookie = entry
        if (
            is_dot(parse_name(name))
            or not is_valid(obj)
            or obj == ROOT
            or kind not in _TYPES
            or is_directory(obj) != (kind == _DIRECTORY)
            or not FIRST_COOKIE <= cookie < next_cookie
        ):
            raise Refusal(nfsstat3.NFS3ERR_INVAL)
        bound = pack_entry(obj, kind, cookie)
        stored = view.get(entry_key(name)), view.get(cookie_key(cookie))
        if stored == (None, None):
            view.put(entry_key(name), bound)
            view.put(cookie_key(cookie), name)
            count += 1
        elif stored != (bound, name):
            raise Refusal(nfsstat3.NFS3ERR_EXIST)
    view.put(DIRECTORY_ROW, DirectoryHeader(parent, next_cookie, count).pack())


def _put_xattrs(view: ObjectView, xattrs: Any) -> None:
    for xattr in xattrs:
        if shape_of(xattr) not in _XATTR:
            raise TypeError("not an extended attribute")
        name, value = xattr
        if len(value) > XATTR_BYTES_MAX:
            raise Refusal(nfsstat3.NFS3ERR_INVAL)
        view.put(xattr_key(parse_xattr_name(name)), value)
    if sum([len(key) + len(value) for key, value in view.scan(XATTR_ROWS, _AFTER_XATTR_ROWS)]) > XATTRS_BYTES_MAX:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
