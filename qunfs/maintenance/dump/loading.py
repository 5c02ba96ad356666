"""Load a dump into a new cluster, with several objects per update and several updates in flight.

The root directory is written last, after the dump's end has been verified and all other objects are stored.  Until then
no loaded file is visible, and an interrupted load can be rerun.  A *piece* is the packed record that carries an object,
or a part of a large one, in an update.

Registers and user-defined objects are visible as soon as they are stored.  So their lines wait in a temporary file
until the dump's end has been verified.
"""

import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator
from contextlib import aclosing
from dataclasses import dataclass, field
from hashlib import sha256
from tempfile import TemporaryFile
from typing import Any, BinaryIO, Final

import trio

from qunfs.maintenance.dump.lines import (
    DirectoryLine,
    EntryLine,
    Header,
    InvalidLine,
    ObjectLine,
    ObjectMetadata,
    Protection,
    RegisterLine,
    TrailerLine,
    as_argument,
    parse_line,
)
from qunfs.maintenance.dump.own_objects import load_own_objects
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.calls import parse_answer
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.types import ftype3, nfsstat3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import ROOT, type_of
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import PROTOCOL

LINE_BYTES_MAX: Final = 1 << 20
"""Upper bound on the length of a line.  At worst, 64 KiB of extended attributes, escaped as \\u0000, take 384 KiB."""

_READ_BYTES: Final = 64 * 1024
_UPDATES_AT_ONCE: Final = 16
_OBJECTS_TOGETHER: Final = DEFAULT_LIMITS.objects_per_operation_max
_BATCH_BYTES: Final = DEFAULT_LIMITS.argument_bytes_max - 256
_PART_BYTES: Final = 24 * 1024
"""Size at which an object's entries or extended attributes are split across several updates.

A long attribute value gets an update of its own.
"""
_ENTRY_BYTES: Final = 24
"""Maximum packed size of a directory entry, excluding its name."""
_ARRAY_PREFIX: Final = 0x90
"""The msgpack prefix for an array of up to 15 items."""


_COMPRESSION_MAGIC: Final = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh")
"""Magic numbers of gzip, zstd, xz and bzip2 files."""


def lines_of(file: BinaryIO) -> Iterator[bytes]:
    """Return an iterator over a file's lines, splitting any longer than LINE_BYTES_MAX to bound memory."""
    return iter(lambda: file.readline(LINE_BYTES_MAX), b"")


async def lines_from(file: BinaryIO) -> AsyncGenerator[bytes]:
    """Yield the lines of a file or pipe.

    A pipe is read directly, bypassing ``file``'s buffer, so that waiting for data does not block other tasks.
    """
    if file.seekable():
        for line in lines_of(file):
            yield line
        return
    rest = b""
    while True:
        await trio.lowlevel.wait_readable(file.fileno())
        data = os.read(file.fileno(), _READ_BYTES)
        *lines, rest = (rest + data).split(b"\n")
        for line in lines:
            yield line + b"\n"
        if rest and (not data or len(rest) > LINE_BYTES_MAX):  # The caller reports the missing newline.
            yield rest
            rest = b""
        if not data:
            return


def verify(lines: Iterable[bytes], key_fingerprint: bytes | None = None) -> TrailerLine:
    """Verify a dump's header and checksum, and return its last line, which has the object counts.

    Raise LocalError if the dump is incomplete or damaged, or needs a different contents key.
    """
    digest = sha256()
    before = b""
    for number, line in enumerate(lines):
        if number == 0:
            _require_key(_expect_header(line), key_fingerprint)
        # The hash stays one line behind, because the checksum does not cover the last line.
        digest.update(before)
        before = line
    if not before:
        raise LocalError("this file is empty, so it is not a dump")
    try:
        end = parse_line(before)
    except InvalidLine:
        end = None
    if not isinstance(end, TrailerLine) or not before.endswith(b"\n"):
        raise LocalError("this dump was cut off before its last line: get a complete copy")
    if end.sha256 != digest.hexdigest():
        raise LocalError("this dump is damaged (checksum mismatch): get another copy")
    return end


