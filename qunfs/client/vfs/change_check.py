"""Detect which open files other clients have changed, using few round trips.

A *recheck* (``protocol/client/recheck.py``) asks the replicas whether earlier answers still hold.  The mount's polls
of open files use it, and so does the refresh before a file lock is granted.
"""

import contextlib
from collections.abc import Collection

from qunfs.client.vfs.open_file import OpenFile
from qunfs.client.vfs.root_hashes import root_ctime
from qunfs.nfs.calls import parse_answer, query_call
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3
from qunfs.protocol.client.recheck import CachedAnswer
from qunfs.protocol.model.errors import QunfsError


class ChangeCheck:
    """Batched GETATTR polling of many files.  The replicas skip files that are unchanged since the last reply."""

    def __init__(self, service: MetadataService) -> None:
        self._service = service
        self._last_replies: dict[int, CachedAnswer] = {}

    def keep_only(self, objects: Collection[int]) -> None:
        """Discard the cached replies for all objects except ``objects``."""
        self._last_replies = {obj: answer for obj, answer in self._last_replies.items() if obj in objects}

    async def attributes(self, files: list[OpenFile]) -> dict[int, fattr3 | None]:
        """Return the attributes of a batch of files by object id, with None for removed files.

        ``files`` is one batch from ``MetadataService.batches``.  The call never waits for a client that holds a
        write-back delegation.  Files that this check cannot decide are omitted from the result, and need a normal
        GETATTR.
        """
        kept = [
            self._last_replies.get(file.object) or CachedAnswer(query_call(file.opener, "attr.getattr", file.object))
            for file in files
        ]
        with contextlib.suppress(QunfsError):
            kept, doubtful = await self._service.core.recheck(kept)
            self._last_replies |= {reply.obj: reply for reply in kept}
            certain = [reply for reply in kept if reply.obj not in doubtful]
            return {reply.obj: parse_answer(reply.value).attributes(reply.obj) for reply in certain}
        return {}


def may_have_changed(file: OpenFile, attributes: fattr3) -> bool:
    """Return whether the ctime in ``attributes`` is newer than that of the contents cached for the file."""
    return attributes.ctime > (file.known.ctime if file.replicated is None else root_ctime(file) or 0)
