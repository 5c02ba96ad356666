"""Where a name becomes an object: in a LOOKUP, or in an open by a name that the kernel has kept.

Both go by the caches if that is safe, and otherwise ask the service.
"""

import errno
import logging
import os
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import pyfuse3

from qunfs.base.recent import remember
from qunfs.compat.old_names import attributes_of
from qunfs.fuse_client.attribute_requests import AttributeReader
from qunfs.fuse_client.binding.handlers import handler
from qunfs.fuse_client.binding.interrupts import NO_THREAD, interruptible
from qunfs.fuse_client.callers import SUPERUSER
from qunfs.fuse_client.directories import Directories
from qunfs.fuse_client.kernel_names import KEPT_S, Dentries, Paths
from qunfs.fuse_client.prefetch import DOTS
from qunfs.fuse_client.purposes import (
    Purpose,
    flags_of_creation,
    has_o_trunc,
    is_of_new_name,
    is_on_the_way,
    purpose_of,
)
from qunfs.nfs.beliefs import BELIEVED_TYPES
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, ftype3, nfsstat3, sattr3
from qunfs.objects.codes import NAME_MAX
from qunfs.objects.ids import is_directory
from qunfs.objects.permissions import SEARCH, WRITE, granted
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import GONE, StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.inodes import Dentry
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.name_cache import ABSENT
from qunfs.vfs.open_file import Handle, OpenFile

__getattr__ = attributes_of(__name__)

log = logging.getLogger(__name__)

_WALKED_MAX: Final = 32


class _Found(NamedTuple):
    """The object at a name, with the times at which its attributes and the name were asked for."""

    attributes: fattr3
    asked: float
    bound: float
    lease: bytes = b""
    purpose: Purpose | None = None
    """If the replicas were asked for this very LOOKUP, this is what it is for."""


