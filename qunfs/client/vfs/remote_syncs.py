"""Let a rename wait until another folder has synced a file, so that a power cut cannot take both versions of a name.

Only the *writer*, the mount or NFS server that has the folder, can sync.  A version is on its disk if it has the flag
``SYNCED``, or if the folder's record has a mark that covers it (power_cuts.py).  The writer raises its mark every half
minute anyway.  To get that sooner, the renaming client puts the version's number into a register that the writer polls.

A loaded dump or a change of keys leaves a folder without a recorded mark until a writer records it again, and a
benchmark's never has one.  Then only the flag shows that a version is synced.
"""

import logging
import uuid
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from qunfs.base.concurrency import tick
from qunfs.client.driver.client import QuClient
from qunfs.client.vfs.cheap_lock import may_give_up
from qunfs.client.vfs.content_versions import SYNCED, number_of
from qunfs.client.vfs.folder_registers import FolderRecord, newest_record, read_wanted_mark, write_wanted_mark
from qunfs.client.vfs.power_cuts import PowerCut, is_known_synced
from qunfs.client.vfs.sync_tracker import CHECKPOINT_S
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3
from qunfs.objects.codes import REPLICATED
from qunfs.protocol.model.errors import OperationRefused, QunfsError
from qunfs.protocol.model.operation import Credentials

if TYPE_CHECKING:  # Programs that use the Python API only wait, and should not have to load a mount's file layer.
    from qunfs.client.vfs.content_store import ContentStore
    from qunfs.client.vfs.write_back import WriteBack

log = logging.getLogger(__name__)

WAIT_S: Final = 1.5 * CHECKPOINT_S
"""Seconds after which a writer counts as gone.  One that misses the request still syncs in time."""
_PAUSE_MIN_S: Final = 0.02
_PAUSE_MAX_S: Final = 0.5
"""The range of the pause between two polls.  It starts short, since a script often renames many files in turn."""


class RemoteSyncs:
    """One client's waits for the syncs of contents folders other than ``own``."""

    def __init__(self, core: QuClient, service: MetadataService, own: bytes = b"") -> None:
        self._core = core
        self._service = service
        self._own = own
        self._silent: dict[bytes, int] = {}
        """Map from each store whose writer counts as gone to its last mark.  Every start of a writer raises that."""

    async def wait(self, who: Credentials, obj: int) -> bool:
        """Wait until a file may replace another.  Log why and return False if it may not.  Raises QunfsError."""
        file = (await self._service.getattr(who, obj)).obj_attributes
        if file is None or not file.size or file.store in (b"", self._own, REPLICATED):
            return True
        version = file.generation
        deadline = trio.current_time() + WAIT_S
        pause = 0.0
        has_asked = False
        while not is_known_synced(version, 0, ()):
            record = await self._record_of(file)
            mark = record.mark if record else 0
            cuts = [PowerCut(*cut) for cut in record.cuts or ()] if record else []
            if is_known_synced(version, mark, cuts) or (record and _has_ended_in_protocol_18(record)):
                break
            if trio.current_time() > deadline:
                self._silent[file.store] = mark
            if any(cut.may_lack(version) for cut in cuts):
                return _refuse(file, record, "a power cut may have lost its bytes", "check and sync it there")
            if (record and record.is_unmounted) or self._silent.get(file.store) == mark:
                return _refuse(file, record, "it is not known to be synced", "mount that folder again")
            if record and not has_asked:
                has_asked = True
                await self._ask(who, obj, file.store, record.client, version)
            pause = _longer(pause)
            with may_give_up():
                await trio.sleep(pause)
            now = (await self._service.getattr(who, obj)).obj_attributes
            # A later version proves nothing, for it may be what a power cut has left of this one.
            if now is None or now.generation == version | SYNCED:
                break
        return True

    async def _record_of(self, file: fattr3) -> FolderRecord | None:
        with may_give_up():
            return await newest_record(self._core.registers(), file.store, file.extension.volume)

    async def _ask(self, who: Credentials, obj: int, store: bytes, client: str, version: int) -> None:
        """Ask the writer for a sync, unless this client lacks the right."""
        with may_give_up(), suppress(QunfsError):
            await write_wanted_mark(self._core.registers(), store, client, number_of(version))
        with suppress(OperationRefused):
            await self._service.note(who, obj)  # This changes nothing, but recalls the lease of a busy writer.


async def answer_requests(core: QuClient, store: ContentStore, write_back: WriteBack) -> None:
    """Sync a folder whenever another client asks for it, until cancelled."""
    cuts = store.cuts
    pause = _PAUSE_MAX_S
    while True:
        number = cuts.run.number
        if pause == _PAUSE_MAX_S:
            await tick(pause)
        else:
            await trio.sleep(pause)
        pause = _longer(pause)
        # A mount that works alone pays for no polls.  In a folder in doubt, a killed run may have used higher numbers.
        is_busy_alone = cuts.run.number != number and write_back.lease()
        if is_busy_alone or (cuts.run.number == cuts.mark and not cuts.doubts):
            continue
        with suppress(QunfsError):
            wanted = await read_wanted_mark(core.registers(), store.identity)
            cuts.run.pass_number(wanted)
            if cuts.mark < wanted <= cuts.run.number:
                await store.syncing.checkpoint()
                pause = _PAUSE_MIN_S if cuts.mark >= wanted else CHECKPOINT_S  # The disk may be failing.


def _longer(pause: float) -> float:
    return min(_PAUSE_MIN_S + 1.5 * pause, _PAUSE_MAX_S)


def _has_ended_in_protocol_18(record: FolderRecord) -> bool:
    """Return whether such a mount was unmounted.  It lists no cuts, and publishes no mark for its last sync."""
    return record.cuts is None and record.is_unmounted and not record.is_carried


def _refuse(file: fattr3, record: FolderRecord | None, cause: str, remedy: str) -> bool:
    folder = record.described() if record else f"the contents folder with the store id {uuid.UUID(bytes=file.store)}"
    log.error("object %x cannot replace another file: %s in %s; %s", file.fileid, cause, folder, remedy)
    return False
