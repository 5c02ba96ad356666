"""Helpers that generate, write, read and verify large files."""

import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from qunfs.protocol.model.errors import LocalError

MIB: Final = 1 << 20


def noise(mib: int) -> Iterator[bytes]:
    """Return an iterator over ``mib`` random chunks of 1 MiB.

    The chunks are incompressible and never repeat, because identical blocks would be stored only once.
    """
    stream = Cipher(algorithms.AES(os.urandom(16)), modes.CTR(bytes(16))).encryptor()
    zeros = bytes(MIB)
    return (stream.update(zeros) for _ in range(mib))


def write(path: Path, pieces: Iterable[bytes]) -> None:
    """Write the chunks to a file, and fsync it."""
    with path.open("wb") as file:
        file.writelines(pieces)
        file.flush()
        os.fsync(file)


def read(path: Path) -> None:
    """Read a whole file, and discard the data."""
    buffer = bytearray(MIB)
    with path.open("rb", buffering=0) as file:
        while file.readinto(buffer):
            pass


def check(path: Path, pieces: Sequence[bytes]) -> None:
    """Raise LocalError unless the file consists of exactly these chunks."""
    with path.open("rb") as file:
        # The final empty piece checks that the file ends there.
        if any(file.read(MIB) != piece for piece in [*pieces, b""]):
            raise LocalError(f"{path} does not hold what was written: please report this")


def drop_pages(paths: Iterable[Path]) -> None:
    """Evict files from the kernel's page cache."""
    for path in paths:
        with path.open("rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
