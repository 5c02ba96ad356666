"""LOOKUP: where a name becomes an object, from the name cache if that is safe, otherwise from the service."""

import errno
import logging
import os
from collections.abc import Callable
from typing import Final

import pyfuse3

from qunfs.fuse_client.binding.handlers import handler
from qunfs.fuse_client.binding.interrupts import NO_THREAD, interruptible
from qunfs.fuse_client.callers import SUPERUSER
from qunfs.fuse_client.creating import flags_of_creation
from qunfs.fuse_client.dentries import Dentries
from qunfs.fuse_client.directories import Directories
from qunfs.fuse_client.getattr import AttributeReader
from qunfs.fuse_client.paths import Paths
from qunfs.fuse_client.purposes import Purpose, is_of_new_name, purpose_of
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.objects.codes import NAME_MAX
from qunfs.objects.ids import is_directory
from qunfs.objects.permissions import SEARCH, WRITE, granted
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import GONE, StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.name_cache import ABSENT

log = logging.getLogger(__name__)

JUST_NOW_S: Final = 0.01
"""An open reaches the file system this soon after the lookup of its name, unless the machine is busy."""

_DOTS: Final = (b".", b"..")


class LastLookup:
    """The latest LOOKUP or GETATTR that went to the service.  An open that follows at once reuses its attributes."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._last = (0, 0, 0.0)
        self._purpose: Purpose | None = None
        self._answered = 0.0

    def record(self, inode: int, pid: int, asked: float, purpose: Purpose | None = None) -> None:
        """The attributes of an object were fetched for a process; ``purpose``: that of a LOOKUP."""
        if pid:  # 0 stands for all outside the mount's pid namespace
            self._last, self._purpose, self._answered = (inode, pid, asked), purpose, self._now()

    def of_open(self, inode: int, pid: int, *, writes: bool) -> float | None:
        """When the open that arrives now has asked for its name, if it has.  One that writes must be certain."""
        purpose, self._purpose = self._purpose, None
        is_own = purpose is Purpose.OPENS or (purpose is Purpose.UNKNOWN and not writes)
        is_next = self._last[:2] == (inode, pid) and self._now() - self._answered < JUST_NOW_S
        return self._last[2] if is_own and is_next else None

    def was_just_now(self, inode: int, pid: int) -> bool:
        """Whether that request was most likely part of the open(2) that arrives now.

        An open begins with a LOOKUP or, if the kernel knows the name, with the GETATTR of its permission check.
        If the guess is wrong, the process sees attributes that are at most JUST_NOW_S old.
        """
        last_inode, last_pid, asked = self._last
        return inode == last_inode and pid == last_pid and self._now() - asked < JUST_NOW_S


class NameLookup:
    """Finds the object that a name in a directory is bound to."""

    def __init__(
        self,
        paths: Paths,
        dentries: Dentries,
        files: Files,
        directories: Directories,
        attributes: AttributeReader,
        last_lookup: LastLookup,
        *,
        entry_timeout: float,
        revalidate: bool,
    ) -> None:
        self._paths = paths
        self._dentries = dentries
        self._places = attributes.places
        self._files = files
        self._directories = directories
        self._attributes = attributes
        self._last_lookup = last_lookup
        self._entry_timeout = entry_timeout
        self._revalidate = revalidate
        self._cache = files.cache
        self._names = files.names
        self._own = Credentials(os.geteuid(), os.getegid())

    def is_absent(self, parent: int, name: bytes, credentials: Credentials, thread: int) -> bool:
        """Whether the copy of a delegated directory settles that a LOOKUP finds nothing."""
        hint = self._names.hint(parent, name)
        if hint or len(name) > NAME_MAX or name in _DOTS:  # a name that was there has to leave the caches
            return False
        if not (self._files.gathering.lacks(parent, name, credentials) and self._paths.is_beyond_doubt(thread, parent)):
            return False
        if hint is None:  # a rename to it need not ask
            self._names.learn(parent, name, ABSENT)
        return True

    async def lookup(self, parent: int, name: bytes, credentials: Credentials, thread: int) -> pyfuse3.EntryAttributes:
        """Raises StatusError if it fails, and FUSEError(ESTALE) if the kernel has come by a wrong name."""
        if self._paths.walks_again(thread):
            try:
                entry = await self.from_service(parent, name, credentials, thread)
            except StatusError:
                self._paths.missed(thread)
                raise
            self._paths.arrived(thread, parent, name, entry.st_ino)
            entry.entry_timeout = 0
        else:
            cached = self.from_cache(parent, name, credentials, thread)
            if cached is None and await self._directories.ahead.missed(parent, name, credentials, thread):
                cached = self.from_cache(parent, name, credentials, thread)
            entry = cached or await self.from_service(parent, name, credentials, thread)
        if is_directory(entry.st_ino) and name != b"..":
            await self._dentries.make_way(parent, entry.st_ino)
        return entry

    def from_cache(
        self, parent: int, name: bytes, credentials: Credentials, thread: int
    ) -> pyfuse3.EntryAttributes | None:
        """The cached answer, or None if the service must be asked; raises StatusError if the name is absent.

        The kernel compares owners without refreshing attributes first.  So expired attributes are not used where they
        could make it refuse something that the service would allow by now.
        """
        found = self._names.known(parent, name)
        if found is None or len(name) > NAME_MAX:
            return None
        if found.object == ABSENT:
            if not self._may_answer_absent(parent, name, credentials, thread):
                return None
            raise StatusError(nfsstat3.NFS3ERR_NOENT)
        held = self._cache.newest(found.object)
        if held is None:
            return None
        attributes, asked = held
        if self._cache.left(asked) <= 0 and (found.sticky or not _owns(credentials, attributes)):
            return None
        if not self._may_answer_present(parent, name, found.object, thread):
            return None
        self._places.told(parent, name, found.object, found.asked)
        return self._attributes.entry(attributes, asked, found.asked)

    async def from_service(
        self, parent: int, name: bytes, credentials: Credentials, thread: int
    ) -> pyfuse3.EntryAttributes:
        """Send a LOOKUP and cache what it finds; raises StatusError if it fails."""
        asked, expected = self._cache.now(), self._names.object_at(parent, name)
        lease = self._files.gathering.lease_on(expected) if expected else b""
        result, came_right = await self._paths.lookup(parent, name, credentials, thread)
        purpose = purpose_of(thread) if self._revalidate and result.status is nfsstat3.NFS3_OK else None
        if not came_right and purpose in (None, Purpose.CREATES, Purpose.CLAIMS):  # no later request would tell
            self._send_back(parent, name, expected, thread)
        if result.status == nfsstat3.NFS3ERR_NOENT:
            self._directories.ahead.found_nothing(parent)
            if not self._revalidate or self._creation_flags(parent, credentials, thread):
                await self._directories.found_nothing(parent, credentials)
            raise StatusError(result.status)
        if result.status == nfsstat3.NFS3ERR_IO:
            log.error("directory %x: %r names an object that is not there: run qunfs fsck", parent, name)
        if result.status in GONE:
            self._paths.refused(thread, parent)
        self._files.check(result.status, parent)
        attributes = self._attributes.learn(result.obj_attributes, asked)
        self._last_lookup.record(result.object, thread, asked, purpose)
        if name != b"..":
            self._places.told(parent, name, result.object, asked, lease if result.object == expected else b"")
        return self._attributes.entry(attributes, asked)

    def _send_back(self, parent: int, name: bytes, expected: int | None, thread: int) -> None:
        """Have the kernel walk its path again, if there is a way."""
        is_new = is_of_new_name(thread)
        if is_new:  # the request that makes the name gets ESTALE
            raise StatusError(nfsstat3.NFS3ERR_NOENT)
        if is_new is not None:
            if not self._dentries.take(parent, name, expected):  # otherwise it asks once more before it starts over
                self._paths.refused(thread, parent)
            raise pyfuse3.FUSEError(errno.ESTALE)

    @handler
    async def kept(self, parent: int, name: bytes) -> pyfuse3.EntryAttributes | None:
        """The subdirectory last seen at a name, if any, for the kernel to keep after an inconclusive lookup.

        On an error the kernel would drop the name for all users and detach whatever is mounted below it.  So it gets an
        entry that expires at once, and is made to check the parent's permissions again and refuse the caller itself.
        """
        obj = self._names.object_at(parent, name)
        if obj is None or not is_directory(obj):
            return None
        try:
            with interruptible(NO_THREAD):
                attributes, asked = await self._attributes.get(obj, self._own)
        except (StatusError, OperationRefused, OSError):
            return None
        self._dentries.void(parent)
        return self._attributes.entry(attributes, asked, asked - self._entry_timeout)

    def _may_answer_present(self, parent: int, name: bytes, obj: int, thread: int) -> bool:
        """Not for an exclusive creation, which would fail by it; nor for an open, which would have to ask next."""
        if not self._revalidate:
            return True
        if self._paths.is_delegated(parent, name, obj) and not self._paths.doubts(thread, parent):
            return True
        return purpose_of(thread) is Purpose.LOOKS

    def _may_answer_absent(self, parent: int, name: bytes, credentials: Credentials, thread: int) -> bool:
        """Whether a name that is cached as absent may be reported so without asking the service.

        Another mount may have created it since, so it is looked up again unless a CREATE follows.  That finds out
        anyway: an exclusive one fails as it must, and after any other the kernel repeats the lookup and opens the file.
        The kernel retries only once, which may not be enough for names that come and go.  So without O_EXCL, a name
        that this mount has seen before is looked up.
        """
        if not self._revalidate:
            return True
        flags = self._creation_flags(parent, credentials, thread)
        return bool(flags & os.O_EXCL) or (flags != 0 and self._names.hint(parent, name) is None)

    def _creation_flags(self, directory: int, credentials: Credentials, thread: int) -> int:
        """The flags of the open(2) that will send a CREATE if this LOOKUP finds nothing; 0 if none will follow.

        If the kernel itself refuses to create, it sends no CREATE and never learns that the name exists by now.  So the
        directory's mode must allow creating, even for the superuser, who may lack the capability to override it.
        """
        held = self._cache.fresh(directory)
        if held is None:
            return 0
        mode, needed = granted(held[0].mode, held[0].uid, held[0].gid, credentials), WRITE | SEARCH
        return flags_of_creation(thread) if mode & needed == needed else 0


def _owns(credentials: Credentials, attributes: fattr3) -> bool:
    """Whether the caller is the superuser, or owns the object and belongs to its group."""
    own_groups = (credentials.gid, *credentials.groups)
    return credentials.uid == SUPERUSER.uid or (credentials.uid == attributes.uid and attributes.gid in own_groups)
