"""Memory for blocks is used again.

Left alone, glibc soon gives buffers of their size back to the kernel.  The page faults of the next one then cost more
than hashing and encrypting it.
"""

import ctypes
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_KEPT_BYTES: Final = 64 << 20
"""Free memory that is kept at most: enough for a whole commit, plain and sealed."""
_BUFFER_BYTES_MAX: Final = 4 << 20


def keep_freed() -> None:
    """From now on in this process, if its C library has mallopt(3)."""
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, _BUFFER_BYTES_MAX)
        mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)
