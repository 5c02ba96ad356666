"""How the objects of the namespace lie in rows.

========================  ====================================================================================
``a``                     attributes, of every object; an object without this row is absent
``d``                     of a directory: (parent, next cookie, number of entries)
``e`` name                of a directory: the entry of that name
``k`` cookie              of a directory: the name of the entry with that cookie, so that READDIR goes on in order
``l``                     of a symlink: its target
``r``                     of a file with replicated contents: their root
``v``                     of a file made by an exclusive CREATE: the verifier, until the first SETATTR
``x`` name                an extended attribute
``m``                     of the root directory while a dump is being loaded: which; it is absent then
``g``                     of the topology object: its generation
NUL ``b``                 of a bell: the files about which its client was last asked
NUL ``bn``                of a file that has claims and no name any more: its access, and when they last changed
NUL ``br`` page           of a ledger: the claims of its client that another has revoked lately; alone, counts
NUL ``c`` name            a claim of a mount or an NFS server to locks
NUL ``op``                of a directory: the numbers of its oldest receipt and of the next
NUL ``oq`` number         of a directory: time and key of a receipt
NUL ``or`` user tag       of a directory: a receipt, which is time and answer of an NFS call
========================  ====================================================================================

Every row is small and a method touches a fixed number of them, however large the directory.
"""

import struct
from typing import Final

from qunfs.objects.codes import HOLE_BYTES, STORE_BYTES, ftype3

ATTRIBUTES_ROW: Final = b"a"
DIRECTORY_ROW: Final = b"d"
ENTRY_ROWS: Final = b"e"
COOKIE_ROWS: Final = b"k"
TARGET_ROW: Final = b"l"
ROOT_ROW: Final = b"r"
VERIFIER_ROW: Final = b"v"
XATTR_ROWS: Final = b"x"
DUMP_ROW: Final = b"m"
GENERATION_ROW: Final = b"g"

RECEIPTS_ROW: Final = b"\x00op"
"""Receipts lie among the protocol's keys, which holders of delegations are not sent."""
RECEIPT_ORDER_ROWS: Final = b"\x00oq"
RECEIPT_ROWS: Final = b"\x00or"
AFTER_RECEIPT_ROWS: Final = b"\x00os"
BELL_ROW: Final = b"\x00b"
NAMELESS_ROW: Final = b"\x00bn"
LEDGER_ROW: Final = b"\x00br"
CLAIM_ROWS: Final = b"\x00c"
AFTER_CLAIM_ROWS: Final = b"\x00d"

DIRECTORY_BYTES: Final = 4096
"""The size that a directory shows."""

DIRECTORY_LINKS: Final = 2
"""The link count of a directory without subdirectories: its name and its ``.``."""
FIRST_COOKIE: Final = 3
"""0 starts a listing, 1 and 2 are ``.`` and ``..``."""

ATTRIBUTES: Final = struct.Struct(">BIiIIQIIqqQQ")
"""The attribute row: type, mode, links, user, group, size, device, three times, generation.

The store follows if there is one, and then the number of holes unless it is 0.
"""
HOLES_AT: Final = ATTRIBUTES.size + STORE_BYTES
_HOLES_BYTES: Final = 8
ACCESS: Final = struct.Struct(">III")
"""A file's *access*: owner, group and mode."""
_NUMBERS_BYTES: Final = ATTRIBUTES.size
_HEADER: Final = struct.Struct(">QQq")
_HEADER_BYTES: Final = _HEADER.size
_ENTRY: Final = struct.Struct(">QBQ")
_COOKIE: Final = struct.Struct(">Q")
_DIRECTORY: Final = int(ftype3.NF3DIR)
_pack_attributes: Final = ATTRIBUTES.pack
_attributes_in: Final = ATTRIBUTES.unpack_from
_pack_header: Final = _HEADER.pack
_header_in: Final = _HEADER.unpack
_pack_cookie: Final = _COOKIE.pack


