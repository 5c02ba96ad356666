"""Asking the kernel what it has of the tree, and making it let go."""

from collections.abc import Callable
from typing import Final

import pyfuse3
import trio

from qunfs.fuse_client.binding.notifications import can_expire, drop_name, expire_name, to_kernel
from qunfs.fuse_client.places import Place, Places
from qunfs.objects.ids import ROOT
from qunfs.vfs.name_cache import NameCache

DROP_S: Final = 1.0
"""How long to wait for the kernel to drop a name.  It needs a lock that the waiting program itself may hold."""
_NAMES_AT_ONCE: Final = 28
"""So many of the longest fit into a message to the notifier."""
_CAN_EXPIRE: Final = can_expire()


class Dentries:
    """Of a mount whose top directory is ``top``."""

    def __init__(self, places: Places, names: NameCache, top: int = ROOT) -> None:
        self._places, self._names, self._top = places, names, top
        self._expiring = trio.Lock()

    def _inode(self, obj: int) -> int:
        return ROOT if obj == self._top else obj

    def void(self, obj: int) -> bool:
        """Have the kernel ask for attributes again before it uses them; whether it knows the object at all."""
        try:
            pyfuse3.invalidate_inode(self._inode(obj), attr_only=True)
        except OSError:
            return False
        return True

    def doubt(self, obj: int) -> None:
        """Nobody knows what an update of this mount has done to an object."""
        self._places.may_have_changed(obj)
        self.void(obj)

    def take(self, directory: int, name: bytes, obj: int | None) -> bool:
        """A LOOKUP is going to fail: whether the kernel has an entry for the name, which it then drops."""
        place = self._places.find(directory, name, obj) if obj else None
        if place is None or place.is_dropped:
            return False
        place.is_dropped = True
        return self.void(place.object)

    def may_hold(self, obj: int) -> bool:
        """Whether the kernel is yet to forget a file without a name.  Outdated names must not delay that."""
        for place in self._to_drop(obj, lambda _: True):
            to_kernel.send_soon(drop_name(self._inode(place.directory), place.name))
        return self.void(obj)

    async def make_way(self, directory: int, obj: int) -> None:
        """Before the kernel hears of a directory that another mount has moved here from a different parent.

        It would have to move its own entry, and gives ESTALE if any rename is under way on this mount.
        """
        for place in self._to_drop(obj, lambda place: place.directory != directory):
            with trio.move_on_after(DROP_S):
                await to_kernel.send(drop_name(self._inode(place.directory), place.name))

    async def expire(self, lease: bytes) -> None:
        """Have all names asked for again, but those of what is delegated under this lease."""
        async with self._expiring:  # or a second caller would return before the first one's names are gone
            self._names.outdate()
            places = [place for place in self._places.outdate() if not (lease and place.lease == lease)]
            names = [expire_name(self._inode(place.directory), place.name) for place in places if _CAN_EXPIRE]
            for first in range(0, len(names), _NAMES_AT_ONCE):
                await to_kernel.send(*names[first : first + _NAMES_AT_ONCE])

    def _to_drop(self, obj: int, chosen: Callable[[Place], bool]) -> list[Place]:
        """Not a name that leads to something else by now: what is mounted below that would be detached."""
        places = [place for place in self._places.of(obj) if not place.is_dropped and chosen(place)]
        for place in places:
            place.is_dropped = True
        if not places or not self.void(obj):
            return []
        return [place for place in places if self._names.object_at(place.directory, place.name) in (None, obj)]
