"""SETATTR: what a request asks for, and how it is applied to open, closed and removed objects."""

import errno
import stat
from collections.abc import Mapping

import pyfuse3

from qunfs.compat.old_names import attributes_of
from qunfs.fuse_client.binding.attributes import times_set_to_now
from qunfs.fuse_client.callers import SUPERUSER, CredentialCache, owns_by_capability
from qunfs.fuse_client.getattr import AttributeReader
from qunfs.fuse_client.namespace_updates import CacheUpdates
from qunfs.fuse_client.set_id import SET_ID
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import SET_TO_CLIENT_TIME, fattr3, sattr3, time_how
from qunfs.objects.codes import TIME_MAX, TIME_MIN
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import Handle, OpenFile

__getattr__ = attributes_of(__name__)


class AttributeWriter:
    """Serves chmod(2), chown(2), truncate(2) and utimensat(2)."""

    def __init__(
        self,
        service: MetadataService,
        files: Files,
        credentials: CredentialCache,
        attributes: AttributeReader,
        caches: CacheUpdates,
        io: FileLayer,
        handles: Mapping[int, Handle],
    ) -> None:
        self._service = service
        self._files = files
        self._credentials = credentials
        self._attributes = attributes
        self._caches = caches
        self._layer = io
        self._handles = handles
        self._cache = files.cache

    async def setattr(
        self,
        inode: int,
        attr: pyfuse3.EntryAttributes,
        fields: pyfuse3.SetattrFields,
        fh: int | None,
        ctx: pyfuse3.RequestContext,
        guard: int | None = None,
    ) -> pyfuse3.EntryAttributes:
        """``guard``: the ctime that a file must still have to be truncated by its name."""
        credentials = self._credentials.of(ctx)
        handle = None if fh is None else self._handles[fh]
        if handle is not None and fields.update_size:
            credentials = handle.credentials  # ftruncate(2) may do what the open was allowed to
        known = self._known_attributes(inode)
        owned = known is None or credentials.uid in (SUPERUSER.uid, known.uid)
        if known is not None and not owned and fields.update_mode and not fields.update_size:
            owned = owns_by_capability(ctx, known)
        new = changes_of(attr, fields, None if owned else known)
        if new == sattr3() and fields.update_mode:
            return await self._without_set_id(inode, stat.S_IMODE(attr.st_mode), credentials)
        if new.atime is not None:
            self._files.forget_atime(inode)
        with self._caches.changing(objects=(inode,)):
            if new.size is not None:
                return await self._set_size(inode, new, credentials, guard, opened=handle is not None)
            return await self._set_without_size(inode, new, credentials)

    def _known_attributes(self, inode: int) -> fattr3 | None:
        file = self._files.find(inode)
        if file is not None:
            return file.known
        cached = self._cache.fresh(inode)
        return None if cached is None else cached[0]

    async def _without_set_id(self, inode: int, mode: int, credentials: Credentials) -> pyfuse3.EntryAttributes:
        """Show set-id bits as cleared, as the kernel expects before a write; reporting the write clears them."""
        attributes, asked = await self._attributes.get(inode, credentials)
        shown = self._attributes.entry(attributes, asked)
        shown.st_mode = stat.S_IFMT(shown.st_mode) | mode
        return shown

    async def _set_size(
        self, inode: int, new: sattr3, credentials: Credentials, guard: int | None, *, opened: bool
    ) -> pyfuse3.EntryAttributes:
        with self._files.using(inode) as file:
            if not opened and (new.size or not file.handles):  # an open file is known well enough to be emptied
                await self._layer.know(file, credentials)
            await self._layer.truncate(file, new, credentials, granted=opened, guard=guard)
            if file.removed:
                set_removed(file, new._replace(size=None), credentials, self._files.now_ns())
            return self._attributes.entry(file.known, self._cache.now())

    async def _set_without_size(self, inode: int, new: sattr3, credentials: Credentials) -> pyfuse3.EntryAttributes:
        asked = self._cache.now()
        removed = self._files.removed_directory(inode)
        if removed is not None:
            gone = OpenFile(inode, removed)
            set_removed(gone, new, credentials, self._files.now_ns())
            self._files.directory_removed(gone.known)
            return self._attributes.entry(gone.known, asked)
        file = self._files.find(inode)
        if file is not None and file.removed:
            set_removed(file, new, credentials, self._files.now_ns())
            return self._attributes.entry(file.known, asked)
        if file is not None and file.dirty and await self._layer.set_with_changes(file, new, credentials):
            return self._attributes.entry(file.known, asked)
        result = await self._service.setattr(credentials, inode, new)
        if file is not None and self._attributes.is_removed(file, result.status):
            set_removed(file, new, credentials, self._files.now_ns())
            return self._attributes.entry(file.known, asked)
        self._files.check(result.status, inode)
        self._caches.attributes_changed(inode, result.obj_wcc, asked)
        return self._attributes.entry(self._attributes.learn(result.obj_wcc.after, asked), asked)


