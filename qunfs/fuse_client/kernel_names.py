"""The names that the kernel has: for how long it may use them without a LOOKUP, and whether they still hold.

The kernel takes some decisions by itself, such as ENOTDIR or EISDIR, so it may keep a name only while its type is
certain.  That is so for BELIEF_S after the replicas were asked (``qunfs.nfs.beliefs``), and for a delegated object
until the mount returns its lease.  :class:`Dentries` gives out these time-outs.

The kernel walks a path in its own cache, and tells the mount only where it has arrived.  So :class:`Paths` asks for the
names on the way that it does not believe.  If one is wrong, the request fails with ESTALE.  The kernel then looks every
name up again and repeats the system call, but only once.
"""

import errno
import functools
import math
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NoReturn, TypeAlias, cast

import pyfuse3
import trio

from qunfs.base.recent import remember
from qunfs.fuse_client.binding.attributes import void_in_kernel
from qunfs.fuse_client.binding.handlers import P, T, handler
from qunfs.fuse_client.binding.interrupts import interruptible, requester
from qunfs.fuse_client.binding.notifications import CAN_EXPIRE, drop_name, expire_name, to_kernel
from qunfs.fuse_client.purposes import Purpose, call_of, purpose_of
from qunfs.nfs.beliefs import BELIEF_S
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import LOOKUP3res, fattr3, ftype3, nfsstat3
from qunfs.objects.ids import ROOT, is_directory, is_file
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import GONE
from qunfs.vfs.files import Files
from qunfs.vfs.inodes import Dentry
from qunfs.vfs.namespace import KernelNames, Name
from qunfs.vfs.open_file import SUPERUSER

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

Job: TypeAlias = Callable[[], Awaitable[object]]

THREADS_MAX: Final = 1024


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
        self._client = files.write_back.client if CAN_EXPIRE else None  # Older kernels cannot give names up in time.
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

    def not_delegated(self, dentries: list[Dentry]) -> list[Dentry]:
        lease = self._files.write_back.lease() if dentries else b""
        return [each for each in dentries if each.lease != lease] if lease else dentries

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
            young = self._inodes.used_within(self._timeout + BELIEF_S) if CAN_EXPIRE else ()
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


@dataclass(slots=True)
class _Retry:
    """A thread has got ESTALE, and walks its path again.  Nothing tells when that has ended in the kernel."""

    began: float
    call: bytes
    """This is the thread's system call, if /proc shows it."""
    opens: int | None
    """If the call is an open, this is the object to which it has come by now."""
    found: fattr3 | None = None
    """The thread's last LOOKUP has found this."""


def _horizon(thread: int, retry: _Retry | None, arrival: float) -> float:
    """Return a time such that a request has come by no name that had expired by then.  Thread 0 may be anybody."""
    return retry.began if retry is not None and thread else arrival - SLACK_S


