"""Contents for a protocol without open and close, from the same file layer as a mount's.

A file is open for the length of a call.  After an UNSTABLE write it stays open until COMMIT, or for a moment.  If such
writes may have been lost, the verifier changes, and clients send them again.  The replicas hear of writes only when
those are on the disk: contents that a power cut leaves shorter than their size says could not be written again.
"""

import contextlib
import os
import secrets
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Final

import trio

from qunfs.nfs.calls import ATTEMPTS
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, ftype3, nfsstat3, sattr3, wcc_attr, wcc_data
from qunfs.nfsd.access import require_any
from qunfs.nfsd.bases import Bases, basis_of, begin_write, require_kept
from qunfs.nfsd.statuses import EXPECTED, status_of
from qunfs.nfsd.turns import Turns
from qunfs.objects.codes import FILE_BYTES_MAX, VERIFIER_BYTES
from qunfs.objects.ids import is_file
from qunfs.objects.permissions import EXECUTE, READ, WRITE
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import GONE, StatusError, check
from qunfs.vfs.files import Files
from qunfs.vfs.folder import ContentStore
from qunfs.vfs.inodes import Inodes
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.namespace import Namespace
from qunfs.vfs.open_file import Basis, Handle, OpenFile
from qunfs.vfs.replication import Replication
from qunfs.vfs.write_back import WriteBack
from qunfs.vfs.write_errors import Range, joined

REPORT_AFTER_S: Final = 2.0
"""When the replicas hear of writes that no COMMIT follows."""
UNSTABLE_FILES_MAX: Final = 256
"""Each holds a descriptor.  Writes to further files are made stable at once."""
_ATTRIBUTES_KEPT: Final = 4096
_STEP_MAX_NS: Final = 4096
"""Clocks move in ticks.  A step of each server's own keeps its clients from taking another's write for theirs."""
_GUARDED_ATTEMPTS: Final = 8
"""Of a directory's SETATTR.  In a busy one no guard ever holds; but then the replicas have just answered so often."""

Permit = Callable[[Credentials, fattr3], None]
Check = Callable[[], None]
"""Raises Late if a call must no longer choose what it changes."""


def _pass() -> None:
    """The check of a call that is never late."""


