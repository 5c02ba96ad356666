"""Convert a contents folder of an earlier release, or convert one back for the previous release.

An old content file has no header.  Its name is ``ID`` or ``ID.BASE-VERSION``, and its sticky bit says that it is dirty.
``store`` has only the UUID, and every earlier release refuses a second line.  That line is ``converting`` during the
work in either direction, and whoever finds it converts the folder to the present format.

A backup can bring old files into a converted folder.  A mount does not list the folder at each start, but looks for an
old file when an object's own is unusable.  fsck and push do list it.
"""

import errno
import os
import re
import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from stat import S_ISVTX
from typing import Final

import trio

from qunfs.base import formatting, lookups, records
from qunfs.base.paths import chown_remedy, creating, pinned, read_small, replacing, sync_directory
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.registers import Registers
from qunfs.client.vfs import store_ownership
from qunfs.client.vfs.content_file import START, Header, path_of
from qunfs.client.vfs.content_states import UNCOMMITTED, ContentState, compare
from qunfs.client.vfs.content_store import FORMAT, KEEP, ContentStore, locked, rights_to_create
from qunfs.client.vfs.content_versions import SYNCED, number_of
from qunfs.client.vfs.folder_record import START_TIMEOUT_S, compare_mark, exchange
from qunfs.client.vfs.folder_registers import Loss, find_record
from qunfs.client.vfs.journal import JournalFile
from qunfs.cluster import Cluster
from qunfs.cluster.credentials import credentials_of
from qunfs.host.systemd_notify import extend_start
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.registers.client import Unsettled
from qunfs.upgrade.file_moves import LEFTOVER, SPARE_BYTES, Mover, object_of
from qunfs.upgrade.folder_notes import OldNotes, revert_note

Progress = Callable[[str], None]

_OLD: Final = re.compile(r"[0-9a-f]{16}(?:\.([0-9a-f]{1,16})-([0-9a-f]{1,16}))?")
_NEW: Final = re.compile(r"[0-9a-f]{16}\.q")
_STORE: Final = re.compile(rb"\s*[0-9a-f]{8}(?:-[0-9a-f]{4}){4}[0-9a-f]{8}\s*(.*?)\s*")
_UNFINISHED: Final = "converting"
_LAST_OLD_PROTOCOL: Final = 18


async def open_converted(core: QuClient, service: MetadataService, folder: Path, progress: Progress) -> ContentStore:
    """Open a folder for a mount or an NFS server, after converting it if necessary.  Raises LocalError."""
    await convert(core, service, folder, progress, is_thorough=False)
    store = store_ownership.open_folder(core.cluster, folder)

    def find_restored(obj: int) -> None:
        with closing(_Conversion(core, service, store.pinned, lambda _: None)) as conversion:
            conversion.convert_object(obj)

    store.find_restored = lambda obj: trio.to_thread.run_sync(find_restored, obj)
    return store


async def convert(
    core: QuClient, service: MetadataService, folder: Path, progress: Progress, *, is_thorough: bool = True
) -> None:
    """Convert a folder if it is old.  Unless ``is_thorough``, overlook single old files.  Raises LocalError."""
    if await trio.to_thread.run_sync(_is_old, folder, is_thorough):
        with (
            _explaining(folder),
            pinned(folder) as held,
            locked(folder),
            closing(_Conversion(core, service, held, progress)) as conversion,
        ):
            store_ownership.admit(core.cluster, folder, _refusal_without_id(core.cluster, folder))
            loss = await exchange(core, partial(_noted_loss, store=uuid.UUID(_identity_of(held))), START_TIMEOUT_S)
            await trio.to_thread.run_sync(conversion.convert, loss)


async def require_converted(folder: Path) -> None:
    """Raise LocalError if a command that only reads would miss old files in a folder."""
    if await trio.to_thread.run_sync(_is_old, folder, True):
        raise LocalError(f"contents folder {folder} has an earlier release's format: convert it with fsck --repair")


