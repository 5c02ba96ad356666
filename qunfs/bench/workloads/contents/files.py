"""Large files: what goes into them, and how they are written and read."""

import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from qunfs.protocol.model.errors import LocalError

MIB: Final = 1 << 20


def noise(mib: int) -> Iterator[bytes]:
    """Pieces of 1 MiB that cannot be compressed and never repeat: equal blocks would be stored only once."""
    stream, zeros = Cipher(algorithms.AES(os.urandom(16)), modes.CTR(bytes(16))).encryptor(), bytes(MIB)
    return (stream.update(zeros) for _ in range(mib))


def write(path: Path, pieces: Iterable[bytes]) -> None:
    """Make a file and sync it."""
    with path.open("wb") as file:
        file.writelines(pieces)
        file.flush()
        os.fsync(file)


def read(path: Path) -> None:
    """Read a file and do nothing with it."""
    buffer = bytearray(MIB)
    with path.open("rb", buffering=0) as file:
        while file.readinto(buffer):
            pass


def check(path: Path, pieces: Sequence[bytes]) -> None:
    """Raises LocalError unless a file consists of the pieces."""
    with path.open("rb") as file:
        if any(file.read(MIB) != piece for piece in [*pieces, b""]):
            raise LocalError(f"{path} does not hold what was written: please report this")


def drop_pages(paths: Iterable[Path]) -> None:
    """Take files out of the kernel's cache."""
    for path in paths:
        with path.open("rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
