"""Commit the files of a contents folder that a crash or a restore has left different from their attributes.

An open does that for one file.  But until it is done for all, other clients see old attributes, and every stat(2) here
has to read a header.  So a mount or NFS server goes through a folder that is *in doubt* (power_cuts.py) in the
background.

The doubt ends when that pass has committed all files that differ, flagged those that have survived a power cut as
synced, and found none unusable.
"""

import logging
from contextlib import suppress
from itertools import batched
from typing import Final

import trio

from qunfs.client.vfs.commits import ContentsBackend
from qunfs.client.vfs.content_states import UNCOMMITTED, ContentState, compare
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.content_versions import number_of
from qunfs.client.vfs.errors import FAILURES, GONE, StatusError
from qunfs.client.vfs.files import FileTable
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3

log = logging.getLogger(__name__)

AGAIN_S: Final = 3600.0
"""Seconds between two passes over a folder that stays in doubt."""
_PAUSE_RATIO: Final = 2
"""Ratio of pause time to working time, which leaves most of the disk and the processor to programs."""
_PAUSE_MAX_S: Final = 1.0
_LISTED_TOGETHER: Final = 4096


class Recovery:
    """The recovery of one contents folder."""

    def __init__(
        self, service: MetadataService, store: ContentStore, files: FileTable, backend: ContentsBackend
    ) -> None:
        self._service = service
        self.store: Final = store
        self._files = files
        self._backend = backend

    async def run_regularly(self) -> None:
        """Call :meth:`run` whenever the folder is in doubt, until cancelled."""
        while True:
            try:
                if self.store.cuts.doubts:
                    await self.run()
            except FAILURES as error:
                log.warning("%s cannot be compared with the replicas now: %s", self.store.folder, error)
            await trio.sleep(AGAIN_S)

    async def run(self) -> None:
        """Commit every file that needs it, and end the doubt if that has worked.  Raises any of ``FAILURES``."""
        doubts = self.store.cuts.doubts
        listing = batched(self.store.objects(), _LISTED_TOGETHER, strict=False)
        while objects := await trio.to_thread.run_sync(next, listing, None):
            for batch in self._service.batches(objects):
                began = trio.current_time()
                found = await self._service.attributes_of(self._service.ids.own(), batch)
                files = list(filter(self.store.holds, filter(None, found.values())))
                for attributes in files:  # The next mark must cover the last versions of a killed run.
                    self.store.cuts.run.pass_number(number_of(attributes.generation))
                states = await trio.to_thread.run_sync(list, map(self._state_of, files))
                for attributes, state in zip(files, states, strict=True):
                    if state in (None, ContentState.DAMAGED, ContentState.OUTDATED):
                        self.store.cuts.doubt()  # The user may yet restore a file that is ahead.
                    elif state in UNCOMMITTED or self._lacks_flag(attributes):
                        await self.commit(attributes.fileid)
                await trio.sleep(min(_PAUSE_MAX_S, _PAUSE_RATIO * (trio.current_time() - began)))
        await self._files.write_back.flush()
        if self.store.cuts.doubts == doubts:
            self.store.cuts.end_doubt()

    def _state_of(self, attributes: fattr3) -> ContentState | None:
        """Return a file's state, or None if it cannot be read.  One that is in use may change meanwhile."""
        with suppress(OSError), self.store.opened(attributes.fileid) as contents:
            return compare(self.store, attributes, contents)[0]
        return None

    def _lacks_flag(self, attributes: fattr3) -> bool:
        """Return whether a past power cut would still excuse the loss of a file's bytes."""
        return attributes.size > 0 and self.store.cuts.excuses_missing(attributes.generation)

    async def commit(self, obj: int) -> bool:
        """Reconcile one file as an open does, and return whether it is committed.  A failure keeps the doubt."""
        with self._files.using(obj) as file:
            try:
                if not file.local.loaded:
                    await self._backend.fetch(file, self._service.ids.own())
                    await self._backend.load(file)
                if self._lacks_flag(file.known):  # Record that it has survived.
                    await self._backend.commit(file, durable=True)
            except (StatusError, OSError) as error:
                if not (isinstance(error, StatusError) and error.status in GONE):
                    self.store.cuts.doubt()
                return False
            if self._lacks_flag(file.known) and not file.removed:  # The protocol or the client's rights forbid it.
                self.store.cuts.doubt()
            return not file.dirty

    async def drop_if_taken_over(self, obj: int) -> bool:
        """Delete a content file if another store has replaced it, and nothing here uses it.  Return whether it did.

        A program may take the file back during the query.  The pin makes ``file.known`` show that.
        """
        with self._files.using(obj) as file, suppress(StatusError):
            await self._backend.fetch(file, self._service.ids.own())
            is_in_use = file.users > 1 or self._files.write_back.is_unsent(obj)
            with self.store.opened(obj) as contents:
                version = contents.header.version if contents and contents.header else 0
            # The replicas may have been set back to before this folder took the file over.
            is_newer = number_of(version) > number_of(file.known.generation)
            if not (is_in_use or is_newer or self.store.holds(file.known)):
                self.store.discard(obj)
                return True
        return False
