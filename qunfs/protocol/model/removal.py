"""The *final* version of an object: the one that removes it.  Nothing builds on it."""

import struct
from collections.abc import Iterable
from typing import Final

from qunfs.protocol.model.operation import FINAL_KEY, TYPE_KEY, ObjectView

_WORD: Final = struct.Struct(">Q")
LONG_AGO: Final = bytes(8)
"""A resize copies a tombstone as a final version with this time and no other row."""
HOME_IS_BURIED: Final = bytes(8)
"""This answer goes with ``Code.GONE`` if the home is such a copy, which remembers no answers.  No object has id 0."""


def make_final(view: ObjectView, now_ns: int) -> None:
    """Note that an object has ended.  The calling method has deleted all of its rows that methods see."""
    view.put(FINAL_KEY, _WORD.pack(now_ns))


def removed_at(view: ObjectView) -> int | None:
    """When an object was removed, in ns; None if the version is not final."""
    row = view.get(FINAL_KEY)
    return None if row is None else int.from_bytes(row[: _WORD.size], "big")


def rows_of_removed(kind: str) -> dict[bytes, bytes | None]:
    """What a method sees of an object that its request leaves out.  No time is in it, as there is in a real one."""
    return {TYPE_KEY: kind.encode(), FINAL_KEY: b""}


def pack_ids(objects: Iterable[int]) -> bytes:
    """The answer that goes with ``Code.GONE``."""
    return b"".join([_WORD.pack(obj) for obj in objects])


def unpack_ids(answer: bytes) -> frozenset[int]:
    """The objects in such an answer."""
    return frozenset([int.from_bytes(answer[at : at + _WORD.size], "big") for at in range(0, len(answer), _WORD.size)])
