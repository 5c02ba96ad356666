"""Zeros that a power cut leaves in the place of appended bytes.

For an append to a block that is on the disk already, ext4 saves the new size with its next commit, and the bytes up to
half a minute later.  So such an append leaves a *witness* in an extended attribute, which is saved with the size: where
the unsynced end begins, and a place in it that does not hold a zero.
"""

import os
import struct
from contextlib import suppress
from typing import Final

from qunfs.driver.wall_clock import WALL
from qunfs.vfs.power_cuts import PowerCuts

_NAME: Final = "user.tail"
_WITNESS: Final = struct.Struct(">IqQH")
"""The object's low bits, the time, the beginning, and how far behind that the place is: it must fit into an inode."""
_LOW: Final = 0xFFFFFFFF
_BLOCK: Final = 4096


def note_overwrite(fd: int, end: int, offset: int, data: bytes) -> None:
    """Data was written below the end.  Zeros at the witness's place would pass for lost bytes."""
    if offset + len(data) > end - _BLOCK and 0 in data[max(end - _BLOCK - offset, 0) : end - offset]:
        forget_appends(fd)


def note_append(fd: int, obj: int, start: int, offset: int, data: bytes) -> None:
    """Data was appended at an offset; the file was ``start`` bytes long when it was last synced."""
    room = start + -start % _BLOCK - offset
    if room > 0 and offset >= start and (length := len(bytes(data[:room]).rstrip(b"\0"))):
        with suppress(OSError):
            os.setxattr(fd, _NAME, _WITNESS.pack(obj & _LOW, WALL.now(), start, offset + length - 1 - start))


def forget_appends(fd: int) -> None:
    """Contents are about to be shortened."""
    with suppress(OSError):
        os.removexattr(fd, _NAME)


def true_size(fd: int, obj: int, size: int, cuts: PowerCuts) -> int:
    """The size of contents without such zeros."""
    try:
        owner, when, start, place = _WITNESS.unpack(os.getxattr(fd, _NAME))
    except (OSError, struct.error):
        return size
    is_in_last_block = owner == obj & _LOW and place < size - start < _BLOCK
    if not (is_in_last_block and any(span.since <= when < span.until for span in cuts.spans)):
        return size
    length = len(os.pread(fd, size - start, start).rstrip(b"\0"))
    return start + length if length <= place else size