async def revert(core: QuClient, service: MetadataService, folder: Path, progress: Progress) -> None:
    """Convert a folder back for the previous release, unless it has that format.  Raises LocalError."""
    if core.cluster.protocol > _LAST_OLD_PROTOCOL:
        raise LocalError("the upgrade is finished, so no earlier release can use this cluster")
    if not lookups.is_file(folder / "store"):
        raise LocalError(f"{folder} is not a contents folder: name one with --contents, or its client with --client")
    if _format_of(folder) == "" and not _has_any(folder, _NEW):
        return
    await convert(core, service, folder, progress)
    with _explaining(folder), closing(store_ownership.open_folder(core.cluster, folder)) as store:
        if JournalFile(folder).backlog().entries:  # The names must have the versions as the replicas will have them.
            raise LocalError(f"{folder} holds updates that its last mount has not sent: mount and unmount it first")
        await compare_mark(core, store)
        with closing(_Conversion(core, service, store.pinned, progress)) as conversion:
            await trio.to_thread.run_sync(conversion.revert, store)


def has_unconverted_data(folder: Path) -> bool:
    """Return whether a folder lacks ``KEEP`` only because it is not converted yet.  Raises OSError."""
    return _is_old(folder, False) and bool(_directories(folder))


async def _noted_loss(registers: Registers, store: uuid.UUID) -> tuple[int, int] | None:
    """If a mount has found a folder emptied, return an object that it had before (or 0), and its mark at that time."""
    if record := await find_record(registers, store.bytes):
        with suppress(Unsettled, records.BadRecord, KeyError):
            index = await registers.read(f"mounts/{record.client}/folders") or b""
            loss, sample, mark = records.load(dict[str, tuple[Loss | None, int, int]], index)[store.hex]
            return (sample, mark) if loss is Loss.EMPTIED else None
    return None


def _has_data(directory: Path, loss: tuple[int, int] | None) -> bool:
    """Return whether a subdirectory of ``data/`` shows that an old folder is not emptied, or has been restored."""
    if loss is None:
        return True  # Earlier releases never removed one.
    sample, mark = loss
    paths = _files(directory, _OLD)
    return any(sample in (0, object_of(path)) or 0 < number_of(_header_in(path.name).version) <= mark for path in paths)


def _identity_of(folder: Path) -> str:
    return read_small(folder / "store").split()[0].decode()


def _format_of(folder: Path) -> str | None:
    """Return the second line of ``store``, or None if that file is new or unusable, which opening it will report."""
    with suppress(OSError):
        if found := _STORE.fullmatch(read_small(folder / "store")):
            return found[1].decode(errors="replace")
    return None


def _is_old(folder: Path, is_thorough: bool) -> bool:
    line = _format_of(folder)
    if line == FORMAT and (is_thorough or not os.path.exists(folder / KEEP)):  # data/ alone may have been restored.
        with suppress(OSError):
            return _has_any(folder, _OLD, LEFTOVER)
    return line in ("", _UNFINISHED)


def _has_any(folder: Path, *names: re.Pattern[str]) -> bool:
    return any(_files(directory, *names) for directory in _directories(folder))


def _directories(folder: Path) -> list[Path]:
    return sorted(filter(lookups.is_dir, lookups.glob(folder, "data/[0-9a-f][0-9a-f]")))


def _files(directory: Path, *names: re.Pattern[str], prefix: str = "") -> list[Path]:
    """Return the regular files in a directory of ``data/`` that belong there, and have one of these names."""
    with os.scandir(directory) as entries:
        return [
            Path(entry)
            for entry in entries
            if entry.name.startswith(prefix) and entry.name[14:16] == directory.name
            if any(name.fullmatch(entry.name) for name in names) and entry.is_file(follow_symlinks=False)
        ]


