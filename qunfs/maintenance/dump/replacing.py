"""Tell whether a new dump would replace the dump of another file system.

Servers that have lost every trace of their data look like a new cluster.  Then only the old dump shows the loss.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from qunfs.maintenance.dump.lines import EntryLine, InvalidLine, parse_line
from qunfs.maintenance.dump.loading import lines_of
from qunfs.maintenance.scan.walk import SUPERUSER, replies
from qunfs.nfs.calls import query_call
from qunfs.protocol.model.operation import QueryUpdate

_SAMPLE_SIZE: Final = 64


async def is_of_another_file_system(core: QueryUpdate, dump: Path) -> bool:
    """Return whether a file is a dump with objects, and the replicas have never had any of a sample of them.

    Ids are random, and a removed object leaves a tombstone.  So a tree whose files have all been replaced still counts
    as the same.
    """
    sample = list(islice(_objects_in(dump), _SAMPLE_SIZE))
    if not sample:
        return False
    present = await replies(core, [query_call(SUPERUSER, "attr.getattr", obj) for obj in sample])
    if any(reply is not None and reply.ok for reply in present):
        return False
    removed = await replies(core, [query_call(SUPERUSER, "attr.removed", obj) for obj in sample])
    return not any(reply is not None and reply.result is True for reply in removed)


def _objects_in(dump: Path) -> Iterator[int]:
    """Yield the ids of a dump's entries, up to the first line that is not valid."""
    with suppress(OSError, InvalidLine):
        if not dump.is_file():  # Reading a pipe would take its data, or wait.
            return
        with dump.open("rb") as file:
            for line in map(parse_line, lines_of(file)):
                if isinstance(line, EntryLine):
                    yield line.obj
