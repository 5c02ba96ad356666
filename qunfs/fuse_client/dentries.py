"""The names that the kernel has, and for how long it may use them without a LOOKUP.

The kernel takes some decisions by itself, such as ENOTDIR or EISDIR, so it may keep a name only while its type is
certain.  That is so for BELIEF_S after the replicas were asked (``qunfs.nfs.beliefs``), and for a delegated object
until the mount returns its lease.
"""

import math
import time
from collections.abc import Callable, Iterable
from typing import Final

import trio

from qunfs.fuse_client.binding.attributes import void_in_kernel
from qunfs.fuse_client.binding.notifications import can_expire, drop_name, expire_name, to_kernel
from qunfs.nfs.beliefs import BELIEF_S
from qunfs.nfs.types import ftype3
from qunfs.objects.ids import ROOT, is_directory
from qunfs.vfs.files import Files
from qunfs.vfs.inodes import Dentry
from qunfs.vfs.namespace import KernelNames, Name

_CLOCK_MONOTONIC_COARSE: Final = 6

KEPT_S: Final = BELIEF_S - 2 * time.clock_getres(_CLOCK_MONOTONIC_COARSE)
"""The kernel rounds a time-out up to a tick of its clock, and keeps the name during that tick too."""
DELEGATED_S: Final = 1.0
"""The kernel keeps the name of a delegated object for so long, if the lease lasts."""
FILLED_S: Final = 1.0
"""It keeps the name of another directory only for so long after that was seen with an entry."""

SLACK_S: Final = 2.0
"""For so long a request may still come by a name that has expired, because its walk began before."""
MOVED_S: Final = 0.1
"""This replaces SLACK_S for a name that the kernel is known to have lost."""

JUST_NOW_S: Final = 0.01
"""An open reaches the file system this soon after the lookup of its name, unless the machine is busy."""

NAMES_OF_OBJECT_MAX: Final = 8

DROP_S: Final = 1.0
"""The mount waits so long for the kernel to drop a name.  That needs a lock which the waiting program may hold."""
_NAMES_AT_ONCE: Final = 28
"""So many of the longest names fit into a message to the notifier."""
_CAN_EXPIRE: Final = can_expire()


