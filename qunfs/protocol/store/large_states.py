"""States that lie in the rows apart from their object's others: those too large to be held in memory when they come.

Such a state is *built* in an area of its own, a piece at a time, and becomes a version when it is whole.  From then on
its object has two *grounds*: states that lie there as they are, and the versions that are known by their changes from
one of them.  The object stands on the ground of its head; to move from one to another costs nothing.

    "s" number key         value in a state that was built
    "g" id                 the area an object stands on, then area, root and state of its other grounds
    "d" area               nobody needs it: it is being built, or given up

What a crash leaves half-built is such an area, and goes away by and by.
"""

import struct
from collections.abc import Iterable
from itertools import islice
from typing import Final

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import LT_BYTES, LogicalTimestamp, unpack_timestamp
from qunfs.protocol.store.interface import Building, Rows, end_of
from qunfs.protocol.store.version_tree import Version

Row = tuple[bytes, bytes | None]
"""Key and value; None where it goes away."""

AREA_BYTES: Final = 9
_AREA: Final = struct.Struct(">cQ")
_BUILT: Final = b"s"
_GROUNDS: Final = b"g"
_USELESS: Final = b"d"
_GROUND_BYTES: Final = AREA_BYTES + 2 * LT_BYTES
_PENDING_BYTES: Final = 4 << 20
"""So much of what is built is written at a time."""
_CLEARED_ROWS: Final = 2_048
"""So many rows of useless areas go away with each checkpoint, and twice as many as are written there."""


class Ground:
    """A ground that its object does not stand on; the state of version ``at`` lies there, with ``rows`` over it."""

    __slots__ = ("at", "keys", "prefix", "root", "rows")

    def __init__(
        self, prefix: bytes, root: Version, at: Version, rows: dict[bytes, bytes | None], keys: list[bytes]
    ) -> None:
        self.prefix, self.root, self.at, self.rows, self.keys = prefix, root, at, rows, keys


class Areas:
    """All areas that are being built or given up."""

    def __init__(self, rows: Rows) -> None:
        self._building: dict[bytes, Building] = {}
        self._useless = {key[1:]: True for key, _ in rows.scan(_USELESS, end_of(_USELESS))}
        """Those to be cleared, and whether the rows say so."""
        used = [*self._useless]
        for _, packed in rows.scan(_GROUNDS, end_of(_GROUNDS)):
            used += _areas_in(packed)
        self._last = max([_AREA.unpack(area)[1] for area in used if area[:1] == _BUILT], default=0)
        self.pending = 0
        """How many bytes have not been written yet."""
        self._finished: list[bytes] = []
        self.urgent = False
        """Whether something has to be written that the log does not say."""

    def begin(self, rows: dict[bytes, bytes | None], obj: int = 0) -> Building:
        """Build a state of an object, beginning with some rows."""
        self._last += 1
        building = Building(_AREA.pack(_BUILT, self._last), rows, obj)
        self._building[building.prefix] = building
        return building

    def extend(self, building: Building, rows: Iterable[Row]) -> None:
        """Add rows, None where one of those that were there goes away."""
        for key, value in rows:
            building.rows[key] = value
            self.pending += len(key) + len(value or b"")
        self.urgent |= self.pending >= _PENDING_BYTES

    def finish(self, building: Building) -> None:
        """It belongs to a version from now on."""
        del self._building[building.prefix]
        self._finished.append(building.prefix)
        self.urgent = True

    def give_up(self, prefix: bytes) -> None:
        """Nobody needs an area any more."""
        self._building.pop(prefix, None)
        if prefix in self._finished:
            self._finished.remove(prefix)
        self._useless.setdefault(prefix, False)

    def give_up_all(self, obj: int, grounds: bytes | None) -> None:
        """Nobody needs what is being built for an object any more, nor the areas that its stored grounds name."""
        areas = [building.prefix for building in self._building.values() if building.obj == obj]
        if grounds is not None:
            areas += _areas_in(grounds)
        for area in areas:
            if len(area) == AREA_BYTES and area[:1] == _BUILT:  # the row may be damaged
                self.give_up(area)

    def has_useless(self) -> bool:
        """Whether there is something to clear away."""
        return len(self._useless) > 0

    def take_rows(self, rows: Rows, others: int) -> list[Row]:
        """What is to be written of it, beside so many other rows."""
        taken: list[Row] = [(_USELESS + prefix, None) for prefix in self._finished]
        for building in self._building.values():
            taken.append((_USELESS + building.prefix, b""))
            taken += [(building.prefix + key, value) for key, value in building.rows.items()]
            building.rows.clear()
        most = max(_CLEARED_ROWS, 2 * (len(taken) + others))
        for prefix, is_said in list(self._useless.items()):
            there = [key for key, _ in islice(rows.scan(prefix, end_of(prefix)), most)]
            taken += [(key, None) for key in there]
            most -= len(there)
            if most > 0:
                del self._useless[prefix]
                taken.append((_USELESS + prefix, None))
            elif not is_said:
                self._useless[prefix] = True
                taken.append((_USELESS + prefix, b""))
        self._finished.clear()
        self.pending, self.urgent = 0, False
        return taken


def grounds_key(obj: int) -> bytes:
    """Where an object with other grounds than its own area has them."""
    return _AREA.pack(_GROUNDS, obj)


def pack_grounds(prefix: bytes, apart: Iterable[Ground]) -> bytes:
    """The area that an object stands on, and its other grounds."""
    return b"".join([prefix, *[part for g in apart for part in (g.prefix, g.root.wire, g.at.wire)]])


def unpack_grounds(packed: bytes) -> list[tuple[bytes, LogicalTimestamp, LogicalTimestamp]]:
    """Area, root and state of the other grounds.  Raises MalformedMessage."""
    if len(packed) < AREA_BYTES or (len(packed) - AREA_BYTES) % _GROUND_BYTES:
        raise MalformedMessage("no whole list of grounds")
    return [
        (
            packed[at : at + AREA_BYTES],
            unpack_timestamp(packed, at + AREA_BYTES),
            unpack_timestamp(packed, at + AREA_BYTES + LT_BYTES),
        )
        for at in _places(packed)
    ]


def _areas_in(packed: bytes) -> list[bytes]:
    return [packed[:AREA_BYTES], *[packed[at : at + AREA_BYTES] for at in _places(packed)]]


def _places(packed: bytes) -> range:
    return range(AREA_BYTES, len(packed), _GROUND_BYTES)
