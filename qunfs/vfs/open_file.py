"""What is known of a file in use: in general, of its local contents, and of its replicated ones.

An :class:`OpenFile` exists while a handle or a request uses the object; it holds the only descriptor of its contents.
A file that is removed while open lives on in its OpenFile, without an object.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from typing import Final

import trio

from qunfs.blocks.draft import Draft
from qunfs.driver.wall_clock import WALL
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.cheap_lock import CheapLock
from qunfs.vfs.contents import end_of, shorten, unmark
from qunfs.vfs.errors import StatusError

SUPERUSER: Final = Credentials(0, 0)


@dataclass(eq=False, slots=True)
class LocalState:
    """Of contents in the folder."""

    fd: int | None = None
    loaded: bool = False
    """Whether the contents folder was looked at: from then on no descriptor means no contents."""
    is_new: bool = False
    """Whether the file was created while open, and has had no contents yet."""
    reads_only: bool = False
    """Whether the descriptor is good for reading only: the disk was when it was opened."""
    marked: bool = False
    """Whether the contents carry the mark."""
    cut: bool = False
    """Whether the contents carry the note of a cut."""
    mending: bool = False
    """Whether changes are being told that an earlier mount had not reported."""
    mended_from: int | None = None
    """The size that the attribute object had when they were found."""
    telling: bool = False
    """Whether a size was sent to the attribute object that has not been seen there: it may or may not have arrived."""
    rewritten: bool = False
    """Whether the contents were emptied, and no write has been reported since."""
    syncing: CheapLock = field(default_factory=CheapLock)
    """Held during an fsync."""

    def close(self) -> None:
        """Give up the descriptor."""
        fd, self.fd = self.fd, None
        if fd is not None:
            os.close(fd)  # for good, even if it fails


@dataclass(eq=False, slots=True)
class Basis:
    """The only version that an NFS server's writes may be committed over.  It follows that server's own commits."""

    ctime: int
    committed: int = 0
    """The number of the last change before the uncommitted ones."""
    is_dropped: bool = False
    """Whether these were, because somebody else had changed the file."""


@dataclass(eq=False, slots=True)
class ReplicatedState:
    """Of contents in blocks."""

    draft: Draft
    root_ctime: int | None = None
    """The ctime at which the file had the draft's base; None until a root is known."""
    basis: Basis | None = None
    rebases: int = 0
    """Counts the changes that the kernel has had no part in."""
    has_lost_writes: bool = False
    """Whether writes to local contents were dropped for these, and no writer has heard of it."""
    sending: trio.Event | None = None
    """While a commit with appends is under way: until it is known whether the replicas have them."""
    halved: trio.Event | None = None
    """While the last append may be only a part of what a program has written at once."""
    has_returned: Callable[[], bool] = bool
    """Whether that write is known to be over."""
    queued: Draft | None = field(default=None, kw_only=True)
    """Without write-back: the draft of a queued commit, until the replicas have taken that."""
    is_provisional: bool = field(default=False, kw_only=True)
    """Whether the draft's base has appends that were still queued, and may go elsewhere."""


