"""Report what scans find: clients that abandon objects ("litter"), and files that have lost bytes.

Only a scan of all files finds lost bytes.  fsck and upkeep therefore save their list in ``DIR/run/lost-bytes.json``,
and status asks the replicas about those files alone.  A register would disclose the paths to every client.
"""

import json
import secrets
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from qunfs.base.paths import creating, give_to_owner, make_folder, read_small, replacing
from qunfs.base.words import counted
from qunfs.cluster import Cluster
from qunfs.cluster.credentials import credentials_of
from qunfs.cluster.model import FIRST_KEY
from qunfs.driver.client import QuClient
from qunfs.health.asking import ANSWER_SECONDS_MAX, with_client
from qunfs.nfs.service import MetadataService
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import is_file
from qunfs.objects.notes import CUT_SHORT
from qunfs.protocol.model.errors import QunfsError
from qunfs.scan.noted import NotedFile

if TYPE_CHECKING:
    from qunfs.health.replicas import ClusterStatus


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


def litter_objects(loaded: Cluster, litter: Mapping[int, int]) -> list[dict[str, int | str | None]]:
    """Return the litter as ``--json`` has it.  A client that was removed has no name."""
    names = {client.index: client.name for client in loaded.clients}
    return [{"client": index, "name": names.get(index), "objects": count} for index, count in _blamed(litter)]


def _blamed(litter: Mapping[int, int]) -> list[tuple[int, int]]:
    """Leave out the keys of a resize.  Their copies of removed objects look like objects that never held anything."""
    return [(index, count) for index, count in litter.items() if index < FIRST_KEY]


def litter_lines(loaded: Cluster, litter: Mapping[int, int]) -> list[str]:
    """Return a line for each client that has littered."""
    names, lines = {client.index: client.name for client in loaded.clients}, []
    for index, count in _blamed(litter):
        left = f"has left at least {counted(count, 'object')} unfinished or useless"
        if index in names:
            lines.append(f"client {names[index]} {left}; crashes and contention leave some, else: qunfs client remove")
        else:
            lines.append(f"client number {index}, which was removed, {left}")
    return lines


def littering(status: "ClusterStatus", now_ns: int) -> dict[int, int]:
    """Return the clients that b+1 replicas say have littered much of late, each with the count that so many have
    reached.
    """
    told: dict[int, dict[int, int]] = {client.index: {} for client in status.cluster.clients}
    for teller, one in status.replicas.items():
        for client, objects, until in one.litter:
            if client in told and until > now_ns:
                told[client][teller] = objects
    return {client: count for client, counts in told.items() if (count := status.highest(counts))}


def littering_lines(loaded: Cluster, litter: Mapping[int, int]) -> list[str]:
    """Return two lines for each such client: what it does, and the remedy."""
    lines = []
    for one in litter_objects(loaded, litter):
        remove = shlex.join(["qunfs", "client", "remove", str(loaded.directory), str(one["name"])])
        lines.append(f"client {one['name']} has littered {one['objects']:,} unused ids; replicas limit that")
        lines.append(f"  fix the program that uses this name, or: {remove}")
    return lines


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
