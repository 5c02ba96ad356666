"""The module ``qunfs.fuse_client.kernel_sizes`` of earlier releases. qunfs itself does not use it."""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

from qunfs.base.bounded_dict import remember

SIZES_MAX: Final = 16_384
_EARLIER_MAX: Final = 32


@dataclass(slots=True)
class _Told:
    size: int
    earlier: tuple[int, ...] = ()
    """Other sizes that the kernel may still have, sorted.  If there are too many, only the smallest are kept."""


class KernelSizes:
    """The file sizes that the kernel has cached, for the most recently used files."""

    def __init__(self) -> None:
        self._told: OrderedDict[int, _Told] = OrderedDict()

    def likely(self, obj: int) -> int | None:
        told = self._told.get(obj)
        return None if told is None else told.size

    def may_differ(self, obj: int, size: int) -> bool:
        told = self._told.get(obj)
        return told is None or bool(told.earlier) or told.size != size

    def may_end_at(self, obj: int, offset: int) -> bool:
        """Return whether the kernel's size is uncertain, and it may treat this offset as the end of the file."""
        told = self._told.get(obj)
        earlier = () if told is None else told.earlier
        return offset in earlier or (len(earlier) == _EARLIER_MAX and offset > earlier[-1])

    def answered(self, obj: int, size: int) -> None:
        """Record a size that is sent to the kernel in a reply, which the kernel may ignore."""
        told = self._told.get(obj)
        if told is None:
            self.certain(obj, size)
            return
        self._told.move_to_end(obj)
        if told.size != size:
            told.size, told.earlier = size, tuple(sorted({told.size, *told.earlier})[:_EARLIER_MAX])

    def written(self, obj: int, end: int) -> None:
        """Record a write up to ``end``, for which the kernel raises its size itself."""
        if told := self._told.get(obj):
            told.size = max(told.size, end)
            if told.earlier:
                told.earlier = tuple(max(size, end) for size in told.earlier)

    def forget(self, obj: int) -> None:
        self._told.pop(obj, None)

    def certain(self, obj: int, size: int) -> None:
        """Record that the kernel certainly has this size, for example because it requested a truncation to it."""
        remember(self._told, obj, _Told(size), SIZES_MAX)
