"""Whether the kernel has come to an object by names that still hold.

It walks a path in its own cache, and tells the mount only where it has arrived.  So the mount asks for the names that
it has given on the way there.  If one is wrong, the request fails with ESTALE; then the kernel looks every name up
again and repeats the system call, but only once.  A program that has not used the wrong name, because it starts from
a descriptor or its working directory, comes to the same object again and is let through.

Most names need no question.  Nobody else renames what is delegated to this mount.  And the directories on the way are
believed for BELIEF_S, which whoever renames a directory waits out.
"""

import errno
import functools
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, ParamSpec, TypeAlias, TypeVar, cast

import pyfuse3
import trio

from qunfs.base.recent import remember
from qunfs.fuse_client.binding.handlers import handler
from qunfs.fuse_client.binding.interrupts import interruptible, requester
from qunfs.fuse_client.places import SLACK_S, Place, Places
from qunfs.fuse_client.purposes import Purpose, call_of, purpose_of
from qunfs.nfs.beliefs import BELIEF_S
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import LOOKUP3res, fattr3, nfsstat3
from qunfs.objects.ids import ROOT, is_directory, is_file
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import GONE
from qunfs.vfs.files import Files
from qunfs.vfs.open_file import SUPERUSER

P = ParamSpec("P")
T = TypeVar("T")
Job: TypeAlias = Callable[[], Awaitable[object]]

THREADS_MAX: Final = 1024

_CONCLUSIVE: Final = (nfsstat3.NFS3_OK, nfsstat3.NFS3ERR_NOENT)
"""The statuses of a LOOKUP that tell whether the name exists."""


@dataclass(slots=True)
class _Retry:
    """A thread has got ESTALE, and walks its path again.  Nothing tells when that has ended in the kernel."""

    until: float
    call: bytes
    """Its system call, if that can be seen."""
    opens: int | None
    """If it is an open, where it has come by now."""
    reached: set[int]
    """If it comes to one of these, it is not by a name that is known to be wrong."""
    by: dict[int, Place | None] = field(default_factory=dict)
    """The name by which it has come to each object."""
    found: fattr3 | None = None
    """What its last LOOKUP has found."""

    def may_have_used(self, place: Place) -> bool:
        return not place.is_wrong and self.by.get(place.object, place) is place