class Dentries(KernelNames):
    """The mount's picture of the kernel's names.  A file has at most one name that the kernel may use unasked."""

    def __init__(self, files: Files, entry_timeout: float, *, revalidate: bool = True, top: int = ROOT) -> None:
        """Without ``revalidate`` the kernel keeps every name for ``entry_timeout``."""
        self._files, self._now, self._top = files, files.inodes.now, top
        self._timeout, self._revalidate = entry_timeout, revalidate
        self._inodes, self._named = files.inodes, files.inodes.named
        self._outdated = -math.inf
        self._expiring = trio.Lock()
        self._lease_needed_until = -math.inf
        self._client = files.write_back.client if _CAN_EXPIRE else None  # Older kernels cannot give names up in time.
        if self._client is not None:
            self._client.holder.is_lease_needed = self._is_lease_needed

    def at(self, directory: int, name: bytes) -> Dentry | None:
        return self._named.get((directory, name))

    def of(self, obj: int) -> tuple[Dentry, ...]:
        """Return the names of an object, also those that the kernel has dropped: a call may have passed them before."""
        inode = self._inodes.get(obj)
        return () if inode is None else inode.names

    def has(self, dentry: Dentry) -> bool:
        """Return whether the kernel has not dropped a name."""
        return self.at(dentry.directory, dentry.name) is dentry

    def is_delegated(self, dentry: Dentry) -> bool:
        return bool(dentry.lease) and dentry.lease == self._files.write_back.lease()

    def looked_up(self, obj: int, thread: int, *, writes: bool) -> float | None:
        """Return when this open has asked for its name, if it has.  A guess is enough only if it does not write."""
        for dentry in self.of(obj)[-1:]:
            opener, dentry.opener = dentry.opener, None
            if opener in ((thread, True), (thread, writes)) and self._now() - dentry.found < JUST_NOW_S:
                return dentry.asked
        return None

    def has_entries(self, directory: int) -> bool:
        """Return whether a directory was lately seen with an entry.  An empty one can be removed without a wait."""
        inode = self._inodes.get(directory)
        return inode is not None and inode.filled + FILLED_S > self._now()

    def above(self, objects: Iterable[int], is_used: Callable[[Dentry], bool]) -> list[Dentry]:
        """Return the used names of these objects, of their directories, and so on upwards."""
        reached, found = list(objects), []
        for obj in reached:
            for dentry in self.of(obj):
                if is_used(dentry):
                    found.append(dentry)
                    if dentry.directory not in reached:
                        reached.append(dentry.directory)
        return found

    def may_be_below(self, directory: int, obj: int) -> bool:
        """Return False only if all known names of an object lead to the mount's top without that directory."""
        reached = {obj, *[dentry.directory for dentry in self.above([obj], lambda _: True)]}
        return directory in reached or self._top not in reached or not all(map(self.of, reached - {self._top}))

    # --- names that the kernel gets and loses -------------------------------------------------------------------------

    def keep(self, dentry: Dentry, kind: ftype3, thread: int) -> float:
        """Return the time-out of a name that the kernel is getting.

        Threads outside the mount's pid namespace are all 0, so the mount could not tell which of them to send back
        from a wrong name.  For them the kernel keeps no name of a file that another client can change.
        """
        obj, asked, now = dentry.object, dentry.asked, self._now()
        until = asked + self._timeout
        if self._revalidate:
            others = self.of(obj)[:-1]
            if others and not is_directory(obj) and any(other.until > now - SLACK_S for other in others):
                return 0.0
            if asked + KEPT_S > now and self._keeps_lease_for(obj):
                until = min(until, now + DELEGATED_S)
                self._lease_needed_until = max(self._lease_needed_until, until + BELIEF_S)
            elif self.has_entries(obj) or (kind is ftype3.NF3REG and thread):
                until = min(until, asked + KEPT_S)
            else:
                return 0.0
        if until <= now or asked < self._outdated:
            return 0.0
        dentry.until = max(dentry.until, until + BELIEF_S - KEPT_S)
        return until - now

    def bind(self, directory: int, name: bytes, obj: int, asked: float, lease: bytes = b"") -> Dentry:
        """Note that the kernel gets a name which held at ``asked``."""
        dentry = self._named.get((directory, name))
        if dentry is None or dentry.object != obj:
            dentry = self._named[directory, name] = Dentry(directory, name, obj)
        dentry.asked, dentry.lease = max(asked, dentry.asked), lease or dentry.lease
        parent = self._inodes.use(directory)
        parent.filled = max(asked, parent.filled)
        inode = self._inodes.use(obj)
        others = [other for other in inode.names if other is not dentry]
        inode.names = (*self._still_needed(others, dentry), dentry) if others else (dentry,)
        return dentry

    def _still_needed(self, others: list[Dentry], new: Dentry) -> list[Dentry]:
        """Choose among the other names of an object that has just got one."""
        past = self._now() - SLACK_S
        if is_directory(new.object):  # the kernel moves its only entry, which can fail between parents
            for other in others:
                other.end_by(past + MOVED_S)
                if other.directory == new.directory:
                    self._inodes.unname(other)
        others = [other for other in others if self.has(other) or other.used > past]
        if len(others) >= NAMES_OF_OBJECT_MAX:
            others.remove(oldest := min(others, key=lambda other: (other.until > past, other.used)))
            self._inodes.unname(oldest)
        return others

    def refuse(self, directory: int, name: bytes) -> Dentry | None:
        """Note that a LOOKUP fails.  The kernel then drops the name, which is returned if it had one."""
        return self._named.pop((directory, name), None)

    def remove(self, directory: int, name: bytes) -> Dentry | None:
        """Return what the kernel had at a name that this mount has taken away."""
        if dentry := self._named.pop((directory, name), None):
            inode = self._inodes.use(dentry.object)
            inode.names = tuple(other for other in inode.names if other is not dentry)
        return dentry

    def made(self, directory: int, name: bytes, obj: int, asked: float) -> Dentry:
        return self.bind(directory, name, obj, asked, self._files.write_back.lease_on(obj))

    def renamed(self, source: Name, target: Name, obj: int, swapped: int, asked: float) -> None:
        moved, replaced = self.remove(*source), self.remove(*target)
        self.move(moved, *target, obj, asked)
        if swapped:
            self.move(replaced, *source, swapped, asked)

    def move(self, dentry: Dentry | None, directory: int, name: bytes, obj: int, asked: float) -> None:
        """Note that this mount has renamed ``obj``.  The kernel moves its entry, even if that is of another object."""
        if dentry is None or dentry.object == obj:
            moved = self.made(directory, name, obj, asked)
        else:
            moved = self.bind(directory, name, dentry.object, -math.inf)
        moved.until = max(moved.until, self._now() + BELIEF_S if dentry is None else dentry.until)

    def doubt(self, obj: int) -> None:
        for dentry in self.of(obj):
            dentry.lease = b""
        self.void(obj)

    # --- making the kernel let go -------------------------------------------------------------------------------------

    def _inode(self, obj: int) -> int:
        return ROOT if obj == self._top else obj

    def void(self, obj: int) -> bool:
        """Have the kernel ask for attributes again before it uses them.  Return whether it knows the object."""
        return void_in_kernel(self._inode(obj))

    def may_hold(self, obj: int) -> bool:
        """Outdated names of a removed object must not keep the kernel from forgetting it, so they are dropped."""
        for notification in self._drops(obj, self.of(obj)):
            to_kernel.send_soon(notification)
        return self.void(obj)

    async def make_way(self, directory: int, obj: int) -> None:
        """Prepare the kernel for a directory that another mount has moved here from a different parent.

        The kernel would have to move its own entry, and gives ESTALE if any rename is under way on this mount.
        """
        for notification in self._drops(obj, [dentry for dentry in self.of(obj) if dentry.directory != directory]):
            with trio.move_on_after(DROP_S):
                await to_kernel.send(notification)

    def _drops(self, obj: int, dentries: Iterable[Dentry]) -> list[bytes]:
        """Spare a name that leads to something else by now, or what is mounted below it would be detached."""
        hint = self._files.names.object_at
        dentries = [each for each in dentries if self.has(each) and hint(each.directory, each.name) in (None, obj)]
        for dentry in dentries:
            self._inodes.unname(dentry)
        if not dentries or not self.void(obj):
            return []
        return [drop_name(self._inode(dentry.directory), dentry.name) for dentry in dentries]

    async def expire(self, lease: bytes) -> None:
        """Have all names asked for again, except those of objects that are delegated under this lease."""
        async with self._expiring:  # or a second caller would return before the first one's names are gone
            self._files.names.outdate()
            self._outdated = now = self._now()
            young = self._inodes.used_within(self._timeout + BELIEF_S) if _CAN_EXPIRE else ()
            cached = [each for _, inode in young for each in inode.names if each.until > now and self.has(each)]
            cached = [each for each in cached if not (lease and each.lease == lease)]
            for first in range(0, len(cached), _NAMES_AT_ONCE):
                some = cached[first : first + _NAMES_AT_ONCE]
                await to_kernel.send(*[expire_name(self._inode(dentry.directory), dentry.name) for dentry in some])
            for dentry in cached:
                if dentry.asked < now:
                    dentry.end_by(self._now())

    # --- leases -------------------------------------------------------------------------------------------------------

    def _keeps_lease_for(self, obj: int) -> bool:
        return self._client is not None and self._client.stays_delegated(obj, DELEGATED_S + BELIEF_S)

    def _is_lease_needed(self) -> bool:
        """The holder asks this before it returns a lease.  The first question has the kernel's names expired."""
        left = self._lease_needed_until - self._now()
        if 0 < left < math.inf:
            self._lease_needed_until = math.inf
            trio.lowlevel.spawn_system_task(self._release_lease, left)
        return left > 0

    async def _release_lease(self, left: float) -> None:
        assert self._client is not None
        with trio.move_on_after(left):
            try:
                await self.expire(b"")
            except (OSError, RuntimeError):  # no descriptor or thread is left, so the names must run out
                await trio.sleep_forever()
        self._lease_needed_until = -math.inf
        self._client.look_again()
