"""Push: move the files of a client's local contents folder to the block servers.

For each file, a push stores the blocks, then sets the file's root hash at the replicas, and only then deletes the local
copy.  So it can be killed at any point and run again.
"""

import errno
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import trio

from qunfs.client.blocks.draft import ContentsVersion, FileDraft
from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.client.vfs.content_index import object_of
from qunfs.client.vfs.content_store import ContentState, ContentStore, compare, read_all
from qunfs.client.vfs.folder_record import compare_mark
from qunfs.client.vfs.journal import JournalFile
from qunfs.client.vfs.store_ownership import open_folder
from qunfs.cluster.credentials import credentials_of, missing_volume
from qunfs.maintenance.fsck.findings import FINDINGS_MAX
from qunfs.maintenance.scan.namespace_database import printable
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, fattr3, ftype3, nfsstat3, sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.contents import FRESH_NS
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.protocol.model.operation import Credentials

STEP_BYTES: Final = 16 * BLOCK_BYTES
ANCHOR_AFTER_NS: Final = FRESH_NS // 5
_FILES_AT_ONCE: Final = 8


@dataclass(slots=True)
class PushResult:
    """The result of a push, or of a dry run."""

    files: int = 0
    bytes: int = 0
    elsewhere: int = 0
    """Number of files whose contents are in other contents folders."""
    left: dict[str, str] = field(default_factory=dict)
    """Map from the path of each file that stays local to the reason."""


class _CannotPush(Exception):
    """A file cannot be pushed and stays local. The push continues with other files."""


async def push(
    survey: ReferenceScan, service: MetadataService, vault: EncryptedStore, folder: Path, dry_run: bool
) -> PushResult:
    """Move the files of a contents folder to the block servers.

    Raises LocalError if the folder belongs to another cluster, is in use or has unsent updates, or if the servers are
    full.
    """
    if not os.path.exists(folder / "store"):  # noqa: ASYNC240 - nothing else runs yet
        raise LocalError(f"{folder} is not a contents folder: name one with --contents, or its client with --client")
    with closing(open_folder(survey.core.cluster, folder)) as store:
        if JournalFile(folder).backlog().entries:
            raise LocalError(f"{folder} holds updates that its last mount has not sent: mount and unmount it first")
        await compare_mark(survey.core, store)
        return await _Push(survey, service, vault, store, dry_run).run(folder)


class _AnchorFile:
    """A temporary file that refers to the blocks a long push has stored so far, so that gc does not delete them."""

    def __init__(self, service: MetadataService, store: bytes, who: Credentials) -> None:
        self._service, self._who, self._name = service, who, b".qunfs-push-" + store.hex().encode()
        self._obj = 0

    async def hold(self, version: ContentsVersion, stored: int) -> None:
        if not self._obj:
            made = await self._service.create(
                self._who, self._service.root, self._name, createmode3.GUARDED, sattr3(mode=0o600)
            )
            _expect(made.status)
            self._obj = made.obj
        held = await self._service.commit(self._who, self._obj, sattr3(size=version.size), None, version.root, stored)
        _expect(held.status)

    async def remove(self) -> None:
        """Remove the temporary file that protects the stored blocks from gc, including one left by a killed push."""
        await self._service.remove(self._who, self._service.root, self._name)
        self._obj = 0