class NameLookup:
    """This class finds the object that a name in a directory is bound to."""

    def __init__(
        self,
        paths: Paths,
        dentries: Dentries,
        files: Files,
        directories: Directories,
        attributes: AttributeReader,
        *,
        revalidate: bool,
    ) -> None:
        self._paths, self._dentries, self._files = paths, dentries, files
        self._directories, self._attributes, self._revalidate = directories, attributes, revalidate
        self._inodes, self._names = files.inodes, files.names
        self._own = Credentials(os.geteuid(), os.getegid())
        self._walked: OrderedDict[Dentry, None] = OrderedDict()
        """These are the directories that were looked up last."""

    def is_absent(self, parent: int, name: bytes, credentials: Credentials) -> bool:
        """Return whether the copy of a delegated directory settles that a LOOKUP finds nothing."""
        hint = self._names.hint(parent, name)
        if hint or len(name) > NAME_MAX or name in DOTS:  # a name that was there has to leave the caches
            return False
        if not self._files.write_back.lacks(parent, name, credentials):
            return False
        if hint is None:  # a rename to it need not ask
            self._names.learn(parent, name, ABSENT)
        self._dentries.refuse(parent, name)
        return True

    async def lookup(self, parent: int, name: bytes, who: Credentials, thread: int) -> pyfuse3.EntryAttributes:
        """Return the entry of a name.  Raises StatusError, or FUSEError(ESTALE) if the kernel has to walk again."""
        paths, dentries, arrival = self._paths, self._dentries, self._inodes.now()
        had = dentries.at(parent, name)
        self._directories.looked_up(parent)
        walks_again = paths.walks_again(thread)
        try:
            cached = None if walks_again else await self._cached(parent, name, who, thread)
            found = cached or await self._from_service(parent, name, who, thread)
        except StatusError as error:
            if had and await paths.was_renamed(had, arrival) and (kept := await self._entry_of(had.object, parent)):
                return kept
            if error.status is nfsstat3.NFS3ERR_NOENT:
                dentries.refuse(parent, name)
            if walks_again:
                paths.arrived(thread, None)
            raise
        if had and await paths.was_renamed(had, arrival) and (kept := await self._entry_of(had.object, parent)):
            return kept
        obj, timeout = found.attributes.fileid, 0.0
        if name == b"..":
            return self._attributes.entry(found.attributes, found.asked)
        await paths.require_not_renamed(parent, name, obj, who, thread, arrival)
        if is_directory(obj):
            await dentries.make_way(parent, obj)
        dentry = dentries.bind(parent, name, obj, found.bound, found.lease)
        dentry.found, may_open = self._inodes.now(), thread and found.purpose in (Purpose.OPENS, Purpose.UNKNOWN)
        dentry.opener = (thread, found.purpose is Purpose.OPENS) if may_open else None
        if walks_again:  # a name that is not cached needs no question, which could fail the last attempt
            paths.arrived(thread, obj)
        else:
            timeout = dentries.keep(dentry, found.attributes.type, thread)
        if is_directory(obj):
            remember(self._walked, dentry, None, _WALKED_MAX)
        return self._attributes.entry(found.attributes, found.asked, timeout)

    async def _cached(self, parent: int, name: bytes, who: Credentials, thread: int) -> _Found | None:
        """Answer from the caches, if need be after a round trip that also serves the next lookups."""
        dentry, ahead, began = self._dentries.at(parent, name), self._directories.ahead, self._inodes.now()
        if dentry and self._dentries.is_delegated(dentry) and self._names.object_at(parent, name) == dentry.object:
            with suppress(StatusError):  # Only this mount can have changed the name, and the name cache would know.
                attributes, asked = await self._attributes.get(dentry.object, who)
                if self._dentries.has(dentry) and self._dentries.is_delegated(dentry):
                    return _Found(attributes, asked, self._inodes.now())
        found = self._from_cache(parent, name, who, thread, began)
        if dentry is not None and self._paths.checks:
            if found is None and self._lacks_only_name(dentry.object, thread):
                if dentry not in await self._paths.wrong_among(self._way_down(dentry), who):
                    found = self._from_cache(parent, name, who, thread, began)
                    if found and is_directory(dentry.object):
                        found = found._replace(purpose=purpose_of(thread))
            elif found and found.bound + KEPT_S <= began and dentry in self._walked:  # or each stat would look it up
                ahead.confirm(self._paths, self._way_down(dentry), who)
        if found is None and await ahead.missed(parent, name, who, thread):
            found = self._from_cache(parent, name, who, thread, began)
        return found

    def _lacks_only_name(self, obj: int, thread: int) -> bool:
        """Return whether the cached attributes will do for a LOOKUP once its name is confirmed."""
        if is_directory(obj):
            return self._inodes.fresh(obj) is not None
        return self._inodes.newest(obj) is not None and purpose_of(thread) is Purpose.REMOVES

    def _way_down(self, top: Dentry) -> list[Dentry]:
        """Return a directory's name and those last walked below it, which the kernel will probably ask for next."""
        way, dentries = [top], self._dentries
        below = {each.directory: each for each in self._walked if dentries.has(each)}
        while next_down := below.pop(way[-1].object, None):
            way.append(next_down)
        return [each for each in way if each is top or not dentries.is_delegated(each)]

    def _from_cache(self, parent: int, name: bytes, who: Credentials, thread: int, began: float) -> _Found | None:
        """Return None if the replicas must be asked.  Raises StatusError if the name is absent.

        The kernel compares owners without refreshing attributes first.  So expired attributes are not used where they
        could make it refuse something that the replicas would allow by now.
        """
        known = self._names.known(parent, name)
        if known is None or len(name) > NAME_MAX:
            return None
        if known.object == ABSENT:
            if not self._may_answer_absent(parent, name, who, thread):
                return None
            raise StatusError(nfsstat3.NFS3ERR_NOENT)
        held = self._inodes.newest(known.object)
        if held is None:
            return None
        attributes, asked = held
        if self._inodes.left(asked) <= 0 and (known.sticky or not _owns(who, attributes)):
            return None
        may_answer = not self._revalidate or known.asked >= began or self._may_answer(attributes, known.asked, thread)
        return _Found(attributes, asked, known.asked) if may_answer else None

    def _may_answer(self, found: fattr3, bound: float, thread: int) -> bool:
        """Return whether the caller may go by a name that was confirmed at ``bound``.

        A file's open would have to ask next.  An exclusive creation would fail by a name that is gone, and a rename
        between two links would be skipped.
        """
        purpose = purpose_of(thread)
        if purpose is Purpose.LOOKS:
            return True
        if bound + KEPT_S <= self._inodes.now() or found.type not in BELIEVED_TYPES:
            return False
        if found.type is ftype3.NF3DIR:
            may_be_gone = purpose in (Purpose.CLAIMS, Purpose.UNKNOWN) or not self._dentries.has_entries(found.fileid)
            return not may_be_gone or is_on_the_way(thread)
        return purpose is Purpose.REMOVES or (purpose is Purpose.RENAMES and found.nlink == 1)

    async def _from_service(self, parent: int, name: bytes, who: Credentials, thread: int) -> _Found:
        """Send a LOOKUP and cache what it finds.  Raises StatusError if it fails."""
        asked, expected = self._inodes.now(), self._names.object_at(parent, name)
        lease = self._files.write_back.lease_on(expected) if expected else b""
        result = await self._paths.lookup(parent, name, who, thread)
        had = self._dentries.at(parent, name)
        if had is not None and had.object != result.object and self._files.has_contents_here(had.object):
            with suppress(StatusError):  # If another mount has removed that file, this deletes its contents.
                await self._attributes.fetch(had.object, who)
        if result.status == nfsstat3.NFS3ERR_NOENT:
            self._directories.ahead.found_nothing(parent)
            if not self._revalidate or self._creation_flags(parent, who, thread):
                await self._directories.found_nothing(parent, who)
            raise StatusError(result.status)
        if result.status == nfsstat3.NFS3ERR_IO:
            log.error("directory %x: %r names an object that is not there: run qunfs fsck", parent, name)
        if result.status in GONE:
            if is_of_new_name(thread):  # the kernel starts over only if the request that makes the name gets ESTALE
                raise StatusError(nfsstat3.NFS3ERR_NOENT)
            self._paths.refused(thread)
        self._files.check(result.status, parent)
        attributes = self._attributes.learn(result.obj_attributes, asked)
        purpose = purpose_of(thread) if self._revalidate else None
        return _Found(attributes, asked, asked, lease if result.object == expected else b"", purpose)

    @handler
    async def kept(self, parent: int, name: bytes) -> pyfuse3.EntryAttributes | None:
        """Return the subdirectory that the kernel has at a name, for a LOOKUP that cannot tell whether it holds.

        On an error the kernel would drop the name for all users and detach whatever is mounted below it.  So it gets an
        entry that expires at once, and is made to check the parent's permissions again and refuse the caller itself.
        """
        dentry = self._dentries.at(parent, name)
        obj = self._names.object_at(parent, name) if dentry is None else dentry.object
        return await self._entry_of(obj, parent) if obj is not None and is_directory(obj) else None

    async def _entry_of(self, obj: int, parent: int) -> pyfuse3.EntryAttributes | None:
        try:
            with interruptible(NO_THREAD):
                attributes, asked = await self._attributes.get(obj, self._own)
        except (StatusError, OperationRefused, OSError):
            return None
        self._dentries.void(parent)
        return self._attributes.entry(attributes, asked)

    def _may_answer_absent(self, parent: int, name: bytes, credentials: Credentials, thread: int) -> bool:
        """Return whether a name that is cached as absent may be reported so without asking the service.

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
        """Return the flags of the open(2) that will send a CREATE if this LOOKUP finds nothing, or 0.

        If the kernel itself refuses to create, it sends no CREATE and never learns that the name exists by now.  So the
        directory's mode must allow creating, even for the superuser, who may lack the capability to override it.
        """
        held = self._inodes.fresh(directory)
        if held is None:
            return 0
        mode, needed = granted(held[0].mode, held[0].uid, held[0].gid, credentials), WRITE | SEARCH
        return flags_of_creation(thread) if mode & needed == needed else 0


def _owns(credentials: Credentials, attributes: fattr3) -> bool:
    """Return whether the caller is the superuser, or owns the object and belongs to its group."""
    own_groups = (credentials.gid, *credentials.groups)
    return credentials.uid == SUPERUSER.uid or (credentials.uid == attributes.uid and attributes.gid in own_groups)


class Opener:
    """This class opens objects by their present names, in one round trip at most.  A wrong name gives ESTALE."""

    def __init__(self, paths: Paths, files: Files, layer: FileLayer, dentries: Dentries, *, revalidate: bool) -> None:
        self._paths, self._files, self._layer = paths, files, layer
        self._dentries, self._revalidate = dentries, revalidate

    async def open(self, inode: int, flags: int, who: Credentials, opener: Credentials, thread: int) -> Handle:
        """The kernel keeps O_TRUNC to itself, and sends a SETATTR next."""
        writes = flags & os.O_ACCMODE != os.O_RDONLY
        truncates = partial(has_o_trunc, thread, writes)
        looked_up = self._dentries.looked_up(inode, thread, writes=writes)
        doubts = self._paths.doubts_to_open(thread, inode, looked_up)
        if not doubts:
            return await self._layer.open(inode, flags, who, looked_up is not None, truncates=truncates, opener=opener)
        with self._files.using(inode) as file:
            if self._files.replication is None and any(dentry.object == inode for dentry in doubts):
                await self._paths.confirm(doubts, who, thread, bring=inode)
            else:
                await self._paths.confirm(doubts, who, thread, partial(self._layer.contents.fetch, file, who))
            return await self._layer.open(inode, flags, who, fetched=True, truncates=truncates, opener=opener)

    async def truncate(
        self,
        inode: int,
        who: Credentials,
        thread: int,
        set_size: Callable[[int | None], Awaitable[pyfuse3.EntryAttributes]],
    ) -> pyfuse3.EntryAttributes:
        """Serve O_TRUNC or truncate(2).  ``set_size`` takes the ctime that the file must still have, if any.

        An OPEN has just asked for the name, which holds while the ctime does.  An empty file has nothing to lose, and
        may be a lock file that has come and gone.
        """
        file, entry = self._files.find(inode), None
        matters = file is not None and not file.removed and (file.size > 0 or not self._revalidate)
        if file is not None and (doubts := self._paths.doubts(thread, inode, own=inode)) and has_o_trunc(thread, True):
            guards = matters and any(dentry.object == inode for dentry in doubts)
            try:
                entry = await set_size(file.known.ctime if guards else None)
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_NOT_SYNC:
                    raise
        if entry is None:
            await self._paths.confirm(self._paths.doubts_to_open(thread, inode), who, thread, opens=inode)
            entry = await set_size(None)
        if matters and not entry.st_nlink:
            self._paths.refused(thread, inode)
            raise pyfuse3.FUSEError(errno.ESTALE)
        return entry

    async def truncate_empty(self, file: OpenFile, who: Credentials) -> None:
        """Serve an O_TRUNC for which the kernel has checked no right.  It renews the times, but removes no byte."""
        try:
            if not file.size:
                await self._layer.truncate(file, sattr3(size=0), who, guard=file.known.ctime)
        except StatusError as error:
            if error.status is not nfsstat3.NFS3ERR_NOT_SYNC:  # then the other change counts as the later one
                raise
        if file.size:
            raise pyfuse3.FUSEError(errno.ESTALE)

    async def opendir(self, inode: int, who: Credentials, thread: int) -> None:
        looked_up = self._dentries.looked_up(inode, thread, writes=False)
        await self._paths.confirm(self._paths.doubts_to_open(thread, inode, looked_up), who, thread)

    async def readlink(self, service: MetadataService, inode: int, who: Credentials, thread: int) -> bytes:
        target = b""

        async def read() -> None:
            nonlocal target
            asked = self._files.inodes.now()
            result = await service.readlink(who, inode)
            self._files.check(result.status, inode)
            if result.symlink_attributes is not None:
                self._files.learn(result.symlink_attributes, asked)
                self._files.accessed(result.symlink_attributes)
            target = result.data

        await self._paths.confirm(self._paths.doubts(thread, inode, own=inode), who, thread, read)
        return target