def _refusal_without_id(cluster: Cluster, folder: Path) -> str | None:
    """Return why a folder from before ``cluster.id`` is not this cluster's, by its location or else by its age."""
    is_older = (folder / "store").stat().st_mtime_ns < cluster.genesis.time_ns  # That is when it was first used.
    if is_older and store_ownership.shares_files(folder):
        return "is older than this cluster, and shares its files with another folder"
    if enclosing := store_ownership.enclosing_cluster(folder):
        return (
            None if store_ownership.is_directory_of(cluster, enclosing) else f"belongs to another cluster ({enclosing})"
        )
    return "is older than this cluster" if is_older else None


@contextmanager
def _explaining(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        problem = error.strerror
        if error.errno == errno.EROFS:
            problem = "its disk is read-only; copy it to another, and name the copy with --contents"
        elif error.errno == errno.EACCES:
            problem = f"{problem}; {chown_remedy(folder, os.geteuid() or folder.stat().st_uid)}"
        raise LocalError(f"contents folder {folder} cannot be converted: {problem}") from error


class _Conversion:
    """The work on a folder whose lock the caller holds.  The methods run in a worker thread, and raise OSError."""

    def __init__(self, core: QuClient, service: MetadataService, folder: Path, progress: Progress) -> None:
        self._service = service
        self._who = credentials_of(core.principal)
        self._folder = folder
        self._progress = progress
        self._done = 0
        self._total = 1
        self._as_owner = rights_to_create(folder)
        self._disk = os.open(folder / "data" if lookups.exists(folder / "data") else folder, os.O_RDONLY)
        self._mover = Mover(self._disk, self._as_owner, self._advance, self._committed)
        self._held = ExitStack()
        self._held.callback(os.close, self._disk)
        self.close = self._held.close

    def convert(self, loss: tuple[int, int] | None) -> None:
        notes = OldNotes(self._folder)
        directories = _directories(self._folder)
        for directory in directories:
            self._mover.clear(_files(directory, LEFTOVER))
        self._begin(_OLD, START)
        if not lookups.exists(self._folder / KEEP) and any(_has_data(each, loss) for each in directories):
            with self._as_owner:
                (self._folder / KEEP).touch(0o600)
        for directory in directories:
            self._add_headers(_files(directory, _OLD), notes)
        self._mover.flush()
        notes.save()
        self._set_format(FORMAT)

    def convert_object(self, obj: int) -> None:
        directory = Path(path_of(self._folder / "data", obj)).parent
        if lookups.is_dir(directory):
            self._mover.clear(_files(directory, LEFTOVER, prefix=f"{obj:016x}"))
            if sources := _files(directory, _OLD, prefix=f"{obj:016x}"):
                self._add_headers(sources, OldNotes(self._folder))
                self._mover.flush()

    def revert(self, store: ContentStore) -> None:
        self._begin(_NEW, 0)
        for directory in _directories(self._folder):
            sources = _files(directory, _NEW)
            known = trio.from_thread.run(self._attributes_of, list(map(object_of, sources)))
            for source in sources:
                self._remove_header(store, source, known.get(object_of(source)))
        self._mover.flush()
        revert_note(self._folder, store.cuts)
        if lookups.exists(self._folder / KEEP):
            with self._as_owner:
                (self._folder / "data/00").mkdir(0o700, exist_ok=True)  # For that release, an empty data/ is a loss.
            (self._folder / KEEP).unlink()
        self._set_format("")

    def _begin(self, sources: re.Pattern[str], growth: int) -> None:
        """Check the free space for sources that grow by so many bytes each, and then lock out earlier releases."""
        needed = SPARE_BYTES
        self._done = 0
        total = 1
        for directory in _directories(self._folder):
            trio.from_thread.run_sync(self._report, "measuring")
            trio.from_thread.check_cancelled()
            for status in map(os.lstat, _files(directory, sources)):
                total += START + status.st_blocks * 512
                needed += growth + (status.st_blocks * 512 if status.st_nlink > 1 else 0)
        self._total = total
        space = os.statvfs(self._disk)
        if (free := space.f_bavail * space.f_frsize) < needed:
            lack = f"it needs {formatting.size(needed)} of free space, and its disk has {formatting.size(free)}"
            raise OSError(errno.ENOSPC, lack)
        self._set_format(_UNFINISHED)

    def _set_format(self, line: str) -> None:
        """Replace ``store``, after all that came before is on the disk.  The old file may be a backup's too."""
        identity = _identity_of(self._folder)
        os.fsync(self._disk)
        sync_directory(self._folder)
        with self._as_owner, replacing(self._folder / "store", "draft") as draft:
            draft.unlink(missing_ok=True)
            with creating(draft) as file:
                file.write(f"{identity}\n{line}".strip().encode() + b"\n")
            self._held.enter_context(locked(self._folder, draft.name))
        sync_directory(self._folder)

    def _add_headers(self, sources: list[Path], notes: OldNotes) -> None:
        headers = {source: _header_in(source.name) for source in sources}
        asked = [object_of(each) for each in sources if notes.needs_attributes(object_of(each), headers[each])]
        known = trio.from_thread.run(self._attributes_of, asked)
        for source, header in headers.items():
            obj = object_of(source)
            target = path_of(self._folder / "data", obj)
            label = partial(notes.label, obj, header, None if header.version else known.get(obj), f"{target}.new")
            self._mover.move(source, Path(target), START + source.lstat().st_size, label)
            self._advance(START)

    def _remove_header(self, store: ContentStore, source: Path, attributes: fattr3 | None) -> None:
        """Give a file the name, size and mode with which the previous release finds it in the same state."""
        obj = object_of(source)
        with store.opened(obj) as contents:
            assert contents is not None
            header = contents.header
            size = contents.size
            state = ContentState.IN_SYNC
            committed = 0
            if attributes is not None and store.holds(attributes):
                committed = attributes.generation
                state, size = compare(store, attributes, contents)
                if state is ContentState.DAMAGED and size >= attributes.size:
                    return  # No old name can say this.  The previous release finds the file missing.
        if state is not ContentState.OUTDATED and not (header and store.includes(header, committed)):
            header = Header.of(committed)
        if header is None:
            return
        base, version = (committed if each and each == committed & ~SYNCED else each for each in header[:2])
        name = f"{obj:016x}.{base:x}-{version:x}" if version else f"{obj:016x}"
        mode = 0o600 | (S_ISVTX if state in UNCOMMITTED else 0)
        self._mover.move(source, source.with_name(name), size, lambda _, new: os.fchmod(new, mode))
        self._advance(START)

    def _committed(self, obj: int) -> int | None:
        attributes = trio.from_thread.run(self._attributes_of, [obj]).get(obj)
        return attributes.generation if attributes else None

    async def _attributes_of(self, objects: Iterable[int]) -> dict[int, fattr3 | None]:
        found: dict[int, fattr3 | None] = {}
        for batch in self._service.batches(objects):
            try:
                found |= await self._service.attributes_of(self._who, batch)
            except OperationRefused:  # A confined client may not see some of them.
                for obj in batch if len(batch) > 1 else ():
                    found |= await self._attributes_of([obj])
        return found

    def _advance(self, count: int) -> None:
        before = self._done
        self._done += count
        if before * 1000 // self._total != self._done * 1000 // self._total:
            trio.from_thread.check_cancelled()
            trio.from_thread.run_sync(self._report, f"{min(100, self._done * 100 // self._total)} %")

    def _report(self, stage: str) -> None:
        extend_start()
        self._progress(f"converting the contents folder: {stage}")


def _header_in(name: str) -> Header:
    """Return a header with the versions in an old file's name."""
    found = _OLD.fullmatch(name)
    assert found is not None
    base, version = (int(field, 16) for field in found.groups("0"))
    return Header(base & ~SYNCED, version & ~SYNCED if number_of(version) else 0)