class _Push:
    def __init__(
        self, survey: ReferenceScan, service: MetadataService, vault: EncryptedStore, store: ContentStore, dry_run: bool
    ) -> None:
        self._survey, self._service, self._vault, self._store, self._dry_run = survey, service, vault, store, dry_run
        self._client, self._anchor_lock = survey.core.principal, trio.Lock()
        self._who = credentials_of(self._client)
        self._pushed = PushResult()
        self._left: dict[int, str] = {}
        self._total = self._sent = 0

    async def run(self, folder: Path) -> PushResult:
        inventory = self._survey.inventory
        top = (await self._service.getattr(self._who, self._service.root)).obj_attributes
        if top is None and self._client.volume:
            raise missing_volume(self._client.name)
        self._anchor = _AnchorFile(self._service, self._store.identity, self._owner_of(top) if top else self._who)
        if not self._dry_run:
            await self._anchor.remove()
        known = await self._find_in_volume(top, folder) if top and self._client.volume else None
        if known is None:
            await self._survey.find_files(self._classify)
        objects = (obj for page in inventory.ids("local") for obj in page)
        async with trio.open_nursery() as nursery:
            for _ in range(_FILES_AT_ONCE):
                nursery.start_soon(self._work, objects)
        left = list(self._left)
        paths = await self._survey.paths(left) if known is None else [known.get(obj, f"#{obj:x}") for obj in left]
        self._pushed.left = dict(sorted(zip(paths, self._left.values(), strict=True)))
        return self._pushed

    def _owner_of(self, attributes: fattr3) -> Credentials:
        """Return the credentials for changing an object: root's if the client may use them, or else its owner's."""
        return credentials_of(self._client, attributes.uid, attributes.gid) if self._who.uid else self._who

    async def _find_in_volume(self, top: fattr3, folder: Path) -> dict[int, str]:
        """Queue the files of a confined client, which may not list the replicas' objects, and return their paths."""
        paths, pending = {top.fileid: ""}, [top]
        while pending:
            directory = pending.pop()
            async for entry in self._service.entries(self._owner_of(directory), directory.fileid):
                if (found := entry.name_attributes) and found.fileid not in paths:
                    paths[found.fileid] = f"{paths[directory.fileid]}/{printable(entry.name)}"
                    if found.type is ftype3.NF3DIR:
                        pending.append(found)
                    elif found.type is ftype3.NF3REG:
                        self._classify(found.fileid, found, b"")
        # The walk misses files that are renamed meanwhile, or lie in directories that this client may not list.
        for path in folder.glob("data/*/*"):  # noqa: ASYNC240 - nothing else runs yet
            if (obj := object_of(path.parent.name, path.name)) and obj not in paths:
                self._survey.inventory.take_local(obj)
        return paths

    def _classify(self, obj: int, attributes: fattr3, _root: bytes) -> None:
        """Queue a file for pushing if its contents may be in this folder.  Otherwise count it or clean up after it."""
        if self._may_be_here(attributes):
            self._survey.inventory.take_local(obj)
            self._total += attributes.size
        elif attributes.store != REPLICATED:
            self._pushed.elsewhere += bool(attributes.store and attributes.size)
        elif not self._dry_run:
            self._store.detach(obj)  # An earlier push may have been killed just before deleting the local copy.

    def _may_be_here(self, attributes: fattr3) -> bool:
        return attributes.type is ftype3.NF3REG and attributes.store in (b"", self._store.identity)

    async def _work(self, objects: Iterator[int]) -> None:
        for obj in objects:
            try:
                told = (await self._service.getattr(self._who, obj)).obj_attributes
                if told is not None and self._may_be_here(told):
                    with ExitStack() as stack:
                        if (fd := self._store.open(obj, told)) is not None:
                            stack.callback(os.close, fd)
                        await self._move(obj, fd, told)
            except (_CannotPush, OSError, OperationRefused) as error:
                if len(self._left) < FINDINGS_MAX:
                    self._left[obj] = str(error)

    async def _move(self, obj: int, fd: int | None, attributes: fattr3) -> None:
        if fd is None and not attributes.store:
            return
        attributes = await self._recovered(obj, attributes, fd)
        if not self._dry_run:
            await self._replace(obj, fd, attributes)
        self._pushed.files += 1
        self._pushed.bytes += attributes.size

    async def _recovered(self, obj: int, known: fattr3, fd: int | None) -> fattr3:
        """Reconcile a file's attributes with its local data after a crash, as the next mount would, and return them."""
        found, size = compare(self._store, known, fd)
        if found is ContentState.DAMAGED and fd is None:
            raise _CannotPush("its contents are missing from the folder: restore, truncate or remove it")
        if found is ContentState.DAMAGED:
            raise _CannotPush(f"the folder has {size} of its {known.size} bytes: restore or truncate it")
        if found is ContentState.OUTDATED:
            raise _CannotPush(f"the folder has an old version: restore it, or accept it with truncate -s {size} FILE")
        if found in (ContentState.AS_TOLD, ContentState.BEHIND):
            return known
        if self._dry_run:
            return known._replace(size=size)
        new = sattr3(size=size, mtime=known.mtime, wrote=True, store=self._store.identity)
        if fd is not None and found is ContentState.AHEAD:
            new = new._replace(mtime=max(os.fstat(fd).st_mtime_ns, known.mtime))
        else:
            new = new._replace(mode=known.mode)
        result = await self._service.setattr(Credentials(known.uid, known.gid), obj, new, known.ctime)
        _expect(result.status)
        assert result.obj_wcc.after is not None
        self._total += size - known.size
        return result.obj_wcc.after

    async def _replace(self, obj: int, fd: int | None, attributes: fattr3) -> None:
        if attributes.size <= STEP_BYTES:
            await self._send(obj, fd, attributes)
        else:
            async with self._anchor_lock:
                try:
                    await self._send(obj, fd, attributes)
                finally:
                    await self._anchor.remove()
        self._store.detach(obj)

    async def _send(self, obj: int, fd: int | None, attributes: fattr3) -> None:
        draft, stored, holes = FileDraft(self._vault, attributes.extension.volume), time.time_ns(), 0
        for offset, data in () if fd is None else _data_of(fd, attributes.size):
            if draft.weight >= STEP_BYTES and attributes.size > STEP_BYTES:
                holes += await self._store_blocks(draft, draft.size)
                if time.time_ns() - stored > min(ANCHOR_AFTER_NS, self._survey.core.cluster.times.gc_grace_s * 1e9 / 8):
                    await self._anchor.hold(draft.base, stored)
                    stored = time.time_ns()
            draft.write(offset, data)
        holes += await self._store_blocks(draft, attributes.size)
        owner = self._owner_of(attributes)
        _expect((await self._service.push(owner, obj, attributes.ctime, draft.base.root, stored, holes)).status)

    async def _store_blocks(self, draft: FileDraft, size: int) -> int:
        """Store a draft's blocks on the block servers, and return how many holes (all-zero blocks) that adds."""
        try:
            version = await draft.store(size, cached=False)
        except OSError as error:
            raise LocalError(f"{error.strerror}; what has not been pushed stays local: push again later") from error
        self._sent += size - draft.base.size
        draft.begin_at(version)
        self._survey.progress(f"MiB pushed, {self._pushed.files:,} files", self._sent >> 20, self._total >> 20)
        return draft.more_holes


def _expect(status: nfsstat3) -> None:
    if status is nfsstat3.NFS3ERR_NOT_SYNC:
        raise _CannotPush("it was changed meanwhile: push again")
    if status is not nfsstat3.NFS3_OK:
        raise _CannotPush(f"replicas answer {status.name}: push again")


def _data_of(fd: int, size: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and data of each block of a local file, skipping blocks that are entirely holes."""
    offset = 0
    while (offset := _next_data(fd, offset, size)) < size:
        offset -= offset % BLOCK_BYTES
        yield offset, read_all(fd, min(BLOCK_BYTES, size - offset), offset)
        offset += BLOCK_BYTES


def _next_data(fd: int, offset: int, size: int) -> int:
    try:
        return os.lseek(fd, offset, os.SEEK_DATA)
    except OSError as error:
        return size if error.errno == errno.ENXIO else offset
