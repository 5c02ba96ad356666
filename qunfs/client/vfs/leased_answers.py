"""The attributes and names that a user's cached answers show while they are under a read lease.

Everything here comes from answers that the replicas gave to the same credentials at the leased version.  The name and
attribute caches, which all users share, are never consulted.

A *read lease* is the replicas' promise to tell this mount before an object changes (docs/internals/leases.md).

The mount derives lookups from these answers, without inspecting the caller:

* A listing answers lookups if everybody may search the directory, or a lookup has shown that this user may.  One
  without gaps also proves other names absent, so four failed lookups make the mount list a small directory.
* An object that is delegated, is being renamed or has another name in the kernel takes the ordinary path, as does a
  name that the kernel has for another object.
* The request loop watches the replicas' connections between requests, so a busy mount obeys recalls at once.
* Polls of open files use no leases, so that nobody waits for a mount that merely has files open.
"""

from itertools import islice
from typing import Final

from msgpack import unpackb

from qunfs.client.vfs.name_cache import ABSENT
from qunfs.nfs.calls import Reply, parse_answer
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.objects.codes import NAME_MAX
from qunfs.protocol.client.read_leases import LeasedVersion
from qunfs.protocol.model.operation import Credentials

_ALL_SEARCH: Final = 0o111


class UserView:
    """The attributes and names in one user's answers at one version of an object."""

    __slots__ = ("_listed_to", "_may_search", "_names", "attributes", "is_whole")

    def __init__(self, attributes: fattr3) -> None:
        self.attributes: Final = attributes
        self._names: dict[bytes, int] = {}
        self._listed_to = 0
        """The READDIR cookie up to which the directory has been listed without a gap."""
        self.is_whole = False
        """True if the whole directory has been listed, so that any other name is known not to exist."""
        # Unless everybody may search the directory, only a lookup proves that this user may, because the replicas may
        # map the user to another.
        self._may_search = _is_searchable_by_all(attributes)

    def find(self, name: bytes) -> int | None:
        """Return the id or ABSENT that a lookup in this directory would find, or None if that is unknown."""
        if not self._may_search or len(name) > NAME_MAX or name in (b".", b".."):
            return None
        return self._names.get(name, ABSENT if self.is_whole else None)

    def add(self, method: str, argument: bytes, reply: Reply) -> None:
        """Take in the names from one cached answer to a query of the object."""
        if method in ("dir.lookup", "dir.find"):
            self._names[unpackb(argument)] = reply.result[0] if reply.ok else ABSENT
            self._may_search = True
        elif method == "dir.readdir" and reply.ok:
            entries, is_last = reply.result
            self._names.update((name, obj) for name, obj, _, _ in entries)
            if entries and self._is_listed_to(unpackb(argument)[0]):
                self._listed_to = max(self._listed_to, entries[-1][3])
                self.is_whole |= is_last

    def _is_listed_to(self, cookie: int) -> bool:
        return cookie <= self._listed_to


def _is_searchable_by_all(attributes: fattr3) -> bool:
    return attributes.mode & _ALL_SEARCH == _ALL_SEARCH and not attributes.extension.acl


def view_of(obj: int, cached: LeasedVersion, who: Credentials) -> UserView | None:
    """Return what an object's cached answers have shown to a user, or None.  Each answer is parsed only once."""
    parsed: tuple[int, dict[Credentials, UserView]] = cached.parsed or (0, {})
    count, views = parsed
    if new := len(cached.answers) - count:
        newest_first = list(islice(reversed(cached.answers.items()), new))
        for (method, argument, user), (value, _) in reversed(newest_first):
            reply = parse_answer(value)
            is_conclusive = reply.ok or reply.status is nfsstat3.NFS3ERR_NOENT
            attributes = reply.attributes(obj) if is_conclusive else None
            if attributes:
                views.setdefault(user, UserView(attributes)).add(method, argument, reply)
        cached.parsed = count + new, views
    return views.get(who)