class Paths:
    """This class checks the names by which requests have come.  Its methods raise FUSEError(ESTALE) for a wrong one."""

    def __init__(self, service: MetadataService, files: Files, dentries: Dentries, *, checks: bool) -> None:
        self._service, self._files, self._dentries, self.checks = service, files, dentries, checks
        self._now = files.inodes.now
        self._retries: OrderedDict[int, _Retry] = OrderedDict()
        self.leaving: Final[dict[Dentry, trio.Event]] = {}
        """This mount is renaming these directories.  Their old names count until the kernel has the answer."""

    # --- second attempts ----------------------------------------------------------------------------------------------

    def refused(self, thread: int, opens: int | None = None) -> None:
        """Note that a thread gets ESTALE.  ``opens`` is the object at which an open has failed."""
        remember(self._retries, thread, _Retry(self._now(), call_of(thread), opens if thread else None), THREADS_MAX)

    def retry_of(self, thread: int) -> _Retry | None:
        """Return the second attempt that a thread is in, if any."""
        retry = self._retries.get(thread)
        if retry is None:
            return None
        call = retry.call and call_of(thread)
        if retry.began + SLACK_S < self._now() or (call and call != retry.call):
            del self._retries[thread]
            return None
        return retry

    def walks_again(self, thread: int) -> bool:
        return self.retry_of(thread) is not None

    def arrived(self, thread: int, obj: int | None) -> None:
        """Note what a LOOKUP of a second attempt has found.  An open of that object needs no further question."""
        retry = self.retry_of(thread) if thread else None
        if retry is not None and (obj is None or retry.opens is not None or purpose_of(thread) is Purpose.OPENS):
            held = self._files.inodes.newest(obj) if obj else None
            retry.opens, retry.found = obj, held[0] if held else None

    @handler
    async def outlives(self, retry: _Retry, obj: int, ctx: pyfuse3.RequestContext) -> bool:
        """Return whether a second attempt has failed because the empty file that it opens was just removed.

        The file is then kept like any removed file, as if the open had come a moment earlier.  Lock files need this.
        """
        found, files = retry.found, self._files
        if found is None or retry.opens != obj or not is_file(obj):
            return False
        if (await self._service.getattr(Credentials(ctx.uid, ctx.gid), obj)).status not in GONE:
            return False
        file = files.find(obj)
        if found.size or (file is not None and file.size):  # the bytes that are here may not be its last
            return False
        files.hold(obj, file.known if file is not None and file.handles else found._replace(store=b""))
        self._retries[ctx.pid] = retry
        return True

    # --- what is in doubt ---------------------------------------------------------------------------------------------

    def doubts(self, thread: int, *objects: int, since: float | None = None, own: int = 0) -> list[Dentry]:
        """Return the names to ask for on the way to the objects of a request.

        ``since`` is a moment at which its system call had begun.  The names of ``own`` count however young they are.
        """
        if not self.checks:
            return []
        retry = self.retry_of(thread)
        horizon, believed = _horizon(thread, retry, self._now()), (self._now() if since is None else since) - BELIEF_S
        passed = self._dentries.above(objects, lambda each: (each.until if retry else each.used) > horizon)
        return self._dentries.not_delegated([each for each in passed if each.asked <= believed or each.object == own])

    def doubts_to_open(self, thread: int, obj: int, looked_up: float | None = None) -> list[Dentry]:
        """Return the doubts of an open, which ends an attempt.  It has asked for its last name at ``looked_up``."""
        retry, names = self.retry_of(thread), self._dentries.of(obj)
        if retry is not None and retry.opens == obj:
            doubts = []
        elif looked_up is not None and names:
            doubts = self.doubts(thread, names[-1].directory, since=looked_up)
        else:
            doubts = self.doubts(thread, obj, own=obj)
        self._retries.pop(thread, None)
        return doubts

    # --- refusing -----------------------------------------------------------------------------------------------------

    async def require(self, who: Credentials, thread: int, *directories: int, source: int = 0) -> None:
        """Check the way to directories in which names are to change.  ``source`` is an object that gets a link."""
        doubts = self.doubts(thread, *directories, source, own=source)
        self._retries.pop(thread, None)
        if doubts:
            await self.confirm(doubts, who, thread)

    async def confirm(
        self, doubts: Sequence[Dentry], who: Credentials, thread: int, *meanwhile: Job, bring: int = 0, opens: int = 0
    ) -> None:
        """Ask for names, and send the thread back if one is wrong."""
        if wrong := await self.wrong_among(doubts, who, *meanwhile, bring=bring):
            await self._send_back(thread, wrong, opens or None)

    async def require_not_renamed(
        self, directory: int, name: bytes, obj: int, who: Credentials, thread: int, arrival: float
    ) -> None:
        """Refuse a LOOKUP that has found an object which the caller may hold under a name that it has lost.

        The kernel would take both names for links of one file.  It would let a rename succeed without sending it.
        """
        dentries, retry = self._dentries, self.retry_of(thread)
        horizon = _horizon(thread, retry, arrival)
        others = [each for each in dentries.of(obj) if (each.directory, each.name) != (directory, name)]
        others = [each for each in others if each.used > horizon and not dentries.is_delegated(each)]
        if is_directory(obj):  # once the kernel has moved its only entry, nobody holds the old name
            others = [each for each in others if dentries.has(each)]
            # Between parents the kernel starts over by itself, but only after ``make_way`` has waited for a second.
            is_quicker = any(max(each.until, each.found + JUST_NOW_S) > arrival for each in others)
            others = [each for each in others if is_quicker or each.directory == directory]
        if not others or (retry and retry.opens) or purpose_of(thread) not in (Purpose.RENAMES, Purpose.UNKNOWN):
            return
        if not (lost := await self.wrong_among(others, who)):
            return
        if (had := dentries.refuse(directory, name)) and dentries.void(had.object):
            raise pyfuse3.FUSEError(errno.ESTALE)  # the kernel drops its entry and asks again, in the same attempt
        if not thread:  # the second attempt cannot be recognized, so the lost names must be over for everybody
            await self._outlast(lost, MOVED_S)
            for dentry in lost:
                dentry.end_by(-math.inf)
        await self._send_back(thread, lost)

    async def _send_back(self, thread: int, wrong: Sequence[Dentry], opens: int | None = None) -> NoReturn:
        """Have the kernel walk again, once wrong names have expired.  A caller that has not used them then passes."""
        if thread:
            await self._outlast(wrong)
        elif 0 < (left := max(dentry.until for dentry in wrong) + SLACK_S - self._now()) < 2 * MOVED_S:
            await trio.sleep(left)  # or the old name of a directory would fail the second attempt too
        self.refused(thread, opens)
        raise pyfuse3.FUSEError(errno.ESTALE)

    async def _outlast(self, dentries: Sequence[Dentry], more_s: float = 0.0) -> None:
        """Wait until the kernel has let go of wrong names, and of those it kept with them, which may be wrong too."""
        left = max((dentry.used for dentry in dentries), default=-math.inf) - self._now()
        await trio.sleep(max(0.0, (BELIEF_S if left > 0 else left) + more_s))
        for dentry in dentries:
            dentry.end_by(self._now())

    # --- asking -------------------------------------------------------------------------------------------------------

    async def wrong_among(
        self, doubts: Sequence[Dentry], who: Credentials, *meanwhile: Job, bring: int = 0
    ) -> list[Dentry]:
        """Ask for names in one round trip.  The attributes of the object ``bring`` come with the answer."""
        wrong: list[Dentry] = []

        async def ask(dentry: Dentry) -> None:
            if not await self._holds(dentry, who, dentry.object == bring):
                wrong.append(dentry)

        await together(*meanwhile, *[partial(ask, dentry) for dentry in doubts])
        return wrong

    async def _holds(self, dentry: Dentry, who: Credentials, brings: bool) -> bool:
        files, obj, was_leaving = self._files, dentry.object, dentry in self.leaving
        asked, lease = self._now(), files.write_back.lease_on(obj)
        ask = self._service.lookup if brings else self._service.find
        result = await ask(who, dentry.directory, dentry.name)
        if result.status is nfsstat3.NFS3ERR_ACCES:  # the caller has a capability, or has not come this way
            with suppress(OperationRefused):
                result = await ask(SUPERUSER, dentry.directory, dentry.name)
        if result.status is nfsstat3.NFS3ERR_ACCES and not brings:
            return True
        self._learn(dentry.name, result, asked)
        if result.object != obj:
            return was_leaving or dentry in self.leaving
        dentry.asked, dentry.lease = max(asked, dentry.asked), lease
        if result.obj_attributes is not None:
            before = files.inodes.newest(obj)
            files.learn(result.obj_attributes, asked)
            if before is not None and before[0].ctime != result.obj_attributes.ctime:
                files.kernel.invalidate(obj)
        return True

    async def lookup(self, directory: int, name: bytes, who: Credentials, thread: int) -> LOOKUP3res:
        """Send a LOOKUP.  The way to its directory is asked for in the same round trip, for the next request."""
        results = []

        async def ask() -> None:
            asked = self._now()
            results.append(await self._service.lookup(who, directory, name))
            self._learn(name, results[0], asked)

        await self.wrong_among(self.doubts(thread, directory), who, ask)
        return results[0]

    def _learn(self, name: bytes, result: LOOKUP3res, asked: float) -> None:
        """Cache what a LOOKUP says of its directory and its name."""
        self._files.learn(result.dir_attributes, asked)
        is_conclusive = result.status in (nfsstat3.NFS3_OK, nfsstat3.NFS3ERR_NOENT)
        if result.dir_attributes is not None and name != b".." and is_conclusive:
            self._files.names.found(result.dir_attributes, [(name, result.object)], asked)

    @contextmanager
    def renaming(self, *names: tuple[int, bytes]) -> Iterator[None]:
        """Within the block, it may be this mount's own doing that these names are gone."""
        known = [self._dentries.at(*name) for name in names]
        directories, over = {each for each in known if each is not None and is_directory(each.object)}, trio.Event()
        self.leaving.update(dict.fromkeys(directories, over))
        try:
            yield
        finally:
            over.set()
            for dentry in directories:
                dentry.left = self._now()
                self.leaving.pop(dentry, None)

    async def was_renamed(self, dentry: Dentry, arrival: float) -> bool:
        """Return whether this mount has renamed a directory since a LOOKUP of its name arrived.

        That LOOKUP is about the kernel's entry, which must not be refused.  It waits until the kernel has moved the
        entry, or its caller's next one could cross the rename's answer.
        """
        if dentry in self.leaving:
            await self.leaving[dentry].wait()
        if dentry.left < arrival or self._dentries.has(dentry):
            return False
        await trio.sleep(2 * JUST_NOW_S)
        return True


