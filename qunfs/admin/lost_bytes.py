"""This module tells operators which files carry a note of lost bytes (qunfs/objects/notes.py), and what to do.

Only a look at all files finds them.  So fsck and upkeep leave what they have found in ``DIR/run/lost-bytes.json``, and
status asks the replicas only about those files.  The list is not in a register, because every client can read those,
and paths and ids are not for everybody.
"""

import json
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from qunfs.admin.asking import ANSWER_SECONDS_MAX, with_client
from qunfs.admin.credentials import credentials_of
from qunfs.base.paths import creating, give_to_owner, make_folder, read_small, replacing
from qunfs.base.words import counted
from qunfs.cluster import Cluster
from qunfs.driver.client import QuClient
from qunfs.nfs.service import MetadataService
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import is_file
from qunfs.objects.notes import CUT_SHORT
from qunfs.protocol.model.errors import QunfsError
from qunfs.scan.noted import NotedFile

FILES_SHOWN: Final = 10
"""Status and upkeep's log name only so many files."""
_BYTES_MAX: Final = 64 << 20
_WAY_OUT: Final = "write it anew or remove it; to keep what it has: cp -p FILE NEW && mv NEW FILE"
_NO_NAME: Final = "so it cannot be renamed or linked"
_CAUSES: Final[dict[int, tuple[str, str]]] = {
    CUT_SHORT: ("killed-mount", "a mount was killed before it had stored them, so it cannot replace another file"),
    nfsstat3.NFS3ERR_NOSPC: ("no-space", f"the disks were full, {_NO_NAME}"),
    nfsstat3.NFS3ERR_DQUOT: ("quota", f"a quota was used up, {_NO_NAME}"),
}
"""Each status of a note has a word for programs, and a clause for people."""
_OTHER_CAUSE: Final = ("io-error", f"storing them has failed, {_NO_NAME}")


def _cause(file: NotedFile) -> tuple[str, str]:
    return _CAUSES.get(file.loss, _OTHER_CAUSE)


def as_objects(files: Iterable[NotedFile]) -> list[dict[str, str]]:
    """Return the files as ``--json`` has them."""
    return [{"object": f"{one.obj:x}", "path": one.path, "cause": _cause(one)[0], "remedy": _WAY_OUT} for one in files]


def lines(files: Sequence[NotedFile], most: int | None = None) -> Iterator[str]:
    """Yield a line for each file, or for the first few, and then the way out."""
    for one in files[:most]:
        yield f"{one.path} has lost bytes: {_cause(one)[1]}"
    if most is not None and len(files) > most:
        yield f"{counted(len(files) - most, 'more file')} with lost bytes; qunfs fsck lists all"
    if files:
        yield f"if a file has lost bytes, {_WAY_OUT}"


def remember(loaded: Cluster, files: Sequence[NotedFile]) -> None:
    """Replace this machine's list.  A check does not fail because it may not write to the cluster's directory."""
    path = _list_of(loaded)
    with suppress(OSError):
        if not files:
            path.unlink(missing_ok=True)
            return
        make_folder(path.parent)
        with replacing(path) as draft, creating(draft) as file:
            file.write(json.dumps(files).encode())
            give_to_owner(draft)


def remembered(loaded: Cluster) -> list[NotedFile]:
    """Return this machine's list, which is empty if it cannot be read."""
    try:
        rows = json.loads(read_small(_list_of(loaded), _BYTES_MAX))
        return [NotedFile(obj, str(path), int(loss)) for obj, path, loss in rows if type(obj) is int and is_file(obj)]
    except (OSError, ValueError, TypeError, OverflowError, RecursionError):
        return []


def still_noted(loaded: Cluster, client: str | None, files: Sequence[NotedFile]) -> list[NotedFile]:
    """Return those that have a note now, or all if the replicas do not tell in time."""

    async def ask(core: QuClient) -> list[NotedFile]:
        service, who = MetadataService(core, loaded.n, secrets.randbits), credentials_of(loaded.client(client))
        with trio.move_on_after(ANSWER_SECONDS_MAX), suppress(QunfsError):
            present = await service.attributes_of(who, {one.obj for one in files})
            return [one._replace(loss=now.loss) for one in files if (now := present[one.obj]) and now.loss]
        return list(files)

    return with_client(loaded, client, ask)


def _list_of(loaded: Cluster) -> Path:
    return loaded.run_directory / "lost-bytes.json"