class Paths:
    """Methods that check raise FUSEError(ESTALE)."""

    def __init__(self, service: MetadataService, files: Files, places: Places, *, checks: bool, top: int) -> None:
        self._service, self._files, self._places = service, files, places
        self._checks, self._top = checks, top
        self._now, self._gathering = files.cache.now, files.gathering
        self._retries: OrderedDict[int, _Retry] = OrderedDict()

    # --- second attempts ----------------------------------------------------------------------------------------------

    def refused(self, thread: int, *objects: int, opens: bool = False) -> None:
        """A request gets ESTALE.  Threads outside the mount's pid namespace are all 0, so none is let through."""
        reached = {*objects, *[place.directory for place in self._places.above(objects)]} if thread else set()
        retry = _Retry(self._now() + SLACK_S, call_of(thread), objects[0] if opens and thread else None, reached)
        remember(self._retries, thread, retry, THREADS_MAX)

    def retry_of(self, thread: int) -> _Retry | None:
        """The second attempt that a thread is in, if any."""
        retry = self._retries.get(thread)
        if retry is None:
            return None
        call = retry.call and call_of(thread)
        if retry.until < self._now() or (call and call != retry.call):
            del self._retries[thread]
            return None
        return retry

    def walks_again(self, thread: int) -> bool:
        """Whether a request belongs to a second attempt, whose LOOKUP must not be answered from a cache."""
        return self.retry_of(thread) is not None

    def arrived(self, thread: int, directory: int, name: bytes, obj: int) -> None:
        """A LOOKUP of a second attempt has found an object.

        The kernel is not to cache the name.  Whoever comes by it has then looked it up himself, so it needs no question
        that could fail the last attempt.
        """
        if place := self._places.find(directory, name, obj):
            place.is_cached = False
        if thread and (retry := self.retry_of(thread)):
            retry.reached.add(obj)
            retry.by[obj] = place
            if retry.opens is not None or purpose_of(thread) is Purpose.OPENS:
                held = self._files.cache.newest(obj)
                retry.opens, retry.found = obj, held[0] if held else None

    def missed(self, thread: int) -> None:
        """It has failed, and that may have been the end."""
        if retry := self.retry_of(thread):
            retry.opens = None

    @handler
    async def outlives(self, retry: _Retry, obj: int, ctx: pyfuse3.RequestContext) -> bool:
        """A second attempt has got ESTALE: whether it opens an empty file that was removed since its LOOKUP.

        That is then kept like any removed file, as if the open had come a moment earlier.  Lock files come and go so.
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

    def is_delegated(self, directory: int, name: bytes, obj: int) -> bool:
        """Whether a name holds for certain."""
        place = self._places.find(directory, name, obj)
        return place is not None and bool(place.lease) and place.lease == self._gathering.lease()

    def is_beyond_doubt(self, thread: int, obj: int) -> bool:
        """Whether a first attempt has come to an object by names that need no question."""
        return thread not in self._retries and not self.doubts(thread, obj)

    def doubts(self, thread: int, *objects: int, since: float | None = None) -> list[Place]:
        """The names to ask for, on the way to the objects of a request.

        ``since``: a moment at which its system call had begun; now, if there is no earlier one.
        """
        if not self._checks:
            return []
        places, retry = self._places.above(objects), self.retry_of(thread)
        if retry is not None and retry.reached.issuperset(objects):
            places = [place for place in places if retry.may_have_used(place)]
        else:
            on_the_way = [*objects, *[place.directory for place in places]]
            places += [_unknown(obj) for obj in on_the_way if self._places.may_lack(obj) and obj != self._top]
        if not places:
            return places
        lease, believed = self._gathering.lease(), (self._now() if since is None else since) - BELIEF_S
        return [
            place
            for place in places
            if place.is_wrong or not (_is_sure(place, lease) or (is_directory(place.object) and place.asked > believed))
        ]

    def _own_doubts(self, obj: int) -> list[Place]:
        """The object's own names count whatever their age: it may be gone, or the request may have waited for long."""
        lease, places = self._gathering.lease(), self._places.of(obj)
        if is_directory(obj):  # the working directory may be opened at any time
            places = tuple(place for place in places if place.until > self._now())
        return [place for place in places if not (place.is_wrong or _is_sure(place, lease))]

    def doubts_to_follow(self, thread: int, obj: int) -> list[Place]:
        """The same for an object that is about to be used by its name."""
        if not self._checks:
            return []
        doubts, retry = self.doubts(thread, obj), self.retry_of(thread)
        own = [place for place in self._own_doubts(obj) if place not in doubts]
        return doubts + [place for place in own if retry is None or retry.may_have_used(place)]

    def doubts_to_open(self, thread: int, obj: int, looked_up: float | None) -> list[Place]:
        """The same for an open; ``looked_up``: when it has asked for the object's last name itself, if it has."""
        retry, places = self.retry_of(thread), self._places.of(obj)
        if retry is not None and retry.opens == obj:
            doubts = []
        elif looked_up is not None and places:
            doubts = self.doubts(thread, places[-1].directory, since=looked_up)
        else:
            doubts = self.doubts_to_follow(thread, obj)
        self._retries.pop(thread, None)
        return doubts

    # --- asking -------------------------------------------------------------------------------------------------------

    async def require(self, who: Credentials, thread: int, *directories: int, source: int = 0) -> None:
        """Before names change in directories; ``source``: an object that gets one more."""
        doubts, objects = self.doubts(thread, *directories), directories
        if source:
            doubts += [place for place in self.doubts_to_follow(thread, source) if place not in doubts]
            objects += (source,)
        self._retries.pop(thread, None)
        if doubts and not await self.hold(doubts, who):
            self.refused(thread, *objects)
            raise pyfuse3.FUSEError(errno.ESTALE)

    async def require_own(self, who: Credentials, thread: int, obj: int) -> None:
        """Before a file is truncated by its name."""
        doubts = self.doubts_to_open(thread, obj, None)
        if doubts and not await self.hold(doubts, who):
            self.refused(thread, obj, opens=True)
            raise pyfuse3.FUSEError(errno.ESTALE)

    async def lookup(self, directory: int, name: bytes, who: Credentials, thread: int) -> tuple[LOOKUP3res, bool]:
        """LOOKUP, and whether the names on the way to the directory hold."""
        results = []

        async def ask() -> None:
            asked = self._now()
            results.append(await self._service.lookup(who, directory, name))
            self._learn(name, results[0], asked)

        came_right = await self.hold(self.doubts(thread, directory), who, ask)
        if not results:
            await ask()
        return results[0], came_right

    async def hold(self, doubts: Sequence[Place], who: Credentials, *meanwhile: Job, bring: int = 0) -> bool:
        """Whether all names hold.  ``bring``: an object among theirs whose attributes are to come with the answer."""
        unsure = [place for place in doubts if not place.is_wrong]  # all: one that is left would fail the next attempt
        jobs = meanwhile if len(unsure) == len(doubts) else ()
        await together(*jobs, *[partial(self._confirm, place, who, place.object == bring) for place in unsure])
        return len(unsure) == len(doubts) and not any(place.is_wrong for place in doubts)

    async def _confirm(self, place: Place, who: Credentials, brings: bool) -> None:
        files, obj = self._files, place.object
        asked, lease = self._now(), self._gathering.lease_on(obj)
        ask = self._service.lookup if brings else self._service.find
        result = await ask(who, place.directory, place.name)
        if result.status is nfsstat3.NFS3ERR_ACCES:  # the caller has a capability, or has not come this way
            with suppress(OperationRefused):
                result = await ask(SUPERUSER, place.directory, place.name)
        if result.status is nfsstat3.NFS3ERR_ACCES and not brings:
            return
        self._learn(place.name, result, asked)
        if result.object != obj:
            place.is_wrong = not (place.is_leaving and is_directory(obj))
            return
        place.asked, place.lease = max(asked, place.asked), lease
        if result.obj_attributes is not None:
            before = files.cache.newest(obj)
            files.learn(result.obj_attributes, asked)
            if before is not None and before[0].ctime != result.obj_attributes.ctime:
                files.kernel.invalidate(obj)

    def _learn(self, name: bytes, result: LOOKUP3res, asked: float) -> None:
        """Take note of what a LOOKUP says of its directory and name."""
        self._files.learn(result.dir_attributes, asked)
        if result.dir_attributes is not None and name != b".." and result.status in _CONCLUSIVE:
            self._files.names.found(result.dir_attributes, [(name, result.object)], asked)


def _is_sure(place: Place, lease: bytes) -> bool:
    return not place.is_cached or (bool(lease) and place.lease == lease)


def _unknown(obj: int) -> Place:
    return Place(ROOT, b"", obj, 0.0, 0.0, is_wrong=True)


async def together(*jobs: Job) -> None:
    """Run the parts of a request at once, in one round trip; raises the error of the first that fails."""
    if len(jobs) < 2:
        for job in jobs:
            await job()
        return
    thread, errors = requester(), dict[int, Exception]()

    async def run(number: int) -> None:
        try:
            with interruptible(thread):
                await jobs[number]()
        except Exception as error:
            errors[number] = error

    async with trio.open_nursery() as nursery:
        for number in range(len(jobs)):
            nursery.start_soon(run, number)
    if errors:
        raise errors[min(errors)]


def retried(*, opens: bool) -> Callable[[Callable[P, Coroutine[Any, Any, T]]], Callable[P, Coroutine[Any, Any, T]]]:
    """For handlers of an inode and a context that a walk may call: any ESTALE uses up the kernel's second attempt."""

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
                    operations.paths.refused(context.pid, inode, opens=opens)
                    raise
            return await body(*args, **kwargs)

        return noting

    return decorate
