"""Generate a reproducible tree that resembles installed Python packages: many small modules and a few large ones."""

import hashlib
import keyword
import os
from pathlib import Path
from random import Random
from typing import Final

ENTRY_BYTES: Final = 13_500
"""Average bytes of file data per tree entry, which gives 27 MB for 2,000 entries."""
ENTRIES_PER_DIRECTORY: Final = 10
DEPTH_MAX: Final = 6
TOP_LEVEL_SHARE: Final = 0.15
SIZE_SIGMA: Final = 1.5
"""Sigma of the log-normal file sizes.  At this value, the median size is a third of the mean."""
MODIFIED_S: Final = 1_700_000_000
"""Modification time of all files.  It is far in the past, because git rereads files that are as new as its index."""
_LINES: Final = 4096


def generate(top: Path, entries: int, seed: int) -> list[str]:
    """Create ``top/lib`` with ``entries`` files and directories.  Return the sorted file paths, relative to ``top``."""
    rng = Random(seed)  # noqa: S311 - it must be repeatable
    directories = [Path("lib")]
    for number in range(entries // ENTRIES_PER_DIRECTORY):
        parent = rng.choice(directories)
        if len(parent.parts) >= DEPTH_MAX or rng.random() < TOP_LEVEL_SHARE:
            parent = directories[0]
        directories.append(parent / f"package_{number}")
    files = [directory / "__init__.py" for directory in directories]
    popularity = [rng.expovariate(1) for _ in directories]
    homes = rng.choices(directories, popularity, k=entries - 2 * len(directories))
    files += [parent_directory / f"module_{number}.py" for number, parent_directory in enumerate(homes)]

    for directory in directories:
        (top / directory).mkdir(parents=True)
    weights = [rng.lognormvariate(0, SIZE_SIGMA) for _ in files]
    scale = entries * ENTRY_BYTES / sum(weights)
    lines = _lines(rng)
    shortest = min(map(len, lines))
    for file, weight in zip(files, weights, strict=True):
        size = round(weight * scale)
        (top / file).write_bytes(b"".join(rng.choices(lines, k=size // shortest + 1))[:size])
    for path in (*files, *directories):
        os.utime(top / path, (MODIFIED_S, MODIFIED_S))
    return sorted(map(str, files))


def _lines(rng: Random) -> list[bytes]:
    """Return random lines with a small vocabulary, so that files compress like source code."""
    words = [*keyword.kwlist, *(f"name_{number}" for number in range(200))]
    return [f"{'    ' * rng.randrange(4)}{' '.join(rng.choices(words, k=6))}\n".encode() for _ in range(_LINES)]


def contents(top: Path) -> dict[Path, bytes | None]:
    """Return a map from each relative path under ``top`` to the file's SHA-256 digest, or to None for a directory."""
    return {
        path.relative_to(top): None if path.is_dir() else hashlib.sha256(path.read_bytes()).digest()
        for path in top.rglob("*")
    }