class Attributes:
    """The attributes of any object: fattr3 without what follows from the id, and where the contents live.

    ``store`` is the UUID of the contents store that owns a file's contents, empty until somebody has written;
    ``generation`` grows whenever the contents are given up for empty ones in another store.
    ``holes``: so many blocks of replicated contents are known to take no space.
    """

    __slots__ = (
        "atime",
        "ctime",
        "generation",
        "gid",
        "holes",
        "mode",
        "mtime",
        "nlink",
        "rdev",
        "size",
        "store",
        "type",
        "uid",
    )

    def __init__(
        self,
        type: int,
        mode: int,
        nlink: int,
        uid: int,
        gid: int,
        size: int,
        rdev: tuple[int, int],
        atime: int,
        mtime: int,
        ctime: int,
        store: bytes,
        generation: int,
        holes: int = 0,
    ) -> None:
        self.type = type
        self.mode = mode
        self.nlink = nlink
        self.uid = uid
        self.gid = gid
        self.size = size
        self.rdev = rdev
        self.atime = atime
        self.mtime = mtime
        self.ctime = ctime
        self.store = store
        self.generation = generation
        self.holes = holes

    def pack(self) -> bytes:
        """The value of the attribute row."""
        major, minor = self.rdev
        numbers = _pack_attributes(
            self.type,
            self.mode,
            self.nlink,
            self.uid,
            self.gid,
            self.size,
            major,
            minor,
            self.atime,
            self.mtime,
            self.ctime,
            self.generation,
        )
        if self.holes:
            return numbers + self.store + self.holes.to_bytes(_HOLES_BYTES, "big")
        return numbers + self.store

    @property
    def access(self) -> bytes:
        """What decides who may open the object."""
        return ACCESS.pack(self.uid, self.gid, self.mode)

    @property
    def is_directory(self) -> bool:
        """Whether these are a directory's."""
        return self.type == _DIRECTORY


def unpack_attributes(row: bytes) -> Attributes:
    """The attributes in an attribute row."""
    store, holes = row[_NUMBERS_BYTES:], 0
    if len(store) == STORE_BYTES + _HOLES_BYTES:
        store, holes = store[:STORE_BYTES], int.from_bytes(store[STORE_BYTES:], "big")
    if len(row) < _NUMBERS_BYTES or len(store) not in (0, STORE_BYTES):
        raise ValueError("not an attribute row")
    found = _attributes_in(row)
    kind, mode, nlink, uid, gid, size, major, minor, atime, mtime, ctime, generation = found
    return Attributes(kind, mode, nlink, uid, gid, size, (major, minor), atime, mtime, ctime, store, generation, holes)


def blocks_in(size: int) -> int:
    """How many holes a replicated file of this size can have."""
    return -(-size // HOLE_BYTES)


class Entry:
    """What a name in a directory is bound to."""

    __slots__ = ("cookie", "obj", "type")

    def __init__(self, obj: int, type: int, cookie: int) -> None:
        self.obj = obj
        self.type = type
        self.cookie = cookie


def pack_entry(obj: int, kind: int, cookie: int) -> bytes:
    """The value of the entry row of an object of this type."""
    return _ENTRY.pack(obj, kind, cookie)


def unpack_entry(row: bytes) -> Entry:
    """The entry in an entry row."""
    obj, kind, cookie = _ENTRY.unpack(row)
    return Entry(obj, kind, cookie)


class DirectoryHeader:
    """A directory's parent (the root's is itself) and counters."""

    __slots__ = ("entries", "next_cookie", "parent")

    def __init__(self, parent: int, next_cookie: int = FIRST_COOKIE, entries: int = 0) -> None:
        self.parent = parent
        self.next_cookie = next_cookie
        self.entries = entries

    def pack(self) -> bytes:
        """The value of the directory row."""
        return _pack_header(self.parent, self.next_cookie, self.entries)


def unpack_header(row: bytes) -> DirectoryHeader:
    """The header in a directory row."""
    if len(row) != _HEADER_BYTES:
        raise ValueError("not a directory row")
    parent, next_cookie, entries = _header_in(row)
    return DirectoryHeader(parent, next_cookie, entries)


def cookie_key(cookie: int) -> bytes:
    """The key of a cookie row; keys sort as cookies do."""
    return COOKIE_ROWS + _pack_cookie(cookie)


def cookie_of(key: bytes) -> int:
    """The cookie of a cookie row's key."""
    cookie: int = _COOKIE.unpack_from(key, len(COOKIE_ROWS))[0]
    return cookie


def entry_key(name: bytes) -> bytes:
    """The key of an entry row."""
    return ENTRY_ROWS + name


def xattr_key(name: bytes) -> bytes:
    """The key of an extended attribute's row."""
    return XATTR_ROWS + name


def pack_generation(generation: int) -> bytes:
    """The value of the topology object's row."""
    return _pack_cookie(generation)


def unpack_generation(row: bytes) -> int:
    """The generation in the topology object's row."""
    generation: int = _COOKIE.unpack(row)[0]
    return generation
