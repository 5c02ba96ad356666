"""Tune malloc so that block-sized buffers are reused.

By default, glibc soon returns freed buffers of that size to the kernel.  The page faults for the next buffer then cost
more than hashing and encrypting it.
"""

import contextlib
from typing import Final

from qunfs.base import libc

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_KEPT_BYTES: Final = 64 << 20
"""Maximum free memory that malloc keeps: enough for a whole commit, both in plaintext and encrypted."""
_BUFFER_BYTES_MAX: Final = 4 << 20


def keep_freed() -> None:
    """Make malloc keep freed buffers for reuse in this process."""
    with contextlib.suppress(OSError):  # Only glibc has these settings.
        libc.call("mallopt", _M_MMAP_THRESHOLD, _BUFFER_BYTES_MAX)
        libc.call("mallopt", _M_TRIM_THRESHOLD, _KEPT_BYTES)
