"""Tune malloc so that block-sized buffers are reused.

By default, glibc soon returns freed buffers of that size to the kernel.  The page faults for the next buffer then cost
more than hashing and encrypting it.
"""

import ctypes
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_KEPT_BYTES: Final = 64 << 20
"""Maximum free memory that malloc keeps: enough for a whole commit, both in plaintext and encrypted."""
_BUFFER_BYTES_MAX: Final = 4 << 20


def keep_freed() -> None:
    """Make malloc keep freed buffers for reuse in this process.  Do nothing if libc lacks mallopt(3)."""
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, _BUFFER_BYTES_MAX)
        mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)
