"""Permission checks that the file system methods share.

They follow POSIX as Linux implements it.  Like the methods, they depend only on state, argument and credentials.  User
0 is the superuser.
"""

from typing import Final

from qunfs.objects.acl import granted_by
from qunfs.objects.codes import nfsstat3
from qunfs.objects.invocation import Refusal
from qunfs.objects.state import Attributes
from qunfs.protocol.model.operation import Credentials

READ: Final = 4
WRITE: Final = 2
EXECUTE: Final = 1
SEARCH: Final = EXECUTE

S_ISUID: Final = 0o4000
S_ISGID: Final = 0o2000
S_ISVTX: Final = 0o1000
S_IXGRP: Final = 0o0010
MODE_BITS: Final = 0o7777


def is_superuser(cred: Credentials) -> bool:
    """Return whether the credentials are those of root (uid 0)."""
    return cred.uid == 0


def is_owner(cred: Credentials, attributes: Attributes) -> bool:
    """Return whether the caller is the object's owner or the superuser."""
    return cred.uid in (0, attributes.uid)


def in_group(cred: Credentials, gid: int) -> bool:
    """Return whether ``gid`` is the caller's primary group or one of its supplementary groups."""
    return gid == cred.gid or gid in cred.groups


def granted(mode: int, uid: int, gid: int, cred: Credentials, acl: bytes = b"", together: int = 0) -> int:
    """Return the READ, WRITE and EXECUTE bits that ``mode`` gives the caller on an object with this owner and group.

    ``acl`` is its access ACL, and ``together`` has the bits that the caller needs at once.  The superuser gets no
    special treatment here.
    """
    if cred.uid == uid:
        return mode >> 6 & 7
    if acl and mode & 0o070:  # Linux ignores an ACL whose mask is empty.
        return granted_by(acl, mode, gid, cred, together)
    if in_group(cred, gid):
        return mode >> 3 & 7
    return mode & 7


def allows(attributes: Attributes, cred: Credentials, wanted: int) -> bool:
    """Return whether the caller has all the ``wanted`` permissions (a sum of READ, WRITE and EXECUTE)."""
    if is_superuser(cred):
        return not wanted & EXECUTE or attributes.is_directory or bool(attributes.mode & 0o111)
    return granted(attributes.mode, attributes.uid, attributes.gid, cred, attributes.acl, wanted) & wanted == wanted


def may_have_root(attributes: Attributes, cred: Credentials) -> bool:
    """Return whether a user may read the root hash of a file's contents, which gives access to its bytes.

    Running a program counts as reading it (RFC 1813, section 4.4).
    """
    return is_owner(cred, attributes) or allows(attributes, cred, READ) or allows(attributes, cred, EXECUTE)


def require(attributes: Attributes, cred: Credentials, wanted: int) -> None:
    """Refuse with ACCES unless the caller has all the ``wanted`` permissions."""
    if not allows(attributes, cred, wanted):
        raise Refusal(nfsstat3.NFS3ERR_ACCES)


def require_write(attributes: Attributes, cred: Credentials) -> None:
    """Refuse with ACCES unless the caller owns the file or has write permission.

    The owner may write regardless of the mode: a file can be created with a read-only mode and still be open for
    writing, which only the client knows (RFC 1813, section 4.4).
    """
    if not is_owner(cred, attributes):
        require(attributes, cred, WRITE)


def require_unlink(directory: Attributes, cred: Credentials, victim: Attributes) -> None:
    """Refuse unless the caller may remove an entry from the directory.

    That needs write and search permission.  In a sticky directory, the caller must also own the directory or
    ``victim``.
    """
    require(directory, cred, WRITE | SEARCH)
    if directory.mode & S_ISVTX and not (is_owner(cred, directory) or is_owner(cred, victim)):
        raise Refusal(nfsstat3.NFS3ERR_PERM)


def without_set_id(attributes: Attributes, cred: Credentials) -> int:
    """Return the object's mode after a write or chown has cleared its set-id bits.  A directory keeps them."""
    if attributes.is_directory:
        return attributes.mode
    return mode_without_set_id(attributes.mode, attributes.gid, cred)


def mode_without_set_id(mode: int, gid: int, cred: Credentials) -> int:
    """Return a file's mode after a write or chown has cleared its set-id bits.

    Set-gid without group execute once meant mandatory locking.  That bit is kept if the caller is the superuser or a
    member of the group.
    """
    spared = not mode & S_IXGRP and (is_superuser(cred) or in_group(cred, gid))
    return mode & ~(S_ISUID | (0 if spared else S_ISGID))
