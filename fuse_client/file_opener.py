"""Open and truncate the files that a LOOKUP has just found.

One open(2) reaches the mount as up to three requests: a LOOKUP, an OPEN and, for O_TRUNC, a SETATTR.  The last two
carry an inode and no path, and another mount may rename or remove the file in between.  This module connects them to
the LOOKUP.  That saves the OPEN a query, lets it succeed on a lock file that has just been removed, and keeps the
truncation from emptying a file that has been renamed since.

A request for a removed object fails with ESTALE and expires the name cache.  The kernel retries the whole path once.
One retry is not enough for lock files.  So an empty file that was removed since its LOOKUP opens as an unlinked file,
and a non-exclusive CREATE opens an existing empty file.

The kernel may still refuse an open with ``O_TRUNC`` that the mount has allowed.  So truncation is a separate request,
which rechecks the name if the ctime has changed.  A hidden writer may therefore open contents that are remote or
damaged, and gets errors until it truncates the file.

An OPEN needs the root hash of replicated contents:

* GETATTR, lookups and listings return the root to a user who may read or execute the file.  The mount caches it for
  that user and ctime.
* An OPEN for reading uses the cache with ``nocto``, or if the replicas found the file during the same system call.
  That means the same thread and arguments, no LOOKUP or GETATTR in between, and a gap below 50 ms.  Hidden callers
  query.  So do writers, who must not get a replaced file.
"""

import errno
import os
from collections.abc import Awaitable, Callable
from functools import partial
from operator import attrgetter

import pyfuse3

from qunfs.client.vfs.errors import GONE, StatusError
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.layer import FileLayer
from qunfs.client.vfs.open_file import Handle, OpenFile
from qunfs.fuse_client.caller_syscalls import (
    has_o_trunc,
    wait_for_call,
)
from qunfs.fuse_client.dentry_cache import DentryTracker
from qunfs.fuse_client.name_lookup import NameLookup
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import is_directory
from qunfs.protocol.model.operation import Credentials


class FileOpener:
    """The handler of opens and truncations by path, for files that a LOOKUP has just found."""

    def __init__(
        self, names: NameLookup, files: FileTable, layer: FileLayer, dentries: DentryTracker, *, revalidate: bool
    ) -> None:
        self._names = names
        self._files = files
        self._layer = layer
        self._dentries = dentries
        self._revalidate = revalidate

    async def open(self, inode: int, flags: int, who: Credentials, opener: Credentials, thread: int) -> Handle:
        """Open a file.  The kernel strips O_TRUNC and sends a SETATTR afterwards, so only /proc shows that flag."""
        asked = self._files.inodes.now()
        view = None if flags & os.O_ACCMODE else self._files.leased(inode, who)
        if view is not None and view.attributes.store == REPLICATED:
            self._files.count_lease_hit()
            self._files.cache(view.attributes, asked)
            self._names.forget_open(thread)
            looked_up = True
        else:
            # /proc shows a thread's call only while it sleeps, so this wait also serves has_o_trunc below.
            looked_up = self._names.was_found_for(thread, await wait_for_call(thread), inode)
        truncates = partial(has_o_trunc, thread, flags & os.O_ACCMODE != os.O_RDONLY)
        opening = partial(self._layer.open, inode, flags, who, looked_up, truncates=truncates, opener=opener)
        return await self.even_if_removed(inode, opening)

    async def even_if_removed[T](self, obj: int, request: Callable[[], Awaitable[T]]) -> T:
        """Run a request.  If its file was empty at the LOOKUP and is now removed, treat it as open but unlinked.

        Lock files are created and removed too quickly for the kernel's single retry.
        """
        versions = [each.seen for each in self._dentries.just_found(obj) if each.seen]
        try:
            return await request()
        except StatusError as error:
            seen = max(versions, key=attrgetter("ctime"), default=None)
            file = self._files.find(obj)
            if error.status not in GONE or not seen or is_directory(obj):
                raise
            if seen.size or (file and file.size):
                raise
        if file is not None and file.handles:
            self._files.hold(obj, file.known)
        else:
            self._files.hold(obj, seen._replace(store=b""))
        return await request()

    async def truncate(
        self,
        inode: int,
        who: Credentials,
        thread: int,
        set_size: Callable[[int | None], Awaitable[pyfuse3.EntryAttributes]],
    ) -> pyfuse3.EntryAttributes:
        """Handle O_TRUNC or truncate(2).  ``set_size`` takes the ctime that the file must still have, or None.

        The name that the thread has just looked up must still refer to the file, which is certain while the ctime is
        unchanged.  If FUSE gives no thread id (the caller is in another pid namespace), every recently used name must
        still be valid.  An empty file is not checked: it has no data to lose, and may be a short-lived lock file.
        """
        file = self._files.find(inode)
        entry = None
        needs_check = file is not None and not file.removed and (file.size > 0 or not self._revalidate)
        own_name = self._names.last_found.pop(thread, None)
        names = [each for each in self._dentries.just_found(inode) if each is own_name or not thread]
        if needs_check and names:
            try:
                entry = await set_size(min(each.seen.ctime for each in names if each.seen))
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_NOT_SYNC:
                    raise
                if await self._names.is_any_lost(names, who):
                    raise pyfuse3.FUSEError(errno.ESTALE) from None
        entry = entry or await set_size(None)
        if needs_check and not entry.st_nlink:
            self._files.check(nfsstat3.NFS3ERR_STALE, inode)
        return entry

    async def truncate_empty(self, file: OpenFile, who: Credentials) -> None:
        """Apply an O_TRUNC whose permission the kernel has not checked.

        Only update the times of an empty file, and never remove data.  Raises ESTALE if the file is not empty.
        """
        try:
            if not file.size:
                await self._layer.truncate(file, sattr3(size=0), who, guard=file.known.ctime)
        except StatusError as error:
            # On a ctime mismatch, the concurrent change counts as later than this truncation.
            if error.status is not nfsstat3.NFS3ERR_NOT_SYNC:
                raise
        if file.size:
            raise pyfuse3.FUSEError(errno.ESTALE)
