"""Find out in few round trips which open files other clients have changed."""

import contextlib
from collections.abc import Collection

from qunfs.nfs.calls import parse_answer, query_call
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3
from qunfs.protocol.client.recheck import KeptAnswer
from qunfs.protocol.model.errors import QunfsError
from qunfs.vfs.open_file import OpenFile
from qunfs.vfs.roots import root_ctime


class ChangeCheck:
    """Repeated GETATTRs of many files.  The replicas skip each file that still has the version of the last reply."""

    def __init__(self, service: MetadataService) -> None:
        self._service = service
        self._kept: dict[int, KeptAnswer] = {}

    def keep_only(self, objects: Collection[int]) -> None:
        """Forget the last replies for all other objects."""
        self._kept = {obj: answer for obj, answer in self._kept.items() if obj in objects}

    async def attributes(self, files: list[OpenFile]) -> dict[int, fattr3 | None]:
        """Return the attributes of one of ``MetadataService.batches``, with None for removed files.

        This never waits for a write-back holder.  It leaves out the files that need an ordinary query.
        """
        if recheck := getattr(self._service.core, "recheck", None):
            kept = [
                self._kept.get(file.object) or KeptAnswer(query_call(file.opener, "attr.getattr", file.object))
                for file in files
            ]
            with contextlib.suppress(QunfsError):
                kept, doubtful = await recheck(kept)
                self._kept |= {one.obj: one for one in kept}
                return {one.obj: parse_answer(one.value).attributes(one.obj) for one in kept if one.obj not in doubtful}
        return {}


def may_have_changed(file: OpenFile, attributes: fattr3) -> bool:
    """Return whether attributes may belong to newer contents than those that are known here."""
    return attributes.ctime > (file.known.ctime if file.replicated is None else root_ctime(file) or 0)
