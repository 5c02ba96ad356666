"""Map the users of this machine to ids that its client may act for, as ``root_squash`` does on an NFS server.

This is a convenience, and protects nothing: replicas map nobody, and refuse whatever cluster.toml does not allow.
Callers apply it, rather than the client's driver, because retries as a file's owner or as root rely on being refused.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from qunfs.protocol.model.operation import Credentials

NOBODY: Final = 65534
_ALL: Final = range(2**32)


@dataclass(frozen=True, slots=True)
class IdMapping:
    """The mapping of one mount or NFS server.  By default it changes nothing."""

    allowed: Callable[[], tuple[range, range]] = lambda: (_ALL, _ALL)
    """Function that returns the uids and gids that the client may act for now.  They can change at any time."""
    anonymous: Credentials = Credentials(NOBODY, NOBODY)  # noqa: RUF009 - immutable

    def squashes_root(self) -> bool:
        """Return whether the client may not act for user 0 now."""
        return 0 not in self.allowed()[0]

    def mapped(self, who: Credentials) -> Credentials:
        """Make user 0 and group 0 anonymous where they are forbidden, and drop forbidden supplementary groups.

        Any other forbidden id stays, even the anonymous one, so that nobody silently acts as a real user.
        """
        uids, gids = self.allowed()
        if not (uids.start or gids.start) and (not who.groups or max(who.groups) in gids):
            return who
        uid = self.anonymous.uid if who.uid == 0 and 0 not in uids else who.uid
        gid = self.anonymous.gid if who.gid == 0 and 0 not in gids else who.gid
        return Credentials(uid, gid, tuple([group for group in who.groups if group in gids]))

    def own(self, who: Credentials | None = None) -> Credentials:
        """Return allowed ids for the daemon's requests: its own (or ``who``), else anonymous, else the lowest."""
        uids, gids = self.allowed()
        uid, gid, groups = self.mapped(who or Credentials(os.getuid(), os.getgid()))
        return Credentials(first_of(uids, uid, self.anonymous.uid), first_of(gids, gid, self.anonymous.gid), groups)

    def owner(self, uid: int, gid: int) -> Credentials:
        """Return credentials for acting as a file's owner, whose rights do not depend on the file's group."""
        return Credentials(uid, self.own(Credentials(uid, gid)).gid)


def first_of(allowed: range, *wanted: int) -> int:
    """Return the first of the wanted ids that is allowed, or else the lowest that is."""
    return next((number for number in wanted if number in allowed), allowed.start)