class FileData:
    """Reads, writes and sizes.  Methods raise what :mod:`statuses` expects."""

    def __init__(
        self,
        service: MetadataService,
        contents: ContentStore,
        gathering: WriteBack | None = None,
        replication: Replication | None = None,
    ) -> None:
        self._service = service
        self._inodes = Inodes(0.0, capacity=_ATTRIBUTES_KEPT)  # clients cache: this only tells old from new
        step_ns = 1 + secrets.randbelow(_STEP_MAX_NS)
        self._files = Files(contents, self._inodes, write_back=gathering, replication=replication, step_ns=step_ns)
        self._layer = FileLayer(service, contents, self._files, on_lost_writes=self._fail)
        self.namespace: Final = Namespace(self._files, self.before_naming)
        self._unstable: dict[OpenFile, float] = {}
        """With the time of the first such write."""
        self._written: dict[OpenFile, list[Range]] = {}
        """Where they have such writes."""
        self._bases = Bases(self._files.errors)
        self._setting = Turns()
        """New writes wait for a SETATTR, whose guard a stream of them would never let hold."""
        self._failures = self._discards = 0
        self._first_verifier = secrets.randbits(8 * VERIFIER_BYTES - 1)

    @property
    def verifier(self) -> bytes:
        """It changes with each loss of writes, so that clients send those again that they have not seen committed."""
        return (self._first_verifier + self._files.errors.count).to_bytes(VERIFIER_BYTES)

    async def statvfs(self) -> os.statvfs_result:
        """The room for contents."""
        return await self._layer.statvfs()

    def shown(self, attributes: fattr3 | None) -> fattr3 | None:
        """Attributes from the replicas, with the writes that this server had acknowledged and they did not know."""
        if attributes is None:
            return None
        newest = self._inodes.newest(attributes.fileid)
        return self._seen(newest[0] if newest and newest[0].ctime > attributes.ctime else attributes)

    def _seen(self, attributes: fattr3) -> fattr3:
        return self._files.with_true_use(self._files.seen_here(attributes))

    def lost_link(self, attributes: fattr3 | None) -> None:
        """Note that an object has lost a name otherwise than through :attr:`namespace`."""
        if attributes is not None:
            self.namespace.lost_link(attributes.fileid, attributes, self._inodes.now())

    async def read(self, who: Credentials, obj: int, offset: int, count: int) -> tuple[bytes, fattr3]:
        """Bytes from an offset; fewer only at the end."""
        async with self._opened(who, obj, os.O_RDONLY, _require_readable) as handle:
            count = min(count, handle.file.size - offset)
            data = await self._layer.read(handle, offset, count) if count > 0 else b""
            return data, self._now(handle.file)

    async def write(
        self, who: Credentials, obj: int, offset: int, data: bytes, stable: bool, require_wanted: Check = _pass
    ) -> tuple[bool, wcc_data]:
        """Change bytes; whether they have been made stable.  Raises Late too."""
        if offset + len(data) > FILE_BYTES_MAX:
            raise StatusError(nfsstat3.NFS3ERR_FBIG)

        def permit(who: Credentials, attributes: fattr3) -> None:
            _require_writable(who, attributes)
            require_wanted()  # before an empty file is taken over

        for _ in range(ATTEMPTS):
            await self._setting.wait(obj)
            async with self._opened(who, obj, os.O_RDWR, permit) as handle:
                require_wanted()
                basis = basis_of(handle.file)
                try:
                    return await self._write(handle, basis, offset, data, stable)
                except StatusError as error:
                    if not _starts_over(error):
                        raise
        raise StatusError(nfsstat3.NFS3ERR_JUKEBOX)

    async def _write(
        self, handle: Handle, basis: Basis | None, offset: int, data: bytes, stable: bool
    ) -> tuple[bool, wcc_data]:
        file = handle.file
        before, discards = file.known, self._discards

        def begin() -> None:
            nonlocal before, stable
            if discards != self._discards:
                raise StatusError(nfsstat3.NFS3ERR_NOT_SYNC)
            begin_write(file, basis)
            before = self._now(file)
            has_room = file in self._unstable or len(self._unstable) < UNSTABLE_FILES_MAX
            stable = stable or not has_room or self._bases.is_shared(file)
            if data:
                self._keep_open(file)

        where = (offset, offset + len(data))
        try:
            await self._layer.write(handle, offset, data, begin)
        except EXPECTED as error:  # the client has told its program of success long ago
            if not _starts_over(error):
                self._files.errors.add(file.object, error, [where], is_told_otherwise=True)
                await self._layer.notes.leave(file.object, handle.credentials, error)
            raise
        if data:
            self._files.errors.make_up(file.object, where)
            self._written[file] = joined([*self._written.get(file, ()), where])
        written, change, failures = self._now(file), file.changes, self._failures
        if stable:
            await self._make_stable(file)
            require_kept(basis, change)
            if failures != self._failures:  # a disk tells only one of those who sync that it has lost something
                raise StatusError(nfsstat3.NFS3ERR_JUKEBOX)
        return stable, _wcc(before, written, self._now(file))

    async def commit(self, who: Credentials, obj: int) -> wcc_data:
        """Make all writes stable.  That needs no permission: they had it."""
        async with self._opened(who, obj, os.O_RDONLY, _require_regular) as handle:
            before = self._now(handle.file)
            await self._make_stable(handle.file)
            return _wcc(before, before, self._now(handle.file))

    async def setattr(
        self, who: Credentials, obj: int, new: sattr3, guard: int | None = None, require_wanted: Check = _pass
    ) -> wcc_data:
        """SETATTR of any object.  Raises Late too."""
        async with self._setting.taken(obj):
            with self._files.using(obj) as file:
                for attempt in range(ATTEMPTS):
                    try:
                        own = await self._guard_of_directory(who, obj, attempt) if guard is None else guard
                        wcc = await self._setattr(who, file, new, own, require_wanted)
                    except StatusError as error:
                        if not _starts_over(error) or guard is not None:
                            raise
                        continue
                    if new.atime is not None:
                        self._files.forget_atime(obj)
                    return wcc_data(None if file.dirty else wcc.before, self.shown(wcc.after))
        raise StatusError(nfsstat3.NFS3ERR_JUKEBOX)

    async def _guard_of_directory(self, who: Credentials, obj: int, attempt: int) -> int | None:
        if is_file(obj) or attempt >= _GUARDED_ATTEMPTS:
            return None
        found = (await self._service.getattr(who, obj)).obj_attributes
        return None if found is None else found.ctime

    async def _setattr(
        self, who: Credentials, file: OpenFile, new: sattr3, guard: int | None, require_wanted: Check
    ) -> wcc_data:
        """Earlier writes are reported first, or they would overwrite its times later.

        A file's is always guarded, so that it cannot undo a later one however long it waits for the replicas.
        """
        if file.dirty:
            await self._make_stable(file)
        if new.size is not None or (guard is None and is_file(file.object)):
            await self._layer.contents.know(file, who)
            guard = file.known.ctime if guard is None else guard
        require_wanted()
        if new.size is None:
            status, wcc = await self._service.setattr(who, file.object, new, guard)
            check(status)
            self._files.learn(wcc.after, self._inodes.now())  # or a WRITE under way would show the old mode as newer
            return wcc
        _require_writable(who, file.known)
        if new.size > FILE_BYTES_MAX:
            raise StatusError(nfsstat3.NFS3ERR_FBIG)
        before = file.size, file.changes
        await self._layer.truncate(file, new, who, guard=guard)
        _require_present(file)
        if before != (file.size, file.changes):
            await self._make_stable(file)
        return wcc_data(None, file.known)

    async def before_naming(self, who: Credentials, obj: int, replaces: bool = False) -> None:
        """The file layer's, after a sync of this server's own: only that has clients send failed writes again."""
        if (file := self._files.find(obj)) is not None and file.dirty and not file.removed:
            with self._files.using(obj):
                await self._make_stable(file)
        await self._layer.before_naming(who, obj, replaces)

    async def report_idle(self) -> None:
        """Until cancelled: tell the replicas of writes that no COMMIT follows."""
        while True:
            await trio.sleep(REPORT_AFTER_S / 2)
            await self._report_until(trio.current_time() - REPORT_AFTER_S)

    async def close(self) -> None:
        """Report all writes, as far as the replicas answer."""
        await self._report_until(trio.current_time())

    async def settle(self, obj: int) -> None:
        """Report a file's writes now."""
        file = self._files.find(obj)
        if file is not None and file.dirty:
            await self._report(file)

    async def discard(self) -> None:
        """Drop all uncommitted writes to replicated contents, and have those under way start over."""
        self._discards += 1
        for file in self._files.all():
            if file.users and file.dirty and file.replicated is not None:
                with self._files.using(file.object):
                    async with file.lock:
                        self._bases.drop(file)

    async def _report_until(self, moment: float) -> None:
        for file in list(self._unstable):
            if file in self._unstable and self._unstable[file] <= moment:  # a call may have closed it meanwhile
                await self._report(file)

    async def _report(self, file: OpenFile) -> None:
        try:
            with self._files.using(file.object):
                await self._make_stable(file)
        except EXPECTED as error:
            status_of(error)  # for the log

    @contextlib.asynccontextmanager
    async def _opened(self, who: Credentials, obj: int, flags: int, permit: Permit) -> AsyncIterator[Handle]:
        handle = await self._layer.open(obj, flags, who, permit=partial(permit, who))
        try:
            await self._bases.follow(handle.file)
            _require_present(handle.file)
            yield handle
        finally:
            self._layer.abandon(handle)

    def _now(self, file: OpenFile) -> fattr3:
        return self._seen(file.known)

    async def _make_stable(self, file: OpenFile) -> None:
        """Or drop what was written, if somebody else has changed the file."""
        try:
            await self._layer.commit(file, durable=True)
        except EXPECTED as error:
            status = error.status if isinstance(error, StatusError) else None
            if status is nfsstat3.NFS3ERR_NOT_SYNC:
                self._bases.drop(file)
            elif status in GONE:
                self._files.removed_elsewhere(file)
            else:
                self._fail()
                self._files.errors.add(file.object, error, self._written.get(file, ()))
                self._let_go(file)
                await self._layer.notes.leave(file.object, file.writer, error)
                raise
        self._let_go(file)
        _require_present(file)

    def _keep_open(self, file: OpenFile) -> None:
        if file not in self._unstable:
            self._files.pin(file.object)
            self._unstable[file] = trio.current_time()

    def _let_go(self, file: OpenFile) -> None:
        self._written.pop(file, None)
        if self._unstable.pop(file, None) is not None:
            self._files.unpin(file)

    def _fail(self) -> None:
        self._failures += 1


