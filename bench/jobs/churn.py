"""A fixed number of files, of which each transaction replaces one, appends to one and reads one."""

import os
from dataclasses import dataclass
from hashlib import shake_128
from pathlib import Path
from random import Random
from typing import Final

from qunfs.protocol.model.errors import LocalError

PER_DIRECTORY: Final = 100
SIZES: Final = (500, 10_000)
"""Minimum and maximum size of a new file, as in PostMark."""
APPENDED_BYTES: Final = 100


@dataclass(slots=True)
class _File:
    path: Path
    size: int

    def contents(self) -> bytes:
        """Return the expected contents.  They are derived from the name, so a larger size only appends bytes."""
        return shake_128(self.path.name.encode()).digest(self.size)

    def check(self) -> None:
        if self.path.read_bytes() != self.contents():
            raise LocalError(f"{self.path}: it does not hold the {self.size} bytes that were written")


class ChurnWorkload:
    """A set of files under continuous change.  Methods raise OSError, and LocalError if a check finds wrong data.

    It makes ``files`` files in the new directory ``top``.  The *live* files are those that should exist at present.
    """

    def __init__(self, top: Path, files: int) -> None:
        self._top = top
        self._rng = Random(1)  # noqa: S311 - every run does the same
        self._live: list[_File] = []
        self._created = 0
        for first in range(0, files, PER_DIRECTORY):
            directory = top / f"d{first // PER_DIRECTORY}"
            directory.mkdir(parents=True)
            self._live += [self._create(directory) for _ in range(min(PER_DIRECTORY, files - first))]

    def _create(self, directory: Path) -> _File:
        self._created += 1
        file = _File(directory / f"f{self._created}", self._rng.randint(*SIZES))
        with file.path.open("xb") as out:
            out.write(file.contents())
        return file

    def transaction(self) -> None:
        """Replace one random file with a new one, append to a random file, and read and verify a random file."""
        place = self._rng.randrange(len(self._live))
        old = self._live[place].path
        old.unlink()
        self._live[place] = self._create(old.parent)
        longer = self._rng.choice(self._live)
        longer.size += APPENDED_BYTES
        with longer.path.open("ab") as out:
            out.write(longer.contents()[-APPENDED_BYTES:])
        self._rng.choice(self._live).check()

    def check(self) -> None:
        """Verify that exactly the live files exist, each with its expected contents."""
        listed = {
            directory_path / name for directory_path in self._top.iterdir() for name in os.listdir(directory_path)
        }
        # Report the first path that is in only one of the two sets, if there is any.
        for path in sorted(listed ^ {file.path for file in self._live}):
            raise LocalError(f"{path}: {'listed, but it was removed' if path in listed else 'not listed'}")
        for file in self._live:
            file.check()
