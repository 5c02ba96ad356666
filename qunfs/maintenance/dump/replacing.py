"""Check whether a new dump would replace a better one, or that of another file system.

Servers that have lost every trace of their data look like a new cluster.  Then only the old dump shows the loss.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.maintenance.dump.lines import EntryLine, InvalidLine, Line, ObjectLine, RegisterLine, TrailerLine, parse_line
from qunfs.maintenance.dump.loading import lines_of
from qunfs.maintenance.dump.writing import DumpStats
from qunfs.maintenance.scan.walk import SUPERUSER, replies
from qunfs.nfs.calls import query_call
from qunfs.nfs.query_update import QueryUpdate

_SAMPLE_SIZE: Final = 64
_TRAILER_BYTES_MAX: Final = 1024


async def is_of_another_file_system(core: QueryUpdate, dump: Path) -> bool:
    """Return whether a file is a dump with objects, and the replicas have never had any of a sample of them.

    Ids are random, and a removed object leaves a tombstone.  So a tree whose files have all been replaced still counts
    as the same.
    """
    sample = list(islice((line.obj for line in _lines_in(dump) if isinstance(line, EntryLine)), _SAMPLE_SIZE))
    if not sample:
        return False
    present = await replies(core, [query_call(SUPERUSER, "attr.getattr", obj) for obj in sample])
    if any(reply is not None and reply.ok for reply in present):
        return False
    removed = await replies(core, [query_call(SUPERUSER, "attr.removed", obj) for obj in sample])
    return not any(reply is not None and reply.result is True for reply in removed)


def lacks_api_data_of(new: DumpStats, dump: Path) -> bool:
    """Return whether a file is a dump with registers or user-defined objects, of which the new one has none.

    Neither can be removed.  They are all that tells a cluster without files from a new one.
    """
    for line in _lines_in(dump):
        if isinstance(line, EntryLine):  # The tree comes last.
            break
        if isinstance(line, ObjectLine) and not new.own_objects:
            return True
        if isinstance(line, RegisterLine) and line.is_of_program and not new.registers:
            return True
    return False


def is_better_than_salvaged(dump: Path, salvaged: DumpStats) -> bool:
    """Return whether a file is a consistent dump, and the salvaged one is uncertain or has lost all its names."""
    with suppress(OSError, InvalidLine):
        if not lookups.is_file(dump):
            return False
        with dump.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - _TRAILER_BYTES_MAX))
            end = parse_line(file.read().rstrip().rpartition(b"\n")[2])
        if isinstance(end, TrailerLine) and end.moment:
            return not salvaged.is_consistent or salvaged.has_flaws or (end.names > 0 and salvaged.names == 0)
    return False


def _lines_in(dump: Path) -> Iterator[Line]:
    """Yield a dump's lines, up to the first that is not valid."""
    with suppress(OSError, InvalidLine):
        if lookups.is_file(dump):  # Reading a pipe would take its data, or wait.
            with dump.open("rb") as file:
                yield from map(parse_line, lines_of(file))