@dataclass(eq=False, slots=True)
class OpenFile:
    """A regular file in use here.  Its contents may go from local to replicated meanwhile."""

    object: int
    attributes: fattr3 | None = None
    """The newest attributes that the service gave; never None once a handle exists."""
    users: int = 0
    """Handles and requests."""
    handles: int = 0
    _: KW_ONLY
    opener: Credentials = SUPERUSER
    """Who last opened it: the client may ask in that name."""
    removed: bool = False
    is_removed_here: bool = False
    """Whether the replicas have removed it for this front end.  A removal that is only queued may yet be refused."""
    discards: int = 0
    """How often what was written to it under a lost lock has been dropped."""
    doubted: bool = False
    """Whether the attributes, or the removal, may come from a queued update that the replicas have refused."""
    lock: CheapLock = field(default_factory=CheapLock)
    """Held while sizes travel: two SETATTRs under way could take effect in the wrong order."""

    dirty: bool = False
    """Whether the contents have changes that the attribute object was not told about."""
    changes: int = 0
    """Counts changes, so that a SETATTR can tell whether it covered them all."""
    mtime: int = 0
    """When the contents last changed, if dirty."""
    writer: Credentials = SUPERUSER
    """Who last changed the contents, if dirty."""
    time_stands_until: float = 0.0
    """Only ``qunfs.compat`` uses it."""
    can_be_mapped: bool = False
    """Whether it has had a handle by which a mapping can write."""
    is_paged: bool = field(default=False, kw_only=True)
    """Whether a kernel may have got pages of it since they were last dropped."""
    synced: int = 0
    """The number of the last change that an fsync has covered."""
    told: int = -1
    """That of the last change of which an fsync of a directory has told that it cannot be saved."""
    appended_from: int | None = None
    """Of local contents whose unreported changes are all appends: where those begin."""
    lost: nfsstat3 | None = None
    """Why writes were dropped, until a writer has heard of it."""
    is_loss_new: bool = False
    """Whether no fsync of a directory has told that either."""
    refusals: "dict[Handle, nfsstat3]" = field(default_factory=dict)
    """Handles that are of no use until the file is truncated, and why."""

    local: LocalState = field(default_factory=LocalState)
    replicated: ReplicatedState | None = None

    @property
    def known(self) -> fattr3:
        """The attributes of a file whose attributes were fetched."""
        if self.attributes is None:
            raise StatusError(nfsstat3.NFS3ERR_STALE)
        return self.attributes

    @property
    def draft(self) -> Draft | None:
        """Its replicated contents, if it has any."""
        return None if self.replicated is None else self.replicated.draft

    @property
    def needs_report(self) -> bool:
        """Whether it is dirty, or may become so without another write."""
        return self.dirty or (self.replicated is not None and self.replicated.queued is not None)

    @property
    def size(self) -> int:
        """The size as seen here: that of the contents while they are ahead of the attribute object."""
        if self.local.fd is not None and (self.dirty or self.removed):
            return end_of(self.local.fd)
        return self.known.size if self.replicated is None else max(self.known.size, self.replicated.draft.end)

    def note_change(self, writer: Credentials, mtime: int) -> None:
        """The contents changed: a change is later than any before, whatever the clocks of others say."""
        before = max(0 if self.attributes is None else self.attributes.ctime, self.mtime if self.dirty else 0)
        self.changes += 1
        self.dirty = True
        self.writer = writer
        self.mtime = mtime if mtime > before else WALL.after(before)

    def settle(self, changes: int) -> None:
        """The attribute object knows all changes up to number ``changes``."""
        if self.appended_from is not None:
            self.appended_from = max(self.appended_from, self.known.size)
        if self.changes == changes and not self.removed:
            self.dirty, local = False, self.local
            if (local.marked or local.cut) and local.fd is not None:
                with suppress(OSError):  # the disk is read-only: the next open tells it once more
                    unmark(local.fd)
                    local.marked = local.cut = False

    def catch_up(self) -> None:
        """Cut off what a truncation has cut whose answer nobody waited for."""
        fd = self.local.fd
        if self.local.cut and fd is not None and not self.dirty and end_of(fd) > self.known.size:
            with suppress(OSError):  # as long as the disk is read-only
                shorten(fd, self.object, self.known.size, self.known.ctime)

    def lose_writes(self, status: nfsstat3) -> None:
        """Those that were not reported are dropped."""
        self.dirty, self.lost, self.is_loss_new = False, status, True

    def lose_contents(self) -> None:
        """The contents are another store's now: what was written here counts no more."""
        local = self.local
        local.close()
        local.loaded, self.dirty, local.marked, local.cut = True, False, False, False


@dataclass(eq=False, slots=True)
class Handle:
    """One open of a file, on behalf of whoever opened it."""

    file: OpenFile
    credentials: Credentials
    keeps_atime: bool = False
    """Opened with O_NOATIME."""
    thread: int = 0
    """Who opened it, and most likely waits for the pages of a mapping: their requests name nobody."""
    caller: int = field(default=0, kw_only=True)
    """The thread of its last request."""
    appends: bool = False
    """Opened with O_APPEND."""
    can_map: bool = False
    """Opened for reading and writing, as a mapping that writes needs it."""
    writes: bool = True
    """Opened for writing."""
    keeps_pages: bool = True
    """Whether what the kernel has cached of the contents is still good."""
    rebases: int = 0
    """Those of the file when it was opened."""
    is_direct: bool = False
    """Whether its writes bypass the kernel's pages."""
    refused: int = 0
    """How many queued updates the replicas had refused when it was opened, or last closed."""
