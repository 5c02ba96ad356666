"""A file in use.  Its fields change only by its own methods, and those of its contents by their kind's module.

An :class:`OpenFile` exists while a handle or a request uses the object.  It is in one of three states:

state    what holds                             what leads there
clean    The replicas know all writes.          an open; a commit (``settle``); a loss (``drop_writes``)
dirty    Its size and mtime are the local ones. a write (``note_change``); the refusal of a queued commit
removed  It exists only here, without commits.  the loss of its last name (``remove``), here or on another client

A commit that fails leaves the file dirty.  A removed file comes back only if its removal was queued and is refused
(``doubt``, then ``learn``).  In any state its contents may go from local to replicated, and never back.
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
from qunfs.vfs.errors import StatusError
from qunfs.vfs.folder import end_of, shorten, unmark

SUPERUSER: Final = Credentials(0, 0)

NEXT_PART_S: Final = 0.5
"""This is how long a kernel may take to send the next part of an append."""


@dataclass(eq=False, slots=True)
class LocalState:
    """The state of contents in the folder.  It holds their only descriptor."""

    fd: int | None = None
    loaded: bool = False
    """This says whether the contents folder was looked at: from then on no descriptor means no contents."""
    is_new: bool = False
    """This says whether the file was created while open, and has had no contents yet."""
    reads_only: bool = False
    """This says whether the descriptor is good for reading only: the disk was when it was opened."""
    marked: bool = False
    """This says whether the contents file is marked as having uncommitted writes (see folder.py)."""
    cut: bool = False
    """This says whether the contents file is marked as being truncated (see folder.py)."""
    cutting: bool = False
    """This says whether a request waits for the only truncation that is under way, and will cut the contents itself."""
    is_cut_due: bool = False
    """This says whether the replicas have shown that truncation meanwhile."""
    mending: bool = False
    """This says whether changes are being told that an earlier mount had not committed."""
    mended_from: int | None = None
    """The attribute object had this size when those changes were found."""
    telling: bool = False
    """This says whether a size was sent to the attribute object, and may or may not have arrived."""
    rewritten: bool = False
    """This says whether the contents were emptied, and no write has been committed since."""
    appended_from: int | None = None
    """If all uncommitted changes are appends, they begin here."""

    def take_appends(self) -> int | None:
        """Return :attr:`appended_from` to a caller that is going to move those bytes."""
        start, self.appended_from = self.appended_from, None
        return start

    def note_mended(self, size: int) -> None:
        """The contents are longer than this size, which is all that a kernel may know."""
        self.mended_from = size

    def close(self, close: Callable[[int], None] | None = None) -> None:
        """Give up the descriptor, to ``close`` if that is given."""
        fd, self.fd = self.fd, None
        if fd is not None:
            (close or os.close)(fd)  # for good, even if it fails


@dataclass(eq=False, slots=True)
class Basis:
    """The only version that an NFS server's writes may be committed over.  It follows that server's own commits."""

    ctime: int
    committed: int = 0
    """This is the number of the last change before the uncommitted ones."""
    is_dropped: bool = False
    """This says whether the uncommitted changes were dropped, because somebody else had changed the file."""


@dataclass(eq=False, slots=True)
class ReplicatedState:
    """The state of contents in blocks."""

    draft: Draft
    root_ctime: int | None = None
    """The file had the draft's base at this ctime.  It is None until a root is known."""
    basis: Basis | None = None
    sending: trio.Event | None = None
    """This is there while a commit with appends is under way, and is set when its outcome is known."""
    next_part: trio.Event | None = None
    """This is there while the last append may be only a part of what a program has written at once."""
    has_returned: Callable[[], bool] = lambda: False
    """This says whether that write is known to be over."""
    queued: Draft | None = field(default=None, kw_only=True)
    """Without ``-o writeback``, the draft of a queued commit is kept until the replicas have taken it."""
    is_provisional: bool = field(default=False, kw_only=True)
    """This says whether the draft's base has appends that were still queued, and may go elsewhere."""
    dropping: CheapLock = field(default_factory=CheapLock, kw_only=True)
    """This is held while the kernel drops the pages."""


