"""The table of open files, and attributes as they are seen here: the service's, with local changes laid over."""

import logging
import uuid
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, TypeVar

from qunfs.base.recent import remember
from qunfs.driver.wall_clock import WALL
from qunfs.nfs.types import fattr3, ftype3, nfsstat3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import is_file
from qunfs.objects.permissions import EXECUTE, READ, WRITE, granted, is_superuser, mode_without_set_id
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.attribute_cache import AttributeCache, relatime_due
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.errors import GONE, StatusError
from qunfs.vfs.gathering import Gathering
from qunfs.vfs.kernel import Kernel
from qunfs.vfs.name_cache import NameCache
from qunfs.vfs.open_file import OpenFile
from qunfs.vfs.recovery import as_left
from qunfs.vfs.write_errors import WriteErrors

T = TypeVar("T")  # a name of the release

log = logging.getLogger(__name__)

SMALL_BYTES: Final = 64 * 1024
"""Up to this size a file counts as taking what its size needs, which saves most requests a look at the disk."""

TIMES_MAX: Final = 16_384
"""The local access times of so many objects are remembered."""

REMOVED_MAX: Final = 1024
"""So many removed files, and as many directories, are kept until the kernel forgets them, mostly at once."""


class Files:
    """The files in use at a mount or an NFS server."""

    def __init__(
        self,
        contents: ContentStore,
        cache: AttributeCache,
        names: NameCache | None = None,
        now_ns: Callable[[], int] = WALL.now,
        gathering: Gathering | None = None,
        kernel: Kernel | None = None,
    ) -> None:
        self.gathering: Final = gathering or Gathering()
        self.kernel = kernel or Kernel()
        self.keeps_atimes = False
        """Whether reading leaves access times alone."""
        self._refused = 0
        self.cache: Final = cache
        self._names = names
        self.now_ns: Final = now_ns
        self._contents = contents
        self.stores: Final = {b"", contents.identity}
        """This mount can use the contents of these stores."""
        self._open: dict[int, OpenFile] = {}
        self._atimes: OrderedDict[int, int] = OrderedDict()
        self.errors: Final = WriteErrors(contents.syncing.failed)
        self.on_gone: Final[list[Callable[[int], object]]] = [self.forget_atime, self.errors.forget]
        """Each drops what it keeps of an object that is removed and no longer in use."""
        self._directories: OrderedDict[int, fattr3] = OrderedDict()
        """The kernel may still ask for these removed directories."""
        self._held: OrderedDict[int, fattr3 | OpenFile] = OrderedDict()
        """It may still ask for these removed files.  Each is only set aside until it is used, and then pinned."""

    @property
    def names(self) -> NameCache:
        """The name cache, which only a mount has."""
        assert self._names is not None
        return self._names

    def find(self, obj: int) -> OpenFile | None:
        """Return the open file of an object, if it is in use and its attributes are known."""
        file = self._open.get(obj)
        if file is None and obj in self._held:
            file = self._revive(obj)
        return file if file is not None and file.attributes is not None else None

    def all(self) -> list[OpenFile]:
        """Return every file in use."""
        return list(self._open.values())

    def pin(self, obj: int) -> OpenFile:
        """Return the open file of an object, with one more user."""
        file = self._open.get(obj)
        if file is None:
            file = self._open[obj] = self._revive(obj) if obj in self._held else OpenFile(obj)
        file.pin()
        return file

    def unpin(self, file: OpenFile) -> None:
        """Count one user less.  The last one takes the file out of the table."""
        if file.users == 1:  # This comes first, because closing the contents may fail.
            self._open.pop(file.object, None)
        if file.unpin() and file.removed:
            self._forget(file.object)

    @contextmanager
    def using(self, obj: int) -> Iterator[OpenFile]:
        """Pin the open file of an object for the length of a request."""
        file = self.pin(obj)
        try:
            yield file
        finally:
            self.unpin(file)

    # --- attributes -------------------------------------------------------------------------------------------------

    def is_here(self, attributes: fattr3) -> bool:
        """Whether the contents of a file are in a store of this mount's, or in none yet."""
        return attributes.store in self.stores

    def has_contents_here(self, obj: int) -> bool:
        """Whether the folder has bytes of a file that is not in use."""
        return obj not in self._open and self._contents.has(obj)

    def _has_contents(self, file: OpenFile, attributes: fattr3) -> bool:
        """Whether the open contents are still the file's.  Another store, or blocks, may have taken over."""
        return self.is_here(attributes) and not (attributes.store == REPLICATED and file.local.fd is not None)

    def require_here(self, file: OpenFile, *, to_change: bool = False) -> None:
        """Refuse to use contents of another store; empty ones can be read everywhere."""
        known = file.known
        if known.store in self.stores or (known.size == 0 and not to_change):
            return
        log.warning(  # the same for all files there, so that a look at a whole tree gives one line
            "contents of a file are in store %s and this mount's is %s: use it there, or truncate it to zero here",
            uuid.UUID(bytes=known.store),
            uuid.UUID(bytes=self._contents.identity),
        )
        raise StatusError(nfsstat3.NFS3ERR_REMOTE)

    def learn(self, attributes: fattr3 | None, asked: float) -> None:
        """Take note of attributes that the service gave.  They were ``asked`` for then, by the cache's clock."""
        if attributes is None:
            return
        if self._refused != self.gathering.refused:
            self._forget_refused()
        file = self._open.get(attributes.fileid)
        if file is not None:
            is_new = file.learn(attributes)
            if file.removed:
                return
            if is_new and file.local.cut and self.is_here(attributes) and not self.gathering.is_unsent(file.object):
                file.catch_up()
        if attributes.type is ftype3.NF3DIR and self._names is not None:
            self._names.saw(attributes, asked)
        self.cache.learn(attributes, asked)

    def cached(self, obj: int) -> tuple[fattr3, float] | None:
        """Return fresh attributes for :meth:`learn`, but none that come from a refused update."""
        if self._refused != self.gathering.refused:
            self._forget_refused()
        return self.cache.fresh(obj)

    def _forget_refused(self) -> None:
        """A refused update takes ctimes back, so what it has left here would pass for newer than the truth."""
        self._refused = self.gathering.refused
        for obj in self.gathering.spared:
            self._uncache(obj)
            self.forgotten(obj)
            if obj in self._open:
                self._open[obj].doubt()

    def _uncache(self, obj: int) -> None:
        self.cache.forget(obj)
        if self._names is not None:
            self._names.drop(obj)

    def drop_writes(self, file: OpenFile, why: str) -> None:
        """Give up a file's uncommitted writes, and record their loss."""
        log.error("object %x: %s", file.object, why)
        file.drop_writes()
        self.errors.add(file.object, StatusError(nfsstat3.NFS3ERR_IO))
        self.cache.forget(file.object)
        self.kernel.misplaced(file)

    def check(self, status: nfsstat3, obj: int) -> None:
        """Raise StatusError unless a procedure on an object succeeded; nothing is kept of one that is no more."""
        if status is nfsstat3.NFS3_OK:
            return
        if status in GONE:
            self._uncache(obj)
        raise StatusError(status)

    def check_itself(self, status: nfsstat3, obj: int) -> None:
        """Check the status of a GETATTR, and delete the contents of a file that it finds removed.

        Ids are never used again.  So only a handle, or a request that the removal has overtaken, can still need them.
        """
        file = self._open.get(obj)
        in_use = file is not None and (file.handles or file.users > 1 or file.local.fd is not None)
        if status is nfsstat3.NFS3ERR_STALE and is_file(obj) and not in_use:
            self._dispose(obj, self._contents.discard)
        self.check(status, obj)

    def seen_here(self, attributes: fattr3) -> fattr3:
        """Return attributes as programs on this mount must see them."""
        obj = attributes.fileid
        file = self._open.get(obj)
        if file is not None and file.attributes is not None:
            if file.removed or file.attributes.ctime > attributes.ctime:
                attributes = file.attributes
            if file.removed:
                size = file.size
                attributes = attributes._replace(size=size, used=file.used(attributes, size))
            if file.dirty and self._has_contents(file, attributes):
                attributes = _with_changes(file, attributes)
        if self._contents.cuts.spans and (file is None or not (file.dirty or file.removed)):
            attributes = as_left(self._contents, attributes)
        atime = self._atimes.get(obj)
        if atime is not None and atime > attributes.atime:
            attributes = attributes._replace(atime=atime)
        return attributes

    def with_true_use(self, attributes: fattr3) -> fattr3:
        """Return attributes with the space that local contents take, which is never 0.

        tar takes a file without blocks for one hole, although a mapping may hold data that is still to come.
        """
        if attributes.store == REPLICATED and attributes.size and not attributes.used:
            return attributes._replace(used=1)
        if attributes.size <= SMALL_BYTES or attributes.store not in (b"", self._contents.identity):
            return attributes
        used = self._contents.used(attributes.fileid)
        return attributes if used is None else attributes._replace(used=max(used, 1))

    def atime(self, obj: int) -> int | None:
        """Return the access time that was kept locally, if any."""
        return self._atimes.get(obj)

    def forget_atime(self, obj: int) -> None:
        """Somebody set the access time: what was kept locally is void."""
        self._atimes.pop(obj, None)

    def accessed(self, attributes: fattr3) -> None:
        """Contents, a listing or a link were read; relatime decides whether that shows."""
        now_ns = self.now_ns()
        if not self.keeps_atimes and relatime_due(self.seen_here(attributes), now_ns):
            remember(self._atimes, attributes.fileid, now_ns, TIMES_MAX)

    # --- removal ----------------------------------------------------------------------------------------------------

    def removed(self, obj: int, attributes: fattr3) -> None:
        """The last name of a file went away: its contents go too, as soon as nobody has them open."""
        self.cache.forget(obj)
        file = self._open.get(obj)
        if file is None:
            self._forget(obj)
            self._dispose(obj, self._contents.discard)
            return
        is_news = not file.removed
        fd = self._contents.open(obj) if is_news and not file.local.loaded else None
        file.remove(attributes, partial(self._has_contents, file), fd)
        if is_news and not attributes.nlink:
            self.gathering.afterwards(obj, file.confirm_removal)
        self.detach(obj)

    def hold(self, obj: int, attributes: fattr3) -> None:
        """Keep a removed file that the kernel still knows: a bind mount or O_PATH may use it until it is forgotten."""
        if obj in self._open:
            if obj not in self._held:
                self._held[obj] = self.pin(obj)
            self.removed(obj, attributes)
        else:
            self.cache.forget(obj)
            self._held[obj] = attributes
            self._dispose(obj, self._contents.set_aside)
        if len(self._held) > REMOVED_MAX:
            self.forgotten(next(iter(self._held)))

    def _revive(self, obj: int) -> OpenFile:
        attributes = self._held[obj]
        assert not isinstance(attributes, OpenFile)
        file = self._held[obj] = self._open[obj] = OpenFile(obj, users=1)
        self.removed(obj, attributes)
        return file

    def is_held(self, obj: int) -> bool:
        return obj in self._held

    def forgotten(self, obj: int) -> None:
        """The kernel has dropped an inode."""
        held = self._held.pop(obj, None)
        if held is None:
            self.forget_directory(obj)
        elif isinstance(held, OpenFile):
            self.unpin(held)
        else:
            self._forget(obj)
            self._dispose(obj, self._contents.discard)

    def forget_all(self) -> None:
        """The kernel has let go of the mount."""
        for obj in list(self._held):
            self.forgotten(obj)

    def _forget(self, obj: int) -> None:
        self.kernel.forget(obj)
        for forget in self.on_gone:
            forget(obj)

    def detach(self, obj: int) -> None:
        """Remove the contents of a removed file that is still open."""
        self._dispose(obj, self._contents.detach)

    def _dispose(self, obj: int, remove: Callable[[int], None]) -> None:
        """Remove the contents of a file once its name cannot come back; a failure does not undo the file's removal."""

        def attempt() -> None:
            try:
                remove(obj)
            except OSError as error:
                log.warning(
                    "contents of removed object %x stay in the contents folder until qunfs fsck: %s", obj, error
                )

        self.gathering.afterwards(obj, attempt)

    def directory_removed(self, attributes: fattr3) -> None:
        """A directory went away: programs may still be in it, or have it open, and look at it."""
        remember(self._directories, attributes.fileid, attributes, REMOVED_MAX)

    def removed_directory(self, obj: int) -> fattr3 | None:
        """Return the last attributes of a directory that this mount removed, while the kernel knows it."""
        return self._directories.get(obj)

    def forget_directory(self, obj: int) -> None:
        """Nobody is going to ask for a removed directory."""
        if self._directories.pop(obj, None) is not None:
            self._forget(obj)

    def removed_elsewhere(self, file: OpenFile) -> None:
        """Another client has removed an open file.

        It may have read the file first, as a log is compressed.  So writers hear of bytes that it could not see, unless
        they are in a scratch file that they can read themselves.
        """
        if not file.removed and file.dirty and (file.streams or file.has_appends):
            log.error("object %x: another client has removed it before its last writes were committed", file.object)
            self.errors.add(file.object, StatusError(nfsstat3.NFS3ERR_STALE))
        self.removed(file.object, file.known)


def may_read(attributes: fattr3, who: Credentials) -> bool:
    """Whether the mode of a file lets somebody read it, or run it."""
    return is_superuser(who) or bool(granted(attributes.mode, attributes.uid, attributes.gid, who) & (READ | EXECUTE))


def may_write(attributes: fattr3, who: Credentials) -> bool:
    """Whether the mode of a file lets somebody write."""
    return is_superuser(who) or bool(granted(attributes.mode, attributes.uid, attributes.gid, who) & WRITE)


def mode_once_written(attributes: fattr3, writer: Credentials) -> int:
    """Return the mode that SETATTR leaves when somebody has written."""
    return attributes.mode if is_superuser(writer) else mode_without_set_id(attributes.mode, attributes.gid, writer)


def _with_changes(file: OpenFile, attributes: fattr3) -> fattr3:
    mode = mode_once_written(attributes, file.writer)
    size = file.size
    ctime = max(attributes.ctime, file.mtime)
    return attributes._replace(size=size, used=file.used(attributes, size), mode=mode, mtime=file.mtime, ctime=ctime)