async def together(*jobs: Job, in_order: bool = False) -> None:
    """Run the parts of a request at once, in one round trip.  Raise the error of the first that fails."""
    if len(jobs) < 2:
        for job in jobs:
            await job()
        return
    thread, errors = requester(), dict[int, Exception]()

    async def run(number: int, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        try:
            with interruptible(thread):
                await jobs[number]()
        except Exception as error:
            errors[number] = error

    async with trio.open_nursery() as nursery:
        for number in range(len(jobs)):
            if in_order:  # Each job runs until its first wait before the next begins.
                await nursery.start(run, number)
            else:
                nursery.start_soon(run, number)
    if errors:
        raise errors[min(errors)]


def retried(*, opens: bool) -> Callable[[Callable[P, Coroutine[Any, Any, T]]], Callable[P, Coroutine[Any, Any, T]]]:
    """Decorate a handler that a walk may call, so that any ESTALE from it is noted as the start of a second attempt."""

    def decorate(body: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        @functools.wraps(body)
        async def noting(*args: P.args, **kwargs: P.kwargs) -> T:
            operations, inode, *_, context = cast(Any, args)
            retry = operations.paths.retry_of(context.pid)
            try:
                return await body(*args, **kwargs)
            except pyfuse3.FUSEError as error:
                if error.errno != errno.ESTALE:
                    raise
                if retry is None or not await operations.paths.outlives(retry, inode, context):
                    operations.paths.refused(context.pid, inode if opens else None)
                    raise
            return await body(*args, **kwargs)

        return noting

    return decorate
