"""Read the objects of user-defined types for a dump, and load them from one.

The code calls them *own* objects.  Programs define their types through :mod:`qunfs.api`.

A dump has their rows as they are stored, and ``load.own`` writes them back without the type's code.  That bypasses the
type's methods, so replicas limit it:

* They admit it only while their cluster.toml has ``loads_objects``, which no client can set.  A dump is not signed, so
  nothing else tells a load from an admin client's forgery.  ``qunfs load`` sets it before the first object, and removes
  it at the end.
* Only the superuser may call it, and only while ``load.begin`` has hidden the root directory, which must have been
  empty.
* It changes no object that has a state, unless that is partly loaded.  It reports the others whose rows differ.
* The type's methods fail on a partly loaded object.

If a salvage finds rival versions of such an object, it takes one and reports the object.  No method would have made a
merged state.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from qunfs.maintenance.dump.lines import ObjectLine
from qunfs.maintenance.mirror.incremental_copy import ObjectPage
from qunfs.maintenance.mirror.namespace import Mirror
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.calls import parse_answer
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.ids import DIRECTORY_TYPE, ROOT
from qunfs.objects.own_object_loading import LOAD_OWN
from qunfs.objects.own_type_ids import OWN_TYPE, is_own
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.change_feed_pages import ID_BYTES
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import WHOLE_DUMPS
from qunfs.protocol.model.quorum import QuorumSystem

_SCHEMA: Final = "CREATE TABLE own (id BLOB, key BLOB, value BLOB, PRIMARY KEY (id, key)) WITHOUT ROWID"
_DELETE_PAGE: Final = "DELETE FROM own WHERE id = ?1 AND key >= ?2 AND (?3 IS NULL OR key < ?3)"
_OBJECTS_TOGETHER: Final = DEFAULT_LIMITS.objects_per_operation_max - 1
"""The root directory is an object of each update too."""
_BATCH_BYTES: Final = DEFAULT_LIMITS.argument_bytes_max - 256


class MirrorWithOwnObjects(Mirror):
    """A temporary mirror that also copies user-defined objects, so that they are consistent with the files."""

    def __init__(self, quorums: QuorumSystem, show: Callable[[str], None]) -> None:
        super().__init__(quorums, show)
        self._db.execute(_SCHEMA)
        self.torn: set[int] = set()
        """The user-defined objects whose copied rows are of several versions, because they kept changing."""

    def own_rows(self) -> Iterator[tuple[int, bytes, bytes]]:
        """Yield the id, key and value of each row of a user-defined object, in that order."""
        for prefix, key, value in self._db.execute("SELECT * FROM own ORDER BY id, key"):
            yield int.from_bytes(prefix), key, value

    def _is_wanted(self, obj: int) -> bool:
        return is_own(obj) or super()._is_wanted(obj)

    async def _write(self, pages: Sequence[ObjectPage]) -> None:
        await super()._write([page for page in pages if not is_own(page.obj)])
        for page in pages:
            if is_own(page.obj):
                self._write_own(page)

    def _write_own(self, page: ObjectPage) -> None:
        prefix = page.obj.to_bytes(ID_BYTES)
        self.torn.add(page.obj)
        self._db.execute(_DELETE_PAGE, (prefix, page.start[0], page.stop and page.stop[0]))
        self._db.executemany("REPLACE INTO own VALUES (?, ?, ?)", [(prefix, key, row) for key, _, row in page.chunks])

    async def _record(self, copied: Sequence[tuple[int, bytes]]) -> None:
        await super()._record(copied)
        self.torn.difference_update(obj for obj, _ in copied)

    def _clear(self) -> None:
        super()._clear()
        self._db.execute("DELETE FROM own")
        self.torn.clear()


async def load_own_objects(core: QueryUpdate, lines: Iterable[ObjectLine]) -> set[int]:
    """Store objects while the root directory is hidden.  Return the ids of those that exist with another state."""
    kept: set[int] = set()
    for batch in _batches(lines):
        named = ((ROOT, DIRECTORY_TYPE), *((line.obj, OWN_TYPE) for line in batch))
        argument = pack(([tuple(line) for line in batch],))
        call = Call(LOAD_OWN, named, argument, SUPERUSER, home=ROOT, version=WHOLE_DUMPS)
        try:
            reply = parse_answer(await core.update(call))
        except OperationRefused as error:
            if type(error) is not OperationRefused:  # Its subclasses know their cause.
                raise
            raise LocalError(f"{error}: run qunfs accept at each server, and then this again") from error
        if not reply.ok:
            raise LocalError(f"replicas refuse the objects of your own types: {reply.status.name}")
        kept.update(reply.result)
    return kept


def _batches(lines: Iterable[ObjectLine]) -> Iterator[list[ObjectLine]]:
    """Yield lists of lines that fit into one update, each line of another object."""
    batch: list[ObjectLine] = []
    size = 0
    for line in lines:
        line_bytes = len(pack(tuple(line)))
        is_full = len(batch) == _OBJECTS_TOGETHER or size + line_bytes > _BATCH_BYTES
        if batch and (is_full or any(one.obj == line.obj for one in batch)):
            yield batch
            batch = []
            size = 0
        batch.append(line)
        size += line_bytes
    if batch:
        yield batch