def changes_of(attr: pyfuse3.EntryAttributes, fields: pyfuse3.SetattrFields, others: fattr3 | None = None) -> sattr3:
    """The sattr3 of a FUSE SETATTR; ``others``: the object's attributes if the caller lacks an owner's rights to it.

    Only an owner may choose times and mode.  Anybody else may set times to "now", and may lose set-id bits to a write,
    which is left to the SETATTR that reports it.  Everything else is sent for the replicas to judge, even if the kernel
    allowed it because of a capability or an outdated owner.

    A time that is out of range becomes the nearest one in range, as on local file systems.
    """

    def time(wanted: bool, value: int, is_now: bool) -> int | time_how | None:
        if not wanted:
            return None
        if others is not None and is_now:
            return SET_TO_CLIENT_TIME
        return min(max(value, TIME_MIN), TIME_MAX)

    mode = stat.S_IMODE(attr.st_mode) if fields.update_mode else None
    if others is not None and mode is not None and mode == others.mode & ~(SET_ID & ~mode):
        mode = None
    atime_is_now, mtime_is_now = times_set_to_now(attr)
    return sattr3(
        mode=mode,
        uid=attr.st_uid if fields.update_uid else None,
        gid=attr.st_gid if fields.update_gid else None,
        size=attr.st_size if fields.update_size else None,
        atime=time(fields.update_atime, attr.st_atime_ns, atime_is_now),
        mtime=time(fields.update_mtime, attr.st_mtime_ns, mtime_is_now),
    )


def set_removed(file: OpenFile, new: sattr3, credentials: Credentials, now_ns: int) -> None:
    """Apply a SETATTR without a size to a removed file that is still open.  No other mount sees it: nothing is sent."""
    old = file.known
    superuser = credentials.uid == SUPERUSER.uid
    owner = superuser or credentials.uid == old.uid
    own_groups = {credentials.gid, *credentials.groups}
    gives_away = new.uid not in (None, old.uid) or (new.gid not in (None, old.gid) and new.gid not in own_groups)
    if (not owner and (new.mode, new.uid, new.gid) != (None, None, None)) or (not superuser and gives_away):
        raise pyfuse3.FUSEError(errno.EPERM)
    changed = old._replace(
        mode=old.mode if new.mode is None else new.mode,
        uid=old.uid if new.uid is None else new.uid,
        gid=old.gid if new.gid is None else new.gid,
        atime=_time(new.atime, old.atime, now_ns),
        mtime=_time(new.mtime, old.mtime, now_ns),
        ctime=max(old.ctime + 1, now_ns),
    )
    file.set_attributes(changed, has_mtime=new.mtime is not None)


def _time(new: int | time_how | None, old: int, now_ns: int) -> int:
    if new is None:
        return old
    return now_ns if isinstance(new, time_how) else new
