"""Write the dump of a synthetic tree, which is the quickest way to fill a cluster."""

import os
from collections.abc import Callable, Iterator
from hashlib import sha256
from itertools import chain
from pathlib import Path
from random import Random
from typing import Final

from qunfs.maintenance.dump.lines import DirectoryLine, EntryLine, Header, Line, ObjectMetadata, TrailerLine, pack_line
from qunfs.objects.codes import REPLICATED, ftype3
from qunfs.objects.ids import ROOT, new_id
from qunfs.objects.state import DIRECTORY_BYTES, Attributes

NAMES: Final = (b"directory %07d", b"a file with number %07d")
"""Name patterns of the directories and of the files in them."""
_N: Final = 6
"""Number of servers over which the object ids are spread."""
_TIME: Final = 1_700_000_000_000_000_000


Contents = Callable[[int], tuple[bytes, int]]
"""A function that maps a file's number to its root hash and size."""


def tree(files: int, entries: int, contents: Contents | None = None) -> Iterator[Line]:
    """Yield the dump lines of a synthetic tree, without header and end line.

    Without ``contents``, the files' data is marked as stored on a client's disk instead of on block servers.
    """
    rng = Random(files)  # noqa: S311 - the same tree each time
    # Below, 3 is the cookie of a directory's first entry (``FIRST_COOKIE`` in objects/state.py).
    count = -(-files // entries)
    directories = sorted({new_id(number % _N, _N, True, rng.getrandbits) for number in range(count)})
    for index, obj in enumerate(directories):
        of_these = min(entries, files - index * entries)
        yield _directory(obj, of_these)
        for number in range(of_these):
            root, size = contents(index * entries + number) if contents else (b"", number)
            item = ObjectMetadata(_attributes(ftype3.NF3REG, size, REPLICATED if contents else bytes(range(16))), root)
            file = new_id(obj % _N, _N, False, rng.getrandbits)
            yield EntryLine(obj, NAMES[1] % number, number + 3, file, ftype3.NF3REG, item)
    yield _directory(ROOT, count)
    for index, obj in enumerate(directories):
        yield EntryLine(ROOT, NAMES[0] % index, index + 3, obj, ftype3.NF3DIR, None)


def _directory(obj: int, names: int) -> DirectoryLine:
    return DirectoryLine(obj, ROOT, names + 3, ObjectMetadata(_attributes(ftype3.NF3DIR, DIRECTORY_BYTES, b"")))


def _attributes(kind: ftype3, size: int, store: bytes) -> Attributes:
    links = 2 if kind is ftype3.NF3DIR else 1
    return Attributes(kind, 0o755, links, os.getuid(), os.getgid(), size, (0, 0), _TIME, _TIME, _TIME, store, 0)


def write(path: Path, files: int, entries: int, contents: Contents | None = None) -> int:
    """Write the dump of a synthetic tree to ``path``, and return its number of directory entries."""
    digest = sha256()
    directories = 0
    names = 0
    with path.open("wb") as file:
        for line in chain([Header(bytes(16), "made up")], tree(files, entries, contents)):
            packed = pack_line(line)
            digest.update(packed)
            file.write(packed)
            directories += isinstance(line, DirectoryLine)
            names += isinstance(line, EntryLine)
        file.write(pack_line(TrailerLine(directories, files, names, True, digest.hexdigest())))
    return names