@dataclass(eq=False, slots=True)
class OpenFile:
    """A regular file in use here.  Its contents may go from local to replicated meanwhile."""

    object: int
    attributes: fattr3 | None = None
    """These are the newest attributes that the service gave.  They are never None once a handle exists."""
    users: int = 0
    """This is how many handles and requests use it."""
    handles: int = 0
    _: KW_ONLY
    opener: Credentials = SUPERUSER
    """This is who last opened it: the client may ask in that name."""
    removed: bool = False
    is_removed_here: bool = False
    """This says whether the replicas have removed it for this front end.  A queued removal may yet be refused."""
    discards: int = 0
    """This is how often what was written to it under a lost lock has been dropped."""
    doubted: bool = False
    """This says whether its attributes or removal may come from a queued update that the replicas have refused."""
    lock: CheapLock = field(default_factory=CheapLock)
    """It is held during a commit or a truncation: two SETATTRs under way could take effect in the wrong order."""

    dirty: bool = False
    """This says whether the contents have changes that the attribute object was not told about."""
    changes: int = 0
    """This counts changes, so that a SETATTR can tell whether it covered them all."""
    mtime: int = 0
    """This is when the contents last changed, if dirty."""
    writer: Credentials = SUPERUSER
    """This is who last changed the contents, if dirty."""
    time_stands_until: float = 0.0
    """Only ``qunfs.compat`` uses it."""
    can_be_mapped: bool = False
    """This says whether it has had a handle by which a mapping can write."""
    streams: int = 0
    """This is how many of its handles write for others to read."""
    rebases: int = 0
    """The number of changes of the contents that the kernel has had no part in."""
    paged: int = 0
    """The value of :attr:`rebases` at which the kernel's pages were last known to be right."""
    has_unreported_removal: bool = False
    """True if another client has removed it while it was open here, and no writer has been given an error."""
    synced: int = 0
    """This is the number of the last change that a sync has saved, or has found lost."""
    refusals: "dict[Handle, nfsstat3]" = field(default_factory=dict)
    """These handles give this error until the file is truncated."""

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
    def owner(self) -> Credentials:
        return Credentials(self.known.uid, self.known.gid)

    @property
    def is_queued(self) -> bool:
        """Return whether a queued commit has writes that make it dirty again if the replicas refuse them."""
        return self.replicated is not None and self.replicated.queued is not None

    @property
    def has_appends(self) -> bool:
        """Return whether uncommitted appends are among its writes."""
        if self.replicated is None:
            return self.dirty and self.local.appended_from is not None
        return self.replicated.draft.has_appends

    @property
    def size(self) -> int:
        """The size as seen here: that of the contents while they are ahead of the attribute object."""
        if self.local.fd is not None and (self.dirty or self.removed):
            return end_of(self.local.fd)
        return self.known.size if self.replicated is None else max(self.known.size, self.replicated.draft.end)

    def used(self, attributes: fattr3, size: int) -> int:
        """Return the most that it takes with its uncommitted writes."""
        return size if self.replicated is None else min(size, attributes.used + self.replicated.draft.weight)

    # --- users --------------------------------------------------------------------------------------------------------

    def pin(self) -> None:
        self.users += 1

    def unpin(self) -> bool:
        """Count one user less.  Return whether that was the last, who closes the contents."""
        self.users -= 1
        if not self.users:
            self.local.close()
        return not self.users

    def add_handle(self, handle: "Handle", refusal: nfsstat3 | None = None, opener: Credentials | None = None) -> None:
        """One of its users has become a handle.  With a ``refusal`` that is of no use until the file is truncated."""
        if not self.handles:
            self.note_fresh_pages(self.rebases)
        self.handles += 1
        self.streams += handle.streams
        self.opener = opener or handle.credentials
        self.can_be_mapped |= handle.can_map
        if refusal is not None:
            self.refusals[handle] = refusal

    def remove_handle(self, handle: "Handle") -> None:
        self.handles -= 1
        self.streams -= handle.streams
        self.refusals.pop(handle, None)

    # --- attributes and removal ---------------------------------------------------------------------------------------

    def learn(self, attributes: fattr3) -> bool:
        """Take attributes from the replicas, unless it has newer ones or is removed.  Return whether it took them."""
        if self.doubted:
            self.attributes, self.removed, self.doubted = None, False, False
        is_new = not self.removed and (self.attributes is None or attributes.ctime >= self.attributes.ctime)
        if is_new:
            if self.attributes is not None and self.attributes.store not in (b"", attributes.store):
                self.note_misplaced()  # Another store has taken the contents over.
            self.attributes = attributes
        return is_new

    def doubt(self) -> None:
        """The replicas have refused a queued update of it, so their next word counts even if it looks older."""
        self.doubted = True

    def remove(self, attributes: fattr3, has_contents: Callable[[fattr3], bool], fd: int | None) -> None:
        """It has lost its last name, and keeps the size that it has here.  ``fd`` is for contents not yet loaded."""
        self.doubted = False
        if self.removed:
            return
        if not self.local.loaded:
            self.local.fd = fd
        size = attributes.size if self.attributes is None else self.size
        if self.replicated is not None and self.replicated.root_ctime is not None:
            size = self.replicated.draft.size  # A newer size may be known, but not its root.
        self.learn(attributes)
        if not has_contents(self.known):  # Nobody sees the old ones again.
            self.lose_contents()
            size = self.known.size
        self.attributes = self.known._replace(nlink=0, size=size, used=self.used(self.known, size))
        self.local.loaded = self.removed = True

    def note_removal(self, *, is_unreported: bool) -> None:
        self.has_unreported_removal = is_unreported

    def confirm_removal(self) -> None:
        """The replicas have run this client's removal of it."""
        self.is_removed_here = True

    def set_attributes(self, attributes: fattr3, *, has_mtime: bool = False) -> None:
        """Change a removed file, whose attributes are here alone.  A chosen mtime replaces that of its last write."""
        self.attributes = attributes
        self.dirty = self.dirty and not has_mtime

    # --- writes -------------------------------------------------------------------------------------------------------

    def note_change(self, writer: Credentials, mtime: int, step_ns: int = 0) -> None:
        """Note a change, which is later than any before.  ``step_ns`` sets its time apart from other clients'."""
        before = max(0 if self.attributes is None else self.attributes.ctime, self.mtime if self.dirty else 0)
        self.changes += 1
        self.dirty = True
        self.writer = writer
        self.mtime = mtime if mtime > before and not step_ns else WALL.after(max(before, mtime) + step_ns)

    def note_merge(self, ctime: int, now_ns: int) -> None:
        """Its writes now lie over another client's.  Caches and make(1) go by the mtime, so it gets a new one."""
        self.mtime = max(now_ns, WALL.after(max(ctime, self.mtime)))

    def note_append(self, halved: bool) -> None:
        """A part of an append has come after which another may follow, or else the program's write is over."""
        if (state := self.replicated) is not None:
            if state.next_part is not None:
                state.next_part.set()
            state.next_part = trio.Event() if halved else None

    def expect_return(self, has_returned: Callable[[], bool]) -> None:
        """Take what tells whether the program's write of the next part of an append is over."""
        if self.replicated is not None:
            self.replicated.has_returned = has_returned

    def note_misplaced(self) -> None:
        """Note that the kernel's pages may have bytes that the file does not have there."""
        self.rebases += 1

    @property
    def may_have_old_pages(self) -> bool:
        """True if the kernel's pages may lack a change that is known here.  Following a root drops no pages."""
        return self.paged < self.rebases

    def note_fresh_pages(self, rebases: int) -> None:
        """Note that the kernel has dropped the pages that it had at this count of changes."""
        self.paged = max(self.paged, rebases)

    def awaited_part(self) -> trio.Event | None:
        """Return what the next part of an append is going to set, if one may still come."""
        state = self.replicated
        return None if state is None or state.next_part is None or state.has_returned() else state.next_part

    def mark_synced(self, changes: int) -> None:
        self.synced = changes

    def settle(self, changes: int) -> None:
        """The attribute object knows all changes up to number ``changes``."""
        local = self.local
        if local.appended_from is not None:
            local.appended_from = max(local.appended_from, self.known.size)
        if self.changes == changes and not self.removed:
            self.dirty = False
            if (local.marked or local.cut) and local.fd is not None:
                with suppress(OSError):  # the disk is read-only: the next open tells it once more
                    unmark(local.fd)
                    local.marked = local.cut = False

    def catch_up(self) -> None:
        """Cut off what a truncation has cut whose answer nobody waited for."""
        fd = self.local.fd
        if self.local.cut and fd is not None and not self.dirty and end_of(fd) > self.known.size:
            if self.local.cutting:
                self.local.is_cut_due = True
                return
            with suppress(OSError):  # as long as the disk is read-only
                shorten(fd, self.object, self.known.size, self.known.ctime)

    def drop_writes(self) -> None:
        """Give up the uncommitted writes.  The caller records that."""
        self.dirty = False
        if self.replicated is not None:
            self.replicated.draft.begin_at(self.replicated.draft.base)

    def fence(self) -> None:
        """A lock is lost, so pages of a mapping that are on their way must not be written."""
        self.discards += 1

    def become_replicated(self, draft: Draft) -> ReplicatedState:
        """Its contents are in blocks from now on.  Local ones that are still open have been truncated away."""
        self.lose_contents()
        state = self.replicated = ReplicatedState(draft)
        return state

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
    """This says whether it was opened with O_NOATIME."""
    appends: bool = False
    """This says whether it was opened with O_APPEND."""
    can_map: bool = False
    """This says whether it was opened for reading and writing, as a mapping that writes needs it."""
    writes: bool = True
    """This says whether it was opened for writing."""
    refused: int = 0
    """``WriteBack.refused``, the count of refused queued updates, stood here at its open."""
    seen: int = field(default=0, kw_only=True)
    """``WriteErrors.count`` stood here at its open or its last failed fsync.  Later losses are new to it."""
    told: int = field(default=0, kw_only=True)
    """``WriteErrors.count`` stood here when a close or fsync of it last failed."""
    rebases: int = field(default=0, kw_only=True)
    """This is how often others had changed the file when it was opened."""

    @property
    def streams(self) -> bool:
        """Return whether it writes for others to read, as to a log, and not to a scratch file that it reads itself."""
        return self.writes and (self.appends or not self.can_map)
