"""``qunfs.fuse_client.kernel_sizes`` of the releases.  Nothing in this project uses it."""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

from qunfs.base.recent import remember

SIZES_MAX: Final = 16_384
_EARLIER_MAX: Final = 32


@dataclass(slots=True)
class _Told:
    size: int
    earlier: tuple[int, ...] = ()
    """While it is in doubt: the others that the kernel may have, in order.  Of too many, the least."""


class KernelSizes:
    """Of the files that were last spoken of."""

    def __init__(self) -> None:
        self._told: OrderedDict[int, _Told] = OrderedDict()

    def likely(self, obj: int) -> int | None:
        told = self._told.get(obj)
        return None if told is None else told.size

    def may_differ(self, obj: int, size: int) -> bool:
        told = self._told.get(obj)
        return told is None or bool(told.earlier) or told.size != size

    def may_end_at(self, obj: int, offset: int) -> bool:
        """Whether the size is in doubt, and the kernel may take this offset for the end."""
        told = self._told.get(obj)
        earlier = () if told is None else told.earlier
        return offset in earlier or (len(earlier) == _EARLIER_MAX and offset > earlier[-1])

    def answered(self, obj: int, size: int) -> None:
        """Attributes go to the kernel."""
        told = self._told.get(obj)
        if told is None:
            self.certain(obj, size)
            return
        self._told.move_to_end(obj)
        if told.size != size:
            told.size, told.earlier = size, tuple(sorted({told.size, *told.earlier})[:_EARLIER_MAX])

    def written(self, obj: int, end: int) -> None:
        """The kernel raises the size by itself."""
        if told := self._told.get(obj):
            told.size = max(told.size, end)
            if told.earlier:
                told.earlier = tuple(max(size, end) for size in told.earlier)

    def forget(self, obj: int) -> None:
        self._told.pop(obj, None)

    def certain(self, obj: int, size: int) -> None:
        """The kernel has this size, or has asked for it in a truncation."""
        remember(self._told, obj, _Told(size), SIZES_MAX)
