"""Taking a name from a replicated file.  Once it has none, the replicas tell nobody its root.

A program may still use the file then without having it open, by a bind mount or O_PATH, and the kernel does not say so.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from qunfs.fuse_client.binding.interrupts import interruptible, requester
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import is_file
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import OpenFile


class Unlinking:
    """Of a mount; ``has_roots``: whether its contents are replicated."""

    def __init__(self, files: Files, layer: FileLayer, *, has_roots: bool) -> None:
        self._files, self._layer, self._has_roots = files, layer, has_roots

    async def run(self, directory: int, name: bytes, who: Credentials, update: Callable[[], Awaitable[None]]) -> None:
        """Make an update that removes or replaces a name."""
        obj = self._files.names.object_at(directory, name) if self._has_roots else None
        if obj is not None and (file := self._layer.outdated(obj)):
            await self._layer.before_unlink(file, who)
        if obj is None or not self._loses_root(obj):
            await update()
            return
        with self._files.using(obj) as file:
            if self._files.gathering.lease_on(obj):
                await self._layer.before_unlink(file, who)
                await update()
            else:
                await self._just_behind_query(file, who, update)

    def _loses_root(self, obj: int) -> bool:
        if not is_file(obj) or self._files.find(obj) is not None:
            return False
        seen = self._files.cache.newest(obj)
        return seen is None or (seen[0].nlink == 1 and seen[0].store in (REPLICATED, b""))

    async def _just_behind_query(self, file: OpenFile, who: Credentials, update: Callable[[], Awaitable[None]]) -> None:
        """Both take one round trip.  If the update overtakes the query all the same, the file gives ESTALE."""
        thread, failure = requester(), None

        async def ask(task_status: trio.TaskStatus[None]) -> None:
            task_status.started()
            with suppress(QunfsError, OSError), interruptible(thread):
                await self._layer.before_unlink(file, who)

        async with trio.open_nursery() as nursery:
            await nursery.start(ask)
            try:
                await update()
            except Exception as error:
                failure = error
        if failure is not None:
            raise failure
