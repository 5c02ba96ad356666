"""Whether the kernel has come to an object by names that still hold.

The kernel walks a path in its own cache, and tells the mount only where it has arrived.  So the mount asks for the
names on the way that it does not believe (``dentries``).  If one is wrong, the request fails with ESTALE.  The kernel
then looks every name up again and repeats the system call, but only once.
"""

import errno
import functools
import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NoReturn, ParamSpec, TypeAlias, TypeVar, cast

import pyfuse3
import trio

from qunfs.base.recent import remember
from qunfs.fuse_client.binding.handlers import handler
from qunfs.fuse_client.binding.interrupts import interruptible, requester
from qunfs.fuse_client.dentries import JUST_NOW_S, MOVED_S, SLACK_S, Dentries
from qunfs.fuse_client.purposes import Purpose, call_of, purpose_of
from qunfs.nfs.beliefs import BELIEF_S
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import LOOKUP3res, fattr3, nfsstat3
from qunfs.objects.ids import is_directory, is_file
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import GONE
from qunfs.vfs.files import Files
from qunfs.vfs.inodes import Dentry
from qunfs.vfs.open_file import SUPERUSER

P = ParamSpec("P")
T = TypeVar("T")
Job: TypeAlias = Callable[[], Awaitable[object]]

THREADS_MAX: Final = 1024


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
        self.leaving: Final[set[Dentry]] = set()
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
        return [
            dentry
            for dentry in passed
            if (dentry.asked <= believed or dentry.object == own) and not self._dentries.is_delegated(dentry)
        ]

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
        """Wait until the kernel has let go of wrong names, and of all that it kept with them, which may be wrong too."""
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
        directories = {dentry for dentry in known if dentry is not None and is_directory(dentry.object)}
        self.leaving.update(directories)
        try:
            yield
        finally:
            self.leaving.difference_update(directories)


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
