"""Garbage collection of a contents folder: delete the data of files that other clients have removed.

Each mount or NFS server does this for its own contents folder.  As with blocks, one run marks a file, and a run after
the grace period deletes it.  ``FOLDER/garbage`` has one line per mark, with the file's id and the time.  The mtime of
that file is the end of the last run.
"""

import logging
import math
import os
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from qunfs.client.driver.client import QuClient
from qunfs.client.vfs import store_ownership
from qunfs.client.vfs.content_index import object_of
from qunfs.cluster import keys
from qunfs.maintenance.scan.walk import replies
from qunfs.maintenance.upkeep.schedule import minute_or
from qunfs.nfs.calls import query_call
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials

log = logging.getLogger("qunfs.mount")

MARKS: Final = "garbage"
_MARKS_MAX: Final = 200_000
"""Maximum number of files marked as garbage, which take about 20 MB during a run.  Others wait for a later run."""
_BATCH_SIZE: Final = 64
_PAUSE_RATIO: Final = 4
"""Ratio of pause time to working time, which throttles a run."""


async def keep_clean(core: QuClient, folder: Path) -> None:
    """Run :func:`collect` every ``gc_every`` until cancelled.  Log failures and continue."""
    failed = 0.0
    while True:
        times, shown = core.cluster.times, await trio.Path(folder).resolve()
        try:
            # The clock may have been set back.
            is_due = abs(time.time() - max(failed, _last_run_end(folder))) >= times.gc_every_s
            if is_due and (deleted := await collect(core, folder, times.gc_grace_s)):
                log.info("%s: deleted the contents of %d files that others have removed", shown, deleted)
        except* (QunfsError, OSError) as errors:
            failed = time.time()
            log.warning(
                "%s: cannot delete the contents of files that others have removed: %s", shown, errors.exceptions[0]
            )
        await trio.sleep(minute_or(times.gc_every_s))


def _last_run_end(folder: Path) -> float:
    """Return when the last collection ended, or if none has run, the mtime of the file naming the folder's cluster."""
    try:
        return (folder / MARKS).stat().st_mtime
    except FileNotFoundError:
        return (folder / store_ownership.NAME).stat().st_mtime


async def collect(core: QuClient, folder: Path, grace_s: float) -> int:
    """Mark and delete garbage, and return the number of files deleted.  May raise OSError or QunfsError.

    The contents of a file that the replicas never had are kept, because they are all that is left if the file's
    creation was lost.
    """
    old, new = await trio.to_thread.run_sync(_read_marks, folder), dict[int, int]()
    who, deleted = Credentials(os.getuid(), os.getgid()), 0
    for last_byte in range(256):
        files = await trio.to_thread.run_sync(_files_in, folder / "data" / f"{last_byte:02x}")
        for start in range(0, len(files), _BATCH_SIZE):
            batch, began = files[start : start + _BATCH_SIZE], trio.current_time()
            answers = await replies(core, [query_call(who, "attr.removed", obj) for obj, _ in batch])
            for (obj, path), reply in zip(batch, answers, strict=True):
                if reply is None or reply.result is not True:
                    continue
                if time.time() - old.get(obj, math.inf) > grace_s:
                    await trio.Path(path).unlink(missing_ok=True)
                    deleted += 1
                elif obj in old or len(new) < _MARKS_MAX:
                    now = math.ceil(time.time())
                    new[obj] = min(now, old.get(obj, now))  # A clock that was ahead may have dated the mark.
            await trio.sleep(min(1.0, _PAUSE_RATIO * (trio.current_time() - began)))
    await trio.to_thread.run_sync(_write_marks, folder, new)
    return deleted


def _files_in(directory: Path) -> list[tuple[int, str]]:
    with suppress(FileNotFoundError), os.scandir(directory) as entries:
        return [(obj, entry.path) for entry in entries if (obj := object_of(directory.name, entry.name))]
    return []


def _read_marks(folder: Path) -> dict[int, int]:
    with suppress(FileNotFoundError), (folder / MARKS).open("rb") as lines:
        marks = (re.fullmatch(rb"([0-9a-f]{16}) ([0-9]{1,12})\n", line) for line in lines)
        return {int(mark[1], 16): int(mark[2]) for mark in marks if mark}
    return {}


def _write_marks(folder: Path, marks: dict[int, int]) -> None:
    keys.replace(folder / MARKS, "".join(f"{obj:016x} {at}\n" for obj, at in marks.items()), 0o600)
