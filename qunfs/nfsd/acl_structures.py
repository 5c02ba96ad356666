"""XDR encoding and decoding of ACLs in NFSACL version 3, the side protocol of Solaris and Linux.

A call or reply has a *selection*, whose bits name the access and the default ACL, and then both ACLs.  Each is a count
and an array of entries: tag, uid or gid, and permissions.  The tags are those of :mod:`qunfs.objects.acl`.

Unlike in Linux's extended attribute, the entries may come in any order, and those of the owner and the owning group
have ids.  Every ACL has a mask.  In one that only repeats a mode, it equals the owning group's entry.
"""

from typing import Final

from qunfs.client.vfs.errors import StatusError
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.nfsd.xdr import UNIT, Reader, uint, uints
from qunfs.objects import acl
from qunfs.objects.invocation import Refusal

ACLS_BYTES_MAX: Final = UNIT + 2 * (2 + 3 * acl.ENTRIES_MAX) * UNIT
"""Maximum size of what :func:`pack_acls` returns."""

_ACCESS: Final = 0x1
_DEFAULT: Final = 0x4
_SELECTION_MAX: Final = 0xF
"""The bits of a selection.  The bit above each ACL's asks only for its count."""
_IN_DEFAULT: Final = 0x1000
"""The flag in the tags of a default ACL."""
_DECODED_MAX: Final = 1024
"""The protocol's maximum number of entries.  Anything longer is malformed input."""


def read_selection(reader: Reader) -> int:
    """Decode the bits that select ACLs.  Raises StatusError if one is unknown."""
    selection = reader.uint()
    if selection > _SELECTION_MAX:
        raise StatusError(nfsstat3.NFS3ERR_INVAL)
    return selection


def read_acls(reader: Reader) -> dict[bytes, bytes]:
    """Decode a SETACL's ACLs, and return the selected ones as extended attributes by name.  An empty one is b"".

    Raises StatusError if one is invalid or too long.  The default ACL comes first, since only a directory accepts it.
    """
    selection = read_selection(reader)
    access = _read_entries(reader)
    default = _read_entries(reader)
    given = ((_DEFAULT, acl.DEFAULT_NAME, default), (_ACCESS, acl.ACCESS_NAME, access))
    return {name: _as_xattr(entries) for bit, name, entries in given if selection & bit}


def _read_entries(reader: Reader) -> list[tuple[int, int, int]]:
    """Decode one ACL into (tag, id, permissions), in Linux's order."""
    reader.at_most(_DECODED_MAX)  # The array has its own length.
    length = reader.at_most(_DECODED_MAX)
    return sorted((reader.uint() & ~_IN_DEFAULT, reader.uint(), reader.uint()) for _ in range(length))


def _as_xattr(entries: list[tuple[int, int, int]]) -> bytes:
    granted = {tag: permissions for tag, _, permissions in entries}
    if len(entries) == len(granted) == 4 and granted.get(acl.MASK) == granted.get(acl.OWNING_GROUP):
        entries = [entry for entry in entries if entry[0] != acl.MASK]
    # Solaris may set further bits in the mask.  Other numbers that do not fit a field must stay invalid.
    packed = [acl.ENTRY.pack(min(tag, 255), 7 & p if tag == acl.MASK else min(p, 8), who) for tag, who, p in entries]
    try:
        return acl.HEADER + acl.parse(acl.HEADER + b"".join(packed)) if entries else b""
    except Refusal as refusal:
        raise StatusError(refusal.status) from None


def is_present(name: bytes, value: bytes, attributes: fattr3) -> bool:
    """Return whether an object already has an ACL from :func:`read_acls`, which may only repeat its mode."""
    entries = value[len(acl.HEADER) :]
    _, access, default = attributes.extension
    if name == acl.DEFAULT_NAME:
        return entries == default
    return acl.split(entries) == (attributes.mode & 0o777, access) if entries else not access


def pack_acls(selection: int, attributes: fattr3) -> bytes:
    """Encode the selection and the ACLs of a GETACL reply.  An object without an access ACL shows its mode as one."""
    mode = attributes.mode
    _, access, default = attributes.extension
    plain = [(acl.OWNER, mode >> 6 & 7, 0), (acl.OWNING_GROUP, mode >> 3 & 7, 0), (acl.OTHERS, mode & 7, 0)]
    shown = acl.entries_of(acl.with_mode(access, mode)) or plain
    packed = _pack_entries(shown, attributes, 0, selection & _ACCESS)
    packed += _pack_entries(acl.entries_of(default), attributes, _IN_DEFAULT, selection & _DEFAULT)
    return uint(selection) + packed


def _pack_entries(entries: list[tuple[int, int, int]], attributes: fattr3, flag: int, is_selected: int) -> bytes:
    """Encode one ACL, which is given as (tag, permissions, id).  If it is not selected, encode only its count."""
    if len(entries) == 3:
        owner, group, others = entries
        entries = [owner, group, (acl.MASK, group[1], 0), others]
    ids = {acl.OWNER: attributes.uid, acl.OWNING_GROUP: attributes.gid, acl.MASK: 0, acl.OTHERS: 0}
    array = [uints(tag | flag, ids.get(tag, who), bits) for tag, bits, who in entries if is_selected]
    return uints(len(entries), len(array)) + b"".join(array)
