"""The hook for a front end whose kernel caches sizes, attributes and pages.  The NFS server has none."""

from collections.abc import Callable
from typing import ClassVar

from qunfs.blocks.draft import Version
from qunfs.vfs.open_file import Handle, OpenFile


class Kernel:
    """What the file layer tells a kernel and asks of it.  This class stands for no kernel at all."""

    orders_writes: ClassVar[bool] = False
    """Whether the kernel keeps a file's writes apart from its truncations."""

    # --- attributes and sizes -----------------------------------------------------------------------------------------

    def answered(self, _obj: int, _size: int, _find: Callable[[int], OpenFile | None], /) -> bool:
        """The kernel is given a file's attributes.  Return whether it may keep them."""
        return True

    def invalidate(self, obj: int, /) -> None:
        """The attributes have changed without the kernel."""

    def grew(self, obj: int, /) -> None:
        """Local contents were found longer than the kernel has been told."""

    def truncated(self, obj: int, size: int, /) -> None:
        """Replicated contents have the size that the kernel has asked for."""

    def forget(self, obj: int, /) -> None:
        """An object is removed and no longer in use."""

    # --- writes -------------------------------------------------------------------------------------------------------

    def written(self, obj: int, end: int, /) -> None:
        """The kernel has written replicated contents up to an offset, by its own count."""

    def misplaced(self, file: OpenFile, /) -> None:
        """The kernel has appended at another end than the true one."""

    # --- pages --------------------------------------------------------------------------------------------------------

    def opened(self, handle: Handle, /) -> None:
        """An open is about to succeed; StatusError refuses it."""

    def released(self, handle: Handle, /) -> None:
        """A handle that the kernel has had ends."""

    def followed(self, obj: int, version: Version, /) -> None:
        """The replicas have this version of replicated contents."""

    def committed(self, obj: int, version: Version, /) -> None:
        """The kernel's own writes have made this version."""
