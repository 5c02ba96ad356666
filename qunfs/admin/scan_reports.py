"""Report scan results: clients that leave unfinished updates on unused object ids, and data loss.

Only a scan of all files finds those that have lost bytes.  fsck and upkeep therefore save their list in
``DIR/run/lost-bytes.json``, and status queries the replicas about those files alone.  Storing the list in a shared
register on the replicas would disclose the paths to every client.
"""

import os
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from qunfs.admin.health.status_queries import ANSWER_SECONDS_MAX, with_client
from qunfs.base import records
from qunfs.base.formatting import counted, quoted
from qunfs.base.paths import make_folder, read_small
from qunfs.base.steps import Do, Step, note
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster import Cluster, keys
from qunfs.cluster.credentials import credentials_of
from qunfs.cluster.model import FIRST_KEY
from qunfs.maintenance.scan.data_loss import FileWithDataLoss
from qunfs.nfs.service import MetadataService
from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import is_file
from qunfs.objects.writer_notes import CUT_SHORT
from qunfs.protocol.model.errors import QunfsError

if TYPE_CHECKING:
    from qunfs.admin.health.replicas import ClusterStatus


FILES_SHOWN: Final = 10
"""Maximum number of files with data loss that ``qunfs status`` and upkeep's log list by name."""
_BYTES_MAX: Final = 64 << 20
_REMEDY: Final = "rewrite or remove it; to keep the remaining data: cp -p FILE NEW && mv NEW FILE"
_NO_NAME: Final = "so it cannot be renamed or linked"
_CAUSES: Final[dict[int, tuple[str, str]]] = {
    CUT_SHORT: ("killed-mount", "a mount was killed before it had stored them, so it cannot replace another file"),
    nfsstat3.NFS3ERR_NOSPC: ("no-space", f"the disks were full, {_NO_NAME}"),
    nfsstat3.NFS3ERR_DQUOT: ("quota", f"a quota was used up, {_NO_NAME}"),
}
"""Map from the status code of a data loss to its keyword in JSON and its explanation for users."""
_OTHER_CAUSE: Final = ("io-error", f"storing them has failed, {_NO_NAME}")


def abandoned_record_objects(
    cluster: Cluster, abandoned_records: Mapping[int, int]
) -> list[dict[str, int | str | None]]:
    """Return, in ``--json`` form, on how many objects each client has abandoned updates.  Removed ones have no name."""
    names = {client.index: client.name for client in cluster.clients}
    return [
        {"client": index, "name": names.get(index), "objects": count}
        for index, count in _without_resize_keys(abandoned_records)
    ]


def _without_resize_keys(abandoned_records: Mapping[int, int]) -> list[tuple[int, int]]:
    """Return (client index, count) pairs, except for the temporary clients of a resize.

    A resize also copies removed objects, and those copies look like abandoned updates.
    """
    return [(index, count) for index, count in abandoned_records.items() if index < FIRST_KEY]


def abandoned_record_lines(cluster: Cluster, abandoned_records: Mapping[int, int]) -> list[str]:
    """Return a report line for each client that has left unfinished updates on unused objects."""
    names = {client.index: client.name for client in cluster.clients}
    lines = []
    for index, count in _without_resize_keys(abandoned_records):
        left = f"has abandoned records on at least {counted(count, 'object')}"
        if index in names:
            lines.append(f"client {names[index]} {left}; a few are normal after crashes, else: qunfs client remove")
        else:
            lines.append(f"client number {index}, which was removed, {left}")
    return lines


def abandoning(status: ClusterStatus, now_ns: int) -> dict[int, int]:
    """Return the clients that, according to b+1 replicas, have recently abandoned updates on many unused object ids.

    Each client index maps to the highest count that b+1 replicas confirm.
    """
    reports: dict[int, dict[int, int]] = {client.index: {} for client in status.cluster.clients}
    for reporter, one in status.replicas.items():
        for client, objects, until in one.abandoned_records:
            if client in reports and until > now_ns:
                reports[client][reporter] = objects
    return {client: count for client, counts in reports.items() if (count := status.highest(counts))}


def abandoning_lines(
    cluster: Cluster, abandoned_records: Mapping[int, int], steps_text: Callable[..., str]
) -> list[str]:
    """Return two report lines for each client that abandons updates on many object ids: problem and remedy."""
    lines = []
    for one in abandoned_record_objects(cluster, abandoned_records):
        remove = Step(Do.REMOVE_CLIENT, "or:", argument=quoted(str(one["name"])), joint=", ")
        lines.append(f"client {one['name']} has abandoned {one['objects']:,} unused ids; replicas limit that")
        lines.append(f"  {steps_text(note('fix the program that uses this name'), remove)}")
    return lines


def _cause(file: FileWithDataLoss) -> tuple[str, str]:
    return _CAUSES.get(file.loss, _OTHER_CAUSE)


def as_objects(files: Iterable[FileWithDataLoss]) -> list[dict[str, str]]:
    """Return the files that have lost bytes in ``--json`` form."""
    return [{"object": f"{one.obj:x}", "path": one.path, "cause": _cause(one)[0], "remedy": _REMEDY} for one in files]


def lines(files: Sequence[FileWithDataLoss], most: int | None = None) -> Iterator[str]:
    """Yield a line for each file that has lost bytes, up to ``most`` files, and then the remedy."""
    for one in files[:most]:
        yield f"{one.path} has lost bytes: {_cause(one)[1]}"
    if most is not None and len(files) > most:
        yield f"{counted(len(files) - most, 'more file')} with lost bytes; qunfs fsck lists all"
    if files:
        yield f"if a file has lost bytes, {_REMEDY}"


def remember(cluster: Cluster, files: Sequence[FileWithDataLoss]) -> None:
    """Save this machine's list of files that have lost bytes.  Write errors are ignored, so that they fail no check."""
    path = _list_path(cluster)
    with suppress(OSError):
        if not files:
            path.unlink(missing_ok=True)
            return
        make_folder(path.parent)
        keys.replace(path, records.save(files), writer=os.urandom(4).hex())


def remembered(cluster: Cluster) -> list[FileWithDataLoss]:
    """Return the saved list of files that have lost bytes, or an empty list if it cannot be read."""
    try:
        files = records.load(list[FileWithDataLoss], read_small(_list_path(cluster), _BYTES_MAX))
    except OSError, records.BadRecord:
        return []
    return [file for file in files if is_file(file.obj)]


def still_noted(cluster: Cluster, client: str | None, files: Sequence[FileWithDataLoss]) -> list[FileWithDataLoss]:
    """Return the files that are still marked as having lost bytes, or all if the replicas do not reply in time."""

    async def ask(core: QuClient) -> list[FileWithDataLoss]:
        service = MetadataService(core, cluster.n, secrets.randbits)
        who = credentials_of(cluster.client(client))
        with move_on_if_stalled(ANSWER_SECONDS_MAX), suppress(QunfsError):
            present = await service.attributes_of(who, {one.obj for one in files})
            marked = []
            for file in files:
                attributes = present[file.obj]
                if attributes and attributes.loss:
                    marked.append(file._replace(loss=attributes.loss))
            return marked
        return list(files)

    return with_client(cluster, client, ask)


def _list_path(cluster: Cluster) -> Path:
    return cluster.run_directory / "lost-bytes.json"