def _expect_header(line: bytes) -> Header:
    try:
        header = parse_line(line)
    except InvalidLine as error:
        if line.startswith(_COMPRESSION_MAGIC):
            raise LocalError(
                "this file is compressed: decompress it, or pipe it decompressed into qunfs load - DIR"
            ) from error
        raise LocalError(f"this is not a dump that qunfs can read: {error}") from error
    if not isinstance(header, Header):
        raise LocalError("this dump has no header line: get a complete copy")
    return header


def _require_key(header: Header, key_fingerprint: bytes | None) -> None:
    """Raise LocalError if the dump needs a different contents key than the cluster's.

    A cluster without a key passes, because it can still be given the right one.
    """
    if header.key_fingerprint and key_fingerprint and header.key_fingerprint != key_fingerprint:
        raise LocalError(
            "this cluster has another contents key than the dump's files, and could never read them: load into a new "
            "one with their key (qunfs init NEW, qunfs contents enable NEW --key OLD/clients/NAME/contents.key)"
        )


@dataclass(slots=True)
class _OpenDirectory:
    """The directory whose entries are currently being read from the dump."""

    line: DirectoryLine
    entries: list[tuple[bytes, int, int, int]] = field(default_factory=list)
    bytes: int = 0
    subdirectories: int = 0


_Batch = dict[int, bytes]
"""Map from id to piece, for objects that share a preferred quorum and are sent in one update."""


