"""Open files, and attributes as this mount sees them: the service's, with what changed locally laid over.

An :class:`OpenFile` exists while a handle or a request uses the object; it holds the only descriptor of its contents.
A file that is removed while open lives on in its OpenFile, without an object.
"""

import errno
import logging
import os
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, field
from typing import Final, TypeVar

import pyfuse3

from qunfs.base.recent import remember
from qunfs.blocks.draft import Draft
from qunfs.driver.wall_clock import WALL
from qunfs.fuse_client.attributes import AttributeCache, relatime_due
from qunfs.fuse_client.credentials import SUPERUSER
from qunfs.fuse_client.errors import GONE, StatusError
from qunfs.fuse_client.kernel_sizes import KernelSizes
from qunfs.nfs.types import fattr3, ftype3, nfsstat3
from qunfs.objects.ids import is_file
from qunfs.objects.permissions import EXECUTE, READ, WRITE, granted, is_superuser, mode_without_set_id
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.cheap_lock import CheapLock
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.gathering import Gathering
from qunfs.vfs.name_cache import NameCache

T = TypeVar("T")  # a name of the release

log = logging.getLogger(__name__)

TIMES_MAX: Final = 16_384
"""Objects whose local access times are remembered after they are closed."""

REMOVED_MAX: Final = 1024
"""Removed directories whose attributes are remembered until the kernel forgets them, which it mostly does at once."""


@dataclass(eq=False, slots=True)
class OpenFile:
    """A regular file in use at this mount."""

    object: int
    attributes: fattr3 | None = None
    """The newest attributes that the service gave; never None once a handle exists."""
    users: int = 0
    """Handles and requests."""
    handles: int = 0
    fd: int | None = None
    loaded: bool = False
    """Whether the contents folder was looked at: from then on no descriptor means no contents."""
    removed: bool = False
    dirty: bool = False
    """Whether the contents have changes that the attribute object was not told about."""
    reads_only: bool = False
    """Whether the descriptor is good for reading only: the disk was when it was opened."""
    marked: bool = False
    """Whether the contents carry the mark."""
    cut: bool = False
    """Whether the contents carry the note of a cut."""
    _: KW_ONLY  # releases differ in the order of the rest
    mending: bool = False
    """Whether changes are being told that an earlier mount had not reported."""
    mended_from: int | None = None
    """The size that the kernel may have known when they were found."""
    telling: bool = False
    """Whether a size was sent to the attribute object that has not been seen there: it may or may not have arrived."""
    changes: int = 0
    """Counts local changes, so that a SETATTR can tell whether it covered them all."""
    mtime: int = 0
    """When the contents last changed, if dirty."""
    writer: Credentials = SUPERUSER
    """Who last changed the contents, if dirty."""
    time_stands_until: float = 0.0
    """Until when pages of a mapping leave the time as it is, because it was set after them."""
    lock: CheapLock = field(default_factory=CheapLock)
    """Held while sizes travel: two SETATTRs under way could take effect in the wrong order."""
    writers: set[int] = field(default_factory=set)
    """The numbers of the handles for writing of which no descriptor has been closed yet."""
    doubted: bool = False
    """Whether the attributes, or the removal, may come from a gathered update that the replicas have refused."""
    draft: Draft | None = None
    """In place of ``fd`` for replicated contents."""
    root_ctime: int | None = None
    """The ctime at which the file had the draft's base."""
    rebases: int = 0
    """Counts the changes of replicated contents that the kernel has had no part in."""
    has_lost_writes: bool = False
    """Whether writes to local contents were dropped for replicated ones, and no writer has heard of it."""
    opener: Credentials = SUPERUSER
    """Who last opened replicated contents: the client may ask in that name."""

    @property
    def known(self) -> fattr3:
        """The attributes of a file whose attributes were fetched."""
        if self.attributes is None:
            raise pyfuse3.FUSEError(errno.ESTALE)
        return self.attributes

    @property
    def size(self) -> int:
        """The size as this mount sees it: that of the contents while they are ahead of the attribute object."""
        if self.fd is not None and (self.dirty or self.removed):
            return os.fstat(self.fd).st_size
        return self.known.size if self.draft is None else max(self.known.size, self.draft.end)

    def told_by_size(self, offset: int) -> bool:
        """Whether the size of the contents is going to differ from the attribute object's when a write there changed
        anything: if nothing below the size that the object has is touched, and no other is on its way to it, nor
        did one leave an end that is to go.
        """
        return not self.telling and not self.cut and offset >= self.known.size

    def note_change(self, writer: Credentials, mtime: int) -> None:
        """The contents changed: a change is later than any before, whatever the clocks of others say."""
        before = max(0 if self.attributes is None else self.attributes.ctime, self.mtime if self.dirty else 0)
        self.changes += 1
        self.dirty = True
        self.writer = writer
        self.mtime = mtime if mtime > before else WALL.after(before)

    def catch_up(self) -> None:
        """Cut off what a truncation has cut whose answer nobody waited for."""
        if self.cut and self.fd is not None and not self.dirty and os.fstat(self.fd).st_size > self.known.size:
            with suppress(OSError):  # as long as the disk is read-only
                os.ftruncate(self.fd, self.known.size)

    def drop_descriptor(self) -> None:
        """Close the contents."""
        fd, self.fd = self.fd, None
        if fd is not None:
            os.close(fd)  # for good, even if it fails

    def lose_contents(self) -> None:
        """The contents are another store's now: what was written here counts no more."""
        self.drop_descriptor()
        self.loaded, self.dirty, self.marked, self.cut = True, False, False, False


