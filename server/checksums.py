"""Write and verify the checksums of database rows.

A stored value ends with the CRC-32 of its key and the rest of the value.  A damaged key hides its row, and can mislead
a search for other keys, but such a search always ends beside the damaged row.  So a key counts as absent, a range as
complete, and a new row as rightly placed, only if the rows on both sides are sound.
"""

import struct
import zlib
from collections.abc import Iterator
from typing import Final

import lmdb

from qunfs.protocol.model.errors import DataLost

FORMAT: Final = "qunfs checksums 1"
CHECKSUM_BYTES: Final = 4
_RESIDUE: Final = 0x2144DF1C
"""The CRC-32 of any bytes that end with their own little-endian CRC-32."""
_POLYNOMIAL: Final = 0xEDB88320
_OUT_OF_ORDER: Final = "its rows are out of order"
_crc32: Final = zlib.crc32
_pack: Final = struct.Struct("<I").pack


class RowDamaged(DataLost):
    """A row or a page is damaged.  The store may be opened again without it; see :mod:`database_checks`."""


def with_checksums(rows: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Return rows as they are stored."""
    return [(key, value + _pack(_crc32(key + value))) for key, value in rows]


def is_sound(key: bytes, stored: bytes) -> bool:
    """Return whether a stored row has the right checksum."""
    crc: int = _crc32(key + stored)
    return crc == _RESIDUE and len(stored) >= CHECKSUM_BYTES


def get(cursor: lmdb.Cursor[bytes], key: bytes) -> bytes | None:
    """Return the value of a key, or None if it is absent.  Raises RowDamaged or lmdb.Error."""
    if cursor.set_range(key):
        found_key, stored = cursor.item()
        _verify(found_key, stored)
        if found_key == key:
            return stored[:-CHECKSUM_BYTES]
        if found_key < key:
            raise RowDamaged(_OUT_OF_ORDER)
        _verify_previous(cursor, cursor.prev(), key)
    else:
        _verify_previous(cursor, cursor.last(), key)
    return None


def scan(
    cursor: lmdb.Cursor[bytes], start: bytes, stop: bytes | None, are_checksummed: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows with start <= key < stop, in order.  Raises RowDamaged or lmdb.Error."""
    has_row = cursor.set_range(start)
    if are_checksummed:
        has_previous = cursor.prev() if has_row else cursor.last()
        _verify_previous(cursor, has_previous, start)
        has_row = cursor.next() if has_previous else cursor.first()
    if has_row:
        for key, value in cursor.iternext():
            if are_checksummed:
                _verify(key, value)
                value = value[:-CHECKSUM_BYTES]
            if key < start:
                raise RowDamaged(_OUT_OF_ORDER)
            if stop is not None and key >= stop:
                return
            start = key + b"\0"
            yield key, value


def change(cursor: lmdb.Cursor[bytes], stored_rows: list[tuple[bytes, bytes]], removed: list[bytes]) -> None:
    """Write and delete rows.  Raises RowDamaged or lmdb.Error, after which the transaction must be aborted."""
    previous: bytes | None = None
    # ``previous`` is the key of the row that was inserted last, and ``following`` is the row after that one.
    following = (b"", b"")
    for key, stored in stored_rows:
        old = cursor.replace(key, stored)
        if old is not None:
            _verify(key, old)
            previous = None
            continue
        has_next = cursor.next()
        row = cursor.item()
        # Most new rows lie between ``previous`` and ``following``, which need not be verified again.
        if previous is None or key < previous or row != following:
            if has_next:
                _verify(row[0], row[1])
                if row[0] <= key:
                    raise RowDamaged(_OUT_OF_ORDER)
            is_at_new_row = cursor.prev() if has_next else cursor.last()
            _verify_previous(cursor, is_at_new_row and cursor.prev(), key)
        previous = key
        following = row
    for key in removed:
        if get(cursor, key) is not None:
            cursor.delete()


def corrected(key: bytes, stored: bytes) -> tuple[bytes, bytes] | None:
    """Return the key and value of a row in which exactly one bit is flipped, or None after any other damage."""
    row = bytearray(key + stored)
    difference = _crc32(row) ^ _RESIDUE
    if len(stored) < CHECKSUM_BYTES:
        return None
    effect = 1
    for bit in reversed(range(8 * len(row))):
        effect = effect >> 1 ^ (_POLYNOMIAL if effect & 1 else 0)  # How flipping this bit changes the row's CRC.
        if effect == difference:
            row[bit >> 3] ^= 1 << (bit & 7)
            return bytes(row[: len(key)]), bytes(row[len(key) : -CHECKSUM_BYTES])
    return None


def _verify(key: bytes, stored: bytes) -> None:
    if not is_sound(key, stored):
        raise RowDamaged("a row has a wrong checksum")


def _verify_previous(cursor: lmdb.Cursor[bytes], exists: bool, key: bytes) -> None:
    if exists:
        found_key, stored = cursor.item()
        _verify(found_key, stored)
        if found_key >= key:
            raise RowDamaged(_OUT_OF_ORDER)