class Load:
    """A loader of one dump into a cluster.

    ``of`` is text with the total number of names, for progress messages.  ``key_fingerprint`` identifies the cluster's
    contents key, and ``protocol`` is the cluster's.
    """

    def __init__(
        self,
        core: QueryUpdate,
        n: int,
        on_progress: Callable[[str], None],
        of: str = "",
        key_fingerprint: bytes | None = None,
        protocol: int = PROTOCOL,
    ) -> None:
        self._core = core
        self._n = n
        self._on_progress = on_progress
        self._of = of
        self._key_fingerprint = key_fingerprint
        self._protocol = protocol
        self.protection: Protection | None = None
        self.own_objects = 0
        self.kept_objects: set[int] = set()
        """Ids of the user-defined objects that were not loaded, because the cluster has another state of them."""
        self.names_key = False
        """True if the dump's header identifies the contents key that it needs."""
        self._batches = [_Batch() for _ in range(n)]
        self._open: _OpenDirectory | None = None
        self._begun = {ROOT}
        """Ids of objects that already exist in part at the replicas."""
        self.directories = self.files = self.names = self.replicated = 0

    async def run(
        self,
        file: BinaryIO,
        on_replicated: Callable[[], Awaitable[None]] | None = None,
        on_registers: Callable[[Iterable[RegisterLine]], Awaitable[None]] | None = None,
        on_objects: Callable[[bool], Awaitable[None]] | None = None,
    ) -> TrailerLine:
        """Load a dump from a file, and return its last line.  Raise LocalError on failure, naming any invalid line.

        If any file has replicated contents, ``on_replicated`` is called before the files become visible.  So is
        ``on_registers``, which must store them.  ``on_objects`` is called with True before any user-defined object is
        stored, and with False before the files become visible, since the load cannot be rerun after that.
        """
        with TemporaryFile() as self._deferred:
            end = await self._store_tree(file)
            if self.own_objects and on_objects:
                await on_objects(True)
            self.kept_objects = await load_own_objects(self._core, self._deferred_lines(ObjectLine))
            if on_registers:
                await on_registers(self._deferred_lines(RegisterLine))
        if self.own_objects and on_objects:
            await on_objects(False)
        assert self._open is not None
        if self.replicated and on_replicated:
            await on_replicated()
        await self._finish(self._open, alone=True)  # Write the root directory, now that all else is stored.
        return end

    def _deferred_lines[T](self, kind: type[T]) -> Iterator[T]:
        self._deferred.seek(0)
        return (line for line in map(parse_line, self._deferred) if isinstance(line, kind))

    async def _store_tree(self, file: BinaryIO) -> TrailerLine:
        """Read and verify a dump, and store its files and directories except the root."""
        digest = sha256()
        number = 0
        end = None
        async with trio.open_nursery() as nursery:
            self._send, receive = trio.open_memory_channel[_Batch](0)
            for _ in range(_UPDATES_AT_ONCE):
                nursery.start_soon(self._work, receive.clone())
            async with self._send, aclosing(lines_from(file)) as lines:
                async for line in lines:
                    number += 1
                    try:
                        end = await self._take(number, line, digest.hexdigest)
                    except InvalidLine as error:
                        raise LocalError(f"line {number}: {error}: this is not a dump, or it is damaged") from error
                    if end is not None:
                        break
                    digest.update(line)
                if end is None:
                    raise LocalError(f"the dump ends after line {number}, so it was cut off: get a complete copy")
                for batch in filter(None, self._batches):
                    await self._send.send(batch)
        return end

    async def _take(self, number: int, line: bytes, digest: Callable[[], str]) -> TrailerLine | None:
        """Process one line.  Return it parsed if it is the dump's last line, and None otherwise."""
        if not line.endswith(b"\n"):
            raise InvalidLine("the line is cut off")
        if number == 1:
            await self._begin(_expect_header(line))
            return None
        parsed = parse_line(line)
        if isinstance(parsed, DirectoryLine):
            if self._open is not None:
                if self._open.line.obj == ROOT:
                    raise InvalidLine("a directory follows the root directory, which must be last")
                await self._finish(self._open)
            self._open = _OpenDirectory(parsed)
            self.directories += 1
        elif isinstance(parsed, EntryLine):
            await self._take_name(parsed)
        elif isinstance(parsed, ObjectLine):
            self._deferred.write(line)
            self.own_objects += parsed.is_last
        elif isinstance(parsed, RegisterLine):
            self._deferred.write(line)
        elif isinstance(parsed, TrailerLine):
            self._expect(parsed, digest())
            return parsed
        else:
            raise InvalidLine("a second header line")
        return None

    def _expect(self, end: TrailerLine, digest: str) -> None:
        """Raise ``InvalidLine`` unless the last line's checksum and counts match, and the root directory came last."""
        if end.sha256 != digest:
            raise InvalidLine("the checksum does not match the preceding lines")
        if (end.directories, end.files, end.names) != (self.directories, self.files, self.names):
            raise InvalidLine("the object counts do not match the preceding lines")
        if self._open is None or self._open.line.obj != ROOT:
            raise InvalidLine("there is no root directory")

    async def _begin(self, header: Header) -> None:
        _require_key(header, self._key_fingerprint)
        if header.protocol > PROTOCOL:
            raise LocalError(f"this dump needs protocol {header.protocol}: load it with a newer release")
        if header.protocol > self._protocol:
            raise LocalError(f"this dump needs protocol {header.protocol}: first run qunfs upgrade DIR --finish")
        self.protection = header.protection
        self.names_key = header.key_fingerprint is not None
        try:
            status, _ = await self._update("load.begin", [ROOT], pack(header.dump))
        except OperationRefused as error:
            if type(error) is not OperationRefused:  # Its subclasses know their cause.
                raise
            raise LocalError(f"{error}: check that the replicas run the same release as this command") from error
        if status is nfsstat3.NFS3ERR_NOTEMPTY:
            raise LocalError("this cluster has files: load into a new one (qunfs init, qunfs up)")
        if status is nfsstat3.NFS3ERR_EXIST:
            raise LocalError(
                "another dump is partly loaded into this cluster: load that one again, or use a new cluster"
            )
        if status is not nfsstat3.NFS3_OK:
            raise LocalError(f"the replicas refuse to start the load: {status.name}")

    async def _take_name(self, parsed: EntryLine) -> None:
        now = self._open
        if now is None or parsed.where != now.line.obj:
            raise InvalidLine("an entry does not belong to the preceding directory")
        now.entries.append((parsed.name, parsed.obj, parsed.type, parsed.cookie))
        now.bytes += len(parsed.name) + _ENTRY_BYTES
        now.subdirectories += parsed.type == ftype3.NF3DIR
        self.names += 1
        if parsed.item is not None:
            self.files += 1
            self.replicated += parsed.item.attributes.store == REPLICATED
            await self._put(parsed.obj, parsed.item, 0, 0, ())
        if now.bytes > _PART_BYTES:
            line = now.line
            await self._put_part(line.obj, (), line.parent, line.next_cookie, tuple(now.entries))
            now.entries = []
            now.bytes = 0
        if self.names % 1024 == 0:
            self._on_progress(f"{self.names}{self._of} names loaded")

    async def _finish(self, now: _OpenDirectory, alone: bool = False) -> None:
        """Send or queue a directory's attributes and its remaining entries."""
        line = now.line
        line.item.attributes.nlink = 2 + now.subdirectories
        await self._put(line.obj, line.item, line.parent, line.next_cookie, tuple(now.entries), alone)

    async def _put(
        self, obj: int, item: ObjectMetadata, parent: int, next_cookie: int, entries: Any, alone: bool = False
    ) -> None:
        """Queue an object, or what remains of it, in the batch for its quorum.  With ``alone``, send it at once.

        Extended attributes that do not fit are sent first, in separate updates.
        """
        xattrs = list(item.xattrs)
        size = sum(len(pack(xattr)) for xattr in xattrs)
        while size > _PART_BYTES:
            name, value = xattrs.pop()
            size -= len(pack((name, value)))
            await self._put_part(obj, ((name, value),), parent, next_cookie, ())
        piece = pack((obj, as_argument(item.attributes), item.target, tuple(xattrs), parent, next_cookie, entries))
        if alone:
            await self._put_batch({obj: piece})
            return
        batch = self._batches[obj % self._n]
        if obj in batch:
            raise InvalidLine("duplicate object")
        if len(batch) >= _OBJECTS_TOGETHER or sum(map(len, batch.values())) + len(piece) > _BATCH_BYTES:
            await self._send.send(batch)
            batch = self._batches[obj % self._n] = _Batch()
        batch[obj] = piece

    async def _put_part(self, obj: int, xattrs: Any, parent: int, next_cookie: int, entries: Any) -> None:
        """Send a non-final part of a large object, and wait, since it must arrive before the later parts."""
        await self._put_batch({obj: pack((obj, None, b"", xattrs, parent, next_cookie, entries))})
        self._begun.add(obj)

    async def _work(self, batches: trio.MemoryReceiveChannel[_Batch]) -> None:
        async with batches:
            async for batch in batches:
                await self._put_batch(batch)

    async def _put_batch(self, batch: _Batch) -> None:
        # The pieces are already packed, so prepend msgpack's headers for ``[[piece, ...]]`` by hand.
        argument = b"\x91" + bytes((_ARRAY_PREFIX + len(batch),)) + b"".join(batch.values())
        status, obj = await self._update("load.put", list(batch), argument)
        if status is nfsstat3.NFS3ERR_EXIST:
            raise LocalError(f"object {obj:016x} already exists with different data: load into a new cluster")
        if status is nfsstat3.NFS3ERR_STALE:
            raise LocalError(f"object {obj:016x} was in this cluster and was removed: load into a new one")
        if status is not nfsstat3.NFS3_OK:
            raise LocalError(f"replicas refuse object {obj or 0:016x}: {status.name}")

    async def _update(self, method: str, objects: list[int], argument: bytes) -> tuple[nfsstat3, Any]:
        named = tuple((obj, type_of(obj)) for obj in objects)
        fresh = frozenset(objects) - self._begun
        call = Call(method, named, argument, SUPERUSER, home=objects[0], fresh=fresh)
        reply = parse_answer(await self._core.update(call))
        self._begun.difference_update(objects)
        return reply.status, reply.result