@dataclass(eq=False, slots=True)
class Handle:
    """One open(2) of a file, on behalf of whoever opened it."""

    file: OpenFile
    credentials: Credentials
    keeps_atime: bool = False
    """Opened with O_NOATIME."""
    thread: int = 0
    """Who opened it, and most likely flushes it: the kernel's requests say it, but pyfuse3 does not."""
    appends: bool = False
    """Opened with O_APPEND."""
    can_map: bool = False
    """Opened for reading and writing, as a mapping that writes needs it."""
    writes: bool = True
    """Opened for writing."""
    executes: bool = False
    """Opened by the kernel, to be run as a program."""
    keeps_pages: bool = True
    """Whether what the kernel has cached of the contents is still good."""
    rebases: int = 0
    """Those of the file when it was opened."""


class Files:
    """The files in use at a mount."""

    def __init__(
        self,
        contents: ContentStore,
        cache: AttributeCache,
        names: NameCache,
        now_ns: Callable[[], int] = WALL.now,
        gathering: Gathering | None = None,
    ) -> None:
        self.gathering: Final = gathering or Gathering()
        self._refused = 0
        self.cache: Final = cache
        self.names: Final = names
        self.now_ns: Final = now_ns
        self._contents = contents
        self.stores: Final = {b"", contents.identity}
        """Those whose contents this mount can use."""
        self._open: dict[int, OpenFile] = {}
        self.longer: Final[set[int]] = set()
        """Files that have grown without the kernel, until it is told of their attributes."""
        self.kernel_sizes: Final = KernelSizes()
        self._atimes: OrderedDict[int, int] = OrderedDict()
        self.on_gone: Final[list[Callable[[int], object]]] = [
            self.forget_atime,
            self.kernel_sizes.forget,
            self.longer.discard,
        ]
        """Each drops what it keeps of an object that is removed and no longer in use."""
        self._directories: OrderedDict[int, fattr3] = OrderedDict()
        """Removed ones that the kernel may still ask for."""

    def find(self, obj: int) -> OpenFile | None:
        """The open file of an object, if it is in use and its attributes are known."""
        file = self._open.get(obj)
        return file if file is not None and file.attributes is not None else None

    def all(self) -> list[OpenFile]:
        """Every file in use."""
        return list(self._open.values())

    def pin(self, obj: int) -> OpenFile:
        """The open file of an object, with one more user."""
        file = self._open.get(obj)
        if file is None:
            file = self._open[obj] = OpenFile(obj)
        file.users += 1
        return file

    def unpin(self, file: OpenFile) -> None:
        """One user less; the last one closes the contents."""
        file.users -= 1
        if file.users == 0:
            self._open.pop(file.object, None)
            file.drop_descriptor()
            if file.removed:
                self._forget(file.object)

    @contextmanager
    def using(self, obj: int) -> Iterator[OpenFile]:
        """The open file of an object for the length of a request."""
        file = self.pin(obj)
        try:
            yield file
        finally:
            self.unpin(file)

    # --- attributes -------------------------------------------------------------------------------------------------

    def is_here(self, attributes: fattr3) -> bool:
        """Whether the contents of a file are in a store of this mount's, or in none yet."""
        return attributes.store in self.stores

    def learn(self, attributes: fattr3 | None, asked: float) -> None:
        """Take note of attributes that the service gave (``asked``: when, by the cache's clock)."""
        if attributes is None:
            return
        if self._refused != self.gathering.refused:
            self._forget_refused()
        file = self._open.get(attributes.fileid)
        if file is not None:
            if file.doubted:
                file.attributes, file.removed, file.doubted = attributes, False, False
            if file.removed:
                return
            if file.attributes is None or attributes.ctime >= file.attributes.ctime:
                file.attributes = attributes
                if file.cut and self.is_here(attributes) and not self.gathering.is_unsent(file.object):
                    file.catch_up()
        if attributes.type is ftype3.NF3DIR:
            self.names.saw(attributes, asked)
        self.cache.learn(attributes, asked)

    def cached(self, obj: int) -> tuple[fattr3, float] | None:
        """Fresh attributes that may be passed to :meth:`learn` again: none that come from a refused update."""
        if self._refused != self.gathering.refused:
            self._forget_refused()
        return self.cache.fresh(obj)

    def _forget_refused(self) -> None:
        """A refused update takes ctimes back, so what it has left here would pass for newer than the truth."""
        self._refused = self.gathering.refused
        for obj in self.gathering.spared:
            self.cache.forget(obj)
            self.names.drop(obj)
            self.forget_directory(obj)
            if obj in self._open:
                self._open[obj].doubted = True

    def check(self, status: nfsstat3, obj: int) -> None:
        """Raise StatusError unless a procedure on an object succeeded; nothing is kept of one that is no more."""
        if status is nfsstat3.NFS3_OK:
            return
        if status in GONE:
            self.cache.forget(obj)
            self.names.drop(obj)
        raise StatusError(status)

    def check_itself(self, status: nfsstat3, obj: int) -> None:
        """The same for a GETATTR, which is about the object alone.

        What a quorum says is no more was there when its id was heard of, and ids are never used again: nobody is going
        to need its contents, except through a handle, or for another request that the removal has overtaken.
        """
        file = self._open.get(obj)
        in_use = file is not None and (file.handles or file.users > 1 or file.fd is not None)
        if status is nfsstat3.NFS3ERR_STALE and is_file(obj) and not in_use:
            self._dispose(obj, self._contents.discard)
        self.check(status, obj)

    def seen_here(self, attributes: fattr3) -> fattr3:
        """Attributes as programs on this mount must see them."""
        obj = attributes.fileid
        file = self._open.get(obj)
        if file is not None and file.attributes is not None:
            if file.removed or file.attributes.ctime > attributes.ctime:
                attributes = file.attributes
            if file.removed:
                size = file.size
                attributes = attributes._replace(size=size, used=size)
            if file.dirty and self.is_here(attributes):
                attributes = _with_changes(file, attributes)
        atime = self._atimes.get(obj)
        if atime is not None and atime > attributes.atime:
            attributes = attributes._replace(atime=atime)
        return attributes

    def atime(self, obj: int) -> int | None:
        """The access time that was kept locally, if any."""
        return self._atimes.get(obj)

    def forget_atime(self, obj: int) -> None:
        """Somebody set the access time: what was kept locally is void."""
        self._atimes.pop(obj, None)

    def accessed(self, attributes: fattr3) -> None:
        """Contents, a listing or a link were read; relatime decides whether that shows."""
        now_ns = self.now_ns()
        if relatime_due(self.seen_here(attributes), now_ns):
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
        if not file.removed:
            if not file.loaded:
                file.fd = self._contents.open(obj)
            size = attributes.size if file.attributes is None else file.size
            if file.draft is not None and file.root_ctime is not None:  # a newer size may be known, but not its root
                size = file.draft.size
            if file.attributes is None or attributes.ctime >= file.attributes.ctime:
                file.attributes = attributes
            if not self.is_here(file.attributes):  # another store took them over: nobody sees the old ones again
                file.lose_contents()
                size = file.attributes.size
            file.attributes = file.attributes._replace(nlink=0, size=size, used=size)
            file.loaded = file.removed = True
        file.doubted = False
        self.detach(obj)

    def _forget(self, obj: int) -> None:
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
        """The last attributes of a directory that this mount removed, while the kernel knows it."""
        return self._directories.get(obj)

    def forget_directory(self, obj: int) -> None:
        """The kernel has dropped an inode."""
        if self._directories.pop(obj, None) is not None:
            self._forget(obj)

    def removed_elsewhere(self, file: OpenFile) -> None:
        """The service does not know an open file any more."""
        self.removed(file.object, file.known)


def may_read(attributes: fattr3, who: Credentials) -> bool:
    """Whether the mode of a file lets somebody read it, or run it."""
    return is_superuser(who) or bool(granted(attributes.mode, attributes.uid, attributes.gid, who) & (READ | EXECUTE))


def may_write(attributes: fattr3, who: Credentials) -> bool:
    """Whether the mode of a file lets somebody write."""
    return is_superuser(who) or bool(granted(attributes.mode, attributes.uid, attributes.gid, who) & WRITE)


def mode_once_written(attributes: fattr3, writer: Credentials) -> int:
    """The mode that SETATTR leaves when somebody has written."""
    return attributes.mode if is_superuser(writer) else mode_without_set_id(attributes.mode, attributes.gid, writer)


def _with_changes(file: OpenFile, attributes: fattr3) -> fattr3:
    mode = mode_once_written(attributes, file.writer)
    size = file.size
    ctime = max(attributes.ctime, file.mtime)
    return attributes._replace(size=size, used=size, mode=mode, mtime=file.mtime, ctime=ctime)