def _wcc(before: fattr3, expected: fattr3, after: fattr3) -> wcc_data:
    """A client keeps its cache if it had ``before``, so that is told only if nobody else has changed the file."""
    is_alone = (expected.size, expected.mtime, expected.ctime) == (after.size, after.mtime, after.ctime)
    return wcc_data(wcc_attr(before.size, before.mtime, before.ctime) if is_alone else None, after)


def _starts_over(error: Exception) -> bool:
    return isinstance(error, StatusError) and error.status is nfsstat3.NFS3ERR_NOT_SYNC


def _require_present(file: OpenFile) -> None:
    if file.removed:
        raise StatusError(nfsstat3.NFS3ERR_STALE)


def _require_regular(_who: Credentials, attributes: fattr3) -> None:
    if attributes.type is not ftype3.NF3REG:
        raise StatusError(nfsstat3.NFS3ERR_ISDIR if attributes.type is ftype3.NF3DIR else nfsstat3.NFS3ERR_INVAL)


def _require_readable(who: Credentials, attributes: fattr3) -> None:
    _require_regular(who, attributes)
    require_any(who, attributes, READ | EXECUTE)  # to run a program is to read it


def _require_writable(who: Credentials, attributes: fattr3) -> None:
    _require_regular(who, attributes)
    require_any(who, attributes, WRITE)
