"""Damage a replica's database as a disk would, or by moving a row."""

import lmdb

from qunfs.server.checksums import CHECKSUM_BYTES, with_checksums

_SEARCHED_BYTES = 1 << 22


def stored_rows(directory):
    """Return the rows of a closed database with their checksums."""
    with lmdb.open(str(directory), readonly=True, lock=False) as database, database.begin() as rows:
        return list(rows.cursor())


def flipped(data, bit):
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def flip(directory, row, *bits):
    """Flip bits of a stored row in the file, counted from the key's first.  The database may be open."""
    whole = changed = b"".join(row)
    for bit in bits:
        changed = flipped(changed, bit)
    with (directory / "data.mdb").open("r+b") as file:
        data = file.read(_SEARCHED_BYTES)
        at = data.index(whole)
        while at >= 0:  # Free pages may have old copies.
            file.seek(at)
            file.write(changed)
            at = data.find(whole, at + 1)


def replace_rows(directory, rows):
    """Write rows to a closed database just as they are given.  A value of None deletes a row."""
    with lmdb.open(str(directory), map_size=1 << 32) as database, database.begin(write=True) as stored:
        for key, value in rows:
            stored.delete(key) if value is None else stored.put(key, value)


def falsify(directory, old, new):
    """Change rows together with their checksums, as bad memory could."""
    rows = [(key, value[:-CHECKSUM_BYTES].replace(old, new)) for key, value in stored_rows(directory) if old in value]
    replace_rows(directory, with_checksums(rows))
